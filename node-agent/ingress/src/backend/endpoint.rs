//! One server of a backend, with its pool of connections.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tokio_util::task::AbortOnDropHandle;

use super::connect::{Address, Resolved};
use super::socket::Socket;
use super::upload::{Progress, Upload};
use crate::failure::BoxError;
use crate::headers::{HEAD_BYTES_MAX, HEADERS_MAX};

/// Some common servers close an idle connection after two seconds, and a request sent at that moment would be lost, so
/// this is shorter.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1500);

/// The TLS configurations for HTTP/1.1 and for HTTP/2.
pub(super) type Connectors = Arc<[TlsConnector; 2]>;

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
    /// The oldest is first.
    idle: VecDeque<(Connection, Instant)>,
    shared: Option<(http2::SendRequest<Upload>, Instant)>,
    has_expiry_task: bool,
}

pub(super) enum Connection {
    Http1 {
        sender: http1::SendRequest<Upload>,
        _task: AbortOnDropHandle<hyper::Result<()>>,
    },
    Http2(http2::SendRequest<Upload>),
}

/// Keeps a connection open while its response is read, and returns it to the pool when dropped.
pub(crate) struct Lease {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(super) connection: Option<Connection>,
    pub(super) progress: Progress,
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
        let (now, mut pool) = (Instant::now(), self.pool.lock());
        if is_http2 {
            let (sender, used) = pool.shared.as_mut()?;
            return (!sender.is_closed() && now - *used < IDLE_TIMEOUT).then(|| {
                *used = now;
                Connection::Http2(sender.clone())
            });
        }
        // A connection becomes ready only when both its request and its response are complete.
        for index in (0..pool.idle.len()).rev() {
            match &pool.idle[index] {
                (_, used) if now - *used >= IDLE_TIMEOUT => break,
                (Connection::Http1 { sender, .. }, _) if sender.is_ready() => return Some(pool.idle.remove(index)?.0),
                (Connection::Http1 { sender, .. }, _) if sender.is_closed() => drop(pool.idle.remove(index)),
                _ => {}
            }
        }
        None
    }

    pub(super) async fn open(self: &Arc<Self>, is_http2: bool) -> Result<Connection, BoxError> {
        if is_http2 {
            return self.open_http2().await;
        }
        let stream = self.connect(false).await?;
        let (sender, connection) = http1::Builder::new()
            .max_headers(HEADERS_MAX)
            .allow_spaces_after_header_name_in_responses(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            .ignore_invalid_headers_in_responses(true)
            // The servers in appliances often compare header names by case.
            .title_case_headers(self.pod_address().is_none())
            .handshake(stream)
            .await?;
        let _task = AbortOnDropHandle::new(tokio::spawn(connection.with_upgrades()));
        Ok(Connection::Http1 { sender, _task })
    }

    async fn open_http2(self: &Arc<Self>) -> Result<Connection, BoxError> {
        let _one_at_a_time = self.opening.lock().await;
        if let Some(connection) = self.reuse(true) {
            return Ok(connection);
        }
        let stream = self.connect(true).await?;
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

    async fn connect(&self, is_http2: bool) -> std::io::Result<TokioIo<Either<Socket, Box<TlsStream<Socket>>>>> {
        let tcp = Socket::new(self.address.connect(&self.resolved).await?);
        let Some((connectors, name)) = &self.tls else {
            return Ok(TokioIo::new(Either::Left(tcp)));
        };
        let stream = connectors[usize::from(is_http2)].connect(name.clone(), tcp).await?;
        Ok(TokioIo::new(Either::Right(Box::new(stream))))
    }

    pub(super) async fn open_stream(
        &self,
        skips_tls: bool,
    ) -> std::io::Result<Either<TcpStream, Box<TlsStream<TcpStream>>>> {
        let tcp = self.address.connect(&self.resolved).await?;
        Ok(match self.tls.as_ref().filter(|_| !skips_tls) {
            Some((connectors, name)) => Either::Right(Box::new(connectors[0].connect(name.clone(), tcp).await?)),
            None => Either::Left(tcp),
        })
    }

    /// Keeps a connection from expiring while its server, which has already responded, still reads the request's body.
    async fn finish_upload(self: Arc<Self>, mut connection: Connection, progress: Progress) {
        if let Connection::Http1 { sender, .. } = &mut connection {
            while progress.is_under_way() && tokio::time::timeout(IDLE_TIMEOUT, sender.ready()).await.is_err() {}
        }
        self.release(connection);
    }

    fn release(self: &Arc<Self>, connection: Connection) {
        self.store(|pool| pool.idle.push_back((connection, Instant::now())));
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
            pool.idle.retain(|(_, used)| now - *used < IDLE_TIMEOUT);
            pool.shared.take_if(|(_, used)| now - *used >= IDLE_TIMEOUT);
            if pool.idle.is_empty() && pool.shared.is_none() {
                *pool = Pool::default();
                return;
            }
        }
    }
}

impl Connection {
    pub(super) fn send(
        &mut self,
        request: Request<Upload>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<Upload>>>> {
        match self {
            Self::Http1 { sender, .. } => Either::Left(sender.try_send_request(request)),
            Self::Http2(sender) => Either::Right(sender.try_send_request(request)),
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take()
            && matches!(&connection, Connection::Http1 { sender, .. } if !sender.is_closed())
        {
            if !self.progress.is_under_way() {
                self.endpoint.release(connection);
            } else if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                runtime.spawn(Arc::clone(&self.endpoint).finish_upload(connection, self.progress.clone()));
            }
        }
    }
}
