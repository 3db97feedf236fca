//! One server of a backend, with its pool of connections.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use super::connect::{Address, Resolved};
use super::http1;
use super::socket::Socket;
use super::upload::Upload;
use crate::failure::BoxError;
use crate::headers::HEAD_BYTES_MAX;
use crate::workers;

/// Some common servers close an idle connection after two seconds, and a request sent at that moment would be lost, so
/// this is shorter.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1500);

/// The TLS configurations for HTTP/1.1 and for HTTP/2.
pub(super) type Connectors = Arc<[TlsConnector; 2]>;

pub(super) type Stream<S = TcpStream> = Either<S, Box<TlsStream<S>>>;

pub(crate) struct Endpoint {
    /// Identifies the endpoint in affinity cookies. It is the same on every node.
    pub(crate) id: u64,
    address: Address,
    resolved: Resolved,
    tls: Option<(Connectors, ServerName<'static>)>,
    pool: Mutex<Pool>,
    /// Held while the shared HTTP/2 connection is being opened.
    opening: tokio::sync::Mutex<()>,
}

/// The connections, each with the time of its last use.
#[derive(Default)]
struct Pool {
    /// The connections of each worker, with the oldest first.
    idle: Vec<VecDeque<(Box<http1::Connection>, Instant)>>,
    shared: Option<(http2::SendRequest<Upload>, Instant)>,
    has_expiry_task: bool,
}

pub(super) enum Connection {
    Http1(Box<http1::Connection>),
    Http2(http2::SendRequest<Upload>),
}

/// Counts as a use of an endpoint until the response has ended.
pub(crate) struct Lease {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(super) _shared: Option<http2::SendRequest<Upload>>,
    pub(super) _visit: Option<super::demand::Visit>,
}

impl Endpoint {
    pub(super) fn new(address: Address, tls: Option<(Connectors, ServerName<'static>)>) -> Self {
        let name = match &address {
            Address::Pod(address) => address.to_string(),
            Address::External(name, ..) => name.clone(),
        };
        let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
        Self {
            id: digest.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes),
            address,
            resolved: Resolved::default(),
            tls,
            pool: Mutex::default(),
            opening: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn pod_address(&self) -> Option<std::net::SocketAddr> {
        match self.address {
            Address::Pod(address) => Some(address),
            Address::External(..) => None,
        }
    }

    /// Returns an open connection that can take a request.
    pub(super) fn reuse(&self, is_http2: bool) -> Option<Connection> {
        let now = Instant::now();
        if is_http2 {
            let mut pool = self.pool.lock();
            let (sender, used) = pool.shared.as_mut()?;
            return (!sender.is_closed() && now - *used < IDLE_TIMEOUT).then(|| {
                *used = now;
                Connection::Http2(sender.clone())
            });
        }
        loop {
            let (mut connection, _) = (self.pool.lock().idle.get_mut(workers::current()))?
                .pop_back_if(|(_, used)| now - *used < IDLE_TIMEOUT)?;
            if connection.is_usable() {
                return Some(Connection::Http1(connection));
            }
        }
    }

    pub(super) async fn open(self: &Arc<Self>, is_http2: bool) -> Result<Connection, BoxError> {
        if is_http2 {
            return self.open_http2().await;
        }
        Ok(Connection::Http1(http1::Connection::new(
            self.open_stream(false).await?,
        )))
    }

    async fn open_http2(self: &Arc<Self>) -> Result<Connection, BoxError> {
        let _one_at_a_time = self.opening.lock().await;
        if let Some(connection) = self.reuse(true) {
            return Ok(connection);
        }
        let socket = Socket::new(self.address.connect(&self.resolved).await?);
        let stream = TokioIo::new(self.secure(socket, true).await?);
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .max_header_list_size(HEAD_BYTES_MAX)
            // Clients share the connection, so a few that do not read must not use up its window.
            .initial_stream_window_size(512 << 10)
            .initial_connection_window_size(256 << 20)
            .handshake(stream)
            .await?;
        // The task ends with the last sender and stream.
        tokio::spawn(connection);
        self.store(|pool| pool.shared = Some((sender.clone(), Instant::now())));
        Ok(Connection::Http2(sender))
    }

    /// Makes later requests use a new HTTP/2 connection, for example because the server is closing the current one.
    pub(super) fn retire_shared(&self) {
        self.pool.lock().shared = None;
    }

    pub(super) async fn open_stream(&self, skips_tls: bool) -> std::io::Result<Stream> {
        let tcp = self.address.connect(&self.resolved).await?;
        if skips_tls {
            return Ok(Either::Left(tcp));
        }
        self.secure(tcp, false).await
    }

    /// Performs the TLS handshake, if the endpoint has TLS.
    async fn secure<S: AsyncRead + AsyncWrite + Unpin>(&self, socket: S, is_http2: bool) -> std::io::Result<Stream<S>> {
        let Some((connectors, name)) = &self.tls else {
            return Ok(Either::Left(socket));
        };
        let stream = connectors[usize::from(is_http2)].connect(name.clone(), socket).await?;
        Ok(Either::Right(Box::new(stream)))
    }

    pub(super) fn release(self: &Arc<Self>, connection: Box<http1::Connection>) {
        let (worker, now) = (workers::current(), Instant::now());
        self.store(|pool| {
            pool.idle.resize_with(pool.idle.len().max(worker + 1), VecDeque::new);
            pool.idle[worker].push_back((connection, now));
        });
    }

    fn store(self: &Arc<Self>, add: impl FnOnce(&mut Pool)) {
        let mut pool = self.pool.lock();
        add(&mut pool);
        if !pool.has_expiry_task
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            pool.has_expiry_task = true;
            runtime.spawn(Arc::clone(self).expire());
        }
    }

    /// Closes unused connections until the pool is empty.
    async fn expire(self: Arc<Self>) {
        loop {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            let (now, mut pool) = (Instant::now(), self.pool.lock());
            for idle in &mut pool.idle {
                idle.retain(|(_, used)| now - *used < IDLE_TIMEOUT);
            }
            pool.shared.take_if(|(_, used)| now - *used >= IDLE_TIMEOUT);
            if pool.idle.iter().all(VecDeque::is_empty) && pool.shared.is_none() {
                *pool = Pool::default();
                return;
            }
        }
    }
}
