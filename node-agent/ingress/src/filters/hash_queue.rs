//! Runs password hashes and the verification of client certificates off the event loop, a few at a time.
//!
//! A request waits in three first-come queues in a row: that of its client's lane, that of its namespace, and that for
//! a thread. Each passes on one request at a time, so a flood from one client or one namespace delays another's request
//! by about one hash.

use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore};

use crate::shares::client_of;
use crate::workers;

const LANES: u8 = 32;

/// Hashing uses at most half of the cores.
static THREADS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new((workers::cores() / 2).clamp(1, 4)));

/// The queue of one namespace.
#[derive(Default)]
pub(crate) struct HashQueue {
    lanes: [Arc<Mutex<()>>; LANES as usize],
    lane_hasher: RandomState,
    turn: Arc<Mutex<()>>,
}

/// The right to run the namespace's next hash.
pub(crate) struct Turn {
    _locks: [OwnedMutexGuard<()>; 2],
}

impl HashQueue {
    pub(crate) async fn wait(&self, client: IpAddr) -> Turn {
        let [random, ..] = self.lane_hasher.hash_one(client_of(client)).to_le_bytes();
        let lane = Arc::clone(&self.lanes[usize::from(random % LANES)]).lock_owned().await;
        Turn {
            _locks: [Arc::clone(&self.turn).lock_owned().await, lane],
        }
    }
}

impl Turn {
    pub(super) async fn run(self, verify: impl FnOnce() -> bool + Send + 'static) -> bool {
        let thread = THREADS.acquire().await;
        // The thread holds the locks, because it continues when the request is cancelled.
        let task = tokio::task::spawn_blocking(move || {
            let _held = (self, thread);
            verify()
        });
        task.await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cancelled_request_keeps_its_turn_until_the_hash_ends() {
        let (queue, client) = (HashQueue::default(), IpAddr::from([127, 0, 0, 1]));
        let (start, started) = tokio::sync::oneshot::channel();
        let (finish, finished) = std::sync::mpsc::channel();
        let hash = move || start.send(()).is_ok() && finished.recv().is_ok();
        let request = tokio::spawn(queue.wait(client).await.run(hash));
        started.await.unwrap();
        request.abort();
        assert!(request.await.is_err() && queue.turn.try_lock().is_err());
        finish.send(()).unwrap();
        assert!(queue.wait(client).await.run(|| true).await);
    }
}
