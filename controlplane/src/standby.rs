//! Keeps a follower of a large cluster ready to lead. The store decodes an object when it is first read, so a new leader
//! would otherwise decode all objects before its controllers and its scheduler could start.

use std::sync::Arc;
use std::time::Duration;

use trierarch_api::ObjectKey;
use trierarch_apiserver::ApiServer;
use trierarch_controllers::resources::PODS;

/// A new leader still has to decode what was written during the last interval.
const INTERVAL: Duration = Duration::from_secs(10);
/// With fewer pods, decoding does not delay a new leader noticeably, so followers save the memory.
const PODS_MIN: usize = 2000;

/// Decodes the objects at regular intervals while this master is a follower of a large cluster.
pub(crate) async fn run(server: Arc<ApiServer>) {
    let leadership = server.store().leadership();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let snapshot = server.snapshot();
        let prefix = ObjectKey::prefix(&PODS, None);
        if !is_needed(leadership.borrow().established, snapshot.view.range(&prefix, None)) {
            continue;
        }
        let preparing = tokio::task::spawn_blocking(move || trierarch_controllers::standby::prepare(&snapshot));
        if let Err(error) = preparing.await {
            tracing::warn!(%error, "Could not decode the objects in advance");
        }
    }
}

fn is_needed(is_leader: bool, mut pods: impl Iterator) -> bool {
    !is_leader && pods.nth(PODS_MIN - 1).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_follower_of_a_large_cluster_decodes_in_advance() {
        assert!(is_needed(false, 0..PODS_MIN));
        assert!(!is_needed(false, 1..PODS_MIN) && !is_needed(true, 0..PODS_MIN));
    }
}
