//! The progress of a long operation, on its way to a client.

use std::sync::Arc;

use tokio::sync::watch;
use trierarch_api::backups::Update;

/// Reports the progress of an operation. Warnings accumulate, and everything else replaces the previous report.
#[derive(Clone)]
pub(crate) struct Reporter(Arc<watch::Sender<Update>>);

impl Reporter {
    /// Returns a reporter and the receiver of its reports. Dropping the receiver cancels the operation.
    pub(crate) fn new() -> (Self, watch::Receiver<Update>) {
        let (sender, receiver) = watch::channel(Update::default());
        (Self(Arc::new(sender)), receiver)
    }

    pub(crate) fn report(&self, step: &str, done_bytes: u64, total_bytes: u64) {
        self.0.send_modify(|update| {
            step.clone_into(&mut update.step);
            (update.done_bytes, update.total_bytes) = (done_bytes, total_bytes);
        });
    }

    pub(crate) fn warn(&self, warning: String) {
        self.0.send_modify(|update| update.warnings.push(warning));
    }

    /// Returns whether the receiver of the reports has been dropped.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.0.is_closed()
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        self.0.borrow().warnings.clone()
    }

    /// Runs `work` until it ends, or until nobody receives the reports any more.
    pub(crate) async fn unless_cancelled<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        tokio::select! {
            result = work => result,
            () = self.0.closed() => Err(anyhow::anyhow!("the operation was cancelled")),
        }
    }
}
