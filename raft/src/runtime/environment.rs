//! A member's interface to its host: the wall clock, threads for blocking work, disk syncs and the network.
//!
//! [`Environment::default`] uses the real host. A [`Simulation`] replaces it in tests that must be fully deterministic.
//! A simulated member runs on the runtime that opened it, never on its own thread, and reports what it does as
//! [`Observation`]s.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rustix::net::sockopt;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::command::{NodeId, Revision, Term, Txn};
use crate::disk_reserve::Reserve;
use crate::events::{self, EventBroadcaster, RaftEvent};
use crate::experiment::faults::Faults;
use crate::runtime::clock;
use crate::state::hub::Event;
use crate::state::view::View;
use crate::types::Committed;

/// The idle time after which the kernel probes an accepted connection. A peer may have closed it during a partition,
/// which the accepting side would never notice, because it only responds.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);

/// Any byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The kind of traffic that a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Purpose {
    /// Log entries, in order.
    Replication,
    /// Heartbeats and votes.
    Heartbeat,
    /// One snapshot.
    Snapshot,
    /// Proposals, read indexes and membership changes for the leader.
    Request,
}

/// A simulated host for tests.
pub trait Simulation: Send + Sync + 'static {
    /// Returns the milliseconds since the Unix epoch on this host's clock, which may jump.
    fn now_unix_ms(&self) -> i64;
    /// Connects to the peer at `address`.
    ///
    /// # Errors
    /// Returns an error if the peer refuses the connection. If the peer is unreachable, the future stays pending.
    fn connect(&self, address: &str, purpose: Purpose) -> BoxFuture<'static, io::Result<Box<dyn Stream>>>;
    /// Returns the stream of incoming connections to `address`.
    fn listen(&self, address: SocketAddr) -> mpsc::UnboundedReceiver<Box<dyn Stream>>;
    /// Simulates the disk's latency. Called before the log in `path` is synced.
    ///
    /// # Errors
    /// Returns an error to simulate a disk failure, in which case nothing is synced.
    fn before_sync(&self, path: &Path) -> BoxFuture<'static, io::Result<()>>;
    /// Called after the entire contents of the log files in `path` have been synced.
    fn after_sync(&self, path: &Path);
    /// Returns the free space on the member's disk, in bytes.
    fn free_bytes(&self) -> u64;
    /// Receives an observation from the member.
    fn observe(&self, observation: &Observation<'_>);
}

/// An action that a simulated member reports.
#[derive(Debug)]
pub enum Observation<'a> {
    /// A vote was stored on disk.
    Voted {
        /// The term of the vote.
        term: Term,
        /// The member that received the vote.
        voted_for: NodeId,
        /// Whether a quorum granted the vote, which makes `voted_for` the leader.
        committed: bool,
    },
    /// An entry was appended to the log, but not yet synced.
    Appended {
        /// The term of the previous entry, if there is one.
        previous_term: Option<Term>,
        term: Term,
        index: u64,
        /// The encoded command. Empty for entries without a command.
        command: &'a [u8],
    },
    /// A committed entry was applied.
    Applied {
        term: Term,
        index: u64,
        /// The encoded command. Empty for entries without a command.
        command: &'a [u8],
        /// The revision after applying the entry.
        revision: Revision,
        /// Whether the entry could be acknowledged before it was on disk.
        volatile: bool,
        /// The new voter sets, if the entry changes the membership. A quorum needs a majority of each set.
        voters: Option<&'a [BTreeSet<NodeId>]>,
        /// The entry's transaction, if it has one.
        txn: Option<&'a Txn>,
        /// The transaction's result, unless the outcome was `Outcome::Forgotten`.
        outcome: Option<Committed>,
        /// The changes that the entry made.
        events: &'a [Arc<Event>],
    },
    /// The state after an entry became visible to readers.
    Shown {
        /// The index of the entry.
        index: u64,
        /// The state that readers see.
        view: &'a View,
        /// The history holds the changes after this revision.
        compacted: Revision,
    },
}

/// A real or simulated host as one member sees it, including the faults that experiments inject.
#[derive(Clone, Default)]
pub struct Environment {
    simulation: Option<Arc<dyn Simulation>>,
    faults: Arc<Faults>,
    broadcaster: Arc<EventBroadcaster>,
    reserve: Arc<Reserve>,
}

/// A listener for peer connections.
pub(crate) enum Listener {
    Tcp(TcpListener),
    Simulated {
        address: SocketAddr,
        connections: mpsc::UnboundedReceiver<Box<dyn Stream>>,
    },
}

impl Environment {
    /// Creates an environment backed by `simulation`.
    pub fn simulated(simulation: Arc<dyn Simulation>) -> Self {
        Self {
            simulation: Some(simulation),
            ..Self::default()
        }
    }

    /// Returns an environment on the same host for one member, with its own faults and event subscribers.
    pub(crate) fn for_member(&self, node_id: NodeId) -> Self {
        Self {
            simulation: self.simulation.clone(),
            faults: Arc::default(),
            broadcaster: Arc::new(EventBroadcaster::new(node_id, self.now_unix_ms())),
            reserve: Arc::default(),
        }
    }

    /// Returns the same environment with a disk reserve.
    pub(crate) fn with_reserve(self, reserve: Reserve) -> Self {
        Self {
            reserve: Arc::new(reserve),
            ..self
        }
    }

    /// Returns the member's disk reserve.
    pub(crate) fn reserve(&self) -> &Arc<Reserve> {
        &self.reserve
    }

    /// Returns the simulation, or `None` on a real host.
    pub(crate) fn simulation(&self) -> Option<&Arc<dyn Simulation>> {
        self.simulation.as_ref()
    }

    /// Returns the faults injected into this member.
    pub(crate) fn faults(&self) -> &Arc<Faults> {
        &self.faults
    }

    /// Returns the broadcaster of this member's events.
    pub(crate) fn broadcaster(&self) -> &EventBroadcaster {
        &self.broadcaster
    }

    /// Emits an event to this member's subscribers. The event is not built if there are none.
    pub(crate) fn emit(&self, term: Term, event: impl FnOnce() -> events::Event) {
        if self.broadcaster.is_watched() {
            let event = event();
            self.broadcaster.broadcast(|| self.stamp_event(term, event.clone()));
        }
    }

    /// Stamps an event with the current time and `term`.
    pub(crate) fn stamp_event(&self, term: Term, event: events::Event) -> RaftEvent {
        self.broadcaster.stamp(self.now_unix_ms(), term, event)
    }

    /// Returns the milliseconds since the Unix epoch.
    pub(crate) fn now_unix_ms(&self) -> i64 {
        self.simulation
            .as_ref()
            .map_or_else(clock::now_unix_ms, |simulation| simulation.now_unix_ms())
    }

    /// Runs `work` on the blocking thread pool, or inline in a simulation.
    ///
    /// # Errors
    /// Returns an error if the runtime has shut down or `work` panics.
    pub(crate) async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        self.blocking_on(&tokio::runtime::Handle::current(), work).await
    }

    /// Like [`Environment::blocking`], but on the given runtime.
    ///
    /// # Errors
    /// Returns an error if that runtime has shut down or `work` panics.
    pub(crate) async fn blocking_on<T: Send + 'static>(
        &self,
        runtime: &tokio::runtime::Handle,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        match &self.simulation {
            None => runtime.spawn_blocking(work).await.map_err(io::Error::other),
            Some(_) => Ok(work()),
        }
    }

    /// Returns the free space, in bytes, on the file system that holds `path`.
    ///
    /// # Errors
    /// Returns an error if `statvfs` fails.
    pub(crate) fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        if let Some(simulation) = &self.simulation {
            return Ok(simulation.free_bytes());
        }
        let stat = nix::sys::statvfs::statvfs(path)?;
        Ok(stat.blocks_available().saturating_mul(stat.fragment_size()))
    }

    /// Connects to a peer.
    ///
    /// # Errors
    /// Returns an error if the peer is unreachable or refuses the connection.
    pub(crate) async fn connect(&self, address: &str, purpose: Purpose) -> io::Result<Box<dyn Stream>> {
        if let Some(simulation) = &self.simulation {
            return simulation.connect(address, purpose).await;
        }
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;
        Ok(Box::new(tcp))
    }

    /// Listens for peer connections.
    ///
    /// # Errors
    /// Returns an error if the address is in use or does not belong to this host.
    pub(crate) async fn listen(&self, address: SocketAddr) -> io::Result<Listener> {
        match &self.simulation {
            None => Ok(Listener::Tcp(TcpListener::bind(address).await?)),
            Some(simulation) => Ok(Listener::Simulated {
                address,
                connections: simulation.listen(address),
            }),
        }
    }

    /// Reports to the simulation which state readers see after the entry at `index`.
    pub(crate) fn observe_visible_state(&self, index: u64, view: &View, compacted: Revision) {
        self.observe(|| Observation::Shown { index, view, compacted });
    }

    /// Reports an observation to the simulation. Does nothing on a real host.
    pub(crate) fn observe<'a>(&self, observation: impl FnOnce() -> Observation<'a>) {
        if let Some(simulation) = &self.simulation {
            simulation.observe(&observation());
        }
    }
}

impl Listener {
    /// Returns the listening address.
    ///
    /// # Errors
    /// Returns an error if the socket's address cannot be read.
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr(),
            Self::Simulated { address, .. } => Ok(*address),
        }
    }

    /// Accepts the next connection.
    ///
    /// # Errors
    /// Returns an error if accepting or configuring the socket fails. The next call may succeed.
    pub(crate) async fn accept(&mut self) -> io::Result<Box<dyn Stream>> {
        match self {
            Self::Tcp(listener) => {
                let (tcp, _) = listener.accept().await?;
                tcp.set_nodelay(true)?;
                sockopt::set_socket_keepalive(&tcp, true)?;
                sockopt::set_tcp_keepidle(&tcp, KEEPALIVE_IDLE)?;
                Ok(Box::new(tcp))
            }
            Self::Simulated { connections, .. } => match connections.recv().await {
                Some(connection) => Ok(connection),
                None => std::future::pending().await,
            },
        }
    }
}
