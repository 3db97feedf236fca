//! Opens a member: its databases, the peer listener, Raft, and the background tasks.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::{Notify, oneshot, watch};

use crate::command::NodeId;
use crate::config::StoreConfig;
use crate::core::Core;
use crate::damage::{corruption_message, load_failure};
use crate::disk_reserve::Reserve;
use crate::election::idle_heartbeat::Activity;
use crate::election::log_trust::VotingRight;
use crate::election::{former_leader, leader_exit, leadership, log_recovery, quorum, tick};
use crate::log::{LogStore, log_size};
use crate::network::client::{ClientFactory, Peers};
use crate::network::known_peers::{Handshake, KnownPeers};
use crate::network::server;
use crate::records::{LogOwner, PossibleLogLoss, StateMeta};
use crate::replication::addresses;
use crate::runtime::clock;
use crate::runtime::drop_signal::DropSignal;
use crate::runtime::environment::Listener;
use crate::runtime::raft_core::{Raft, RaftCore, raft_config};
use crate::runtime::task;
use crate::state::apply::State;
use crate::state::db::StateDb;
use crate::state::history_compaction;
use crate::state::state_machine::StateMachine;
use crate::types::{Leadership, OpenError};
use crate::{disk_space, idle_memory};

/// The disk space that RocksDB needs for the small files that it writes when it opens the two databases.
const OPENING_BYTES: u64 = 4 << 20;

/// The parts of an opened member.
pub(crate) struct Opened {
    pub(crate) core: Arc<Core>,
    pub(crate) peer_address: SocketAddr,
    /// These receivers complete when the databases have closed.
    pub(crate) databases_closed: Vec<oneshot::Receiver<()>>,
}

/// Opens a member on the current runtime.
///
/// The future is boxed so that Raft is compiled only in this crate, and not again in every crate that awaits it.
///
/// # Errors
/// See [`crate::Store::open`].
#[inline(never)]
pub(crate) fn open(config: StoreConfig) -> BoxFuture<'static, Result<Opened, OpenError>> {
    Box::pin(open_member(config))
}

async fn open_member(mut config: StoreConfig) -> Result<Opened, OpenError> {
    let data_dir = config.data_dir.clone();
    let failed = |reason: String| OpenError {
        path: data_dir.clone(),
        reason,
    };
    let (core_applied, core_applied_receiver) = watch::channel(None);
    let (log_open, log_closed) = DropSignal::new();
    let (state_open, state_closed) = DropSignal::new();
    let environment = config
        .environment
        .for_member(config.node_id)
        .with_reserve(Reserve::new(&data_dir, config.reserve_bytes_max));
    config.environment = environment.clone();
    let opening = {
        let config = config.clone();
        move || open_databases(&config, log_open, state_open, core_applied_receiver)
    };
    let reserve = Arc::clone(environment.reserve());
    let opening = move || reserve.lend(OPENING_BYTES, opening);
    let (log, log_loss, state_machine) = environment
        .blocking(opening)
        .await
        .map_err(|error| failed(error.to_string()))??;
    let listener = environment
        .listen(config.peer_listen)
        .await
        .map_err(|error| failed(format!("cannot listen on {} for peers: {error}", config.peer_listen)))?;
    let peer_address = listener.local_addr().map_err(|error| failed(error.to_string()))?;
    if config.peer_advertise.is_empty() {
        config.peer_advertise = peer_address.to_string();
    }
    let peers = new_peers(&config, &log, &state_machine).map_err(|error| failed(error.to_string()))?;
    let log_handle = log.handle();
    let raft_config = raft_config(&config, config.timers(), log_loss.is_none())
        .map_err(|error| failed(format!("invalid timers: {error}")))?;
    let (appended_bytes, syncs, shared) = (log.appended_bytes(), log.syncs(), state_machine.shared());
    let (state_machine, state_machine_receiver) = state_machine.lend();
    let factory = ClientFactory {
        peers: Arc::clone(&peers),
    };
    let raft = Raft::new(config.node_id, Arc::new(raft_config), factory, log, state_machine)
        .await
        .map_err(|error| failed(corruption_message(&error.to_string())))?;
    let (leadership, leadership_receiver) = watch::channel(Leadership::default());
    let (no_quorum, no_quorum_receiver) = watch::channel(None);
    let raft_core = Arc::new(RaftCore::new(
        raft,
        config.timers(),
        state_machine_receiver,
        core_applied,
    ));
    let core = Arc::new(Core {
        config,
        raft_core,
        log: log_handle,
        closing: shared.closing.clone(),
        shared,
        peers,
        inbound_connections: Arc::default(),
        leadership: leadership_receiver,
        appended_bytes,
        syncs,
        disk_full: parking_lot::Mutex::default(),
        read_only: parking_lot::Mutex::default(),
        no_quorum: no_quorum_receiver,
        possible_log_loss: parking_lot::Mutex::new(log_loss),
        voting_right: parking_lot::Mutex::new(if log_loss.is_some() {
            VotingRight::Abstains
        } else {
            VotingRight::Full
        }),
        last_leader_contact: parking_lot::Mutex::new(clock::now()),
        heartbeat_received: Notify::new(),
        activity: parking_lot::Mutex::new(Activity::Quiet),
    });
    spawn_tasks(&core, listener, leadership, no_quorum);
    Ok(Opened {
        core,
        peer_address,
        databases_closed: vec![log_closed, state_closed],
    })
}

/// Opens the log and the state, and returns them with the entries that the log may have lost. This function blocks.
fn open_databases(
    config: &StoreConfig,
    log_open: DropSignal,
    state_open: DropSignal,
    core_applied: watch::Receiver<Option<u64>>,
) -> Result<(LogStore, Option<PossibleLogLoss>, StateMachine), OpenError> {
    let StoreConfig {
        data_dir, environment, ..
    } = config;
    let snapshots_dir = data_dir.join("snapshots");
    let open_error = |error: std::io::Error| OpenError {
        path: data_dir.clone(),
        reason: error.to_string(),
    };
    fs::create_dir_all(data_dir).map_err(open_error)?;
    // Lock the log first, so that the files of a running member are never modified.
    let log = LogStore::open(&data_dir.join("log"), environment, Some(log_open))?;
    if config.joined && log.is_new().map_err(open_error)? {
        return Err(OpenError {
            path: data_dir.clone(),
            reason: missing_log_message(config.node_id),
        });
    }
    let owner = LogOwner {
        cluster_id: config.cluster_id.clone(),
        node_id: config.node_id,
    };
    log.claim(&owner)?;
    let state_dir = data_dir.join("state");
    if log.must_reset_state()? && state_dir.exists() {
        let backup_path = data_dir.join(format!("state.diverged.{}", environment.now_unix_ms()));
        tracing::warn!(path = %backup_path.display(), "The state of this member has diverged from the group, moving it aside and starting with an empty state");
        fs::rename(&state_dir, &backup_path).map_err(open_error)?;
    }
    let log_loss = log.begin_run(&config.boot_id)?;
    if snapshots_dir.exists() {
        fs::remove_dir_all(&snapshots_dir).map_err(open_error)?;
    }
    let (state, loaded) = load_state(config, &state_dir, state_open, log.is_complete())?;
    let state_machine = StateMachine::with_loaded(state, loaded, snapshots_dir, environment.clone(), core_applied);
    Ok((log, log_loss, state_machine))
}

/// Opens and loads the state. A damaged state is moved aside if the log can rebuild it.
fn load_state(
    config: &StoreConfig,
    state_dir: &Path,
    state_open: DropSignal,
    log_is_complete: bool,
) -> Result<(StateDb, (State, StateMeta)), OpenError> {
    let StoreConfig {
        data_dir, environment, ..
    } = config;
    let state_open = parking_lot::Mutex::new(Some(state_open));
    let open_state = || -> Result<_, OpenError> {
        let state = StateDb::open_current_on(environment, state_dir, None)?;
        let damaged = |error: std::io::Error| OpenError {
            path: state_dir.to_owned(),
            reason: load_failure(&error),
        };
        let loaded = state.load().map_err(damaged)?;
        state.set_close_signal(state_open.lock().take());
        Ok((state, loaded))
    };
    match open_state() {
        Err(error) if error.is_damage() && log_is_complete => {
            let backup_path = data_dir.join(format!("state.damaged.{}", environment.now_unix_ms()));
            tracing::warn!(path = %backup_path.display(), %error, "The state is damaged, rebuilding it from the complete log");
            fs::rename(state_dir, &backup_path).map_err(|error| OpenError {
                path: data_dir.clone(),
                reason: error.to_string(),
            })?;
            open_state()
        }
        opened => opened,
    }
}

/// Creates the state of the connections to the other members.
fn new_peers(config: &StoreConfig, log: &LogStore, state_machine: &StateMachine) -> std::io::Result<Arc<Peers>> {
    let local_handshake = Handshake {
        log: log.identity()?,
        formats: config.formats,
    };
    let known_peers = KnownPeers::new(local_handshake, log.handle(), state_machine.shared());
    Ok(Arc::new(Peers::new(
        config.node_id,
        config.cluster_id.clone(),
        config.tls.clone(),
        known_peers,
        config.environment.clone(),
    )))
}

/// Starts the peer server and the background tasks of a member.
fn spawn_tasks(
    core: &Arc<Core>,
    listener: Listener,
    leadership: watch::Sender<Leadership>,
    no_quorum: watch::Sender<Option<String>>,
) {
    let on_failure = {
        let core = Arc::downgrade(core);
        move |reason: String| {
            if let Some(core) = core.upgrade().filter(|core| !core.closing.is_cancelled()) {
                tracing::error!(error = reason, "Raft has stopped on this member");
                core.read_only.lock().get_or_insert(reason);
            }
        }
    };
    task::spawn(leadership::publish_raft_state(
        Arc::clone(&core.raft_core),
        Arc::clone(&core.peers),
        leadership,
        no_quorum.clone(),
        on_failure,
    ));
    task::spawn(server::serve(
        listener,
        Arc::clone(core),
        core.config.data_dir.join("snapshots"),
    ));
    task::spawn(leader_exit::watch_leader(Arc::clone(core)));
    task::spawn(former_leader::transfer_after_restart(Arc::clone(core)));
    task::spawn(tick::run_tick_loop(Arc::clone(core)));
    task::spawn(log_recovery::recover_log(Arc::clone(core)));
    task::spawn(Arc::clone(core).promote_learners());
    task::spawn(addresses::reconcile(Arc::clone(core)));
    task::spawn(log_size::bound_log(Arc::clone(core)));
    task::spawn(history_compaction::bound_history(Arc::clone(core)));
    task::spawn(idle_memory::evict_periodically(Arc::clone(core)));
    task::spawn(disk_space::watch_disk(Arc::clone(core)));
    task::spawn(quorum::watch_quorum(Arc::clone(core), no_quorum));
}

/// Returns the error message for a member whose log is missing.
fn missing_log_message(id: NodeId) -> String {
    format!(
        "member {id} has joined its cluster before, but its log is missing: it must not vote again under that id; \
         remove member {id} from the cluster, and let it join with an empty directory under a new id"
    )
}
