//! A TCP forwarder that gives all masters of a local cluster one address, and probes each master's readiness.
//!
//! Clients are sent to the leader, because a follower would have to contact the leader for every request. The client's
//! socket is passed to the master; bytes are copied only if passing the socket fails.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{RcvBuf, SndBuf};
use tokio::io::{AsyncWriteExt as _, copy, sink};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use trierarch_client::{Client, Config, Request};
use trierarch_controlplane::master::{LEADER_HEADER, hand_over};

/// The interval between readiness probes of a master.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for connecting to a master.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of consecutive failed probes after which a master's connections are closed. A busy master may miss one
/// probe. A master that is no longer ready gets one interval to finish its requests, and in that time the probes of the
/// others show whether they have the same fault, such as a full disk.
const FAILURE_THRESHOLD: u32 = 2;
/// The timeout of a probe. A suspended master still accepts connections, but never responds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The socket buffer size, which limits what the kernel queues for a client that does not read. The default is
/// megabytes, which a local connection does not need.
const BUFFER_BYTES: usize = 64 * 1024;
/// How long the client may keep sending after the master has closed its side. Closing at once could make the client
/// lose the end of the response.
const LINGER: Duration = Duration::from_secs(2);

/// The addresses of a master.
#[derive(Clone)]
pub struct Master {
    pub address: SocketAddr,
    /// The Unix socket on which the master receives client sockets.
    pub handover: PathBuf,
}

struct Backend {
    master: Master,
    ready: AtomicBool,
    is_leader: AtomicBool,
    /// Incremented whenever the master stops serving. This closes its existing connections, so that clients reconnect
    /// to another master.
    disconnects: watch::Sender<u64>,
}

/// The result of one readiness probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProbeResult {
    Ready,
    /// The master responded that it is not ready.
    NotReady,
    NoResponse,
}

/// The state derived from a master's recent probes.
#[derive(Debug, Default)]
struct ProbeHistory {
    consecutive_failures: u32,
    /// Whether the master's connections have been closed since it was last ready.
    has_disconnected: bool,
}

impl ProbeHistory {
    /// Records a probe result, and returns whether to close the master's connections now. A master that reports not
    /// ready keeps them while no other master is ready, because it may still serve reads.
    fn record(&mut self, result: ProbeResult, is_another_ready: bool) -> bool {
        let has_failed = match result {
            ProbeResult::Ready => false,
            ProbeResult::NotReady => is_another_ready,
            ProbeResult::NoResponse => true,
        };
        self.consecutive_failures = if has_failed {
            self.consecutive_failures.saturating_add(1)
        } else {
            0
        };
        let should_disconnect = self.consecutive_failures >= FAILURE_THRESHOLD;
        let disconnect_now = should_disconnect && !self.has_disconnected;
        self.has_disconnected = result != ProbeResult::Ready && (self.has_disconnected || should_disconnect);
        disconnect_now
    }
}

/// A running forwarder. Dropping it stops it.
pub struct Forwarder {
    stop: CancellationToken,
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Forwarder {
    /// Forwards connections from `listeners` to a ready master. `tls` must trust the cluster's CA.
    pub fn start(listeners: Vec<TcpListener>, masters: &[Master], tls: Arc<rustls::ClientConfig>) -> Self {
        let stop = CancellationToken::new();
        let backends: Arc<[Backend]> = masters
            .iter()
            .map(|master| Backend {
                master: master.clone(),
                ready: AtomicBool::new(true),
                is_leader: AtomicBool::new(false),
                disconnects: watch::Sender::new(0),
            })
            .collect();
        for index in 0..backends.len() {
            tokio::spawn(
                stop.clone()
                    .run_until_cancelled_owned(probe(Arc::clone(&backends), index, Arc::clone(&tls))),
            );
        }
        for listener in listeners {
            tokio::spawn(
                stop.clone()
                    .run_until_cancelled_owned(accept(listener, Arc::clone(&backends))),
            );
        }
        Self { stop }
    }

    /// Like [`Forwarder::start`], but connects to the masters from another network namespace, which bypasses the host's
    /// firewall.
    ///
    /// # Errors
    /// Fails if the thread or runtime cannot be created, or the namespace cannot be entered.
    pub fn start_inside(
        netns: &Arc<OwnedFd>,
        listeners: Vec<std::net::TcpListener>,
        masters: &[Master],
        tls: Arc<rustls::ClientConfig>,
    ) -> io::Result<Self> {
        listeners
            .iter()
            .try_for_each(|listener| listener.set_nonblocking(true))?;
        let (stop, netns, masters) = (CancellationToken::new(), Arc::clone(netns), masters.to_vec());
        let (stopped, (report, started)) = (stop.clone(), std::sync::mpsc::channel());
        // a network namespace is set per thread, and applies to every socket that the thread's runtime opens
        std::thread::Builder::new()
            .name("forwarder".to_owned())
            .spawn(move || {
                let prepared = setns(&netns, CloneFlags::CLONE_NEWNET)
                    .map_err(io::Error::from)
                    .and_then(|()| tokio::runtime::Builder::new_current_thread().enable_all().build());
                let runtime = match prepared {
                    Ok(runtime) => runtime,
                    Err(error) => return report.send(Err(error)).unwrap_or_default(),
                };
                runtime.block_on(async {
                    let listeners = match listeners
                        .into_iter()
                        .map(TcpListener::from_std)
                        .collect::<io::Result<_>>()
                    {
                        Ok(listeners) => listeners,
                        Err(error) => return report.send(Err(error)).unwrap_or_default(),
                    };
                    let _forwarder = Self::start(listeners, &masters, tls);
                    report.send(Ok(())).unwrap_or_default();
                    stopped.cancelled().await;
                });
            })?;
        started
            .recv()
            .unwrap_or_else(|_ended| Err(io::Error::other("the forwarder thread exited")))?;
        Ok(Self { stop })
    }
}

async fn probe(backends: Arc<[Backend]>, index: usize, tls: Arc<rustls::ClientConfig>) {
    let backend = &backends[index];
    let config = Config {
        servers: vec![format!("https://{}", backend.master.address)],
        tls,
        token: None,
        user_agent: "trierarch-forwarder".to_owned(),
        timeout: PROBE_TIMEOUT,
    };
    let client = match Client::new(config) {
        Ok(client) => client,
        Err(error) => {
            tracing::error!(%error, "Cannot probe a master");
            return;
        }
    };
    let mut ticks = tokio::time::interval(PROBE_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut history = ProbeHistory::default();
    loop {
        ticks.tick().await;
        let response = client.raw(Request::get("/readyz")).await;
        backend.is_leader.store(
            response
                .as_ref()
                .is_ok_and(|response| response.headers.contains_key(LEADER_HEADER)),
            Ordering::Relaxed,
        );
        let result = match response {
            Ok(answer) if answer.status.is_success() => ProbeResult::Ready,
            Ok(_) => ProbeResult::NotReady,
            Err(_) => ProbeResult::NoResponse,
        };
        let ready = result == ProbeResult::Ready;
        if backend.ready.swap(ready, Ordering::Relaxed) != ready {
            tracing::info!(master = %backend.master.address, ready, "Master changed its readiness");
        }
        let is_another_ready = backends
            .iter()
            .enumerate()
            .any(|(other, backend)| other != index && backend.ready.load(Ordering::Relaxed));
        if history.record(result, is_another_ready) {
            backend.disconnects.send_modify(|count| *count += 1);
        }
    }
}

async fn accept(listener: TcpListener, backends: Arc<[Backend]>) {
    let next = AtomicUsize::new(0);
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((client, _)) => {
                    let leader = backends.iter().position(|backend| backend.is_leader.load(Ordering::Relaxed));
                    let first = leader.unwrap_or_else(|| next.fetch_add(1, Ordering::Relaxed));
                    connections.spawn(forward(client, Arc::clone(&backends), first));
                }
                Err(error) => {
                    // typically out of file descriptors: wait for other connections to close
                    tracing::warn!(%error, "Could not accept a connection");
                    tokio::time::sleep(CONNECT_TIMEOUT / 10).await;
                }
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Returns the order in which to try the masters: ready ones first, each group in round-robin order from `first`.
fn order(ready: &[bool], first: usize) -> Vec<usize> {
    let round_robin = (0..ready.len()).map(|offset| (first + offset) % ready.len());
    let (mut ready_indices, unready_indices): (Vec<_>, Vec<_>) = round_robin.partition(|index| ready[*index]);
    ready_indices.extend(unready_indices);
    ready_indices
}

async fn forward(client: TcpStream, backends: Arc<[Backend]>, first: usize) {
    let ready: Vec<bool> = backends
        .iter()
        .map(|backend| backend.ready.load(Ordering::Relaxed))
        .collect();
    for index in order(&ready, first) {
        let backend = &backends[index];
        match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(backend.master.address)).await {
            Ok(Ok(server)) => {
                let mut disconnect_receiver = backend.disconnects.subscribe();
                let disconnect = async move { drop(disconnect_receiver.changed().await) };
                // the successful connect shows that the master is not partitioned
                return match pass_socket(&client, &backend.master.handover).await {
                    Ok(master) => {
                        drop(server);
                        hold_socket(client, master, disconnect).await;
                    }
                    Err(_) => copy_between(client, server, disconnect).await,
                };
            }
            _ => backend.ready.store(false, Ordering::Relaxed),
        }
    }
}

async fn pass_socket(client: &TcpStream, handover: &Path) -> io::Result<UnixStream> {
    let master = UnixStream::connect(handover).await?;
    hand_over(&master, client.as_fd()).await?;
    Ok(master)
}

/// Holds a client's socket until the master is done with it, so that the connection can be shut down even if the master
/// hangs.
async fn hold_socket(client: TcpStream, mut master: UnixStream, disconnect: impl Future<Output = ()>) {
    // deregister the socket from Tokio, so that the client's data no longer wakes this process
    let Ok(client) = client.into_std() else { return };
    let mut discard = sink();
    tokio::select! {
        _ = copy(&mut master, &mut discard) => {}
        () = disconnect => drop(client.shutdown(std::net::Shutdown::Both)),
    }
}

/// Copies data until either side closes or `disconnect` completes. Errors are ignored, because the client detects a
/// broken connection itself.
async fn copy_between(mut client: TcpStream, mut server: TcpStream, disconnect: impl Future<Output = ()>) {
    // disable Nagle's algorithm, which would delay the small frames of exec and watch
    let prepared = client.set_nodelay(true).and_then(|()| server.set_nodelay(true));
    let _best_effort =
        setsockopt(&client, SndBuf, &BUFFER_BYTES).and_then(|()| setsockopt(&server, RcvBuf, &BUFFER_BYTES));
    if prepared.is_ok() {
        tokio::select! {
            () = relay(&mut client, &mut server) => {}
            () = disconnect => {}
        }
    }
}

/// Copies data in both directions until the master closes its side. An idle client cannot keep the connection open
/// after that.
async fn relay(client: &mut TcpStream, server: &mut TcpStream) {
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let requests = async {
        let outcome = copy(&mut from_client, &mut to_server).await;
        let _ignored = to_server.shutdown().await;
        outcome
    };
    let responses = async {
        let _ignored = copy(&mut from_server, &mut to_client).await;
        let _ignored = to_client.shutdown().await;
    };
    let mut responses = std::pin::pin!(responses);
    tokio::select! {
        () = &mut responses => {}
        outcome = requests => match outcome {
            // a client may half-close after its request and still read the response
            Ok(_) => responses.await,
            // the client or the master has disconnected
            Err(_) => tokio::time::timeout(LINGER, responses).await.unwrap_or_default(),
        },
    }
    let _in_time = tokio::time::timeout(LINGER, copy(&mut from_client, &mut sink())).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::ProbeResult::{NoResponse, NotReady, Ready};
    use super::{ProbeHistory, hold_socket, order, relay};

    /// Returns both ends of a new connection.
    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let (near, far) = tokio::join!(TcpStream::connect(address), listener.accept());
        (near.expect("connected"), far.expect("accepted").0)
    }

    #[tokio::test]
    async fn a_connection_closes_when_the_master_closes() {
        let ((mut client, mut near), (mut far, mut master)) = (connection().await, connection().await);
        let relay_task = tokio::spawn(async move { relay(&mut near, &mut far).await });
        client.write_all(b"question").await.expect("sent");
        let mut received = [0; 8];
        master.read_exact(&mut received).await.expect("heard");
        master.write_all(b"answer").await.expect("sent");
        drop(master);
        let mut response = String::new();
        client.read_to_string(&mut response).await.expect("it ends");
        assert_eq!((&received, response.as_str()), (b"question", "answer"));
        // the relay finishes although the client keeps its socket open
        relay_task.await.expect("it ends");
    }

    #[tokio::test]
    async fn a_half_closed_client_receives_the_response() {
        let ((mut client, mut near), (mut far, mut master)) = (connection().await, connection().await);
        let relay_task = tokio::spawn(async move { relay(&mut near, &mut far).await });
        client.write_all(b"question").await.expect("sent");
        client.shutdown().await.expect("it has said all");
        let mut request = String::new();
        master.read_to_string(&mut request).await.expect("it ends");
        master.write_all(b"answer").await.expect("sent");
        drop(master);
        let mut response = String::new();
        client.read_to_string(&mut response).await.expect("it ends");
        assert_eq!((request.as_str(), response.as_str()), ("question", "answer"));
        relay_task.await.expect("it ends");
    }

    #[tokio::test]
    async fn a_client_is_disconnected_from_a_hung_master_that_holds_its_socket() {
        let (mut client, near) = connection().await;
        let _masters_copy = std::os::fd::AsFd::as_fd(&near).try_clone_to_owned().expect("a copy");
        let (master, _stays_open) = tokio::net::UnixStream::pair().expect("a pair");
        hold_socket(near, master, async {}).await;
        assert_eq!(client.read(&mut [0]).await.expect("it ends"), 0);
    }

    #[tokio::test]
    async fn a_passed_socket_closes_when_its_master_exits() {
        let (mut client, near) = connection().await;
        let (master, other_end) = tokio::net::UnixStream::pair().expect("a pair");
        drop(other_end);
        hold_socket(near, master, std::future::pending()).await;
        assert_eq!(client.read(&mut [0]).await.expect("it ends"), 0);
    }

    /// Returns the indices of the probes after which connections are closed. Each result is paired with whether another
    /// master is ready at that time.
    fn disconnect_indices(results: &[(super::ProbeResult, bool)]) -> Vec<usize> {
        let mut history = ProbeHistory::default();
        (0..)
            .zip(results)
            .filter(|(_, (result, is_another_ready))| history.record(*result, *is_another_ready))
            .map(|(number, _)| number)
            .collect()
    }

    #[test]
    fn connections_are_closed_once_when_another_master_is_ready() {
        assert_eq!(
            disconnect_indices(&[
                (Ready, true),
                (NotReady, true),
                (NotReady, true),
                (NoResponse, true),
                (NoResponse, true)
            ]),
            [2]
        );
        // no master is ready: this one may still serve reads until another one becomes ready
        assert_eq!(
            disconnect_indices(&[(NotReady, false), (NotReady, false), (NotReady, true), (NotReady, true)]),
            [3]
        );
        // a busy master may miss one probe
        assert_eq!(
            disconnect_indices(&[
                (NoResponse, true),
                (Ready, true),
                (NoResponse, false),
                (NoResponse, false)
            ]),
            [3]
        );
        let (ready, not_ready) = ((Ready, true), (NotReady, true));
        assert_eq!(
            disconnect_indices(&[not_ready, not_ready, ready, not_ready, not_ready]),
            [1, 4]
        );
    }

    #[test]
    fn the_first_master_to_report_a_common_fault_keeps_its_connections() {
        // at its first failed probe, the other masters have not been probed since the fault began
        let results = [(Ready, true), (NotReady, true), (NotReady, false), (NotReady, false)];
        assert_eq!(disconnect_indices(&results), Vec::<usize>::new());
    }

    #[test]
    fn ready_masters_come_first_in_round_robin_order() {
        assert_eq!(order(&[true, true, true], 1), [1, 2, 0]);
        assert_eq!(order(&[true, false, true], 1), [2, 0, 1]);
        assert_eq!(order(&[false, false], 3), [1, 0]);
        assert_eq!(order(&[], 0), Vec::<usize>::new());
    }
}
