//! The public handle for proposals, reads, watches and group status. All methods may be called from any thread and any
//! tokio runtime.
//!
//! An `async fn` is compiled again, with everything that it calls, in each crate that awaits it. Methods that call deep
//! into openraft therefore return a boxed future, and are never inlined.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use openraft::errors::{Fatal, InitializeError, RaftError};
use tokio::sync::{mpsc, oneshot};

use crate::backup::{Backup, BackupMetadata};
use crate::command::{Command, Durability, NodeId, Revision, Term, Txn};
pub use crate::config::{PeerTls, StoreConfig};
use crate::core::Core;
use crate::events::{RaftEventStream, changes};
use crate::experiment::{ExperimentError, Experiments, Fault, PAUSED, TimersChange, TimersInForce};
use crate::network::messages::Request;
use crate::raft_types::MemberInfo;
use crate::replication::members;
use crate::replication::proposals::{Proposal, Proposals};
use crate::replication::read_index::{self, ReadRequest};
use crate::runtime::clock;
use crate::runtime::thread::DedicatedRuntime;
use crate::state::db::StateDb;
use crate::state::history_reader::HistoryReader;
use crate::state::hub::WatchError;
use crate::state::read_at;
use crate::state::view::{Record, View};
use crate::state::watch::Watcher;
use crate::statistics::{DurationRecorder, Statistics};
pub use crate::status::Status;
pub use crate::types::{Committed, Leadership, Member, MemberRole, OpenError, StoreError, TXN_BYTES_MAX};
use crate::{disk_space, erase, open, records, status};

/// How long a backup waits for the linearizable read that confirms that it is complete.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long [`Store::initialize`] waits for the first election, and [`Store::close`] for the databases.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of reads that can be queued for the next read index request.
const READS_WAITING_MAX: usize = 16_384;

/// A member of the group. Cheap to clone.
///
/// Call [`Store::close`] before the process exits. Dropping the last clone also closes the files, but at an unspecified
/// time, and RocksDB aborts the process if it exits while they are being closed.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

struct Inner {
    core: Arc<Core>,
    peer_address: SocketAddr,
    reads: mpsc::Sender<ReadRequest>,
    proposals: Arc<Proposals>,
    proposal_durations: DurationRecorder,
    failed_proposals: AtomicU64,
    /// Whether this member has completed a linearizable read.
    has_caught_up_once: AtomicBool,
    handle: tokio::runtime::Handle,
    /// Taken on close. A simulated member has no runtime of its own.
    runtime: parking_lot::Mutex<Option<DedicatedRuntime>>,
    databases_closed: parking_lot::Mutex<Vec<oneshot::Receiver<()>>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.core.closing.cancel();
        self.core.shared.close();
        drop(self.runtime.lock().take());
    }
}

impl Store {
    /// Opens or creates a member and starts its Raft runtime. A new member stays idle until [`Store::initialize`] is
    /// called or a leader adds it.
    ///
    /// # Errors
    /// Returns an [`OpenError`] with the path and the reason, such as a corrupt log, a lock held by another process, or
    /// a port in use.
    #[inline(never)]
    pub fn open(config: StoreConfig) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(async move {
            let path = config.data_dir.clone();
            let failed = |error: &dyn std::fmt::Display| OpenError {
                path: path.clone(),
                reason: error.to_string(),
            };
            let runtime = match config.environment.simulation() {
                None => Some(DedicatedRuntime::start(config.node_id).map_err(|error| failed(&error))?),
                Some(_) => None,
            };
            let handle = runtime
                .as_ref()
                .map_or_else(tokio::runtime::Handle::current, |runtime| runtime.handle().clone());
            let opened = handle
                .spawn(open::open(config))
                .await
                .map_err(|error| failed(&error))
                .flatten()?;
            let (reads, requests) = mpsc::channel(READS_WAITING_MAX);
            handle.spawn(read_index::serve_reads(Arc::clone(&opened.core), requests));
            let proposals = Arc::new(Proposals::new());
            handle.spawn(Arc::clone(&proposals).serve(Arc::clone(&opened.core)));
            let inner = Inner {
                core: opened.core,
                peer_address: opened.peer_address,
                reads,
                proposals,
                proposal_durations: DurationRecorder::default(),
                failed_proposals: AtomicU64::new(0),
                has_caught_up_once: AtomicBool::new(false),
                handle,
                runtime: parking_lot::Mutex::new(runtime),
                databases_closed: parking_lot::Mutex::new(opened.databases_closed),
            };
            Ok(Self { inner: Arc::new(inner) })
        })
    }

    /// Returns the address on which this member accepts peer connections.
    pub fn peer_address(&self) -> SocketAddr {
        self.inner.peer_address
    }

    /// Returns this member's ID.
    pub fn node_id(&self) -> NodeId {
        self.inner.core.config.node_id
    }

    /// Bootstraps a new cluster with this member, and returns once it is the leader. Does nothing if the store already
    /// belongs to a cluster.
    ///
    /// # Errors
    /// Returns [`StoreError::ReadOnly`] if the disk fails, [`StoreError::Unavailable`] if the member is not elected in
    /// time, or [`StoreError::Closed`].
    #[inline(never)]
    pub fn initialize(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            let core = Arc::clone(&self.inner.core);
            self.run(async move {
                let local_member = MemberInfo {
                    peer_address: core.config.peer_advertise.clone(),
                    api_address: core.config.api_advertise.clone(),
                    wants_vote: true,
                };
                match core
                    .raft()
                    .initialize(BTreeMap::from([(core.config.node_id, local_member)]))
                    .await
                {
                    Ok(()) => {}
                    Err(RaftError::APIError(InitializeError::NotAllowed(_))) => return Ok(()),
                    Err(RaftError::APIError(error)) => return Err(StoreError::Unavailable(error.to_string())),
                    Err(RaftError::Fatal(Fatal::Stopped)) => return Err(StoreError::Closed),
                    Err(RaftError::Fatal(fatal)) => return Err(StoreError::ReadOnly(fatal.to_string())),
                }
                let mut leadership = core.leadership.clone();
                match tokio::time::timeout(TIMEOUT, leadership.wait_for(|now| now.established)).await {
                    Ok(Ok(_)) => Ok(()),
                    Ok(Err(_ended)) => Err(StoreError::Closed),
                    Err(_elapsed) => Err(StoreError::Unavailable(
                        "timed out waiting for the first election".into(),
                    )),
                }
            })
            .await
        })
    }

    /// Proposes a transaction. It is forwarded to the leader if necessary, and retried across elections until
    /// `deadline` has passed. Returns once this member's own view contains the outcome.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`] means that the transaction was not applied and never will be. After
    /// [`StoreError::OutcomeUnknown`], read the keys to find out, or retry with the same ID. Can also return
    /// [`StoreError::RequestTooLarge`], [`StoreError::ReadOnly`] or [`StoreError::Closed`].
    pub async fn txn(&self, txn: Txn, deadline: Duration) -> Result<Committed, StoreError> {
        self.txn_with(txn, Durability::Disk, deadline).await
    }

    /// Like [`Store::txn`], but `durability` determines when the transaction is acknowledged.
    ///
    /// # Errors
    /// Returns the same errors as [`Store::txn`].
    pub async fn txn_with(
        &self,
        txn: Txn,
        durability: Durability,
        deadline: Duration,
    ) -> Result<Committed, StoreError> {
        let (core, (command, after_index)) = (Arc::clone(&self.inner.core), self.encode(txn, durability)?);
        let deadline = clock::deadline(deadline);
        self.run(async move { core.propose(command, after_index, deadline).await })
            .await
    }

    /// Like [`Store::txn_with`], but for many concurrent callers with one transaction each. The transaction may wait a
    /// few milliseconds for earlier ones, and is then proposed in a batch with all that arrived in the meantime.
    ///
    /// # Errors
    /// Returns the same errors as [`Store::txn`].
    pub async fn txn_batched(
        &self,
        txn: Txn,
        durability: Durability,
        deadline: Duration,
    ) -> Result<Committed, StoreError> {
        let (command, after_index) = self.encode(txn, durability)?;
        let proposal = Proposal {
            command,
            after_index,
            deadline: clock::deadline(deadline),
        };
        let began = clock::now();
        let outcome = self.inner.proposals.submit(proposal).await;
        if outcome.is_ok() {
            self.inner.proposal_durations.record(clock::since(began));
        } else {
            self.inner.failed_proposals.fetch_add(1, Ordering::Relaxed);
        }
        outcome
    }

    /// Encodes a transaction as a command, and returns it with the log index after which it is proposed.
    fn encode(&self, txn: Txn, durability: Durability) -> Result<(bytes::Bytes, u64), StoreError> {
        let core = &self.inner.core;
        let after_index = core.applied_index();
        let command = records::encode(&Command::new(
            txn,
            durability,
            after_index,
            core.config.environment.now_unix_ms(),
        ));
        if command.len() > TXN_BYTES_MAX {
            return Err(StoreError::RequestTooLarge {
                size_bytes: command.len(),
                limit_bytes: TXN_BYTES_MAX,
            });
        }
        Ok((command.into(), after_index))
    }

    /// Returns the current local snapshot, which may be stale.
    pub fn view(&self) -> View {
        self.inner.core.shared.view()
    }

    /// Returns a snapshot that contains every write that any member acknowledged before the call (read index).
    ///
    /// # Errors
    /// Returns [`StoreError::Unavailable`] if no leader confirmed the read in time, or [`StoreError::Closed`].
    pub async fn linearizable_view(&self, deadline: Duration) -> Result<View, StoreError> {
        #[cfg(feature = "planted")]
        if crate::planted::is_planted(crate::planted::Bug::SkipReadIndex) {
            return Ok(self.view());
        }
        let (deadline, (reply_sender, index)) = (clock::deadline(deadline), oneshot::channel());
        // Send from the caller's thread, so that reads that arrive while a read index request is in flight do not wake
        // the Raft thread.
        self.inner
            .reads
            .send(ReadRequest {
                deadline,
                reply: reply_sender,
            })
            .await
            .map_err(|_gone| StoreError::Closed)?;
        let index = index.await.map_err(|_gone| StoreError::Closed)?;
        match async { self.view_at_index(index?, deadline).await }.await {
            Err(StoreError::OutcomeUnknown) => {
                Err(StoreError::Unavailable("no leader confirmed the read in time".into()))
            }
            other => other,
        }
    }

    /// Returns a snapshot that contains the entry at `index`.
    async fn view_at_index(&self, index: u64, deadline: Instant) -> Result<View, StoreError> {
        if self.inner.core.applied_index() < index {
            let core = Arc::clone(&self.inner.core);
            self.run(async move { core.wait_applied(index, deadline).await })
                .await?;
        }
        Ok(self.view())
    }

    /// Returns the leader's term and snapshot without contacting any peer, or `None` if this member does not consider
    /// itself the leader. The snapshot contains every write acknowledged before the call **if the member is still the
    /// leader**. A transaction that commits with [`crate::Guard::Term`] proves that.
    pub async fn leader_view(&self, deadline: Duration) -> Option<(Term, View)> {
        let (term, index) = self.inner.core.presumed_index()?;
        Some((term, self.view_at_index(index, clock::deadline(deadline)).await.ok()?))
    }

    /// Checks that this member can serve requests: it has been up to date at least once, has not stopped, has free disk
    /// space, and the group has a quorum. Contacts no peer after the first success.
    ///
    /// # Errors
    /// Returns [`StoreError::Unavailable`] with the missing members if there is no quorum, [`StoreError::ReadOnly`], or
    /// [`StoreError::Closed`].
    pub async fn ready(&self, deadline: Duration) -> Result<(), StoreError> {
        let core = &self.inner.core;
        if let Some(reason) = core.disk_full.lock().clone().or_else(|| core.read_only.lock().clone()) {
            return Err(StoreError::ReadOnly(reason));
        }
        if let Some(reason) = core.no_quorum.borrow().clone() {
            return Err(StoreError::Unavailable(reason));
        }
        if core.closing.is_cancelled() {
            return Err(StoreError::Closed);
        }
        if core.faults().is_paused() {
            return Err(StoreError::Unavailable(PAUSED.into()));
        }
        if !self.inner.has_caught_up_once.load(Ordering::Relaxed) {
            self.linearizable_view(deadline).await?;
            self.inner.has_caught_up_once.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Waits until `revision` is applied, and returns a snapshot of at least that revision.
    ///
    /// # Errors
    /// Returns [`StoreError::TooLarge`] if this member does not apply the revision in time, or [`StoreError::Closed`].
    pub async fn view_at_least(&self, revision: Revision, deadline: Duration) -> Result<View, StoreError> {
        let view = self.view();
        if view.revision() >= revision {
            return Ok(view);
        }
        let core = Arc::clone(&self.inner.core);
        let deadline = clock::deadline(deadline);
        self.run(async move {
            let mut applied = core.shared.applied();
            let waiting = tokio::time::timeout_at(
                deadline.into(),
                applied.wait_for(|applied| applied.revision >= revision),
            );
            let waited = tokio::select! {
                waited = waiting => waited.map(|applied| applied.is_ok()),
                () = core.closing.cancelled() => Ok(false),
            };
            match waited {
                Ok(true) => Ok(core.shared.view()),
                Ok(false) => Err(StoreError::Closed),
                Err(_elapsed) => Err(StoreError::TooLarge {
                    asked: revision,
                    current: core.shared.view().revision(),
                }),
            }
        })
        .await
    }

    /// Reads from the history the records under `prefix` as they were at `revision`, in key order.
    ///
    /// # Errors
    /// Returns [`StoreError::Compacted`] if the revision was compacted, [`StoreError::TooLarge`] if this member has not
    /// applied it yet, or [`StoreError::Closed`].
    pub async fn range_at(&self, prefix: &[u8], revision: Revision) -> Result<Vec<Arc<Record>>, StoreError> {
        let core = Arc::clone(&self.inner.core);
        let prefix = prefix.to_vec();
        let environment = core.config.environment.clone();
        let reading = move || read_at::range_at(&core.shared, &prefix, revision);
        environment
            .blocking_on(&self.inner.handle, reading)
            .await
            .unwrap_or(Err(StoreError::Closed))
    }

    /// Returns a reader for this member's history, which has the changes of every view taken before the call. This call
    /// blocks on the disk.
    ///
    /// # Errors
    /// Returns [`StoreError::ReadOnly`] if the disk fails, or [`StoreError::Closed`].
    pub fn history(&self) -> Result<HistoryReader, StoreError> {
        let core = &self.inner.core;
        HistoryReader::new(&core.shared, core.config.history_retention)
    }

    /// Watches for changes under `prefix` after the revision `after` (exclusive).
    ///
    /// # Errors
    /// Returns [`WatchError::Compacted`] if the history does not reach back that far, or [`WatchError::Closed`].
    #[expect(
        clippy::unused_async,
        reason = "the signature is async so that starting a watch is allowed to wait"
    )]
    pub async fn watch(&self, prefix: &[u8], after: Revision) -> Result<Watcher, WatchError> {
        Watcher::new(
            Arc::clone(&self.inner.core.shared),
            self.inner.handle.clone(),
            prefix,
            after,
        )
    }

    /// Returns whether a past revision is neither compacted nor lost.
    pub fn is_in_history(&self, revision: Revision) -> bool {
        self.inner.core.shared.oldest_resumable_after(revision).is_none()
    }

    /// Returns the latest revision from which a watch returns the same changes as from `after`. `term` is the argument
    /// of [`Watcher::with_term`], if any. A watch that has missed nothing can often resume there even though `after`
    /// is compacted.
    pub fn unchanged_upto(&self, prefix: &[u8], term: Option<&[u8]>, after: Revision) -> Revision {
        self.inner.core.shared.hub().unchanged_upto(prefix, term, after)
    }

    /// Returns whether a lagging slow watcher ([`Watcher::that_may_be_slow`]) would currently have to wait for other
    /// watchers before it can read history.
    pub fn lets_slow_watchers_wait(&self) -> bool {
        self.inner.core.shared.hub().is_history_budget_exhausted()
    }

    /// Returns a receiver for leadership changes.
    pub fn leadership(&self) -> tokio::sync::watch::Receiver<Leadership> {
        self.inner.core.leadership.clone()
    }

    /// Adds a member as a learner, or updates the addresses of a known one. Returns when that is committed; a member
    /// whose role is [`MemberRole::Voter`] is promoted by the leader as soon as it has caught up, which
    /// [`Store::status`] shows.
    ///
    /// # Errors
    /// Returns [`StoreError::Unavailable`] if the change is refused or no leader completes it in time, or
    /// [`StoreError::Closed`].
    pub async fn add_member(&self, member: Member, deadline: Duration) -> Result<(), StoreError> {
        self.change_members(Request::AddMember(member), deadline).await
    }

    /// Removes a member. The removal is refused if the group would lose its quorum.
    ///
    /// # Errors
    /// Returns the same errors as [`Store::add_member`].
    pub async fn remove_member(&self, id: NodeId, deadline: Duration) -> Result<(), StoreError> {
        self.change_members(Request::RemoveMember(id), deadline).await
    }

    /// Transfers leadership to the member `to`, or to the most up-to-date other member if `None`. Returns once another
    /// member is the leader.
    ///
    /// # Errors
    /// Returns [`StoreError::Unavailable`] if no member is ready to take over or the chosen one did not, or
    /// [`StoreError::Closed`].
    #[inline(never)]
    pub fn transfer_leadership(&self, to: Option<NodeId>) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            let core = Arc::clone(&self.inner.core);
            let deadline = clock::deadline(TIMEOUT);
            self.run(async move { core.transfer_leadership(to, deadline).await })
                .await
        })
    }

    /// Transfers leadership from this member to the most up-to-date other member, and becomes a follower.
    ///
    /// # Errors
    /// Returns [`StoreError::Unavailable`] if this member is not the leader or no member took over.
    pub async fn step_down(&self) -> Result<(), StoreError> {
        let core = &self.inner.core;
        let leader = core.leadership.borrow().leader;
        if leader != Some(core.config.node_id) {
            return Err(StoreError::Unavailable("this member is not the leader".into()));
        }
        self.transfer_leadership(None).await
    }

    /// Starts an election with this member as the candidate, even if the leader is healthy, and returns immediately.
    /// The higher term makes the current leader step down. Any member may win.
    ///
    /// # Errors
    /// Returns [`StoreError::Unavailable`] if this member is already the leader or is not a voter, or
    /// [`StoreError::Closed`].
    #[inline(never)]
    pub fn campaign(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            let core = Arc::clone(&self.inner.core);
            self.run(async move {
                let (metrics, own_id) = (core.metrics(), core.config.node_id);
                if metrics.current_leader == Some(own_id) {
                    return Err(StoreError::Unavailable("this member is already the leader".into()));
                }
                if !metrics
                    .membership_config
                    .membership()
                    .voter_ids()
                    .any(|id| id == own_id)
                {
                    return Err(StoreError::Unavailable("this member is not a voter".into()));
                }
                if core.faults().is_paused() {
                    return Err(StoreError::Unavailable(PAUSED.into()));
                }
                core.raft()
                    .trigger()
                    .elect(false)
                    .await
                    .map_err(|_stopped| StoreError::Closed)
            })
            .await
        })
    }

    /// Returns a stream of this member's Raft events that starts with the current state and ends when the store closes.
    /// A slow reader loses the oldest events and is notified of how many.
    pub fn raft_events(&self) -> RaftEventStream {
        let _runtime_guard = self.inner.handle.enter();
        changes::subscribe(Arc::clone(&self.inner.core))
    }

    /// Returns the experiments that are active on this member.
    pub fn experiments(&self) -> Experiments {
        self.inner.core.experiments()
    }

    /// Injects a fault on this member. The fault expires automatically. `by` names the user who requested it.
    ///
    /// # Errors
    /// Returns [`ExperimentError::Invalid`] with all validation errors, [`ExperimentError::TooMany`] if too many faults
    /// are active, or [`StoreError::Closed`].
    pub async fn begin_fault(&self, fault: Fault, by: &str) -> Result<Fault, ExperimentError> {
        let (core, by) = (Arc::clone(&self.inner.core), by.to_owned());
        self.run(async move { Ok(core.begin_fault(fault, &by)) }).await?
    }

    /// Clears a fault before it expires.
    ///
    /// # Errors
    /// Returns [`ExperimentError::NotFound`] if there is no such fault, for example because it has expired.
    pub fn end_fault(&self, id: u64, by: &str) -> Result<Fault, ExperimentError> {
        self.inner.core.end_fault(id, by)
    }

    /// Clears all faults on this member and returns them.
    pub fn end_faults(&self, by: &str) -> Vec<Fault> {
        self.inner.core.end_faults(by)
    }

    /// Overrides this member's timers temporarily. The configured timers are restored automatically. If the change
    /// requires restarting Raft, a leader transfers leadership first, and in-flight requests are retried as after an
    /// election.
    ///
    /// # Errors
    /// Returns [`ExperimentError::Invalid`] with all validation errors, [`StoreError::ReadOnly`] if Raft has stopped,
    /// or [`StoreError::Closed`].
    #[inline(never)]
    pub fn change_timers<'a>(
        &'a self,
        change: TimersChange,
        by: &'a str,
    ) -> BoxFuture<'a, Result<TimersInForce, ExperimentError>> {
        Box::pin(async move {
            let (core, by) = (Arc::clone(&self.inner.core), by.to_owned());
            self.run(async move { Ok(core.change_timers(change, &by).await) })
                .await?
        })
    }

    /// Takes a consistent backup of the state while the members keep running. If there is a quorum, the backup contains
    /// every previously acknowledged write. `attachment` is stored unchanged in the header.
    ///
    /// # Errors
    /// Returns [`StoreError::ReadOnly`] if the disk fails, [`StoreError::Unavailable`] if the member has no state yet,
    /// or [`StoreError::Closed`].
    #[inline(never)]
    pub fn backup(&self, attachment: bytes::Bytes) -> BoxFuture<'_, Result<Backup, StoreError>> {
        Box::pin(async move {
            let complete = self.linearizable_view(BACKUP_TIMEOUT).await.is_ok();
            let core = Arc::clone(&self.inner.core);
            self.run(async move {
                let metadata = BackupMetadata {
                    cluster_id: core.config.cluster_id.clone(),
                    node_id: core.config.node_id,
                    time_unix_ms: core.config.environment.now_unix_ms(),
                    complete,
                    attachment,
                };
                let db = core.shared.db().map_err(|_closed| StoreError::Closed)?;
                if db.flush_needs_reserve() {
                    return Err(StoreError::ReadOnly(
                        disk_space::check_free_space(&core)
                            .unwrap_or_else(|| "the disk is full; free up disk space".into()),
                    ));
                }
                let snapshots_dir = core.config.data_dir.join("snapshots");
                let result = core
                    .config
                    .environment
                    .blocking(move || Backup::take(&db, &snapshots_dir, metadata))
                    .await;
                result.flatten().map_err(|error| match error.kind() {
                    std::io::ErrorKind::NotFound => StoreError::Unavailable(error.to_string()),
                    _ => StoreError::ReadOnly(error.to_string()),
                })
            })
            .await
        })
    }

    /// Returns the format that [`Store::require_format`] has made the group require, as far as this member knows.
    pub fn required_format(&self) -> Option<u8> {
        self.inner.core.shared.db().ok()?.required_format()
    }

    /// Permanently excludes the releases that do not read the format `version`. Their members are refused in the
    /// handshake, and they can open neither a member's directory nor a backup. Call this only once every member reads
    /// the format.
    ///
    /// # Errors
    /// Returns the same errors as [`Store::txn`].
    #[inline(never)]
    pub fn require_format(&self, version: u8, deadline: Duration) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            if self.required_format() >= Some(version) {
                return Ok(());
            }
            // The command changes nothing. Its version stops an older member that is connected or replays the log.
            let command = records::encode_as(version, &Command::Compact { upto: 0 });
            let (core, deadline) = (Arc::clone(&self.inner.core), clock::deadline(deadline));
            self.run(async move { core.propose(command.into(), 0, deadline).await.map(drop) })
                .await
        })
    }

    /// Compacts the history of all members up to and including `upto`, regardless of its age.
    ///
    /// # Errors
    /// Returns the same errors as [`Store::txn`]. A part of the history may then have been compacted.
    #[inline(never)]
    pub fn compact_history(&self, upto: Revision) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.run(erase::compact_history(Arc::clone(&self.inner.core), upto)))
    }

    /// Removes from this member's directory every file that may contain a version that was compacted before the call:
    /// the tables of the state, the snapshot and the log. The member keeps serving meanwhile.
    ///
    /// # Errors
    /// Returns [`StoreError::ReadOnly`] if the disk fails or lacks space for a second copy of the state, and the same
    /// errors as [`Store::txn`]. The call can be repeated.
    #[inline(never)]
    pub fn erase_compacted(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.run(erase::erase_compacted(Arc::clone(&self.inner.core))))
    }

    /// Returns the state of this member and its view of the group.
    pub fn status(&self) -> Status {
        status::status(&self.inner.core)
    }

    /// Returns this member's measurements for monitoring.
    pub fn statistics(&self) -> Statistics {
        let core = &self.inner.core;
        Statistics {
            log_syncs: core.syncs.read(),
            proposals: self.inner.proposal_durations.read(),
            failed_proposals: self.inner.failed_proposals.load(Ordering::Relaxed),
            log_appended_bytes: core.appended_bytes.load(Ordering::Relaxed),
            disk_free_bytes: core.config.environment.free_bytes(&core.config.data_dir).ok(),
        }
    }

    /// Returns the shortest of the last three syncs of the log. It is long only if the disk is persistently slow.
    pub fn recent_log_sync(&self) -> Duration {
        self.inner.core.syncs.shortest_recent()
    }

    /// On the leader, returns the voters that recently responded to its heartbeats, including itself. On other members
    /// the set is empty, because only the leader is in contact with all members.
    pub fn responsive_voters(&self) -> std::collections::BTreeSet<NodeId> {
        members::live_voters(&self.inner.core)
    }

    /// Waits until Raft has stopped on this member and restarting the process would help, then returns the reason. A
    /// restart would not help while the disk is full.
    pub async fn stopped(&self) -> String {
        let core = &self.inner.core;
        let mut leadership = core.leadership.clone();
        while leadership.changed().await.is_ok() {}
        let Some(reason) = core.read_only.lock().clone() else {
            return std::future::pending().await;
        };
        disk_space::wait_for_free_space(core).await;
        reason
    }

    /// Flushes and closes the store. Watches end, and later requests fail with [`StoreError::Closed`].
    #[inline(never)]
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let core = Arc::clone(&self.inner.core);
            let databases: Vec<_> = std::mem::take(&mut *self.inner.databases_closed.lock());
            let closing = self.inner.handle.spawn(async move {
                core.closing.cancel();
                // Wait for any replacement of the Raft core that is in progress.
                let _lifecycle_guard = core.raft_core.lifecycle_lock.lock().await;
                if let Err(error) = core.raft().shutdown().await {
                    tracing::warn!(%error, "Raft did not shut down cleanly");
                }
                if let Ok(db) = core.shared.db() {
                    // On a full disk, RocksDB would block until there is free space.
                    let flushing = async {
                        if disk_space::check_free_space(&core).is_some() {
                            Ok(())
                        } else {
                            flush(&core, db).await
                        }
                    };
                    match tokio::time::timeout(TIMEOUT, flushing).await {
                        Ok(Ok(())) => {}
                        Ok(Err(error)) => {
                            tracing::warn!(%error, "Could not flush the state; it will be replayed from the log")
                        }
                        Err(_elapsed) => {
                            tracing::warn!("Could not flush the state in time; it will be replayed from the log")
                        }
                    }
                }
                core.shared.close();
                core.peers.close();
                for closed in databases {
                    if tokio::time::timeout(TIMEOUT, closed).await.is_err() {
                        tracing::warn!("A database is still in use after closing");
                    }
                }
            });
            // The task fails only if the runtime has already shut down.
            drop(closing.await);
            drop(self.inner.runtime.lock().take());
        })
    }

    #[inline(never)]
    fn change_members(&self, request: Request, deadline: Duration) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            let core = Arc::clone(&self.inner.core);
            let deadline = clock::deadline(deadline);
            self.run(async move { core.change_members(request, deadline).await })
                .await
        })
    }

    /// Runs `future` on the store's own runtime, which owns the timers and connections, regardless of the caller's
    /// runtime.
    async fn run<T: Send + 'static>(
        &self,
        future: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        self.inner.handle.spawn(future).await.unwrap_or(Err(StoreError::Closed))
    }

    /// Returns the store's internals, for tests.
    #[cfg(test)]
    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.inner.core
    }
}

async fn flush(core: &Core, db: Arc<StateDb>) -> std::io::Result<()> {
    core.config.environment.blocking(move || db.flush()).await?
}

#[cfg(test)]
mod tests;
