//! Holds this member's Raft core. The core is replaced to change its timers, which openraft cannot do while it
//! runs. The log, the state, readers and connections are kept.
//!
//! To the group, this looks like a member that restarted within milliseconds and lost no data. In-flight requests fail
//! as they do when a leader dies, and are retried under the same rules. A leader transfers leadership first.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use openraft::async_runtime::WatchReceiver as _;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{OptionalSend, OptionalSync, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::config::StoreConfig;
use crate::experiment::{Timers, TimersInForce, millis};
use crate::raft_types::{Metrics, ServerMetrics, TypeConfig};
use crate::runtime::clock;
use crate::state::state_machine::StateMachine;

/// openraft's `Raft` with this crate's type parameters.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// The maximum number of entries in one append request.
const APPEND_ENTRIES_MAX: u64 = 1024;

/// A replaceable Raft core.
pub(crate) struct RaftCore {
    pub(super) raft: watch::Sender<Raft>,
    /// Set while the core is being replaced.
    pub(super) is_between_cores: AtomicBool,
    /// Receives the state machine when the old core releases it.
    pub(super) state_machine: Mutex<oneshot::Receiver<StateMachine>>,
    pub(super) core_applied: watch::Sender<Option<u64>>,
    snapshot: watch::Sender<u64>,
    pub(super) timers: Mutex<(Timers, Option<Instant>)>,
    /// Whether openraft's election timer has to run. [`crate::election::tick`] decides this.
    pub(super) needs_election_timer: AtomicBool,
    /// Held while the core is being replaced or the member is being closed. The value counts the timer overrides.
    pub(crate) lifecycle_lock: tokio::sync::Mutex<u64>,
}

impl RaftCore {
    /// Wraps a member's first core.
    pub(crate) fn new(
        raft: Raft,
        timers: Timers,
        state_machine: oneshot::Receiver<StateMachine>,
        core_applied: watch::Sender<Option<u64>>,
    ) -> Self {
        Self {
            raft: watch::Sender::new(raft),
            is_between_cores: AtomicBool::new(false),
            state_machine: Mutex::new(state_machine),
            core_applied,
            snapshot: watch::Sender::new(0),
            timers: Mutex::new((timers, None)),
            needs_election_timer: AtomicBool::new(true),
            lifecycle_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the current core.
    pub(crate) fn raft(&self) -> Raft {
        self.raft.borrow().clone()
    }

    /// Returns a watch on Raft's metrics that survives replacements of the core.
    pub(crate) fn watch_metrics(self: &Arc<Self>) -> MetricsWatch<Metrics> {
        self.watch_part(Raft::metrics)
    }

    /// Like [`RaftCore::watch_metrics`], but only for roles and membership. Entries and heartbeats do not trigger it.
    pub(crate) fn watch_server_metrics(self: &Arc<Self>) -> MetricsWatch<ServerMetrics> {
        self.watch_part(Raft::server_metrics)
    }

    fn watch_part<T: OptionalSend + OptionalSync>(
        self: &Arc<Self>,
        get_receiver: fn(&Raft) -> WatchReceiverOf<TypeConfig, T>,
    ) -> MetricsWatch<T> {
        let mut rafts = self.raft.subscribe();
        let latest = get_receiver(&rafts.borrow_and_update());
        MetricsWatch {
            raft_core: Arc::clone(self),
            rafts,
            subscribe: get_receiver,
            latest,
        }
    }

    /// Returns the current timer settings.
    pub(crate) fn timers(&self) -> Timers {
        self.timers.lock().0
    }

    /// Returns the current timer settings and the time until they expire.
    pub(crate) fn timers_in_force(&self) -> TimersInForce {
        let (timers, expires_at) = *self.timers.lock();
        let remaining = expires_at.map(|ends| ends.saturating_duration_since(clock::now()));
        TimersInForce {
            timers,
            ends_in_ms: remaining.map(millis),
        }
    }

    /// Publishes the core's last applied index and the last index in its snapshot.
    pub(crate) fn publish_applied(&self, index: u64, snapshot: u64) {
        self.core_applied.send_replace(Some(index));
        self.snapshot
            .send_if_modified(|known| std::mem::replace(known, snapshot) != snapshot);
    }

    /// Returns a watch on the last index in the core's snapshot.
    pub(crate) fn snapshot(&self) -> watch::Receiver<u64> {
        self.snapshot.subscribe()
    }

    fn is_between_cores(&self) -> bool {
        self.is_between_cores.load(Ordering::Acquire)
    }
}

/// A watch on all or part of Raft's metrics that survives replacements of the core.
pub(crate) struct MetricsWatch<T: OptionalSend + OptionalSync> {
    raft_core: Arc<RaftCore>,
    rafts: watch::Receiver<Raft>,
    subscribe: fn(&Raft) -> WatchReceiverOf<TypeConfig, T>,
    latest: WatchReceiverOf<TypeConfig, T>,
}

impl<T: OptionalSend + OptionalSync> MetricsWatch<T> {
    /// Calls the closure with the current metrics.
    pub(crate) fn with_current<U>(&mut self, read: impl FnOnce(&T) -> U) -> U {
        read(&self.latest.borrow_watched())
    }

    /// Waits until the metrics change. Returns `false` if Raft has stopped permanently.
    pub(crate) async fn changed(&mut self) -> bool {
        self.latest.changed().await.is_ok() || self.wait_for_next_core().await
    }

    /// Waits until a new core has replaced the current one. Returns `false` if there will be none.
    pub(crate) async fn wait_for_next_core(&mut self) -> bool {
        // the order matters: the next core is published before `is_between_cores` is cleared
        let is_between_cores = self.raft_core.is_between_cores();
        if !is_between_cores && !self.rafts.has_changed().unwrap_or(false) {
            return false;
        }
        if self.rafts.changed().await.is_err() {
            return false;
        }
        self.latest = (self.subscribe)(&self.rafts.borrow_and_update());
        true
    }
}

/// Builds openraft's configuration for a member. If `may_elect` is set, the member may start elections immediately.
///
/// # Errors
/// Returns an error if the timer settings are inconsistent.
pub(crate) fn raft_config(
    config: &StoreConfig,
    timers: Timers,
    may_elect: bool,
) -> Result<openraft::Config, openraft::ConfigError> {
    openraft::Config {
        cluster_name: config.cluster_id.clone(),
        heartbeat_interval: timers.heartbeat_ms,
        election_timeout_min: timers.election_min_ms,
        election_timeout_max: timers.election_max_ms,
        install_snapshot_timeout: 60_000,
        max_payload_entries: APPEND_ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(config.snapshot_after_entries),
        // `log_purge` decides when to purge
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: config.snapshot_after_entries,
        enable_pre_vote: Some(timers.pre_vote),
        enable_leader_restore: Some(false),
        enable_elect: may_elect,
        // `election::tick` triggers the heartbeats
        enable_tick: false,
        // a host that loses power also loses its volatile entries
        allow_log_reversion: Some(true),
        ..openraft::Config::default()
    }
    .validate()
}
