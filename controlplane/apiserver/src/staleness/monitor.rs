//! The component that probes the store, and ends the watches of a stale master.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use trierarch_raft::{StoreError, Timer};
use trierarch_supervision::{Component, Context, StartError};

use super::plan::{self, GROUPS, Probes};
use crate::apiserver::ApiServer;
use crate::clock;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps the server's staleness up to date.
pub(crate) struct StalenessMonitor {
    server: Arc<ApiServer>,
    timer: Rc<Timer>,
    probes: Probes,
    /// The group of connections whose watches end next while this master is stale.
    next_group: usize,
    pause_between_groups: Duration,
}

pub(crate) enum Message {
    /// A linearizable read has ended after this time.
    Probed(Result<(), StoreError>, Duration),
    /// The watches of the next group of connections must end.
    GroupDue,
}

impl Component for StalenessMonitor {
    type Input = Arc<ApiServer>;
    type Message = Message;

    async fn start(server: Arc<ApiServer>, context: &Context<Message>) -> Result<Self, StartError> {
        let mut monitor = Self {
            server,
            timer: Rc::default(),
            probes: Probes::default(),
            next_group: 0,
            pause_between_groups: Duration::ZERO,
        };
        // An earlier run may have ended only some of them.
        monitor.end_watches_if_stale(context);
        monitor.schedule_probe(context);
        Ok(monitor)
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        match message {
            _ if self.server.stopping.is_cancelled() => {}
            Message::Probed(Err(StoreError::Closed), _) => {}
            Message::Probed(Ok(()), _) => {
                self.probes = Probes::default();
                self.server.staleness.set(None);
                context.succeeded();
                self.schedule_probe(context);
            }
            Message::Probed(Err(error), elapsed) => {
                context.note_error(&error);
                self.record_failure(elapsed, context);
                self.schedule_probe(context);
            }
            Message::GroupDue => self.end_next_group(context),
        }
    }
}

impl StalenessMonitor {
    fn schedule_probe(&self, context: &Context<Message>) {
        let server = Arc::clone(&self.server);
        let timer = Rc::clone(&self.timer);
        let delay = self.probes.next_delay();
        context.start(async move {
            timer.after(delay).await;

            let began = clock::monotonic();
            let outcome = server.store.linearizable_view(PROBE_TIMEOUT).await;
            Message::Probed(outcome.map(drop), began.elapsed())
        });
    }

    fn record_failure(&mut self, elapsed: Duration, context: &Context<Message>) {
        self.probes.record_failure(elapsed.min(PROBE_TIMEOUT));

        // A restart forgets the failed probes, but only a successful one makes the master current again.
        let was_stale = self.server.staleness.is_stale();
        if was_stale || self.probes.is_stale() {
            self.server
                .staleness
                .set(Some(plan::reason(&self.server.store.status())));
        }
        if !was_stale {
            self.end_watches_if_stale(context);
        }
    }

    /// Begins to end the watches, one group of connections at a time.
    fn end_watches_if_stale(&mut self, context: &Context<Message>) {
        self.next_group = 0;
        self.pause_between_groups = plan::pause_between_groups(self.server.connections.count());
        self.end_next_group(context);
    }

    fn end_next_group(&mut self, context: &Context<Message>) {
        let staleness = &self.server.staleness;
        if self.next_group == GROUPS || !staleness.is_stale() {
            return;
        }

        let successor = self.server.stopping.child_token();
        std::mem::replace(&mut staleness.groups.lock()[self.next_group], successor).cancel();
        self.next_group += 1;
        context.after(self.pause_between_groups, Message::GroupDue);
    }
}
