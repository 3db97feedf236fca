//! Keeps cluster DNS running, also while the agent is not.
//!
//! While the node has pods, a separate process serves DNS and outlives the agent. Otherwise, and whenever that process
//! is missing, the agent serves DNS itself. All servers use duplicates of the same two sockets, so the port stays open
//! and the kernel queues the queries while one server replaces another.

mod channel;
mod inquiries;
mod process;

use std::io::{self, Read as _};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use k8s_openapi::api::core::v1::Pod;
use nix::sys::socket::{getsockopt, sockopt};
use rustix::process::{Pid, Signal};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};
use trierarch_client::Reflector;
use trierarch_network::DnsServer;
use trierarch_network::dns::server::{DnsError, Sockets};
use trierarch_network::services::mixed::ServiceSnapshot;
use trierarch_supervision::{self as supervision, Component, StartError};

use self::channel::{Channel, SOCKET, Settings, Update};
pub(crate) use self::inquiries::Inquiries;
use self::inquiries::Inquiry;
pub use self::process::run;
use super::lent::Lent;
use crate::context::NodeContext;
use crate::node::problems::Problem;
use crate::{helper_process, task};

/// The hidden command that runs the DNS process.
pub const COMMAND: &str = "node-dns";

/// How long the process may take to start or to respond before it is replaced.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the agent checks that the process responds. This is also the shortest time between two starts.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long the process keeps running on a node without pods.
const UNUSED_MAX: Duration = Duration::from_secs(60);

/// Decides who serves DNS, and passes the zone on from its first change. Until then, the process of an earlier agent
/// keeps its zone.
pub(crate) struct Dns {
    context: Arc<NodeContext>,
    pods: Reflector<Pod>,
    servers: Lent<Servers>,
    /// The last time at which the node may have had pods.
    last_used: Instant,
    /// Whether the agent serves DNS and needs no process, so that no timer runs.
    is_settled: bool,
}

#[derive(Clone)]
pub(crate) struct Input {
    context: Arc<NodeContext>,
    pods: Reflector<Pod>,
    servers: Arc<Mutex<Servers>>,
}

pub(crate) enum Message {
    /// The zone has changed, a server has ended, or a check is due.
    Sync,
    /// The node may have got its first pod.
    PodsChanged,
    /// Another part of the agent asks for a pod's failed lookups.
    ListFailures(Inquiry),
}

/// The sockets and their servers, which keep serving while the component restarts.
struct Servers {
    settings: Settings,
    directory: PathBuf,
    /// Its value is never marked as seen, so `has_changed` tells whether there has been a first zone.
    zone: watch::Receiver<Arc<ServiceSnapshot>>,
    sockets: Option<Sockets>,
    own_server: Option<DnsServer>,
    process: Option<Process>,
    next_start: Instant,
    has_start_failed: bool,
}

/// The connection to a DNS process.
struct Process {
    channel: Channel,
    pid: Option<Pid>,
    /// Whether the process has this agent's executable and settings.
    is_current: bool,
    /// The zone that it has confirmed.
    zone: Option<Arc<ServiceSnapshot>>,
}

impl Input {
    pub(super) fn new(
        context: Arc<NodeContext>,
        pods: Reflector<Pod>,
        zone: watch::Receiver<Arc<ServiceSnapshot>>,
    ) -> Self {
        let servers = Arc::new(Mutex::new(Servers::new(&context, zone)));
        Self { context, pods, servers }
    }
}

impl Component for Dns {
    type Input = Input;
    type Message = Message;

    async fn start(input: Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let mut servers = Arc::clone(&input.servers).lock_owned().await;
        // An earlier run may have ended in the middle of an exchange. A new connection begins with the whole zone.
        servers.process = None;

        actor.notify(Message::Sync);
        actor.on_change(servers.zone.clone(), || Message::Sync);
        actor.on_change(input.pods.changes(), || Message::PodsChanged);
        actor.forward(futures::stream::unfold(Arc::clone(&input.context), next_inquiry));

        Ok(Self {
            context: input.context,
            pods: input.pods,
            servers: Lent::new(input.servers),
            last_used: Instant::now(),
            is_settled: false,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        if matches!(message, Message::PodsChanged) && !self.is_settled {
            return;
        }

        let mut servers = self.servers.reclaim().await;
        if let Message::ListFailures(inquiry) = message {
            servers.respond(inquiry).await;
        }
        self.sync(&mut servers, actor).await;

        if self.is_settled {
            actor.cancel_timer(&Message::Sync);
        } else if servers.process.is_some() {
            actor.after(CHECK_INTERVAL, Message::Sync);
        } else {
            actor.after(RETRY_DELAY, Message::Sync);
        }

        let scope = actor.scope();
        self.servers.lend(servers, actor, async move |servers: &mut Servers| {
            servers.wait_for_loss(&scope).await;
            Message::Sync
        });
    }
}

impl Dns {
    async fn sync(&mut self, servers: &mut Servers, actor: &supervision::Context<Message>) {
        // The sender is gone only while the agent stops.
        let has_zone = servers.zone.has_changed().unwrap_or(false);
        if servers.process.is_none() {
            servers.connect(has_zone).await;
        }

        let is_listed = *self.pods.changes().borrow() > 0;
        let has_pods = !self.pods.objects().is_empty();
        if has_pods || !is_listed {
            self.last_used = Instant::now();
        }
        let needs_process = has_pods || (servers.process.is_some() && self.last_used.elapsed() < UNUSED_MAX);

        if has_zone {
            let outcome = servers.reconcile(needs_process).await;
            self.context.problems.record(Problem::DnsFailed, &outcome);
            actor.record(&outcome);
        } else if servers.process.is_none() {
            // A closed port makes clients fail at once instead of waiting.
            servers.sockets = None;
        }
        self.is_settled = servers.own_server.is_some() && !needs_process;
    }
}

async fn next_inquiry(context: Arc<NodeContext>) -> Option<(Message, Arc<NodeContext>)> {
    let inquiry = context.dns_inquiries.next().await?;
    Some((Message::ListFailures(inquiry), context))
}

/// Kills the DNS process of a stopped agent, if there is one, and waits until it has closed its sockets.
pub fn stop(data_dir: &Path) {
    if let Ok(mut process) = helper_process::connect_blocking(&data_dir.join("memory").join(SOCKET)) {
        kill(peer_pid(&process));
        let _exited_or_timed_out = process
            .set_read_timeout(Some(RESPONSE_TIMEOUT))
            .and_then(|()| process.read_to_end(&mut Vec::new()));
    }
}

impl Servers {
    fn new(context: &NodeContext, zone: watch::Receiver<Arc<ServiceSnapshot>>) -> Self {
        let config = &context.config;
        Self {
            settings: Settings {
                program: trierarch_ingress::program(),
                domain: config.cluster_domain.clone(),
                listen: (context.addressing.cluster_dns, 53).into(),
                upstreams: config.dns_upstreams.clone(),
                resolv_conf: std::path::absolute(&config.resolv_conf).unwrap_or_else(|_| config.resolv_conf.clone()),
            },
            directory: config.data_dir.join("memory"),
            zone,
            sockets: None,
            own_server: None,
            process: None,
            next_start: Instant::now(),
            has_start_failed: false,
        }
    }

    /// Waits until a server has ended, and forgets it. The end of the agent's own server is a crash of the component.
    async fn wait_for_loss(&mut self, scope: &supervision::Scope) {
        tokio::select! {
            Some(()) = OptionFuture::from(self.process.as_mut().map(|process| process.channel.closed())) => {
                tracing::warn!("Lost the DNS process");
                self.process = None;
            }
            Some(()) = OptionFuture::from(self.own_server.as_mut().map(DnsServer::failed)) => {
                self.own_server = None;
                scope.exit(&"a listener of the DNS server has ended");
            }
            else => std::future::pending().await,
        }
    }

    /// Connects to the running process, if there is one, and takes duplicates of its sockets. A process that does not
    /// respond is killed only if the agent has a zone to serve in its place.
    async fn connect(&mut self, has_zone: bool) {
        let Ok(stream) = helper_process::connect(&self.directory.join(SOCKET)).await else {
            return;
        };
        let (pid, mut channel) = (peer_pid(&stream), Channel::new(stream));
        match timeout(RESPONSE_TIMEOUT, channel.receive_greeting()).await {
            Ok(Ok((sockets, settings))) => {
                if sockets.address() == self.settings.listen {
                    self.sockets = Some(sockets);
                }
                self.process = Some(Process {
                    channel,
                    pid,
                    is_current: settings.as_ref() == Some(&self.settings),
                    zone: None,
                });
            }
            Err(_timed_out) if has_zone => kill(pid),
            _ => {}
        }
    }

    /// Makes either the process or the agent serve the current zone.
    async fn reconcile(&mut self, needs_process: bool) -> Result<(), DnsError> {
        let mut is_served = needs_process && self.update_process().await;
        if needs_process && !is_served && self.next_start <= Instant::now() {
            self.next_start = Instant::now() + CHECK_INTERVAL;
            if self.process.is_none() {
                self.start_own_server().await?;
            }
            let sockets = self.duplicate_sockets().await?;
            match within_timeout(self.start_process(sockets)).await {
                Ok(()) => {
                    tracing::info!("Started the DNS process");
                    self.has_start_failed = false;
                    // A predecessor exits once it is disconnected, because its control socket has been replaced.
                    self.process = None;
                    self.connect(true).await;
                    is_served = self.update_process().await;
                }
                Err(_) if std::mem::replace(&mut self.has_start_failed, true) => {}
                Err(error) => tracing::warn!(%error, "Could not start the DNS process, so DNS stops with the agent"),
            }
        }
        if is_served {
            if let Some(server) = self.own_server.take() {
                task::spawn(server.finish());
            }
            return Ok(());
        }
        self.start_own_server().await?;
        if self.process.is_some() {
            let _already_removed = std::fs::remove_file(self.directory.join(SOCKET));
            self.process = None;
        }
        Ok(())
    }

    /// Sends the changes of the zone, and returns whether a current process has confirmed them.
    async fn update_process(&mut self) -> bool {
        let Some(process) = self.process.as_mut().filter(|process| process.is_current) else {
            return false;
        };
        let zone = Arc::clone(&self.zone.borrow());
        let update = match process.zone.replace(Arc::clone(&zone)) {
            Some(known) if Arc::ptr_eq(&known, &zone) => Update::empty(),
            known => Update::between(known.as_deref(), &zone),
        };
        let Err(error) = within_timeout(process.channel.update(&update)).await else {
            return true;
        };
        tracing::warn!(%error, "Lost the DNS process");
        if error.kind() == io::ErrorKind::TimedOut {
            kill(process.pid);
        }
        self.process = None;
        false
    }

    /// Asks the server that is in use. The process of another release would not understand the inquiry.
    async fn respond(&mut self, inquiry: Inquiry) {
        let (client, period) = (inquiry.client, inquiry.period);
        let failures = if let Some(process) = self.process.as_mut().filter(|process| process.is_current) {
            let Ok(failures) = within_timeout(process.channel.failures(client, period)).await else {
                // A late response would be taken for that to the next message, so the agent connects again.
                self.process = None;
                return;
            };
            failures
        } else if let Some(server) = &self.own_server {
            server.failures().of_client(client, period)
        } else {
            return;
        };
        let _has_given_up = inquiry.response.send(failures);
    }

    async fn start_process(&self, sockets: Sockets) -> io::Result<()> {
        let (own_end, other_end) = std::os::unix::net::UnixStream::pair()?;
        helper_process::start_with_input(COMMAND, &self.directory, OwnedFd::from(other_end).into())?;
        let (mut channel, update) = (Channel::from_std(own_end)?, Update::between(None, &self.zone.borrow()));
        channel.send_greeting(&sockets, &self.settings).await?;
        channel.update(&update).await
    }

    async fn start_own_server(&mut self) -> Result<(), DnsError> {
        if self.own_server.is_none() {
            let sockets = vec![self.duplicate_sockets().await?];
            self.own_server = Some(DnsServer::serve_of(
                self.settings.server_config(),
                sockets,
                self.zone.clone(),
            )?);
        }
        Ok(())
    }

    /// Returns duplicates of the sockets, after binding them if necessary.
    async fn duplicate_sockets(&mut self) -> Result<Sockets, DnsError> {
        let address = self.settings.listen;
        let sockets = match self.sockets.take() {
            Some(sockets) => sockets,
            None => DnsServer::bind(address).await?,
        };
        let duplicates = self.sockets.insert(sockets).try_clone();
        duplicates.map_err(|source| DnsError::Listen { address, source })
    }
}

async fn within_timeout<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(RESPONSE_TIMEOUT, work).await?
}

/// Returns the process that listens on a connected socket, unless it is outside this PID namespace.
fn peer_pid(socket: &impl AsFd) -> Option<Pid> {
    Pid::from_raw(getsockopt(socket, sockopt::PeerCredentials).ok()?.pid())
}

fn kill(pid: Option<Pid>) {
    if let Some(pid) = pid {
        let _has_exited = rustix::process::kill_process(pid, Signal::KILL);
    }
}
