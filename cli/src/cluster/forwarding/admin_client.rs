//! Gives the tasks of the supervisor, and simulated nodes, a client with the current credentials of the administrator.

use std::path::Path;
use std::time::Duration;

use trierarch_client::{Client, kubeconfig};

const RETRY_DELAY: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Waits until the kubeconfig is usable. Returns its client, and a future that completes when the file changes, as it
/// does when the old credentials are revoked.
pub(crate) async fn connect(path: &Path, user_agent: &str) -> (Client, impl Future<Output = ()>) {
    loop {
        let content = std::fs::read(path).ok();
        let file_changed = async move {
            while std::fs::read(path).ok() == content {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        match kubeconfig::client(&[path.to_owned()], None, user_agent) {
            Ok((client, _)) => return (client, file_changed),
            Err(_not_written_yet) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}
