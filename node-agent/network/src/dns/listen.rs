//! Listens for DNS queries over UDP and TCP, and limits how many are handled at once.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::limits::{ClientLimiter, client_of};
use super::upstream::{Transport, is_response, read_framed, write_framed};

/// The time after which a TCP client that does not send or does not read is disconnected.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a server that stops waits for its queries. Clients give up after this time.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of UDP queries handled at once; further ones wait in the socket's queue. Queries that wait for
/// upstream servers do not count.
const QUERIES_MAX: usize = 1000;
/// The maximum number of open TCP connections: in total, and per client.
pub(crate) const CONNECTIONS_MAX: (usize, usize) = (1000, 100);
/// How many other ports are tried if the one that the kernel has chosen for TCP is in use for UDP.
const PORT_RETRIES_MAX: usize = 64;

/// A query as it was received.
#[derive(Debug)]
pub(crate) struct IncomingQuery {
    pub(crate) bytes: Vec<u8>,
    pub(crate) client: IpAddr,
    pub(crate) transport: Transport,
    /// The query's concurrency permit. It must be released before waiting for upstream servers.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
}

/// A handler of DNS queries.
pub(crate) trait QueryHandler: Send + Sync + 'static {
    /// Returns the encoded response, or `None` if the message is not a valid query.
    fn handle(&self, incoming: IncomingQuery) -> impl Future<Output = Option<Vec<u8>>> + Send;
}

/// The open sockets and their in-flight queries. Dropping this closes the sockets and cancels the queries.
#[derive(Debug)]
pub(crate) struct Listeners<A> {
    handler: Arc<A>,
    permits: Arc<Semaphore>,
    connections: Arc<ClientLimiter>,
    tasks: JoinSet<()>,
    /// Dropping this makes the tasks stop reading new queries.
    stop: watch::Sender<()>,
}

impl<A: QueryHandler> Listeners<A> {
    pub(crate) fn new(handler: A) -> Listeners<A> {
        let connections = ClientLimiter::new(CONNECTIONS_MAX.0, CONNECTIONS_MAX.1);
        Listeners {
            handler: Arc::new(handler),
            permits: Arc::new(Semaphore::new(QUERIES_MAX)),
            connections,
            tasks: JoinSet::new(),
            stop: watch::Sender::default(),
        }
    }

    /// Starts serving queries on these sockets.
    ///
    /// # Errors
    /// Returns an error if the sockets cannot be registered with the caller's Tokio runtime.
    pub(crate) fn add(&mut self, Sockets { tcp, udp, .. }: Sockets) -> io::Result<()> {
        let (tcp, udp) = (TcpListener::from_std(tcp)?, UdpSocket::from_std(udp)?);
        let (handler, stop) = (|| Arc::clone(&self.handler), || self.stop.subscribe());
        self.tasks
            .spawn(serve_udp(udp, handler(), Arc::clone(&self.permits), stop()));
        self.tasks
            .spawn(serve_tcp(tcp, handler(), Arc::clone(&self.connections), stop()));
        Ok(())
    }

    /// Waits until the task of a socket has ended. Returns at once if there is none.
    pub(crate) async fn failed(&mut self) {
        let _the_panic_hook_reports_it = self.tasks.join_next().await;
    }

    /// Stops reading new queries, and waits a limited time for the responses to those that were read.
    pub(crate) async fn finish(mut self) {
        drop(self.stop);
        let _in_time = timeout(FINISH_TIMEOUT, async {
            while self.tasks.join_next().await.is_some() {}
        })
        .await;
    }
}

/// A UDP socket and a TCP listener on the same address. Queries that arrive before serving starts are queued by the
/// kernel.
#[derive(Debug)]
pub struct Sockets {
    pub(crate) address: SocketAddr,
    tcp: std::net::TcpListener,
    udp: std::net::UdpSocket,
}

impl Sockets {
    /// Binds the sockets in the calling thread's network namespace. Port 0 selects one that is free for both protocols.
    ///
    /// # Errors
    /// Returns an error if the address is in use or not available.
    pub(crate) fn bind(address: SocketAddr) -> io::Result<Sockets> {
        // These listeners stay open, so that the kernel does not choose their ports again.
        let mut rejected = Vec::new();
        loop {
            let tcp = std::net::TcpListener::bind(address)?;
            let may_retry = address.port() == 0 && rejected.len() < PORT_RETRIES_MAX;
            match std::net::UdpSocket::bind(tcp.local_addr()?) {
                Err(error) if may_retry && error.kind() == io::ErrorKind::AddrInUse => rejected.push(tcp),
                udp => return Sockets::new(tcp, udp?),
            }
        }
    }

    fn new(tcp: std::net::TcpListener, udp: std::net::UdpSocket) -> io::Result<Sockets> {
        tcp.set_nonblocking(true)?;
        udp.set_nonblocking(true)?;
        Ok(Sockets {
            address: tcp.local_addr()?,
            tcp,
            udp,
        })
    }

    /// Returns the address to which the sockets are bound.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns further handles to the same sockets. Each query is delivered to one of the servers that use them.
    ///
    /// # Errors
    /// Returns an error if no file descriptor is free.
    pub fn try_clone(&self) -> io::Result<Sockets> {
        Sockets::new(self.tcp.try_clone()?, self.udp.try_clone()?)
    }

    /// Borrows the file descriptors (TCP, then UDP).
    pub fn descriptors(&self) -> [BorrowedFd<'_>; 2] {
        [self.tcp.as_fd(), self.udp.as_fd()]
    }

    /// Returns the file descriptors (TCP, then UDP) for passing to another process.
    pub fn into_descriptors(self) -> [OwnedFd; 2] {
        [self.tcp.into(), self.udp.into()]
    }

    /// Wraps file descriptors (TCP, then UDP) received from another process.
    ///
    /// # Errors
    /// Returns an error if the descriptors are not suitable sockets.
    pub fn from_descriptors([tcp, udp]: [OwnedFd; 2]) -> io::Result<Sockets> {
        Sockets::new(tcp.into(), udp.into())
    }
}

async fn serve_udp<A: QueryHandler>(
    socket: UdpSocket,
    handler: Arc<A>,
    permits: Arc<Semaphore>,
    mut stop: watch::Receiver<()>,
) {
    let socket = Arc::new(socket);
    let mut buffer = vec![0; 65_535];
    let mut query_tasks = JoinSet::new();
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            return;
        };
        let received = tokio::select! {
            biased;
            _ = stop.changed() => break,
            received = socket.recv_from(&mut buffer) => received,
        };
        // An error here refers to an earlier response that could not be delivered.
        let Ok((length, from)) = received else {
            continue;
        };
        while query_tasks.try_join_next().is_some() {}
        if is_response(&buffer[..length]) {
            continue;
        }
        let incoming = IncomingQuery {
            bytes: buffer[..length].to_vec(),
            client: client_of(from.ip()),
            transport: Transport::Udp,
            permit: Some(permit),
        };
        let (socket, task_handler) = (Arc::clone(&socket), Arc::clone(&handler));
        query_tasks.spawn(async move {
            if let Some(bytes) = task_handler.handle(incoming).await {
                let _ = socket.send_to(&bytes, from).await;
            }
        });
    }
    while query_tasks.join_next().await.is_some() {}
}

async fn serve_tcp<A: QueryHandler>(
    listener: TcpListener,
    handler: Arc<A>,
    connections: Arc<ClientLimiter>,
    mut stop: watch::Receiver<()>,
) {
    let mut streams = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            _ = stop.changed() => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, from)) => {
                while streams.try_join_next().is_some() {}
                // Close the connection immediately if a connection limit is reached.
                let Some(slot) = connections.try_acquire(client_of(from.ip())) else {
                    continue;
                };
                let task_handler = Arc::clone(&handler);
                streams.spawn(async move {
                    let _ = serve_stream(stream, client_of(from.ip()), &*task_handler).await;
                    drop(slot);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "Failed to accept a DNS connection");
                // The usual cause is running out of file descriptors. Without a pause this loop would spin.
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
    while streams.join_next().await.is_some() {}
}

async fn serve_stream(mut stream: TcpStream, client: IpAddr, handler: &impl QueryHandler) -> io::Result<()> {
    while let Ok(read) = timeout(IDLE_TIMEOUT, read_framed(&mut stream)).await {
        let bytes = read?;
        if is_response(&bytes) {
            break;
        }
        let Some(response) = handler
            .handle(IncomingQuery {
                bytes,
                client,
                transport: Transport::Tcp,
                permit: None,
            })
            .await
        else {
            break;
        };
        timeout(IDLE_TIMEOUT, write_framed(&mut stream, &response)).await??;
    }
    Ok(())
}
