//! Serves one accepted connection, from the TLS handshake until it closes.
//!
//! hyper implements HTTP. Its limits, together with those in this module, bound the resources that a caller can use
//! before it is authenticated.

use std::cell::RefCell;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use hyper::body::{Body as _, Incoming};
use hyper::header::{AUTHORIZATION, EXPECT};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::{Request, Response, Version};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;
use trierarch_api::users;

mod activity;
mod extra;
pub(crate) mod handover;
mod outgoing;
mod respond;
mod socket;
mod span;
pub(crate) mod table;
pub(crate) mod unread;

use self::activity::{Activity, IdleAction};
use self::extra::ExtraRoutes;
use self::outgoing::{Outgoing, ResponseSink};
use self::table::ConnectionSlot;
use crate::apiserver::ApiServer;
use crate::authenticate::Peer;
use crate::authenticate::revocation::UserCertificate;
use crate::limits::fairness::scope::{self, Classified};
use crate::limits::request_body::{self, PendingBody};
use crate::message::call::{self, ApiResponse};
use crate::monitoring::certificate_expiry;
use crate::server::routes;
use crate::{clock, config, dispatch};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client may keep sending after a response that did not wait for the whole request. Closing at once could
/// make the client lose the response.
const LINGER: Duration = Duration::from_secs(2);
/// The maximum size of a request head; a larger one gets 431. hyper accepts URIs of up to 64 KiB and responds with 414
/// to longer ones.
const HEAD_BYTES_MAX: usize = 128 * 1024;
/// A user may be in hundreds of groups, one header each behind a front proxy.
const HEADERS_MAX: usize = 512;
/// The maximum number of bytes that TLS buffers while the socket is not writable.
const TLS_BYTES_MAX: usize = 32 * 1024;
/// Up to this many open connections, a new one gets a TLS buffer that holds a whole response window, so that a window
/// takes a single write.
const LARGE_BUFFER_CONNECTIONS_MAX: usize = 256;
/// The maximum number of concurrent requests on one HTTP/2 connection. A client authenticated by certificate gets the
/// higher limit, so that it can run all its watches on one connection, as a node does.
const STREAMS_MAX: u32 = 250;
const AUTHENTICATED_STREAMS_MAX: u32 = 4000;
/// HTTP/2 flow-control windows: how much a client may send before the server reads it.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 2 << 20;
/// How often an idle HTTP/2 client is pinged. TCP keepalive detects clients that have lost their connection.
const PING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a client may take to acknowledge a ping. It is long so that a suspended `kubectl get -w` can resume.
const PING_TIMEOUT: Duration = Duration::from_secs(600);
/// How long requests may continue on a connection whose certificate is not trusted.
const UNTRUSTED_GRACE: Duration = Duration::from_secs(5);
/// A stale master asks a client to reconnect only after this time, in case the client can reach no other master.
const RECONNECT_INTERVAL_MIN: Duration = Duration::from_secs(5);

tokio::task_local! {
    /// Cancels the HTTP/2 stream that the current task serves.
    static STREAM_CANCEL: CancellationToken;
}

/// The state that the connections of one thread share.
pub(crate) struct Worker {
    api: Arc<ApiServer>,
    tls: Arc<ArcSwap<rustls::ServerConfig>>,
    extra: Option<ExtraRoutes>,
    http1: http1::Builder,
    _tasks: crate::monitoring::live_objects::Registration,
}

impl Worker {
    /// Creates the worker for the calling thread.
    pub(crate) async fn new(
        api: Arc<ApiServer>,
        tls: Arc<ArcSwap<rustls::ServerConfig>>,
        extra: Option<&config::Extra>,
    ) -> Result<Rc<Self>, ()> {
        let extra = match extra {
            Some(extra) => Some(ExtraRoutes::new(&api, extra).await?),
            None => None,
        };
        let mut http1 = http1::Builder::new();
        http1
            .timer(TokioTimer::new())
            .header_read_timeout(activity::KEEP_ALIVE)
            .max_buf_size(HEAD_BYTES_MAX)
            .max_headers(HEADERS_MAX);
        Ok(Rc::new(Self {
            _tasks: api.live_objects.register_tasks(),
            api,
            tls,
            extra,
            http1,
        }))
    }
}

/// Serves a connection until it closes.
pub(crate) async fn serve(worker: Rc<Worker>, tcp: TcpStream) {
    // A socket on `[::]` reports IPv4 clients with mapped addresses.
    let address = tcp
        .peer_addr()
        .ok()
        .map(|peer| SocketAddr::new(peer.ip().to_canonical(), peer.port()));
    let origin = address.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |address| address.ip());
    let slot = worker.api.connections.register(origin);
    let close_token = slot.close.clone();
    let local_address = tcp.local_addr().ok().map(|address| address.ip().to_canonical());
    let mut withdrawals = worker.api.connections.withdrawn_address.subscribe();
    let address_withdrawn =
        async { while withdrawals.changed().await.is_ok() && *withdrawals.borrow_and_update() != local_address {} };
    tokio::select! {
        () = address_withdrawn => {}
        () = Box::pin(handshake_and_serve(worker, tcp, address, Arc::new(slot))) => {}
        () = close_token.cancelled() => {}
    }
    // Also cancels the responses that are still in progress on the connection.
    close_token.cancel();
}

/// Serves the connection received from `stream`, and then closes `stream`.
pub(crate) async fn serve_handed_over(worker: Rc<Worker>, stream: UnixStream) {
    match handover::take_over(&stream).await {
        Ok(tcp) => serve(worker, tcp).await,
        Err(error) => tracing::debug!(%error, "Could not receive a connection from another process"),
    }
}

async fn handshake_and_serve(
    worker: Rc<Worker>,
    tcp: TcpStream,
    address: Option<SocketAddr>,
    connection_slot: Arc<ConnectionSlot>,
) {
    socket::prepare(&tcp);
    let acceptor = TlsAcceptor::from(worker.tls.load_full());
    let buffer_bytes = if worker.api.connections.count() <= LARGE_BUFFER_CONNECTIONS_MAX {
        TLS_BYTES_MAX + unread::WINDOW_BYTES
    } else {
        TLS_BYTES_MAX
    };
    let handshake = acceptor.accept_with(tcp, |tls| tls.set_buffer_limit(Some(buffer_bytes)));
    let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return tracing::debug!(%error, "TLS handshake failed"),
        Err(_elapsed) => return tracing::debug!("TLS handshake timed out"),
    };
    let (_, tls) = stream.get_ref();
    let api = Arc::clone(&worker.api);
    let withdrawal = api.client_cas.withdrawal(tls.peer_certificates().unwrap_or_default());
    let mut peer = worker
        .api
        .client_cas
        .peer(tls.peer_certificates().unwrap_or_default(), clock::now());
    peer.address = address;
    let is_node = peer.user.as_ref().is_some_and(|user| users::is_node(&user.name));
    let mut certificate = UserCertificate::of_peer(&peer, tls.peer_certificates().unwrap_or_default());
    if certificate.take_if(|found| !found.has_access(&worker.api)).is_some() {
        peer = refused(&peer);
    }
    let is_authenticated = peer.user.is_some() || peer.front_proxy.is_some();
    if is_authenticated {
        connection_slot.mark_authenticated();
    }
    let verified_chain = tls.peer_certificates().filter(|_| is_authenticated);
    let is_http2 = tls.alpn_protocol() == Some(b"h2");
    let draining = api.stopping.child_token();
    let untrusted = close_when_untrusted(peer.refused, withdrawal, draining.clone());
    let connection = Rc::new(Connection {
        worker,
        draining,
        opened_at: clock::monotonic(),
        slot: connection_slot,
        peer: Arc::new(peer),
        certificate,
        is_node,
        certificate_expires_at: verified_chain.and_then(certificate_expiry::not_after),
        activity: Activity::new(),
        upgraded: RefCell::default(),
    });
    let serve = async {
        if is_http2 {
            let streams_max = if is_authenticated {
                AUTHENTICATED_STREAMS_MAX
            } else {
                STREAMS_MAX
            };
            Rc::clone(&connection).serve_http2(stream, streams_max).await;
        } else {
            Rc::clone(&connection).serve_http1(stream).await;
        }
    };
    let invalid = async {
        match &connection.certificate {
            Some(certificate) => Box::pin(certificate.wait_until_closing(&connection.worker.api)).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        () = Box::pin(serve) => {}
        () = invalid => {}
        () = untrusted => {}
    }
}

/// Returns the identity of a client whose certificate has expired or was revoked.
fn refused(peer: &Peer) -> Peer {
    Peer {
        refused: true,
        address: peer.address,
        ..Peer::default()
    }
}

/// Completes when a connection must be closed because the CA of its certificate is no longer trusted. Before that,
/// `draining` makes the client send new requests on a new connection, for which it may have a new certificate.
async fn close_when_untrusted(was_refused: bool, withdrawal: impl Future<Output = ()>, draining: CancellationToken) {
    if was_refused {
        tokio::time::sleep(UNTRUSTED_GRACE).await;
        draining.cancel();
        // The certificate grants nothing, so requests with a bearer token may continue.
        return std::future::pending().await;
    }
    withdrawal.await;
    draining.cancel();
    tokio::time::sleep(UNTRUSTED_GRACE).await;
}

/// A connection after its handshake.
struct Connection {
    worker: Rc<Worker>,
    /// Starts a graceful shutdown of the connection.
    draining: CancellationToken,
    opened_at: std::time::Instant,
    slot: Arc<ConnectionSlot>,
    peer: Arc<Peer>,
    /// The certificate that authenticated `peer`, if it must be checked again for each request.
    certificate: Option<UserCertificate>,
    /// Whether the client has a node's certificate that was valid at the handshake, apart from any revocation.
    is_node: bool,
    /// When the certificate that authenticated the client expires.
    certificate_expires_at: Option<jiff::Timestamp>,
    activity: Rc<Activity>,
    /// The future that takes over the connection after a protocol upgrade.
    upgraded: RefCell<Option<LocalBoxFuture<'static, ()>>>,
}

type ResponseFuture = LocalBoxFuture<'static, Result<Response<Outgoing>, Infallible>>;

impl Connection {
    async fn serve_http1(self: Rc<Self>, stream: TlsStream<TcpStream>) {
        let this = Rc::clone(&self);
        // The future is boxed because hyper reserves space for it for the lifetime of the connection.
        let service = service_fn(move |request| Rc::clone(&this).begin_request(request));
        let mut http_connection = self
            .worker
            .http1
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades();
        self.drive(&mut http_connection, |conversation| conversation.graceful_shutdown())
            .await;
        let switched = self.upgraded.take();
        if let Some(upgrade_task) = switched {
            tokio::select! {
                () = upgrade_task => {}
                () = self.worker.api.stopping.cancelled() => {}
            }
        } else if let Some(parts) = http_connection.into_parts() {
            linger(parts.io.into_inner()).await;
        }
    }

    async fn serve_http2(self: Rc<Self>, stream: TlsStream<TcpStream>, streams_max: u32) {
        let this = Rc::clone(&self);
        let service = service_fn(move |request| Rc::clone(&this).begin_request(request));
        let mut builder = http2::Builder::new(StreamExecutor(self.slot.close.clone()));
        builder
            .timer(TokioTimer::new())
            .max_concurrent_streams(streams_max)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_send_buf_size(unread::WINDOW_BYTES)
            .max_header_list_size(u32::try_from(HEAD_BYTES_MAX).unwrap_or(u32::MAX))
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT);
        let mut http_connection = builder.serve_connection(TokioIo::new(stream), service);
        self.drive(&mut http_connection, |conversation| conversation.graceful_shutdown())
            .await;
    }

    /// Polls the hyper connection until it finishes or has been idle for too long. When the server stops, the
    /// connection closes after its in-flight requests complete.
    async fn drive<C>(&self, mut http_connection: &mut C, start_shutdown: impl Fn(Pin<&mut C>))
    where
        C: Future<Output = Result<(), hyper::Error>> + Unpin,
    {
        let stopping = &self.draining;
        let mut shutting_down = false;
        let mut idle_timer = pin!(tokio::time::sleep(activity::FIRST_REQUEST_TIMEOUT));
        loop {
            tokio::select! {
                outcome = &mut http_connection => {
                    if let Err(error) = outcome {
                        tracing::debug!(error = &error as &dyn std::error::Error, "Connection closed with an error");
                    }
                    return;
                }
                () = stopping.cancelled(), if !shutting_down => {
                    shutting_down = true;
                    start_shutdown(Pin::new(&mut *http_connection));
                }
                () = &mut idle_timer => match self.activity.idle_action(shutting_down) {
                    IdleAction::Recheck(after) => idle_timer.as_mut().reset((clock::monotonic() + after).into()),
                    IdleAction::ShutDown(after) => {
                        shutting_down = true;
                        start_shutdown(Pin::new(&mut *http_connection));
                        idle_timer.as_mut().reset((clock::monotonic() + after).into());
                    }
                    IdleAction::Close => return,
                },
            }
        }
    }

    /// Returns whether the client must open a new connection to get to another master. That is so behind a load balancer
    /// or the Service `kubernetes`. Nodes choose their master themselves.
    fn should_reconnect(&self) -> bool {
        self.worker.api.staleness.is_stale()
            && self.opened_at.elapsed() >= RECONNECT_INTERVAL_MIN
            && self.peer.user.as_ref().is_none_or(|user| user.node_name().is_none())
    }

    fn begin_request(self: Rc<Self>, request: Request<Incoming>) -> ResponseFuture {
        let span = span::of_request(request.method().as_str(), request.uri().path());
        self.handle_request(request).instrument(span).map(Ok).boxed_local()
    }

    async fn handle_request(self: Rc<Self>, mut request: Request<Incoming>) -> Response<Outgoing> {
        // HTTP/2 can cancel a single stream. HTTP/1 must close the whole connection.
        let end = STREAM_CANCEL
            .try_with(Clone::clone)
            .unwrap_or_else(|_http1| self.slot.close.clone());
        let mut sink = ResponseSink {
            unread: &self.worker.api.unread_responses,
            cancel: end,
            busy: self.activity.begin(),
            account: None,
            memory: None,
        };
        let on_upgrade = (request.version() == Version::HTTP_11 && routes::requests_upgrade(request.headers()))
            .then(|| hyper::upgrade::on(&mut request));
        let is_http2 = request.version() == Version::HTTP_2;
        let (head, body) = request.into_parts();
        let body = PendingBody::new(body);
        // An unread body must be drained, except on HTTP/2, where the stream simply ends, and after `Expect`, where the
        // client does not send the body.
        let must_drain = !is_http2 && !head.headers.contains_key(EXPECT);
        let discard = |body: PendingBody| {
            if let Some(unread) = body.take().filter(|body| must_drain && !body.is_end_stream()) {
                actix_rt::spawn(request_body::discard(unread));
            }
        };
        if let Some(not_after) = self.certificate_expires_at {
            self.worker.api.metrics.certificate_expiry.observe(not_after);
        }
        let peer = match &self.certificate {
            Some(certificate) if !certificate.has_access(&self.worker.api) => Arc::new(refused(&self.peer)),
            _ => Arc::clone(&self.peer),
        };
        let is_resource = routes::is_resource(head.uri.path());
        if let Some(extra) = self.worker.extra.as_ref().filter(|_| !is_resource)
            && let Some(response) = extra.handle(&head, &body, &peer, &self.slot).await
        {
            discard(body);
            return respond::from_extra(response, sink);
        }
        let response_options = respond::ResponseOptions::from_head(&head);
        let call = routes::build_request(&head, body.clone(), &peer, &self.slot, on_upgrade.is_some());
        let (mut api_response, mut classified) = scope::run(pin!(dispatch::handle(&self.worker.api, call))).await;
        // An agent gives up its floating addresses after a revocation, but not after its certificate has expired.
        if api_response.code == 401 && self.is_node && peer.user.is_none() && !head.headers.contains_key(AUTHORIZATION)
        {
            api_response = ApiResponse::error(&users::revoked_error());
        }
        sink.account = classified.as_ref().and_then(Classified::account);
        sink.memory = classified.as_mut().and_then(|classified| classified.memory.take());
        discard(body);
        let ApiResponse { code, headers, body } = api_response;
        if code == 503 && is_resource && self.should_reconnect() {
            self.draining.cancel();
        }
        let body = match (body, on_upgrade) {
            (call::Body::Switched(goes_on), Some(switch)) => {
                self.upgraded.replace(Some(Box::pin(async move {
                    match switch.await {
                        Ok(io) => goes_on(io).await,
                        Err(error) => tracing::debug!(%error, "Could not upgrade a connection"),
                    }
                })));
                call::Body::Full(Bytes::new())
            }
            (body, _) => body,
        };
        let mut response = respond::to_client(
            &self.worker.api,
            ApiResponse { code, headers, body },
            response_options,
            sink,
        )
        .await;
        if let Some(classified) = classified {
            classified.add_headers(response.headers_mut());
        }
        response
    }
}

/// Runs each stream of an HTTP/2 connection in its own task, which can be cancelled individually.
#[derive(Clone)]
struct StreamExecutor(CancellationToken);

impl<F: Future<Output = ()> + 'static> hyper::rt::Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        let cancel = self.0.child_token();
        actix_rt::spawn(STREAM_CANCEL.scope(cancel.clone(), async move {
            tokio::select! {
                () = stream => {}
                () = cancel.cancelled() => {}
            }
        }));
    }
}

/// Shuts down the write side and discards incoming data for a short time, so that the client receives the last
/// response.
async fn linger(stream: TlsStream<TcpStream>) {
    let (mut tcp, _) = stream.into_inner();
    let _told = tcp.shutdown().await;
    let mut rest = vec![0; 16 * 1024];
    let drain = async { while tcp.read(&mut rest).await.is_ok_and(|bytes| bytes > 0) {} };
    let _in_time = tokio::time::timeout(LINGER, drain).await;
}
