//! Passes what the kernel and the proxy observe to the [`Ledger`], and carries out its decisions.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};
use trierarch_network::hold;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::ledger::{Ledger, Outcome, ProxyUse};
use super::marked::Applied;
use crate::context::NodeContext;
use crate::fence::uptime;
use crate::network::lent::Lent;
use crate::{helper_process, task};

const PROXY_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The pause between two rounds, which limits the work that clients can cause.
const ROUND_PAUSE: Duration = Duration::from_millis(5);
/// The shortest pause between two reads of the conntrack table.
const CHECK_PAUSE: Duration = Duration::from_millis(200);

/// Reports the use of the marked Services, and releases their held packets.
pub(crate) struct Monitor {
    input: Input,
    observer: Lent<Observer>,
    /// The earliest time for the next read of the conntrack table.
    next_check: Duration,
    wake_at: Option<Duration>,
}

/// The channels between the monitor and the component that updates the Service rules.
#[derive(Clone, Default)]
pub(crate) struct Channels {
    pub(super) applied: watch::Sender<Applied>,
    /// The revisions of the closed Services that the leader did not open in time.
    pub(super) reopened: watch::Sender<Vec<u64>>,
}

#[derive(Clone)]
pub(crate) struct Input {
    context: Arc<NodeContext>,
    reopened: watch::Sender<Vec<u64>>,
    observer: Arc<Mutex<Observer>>,
}

/// One job sends both messages. Otherwise a check could overtake packets in the mailbox, and find their Service idle.
pub(crate) enum Message {
    /// The rules or the proxy's report have changed, or a deadline has passed.
    Refresh,
    /// The kernel has reported packets for marked Services.
    PacketsReceived(Vec<hold::EventOf<IpAddr>>),
}

/// It outlives a restart, so that the held packets stay and the kernel queues its events meanwhile.
struct Observer {
    ledger: Ledger,
    applied: watch::Receiver<Applied>,
    events: Option<hold::EventsOf<IpAddr>>,
    proxy: Option<UnixStream>,
}

impl Channels {
    /// Returns a receiver that is notified when the rules must be prepared again although no Service has changed.
    pub(crate) fn reopenings(&self) -> watch::Receiver<Vec<u64>> {
        self.reopened.subscribe()
    }
}

impl Input {
    pub(crate) fn new(context: Arc<NodeContext>, channels: &Channels) -> Self {
        let observer = Observer {
            ledger: Ledger::default(),
            applied: channels.applied.subscribe(),
            events: None,
            proxy: None,
        };
        Self {
            context,
            reopened: channels.reopened.clone(),
            observer: Arc::new(Mutex::new(observer)),
        }
    }
}

impl Component for Monitor {
    type Input = Input;
    type Message = Message;

    async fn start(input: Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        actor.notify(Message::Refresh);
        Ok(Self {
            observer: Lent::new(Arc::clone(&input.observer)),
            input,
            next_check: Duration::ZERO,
            wake_at: None,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        let mut observer = self.observer.reclaim().await;
        let (is_refresh, mut packets) = match message {
            Message::Refresh => (true, Vec::new()),
            Message::PacketsReceived(packets) => (false, packets),
        };

        let mut proxy_use = None;
        let mut has_failed = false;
        if is_refresh || self.wake_at.is_some_and(|time| time <= uptime()) {
            match observer.refresh(&self.input.context, &mut packets).await {
                Ok(report) => proxy_use = report,
                Err(error) => {
                    actor.note_error(&error);
                    has_failed = true;
                }
            }
        }

        let now = uptime();
        observer.ledger.record_packets(packets, now);
        if observer.events.is_none() || observer.ledger.applied.table.is_none() {
            observer.ledger.assume_use(now);
        }
        if let Some(proxy_use) = &proxy_use {
            observer.ledger.record_proxy(proxy_use, now);
            self.check_if_due(&mut observer.ledger, proxy_use, now).await;
        }

        let outcome = observer.ledger.settle(now);
        let expires_at = outcome.expires_at;
        self.carry_out(outcome).await;
        if !has_failed {
            actor.succeeded();
        }

        let retry_at = has_failed.then_some(now + RETRY_DELAY);
        self.next_check = self.next_check.max(retry_at.unwrap_or_default());
        let pending = self.wake_at.filter(|time| !is_refresh && *time > now);
        let deadlines = [expires_at, self.check_at(&observer.ledger), retry_at, pending];
        let wake_at = deadlines.into_iter().flatten().min();
        self.wake_at = wake_at;
        self.observer
            .lend(observer, actor, async move |observer: &mut Observer| {
                observer.next_message(wake_at).await
            });
    }
}

impl Monitor {
    fn check_at(&self, ledger: &Ledger) -> Option<Duration> {
        ledger.check_at().map(|time| time.max(self.next_check))
    }

    /// Finds the Services that have no open connection.
    async fn check_if_due(&mut self, ledger: &mut Ledger, proxy_use: &ProxyUse, now: Duration) {
        if self.check_at(ledger).is_none_or(|time| time > now) {
            return;
        }

        let families = self.input.context.addressing.node_families();
        let listed = task::spawn_blocking(move || hold::connected_of(families)).await;
        match listed.unwrap_or_else(|error| Err(error.into())) {
            Ok(connected) => ledger.check(&connected, proxy_use, now),
            Err(error) => {
                tracing::warn!(%error, "Could not list the open connections");
                ledger.assume_use(now);
            }
        }

        // A large table is read less often.
        self.next_check = uptime() + ((uptime() - now) * 10).clamp(CHECK_PAUSE, CHECK_PAUSE * 25);
    }

    async fn carry_out(&self, outcome: Outcome) {
        let pings = &self.input.context.pings;
        if *pings.service_use.borrow() != outcome.report {
            pings.service_use.send_replace(outcome.report);
            pings.renewal_requested.notify_one();
        }
        if *self.input.reopened.borrow() != outcome.reopened {
            self.input.reopened.send_replace(outcome.reopened);
        }
        if !outcome.released.is_empty()
            && let Ok(Err(error)) = task::spawn_blocking(move || hold::release_of(&outcome.released)).await
        {
            tracing::warn!(%error, "Could not release held packets");
        }
    }
}

impl Observer {
    /// Reads the marked Services. If there are any, adds pending events to `packets` and returns the proxy's report.
    async fn refresh(
        &mut self,
        context: &NodeContext,
        packets: &mut Vec<hold::EventOf<IpAddr>>,
    ) -> io::Result<Option<ProxyUse>> {
        self.ledger.apply(self.applied.borrow_and_update().clone(), uptime());
        self.proxy = None;
        if self.ledger.applied.services.is_empty() {
            self.events = None;
            return Ok(None);
        }

        if self.events.is_none() {
            let warn = |error: &io::Error| tracing::warn!(%error, "Could not observe Services that scale to zero");
            self.events = hold::EventsOf::open().inspect_err(warn).ok();
        }
        packets.extend(self.events.iter().flat_map(hold::EventsOf::pending));

        let socket = context
            .config
            .data_dir
            .join("memory")
            .join(trierarch_ingress::DEMAND_SOCKET);
        timeout(PROXY_TIMEOUT, read_proxy(&socket, &mut self.proxy))
            .await?
            .map(Some)
    }

    async fn next_message(&mut self, wake_at: Option<Duration>) -> Message {
        sleep(ROUND_PAUSE).await;
        tokio::select! {
            biased;
            Ok(()) = self.applied.changed() => Message::Refresh,
            Some(_) = OptionFuture::from(self.proxy.as_mut().map(|proxy| proxy.read_u8())) => Message::Refresh,
            Some(()) = OptionFuture::from(wake_at.map(|time| sleep(time.saturating_sub(uptime())))) => Message::Refresh,
            Some(packets) = OptionFuture::from(self.events.as_ref().map(hold::EventsOf::receive)) => {
                Message::PacketsReceived(packets)
            }
            else => std::future::pending().await,
        }
    }
}

/// Reads the proxy's report, and keeps the connection, which the proxy closes when there is something new.
async fn read_proxy(socket: &Path, connection: &mut Option<UnixStream>) -> io::Result<ProxyUse> {
    let mut proxy = match helper_process::connect(socket).await {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
            return Ok(ProxyUse::new());
        }
        connected => connected?,
    };
    let mut line = String::new();
    BufReader::new((&mut proxy).take(16 << 20)).read_line(&mut line).await?;
    let report = serde_json::from_str(&line)?;
    *connection = Some(proxy);
    Ok(report)
}
