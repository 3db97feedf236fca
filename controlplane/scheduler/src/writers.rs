//! Threads for the scheduler's writes. A write runs the API server's pipeline on the thread that awaits it, and costs
//! more than the scheduling decision. In a burst, a single thread for both would leave other cores idle and fall behind
//! the stream of changes.

use std::sync::Arc;

use actix::Arbiter;
use futures::FutureExt as _;
use futures::future::Either;

/// The writes of a preemption cost four to five times as much as receiving the changes and making the decision.
const THREADS_MAX: usize = 4;
/// The number of effects in flight above which the scheduler is considered behind. Up to it, effects run on the
/// scheduler's own thread, because switching threads costs about 10%.
const LOCAL_IN_FLIGHT_MAX: usize = 160;

pub(crate) struct Writers {
    threads: Vec<Arc<Thread>>,
    next: usize,
}

/// A thread that stops once the scheduler and all writes on it have ended.
struct Thread(Arbiter);

impl Writers {
    /// Starts the threads for a host with `cores` CPU cores. Call it inside an actix `System`.
    pub(crate) fn start(cores: usize) -> Self {
        let count = if cores > 1 { cores.min(THREADS_MAX) } else { 0 };
        Self {
            threads: (0..count).map(|_| Arc::new(Thread(Arbiter::new()))).collect(),
            next: 0,
        }
    }

    /// Runs one of `in_flight` effects. On any thread, dropping the returned future cancels the work.
    pub(crate) fn run<W>(&mut self, in_flight: usize, work: W) -> impl Future<Output = W::Output> + use<W>
    where
        W: Future<Output: Send> + Send + 'static,
    {
        if in_flight <= LOCAL_IN_FLIGHT_MAX || self.threads.is_empty() {
            return Either::Left(work);
        }
        self.next = (self.next + 1) % self.threads.len();
        let (work, outcome) = work.remote_handle();
        let thread = Arc::clone(&self.threads[self.next]);
        thread.0.spawn(work);
        Either::Right(outcome.inspect(move |_| drop(thread)))
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        self.0.stop();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::thread;

    use tokio::sync::oneshot;

    use super::*;

    #[actix::test]
    async fn only_a_burst_goes_to_other_threads_and_only_with_other_cores() {
        for (cores, in_flight, other_threads) in [
            (1, 1000, 0),
            (2, LOCAL_IN_FLIGHT_MAX, 0),
            (2, LOCAL_IN_FLIGHT_MAX + 1, 2),
            (32, 1000, THREADS_MAX),
        ] {
            let (mut writers, mut used) = (Writers::start(cores), HashSet::new());
            for _ in 0..10 {
                used.insert(writers.run(in_flight, async { thread::current().id() }).await);
            }
            let used_own_thread = used.remove(&thread::current().id());
            assert_eq!(
                (used_own_thread, used.len()),
                (other_threads == 0, other_threads),
                "{cores} cores, {in_flight} in flight"
            );
        }
    }

    #[actix::test]
    async fn a_write_is_cancelled_when_its_future_is_dropped() {
        let mut writers = Writers::start(2);
        let (held, released) = oneshot::channel::<()>();
        drop(writers.run(1000, async move {
            std::future::pending::<()>().await;
            drop(held);
        }));
        assert!(
            tokio::time::timeout(std::time::Duration::from_secs(20), released)
                .await
                .is_ok()
        );
    }
}
