//! The leader's side of [`trierarch_api::ping`], with one connection to each node. A node without a connection renews
//! its Lease every second instead.
//!
//! Replies cause no wakeups: the sockets are not registered with a runtime, and each reply is read when the next ping
//! is due. Only late replies are polled for in between.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::io::{self, ErrorKind, Read, Write};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::StreamExt as _;
use tokio::time::Instant;
use trierarch_api::{Snapshot as _, ping};
use trierarch_apiserver::ApiServer;
use trierarch_apiserver::proxy::agent::{self, Endpoint};
use trierarch_controllers::node_lifecycle::NodeLiveness;
use trierarch_controllers::resources::NODES;
use trierarch_supervision::{Component, Context, StartError};
use trierarch_transport::upgrade;

use crate::rounds::Rounds;

/// The time without a reply after which a connection is closed.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which a reply that missed its round is polled for.
const LATE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Lease renewals are batched, because each write keeps Raft's heartbeats fast for a second. A large cluster renews in
/// groups of this size.
const RENEWALS_AT_ONCE: usize = 100;
/// The maximum number of concurrent connection attempts. Thousands of handshakes at once would all time out.
const CONNECTS_MAX: usize = 128;
/// Above 1,000 nodes, a round is split into up to this many evenly spaced parts. Pinging all nodes at once would block
/// this thread, and their Lease renewals would arrive together.
const PARTS_PER_ROUND: u32 = 5;

type Stream = rustls::StreamOwned<rustls::ClientConnection, std::net::TcpStream>;

/// What the pings keep for a whole term.
#[derive(Clone)]
pub(crate) struct Pings {
    pub server: Arc<ApiServer>,
    pub liveness: NodeLiveness,
    pub rounds: Rounds,
    /// The connections outlive a crash, because closing one makes its node count as silent since its last reply. A long
    /// backoff looks like a stall of the leader, for which [`NodeLiveness`] blames no node.
    pub connections: Rc<RefCell<Connections>>,
}

#[derive(Default)]
pub(crate) struct Connections {
    by_node: HashMap<String, PingConnection<Stream>>,
    /// The last round in which pings were sent.
    round: u32,
}

/// The component that pings every node.
pub(crate) struct Pinger {
    pings: Pings,
    /// The number of connection attempts that have not ended.
    connecting: usize,
    /// The round in which to look for nodes without a connection.
    next_scan: u32,
    known_nodes: usize,
}

pub(crate) enum Message {
    /// A round has begun, a node's turn within the round has come, or a late reply may have arrived.
    PollDue,
    /// A connection attempt has ended.
    ConnectEnded {
        node: String,
        group: u32,
        stream: anyhow::Result<Box<Stream>>,
    },
}

impl Component for Pinger {
    type Input = Pings;
    type Message = Message;

    async fn start(pings: Pings, context: &Context<Message>) -> Result<Self, StartError> {
        pings.rounds.subscribe(context, || Message::PollDue);
        if pings.rounds.current() > 0 {
            // Pings may have become due since the crash of an earlier run.
            context.notify(Message::PollDue);
        }

        let mut pinger = Self {
            pings,
            connecting: 0,
            next_scan: 0,
            known_nodes: 0,
        };
        pinger.scan_if_due(context);
        Ok(pinger)
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        match message {
            Message::PollDue => self.poll(context),
            Message::ConnectEnded { node, group, stream } => {
                self.connecting -= 1;
                if let Err(error) = stream.and_then(|stream| self.pings.add(&node, group, *stream)) {
                    tracing::debug!(node, error = format!("{error:#}"), "Could not ping a node");
                }
            }
        }
        self.scan_if_due(context);
    }
}

impl Pinger {
    /// Reads the replies and sends the pings that are due.
    fn poll(&self, context: &Context<Message>) {
        let mut connections = self.pings.connections.borrow_mut();
        let round = self.pings.rounds.current();
        let is_new_round = std::mem::replace(&mut connections.round, round) != round;
        self.pings.liveness.leader_is_running();

        let now = Instant::now();
        connections.by_node.retain(|node, connection| {
            let outcome = if connection.take_turn(is_new_round, now) || connection.is_late {
                connection.advance(round, Instant::now())
            } else {
                Ok(())
            };
            outcome
                .inspect_err(|error| tracing::debug!(node, %error, "Stopped pinging a node"))
                .is_ok()
        });

        let is_any_late = connections.by_node.values().any(|connection| connection.is_late);
        let late_poll = is_any_late.then(|| Instant::now() + LATE_POLL_INTERVAL);
        let turns = connections.by_node.values().filter_map(|connection| connection.turn);
        match turns.chain(late_poll).min() {
            Some(next_poll) => context.at(next_poll, Message::PollDue),
            None => context.cancel_timer(&Message::PollDue),
        }
        context.succeeded();
    }

    fn scan_if_due(&mut self, context: &Context<Message>) {
        let round = self.pings.rounds.current();
        let known_nodes = self.pings.liveness.known_nodes();
        // Until a new node is pinged, it depends on its Lease, which a busy API may not renew in time.
        if known_nodes != self.known_nodes {
            self.known_nodes = known_nodes;
            self.next_scan = self.next_scan.min(round + 1);
        }
        if round < self.next_scan || self.connecting > 0 {
            return;
        }

        let unconnected = self.pings.scan();
        self.next_scan = round + ping::PER_RENEWAL;
        self.connecting = unconnected.len();

        let server = Arc::clone(&self.pings.server);
        let attempts = futures::stream::iter(unconnected).map(move |(endpoint, group)| {
            let server = Arc::clone(&server);
            async move {
                let stream = connect(&server, &endpoint).await.map(Box::new);
                Message::ConnectEnded {
                    node: endpoint.node,
                    group,
                    stream,
                }
            }
        });
        context.forward(attempts.buffer_unordered(CONNECTS_MAX));
    }
}

impl Pings {
    /// Closes the connections to deleted and revoked nodes. Returns the nodes to connect to, each with its group.
    fn scan(&self) -> Vec<(Endpoint, u32)> {
        let connections = &mut self.connections.borrow_mut().by_node;
        let nodes = self.server.snapshot().list(&NODES, None);
        let names: HashSet<&String> = nodes.iter().map(|node| &node.name).collect();
        // The replies of a revoked node would keep its name from being used by another machine.
        connections.retain(|name, connection| {
            names.contains(name) && !agent::is_revoked(&self.server, name, &connection.stream.conn)
        });

        // All nodes get the same extra time. Evictions stop only if most nodes are found silent together.
        let must_queue = nodes.len() - connections.len() > CONNECTS_MAX;
        let mut unconnected = Vec::new();
        for (group, nodes) in (0..).zip(nodes.chunks(RENEWALS_AT_ONCE)) {
            let missing = nodes.iter().filter(|node| !connections.contains_key(&node.name));
            for endpoint in missing.filter_map(|node| agent::endpoint_of(node)) {
                if must_queue {
                    self.liveness.connection_queued(&endpoint.node);
                }
                unconnected.push((endpoint, group));
            }
        }
        unconnected
    }

    fn add(&self, node: &str, group: u32, stream: Stream) -> anyhow::Result<()> {
        let connection = PingConnection::begin(stream, node, group, self.liveness.clone(), Instant::now())?;
        self.connections
            .borrow_mut()
            .by_node
            .insert(node.to_owned(), connection);
        Ok(())
    }
}

async fn connect(server: &ApiServer, node: &Endpoint) -> anyhow::Result<Stream> {
    let mut stream = agent::connect(server, node).await?;
    let request = upgrade::switch_protocol(&mut stream, "node", "/ping", ping::PROTOCOL);
    let response = tokio::time::timeout(UPGRADE_TIMEOUT, request)
        .await?
        .context("the agent did not respond to the upgrade request")?;
    ensure!(
        response.is_accepted,
        "the agent rejected the upgrade to the ping protocol"
    );
    let (tcp, tls) = stream.into_inner();
    Ok(Stream::new(tls, tcp.into_std()?))
}

/// A non-blocking connection to a node, with one ping byte in flight.
struct PingConnection<S> {
    stream: S,
    node: String,
    /// The number of rounds by which this node's renewals precede those of the first group.
    group: u32,
    liveness: NodeLiveness,
    sent: (u8, Instant),
    is_late: bool,
    /// When the ping of this round is due, if it has not been sent yet.
    turn: Option<Instant>,
    has_had_round: bool,
}

impl<S: Read + Write> PingConnection<S> {
    fn begin(stream: S, node: &str, group: u32, heard: NodeLiveness, now: Instant) -> io::Result<Self> {
        heard.connected(node);
        let mut connection = Self {
            stream,
            node: node.to_owned(),
            group,
            liveness: heard,
            sent: (ping::RENEW, now),
            is_late: false,
            turn: None,
            has_had_round: false,
        };
        connection.send(ping::RENEW, now).map(|()| connection)
    }

    /// Returns whether this node's ping is due. Each node has a fixed time within the round.
    fn take_turn(&mut self, is_new_round: bool, now: Instant) -> bool {
        let was_due = self.turn.take_if(|turn| is_new_round || *turn <= now).is_some();
        if is_new_round {
            let part = self.group / ping::PER_RENEWAL % PARTS_PER_ROUND;
            self.turn = (part > 0).then(|| now + ping::INTERVAL * part / PARTS_PER_ROUND);
            // The first ping may have been sent early in the previous round, and the agent expects one every second.
            let is_first = !std::mem::replace(&mut self.has_had_round, true);
            return part == 0 || was_due || is_first;
        }
        was_due
    }

    fn send(&mut self, byte: u8, now: Instant) -> io::Result<()> {
        self.sent = (byte, now);
        self.stream.write_all(&[byte]).and_then(|()| self.stream.flush())
    }

    /// Sends this round's byte if the reply to the previous one has arrived.
    fn advance(&mut self, round: u32, now: Instant) -> io::Result<()> {
        let (mut response, waited) = ([0], now - self.sent.1);
        match self.stream.read_exact(&mut response) {
            Ok(()) if [self.sent.0, ping::CANNOT_RENEW].contains(&response[0]) => {}
            Ok(()) => return Err(io::Error::other("unexpected reply to a ping")),
            Err(error) if error.kind() == ErrorKind::WouldBlock && waited < REPLY_TIMEOUT => {
                self.is_late = true;
                self.liveness.record_missed_ping(&self.node);
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        // A timely reply is assumed to have arrived immediately. A late one arrived since the last poll.
        let ago = if std::mem::take(&mut self.is_late) {
            Duration::ZERO
        } else {
            waited.min(ping::INTERVAL)
        };
        match response {
            [ping::CANNOT_RENEW] => self.liveness.cannot_renew(&self.node),
            _ => self.liveness.record_ping(&self.node, ago),
        }
        self.send(
            if (round + self.group).is_multiple_of(ping::PER_RENEWAL) {
                ping::RENEW
            } else {
                ping::PING
            },
            now,
        )
    }
}

impl<S> Drop for PingConnection<S> {
    fn drop(&mut self) {
        self.liveness.record_missed_ping(&self.node);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use trierarch_controllers::Controller as _;
    use trierarch_controllers::node_lifecycle::NodeLifecycle;
    use trierarch_supervision::{Child, Components};

    use super::*;
    use crate::encryption::tests::fixture::{Master, new_bundle, until};

    #[actix_rt::test]
    async fn a_restart_makes_up_the_round_that_began_during_the_backoff() {
        let dir = tempfile::tempdir().unwrap();
        let master = Master::alone(dir.path(), &new_bundle(), Default::default())
            .await
            .unwrap();
        let pings = Pings {
            server: Arc::clone(&master.server),
            liveness: NodeLiveness::new(Arc::new(crate::clock::now)),
            rounds: Rounds::default(),
            connections: Rc::default(),
        };
        let components = Components::default();
        let tree = components.start(vec![Child::new::<Pinger>("pings", pings.clone())]);
        tree.started().await;

        assert!(components.crash("pings"));
        pings.rounds.advance();
        until("the pings are sent", || pings.connections.borrow().round == 1).await;
        assert_eq!(components.list()[0].restarts, 1);

        tree.stop().await;
        master.stop().await;
    }

    #[test]
    fn node_is_reported_missed_if_it_has_not_replied_by_the_next_round() {
        let (liveness, now) = (NodeLiveness::new(Arc::new(crate::clock::now)), Instant::now());
        let alarms = NodeLifecycle::with_liveness(liveness.clone(), REPLY_TIMEOUT, crate::clock::now())
            .alarms()
            .unwrap();
        let (leader, mut node) = UnixStream::pair().unwrap();
        leader.set_nonblocking(true).unwrap();
        let mut echo_ping = || {
            let mut byte = [0];
            node.read_exact(&mut byte).and_then(|()| node.write_all(&byte)).unwrap();
            byte[0]
        };
        let mut connection = PingConnection::begin(leader, "n", 1, liveness, now).unwrap();
        let mut advance_to = |round: u32| {
            connection
                .advance(round, now + ping::INTERVAL * round)
                .map(|()| (connection.is_late, alarms.len()))
                .ok()
        };
        assert_eq!((echo_ping(), advance_to(7)), (ping::RENEW, Some((false, 0))));
        assert_eq!(advance_to(8), Some((true, 1)));
        assert_eq!((echo_ping(), advance_to(9)), (ping::PING, Some((false, 1))));
        assert_eq!((echo_ping(), advance_to(10)), (ping::RENEW, Some((false, 1))));
        assert_eq!((advance_to(14), advance_to(15)), (Some((true, 2)), None));
    }

    #[test]
    fn a_large_cluster_is_pinged_in_parts_and_each_node_every_second() {
        let (liveness, start) = (NodeLiveness::new(Arc::new(crate::clock::now)), Instant::now());
        for (group, expected) in [
            (9, &[0, 10, 20][..]),
            (10, &[0, 2, 12, 22]),
            (49, &[0, 8, 18, 28]),
            (50, &[0, 10, 20]),
        ] {
            let mut connection = PingConnection::begin(io::empty(), "n", group, liveness.clone(), start).unwrap();
            let tenths =
                (0..30).filter(|tenth| connection.take_turn(tenth % 10 == 0, start + ping::INTERVAL * *tenth / 10));
            assert_eq!(Vec::from_iter(tenths), expected);
            let next_round = start + ping::INTERVAL * 3;
            connection.take_turn(true, next_round);
            assert!(connection.take_turn(true, next_round), "an early round drops no ping");
        }
    }
}
