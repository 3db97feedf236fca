//! Serializes writers that lost a race for a quota, so that each of them eventually succeeds.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// One queue per namespace for the writers that lost a race for its quotas.
#[derive(Default)]
pub struct QuotaQueues(Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>);

impl QuotaQueues {
    /// Waits for the lock of a namespace, which is held until the guard is dropped.
    pub async fn acquire(&self, namespace: &str) -> OwnedMutexGuard<()> {
        let queue = {
            let mut queues = self.0.lock();
            // A lock that only this map references has no holder and no waiters.
            queues.retain(|_, entry| Arc::strong_count(entry) > 1);
            Arc::clone(queues.entry(namespace.to_owned()).or_default())
        };
        queue.lock_owned().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn writers_in_one_namespace_are_serialized() {
        let queues = QuotaQueues::default();
        let first = queues.acquire("a").await;
        let _other = queues.acquire("b").await;
        assert!(
            tokio::time::timeout(std::time::Duration::from_millis(20), queues.acquire("a"))
                .await
                .is_err()
        );
        drop(first);
        let _second = queues.acquire("a").await;
        assert_eq!(queues.0.lock().len(), 2);
    }
}
