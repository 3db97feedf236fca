//! Tracks the last heartbeat of each node. Times are taken from the leader's clock, because the clocks of nodes may
//! differ.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use trierarch_api::ObjectKey;
use trierarch_api::failover::PING_GAP_MAX;

use crate::clock::Clock;
use crate::resources::NODES;

/// How long a healthy node may take to reach the leader after an outage of the masters. It may first time out on
/// masters that are still down.
pub(crate) const RECONNECT_WITHIN: Duration = Duration::from_secs(10);
/// The leader pings once a second. A longer pause than this means that the leader itself was not running.
const STALL_MIN: Duration = Duration::from_secs(2);

/// The leader's record of the heartbeats and ping responses of nodes. Clones share the same state.
#[derive(Clone)]
pub struct NodeLiveness {
    clock: Clock,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    heartbeats: HashMap<String, Heartbeat>,
    alarms: Option<mpsc::UnboundedSender<ObjectKey>>,
    /// When the leader first connected to each agent that has not sent a heartbeat yet.
    connected_at: HashMap<String, Timestamp>,
    /// When the first connection to each node was queued behind those to other nodes.
    queued_at: HashMap<String, Timestamp>,
    /// When each agent last responded that it runs, but cannot renew its Lease.
    cannot_renew_at: HashMap<String, Timestamp>,
    /// The time until which each node may be silent because its agent has to restart.
    restart_deadlines: HashMap<String, Timestamp>,
    /// When the leader last sent its pings, and when its last stall ended.
    running_at: Option<Timestamp>,
    resumed_at: Option<Timestamp>,
}

struct Heartbeat {
    at: Timestamp,
    /// Whether the node is monitored by pings. The pinger reports a missed response, so no timer is needed.
    is_pinged: bool,
    /// When the leader read the first and the last response of the latest series of pings without a gap.
    pings: Option<(Timestamp, Timestamp)>,
}

impl Heartbeat {
    fn was_reachable_for(&self, period: Duration, now: Timestamp) -> bool {
        self.pings
            .is_some_and(|(first, last)| first + period <= now && now <= last + PING_GAP_MAX)
    }
}

impl NodeLiveness {
    pub fn new(clock: Clock) -> Self {
        Self {
            clock,
            state: Arc::default(),
        }
    }

    /// Records a heartbeat of a node.
    pub fn record_heartbeat(&self, node: &str) {
        self.record(node, Duration::ZERO, false);
    }

    /// Records a ping response, which shows that the node was alive `ago` before now. The node counts as alive until
    /// [`NodeLiveness::record_missed_ping`] is called for it.
    pub fn record_ping(&self, node: &str, ago: Duration) {
        self.record(node, ago, true);
    }

    /// Records that a node missed a ping. The node counts as silent since its last heartbeat, and is queued for
    /// reconciliation.
    pub fn record_missed_ping(&self, node: &str) {
        let mut state = self.state.lock();
        if state
            .heartbeats
            .get_mut(node)
            .is_some_and(|heartbeat| std::mem::take(&mut heartbeat.is_pinged))
            && let Some(alarms) = &state.alarms
        {
            let _the_controller_has_ended = alarms.send(ObjectKey::new(NODES, "", node));
        }
    }

    /// Records that the leader has more nodes to connect to than it can handle at once. If this node has never been
    /// pinged, the next ten seconds do not count as silence. Later attempts do not extend that time.
    pub fn connection_queued(&self, node: &str) {
        if !self.responds_to_pings(node) {
            let now = self.now();
            self.state.lock().queued_at.entry(node.to_owned()).or_insert(now);
        }
    }

    /// Records that the node's agent accepted a connection. The agent is running, and gets time to find the leader and
    /// renew its Lease.
    pub fn connected(&self, node: &str) {
        let (now, mut state) = (self.now(), self.state.lock());
        if !state.heartbeats.contains_key(node) {
            state.connected_at.entry(node.to_owned()).or_insert(now);
        }
    }

    /// Records that the node's agent responded to a ping, but cannot renew its Lease. That may be the fault of the
    /// masters.
    pub fn cannot_renew(&self, node: &str) {
        let now = self.now();
        self.state.lock().cannot_renew_at.insert(node.to_owned(), now);
        self.record_missed_ping(node);
    }

    /// Records that the leader is running. The caller repeats this with every round of pings.
    pub fn leader_is_running(&self) {
        let (now, mut state) = (self.now(), self.state.lock());
        if state
            .running_at
            .replace(now)
            .is_some_and(|before| now > before + STALL_MIN)
        {
            state.resumed_at = Some(now);
        }
    }

    /// Returns the number of nodes from which this leader has had a heartbeat.
    pub fn known_nodes(&self) -> usize {
        self.state.lock().heartbeats.len()
    }

    pub(crate) fn now(&self) -> Timestamp {
        (self.clock)()
    }

    fn record(&self, node: &str, ago: Duration, is_ping: bool) {
        let (now, mut state) = (self.now(), self.state.lock());
        state.connected_at.remove(node);
        let heartbeat = state.heartbeats.entry(node.to_owned()).or_insert(Heartbeat {
            at: now - ago,
            is_pinged: is_ping,
            pings: None,
        });
        heartbeat.at = heartbeat.at.max(now - ago);
        if is_ping {
            let first = heartbeat
                .pings
                .filter(|(_, last)| now <= *last + PING_GAP_MAX)
                .map_or(now, |(first, _)| first);
            (heartbeat.is_pinged, heartbeat.pings) = (true, Some((first, now)));
        }
    }

    /// Allows a node to be silent until `deadline`, also across a crash of the controller.
    pub(super) fn expect_restart(&self, node: &str, deadline: Timestamp) {
        self.state.lock().restart_deadlines.insert(node.to_owned(), deadline);
    }

    pub(super) fn may_be_restarting(&self, node: &str, now: Timestamp) -> bool {
        let state = self.state.lock();
        state.restart_deadlines.get(node).is_some_and(|end| now < *end)
    }

    /// Returns whether the leader was paused or starved so recently that nodes may not have reconnected yet.
    pub(crate) fn was_leader_stalled(&self, now: Timestamp) -> bool {
        let state = self.state.lock();
        state.running_at.is_some_and(|at| now > at + STALL_MIN)
            || state.resumed_at.is_some_and(|at| now < at + RECONNECT_WITHIN)
    }

    /// Returns whether the node's agent is running, and has not had the time to find this leader yet.
    pub(super) fn is_reconnecting(&self, node: &str, now: Timestamp) -> bool {
        self.state
            .lock()
            .connected_at
            .get(node)
            .is_some_and(|at| now < *at + RECONNECT_WITHIN)
    }

    /// Returns whether the node's agent has responded within `period` that it cannot renew its Lease.
    pub(super) fn runs_without_api(&self, node: &str, period: Duration, now: Timestamp) -> bool {
        self.state
            .lock()
            .cannot_renew_at
            .get(node)
            .is_some_and(|at| now < *at + period)
    }

    /// Returns whether the API has worked for at least one node for so long that the others could have reconnected.
    pub(super) fn does_api_work(&self, now: Timestamp) -> bool {
        self.state
            .lock()
            .heartbeats
            .values()
            .any(|heartbeat| heartbeat.was_reachable_for(RECONNECT_WITHIN, now))
    }

    pub(super) fn responds_to_pings(&self, node: &str) -> bool {
        self.state
            .lock()
            .heartbeats
            .get(node)
            .is_some_and(|heartbeat| heartbeat.pings.is_some())
    }

    /// Returns whether the node has responded to pings without a gap for the whole `period` before `now`.
    pub(crate) fn was_reachable_for(&self, node: &str, period: Duration, now: Timestamp) -> bool {
        self.state
            .lock()
            .heartbeats
            .get(node)
            .is_some_and(|heartbeat| heartbeat.was_reachable_for(period, now))
    }

    /// Returns whether no node has sent a heartbeat for `period`, and the last two nodes to do so were within `period`
    /// of each other. Returns `None` if this leader has not received a heartbeat from any node.
    pub(super) fn are_all_silent(&self, period: Duration, now: Timestamp) -> Option<bool> {
        let (mut latest, mut second) = (None, None);
        for heartbeat in self.state.lock().heartbeats.values() {
            if heartbeat.is_pinged || now < heartbeat.at + period {
                return Some(false);
            }
            second = second.max(latest.min(Some(heartbeat.at)));
            latest = latest.max(Some(heartbeat.at));
        }
        latest.map(|latest| second.is_some_and(|second| latest <= second + period))
    }

    /// Returns the time of the node's last heartbeat, or `default_since` if it has sent none, or the later time that
    /// [`NodeLiveness::connection_queued`] allows. Returns `None` while the node responds to pings.
    pub(super) fn silent_since(&self, node: &str, default_since: Timestamp) -> Option<Timestamp> {
        let (now, state) = (self.now(), self.state.lock());
        let since = match state.heartbeats.get(node) {
            Some(heartbeat) if heartbeat.is_pinged => return None,
            Some(heartbeat) => heartbeat.at,
            None => default_since,
        };
        let queued_until = state.queued_at.get(node).map(|at| now.min(*at + RECONNECT_WITHIN));
        queued_until.max(Some(since))
    }

    pub(super) fn remove(&self, node: &str) {
        let mut state = self.state.lock();
        state.heartbeats.remove(node);
        state.cannot_renew_at.remove(node);
        state.queued_at.remove(node);
        state.restart_deadlines.remove(node);
        state.connected_at.remove(node);
    }

    /// Returns a channel that receives the key of each node that misses a ping from now on.
    pub(super) fn alarms(&self) -> mpsc::UnboundedReceiver<ObjectKey> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.state.lock().alarms = Some(sender);
        receiver
    }
}
