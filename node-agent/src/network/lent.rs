//! State that a component's handler uses, and on which a job waits between the handlers. An example is the connection
//! to a helper process: the handler exchanges messages on it, and the job notices when it is closed.

use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};
use trierarch_supervision as supervision;

pub(super) struct Lent<T> {
    value: Arc<Mutex<T>>,
    /// Dropping this ends the job.
    recall: Option<oneshot::Sender<()>>,
}

impl<T: 'static> Lent<T> {
    /// Wraps a value, which outlives a restart if the component's input also has it.
    pub(super) fn new(value: Arc<Mutex<T>>) -> Self {
        Self { value, recall: None }
    }

    /// Ends the job, if there is one, and returns the value.
    pub(super) async fn reclaim(&mut self) -> OwnedMutexGuard<T> {
        drop(self.recall.take());
        Arc::clone(&self.value).lock_owned().await
    }

    /// Starts a job that sends the result of `wait`. It is polled once more when the value is reclaimed, so that a
    /// component whose mailbox is never empty still notices the event.
    ///
    /// The result is a signal, because the results of successive jobs would otherwise pile up while events never pause.
    /// It may carry data only if the handler lends the value just once for each result.
    pub(super) fn lend<M: Send + 'static>(
        &mut self,
        mut value: OwnedMutexGuard<T>,
        actor: &supervision::Context<M>,
        wait: impl AsyncFnOnce(&mut T) -> M + 'static,
    ) {
        let (recall, recalled) = oneshot::channel();
        self.recall = Some(recall);

        let job = async move {
            let value: &mut T = &mut value;
            tokio::select! {
                biased;
                message = wait(value) => Some(message),
                _ = recalled => None,
            }
        };
        actor.subscribe(job.into_stream().filter_map(std::future::ready));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::{mpsc, watch};
    use trierarch_supervision::{Child, Component, Components, StartError};

    use super::*;

    type Queue = mpsc::UnboundedReceiver<u8>;

    /// Records the numbers that arrive in a queue.
    struct Reader {
        queue: Lent<Queue>,
        seen: watch::Sender<Vec<u8>>,
    }

    impl Component for Reader {
        type Input = (Arc<Mutex<Queue>>, watch::Sender<Vec<u8>>);
        type Message = Option<u8>;

        async fn start(
            (queue, seen): Self::Input,
            actor: &supervision::Context<Option<u8>>,
        ) -> Result<Self, StartError> {
            actor.forward(futures::stream::iter([None; 3]));
            Ok(Self {
                queue: Lent::new(queue),
                seen,
            })
        }

        async fn handle(&mut self, number: Option<u8>, actor: &supervision::Context<Option<u8>>) {
            let queue = self.queue.reclaim().await;
            self.seen.send_modify(|seen| seen.extend(number));
            self.queue
                .lend(queue, actor, async |queue: &mut Queue| queue.recv().await);
        }
    }

    #[actix::test]
    async fn the_next_run_gets_a_value_that_was_lent_at_the_crash() {
        let (numbers, queue) = mpsc::unbounded_channel();
        let (sender, mut seen) = watch::channel(Vec::<u8>::new());
        let components = Components::default();
        let tree = components.start(vec![Child::new::<Reader>(
            "reader",
            (Arc::new(Mutex::new(queue)), sender),
        )]);

        let scenario = async {
            numbers.send(1).unwrap();
            seen.wait_for(|seen| *seen == [1]).await.unwrap();

            assert!(components.crash("reader"));
            numbers.send(2).unwrap();
            seen.wait_for(|seen| *seen == [1, 2]).await.unwrap();
        };
        tokio::time::timeout(Duration::from_secs(60), scenario).await.unwrap();
        tree.stop().await;
    }
}
