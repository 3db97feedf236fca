//! Has the agents do the work of a transfer.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use futures::future::{join, try_join};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use trierarch_api::failures::ATTEMPT_FAILED;
use trierarch_backup::session::{Frame, Message, Operation, Outcome, Progress, Request, Volume};
use trierarch_primitives::backoff;

use super::plan::{self, Job, Reached, Work, needs_another_pass};
use super::turns::Turn;
use super::{Shared, nodes};
use crate::volume_data::agents::{self, Incoming, Outgoing};
use crate::volume_data::targets::{self, Redactor};

const RETRY_FIRST: Duration = Duration::from_millis(500);
const ABORT_RETRY_MAX: Duration = Duration::from_secs(5);
/// How long an abort waits for the new node before it unseals the old directories.
const NEW_NODE_WAIT: Duration = Duration::from_secs(15);
const FILL_RETRY_MAX: Duration = Duration::from_secs(60);

/// The sessions of a move, which stay open from the first pass to the last.
pub(super) struct Link {
    sender: (Incoming, Outgoing),
    receiver: (Incoming, Outgoing),
}

/// One operation of the agents.
pub(super) struct Sessions {
    pub(super) shared: Arc<Shared>,
    pub(super) job: Box<Job>,
    pub(super) progress: Arc<Mutex<Progress>>,
}

impl Sessions {
    /// Does the work. `link` is what the previous work of this transfer has returned.
    pub(super) async fn run(self, work: Work, link: Option<Link>) -> anyhow::Result<(Reached, Option<Link>)> {
        let job = &self.job;
        Ok(match work {
            Work::Fill(name) => {
                Box::pin(self.fill()).await;
                (Reached::Filled(name), None)
            }
            Work::Copy if job.target.is_some() => {
                Box::pin(self.restore("")).await?;
                (Reached::Copied, None)
            }
            Work::Copy => (Reached::Copied, Some(Box::pin(self.copy()).await?)),
            Work::Seal if job.target.is_some() => {
                Box::pin(self.seal()).await?;
                (Reached::Sealed, None)
            }
            Work::Seal => {
                let mut link = link.context("the sessions with the nodes have ended")?;
                Box::pin(self.pass(&mut link, true)).await?;
                let (_, sent) = try_join(
                    wait_for(&mut link.receiver.0, outcome),
                    wait_for(&mut link.sender.0, outcome),
                )
                .await?;
                let reports = plan::not_copied(&*self.shared.services.local.snapshot(), &job.id, &sent.warnings);
                for report in reports {
                    self.shared.recorder.record(report);
                }
                (Reached::Sealed, None)
            }
            Work::Abort => (Box::pin(self.undo()).await, None),
        })
    }

    fn request(&self, operation: Operation, volumes: &[Volume]) -> Request {
        let mut request = Request::default();
        (request.operation, request.volumes) = (operation, volumes.to_vec());
        (request.id, request.namespace) = (self.job.id.clone(), self.job.namespace.clone());
        request
    }

    fn report(&self, step: String) {
        let mut progress = self.progress.lock();
        (progress.step, progress.done_bytes, progress.total_bytes) = (step, 0, 0);
    }

    /// Waits until this transfer may copy. One whose pods are stopped does not wait.
    async fn turn(&self) -> Option<Turn> {
        let permit = self.shared.turns.try_take(&self.job.namespace);
        if permit.is_some() || self.job.is_held {
            return permit;
        }
        self.report("waiting for other moves and restores".to_owned());
        self.shared.turns.take(&self.job.namespace).await
    }

    async fn fill(&self) {
        let (mut delay, mut suffix) = (RETRY_FIRST, String::new());
        while let Err(error) = Box::pin(self.restore(&suffix)).await {
            suffix = format!(" {ATTEMPT_FAILED} {error:#})");
            self.report(format!("waiting to try again{suffix}"));
            sleep(delay).await;
            delay = backoff::doubled(delay, FILL_RETRY_MAX);
        }
    }

    /// Restores the snapshots, and appends `suffix` to each step that it reports.
    async fn restore(&self, suffix: &str) -> anyhow::Result<()> {
        let _turn = self.turn().await;
        let (services, job) = (&self.shared.services, &self.job);
        let mut request = self.request(Operation::Restore, &job.new);
        request.repository = targets::repository(services, job.target.as_deref().unwrap_or_default())?;
        let on_progress = |mut progress: Progress| {
            progress.step.push_str(suffix);
            *self.progress.lock() = progress;
        };
        let Err(error) = agents::run(&services.server, &job.new_node, request, &on_progress).await else {
            return Ok(());
        };
        // Tenants read this error in events, and must not learn the target's location.
        let message = format!("{error:#}");
        tracing::warn!(transfer = %job.id, error = %message, "Cannot restore a volume");
        Err(anyhow::Error::msg(
            Redactor::new(&services.server.snapshot()).redact(&message),
        ))
    }

    async fn copy(&self) -> anyhow::Result<Link> {
        let _turn = self.turn().await;
        let (server, job) = (&self.shared.services.server, &self.job);
        let receiver = agents::open(server, &job.new_node, self.request(Operation::Receive, &job.new)).await?;
        let sender = agents::open(server, &job.old_node, self.request(Operation::Send, &job.old)).await?;
        let (mut link, mut passes) = (Link { sender, receiver }, Vec::new());
        while needs_another_pass(&passes) {
            passes.push(self.pass(&mut link, false).await?);
        }
        Ok(link)
    }

    /// Relays one pass until it is on the receiver's disk. Returns the number of bytes that had changed.
    async fn pass(&self, link: &mut Link, is_final: bool) -> anyhow::Result<u64> {
        let ((from_sender, to_sender), (from_receiver, to_receiver)) = (&mut link.sender, &mut link.receiver);
        to_sender.send(Frame::Message(Message::Pass { is_final })).await?;
        let relay = async {
            // The sender begins the final pass when the pods have released the volumes.
            let mut frame = if is_final {
                let first = timeout(self.job.stop_timeout, self.skip_progress(from_sender)).await;
                first.map_err(|_elapsed| self.not_stopped())??
            } else {
                self.skip_progress(from_sender).await?
            };
            loop {
                match frame {
                    Frame::Data(data) => to_receiver.send(Frame::Data(data)).await?,
                    Frame::Message(Message::PassDone { changed_bytes }) => return anyhow::Ok(changed_bytes),
                    _ => bail!("node {} has sent an unexpected message", self.job.old_node),
                }
                frame = self.skip_progress(from_sender).await?;
            }
        };
        // The receiver is polled first, because its own error says more than a failure to write to it.
        let stored = wait_for(from_receiver, |message| {
            matches!(message, Message::PassDone { .. }).then_some(())
        });
        Ok(try_join(stored, relay).await?.1)
    }

    /// Returns the next frame that is not a report of progress.
    async fn skip_progress(&self, incoming: &mut Incoming) -> anyhow::Result<Frame> {
        loop {
            match incoming.next().await? {
                Frame::Message(Message::Progress(progress)) => *self.progress.lock() = progress,
                frame => return Ok(frame),
            }
        }
    }

    async fn seal(&self) -> anyhow::Result<()> {
        if !self.job.old_node.is_empty() {
            let sealing = self.call(&self.job.old_node, Operation::Seal, &self.job.old);
            timeout(self.job.stop_timeout, sealing)
                .await
                .map_err(|_elapsed| self.not_stopped())??;
        }
        Ok(())
    }

    fn not_stopped(&self) -> anyhow::Error {
        let (node, seconds) = (&self.job.old_node, self.job.stop_timeout.as_secs());
        anyhow!("the pods on node {node} have not released the data within {seconds} s")
    }

    /// Has both nodes undo their part. The new node is asked first, because it knows if the switch has already happened.
    async fn undo(&self) -> Reached {
        let job = &self.job;
        let mut new = Box::pin(self.abort(&job.new_node, &job.new));
        let old = Box::pin(self.abort(&job.old_node, &job.old));
        let answer = timeout(NEW_NODE_WAIT, &mut new).await;
        match answer {
            Ok(outcome) if !outcome.volumes.is_empty() => return Reached::InPlace,
            Ok(_) => drop(old.await),
            Err(_elapsed) => drop(join(old, new).await),
        }
        Reached::Undone
    }

    /// Repeats the request until the node confirms it or is gone. A node that returns undoes its part by itself.
    async fn abort(&self, node: &str, volumes: &[Volume]) -> Outcome {
        let is_awaited = || {
            let view = self.shared.services.local.snapshot();
            !node.is_empty() && (!nodes::is_gone(&*view, node) || view.has_failed_read())
        };
        let mut delay = RETRY_FIRST;
        while is_awaited() {
            let error = match self.call(node, Operation::Abort, volumes).await {
                Ok(outcome) => return outcome,
                Err(error) => error,
            };
            if delay == RETRY_FIRST {
                tracing::warn!(transfer = %self.job.id, "Cannot undo a volume transfer yet: {error:#}");
            }
            sleep(delay).await;
            delay = backoff::doubled(delay, ABORT_RETRY_MAX);
        }
        Outcome::default()
    }

    async fn call(&self, node: &str, operation: Operation, volumes: &[Volume]) -> anyhow::Result<Outcome> {
        let (server, request) = (&self.shared.services.server, self.request(operation, volumes));
        Box::pin(agents::run(server, node, request, &drop::<Progress>)).await
    }
}

fn outcome(message: Message) -> Option<Outcome> {
    match message {
        Message::Done(outcome) => Some(outcome),
        _ => None,
    }
}

/// Returns what `read` finds in the next message that is not a report of progress.
async fn wait_for<T>(incoming: &mut Incoming, read: fn(Message) -> Option<T>) -> anyhow::Result<T> {
    loop {
        let found = match incoming.next().await? {
            Frame::Message(Message::Progress(_)) => continue,
            Frame::Message(message) => read(message),
            _ => None,
        };
        return found.context("a node has sent an unexpected message");
    }
}
