//! The adapter between openraft and the pure logic in [`crate::state::apply`]. It decodes committed entries and passes
//! the resulting writes to `state/`, which may defer them. It then publishes the result: first to the view, then to the
//! watchers, then to the client that proposed it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{Stream, StreamExt as _};
use openraft::OptionalSend;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use parking_lot::RwLock;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::command::{Command, Outcome, Revision};
use crate::raft_types::{self, Entry, EntryPayload, LogId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::records::{self, StateMeta, StoredMembershipRecord};
use crate::runtime::environment::{Environment, Observation};
use crate::state::apply::{self, Decision, Position, State, Write};
use crate::state::db::{CompactedHistory, StagedWrites, StateDb, Urgency};
use crate::state::hub::{Event, Hub};
use crate::state::revision_gaps;
use crate::state::shared::{Applied, Shared};
use crate::state::snapshot::{Snapshot, SnapshotBuilder, SnapshotFiles};
use crate::types::Committed;

/// The maximum number of entries, and of bytes of changes, that are published and acknowledged as one batch.
const BATCH_ENTRIES_MAX: usize = 512;
const BATCH_BYTES_MAX: usize = 2 << 20;

/// openraft's state machine.
pub(crate) struct StateMachine {
    shared: Arc<Shared>,
    state: State,
    meta: StateMeta,
    /// Holds built, received and incoming snapshots.
    snapshots_dir: PathBuf,
    snapshot: Arc<parking_lot::Mutex<Option<Snapshot>>>,
    /// The applied index known to openraft's core, once the core runs. A snapshot must not be ahead of it.
    core_applied: watch::Receiver<Option<u64>>,
    /// Sends the state machine back to its owner when openraft drops it.
    return_to_owner: Option<oneshot::Sender<Self>>,
}

impl Drop for StateMachine {
    fn drop(&mut self) {
        let Some(lender) = self.return_to_owner.take() else {
            return;
        };
        let returned = Self {
            shared: Arc::clone(&self.shared),
            state: std::mem::take(&mut self.state),
            meta: std::mem::take(&mut self.meta),
            snapshots_dir: self.snapshots_dir.clone(),
            snapshot: Arc::clone(&self.snapshot),
            core_applied: self.core_applied.clone(),
            return_to_owner: None,
        };
        // The receiver is gone if the store is closing.
        lender.send(returned).ok();
    }
}

/// The results that are collected until the next commit.
#[derive(Default)]
struct Batch {
    writes: StagedWrites,
    events: Vec<Arc<Event>>,
    responses: Vec<(ApplyResponder<TypeConfig>, Outcome)>,
    entries: usize,
    /// Whether the batch starts with a revision gap. A watcher's position may be inside that gap.
    starts_with_gap: bool,
}

impl StateMachine {
    /// Creates the state machine from an open `state/` database.
    ///
    /// # Errors
    /// Fails if the database holds corrupt entries.
    #[cfg(test)]
    pub(crate) fn new(
        db: StateDb,
        snapshots_dir: PathBuf,
        core_applied: watch::Receiver<Option<u64>>,
    ) -> io::Result<Self> {
        let loaded = db.load()?;
        Ok(Self::with_loaded(
            db,
            loaded,
            snapshots_dir,
            Environment::default(),
            core_applied,
        ))
    }

    /// Creates the state machine from an open `state/` database and the state already loaded from it.
    pub(crate) fn with_loaded(
        db: StateDb,
        (state, meta): (State, StateMeta),
        snapshots_dir: PathBuf,
        environment: Environment,
        core_applied: watch::Receiver<Option<u64>>,
    ) -> Self {
        let applied = Applied {
            index: meta.applied.map_or(0, |id| id.index),
            revision: meta.revision,
        };
        let shared = Shared {
            db: RwLock::new(Some(Arc::new(db))),
            view: RwLock::new(state.view.clone()),
            hub: Hub::new(meta.revision),
            compacted: AtomicU64::new(meta.compacted),
            forgotten_index: AtomicU64::new(meta.forgotten_index),
            history_bytes: AtomicU64::new(meta.history_bytes),
            removed: RwLock::new(state.removed.clone()),
            gaps: RwLock::new(state.gaps.clone()),
            applied: watch::Sender::new(applied),
            environment,
            closing: CancellationToken::new(),
        };
        shared.observe_published();
        Self {
            shared: Arc::new(shared),
            state,
            meta,
            snapshots_dir,
            snapshot: Arc::default(),
            core_applied,
            return_to_owner: None,
        }
    }

    /// Returns the state machine to pass to openraft, and a receiver that yields it back, with its latest state, when
    /// openraft drops it.
    pub(crate) fn lend(mut self) -> (Self, oneshot::Receiver<Self>) {
        let (lender, returned) = oneshot::channel();
        self.return_to_owner = Some(lender);
        (self, returned)
    }

    /// Returns the state that is shared with readers.
    pub(crate) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    async fn apply_entry(&mut self, db: &Arc<StateDb>, batch: &mut Batch, entry: Entry) -> io::Result<Outcome> {
        let at = Position {
            term: **entry.log_id.committed_leader_id(),
            index: entry.log_id.index(),
        };
        let command = match &entry.payload {
            EntryPayload::Normal(payload) => {
                let command = records::decode_shared::<Command>(&payload.0)?;
                db.require_format_of(&payload.0);
                Some(command)
            }
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };
        let compacts_upto = match &command {
            Some(Command::Compact { upto }) => Some(self.meta.revision.min(*upto)),
            Some(Command::Skip { .. }) => Some(self.meta.revision),
            _ => None,
        };
        if compacts_upto.is_some_and(|upto| !db.has_written(upto)) {
            // The history to compact must be readable first. The deletions are then written atomically with this
            // entry's position.
            self.commit(db, std::mem::take(batch)).await?;
            self.shared.write_pending(db).await?;
        }
        self.insert_revision_gap(db, batch, at).await?;
        let events_before = batch.events.len();
        let mut applied_txn = None;
        if let EntryPayload::Membership(membership) = &entry.payload {
            self.change_membership(
                batch,
                StoredMembershipRecord {
                    log_id: Some(entry.log_id.into()),
                    membership: membership.into(),
                },
            );
        }
        let outcome = match command {
            None => Outcome::Nothing,
            Some(
                Command::Txn {
                    txn,
                    after_index,
                    time_unix_ms,
                }
                | Command::Volatile {
                    txn,
                    after_index,
                    time_unix_ms,
                },
            ) => {
                let decision = apply::decide(&self.state, at, &txn, after_index);
                for write in State::writes(&decision, at, &txn.cause, time_unix_ms) {
                    if let Write::PutHistory(change) = &write {
                        self.meta.history_bytes += change.size_bytes();
                    }
                    batch.writes.stage(write);
                }
                self.apply_decision(batch, &decision, at);
                applied_txn = Some(txn);
                decision.outcome
            }
            Some(Command::Compact { upto }) => {
                self.compact(db, batch, upto)?;
                Outcome::Nothing
            }
            Some(Command::Skip { revisions }) => {
                self.compact(db, batch, self.meta.revision)?;
                self.skip(revisions);
                Outcome::Nothing
            }
        };
        self.meta.applied = Some(entry.log_id.into());
        batch.entries += 1;
        self.shared.environment.observe(|| Observation::Applied {
            term: at.term,
            index: at.index,
            command: raft_types::command(&entry),
            revision: self.meta.revision,
            volatile: Command::is_volatile(raft_types::command(&entry)),
            voters: matches!(entry.payload, EntryPayload::Membership(_))
                .then_some(self.meta.membership.membership.voters.as_slice()),
            txn: applied_txn.as_ref(),
            outcome: committed(&outcome),
            events: batch.events.get(events_before..).unwrap_or_default(),
        });
        Ok(outcome)
    }

    /// Applies a membership change and permanently records the members that it removes.
    fn change_membership(&mut self, batch: &mut Batch, next: StoredMembershipRecord) {
        let removed_ids = self
            .meta
            .membership
            .membership
            .members
            .keys()
            .filter(|id| !next.membership.members.contains_key(id));
        let before = self.state.removed.len();
        self.state.removed.extend(removed_ids);
        if self.state.removed.len() > before {
            batch.writes.stage_removed_members(&self.state.removed);
            self.shared.removed.write().clone_from(&self.state.removed);
        }
        self.meta.membership = next;
    }

    fn apply_decision(&mut self, batch: &mut Batch, decision: &Decision, at: Position) {
        batch.events.extend(decision.events());
        if let Some(index) = self.state.apply_decision(decision, at) {
            batch.writes.stage(Write::DeleteOutcome { index });
        }
        self.meta.revision = self.state.view.revision();
        self.meta.forgotten_index = self.state.outcomes.forgotten_index();
    }

    fn compact(&mut self, db: &StateDb, batch: &mut Batch, upto: Revision) -> io::Result<()> {
        let upto = upto.min(self.meta.revision);
        if upto <= self.meta.compacted {
            return Ok(());
        }
        let CompactedHistory {
            changes,
            head_entries: head_entry_keys,
        } = db.compacted_history(self.meta.compacted, upto)?;
        let compacted_bytes: u64 = changes.iter().map(|change| change.size_bytes).sum();
        self.meta.history_bytes = self.meta.history_bytes.saturating_sub(compacted_bytes);
        self.meta.compacted = upto;
        self.state.compacted = upto;
        // Publish this before deleting the entries: a reader checks it after reading, to detect that entries were
        // missing.
        self.shared.compacted.store(upto, Ordering::Release);
        batch.writes.stage_removed_history(apply::compaction(&changes));
        batch.writes.stage_removed_heads(head_entry_keys);
        self.state.gaps.compact(upto);
        batch.writes.stage_gaps(&self.state.gaps);
        self.shared.gaps.write().clone_from(&self.state.gaps);
        Ok(())
    }

    /// If this entry is the first of its term, skips the revisions that earlier leaders may have assigned to
    /// transactions lost in a power failure.
    async fn insert_revision_gap(&mut self, db: &Arc<StateDb>, batch: &mut Batch, at: Position) -> io::Result<()> {
        #[cfg(feature = "planted")]
        if crate::planted::is_planted(crate::planted::Bug::LeaveNoGap) {
            return Ok(());
        }
        let revision = self.meta.revision;
        let last_term = self.meta.applied.map(|applied| applied.term);
        let Some(upto) = revision_gaps::revision_after(revision, last_term, at.term) else {
            return Ok(());
        };
        // Commit the earlier entries first: they belong to the revisions before the gap.
        self.commit(db, std::mem::take(batch)).await?;
        self.state.gaps.add(revision, upto);
        batch.writes.stage_gaps(&self.state.gaps);
        self.shared.gaps.write().clone_from(&self.state.gaps);
        self.state.view.set_revision(upto);
        self.meta.revision = upto;
        batch.starts_with_gap = true;
        Ok(())
    }

    /// Advances the revision by `revisions` and marks everything before it as compacted, so that it cannot be watched.
    fn skip(&mut self, revisions: u64) {
        self.meta.revision = self.meta.revision.saturating_add(revisions);
        self.meta.compacted = self.meta.revision;
        self.state.compacted = self.meta.revision;
        self.state.view.set_revision(self.meta.revision);
        self.shared.compacted.store(self.meta.revision, Ordering::Release);
        self.shared.hub.skip_to(self.meta.revision);
    }

    /// Queues the batch for writing, waiting if too many writes are pending, and then publishes it.
    async fn commit(&self, db: &Arc<StateDb>, batch: Batch) -> io::Result<()> {
        match db.write_later(batch.writes, &self.meta, batch.entries)? {
            Urgency::None => {}
            Urgency::Due => db.schedule_write(),
            Urgency::Now => self.shared.write_pending_inline(db).await?,
            Urgency::Full => self.shared.write_pending(db).await?,
        }
        *self.shared.view.write() = self.state.view.clone();
        let applied = Applied {
            index: self.meta.applied.map_or(0, |id| id.index),
            revision: self.meta.revision,
        };
        self.shared
            .forgotten_index
            .store(self.meta.forgotten_index, Ordering::Release);
        self.shared
            .history_bytes
            .store(self.meta.history_bytes, Ordering::Release);
        self.shared.applied.send_replace(applied);
        self.shared.observe_published();
        self.shared.hub.publish(&batch.events, self.meta.revision);
        self.shared.hub.follow_compaction(self.meta.compacted);
        if batch.starts_with_gap {
            self.shared.hub.wake_all();
        }
        for (responder, outcome) in batch.responses {
            responder.send(outcome);
        }
        Ok(())
    }
}

fn committed(outcome: &Outcome) -> Option<Committed> {
    match outcome {
        Outcome::At(revision) => Some(Committed::At(*revision)),
        Outcome::Refused(refusal) => Some(Committed::Refused(refusal.clone())),
        Outcome::Forgotten | Outcome::Nothing => None,
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFiles;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((
            self.meta.applied.map(Into::into),
            self.meta.membership.clone().into_stored()?,
        ))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let db = self.shared.db()?;
        let mut batch = Batch::default();
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let outcome = self.apply_entry(&db, &mut batch, entry).await?;
            if let Some(responder) = responder {
                batch.responses.push((responder, outcome));
            }
            if batch.entries >= BATCH_ENTRIES_MAX || batch.writes.size_bytes() >= BATCH_BYTES_MAX {
                self.commit(&db, std::mem::take(&mut batch)).await?;
            }
        }
        if batch.entries > 0 {
            self.commit(&db, batch).await?;
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        // A failed snapshot stops Raft, so postpone an optional one until there is enough disk space.
        if !force && self.shared.db().is_ok_and(|db| db.flush_needs_reserve()) {
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder::new(
            Arc::clone(&self.shared),
            self.snapshots_dir.clone(),
            Arc::clone(&self.snapshot),
            self.core_applied.clone(),
        )
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFiles) -> io::Result<()> {
        let (old, snapshots_dir) = (self.shared.db()?, self.snapshots_dir.clone());
        let installing = move || -> io::Result<_> {
            let db = old.replace_by(&snapshot.copy_for_install(&snapshots_dir)?)?;
            let loaded = db.load()?;
            Ok((db, loaded))
        };
        let (db, (state, loaded)) = self.shared.environment.blocking(installing).await??;
        if loaded.applied.map(LogId::from) != meta.last_log_id {
            let message = format!(
                "the snapshot holds {:?} instead of {:?}",
                loaded.applied, meta.last_log_id
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        (self.state, self.meta) = (state, loaded);
        // This comes first, because a reader checks it after a read to learn whether the history was complete.
        self.shared.compacted.store(self.meta.compacted, Ordering::Release);
        *self.shared.db.write() = Some(Arc::new(db));
        self.shared
            .forgotten_index
            .store(self.meta.forgotten_index, Ordering::Release);
        self.shared
            .history_bytes
            .store(self.meta.history_bytes, Ordering::Release);
        self.shared.removed.write().clone_from(&self.state.removed);
        self.shared.gaps.write().clone_from(&self.state.gaps);
        *self.shared.view.write() = self.state.view.clone();
        self.shared.hub.skip_to(self.meta.revision);
        let applied = Applied {
            index: self.meta.applied.map_or(0, |id| id.index),
            revision: self.meta.revision,
        };
        self.shared.applied.send_replace(applied);
        self.shared.observe_published();
        // openraft requires the installed snapshot to become the current one.
        let mut builder = self.get_snapshot_builder().await;
        builder.build_without_waiting().await?;
        tracing::info!(
            raft_index = applied.index,
            revision = applied.revision,
            "Installed a snapshot"
        );
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshot.lock().clone())
    }
}

#[cfg(test)]
mod tests;
