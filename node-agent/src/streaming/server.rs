//! The streaming port, which serves the kubelet API over TLS. Masters have full access. Other clients
//! authenticate with a certificate or a bearer token, and a master reviews their permissions.

use std::convert::Infallible;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioIo, TokioTimer};
use k8s_openapi::api::core::v1::{ContainerStatus as ApiContainerStatus, Pod};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use trierarch_api::diagnostics::{self, PodDiagnostics};
use trierarch_api::ping;
use trierarch_client::Reflector;
use trierarch_runtime::{ContainerState, ContainerStatus, SandboxState, SandboxStatus};
use trierarch_supervision::{ComponentList, Reporter};

use super::access::{Peer, required_permission};
use super::authorizer::Authorizer;
use super::disk::DiskStats;
use super::logs::{self, LogOptions};
use super::rates::{Rates, WINDOW_MIN};
use super::remote::{self, SessionOptions};
use super::reviewed_stream::{ReviewedStream, Reviews};
use super::unauthorized::{Slot, UnauthorizedConnections};
use super::{channels, configz, listeners, node_logs, spdy_session, websocket};
use crate::config::AgentConfig;
pub use crate::deprecated::streaming_server::*;
use crate::error::AgentError;
use crate::fence::permit;
use crate::pod::containers::container_id;
use crate::pod::{probe_responses, runs, stop_reasons};
use crate::storage::context::StorageContext;
use crate::task;
use crate::{clock, live};

/// The interval at which a followed log file is polled.
const LOG_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum number of connections whose clients are not authorized yet.
pub(super) const UNAUTHORIZED_MAX: usize = 256;
/// The time that a client has for the TLS handshake and for being authorized.
const AUTHORIZATION_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of the request line and headers, for clients other than masters.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// The timeout for receiving a request's headers, including the idle time between two requests.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(90);
/// The idle time before the first keepalive probe, and the time between probes.
const KEEPALIVE: Duration = Duration::from_secs(30);
const KEEPALIVE_PROBES: u32 = 4;
/// The maximum number of pods whose diagnostics are collected at a time. Each needs a thread.
const CONCURRENT_DIAGNOSTICS_MAX: usize = 4;
/// A master sets this header once it has checked that the user may run experiments, and that they are enabled. It
/// removes all `x-remote-*` headers from the requests that it only proxies.
const EXPERIMENT_HEADER: &str = "x-remote-experiment";

pub(super) type Body = BoxBody<Bytes, Infallible>;
/// The stream that an upgraded connection contains.
pub(crate) type Connection = ReviewedStream<tokio_rustls::server::TlsStream<TcpStream>>;

/// An open port with its TLS settings.
pub struct Listener {
    tcp: TcpListener,
    tls: TlsAcceptor,
}

#[cfg(test)]
impl Listener {
    pub(super) fn address(&self) -> std::net::SocketAddr {
        self.tcp.local_addr().expect("the socket is bound")
    }
}

/// Opens the streaming port. The default address also accepts IPv6 if the node has that family.
///
/// # Errors
/// Returns an error if the address cannot be bound, or if the CA certificate is invalid.
pub(crate) fn open(config: &AgentConfig, node_ips: &[std::net::IpAddr]) -> Result<Listener, AgentError> {
    let verifier = config
        .trust()
        .map(|trust| trust.client_verifier(trierarch_client::trust::ClientAuth::Optional))
        .map_err(|e| AgentError::Tls(rustls::Error::General(e.to_string())))?;
    let mut tls = rustls::ServerConfig::builder()
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::clone(&config.serving));
    // A resumed session would skip the verification against the current CAs.
    tls.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    let address = config.streaming_address;
    let tcp = super::socket::listen(address, node_ips).map_err(|source| AgentError::Streaming { address, source })?;
    Ok(Listener {
        tcp,
        tls: TlsAcceptor::from(Arc::new(tls)),
    })
}

/// The port, and the state that its connections share.
pub(crate) struct Server {
    listener: Listener,
    context: Arc<StorageContext>,
    pods: Reflector<Pod>,
    authorizer: Arc<Authorizer>,
    rates: parking_lot::Mutex<Rates>,
    disk: DiskStats,
    diagnostics_turns: tokio::sync::Semaphore,
    probe_turns: tokio::sync::Semaphore,
}

/// Accepts connections forever. Each is served by a task of its own, which continues if this future is dropped.
pub(crate) async fn accept_connections(server: Arc<Server>, reporter: Reporter) -> Infallible {
    let mut unauthorized = UnauthorizedConnections::new(UNAUTHORIZED_MAX);
    loop {
        let (tcp, from) = match server.listener.tcp.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "A streaming connection could not be accepted");
                reporter.failed(&error);
                // Usually all descriptors are in use: without a pause this would spin.
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        reporter.succeeded();

        let server = Arc::clone(&server);
        let slot = unauthorized.add(from.ip()).await;
        task::spawn(async move {
            let timed_out = async {
                tokio::time::sleep(AUTHORIZATION_TIMEOUT).await;
                slot.is_released()
            };
            let mut serving = std::pin::pin!(server.serve_connection(tcp, &slot));
            let result = tokio::select! {
                result = &mut serving => result,
                () = slot.evicted() => return,
                is_authorized = timed_out => if is_authorized { serving.await } else { return },
            };
            if let Err(error) = result {
                tracing::debug!(%from, %error, "Lost a streaming connection");
            }
        });
    }
}

/// Disables Nagle's algorithm and enables keepalive, so that an idle stream is closed when its peer's host or pod
/// disappears silently.
pub(super) fn set_socket_options(tcp: &TcpStream) {
    use rustix::net::sockopt;
    let tuned = sockopt::set_tcp_nodelay(tcp, true)
        .and_then(|()| sockopt::set_socket_keepalive(tcp, true))
        .and_then(|()| sockopt::set_tcp_keepidle(tcp, KEEPALIVE))
        .and_then(|()| sockopt::set_tcp_keepintvl(tcp, KEEPALIVE))
        .and_then(|()| sockopt::set_tcp_keepcnt(tcp, KEEPALIVE_PROBES));
    if let Err(error) = tuned {
        tracing::debug!(%error, "Could not set the options of a connection");
    }
}

pub(super) fn text_response(status: StatusCode, message: impl Into<String>) -> Response<Body> {
    let mut response = Response::new(Full::new(Bytes::from(message.into())).boxed());
    *response.status_mut() = status;
    response.headers_mut().insert(
        "content-type",
        http::HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    response
}

fn json_response(value: &serde_json::Value) -> Response<Body> {
    let mut response = text_response(StatusCode::OK, value.to_string());
    response
        .headers_mut()
        .insert("content-type", http::HeaderValue::from_static("application/json"));
    response
}

fn query_of(request: &Request<Incoming>) -> Vec<(String, String)> {
    let query = request.uri().query().unwrap_or_default();
    query
        .split('&')
        .filter(|p| !p.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(n, v)| (decode(n), decode(v)))
        .collect()
}

fn path_segments(request: &Request<Incoming>) -> Vec<String> {
    request.uri().path().trim_matches('/').split('/').map(decode).collect()
}

/// Decodes percent-encoding, and `+` as a space.
fn decode(text: &str) -> String {
    let mut out = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'+' => out.push(b' '),
            b'%' => {
                let hex: Vec<u8> = bytes.by_ref().take(2).collect();
                let value = std::str::from_utf8(&hex)
                    .ok()
                    .and_then(|h| u8::from_str_radix(h, 16).ok());
                match value {
                    Some(value) => out.push(value),
                    None => out.extend(std::iter::once(b'%').chain(hex)),
                }
            }
            other => out.push(other),
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}

impl Server {
    pub(crate) fn new(context: Arc<StorageContext>, pods: Reflector<Pod>, listener: Listener) -> Arc<Self> {
        let authorizer = Authorizer::new(context.client().clone(), context.config.node_name.clone());
        Arc::new(Self {
            listener,
            context,
            pods,
            authorizer: Arc::new(authorizer),
            rates: parking_lot::Mutex::default(),
            disk: DiskStats::default(),
            diagnostics_turns: tokio::sync::Semaphore::new(CONCURRENT_DIAGNOSTICS_MAX),
            probe_turns: tokio::sync::Semaphore::new(super::diagnostics::pod_paths::CONCURRENT_MAX),
        })
    }

    async fn serve_connection(&self, tcp: TcpStream, slot: &Slot) -> std::io::Result<()> {
        set_socket_options(&tcp);
        let stream = self.listener.tls.accept(tcp).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let peer = &certificate.map_or(Peer::Unknown, |certificate| Peer::of_certificate(certificate));
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_READ_TIMEOUT);
        let reviews = if *peer == Peer::Master {
            slot.release();
            None
        } else {
            // With one request per connection, no client keeps an idle connection outside the limit.
            builder.keep_alive(false).max_buf_size(HEAD_BYTES_MAX);
            Some(Reviews::of(stream.get_ref().0)?)
        };
        let stream = Connection::new(stream, reviews.clone());
        let reviews = reviews.as_ref();
        let service = hyper::service::service_fn(move |request| {
            Box::pin(async move { Ok::<_, Infallible>(self.respond(request, peer, slot, reviews).await) })
        });
        builder
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades()
            .await
            .map_err(std::io::Error::other)
    }

    /// Responds to a request. `reviews` is `None` only for a master.
    async fn respond(
        &self,
        request: Request<Incoming>,
        peer: &Peer,
        slot: &Slot,
        reviews: Option<&Arc<Reviews>>,
    ) -> Response<Body> {
        // Nodes send this query when they cannot reach a master, so it cannot depend on a review.
        if peer.is_node() && request.uri().path() == permit::PATH {
            if self.authorizer.is_known_as_revoked(peer) {
                return text_response(StatusCode::UNAUTHORIZED, "Unauthorized");
            }
            return self.outage(&request);
        }
        let segments = path_segments(&request);
        let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
        if let Some(reviews) = reviews {
            let permission = required_permission(request.method(), &segments);
            let grant = match self.authorizer.authorize(peer, request.headers(), permission).await {
                Ok(grant) => grant,
                Err(refusal) => return text_response(refusal.status(), refusal.to_string()),
            };
            if let [kind @ ("exec" | "attach" | "run" | "portForward"), namespace, pod, ..] = segments[..] {
                // No master sees this request, so it is in no audit log.
                tracing::info!(
                    user = grant.user,
                    kind,
                    namespace,
                    pod,
                    "Authorized a session on the agent's port"
                );
            }
            let (authorizer, peer, headers) = (Arc::clone(&self.authorizer), peer.clone(), request.headers().clone());
            reviews.repeat(grant, move || {
                let (authorizer, peer, headers) = (Arc::clone(&authorizer), peer.clone(), headers.clone());
                Box::pin(async move { authorizer.authorize(&peer, &headers, permission).await })
            });
        }
        slot.release();
        self.route(request, &segments).await
    }

    async fn route(&self, request: Request<Incoming>, parts: &[&str]) -> Response<Body> {
        if request.method() == Method::CONNECT {
            return super::connect::respond(&self.context, &self.pods, request).await;
        }
        match parts {
            ["healthz" | "livez" | "readyz"] => text_response(StatusCode::OK, "ok"),
            ["ping"]
                if request
                    .headers()
                    .get("upgrade")
                    .is_some_and(|protocol| protocol == ping::PROTOCOL) =>
            {
                self.ping(request)
            }
            ["volumes"] => super::volumes::respond(&self.context, &self.pods, request),
            ["components", "v1"] => {
                let components = self.context.components.list();
                json_response(&json!(ComponentList { components }))
            }
            ["components", "v1", name, "crash"] => self.crash(name, &request),
            ["runningpods"] => {
                let context = Arc::clone(&self.context);
                match task::spawn_blocking(move || super::running_pods::list(&context)).await {
                    Ok(list) => json_response(&list),
                    Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
                }
            }
            ["pods"] => {
                let items: Vec<_> = self
                    .pods
                    .objects()
                    .values()
                    .map(|p| serde_json::to_value(&**p).unwrap_or_default())
                    .collect();
                json_response(&json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}))
            }
            ["stats", "summary"] => self.summary(&query_of(&request)).await,
            ["metrics"] => {
                // The agent's own metrics end with the gauge `trierarch_live_objects`, to which the proxy's series are
                // appended.
                let agent_metrics = super::stats::metrics(&self.context, &self.pods)
                    + &crate::network::ingress::live_objects(&self.context).await;
                text_response(
                    StatusCode::OK,
                    agent_metrics + &super::stats::volume_metrics(&self.context).await,
                )
            }
            ["metrics", "probes"] => text_response(StatusCode::OK, crate::metrics::probes::encode()),
            ["metrics", "cadvisor"] => match super::stats::detailed_summary(&self.context, &self.pods).await {
                Ok(summary) => text_response(StatusCode::OK, super::series::cadvisor(&summary)),
                Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
            },
            ["metrics", "resource"] => match super::stats::summary(&self.context, &self.pods).await {
                Ok(summary) => text_response(StatusCode::OK, super::stats::resource_metrics(&summary)),
                Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
            },
            ["containerLogs", namespace, pod, container] => self.logs(namespace, pod, container, &request).await,
            ["exec" | "attach" | "run", namespace, pod, rest @ ..] => {
                let container = rest.last().copied().unwrap_or_default();
                let attach = parts[0] == "attach";
                self.exec_or_attach(namespace, pod, container, attach, request).await
            }
            ["configz"] => json_response(&configz::document(
                &self.context.config,
                self.context.addressing.cluster_dns,
            )),
            ["logs", ..] => {
                let dirs = node_logs::LogDirs {
                    system: self.context.config.system_log_dir.clone(),
                    pods: self.context.config.data_dir.join("logs"),
                };
                node_logs::respond(dirs, request.method(), request.uri()).await
            }
            [diagnostics::AGENT_ROUTE, namespace, pod] => self.diagnostics(namespace, pod).await,
            [diagnostics::AGENT_ROUTE, namespace, pod, topic] => self.diagnostics_topic(namespace, pod, topic).await,
            [diagnostics::pod_paths::AGENT_ROUTE, nodes] => {
                let _turn = self.probe_turns.acquire().await;
                json_response(&json!(
                    super::diagnostics::pod_paths::collect(&self.context, nodes).await
                ))
            }
            ["portForward", namespace, pod, ..] => self.port_forward(namespace, pod, request).await,
            _ => text_response(StatusCode::NOT_FOUND, "404 page not found\n"),
        }
    }

    async fn summary(&self, query: &[(String, String)]) -> Response<Body> {
        let mut summary = match self.summary_with_rates().await {
            Ok(summary) => summary,
            Err(error) => return text_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        };

        let skips_disk = query
            .iter()
            .any(|(name, value)| name == "only_cpu_and_memory" && value == "true");
        if !skips_disk && let Err(error) = self.disk.add(&mut summary, &self.context, &self.pods).await {
            return text_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
        }
        json_response(&summary)
    }

    async fn summary_with_rates(&self) -> Result<serde_json::Value, tokio::task::JoinError> {
        loop {
            let mut summary = super::stats::summary(&self.context, &self.pods).await?;
            if self.rates.lock().add(&mut summary, clock::instant_now()) {
                return Ok(summary);
            }
            tokio::time::sleep(WINDOW_MIN).await;
        }
    }

    /// Crashes a component. Only masters get here, but they also proxy for every user with the right `nodes/proxy`.
    fn crash(&self, name: &str, request: &Request<Incoming>) -> Response<Body> {
        if request.method() != Method::POST {
            return text_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
        }
        if !request.headers().contains_key(EXPERIMENT_HEADER) {
            let message = "Forbidden (a crash must be requested from a master that has experiments enabled)";
            return text_response(StatusCode::FORBIDDEN, message);
        }

        if self.context.components.crash(name) {
            text_response(StatusCode::ACCEPTED, "")
        } else {
            text_response(StatusCode::NOT_FOUND, format!("component {name:?} does not exist"))
        }
    }

    /// Reports to another node whether this node has lost contact with the masters.
    fn outage(&self, request: &Request<Incoming>) -> Response<Body> {
        let pings = &self.context.pings;
        if request.uri().query() == Some(permit::SUSPECTED) {
            // A leader that cannot write still sends pings. Only failed renewals make this node stop counting them.
            pings.renewal_requested.notify_one();
        }
        json_response(&json!({"mastersLost": pings.are_masters_lost(), "hasLeader": pings.has_leader()}))
    }

    fn ping(&self, request: Request<Incoming>) -> Response<Body> {
        let pings = self.context.pings.clone();
        task::spawn(async move {
            if let Err(error) = hyper::upgrade::on(request)
                .await
                .map_err(std::io::Error::other)
                .and_then(|upgraded| pings.serve_connection(upgraded))
            {
                tracing::debug!(%error, "Could not upgrade a connection");
            }
        });
        let mut response = text_response(StatusCode::SWITCHING_PROTOCOLS, "");
        response
            .headers_mut()
            .insert("upgrade", http::HeaderValue::from_static(ping::PROTOCOL));
        response
    }

    fn pod(&self, namespace: &str, name: &str) -> Option<Arc<Pod>> {
        self.pods.get(namespace, name)
    }

    /// Returns the runs of a container, newest first.
    fn runs(&self, pod: &Pod, container: &str) -> Vec<ContainerStatus> {
        runs::of_container(
            self.context.runtime.list_containers(),
            pod.metadata.uid.as_deref().unwrap_or_default(),
            container,
        )
    }

    fn ready_sandbox(&self, pod: &Pod) -> Option<SandboxStatus> {
        let prefix = format!("{}.", pod.metadata.uid.as_deref().unwrap_or_default());
        let mut sandboxes = self.context.runtime.list_sandboxes().into_iter();
        sandboxes.find(|sandbox| sandbox.id.starts_with(&prefix) && sandbox.state == SandboxState::Ready)
    }

    async fn diagnostics(&self, namespace: &str, name: &str) -> Response<Body> {
        let Some(pod) = self.pod(namespace, name) else {
            return text_response(StatusCode::NOT_FOUND, format!("pod {name:?} does not exist"));
        };
        let _turn = self.diagnostics_turns.acquire().await;
        // A pod on the host's network has no namespace, and a right on that pod does not cover the node's sockets.
        let listeners = match self.ready_sandbox(&pod).and_then(|sandbox| sandbox.netns_path) {
            Some(netns) => listeners::of_namespace(netns)
                .await
                .inspect_err(|error| tracing::debug!(pod = name, %error, "Could not list a pod's sockets"))
                .ok(),
            None => None,
        };
        let pod_dir = self.context.pod_dir(pod.metadata.uid.as_deref().unwrap_or_default());
        let stored =
            task::spawn_blocking(move || (probe_responses::read(&pod_dir), stop_reasons::read(&pod_dir))).await;
        let (probe_responses, stop_reasons) = stored.unwrap_or_default();
        let (listeners, ipv6_only_ports) = listeners.unzip();
        let mut body = json!(PodDiagnostics {
            listeners,
            probe_responses
        });
        if !stop_reasons.is_empty() {
            body[diagnostics::STOP_REASONS] = json!(stop_reasons);
        }
        if let Some(ports) = ipv6_only_ports.filter(|ports| !ports.is_empty()) {
            body[diagnostics::IPV6_ONLY_PORTS] = ports.into();
        }
        json_response(&body)
    }

    async fn diagnostics_topic(&self, namespace: &str, name: &str, topic: &str) -> Response<Body> {
        let Some(pod) = self.pod(namespace, name) else {
            return text_response(StatusCode::NOT_FOUND, format!("pod {name:?} does not exist"));
        };
        let _turn = self.diagnostics_turns.acquire().await;
        match topic {
            diagnostics::files::TOPIC => {
                json_response(&json!(super::diagnostics::files::collect(&self.context, &pod).await))
            }
            diagnostics::network::TOPIC => {
                json_response(&json!(super::diagnostics::network::collect(&self.context, &pod).await))
            }
            _ => text_response(StatusCode::NOT_FOUND, "404 page not found\n"),
        }
    }

    async fn logs(&self, namespace: &str, name: &str, container: &str, request: &Request<Incoming>) -> Response<Body> {
        let Some(pod) = self.pod(namespace, name) else {
            return text_response(StatusCode::NOT_FOUND, format!("pod {name:?} does not exist"));
        };
        let options = match LogOptions::parse(&query_of(request), clock::now()) {
            Ok(options) => options,
            Err(error) => return text_response(StatusCode::BAD_REQUEST, error.to_string()),
        };
        let runs = self.runs(&pod, container);
        let is_in_spec = pod
            .spec
            .as_ref()
            .and_then(|s| crate::pod::containers::find_container(s, container))
            .is_some();
        if !is_in_spec {
            return text_response(
                StatusCode::BAD_REQUEST,
                format!("container {container:?} in pod {name:?} is not available"),
            );
        }
        let run = if options.previous {
            previous_run(runs, status_of(&pod, container))
        } else {
            runs.into_iter().next()
        };
        let Some(run) = run else {
            let message = if options.previous {
                format!("previous terminated container {container:?} in pod {name:?} not found")
            } else {
                waiting_message(&pod, container)
            };
            return text_response(StatusCode::BAD_REQUEST, message);
        };
        let Some(path) = run.log_path.clone() else {
            return text_response(StatusCode::OK, "");
        };
        let (sender, receiver) = tokio::sync::mpsc::channel::<Bytes>(16);
        let context = Arc::clone(&self.context);
        task::spawn(async move {
            let _counted = live::LOG_STREAMS.count();
            if let Err(error) = send_log(&context, &run.id, &path, options, sender).await {
                tracing::debug!(path = %path.display(), %error, "Could not read a log");
            }
        });
        let stream = tokio_stream(receiver).map(|chunk| Ok::<_, Infallible>(Frame::data(chunk)));
        let mut response = Response::new(BodyExt::boxed(StreamBody::new(stream)));
        response
            .headers_mut()
            .insert("content-type", http::HeaderValue::from_static("text/plain"));
        response
    }

    async fn exec_or_attach(
        &self,
        namespace: &str,
        name: &str,
        container: &str,
        attach: bool,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let Some(pod) = self.pod(namespace, name) else {
            return text_response(StatusCode::NOT_FOUND, "pod does not exist");
        };
        let running = self
            .runs(&pod, container)
            .into_iter()
            .find(|c| c.state == ContainerState::Running);
        let Some(running) = running else {
            return text_response(StatusCode::NOT_FOUND, format!("container not found ({container:?})"));
        };
        let mut options = SessionOptions::parse(&query_of(&request));
        // The client opens the streams that it has requested, whether or not the container has a terminal.
        let requested = options.clone();
        if attach {
            options.command.clear();
            options.tty = running.spec.tty;
        } else if options.command.is_empty() {
            return text_response(StatusCode::BAD_REQUEST, "you must specify at least 1 command");
        }
        let runtime = Arc::clone(&self.context.runtime);
        match upgrade_of(request.headers()) {
            Some(Upgrade::WebSocket { key, offered }) => {
                let from_start_allowed = attach
                    && pod
                        .metadata
                        .annotations
                        .as_ref()
                        .is_some_and(|all| all.contains_key(channels::FROM_START_ALLOWED));
                let Some(dialect) = channels::Dialect::choose_for(&offered, from_start_allowed) else {
                    return text_response(
                        StatusCode::BAD_REQUEST,
                        format!("unable to upgrade: no supported sub-protocol in {offered:?}"),
                    );
                };
                options.from_start = dialect.protocol == channels::FROM_START;
                let delay = websocket::first_message_delay(request.headers());
                let needs_pongs = websocket::needs_pongs(request.headers());
                let response = websocket_response(&key, dialect.protocol);
                task::spawn(async move {
                    match hyper::upgrade::on(request).await {
                        Ok(upgraded) => {
                            let session = remote::start(runtime, running.id, options);
                            if let Some(delay) = delay {
                                tokio::time::sleep(delay).await;
                            }
                            let socket = websocket::accept(upgraded).await;
                            websocket::serve(socket, session, &requested, dialect, needs_pongs).await
                        }
                        Err(error) => tracing::debug!(%error, "Could not upgrade a connection"),
                    }
                });
                response
            }
            Some(Upgrade::Spdy { offered }) => {
                let Some(protocol) = offered
                    .iter()
                    .find(|p| spdy_session::REMOTE_PROTOCOLS.contains(&p.as_str()))
                    .cloned()
                else {
                    return spdy_refusal(&offered);
                };
                let response = spdy_response(&protocol);
                task::spawn(async move {
                    match hyper::upgrade::on(request).await {
                        Ok(upgraded) => {
                            spdy_session::serve(TokioIo::new(upgraded), &protocol, requested, move || {
                                remote::start(runtime, running.id, options)
                            })
                            .await
                        }
                        Err(error) => tracing::debug!(%error, "Could not upgrade a connection"),
                    }
                });
                response
            }
            None => text_response(StatusCode::BAD_REQUEST, "Upgrade request required"),
        }
    }

    async fn port_forward(&self, namespace: &str, name: &str, request: Request<Incoming>) -> Response<Body> {
        let Some(pod) = self.pod(namespace, name) else {
            return text_response(StatusCode::NOT_FOUND, "pod does not exist");
        };
        let Some(sandbox) = self.ready_sandbox(&pod) else {
            return text_response(StatusCode::NOT_FOUND, format!("pod not found ({name:?})"));
        };
        let query = query_of(&request);
        // A pod's loopback is reachable from inside its namespace only, so every connection is made there.
        let runtime = Arc::clone(&self.context.runtime);
        let dial = move |port: u16| {
            // A session can outlast its pod, and the path of the namespace is valid only while the sandbox is ready.
            let current = runtime.sandbox(&sandbox.id).ok();
            let netns = current
                .filter(|current| current.state == SandboxState::Ready)
                .map(|current| current.netns_path);
            async move {
                let netns = netns.ok_or_else(|| std::io::Error::other("the pod has stopped"))?;
                super::dial::loopback(netns, port).await
            }
        };
        match upgrade_of(request.headers()) {
            Some(Upgrade::WebSocket { key, offered }) => {
                let tunnel = channels::choose(offered.split(','), &[super::tunnel::PROTOCOL]);
                let dialect = channels::Dialect::choose_for_ports(&offered).filter(|_| tunnel.is_none());
                let Some(protocol) = dialect.map(|dialect| dialect.protocol).or(tunnel) else {
                    return text_response(
                        StatusCode::BAD_REQUEST,
                        format!("unable to upgrade: no supported sub-protocol in {offered:?}"),
                    );
                };
                let ports = match dialect.map(|dialect| dialect.parse_ports(&query)).transpose() {
                    Ok(ports) => ports,
                    Err(message) => return text_response(StatusCode::BAD_REQUEST, message),
                };
                let response = websocket_response(&key, protocol);
                task::spawn(async move {
                    let Ok(upgraded) = hyper::upgrade::on(request).await else {
                        return;
                    };
                    let socket = websocket::accept(upgraded).await;
                    if let Some((dialect, ports)) = dialect.zip(ports) {
                        websocket::forward_ports(socket, dialect, ports, async move |port| dial(port).await).await;
                    } else {
                        spdy_session::forward(super::tunnel::byte_stream(socket), dial).await;
                    }
                });
                response
            }
            Some(Upgrade::Spdy { .. }) => {
                let response = spdy_response("portforward.k8s.io");
                task::spawn(async move {
                    if let Ok(upgraded) = hyper::upgrade::on(request).await {
                        spdy_session::forward(TokioIo::new(upgraded), dial).await;
                    }
                });
                response
            }
            None => text_response(StatusCode::BAD_REQUEST, "Upgrade request required"),
        }
    }
}

fn status_of<'p>(pod: &'p Pod, container: &str) -> Option<&'p ApiContainerStatus> {
    let lists = pod.status.iter().flat_map(|s| {
        [
            &s.container_statuses,
            &s.init_container_statuses,
            &s.ephemeral_container_statuses,
        ]
    });
    lists.flatten().flatten().find(|s| s.name == container)
}

/// Returns the run that `--previous` refers to: the one reported as the last state, which is the newest run while its
/// successor is waiting. `runs` must be sorted newest first.
fn previous_run(runs: Vec<ContainerStatus>, status: Option<&ApiContainerStatus>) -> Option<ContainerStatus> {
    let last = status.and_then(|s| s.last_state.as_ref()?.terminated.as_ref()?.container_id.clone());
    match last {
        Some(id) if runs.iter().any(|run| container_id(&run.id) == id) => {
            runs.into_iter().find(|run| container_id(&run.id) == id)
        }
        _ => runs.into_iter().nth(1),
    }
}

fn waiting_message(pod: &Pod, container: &str) -> String {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let reason = status_of(pod, container).and_then(|s| s.state.as_ref()?.waiting.as_ref()?.reason.clone());
    match reason.as_deref() {
        Some("ErrImagePull") => {
            format!("container {container:?} in pod {name:?} is waiting to start: image can't be pulled")
        }
        Some("ImagePullBackOff") => {
            format!("container {container:?} in pod {name:?} is waiting to start: trying and failing to pull image")
        }
        Some(reason) => format!("container {container:?} in pod {name:?} is waiting to start: {reason}"),
        None => format!("container {container:?} in pod {name:?} is waiting to start - no logs yet"),
    }
}

enum Upgrade {
    WebSocket { key: String, offered: String },
    Spdy { offered: Vec<String> },
}

fn upgrade_of(headers: &HeaderMap) -> Option<Upgrade> {
    let get = |name: &str| {
        headers
            .get(name)
            .and_then(|v| v.to_str().ok())
            .unwrap_or_default()
            .to_owned()
    };
    let kind = get("upgrade").to_lowercase();
    if kind == "websocket" {
        let offered: Vec<String> = headers
            .get_all("sec-websocket-protocol")
            .iter()
            .filter_map(|v| v.to_str().ok())
            .map(str::to_owned)
            .collect();
        return Some(Upgrade::WebSocket {
            key: get("sec-websocket-key"),
            offered: offered.join(","),
        });
    }
    if kind == "spdy/3.1" {
        let offered = headers
            .get_all("x-stream-protocol-version")
            .iter()
            .filter_map(|v| v.to_str().ok());
        return Some(Upgrade::Spdy {
            offered: offered
                .flat_map(|v| v.split(','))
                .map(|p| p.trim().to_owned())
                .collect(),
        });
    }
    None
}

fn switching_protocols(kind: &str) -> Response<Body> {
    let mut response = Response::new(Full::new(Bytes::new()).boxed());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert("connection", http::HeaderValue::from_static("Upgrade"));
    if let Ok(kind) = http::HeaderValue::from_str(kind) {
        headers.insert("upgrade", kind);
    }
    response
}

fn websocket_response(key: &str, protocol: &'static str) -> Response<Body> {
    let mut response = switching_protocols("websocket");
    let accept = tokio_tungstenite::tungstenite::handshake::derive_accept_key(key.as_bytes());
    if let Ok(accept) = http::HeaderValue::from_str(&accept) {
        response.headers_mut().insert("sec-websocket-accept", accept);
    }
    if !protocol.is_empty() {
        response
            .headers_mut()
            .insert("sec-websocket-protocol", http::HeaderValue::from_static(protocol));
    }
    response
}

fn spdy_response(protocol: &str) -> Response<Body> {
    let mut response = switching_protocols("SPDY/3.1");
    if let Ok(protocol) = http::HeaderValue::from_str(protocol) {
        response.headers_mut().insert("x-stream-protocol-version", protocol);
    }
    response
}

/// Refuses an exec or attach request that offers no supported protocol.
fn spdy_refusal(offered: &[String]) -> Response<Body> {
    if offered.iter().all(String::is_empty) {
        let message = "unable to upgrade: header X-Stream-Protocol-Version names no protocol";
        return text_response(StatusCode::BAD_REQUEST, message);
    }

    let message = format!(
        "unable to upgrade: unable to negotiate protocol: client supports [{}], server accepts [{}]",
        offered.join(" "),
        spdy_session::REMOTE_PROTOCOLS.join(" ")
    );
    let mut response = text_response(StatusCode::FORBIDDEN, message);
    for protocol in spdy_session::REMOTE_PROTOCOLS {
        let value = http::HeaderValue::from_static(protocol);
        response
            .headers_mut()
            .append("x-accepted-stream-protocol-versions", value);
    }
    response
}

fn tokio_stream(receiver: tokio::sync::mpsc::Receiver<Bytes>) -> impl futures::Stream<Item = Bytes> {
    futures::stream::unfold(receiver, |mut receiver| async move {
        receiver.recv().await.map(|chunk| (chunk, receiver))
    })
}

/// Sends a log file, and then the appended output if `follow` is set.
async fn send_log(
    context: &StorageContext,
    id: &str,
    path: &std::path::Path,
    options: LogOptions,
    sender: tokio::sync::mpsc::Sender<Bytes>,
) -> std::io::Result<()> {
    let mut file = tokio::fs::File::open(path).await?;
    let mut pending = Vec::new();
    let mut bytes_left = options.limit_bytes.unwrap_or(usize::MAX);
    if let Some(lines) = options.tail_lines {
        let mut file_copy = file.try_clone().await?.into_std().await;
        let start = task::spawn_blocking(move || logs::tail_start_of(&mut file_copy, lines, options.stream)).await??;
        file.seek(std::io::SeekFrom::Start(start)).await?;
    }
    let mut buffer = vec![0; 64 * 1024];
    let (mut has_exited, mut is_continuation) = (false, false);
    loop {
        let complete_lines_end = pending.iter().rposition(|b| *b == b'\n').map_or(0, |at| at + 1);
        let mut out = Vec::new();
        pending[..complete_lines_end]
            .split(|b| *b == b'\n')
            .for_each(|line| logs::render_next(line, &options, &mut is_continuation, &mut out));
        pending.drain(..complete_lines_end);
        if pending.len() > logs::LINE_BYTES_MAX {
            pending.clear();
        }
        out.truncate(bytes_left);
        bytes_left -= out.len();
        if !out.is_empty() && sender.send(Bytes::from(out)).await.is_err() {
            return Ok(());
        }
        if bytes_left == 0 {
            return Ok(());
        }
        let count = file.read(&mut buffer).await?;
        if count > 0 {
            pending.extend_from_slice(&buffer[..count]);
            continue;
        }
        if !options.follow || has_exited {
            return Ok(());
        }
        if sender.is_closed() {
            return Ok(());
        }
        // A rotated log continues in a new file under the same name.
        let rotated = match (tokio::fs::metadata(path).await, file.metadata().await) {
            (Ok(now), Ok(held)) => now.ino() != held.ino(),
            _ => false,
        };
        if rotated {
            // More lines may have been written to the old file since the last read.
            file.read_to_end(&mut pending).await?;
            file = tokio::fs::File::open(path).await?;
            continue;
        }
        // Once the container has exited, one more read returns all remaining output.
        has_exited = context
            .runtime
            .container(id)
            .map_or(true, |c| c.state == ContainerState::Exited);
        if !has_exited {
            tokio::time::sleep(LOG_POLL_INTERVAL).await;
            let at = file.stream_position().await?;
            file.seek(std::io::SeekFrom::Start(at)).await?;
        }
    }
}
