//! Dedicated threads for work that may block indefinitely, such as waiting for a container to exit or for a client to
//! read. Tokio's blocking pool has only a few hundred threads, and everything else on the node needs them.

use std::{io, thread};

use tokio::sync::oneshot;

pub use crate::deprecated::threads::*;

/// The stack size of each thread. Only a small part of it is ever used.
const STACK_BYTES: usize = 512 << 10;

/// The reason why work on a dedicated thread returned no result.
#[derive(Debug, thiserror::Error)]
pub enum ThreadError {
    #[error("cannot start a thread: {0}")]
    Spawn(#[source] io::Error),
    #[error("the thread exited without a result")]
    EndedEarly,
}

/// Starts `work` on a new thread immediately, and returns a future for its result.
///
/// # Errors
/// The future returns a [`ThreadError`] if the thread cannot be started or exits without a result.
pub fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, ThreadError>> + Send {
    let (done, outcome) = oneshot::channel();
    let started = spawn(Box::new(move || {
        // Sending fails if the caller has dropped the future.
        let _ = done.send(work());
    }));
    async move {
        started.map_err(ThreadError::Spawn)?;
        outcome.await.map_err(|_closed| ThreadError::EndedEarly)
    }
}

/// Starts `work` on a detached thread.
pub fn detach(work: impl FnOnce() + Send + 'static) {
    if let Err(error) = spawn(Box::new(work)) {
        tracing::warn!(%error, "Could not start a thread");
    }
}

/// Raises this thread's priority above that of pods and the agent's other threads. Without the privilege to do so, the
/// priority stays unchanged.
pub(crate) fn raise_priority() {
    let _best_effort = rustix::process::setpriority_process(None, -10);
}

fn spawn(work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    thread::Builder::new()
        .name("waits".to_owned())
        .stack_size(STACK_BYTES)
        .spawn(work)
        .map(drop)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// On Tokio's blocking pool, 512 of these would starve all other blocking work.
    #[tokio::test]
    async fn many_blocked_threads_do_not_exhaust_the_blocking_pool() {
        let (sender, receiver) = mpsc::channel::<()>();
        let receiver = std::sync::Arc::new(std::sync::Mutex::new(receiver));
        let waiting: Vec<_> = (0..600)
            .map(|number| {
                let receiver = std::sync::Arc::clone(&receiver);
                run(move || receiver.lock().unwrap().recv().is_err().then_some(number))
            })
            .collect();
        assert_eq!(
            tokio::task::spawn_blocking(|| 7).await.unwrap(),
            7,
            "the shared threads are free"
        );
        drop(sender);
        let outcomes = futures::future::join_all(waiting).await;
        assert!(
            outcomes
                .into_iter()
                .enumerate()
                .all(|(number, outcome)| outcome.unwrap() == Some(number))
        );
    }
}
