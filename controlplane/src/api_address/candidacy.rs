//! The component that stores this master's option, follows the cluster's setting and competes for the address. It also
//! announces the master, because the setting changes the names in its certificate.
//!
//! The election runs on its own thread, which outlives a crash of this component, so a restart moves no address.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use trierarch_apiserver::ApiServer;
use trierarch_network::floating::Candidate;
use trierarch_supervision::{Component, Context, Job, StartError};

use super::plan::Health;
use super::{ApiAddress, CLOSE_DELAY, PREFIX, RETRY_DELAY};
use crate::store::PrefixWatch;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The first attempts fail whenever the cluster starts.
const ATTEMPTS_PER_WARNING: u64 = 30;

pub(crate) struct Candidacy {
    shared: Arc<ApiAddress>,
    server: Arc<ApiServer>,
    changes: PrefixWatch,
    failed_writes: u64,
    announcement: Option<Job>,
    /// The address for which this master competes.
    address: Option<IpAddr>,
    health: Health,
    /// The result of the last health check.
    candidate: Option<Candidate>,
}

pub(crate) enum Message {
    /// An attempt to store this master's option is due.
    WriteDue,
    /// That attempt has ended.
    WriteEnded(anyhow::Result<()>),
    /// The cluster's setting may have changed, or must be applied again after an error.
    SettingChanged,
    /// The store has this master's names.
    Announced,
    /// The next health check is due.
    CheckDue,
    /// The clients of an unfit holder have had the time to see their connections close.
    ConnectionsClosed,
}

impl Component for Candidacy {
    type Input = (Arc<ApiAddress>, Arc<ApiServer>);
    type Message = Message;

    async fn start((shared, server): Self::Input, context: &Context<Message>) -> Result<Self, StartError> {
        if shared.option.is_some() {
            context.notify(Message::WriteDue);
        }
        context.notify(Message::SettingChanged);

        Ok(Self {
            changes: PrefixWatch::new(&shared.store, PREFIX, CHECK_INTERVAL),
            shared,
            server,
            failed_writes: 0,
            announcement: None,
            address: None,
            health: Health::default(),
            candidate: None,
        })
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        match message {
            Message::WriteDue => {
                let shared = Arc::clone(&self.shared);
                context.start(async move { Message::WriteEnded(shared.store_option().await) });
            }
            Message::WriteEnded(Ok(())) => {}
            Message::WriteEnded(Err(error)) => self.retry_write(&error, context),
            Message::SettingChanged => self.apply_setting(context),
            Message::Announced => self.announcement = None,
            Message::CheckDue => self.check_health(context).await,
            Message::ConnectionsClosed => self.publish_candidate(context),
        }
    }

    /// Only begins the withdrawal, because the API server, which stops next, must close its connections meanwhile.
    async fn stop(self) {
        let shared = self.shared;
        actix_rt::spawn(async move { shared.withdraw().await });
    }
}

impl Candidacy {
    fn retry_write(&mut self, error: &anyhow::Error, context: &Context<Message>) {
        self.failed_writes += 1;
        if self.failed_writes.is_multiple_of(ATTEMPTS_PER_WARNING) {
            tracing::warn!(%error, "Could not store the API's floating address, retrying");
            context.note_error(error);
        }
        context.after(RETRY_DELAY, Message::WriteDue);
    }

    fn apply_setting(&mut self, context: &Context<Message>) {
        if let Some(outdated) = self.announcement.take() {
            outdated.cancel();
        }

        let view = self.shared.store.view();
        let outcome = self.shared.adopt(&view);
        context.record(&outcome);

        match outcome {
            Ok(address) => {
                let announcement = crate::masters::announce(self.shared.store.clone(), self.shared.pki.names());
                self.announcement = Some(context.wait_for(announcement.map(|()| Message::Announced)));
                self.compete_for(address, context);
                self.changes
                    .notify_after(view.revision(), context, Message::SettingChanged);
            }
            Err(error) => {
                tracing::warn!(%error, "Could not apply the API's floating address, retrying");
                self.compete_for(None, context);
                context.after(RETRY_DELAY, Message::SettingChanged);
            }
        }
    }

    fn compete_for(&mut self, address: Option<SocketAddr>, context: &Context<Message>) {
        context.cancel_timer(&Message::CheckDue);
        context.cancel_timer(&Message::ConnectionsClosed);
        self.health = Health::default();
        self.candidate = None;

        let served = address.filter(|address| self.shared.listens_on(*address));
        self.address = served.map(|address| address.ip());
        if served.is_some() {
            return context.after(Duration::ZERO, Message::CheckDue);
        }

        if let Some(address) = address {
            tracing::warn!(%address, "This master does not listen on the API's floating address: restart it");
        }
        self.shared.floating.set(BTreeMap::new());
    }

    async fn check_health(&mut self, context: &Context<Message>) {
        let Some(address) = self.address else { return };
        if self.shared.floating.take_failure() {
            // Another master takes the address meanwhile. The first candidacy of the next run starts a new thread.
            self.server.close_connections_to(address);
            return context.exit(&"the thread that announces the address has panicked");
        }

        let store = &self.shared.store;
        let is_ready = store.ready(CHECK_INTERVAL).await.is_ok() && self.server.staleness().borrow().is_none();
        let status = store.status();
        let is_member = status.members.iter().any(|member| member.id == status.node_id);
        let is_holder = self.shared.is_holder();
        let candidate = Candidate {
            rank: status.node_id.try_into().unwrap_or(u16::MAX),
            fallback: !self.health.check(is_ready && is_member, status.heard_ms, is_holder),
        };
        context.succeeded();

        if self.candidate.replace(candidate) == Some(candidate) {
            context.after(CHECK_INTERVAL, Message::CheckDue);
        } else if candidate.fallback && is_holder {
            self.server.close_connections_to(address);
            context.after(CLOSE_DELAY, Message::ConnectionsClosed);
        } else {
            self.publish_candidate(context);
        }
    }

    fn publish_candidate(&self, context: &Context<Message>) {
        self.shared
            .floating
            .set(BTreeMap::from_iter(self.address.zip(self.candidate)));
        context.after(CHECK_INTERVAL, Message::CheckDue);
    }
}
