//! Waits for several things that count their changes.

use tokio::sync::watch;

/// Returns when one of them has changed since it was subscribed to; never if there are none.
pub(crate) async fn any(all: &mut [watch::Receiver<u64>]) {
    if all.is_empty() {
        return std::future::pending().await;
    }
    let _whichever = futures::future::select_all(all.iter_mut().map(|one| Box::pin(one.changed()))).await;
}
