//! `log/`: the Raft log. The entries are in a [`journal`]; the vote, the owner and other metadata are in a small
//! RocksDB database.
//!
//! One thread syncs both, once for everything that was queued during the previous sync (group commit). An append is
//! acknowledged, and a vote returned, only after that. `docs/decisions/journal.md` explains why the entries are not in
//! RocksDB too.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::OptionalSend;
use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use rocksdb::{ColumnFamily, DB};
use tokio::sync::Notify;

use crate::command::{Command, Durability};
use crate::damage::{load_failure, open_failure};
use crate::events::Event;
use crate::keys;
#[cfg(feature = "planted")]
use crate::planted;
use crate::raft_types::{self, Entry, EntryPayload, LogId, TypeConfig, Vote};
use crate::records::{self, EntryRecord, LogOwner, RunRecord, VoteRecord};
use crate::runtime::environment::{Environment, Observation};
use crate::state::revision_gaps::UNSYNCED_VOLATILE_MAX;
use crate::statistics::DurationRecorder;
use crate::types::OpenError;

mod bootstrap;
mod chunk;
mod contents;
mod frame;
mod identity;
mod journal;
mod legacy;
pub(crate) mod log_purge;
pub(crate) mod log_size;
mod output;
mod queue;
mod run;
mod sync;
mod tail;
#[cfg(test)]
mod tests;

pub(crate) use frame::Frame;
use journal::Journal;
use queue::Wakeup;
pub(crate) use run::LogHandle;
use sync::{Files, SyncRequest, Syncer};
use tail::Tail;

/// The approximate number of bytes of entries that are read at once for applying.
const READ_BYTES_MAX: usize = 1 << 20;
/// The approximate number of bytes of entries in one message. The entries are copied into the message, encrypted and
/// passed to the kernel, and should stay in the CPU core's own cache throughout.
pub(crate) const MESSAGE_BYTES_MAX: usize = 128 << 10;
/// How many entries `entries_stream` reads at once.
const STREAM_ENTRIES: u64 = 512;

/// The log of one member. Cheap to clone; all clones share the same log.
#[derive(Clone)]
pub(crate) struct LogStore {
    inner: Arc<Inner>,
}

struct Inner {
    tail: Mutex<Tail>,
    /// The number of volatile entries since the last append that was synced to disk.
    unsynced_volatile_count: AtomicU64,
    appended_bytes: Arc<AtomicU64>,
    /// Notified after each append.
    append_signal: Arc<Notify>,
    syncs: Arc<DurationRecorder>,
    syncer: Syncer,
    /// The ID of the member that owns the log, or 0 until it is known.
    own_id: AtomicU64,
    environment: Environment,
    files: Arc<Files>,
    path: PathBuf,
    /// The record of this run, once the run has started.
    run: Mutex<Option<RunRecord>>,
    /// Signals on drop, after all the fields above have been closed.
    _closed: Option<crate::runtime::drop_signal::DropSignal>,
}

impl LogStore {
    /// Opens or creates the log in `path`.
    ///
    /// # Errors
    /// Returns an error that says what to do if the directory is locked, not writable or corrupt.
    pub(crate) fn open(
        path: &Path,
        environment: &Environment,
        closed: Option<crate::runtime::drop_signal::DropSignal>,
    ) -> Result<Self, OpenError> {
        let failed = |reason: String| OpenError {
            path: path.to_owned(),
            reason,
        };
        let files = legacy::open(path, environment.simulation().is_none()).map_err(failed)?;
        files.journal.use_reserve(Arc::clone(environment.reserve()));
        let files = Arc::new(files);
        bootstrap::finish(&files).map_err(|error| failed(load_failure(&error)))?;
        let tail = load_tail(&files).map_err(|error| failed(load_failure(&error)))?;
        let syncs = Arc::default();
        let syncer = Syncer::start(&files, path, environment, &syncs)
            .map_err(|error| failed(format!("cannot start the log sync thread: {error}")))?;
        let inner = Inner {
            tail: Mutex::new(tail),
            unsynced_volatile_count: AtomicU64::new(0),
            appended_bytes: Arc::default(),
            append_signal: Arc::default(),
            syncs,
            syncer,
            own_id: AtomicU64::new(0),
            environment: environment.clone(),
            files,
            path: path.to_owned(),
            run: Mutex::default(),
            _closed: closed,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Records `owner` as the owner of a new log, or checks that it owns an existing one.
    ///
    /// # Errors
    /// Returns an error if the log belongs to another member or cluster, or if disk I/O fails.
    pub(crate) fn claim(&self, owner: &LogOwner) -> Result<(), OpenError> {
        let failed = |reason: String| OpenError {
            path: self.inner.path.clone(),
            reason,
        };
        let inner = &self.inner;
        inner.own_id.store(owner.node_id, Ordering::Relaxed);
        let Some(stored_owner) = self.owner().map_err(|error| failed(load_failure(&error)))? else {
            inner
                .put_meta(keys::LOG_OWNER, &records::encode_layout(owner))
                .map_err(|error| failed(error.to_string()))?;
            return inner.db().flush_wal(true).map_err(|error| failed(open_failure(&error)));
        };
        if stored_owner == *owner {
            return Ok(());
        }
        Err(failed(format!(
            "it belongs to member {} of cluster {:?}, but this is member {} of cluster {:?}; use the right directory, or an empty one",
            stored_owner.node_id, stored_owner.cluster_id, owner.node_id, owner.cluster_id
        )))
    }

    /// Returns whether no entry has been purged yet.
    pub(crate) fn is_complete(&self) -> bool {
        self.inner.tail.lock().purged.is_none()
    }

    /// Returns the counter of bytes appended since the process started, which decides when to take a snapshot.
    pub(crate) fn appended_bytes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.inner.appended_bytes)
    }

    /// Returns the signal that wakes one waiter after an append.
    pub(crate) fn append_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.inner.append_signal)
    }

    /// Returns the counter of log syncs, for tests and metrics.
    pub(crate) fn syncs(&self) -> Arc<DurationRecorder> {
        Arc::clone(&self.inner.syncs)
    }
}

impl Inner {
    /// Returns the durability for an append of `count` entries, raised to `Disk` if more than [`UNSYNCED_VOLATILE_MAX`]
    /// entries would otherwise be unsynced.
    fn bound_volatile(&self, durability: Durability, count: usize) -> Durability {
        let waiting = self.unsynced_volatile_count.load(Ordering::Relaxed) + count as u64;
        let durability = if waiting > UNSYNCED_VOLATILE_MAX {
            Durability::Disk
        } else {
            durability
        };
        self.unsynced_volatile_count.store(
            if durability == Durability::Disk { 0 } else { waiting },
            Ordering::Relaxed,
        );
        durability
    }

    /// Returns whether this member is the leader according to its own vote.
    fn is_leader(&self, tail: &Tail) -> bool {
        let own_id = self.own_id.load(Ordering::Relaxed);
        tail.vote
            .as_ref()
            .map(VoteRecord::from)
            .is_some_and(|vote| vote.committed && vote.voted_for == own_id)
    }

    fn db(&self) -> &DB {
        &self.files.db
    }

    fn journal(&self) -> &Journal {
        &self.files.journal
    }

    fn meta(&self) -> &ColumnFamily {
        self.files.meta()
    }

    fn error(&self, error: rocksdb::Error) -> io::Error {
        io::Error::other(format!("{}: {}", self.path.display(), error.into_string()))
    }

    fn put_meta(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.db()
            .put_cf(self.meta(), key, value)
            .map_err(|error| self.error(error))
    }

    fn meta_record<T: serde::de::DeserializeOwned>(&self, key: &[u8]) -> io::Result<Option<T>> {
        self.files.record(key)
    }

    /// Returns the stored entries in `start..end`, up to about `bytes_max` bytes. The first entry is returned whatever
    /// its size.
    fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        if start >= end {
            return Ok(Vec::new());
        }
        if let Some(entries) = self.tail.lock().read(start, end, bytes_max) {
            return Ok(entries);
        }
        let entries = self.journal().read(start, end, bytes_max)?;
        entries.into_iter().map(EntryRecord::into_entry).collect()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.syncer.stop();
        self.end_run();
        // A clean shutdown also syncs the data that no caller waited for: volatile entries and the commit index.
        let closed = self
            .journal()
            .close()
            .and_then(|()| self.db().flush_wal(true).map_err(|error| self.error(error)));
        if let Err(error) = closed {
            tracing::warn!(path = %self.path.display(), %error, "Could not flush the log");
        }
    }
}

fn load_tail(files: &Files) -> io::Result<Tail> {
    let vote = files.record::<VoteRecord>(keys::LOG_VOTE)?;
    let [last, purged, _] = files.journal.positions();
    Ok(Tail::new(
        last.map(LogId::from),
        purged.map(LogId::from),
        vote.map(Vote::from),
    ))
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = bounds(&range);
        self.inner.read(start, end, usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.inner.tail.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.inner.read(start, end, MESSAGE_BYTES_MAX)
    }

    /// Streams entries for applying, which is the only use of this method.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl futures::Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        let inner = Arc::clone(&self.inner);
        let chunks = futures::stream::unfold(Some(start), move |next| {
            let inner = Arc::clone(&inner);
            async move {
                let start = next.filter(|start| *start < end)?;
                match inner.read(start, end.min(start.saturating_add(STREAM_ENTRIES)), READ_BYTES_MAX) {
                    Ok(entries) => {
                        let last = entries.last().map(|entry| entry.log_id.index());
                        if let Some(last) = last {
                            inner.tail.lock().mark_read_by_apply(last);
                        }
                        let next = last.map(|last| last + 1);
                        Some((entries.into_iter().map(Ok).collect::<Vec<_>>(), next))
                    }
                    Err(error) => Some((vec![Err(error)], None)),
                }
            }
        });
        futures::StreamExt::flat_map(chunks, futures::stream::iter)
    }
}

/// Returns the durability that these entries need: `Memory` if all are volatile transactions, otherwise `Disk`.
fn durability(entries: &[Entry]) -> Durability {
    let volatile =
        |entry: &Entry| matches!(&entry.payload, EntryPayload::Normal(payload) if Command::is_volatile(&payload.0));
    if entries.iter().all(volatile) {
        Durability::Memory
    } else {
        Durability::Disk
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let tail = self.inner.tail.lock();
        Ok(LogState {
            last_purged_log_id: tail.purged,
            last_log_id: tail.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        #[cfg(feature = "planted")]
        if planted::is_planted(planted::Bug::VoteTwice) {
            // The planted bug: the vote is kept only in memory, so a restart loses it.
            let VoteRecord {
                term,
                voted_for,
                committed,
            } = VoteRecord::from(vote);
            self.inner.environment.observe(|| Observation::Voted {
                term,
                voted_for,
                committed,
            });
            self.inner.tail.lock().vote = Some(*vote);
            return Ok(());
        }
        // Only the member that creates a cluster has an entry before its first vote. That entry must reach the disk
        // first: with a vote and no entry, openraft refuses to initialize again, and the member is not a voter.
        let is_initializing = {
            let tail = self.inner.tail.lock();
            tail.vote.is_none() && tail.last.is_some()
        };
        if is_initializing {
            self.sync_all().await?;
        }
        self.inner
            .put_meta(keys::LOG_VOTE, &records::encode(&VoteRecord::from(vote)))?;
        self.sync_all().await?;
        let VoteRecord {
            term,
            voted_for,
            committed,
        } = VoteRecord::from(vote);
        self.inner.environment.observe(|| Observation::Voted {
            term,
            voted_for,
            committed,
        });
        self.inner.tail.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        // The frame is written with the next append.
        self.inner
            .journal()
            .append(&Frame::Committed(committed.into()))
            .map(|_bytes| ())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let [_, _, committed] = self.inner.journal().positions();
        Ok(committed.map(LogId::from))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let durability = self.inner.bound_volatile(durability(&entries), entries.len());
        for entry in &entries {
            let bytes = self.inner.journal().append(&Frame::Entry(EntryRecord::from(entry)))?;
            self.inner.appended_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        self.inner.append_signal.notify_one();
        let wakeup = {
            let mut tail = self.inner.tail.lock();
            // On the leader, defer the wake-up so that the entries are sent to the followers first. Their syncs take as
            // long as the leader's.
            let when = if self.inner.is_leader(&tail) {
                Wakeup::Deferred
            } else {
                Wakeup::Now
            };
            for entry in entries {
                self.inner.environment.observe(|| Observation::Appended {
                    previous_term: tail.last.map(|last| **last.committed_leader_id()),
                    term: **entry.log_id.committed_leader_id(),
                    index: entry.index(),
                    command: raft_types::command(&entry),
                });
                tail.push(entry);
            }
            when
        };
        self.inner.syncer.request(
            SyncRequest::Append {
                flushed: callback,
                durability,
            },
            wakeup,
        )
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.index() + 1);
        let mut tail = self.inner.tail.lock();
        if let Some(end) = tail.last.map(|end| end.index()).filter(|end| *end >= from) {
            self.inner.journal().append(&Frame::Truncated {
                last: last.map(Into::into),
            })?;
            let term = tail.vote.map_or(0, |vote| vote.leader_id.term);
            self.inner.environment.emit(term, || Event::Truncate {
                kept: from.saturating_sub(1),
                last: end,
            });
        }
        tail.truncate(last);
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.inner.journal().append(&Frame::Purged(log_id.into()))?;
        self.inner.tail.lock().purge(log_id);
        Ok(())
    }
}
