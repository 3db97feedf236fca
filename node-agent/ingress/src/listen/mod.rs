//! Accepts connections, closes those that send no request, and drains them when the proxy stops.

mod proxy_protocol;
mod redirected;
mod socket;
mod tls;

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::redirected::Opened;
use self::socket::Lent;
pub(crate) use self::tls::Tls;
use crate::accept::ACCEPT_PAUSE;
use crate::client::{Activity, Client, InFlight};
use crate::failure::BoxError;
use crate::forward::Proxy;
use crate::headers::{HEAD_BYTES_MAX, HEADERS_MAX};
use crate::origin::Origin;
use crate::repair::Repaired;
use crate::shares::{Share, Shares};

/// How often a connection is checked during its idle timeout. Checking is cheaper than a timer for each request.
const IDLE_CHECKS: u32 = 5;
const PING_INTERVAL: Duration = Duration::from_secs(75);

/// The limits of one port in one family.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) connections: usize,
    /// The timeout for the PROXY header, the TLS handshake and the headers of the first request.
    pub(crate) first_request: Duration,
    /// The timeout for the headers of each later request.
    pub(crate) idle: Duration,
    /// How long after a stop an idle HTTP/1 connection waits for its last request.
    pub(crate) stop_grace: Duration,
}

/// The connections that a listening socket receives.
#[derive(Clone)]
pub(crate) enum Kind {
    Http,
    Https(Tls),
    Redirected,
}

struct Port {
    kind: Kind,
    proxy: Arc<Proxy>,
    stop: CancellationToken,
    limits: Limits,
    http: auto::Builder<TokioExecutor>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 24_576,
            first_request: Duration::from_secs(10),
            idle: Duration::from_secs(75),
            stop_grace: Duration::from_secs(10),
        }
    }
}

/// Serves until `stop` is cancelled, and returns when the requests and tunnels have finished.
pub(crate) async fn serve(
    limits: Limits,
    listener: TcpListener,
    kind: Kind,
    proxy: Arc<Proxy>,
    stop: CancellationToken,
) {
    let mut http = auto::Builder::new(TokioExecutor::new());
    http.http1()
        .header_read_timeout(None)
        .max_headers(HEADERS_MAX)
        .max_buf_size(HEAD_BYTES_MAX as usize);
    http.http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .max_header_list_size(HEAD_BYTES_MAX);
    let port = Arc::new(Port {
        kind,
        proxy,
        stop,
        limits,
        http,
    });
    let (shares, connections) = (Shares::new(limits.connections), TaskTracker::new());
    while let Some(accepted) = port.stop.run_until_cancelled(listener.accept()).await {
        let Ok((tcp, peer)) = accepted else {
            // Probably out of file descriptors. Without a pause this would be a busy loop.
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        // The socket moves to the runtime of its worker.
        if let Some((share, tcp)) = shares.take(peer.ip()).zip(tcp.into_std().ok()) {
            let connection = Arc::clone(&port).run_connection(tcp, peer.ip().to_canonical(), share);
            connections.spawn_on(connection, &port.proxy.workers.least_busy());
        }
    }
    drop(listener);
    connections.close();
    connections.wait().await;
}

impl Port {
    async fn run_connection(
        self: Arc<Self>,
        tcp: std::net::TcpStream,
        address: IpAddr,
        share: Share,
    ) -> Result<(), BoxError> {
        let (socket, mut returned) = socket::lend(TcpStream::from_std(tcp)?)?;
        let _the_client_has_gone = Box::pin(self.serve_client(socket, address)).await;
        if let Ok(tcp) = returned.try_recv() {
            socket::close(tcp).await;
        } else {
            // The connection has become a tunnel, and tunnels have their own limit.
            drop(share);
            returned.await?;
        }
        Ok(())
    }

    async fn serve_client(&self, mut socket: Lent, peer: IpAddr) -> Result<(), BoxError> {
        let deadline = Instant::now() + self.limits.first_request;
        let sends_header = self.proxy.trusted.load().proxy_protocol.contains(peer);
        let source = if sends_header {
            timeout_at(deadline, Box::pin(proxy_protocol::read(&mut socket))).await??
        } else {
            None
        };
        let (address, port) = source.map_or((peer, None), |(address, port)| (address, Some(port)));
        let (stream, certificates, entrance) = match &self.kind {
            Kind::Https(tls) => {
                let (stream, certificates) = timeout_at(deadline, Box::pin(tls.accept(socket, &self.proxy))).await??;
                (Either::Right(stream), certificates, None)
            }
            Kind::Http => (Either::Left(socket), None, None),
            Kind::Redirected => match timeout_at(deadline, Box::pin(redirected::open(socket, &self.proxy))).await? {
                Some(Opened::Http(stream, entrance)) => (stream, None, Some(entrance)),
                Some(Opened::Relay(relay)) => return Box::pin(relay.run(&self.proxy, address)).await,
                None => return Ok(()),
            },
        };
        let is_tls = matches!(stream, Either::Right(_));
        let client = Arc::new(Client {
            origin: Origin {
                port,
                // As in ingress-nginx, a balancer that received the connection on port 443 has ended its TLS.
                ..Origin::new(address, is_tls || port == Some(443))
            },
            is_tls,
            entrance,
            certificates,
            activity: Activity::default(),
        });
        let service = hyper::service::service_fn(|request: http::Request<_>| {
            let is_http2 = request.version() == http::Version::HTTP_2;
            client.activity.is_http2.store(is_http2, Ordering::Relaxed);
            let (proxy, in_flight) = (Arc::clone(&self.proxy), InFlight::new(&client));
            // hyper would move a large future several times, and keep room for one in every idle connection.
            Box::pin(async move { Ok::<_, Infallible>(proxy.handle(request, in_flight).await) })
        });
        let stream = TokioIo::new(Repaired::new(stream));
        let mut connection = std::pin::pin!(self.http.serve_connection_with_upgrades(stream, service));
        let unused = async {
            sleep_until(deadline).await;
            let had_request = client.activity.take();
            if had_request {
                self.until_idle(&client.activity).await;
            }
            had_request
        };
        tokio::select! {
            biased;
            () = self.until_stopped(&client.activity) => {}
            outcome = connection.as_mut() => return outcome,
            had_request = unused => if !had_request {
                return Ok(());
            },
        }
        // hyper still finishes the responses in progress, and sends GOAWAY to an HTTP/2 client.
        connection.as_mut().graceful_shutdown();
        tokio::select! {
            outcome = connection => outcome,
            () = self.until_idle(&client.activity) => Ok(()),
        }
    }

    /// Closing an HTTP/1 connection at once would lose a request that is already on its way. Instead, the next response
    /// tells the client to reconnect.
    async fn until_stopped(&self, activity: &Activity) {
        // Each poll locks the token, so connections do not share one.
        self.stop.child_token().cancelled_owned().await;
        activity.is_closing.store(true, Ordering::Relaxed);
        // HTTP/2 needs no wait, because GOAWAY loses no request.
        let mut idle_checks = 0;
        while idle_checks < IDLE_CHECKS && !activity.is_http2.load(Ordering::Relaxed) {
            sleep(self.limits.stop_grace / IDLE_CHECKS).await;
            idle_checks = if activity.in_flight() > 0 { 0 } else { idle_checks + 1 };
        }
    }

    async fn until_idle(&self, activity: &Activity) {
        let mut idle_checks = 0;
        while idle_checks < IDLE_CHECKS {
            sleep(self.limits.idle / IDLE_CHECKS).await;
            idle_checks = if activity.take() { 0 } else { idle_checks + 1 };
        }
    }
}
