//! Serves the health checks of external load balancers: the node's own, and each Service's `healthCheckNodePort`.

mod report;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use trierarch_network::Family;
use trierarch_supervision::{self as supervision, Component, StartError};

use self::report::{Report, Subject};
pub(super) use self::report::{ServiceCheck, service_checks};
use crate::clock;
use crate::context::NodeContext;
use crate::streaming::unauthorized::UnauthorizedConnections;
use crate::task::{self, Task};

/// The port on which load balancers expect the health of kube-proxy.
pub(super) const NODE_PORT: u16 = 10256;
/// The loopback port on which programs ask kube-proxy for its mode.
const MODE_PORT: u16 = 10249;
/// The maximum number of connections to all of these ports together.
const CONNECTIONS_MAX: usize = 256;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
const HEAD_BYTES_MAX: usize = 16 << 10;
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The wanted ports, with `None` for one that could not be opened and has been reported.
type Sockets = BTreeMap<SocketAddr, Option<Arc<TcpListener>>>;

/// Opens and closes the ports, and accepts their connections.
pub(crate) struct HealthChecks {
    server: Arc<Server>,
    sockets: OwnedMutexGuard<Sockets>,
    accept_loops: BTreeMap<SocketAddr, Task>,
}

/// The state of the Service rules. The node is unhealthy until the first call of [`Self::applied`].
#[derive(Clone, Default)]
pub(super) struct Health(watch::Sender<Report>);

#[derive(Clone)]
pub(crate) struct Input {
    server: Arc<Server>,
    /// They stay open during a restart, so that no check is refused.
    sockets: Arc<Mutex<Sockets>>,
}

pub(crate) enum Message {
    /// The Services' checks may have changed, or it is time to try a port again.
    Sync,
}

struct Server {
    context: Arc<NodeContext>,
    report: watch::Sender<Report>,
    connections: Mutex<UnauthorizedConnections>,
}

impl Health {
    /// Records that the rules are up to date. If there are new `checks`, ports are opened and closed to match them.
    pub(super) fn applied(&self, checks: Option<BTreeMap<u16, ServiceCheck>>) {
        self.0.send_if_modified(|report| {
            report.updated = Some(clock::now());
            report.failures = 0;

            let Some(checks) = checks else { return false };
            report.checks = checks;
            true
        });
    }

    /// Records that the rules could not be updated.
    pub(super) fn failed(&self) {
        self.0
            .send_modify(|report| report.failures = report.failures.saturating_add(1));
    }
}

impl Input {
    pub(super) fn new(context: Arc<NodeContext>, health: Health) -> Self {
        let server = Server {
            context,
            report: health.0,
            connections: UnauthorizedConnections::new(CONNECTIONS_MAX).into(),
        };
        Self {
            server: Arc::new(server),
            sockets: Arc::default(),
        }
    }
}

impl Component for HealthChecks {
    type Input = Input;
    type Message = Message;

    async fn start(input: Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        actor.notify(Message::Sync);
        actor.on_change(input.server.report.subscribe(), || Message::Sync);
        Ok(Self {
            server: input.server,
            sockets: input.sockets.lock_owned().await,
            accept_loops: BTreeMap::new(),
        })
    }

    async fn handle(&mut self, Message::Sync: Message, actor: &supervision::Context<Message>) {
        let wanted = self.server.ports();
        self.sockets.retain(|address, _| wanted.contains_key(address));
        self.accept_loops.retain(|address, _| wanted.contains_key(address));

        for (address, subject) in wanted {
            match self.open(address, subject) {
                Ok(listener) => {
                    let accept = || Task::spawn(Arc::clone(&self.server).accept(listener, subject));
                    self.accept_loops.entry(address).or_insert_with(accept);
                }
                // Another program may be using the port.
                Err(error) => {
                    actor.note_error(&format!("cannot listen on {address}: {error}"));
                    actor.after(BIND_RETRY_INTERVAL, Message::Sync);
                }
            }
        }
        actor.succeeded();
    }
}

impl HealthChecks {
    /// Returns the socket for an address, after binding it if necessary. Only the first failure is reported.
    fn open(&mut self, address: SocketAddr, subject: Subject) -> std::io::Result<Arc<TcpListener>> {
        if let Some(Some(listener)) = self.sockets.get(&address) {
            return Ok(Arc::clone(listener));
        }

        let outcome = trierarch_ingress::listen_in_family(address).map(Arc::new);
        let is_first_attempt = self.sockets.insert(address, outcome.as_ref().ok().cloned()).is_none();
        if is_first_attempt && let Err(error) = &outcome {
            tracing::warn!(%address, %error, "Could not open a health check port");
            if let Subject::Service(port, _) = subject {
                let context = &self.server.context;
                let message = format!("cannot open the healthCheckNodePort {port}: {error}");
                context.events.node(
                    &context.config.node_name,
                    true,
                    "FailedToStartServiceHealthcheck",
                    message,
                );
            }
        }
        outcome
    }
}

impl Server {
    /// Returns the addresses to listen on.
    fn ports(&self) -> BTreeMap<SocketAddr, Subject> {
        let addressing = &self.context.addressing;
        let report = self.report.borrow();
        let mut ports = BTreeMap::new();
        for &node_ip in &addressing.node_ips {
            let family = Family::of(node_ip);
            for (&port, check) in &report.checks {
                if check.local_endpoints.contains_key(&family) {
                    ports.insert((node_ip, port).into(), Subject::Service(port, family));
                }
            }

            let ip = match self.context.config.streaming_address.ip() {
                ip if ip.is_unspecified() => family.unspecified(),
                ip if Family::of(ip) == family => ip,
                _ => node_ip,
            };
            ports.insert((ip, NODE_PORT).into(), Subject::Node);
        }

        ports.insert((Ipv4Addr::LOCALHOST, MODE_PORT).into(), Subject::Mode);
        if addressing.node_ip().is_ipv6() {
            ports.insert((Ipv6Addr::LOCALHOST, MODE_PORT).into(), Subject::Mode);
        }
        ports
    }

    async fn accept(self: Arc<Self>, listener: Arc<TcpListener>, subject: Subject) {
        loop {
            let Ok((tcp, from)) = listener.accept().await else {
                // Usually all descriptors are in use, and this loop would spin without a pause.
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            let slot = self.connections.lock().await.add(from.ip()).await;
            let server = Arc::clone(&self);
            task::spawn(async move {
                tokio::select! {
                    _ = tokio::time::timeout(CONNECTION_TIMEOUT, server.serve(tcp, subject)) => {}
                    () = slot.evicted() => {}
                }
            });
        }
    }

    async fn serve(&self, tcp: TcpStream, subject: Subject) -> hyper::Result<()> {
        let service = hyper::service::service_fn(|request| {
            let node = self.context.nodes.get("", &self.context.config.node_name);
            let response = self
                .report
                .borrow()
                .respond(subject, request.uri().path(), node.as_deref(), clock::now());
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder.keep_alive(false).half_close(true).max_buf_size(HEAD_BYTES_MAX);
        builder.serve_connection(TokioIo::new(tcp), service).await
    }
}
