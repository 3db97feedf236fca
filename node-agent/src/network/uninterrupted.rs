//! Runs work that must neither stop halfway nor overlap with the next run of its component.

use tokio::task::JoinHandle;

/// Starts `work` as a task that continues if the calling component crashes, and delays the restart until it has ended.
/// The network crate's blocking work does not delay a restart by itself.
pub(super) fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let hold = trierarch_supervision::hold_restart();
    tokio::spawn(async move {
        let _hold = hold;
        work.await
    })
}
