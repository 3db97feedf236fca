//! Tells a component when the internal records that it has read are out of date.

use std::time::Duration;

use trierarch_raft::{Revision, Store, WatchError};
use trierarch_supervision::{Context, Job};

/// A wait for the next change of the keys with one prefix.
pub(crate) struct PrefixWatch {
    store: Store,
    prefix: &'static [u8],
    error_delay: Duration,
    waiting: Option<Job>,
}

impl PrefixWatch {
    /// A watch fails if a snapshot replaces the state. That counts as a change after `error_delay`.
    pub(crate) fn new(store: &Store, prefix: &'static [u8], error_delay: Duration) -> Self {
        Self {
            store: store.clone(),
            prefix,
            error_delay,
            waiting: None,
        }
    }

    /// Sends `message` at the first change after `revision`, instead of an earlier message. A closed store sends none.
    pub(crate) fn notify_after<M: Send + 'static>(&mut self, revision: Revision, context: &Context<M>, message: M) {
        self.cancel();

        let store = self.store.clone();
        let prefix = self.prefix;
        let error_delay = self.error_delay;
        self.waiting = Some(context.wait_for(async move {
            let change = async { store.watch(prefix, revision).await?.next().await };
            match change.await {
                Ok(_) => {}
                Err(WatchError::Compacted { .. }) => tokio::time::sleep(error_delay).await,
                Err(WatchError::Closed) => std::future::pending::<()>().await,
            }
            message
        }));
    }

    pub(crate) fn cancel(&mut self) {
        if let Some(waiting) = self.waiting.take() {
            waiting.cancel();
        }
    }
}
