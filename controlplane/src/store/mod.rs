//! Connects the master's components to the store, which runs on its own threads.

mod monitor;
mod watch;

use std::fmt::Display;

use trierarch_raft::Store;
use trierarch_supervision::Reporter;

pub(crate) use self::monitor::StoreMonitor;
pub(crate) use self::watch::PrefixWatch;

/// Waits until the store has closed or stopped.
pub(crate) async fn closed(store: Store) {
    let mut leadership = store.leadership();
    while leadership.changed().await.is_ok() {}
}

/// Records the outcome of work that needs the store. An error without a quorum is not the component's fault.
pub(crate) fn record_outcome<T, E: Display>(store: &Store, reporter: &Reporter, outcome: &Result<T, E>) {
    match outcome {
        Err(error) if store.status().no_quorum.is_some() => reporter.note_error(error),
        _ => reporter.record(outcome),
    }
}
