//! `state/`: the applied state, in a RocksDB database without a WAL. Writes lost in a crash are recovered by replaying
//! the Raft log, which is purged only up to the position that a checkpoint of this database has flushed.
//!
//! The database is in a numbered directory, and the file `current` names it, so that installing a snapshot replaces it
//! atomically.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use rocksdb::{ColumnFamily, DB, WriteBatch, WriteOptions};

use crate::columns::StateColumn;
use crate::command::Revision;
use crate::damage::{check_generation, corruption_message, load_failure, open_failure};
use crate::records::{self, StateMeta};
use crate::runtime::drop_signal::DropSignal;
use crate::runtime::environment::Environment;
use crate::runtime::task;
use crate::types::OpenError;
use crate::{disk, keys};

mod heads;
mod history;
mod legacy;
mod load;
mod pending;
pub(crate) mod reclaim;
mod row;
mod rows;
#[cfg(test)]
mod tests;

pub(crate) use heads::{CompactedHistory, CompactionRange};
pub(crate) use history::EventQuery;
use pending::PendingWrites;
pub(crate) use pending::Urgency;
pub(crate) use rows::StagedWrites;

/// Extra capacity in a write batch for its header and the key of the log position.
const BATCH_OVERHEAD_BYTES: usize = 64;
/// How long a reader waits for a RocksDB write stall to end, which happens after a flush, and the delay between
/// attempts.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const READ_RETRY_DELAY: Duration = Duration::from_millis(2);
/// Values of at least this size are stored in blob files, which the SST files refer to.
const LARGE_VALUE_BYTES: u64 = 4 << 10;
/// The memtable size at which a column family is flushed. The other column families are flushed with it.
const FLUSH_BYTES: usize = 16 << 20;
/// The size of each column family's block cache. Objects are served from memory, and a watcher that lags reads the
/// history once and in order, so RocksDB's default of 32 MiB would only fill up with blocks that are never read again.
const BLOCK_CACHE_BYTES: usize = 1 << 20;
/// The disk space that a flush or a checkpoint needs in addition to the data.
const FLUSH_OVERHEAD_BYTES: u64 = 2 << 20;
/// The total memtable size of all column families, including memtables that are being flushed. Doubling it raised the
/// throughput of large puts by 8%, which is not worth the memory.
const MEMORY_BYTES: usize = 2 * FLUSH_BYTES;
/// The arena block size of the memtables. A block counts as fully used, and all column families except the history hold
/// little data. With RocksDB's default of 1 MiB, three empty column families and a running flush would trigger another
/// flush at only 5 MiB, which creates as many files as a full one.
const ARENA_BLOCK_BYTES: usize = 32 << 10;
/// The number of level-0 files that triggers a RocksDB compaction. RocksDB slows writes at three times this number and
/// stops them at four times.
const LEVEL_ZERO_COMPACTION_TRIGGER: i32 = 16;
/// The file that names the directory in use.
const CURRENT: &str = "current";

/// One generation of the applied state.
pub(crate) struct StateDb {
    db: DB,
    path: PathBuf,
    environment: Environment,
    pending: parking_lot::Mutex<PendingWrites>,
    /// The changes up to this revision have been written to RocksDB and are no longer pending.
    written_revision: AtomicU64,
    /// The format version with which the log position is written. Releases that do not read it cannot open the state.
    format: AtomicU8,
    /// Serializes writes, so that pending changes reach RocksDB in order.
    write_lock: parking_lot::Mutex<()>,
    /// Whether a task has been spawned to write the pending changes.
    is_write_scheduled: AtomicBool,
    /// Whether a newer generation has replaced this one.
    obsolete: AtomicBool,
    /// Signals when the last generation is closed.
    closed: parking_lot::Mutex<Option<DropSignal>>,
}

impl StateDb {
    /// Opens the generation that `state_dir/current` names, or creates the first.
    ///
    /// # Errors
    /// Fails if the directory is locked, not writable or corrupt. The error says what to do.
    pub(crate) fn open_current(state_dir: &Path, closed: Option<DropSignal>) -> Result<Self, OpenError> {
        Self::open_current_on(&Environment::default(), state_dir, closed)
    }

    /// Like [`StateDb::open_current`], in an environment that may be simulated.
    ///
    /// # Errors
    /// Returns the same errors as [`StateDb::open_current`].
    pub(crate) fn open_current_on(
        environment: &Environment,
        state_dir: &Path,
        closed: Option<DropSignal>,
    ) -> Result<Self, OpenError> {
        let failed = |error: io::Error| OpenError {
            path: state_dir.to_owned(),
            reason: error.to_string(),
        };
        fs::create_dir_all(state_dir).map_err(failed)?;
        let name = match fs::read_to_string(state_dir.join(CURRENT)) {
            Ok(name) => name.trim().to_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                set_current(state_dir, "000001").map_err(failed)?;
                "000001".to_owned()
            }
            Err(error) => return Err(failed(error)),
        };
        if name.parse::<u64>().is_err() {
            return Err(failed(io::Error::other(corruption_message(&format!(
                "{CURRENT} names {name:?}"
            )))));
        }
        check_generation(state_dir, &name).map_err(failed)?;
        let db = Self::open(environment, &state_dir.join(&name), closed)?;
        // Remove unreferenced generations and partly received snapshots.
        for entry in fs::read_dir(state_dir).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if entry.file_name() != name.as_str() && entry.file_name() != CURRENT {
                let path = entry.path();
                let removed = if path.is_dir() {
                    fs::remove_dir_all(&path)
                } else {
                    fs::remove_file(&path)
                };
                removed.map_err(failed)?;
            }
        }
        Ok(db)
    }

    fn open(environment: &Environment, path: &Path, closed: Option<DropSignal>) -> Result<Self, OpenError> {
        let failed = |reason: String| OpenError {
            path: path.to_owned(),
            reason,
        };
        crate::db_headers::check(path).map_err(failed)?;
        let families = StateColumn::ALL
            .iter()
            .map(|column| column.name())
            .chain(legacy::families(path))
            .map(|name| {
                let mut options = family_options();
                // A simulation is reproducible only if no RocksDB background thread changes the number of files.
                options.set_disable_auto_compactions(environment.simulation().is_some());
                rocksdb::ColumnFamilyDescriptor::new(name, options)
            });
        let mut options = database_options();
        // Flushed data is not read again soon, so it should not evict other data from the page cache.
        let use_direct_io = environment.simulation().is_none() && path.parent().is_some_and(disk::supports_direct_io);
        options.set_use_direct_io_for_flush_and_compaction(use_direct_io);
        let db = DB::open_cf_descriptors(&options, path, families).map_err(|error| failed(open_failure(&error)))?;
        let mut opened = Self {
            db,
            path: path.to_owned(),
            environment: environment.clone(),
            pending: parking_lot::Mutex::default(),
            written_revision: AtomicU64::new(0),
            format: AtomicU8::new(records::LAYOUT),
            write_lock: parking_lot::Mutex::default(),
            is_write_scheduled: AtomicBool::new(false),
            obsolete: AtomicBool::new(false),
            closed: parking_lot::Mutex::new(closed),
        };
        let ready = opened
            .migrate_format_1()
            .and_then(|()| opened.backfill_heads())
            .and_then(|()| opened.meta());
        let meta = ready.map_err(|error| failed(load_failure(&error)))?;
        opened.written_revision = AtomicU64::new(meta.revision);
        Ok(opened)
    }

    /// Sets the signal that fires when the last generation is closed.
    pub(crate) fn set_close_signal(&self, closed: Option<DropSignal>) {
        *self.closed.lock() = closed;
    }

    /// Moves the database in `incoming` into place as the next generation, and opens it.
    ///
    /// # Errors
    /// Returns file system errors, and RocksDB errors with the path.
    pub(crate) fn replace_by(&self, incoming: &Path) -> io::Result<Self> {
        let state_dir = self
            .path
            .parent()
            .ok_or_else(|| io::Error::other("the state directory has no parent"))?;
        let number = self
            .path
            .file_name()
            .and_then(|name| name.to_str()?.parse::<u64>().ok())
            .unwrap_or(0);
        let name = format!("{:06}", number + 1);
        let path = state_dir.join(&name);
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        fs::rename(incoming, &path)?;
        fs::File::open(&path)?.sync_all()?;
        let next = Self::open(&self.environment, &path, self.closed.lock().take())
            .map_err(|error| io::Error::other(error.to_string()))?;
        set_current(state_dir, &name)?;
        self.obsolete.store(true, Ordering::Release);
        Ok(next)
    }

    fn meta(&self) -> io::Result<StateMeta> {
        let bytes = self
            .db
            .get_cf(self.column(StateColumn::Meta), keys::STATE_META)
            .map_err(|error| self.error(error))?;
        let Some(bytes) = bytes else {
            return Ok(StateMeta::default());
        };
        let meta = records::decode(&bytes)?;
        self.require_format_of(&bytes);
        Ok(meta)
    }

    /// Makes the state require the format of `record`, if that is newer than the state's.
    pub(crate) fn require_format_of(&self, record: &[u8]) {
        if let Some(&version) = record.first().filter(|version| **version > records::LAYOUT) {
            self.format.fetch_max(version, Ordering::AcqRel);
        }
    }

    /// Returns the format that the group requires, if it requires one.
    pub(crate) fn required_format(&self) -> Option<u8> {
        Some(self.format.load(Ordering::Acquire)).filter(|version| *version > records::LAYOUT)
    }

    /// Reads the log position of a checkpoint.
    ///
    /// # Errors
    /// Fails if the checkpoint cannot be opened or is corrupt.
    pub(crate) fn meta_of_checkpoint(path: &Path) -> io::Result<StateMeta> {
        crate::db_headers::check(path).map_err(io::Error::other)?;
        let families =
            StateColumn::ALL.map(|column| rocksdb::ColumnFamilyDescriptor::new(column.name(), family_options()));
        let mut options = database_options();
        options.create_if_missing(false);
        let db = DB::open_cf_descriptors_read_only(&options, path, families, false)
            .map_err(|error| io::Error::other(format!("{}: {}", path.display(), error.into_string())))?;
        let checkpoint = Self {
            db,
            path: path.to_owned(),
            environment: Environment::default(),
            pending: parking_lot::Mutex::default(),
            written_revision: AtomicU64::new(0),
            format: AtomicU8::new(records::LAYOUT),
            write_lock: parking_lot::Mutex::default(),
            is_write_scheduled: AtomicBool::new(false),
            obsolete: AtomicBool::new(false),
            closed: parking_lot::Mutex::default(),
        };
        let meta = checkpoint.meta();
        drop(checkpoint);
        // The read-only handle leaves a RocksDB info log behind.
        for entry in fs::read_dir(path)?.flatten() {
            if entry.file_name().to_string_lossy().starts_with("LOG") {
                fs::remove_file(entry.path())?;
            }
        }
        meta
    }

    /// Queues the writes of `entries` log entries together with their log position. They are written before the next
    /// read or by [`StateDb::write_pending`], so readers see them immediately, and they become durable with the next
    /// flush.
    ///
    /// # Errors
    /// Fails if an earlier write has failed permanently.
    pub(crate) fn write_later(&self, writes: StagedWrites, meta: &StateMeta, entries: usize) -> io::Result<Urgency> {
        self.pending.lock().add(writes, meta, entries).map_err(io::Error::other)
    }

    /// Writes the pending changes to RocksDB.
    ///
    /// # Errors
    /// Returns the same errors as [`StateDb::write`]. The changes then remain pending.
    pub(crate) fn write_pending(&self) -> io::Result<()> {
        let _write_guard = self.write_lock.lock();
        // Write without holding the queue's lock, so that more changes can be queued meanwhile.
        let taken = self.pending.lock().take();
        let Some(taken) = taken else { return Ok(()) };
        self.write(&taken.0, &taken.1).inspect_err(|error| {
            let is_final = error.kind() != io::ErrorKind::WouldBlock;
            self.pending.lock().put_back(taken, is_final.then(|| error.to_string()));
        })
    }

    /// Like [`StateDb::write_pending`], but retries for up to `READ_TIMEOUT` while RocksDB stalls writes.
    #[expect(clippy::disallowed_methods, reason = "RocksDB does not signal when a flush finishes")]
    pub(super) fn write_pending_blocking(&self) -> io::Result<()> {
        let deadline = crate::runtime::clock::deadline(READ_TIMEOUT);
        loop {
            match self.write_pending() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && crate::runtime::clock::now() < deadline => {
                    std::thread::sleep(READ_RETRY_DELAY)
                }
                result => return result,
            }
        }
    }

    /// Writes the pending changes on another thread, unless such a write is already scheduled.
    pub(crate) fn schedule_write(self: &Arc<Self>) {
        if self.is_write_scheduled.swap(true, Ordering::AcqRel) {
            return;
        }
        let db = Arc::clone(self);
        task::spawn(async move {
            let environment = db.environment.clone();
            let writing = environment.blocking(move || {
                // Clear the flag before taking the changes, so that a caller that queues more afterwards can schedule
                // another write.
                db.is_write_scheduled.store(false, Ordering::Release);
                // A failed write is retried when more changes arrive. A permanent failure is reported to the next
                // caller that queues changes.
                drop(db.write_pending());
            });
            drop(writing.await);
        });
    }

    /// Writes `writes` together with their log position. They are readable immediately and become durable with the next
    /// flush.
    ///
    /// # Errors
    /// Returns RocksDB errors. `WouldBlock` means that a flush must finish first: nothing was written, and the write
    /// can be retried.
    pub(crate) fn write(&self, writes: &StagedWrites, meta: &StateMeta) -> io::Result<()> {
        let position = records::encode_as(self.format.load(Ordering::Acquire), meta);
        let mut batch = WriteBatch::with_capacity_bytes(writes.size_bytes() + position.len() + BATCH_OVERHEAD_BYTES);
        for staged in writes.iter() {
            match &staged.value {
                Some(value) => batch.put_cf(self.column(staged.column), &staged.key, value),
                None => batch.delete_cf(self.column(staged.column), &staged.key),
            }
        }
        heads::write(writes.heads(), |key, encoded_heads| {
            batch.put_cf(self.column(StateColumn::Heads), key, encoded_heads)
        });
        batch.put_cf(self.column(StateColumn::Meta), keys::STATE_META, position);
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        // Otherwise a write to a full disk would block forever, and the database could not be closed.
        options.set_no_slowdown(true);
        self.db.write_opt(batch, &options).map_err(|error| match error.kind() {
            rocksdb::ErrorKind::Incomplete => io::Error::from(io::ErrorKind::WouldBlock),
            _ => self.error(error),
        })?;
        self.written_revision.store(meta.revision, Ordering::Release);
        Ok(())
    }

    /// Returns whether all changes up to `revision` are in the database and no longer pending.
    pub(crate) fn has_written(&self, revision: Revision) -> bool {
        self.written_revision.load(Ordering::Acquire) >= revision
    }

    /// Makes everything written so far durable.
    ///
    /// # Errors
    /// Returns RocksDB errors.
    pub(crate) fn flush(&self) -> io::Result<()> {
        self.write_pending_blocking()?;
        let families = StateColumn::ALL.map(|column| self.column(column));
        let mut options = rocksdb::FlushOptions::default();
        options.set_wait(true);
        self.flush_with_reserve(|| self.db.flush_cfs_opt(&families.each_ref(), &options))
    }

    /// Returns whether RocksDB will soon flush by itself.
    pub(crate) fn is_near_flush(&self) -> bool {
        self.unflushed_bytes() >= FLUSH_BYTES as u64 / 4 * 3
    }

    /// Returns whether a flush would need space from the disk reserve.
    pub(crate) fn flush_needs_reserve(&self) -> bool {
        self.environment
            .reserve()
            .missing_bytes(self.unflushed_bytes() + FLUSH_OVERHEAD_BYTES)
            > 0
    }

    /// Runs `flush` with space from the disk reserve if necessary: after a failed flush RocksDB takes no more writes.
    fn flush_with_reserve(&self, flush: impl FnOnce() -> Result<(), rocksdb::Error>) -> io::Result<()> {
        self.environment
            .reserve()
            .lend(self.unflushed_bytes() + FLUSH_OVERHEAD_BYTES, flush)
            .map_err(|error| self.error(error))
    }

    fn unflushed_bytes(&self) -> u64 {
        let memtable_bytes = |column| {
            self.db
                .property_int_value_cf(self.column(column), rocksdb::properties::CUR_SIZE_ALL_MEM_TABLES)
                .ok()
                .flatten()
        };
        StateColumn::ALL.into_iter().filter_map(memtable_bytes).sum()
    }

    /// Creates a cheap copy of the flushed state in `path`, using hard links.
    ///
    /// # Errors
    /// Returns RocksDB errors.
    pub(crate) fn checkpoint(&self, path: &Path) -> io::Result<()> {
        self.write_pending_blocking()?;
        let checkpoint = rocksdb::checkpoint::Checkpoint::new(&self.db).map_err(|error| self.error(error))?;
        self.flush_with_reserve(|| checkpoint.create_checkpoint(path))
    }

    fn column(&self, column: StateColumn) -> &ColumnFamily {
        self.db
            .cf_handle(column.name())
            .expect("every column family was opened")
    }

    fn error(&self, error: rocksdb::Error) -> io::Error {
        io::Error::other(format!("{}: {}", self.path.display(), error.into_string()))
    }
}

impl Drop for StateDb {
    fn drop(&mut self) {
        // The files can be removed before RocksDB closes them: when it closes a database without a WAL, it writes only
        // its info log.
        if self.obsolete.load(Ordering::Acquire) {
            self.db.cancel_all_background_work(true);
            if let Err(error) = fs::remove_dir_all(&self.path) {
                tracing::warn!(path = %self.path.display(), %error, "Could not remove the replaced state database");
            }
        }
    }
}

fn database_options() -> rocksdb::Options {
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_atomic_flush(true);
    options.set_db_write_buffer_size(MEMORY_BYTES);
    options.set_manifest_preallocation_size(crate::disk::MANIFEST_PREALLOCATION_BYTES);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    options.set_stats_dump_period_sec(0);
    options.set_max_open_files(256);
    // A flush must not fill the disk's I/O queue ahead of the Raft log's next sync.
    options.set_bytes_per_sync(1 << 20);
    options
}

fn family_options() -> rocksdb::Options {
    let mut options = rocksdb::Options::default();
    let mut tables = crate::storage::table_format::table_options();
    tables.set_block_cache(&rocksdb::Cache::new_lru_cache(BLOCK_CACHE_BYTES));
    options.set_block_based_table_factory(&tables);
    options.set_write_buffer_size(FLUSH_BYTES);
    options.set_arena_block_size(ARENA_BLOCK_BYTES);
    options.set_compression_type(rocksdb::DBCompressionType::Lz4);
    // Deleted entries are scattered among the live ones, so each RocksDB compaction rewrites most of the data. Compact
    // rarely, and keep large values out of it.
    options.set_level_zero_file_num_compaction_trigger(LEVEL_ZERO_COMPACTION_TRIGGER);
    options.set_level_zero_slowdown_writes_trigger(3 * LEVEL_ZERO_COMPACTION_TRIGGER);
    options.set_level_zero_stop_writes_trigger(4 * LEVEL_ZERO_COMPACTION_TRIGGER);
    options.set_enable_blob_files(true);
    options.set_min_blob_size(LARGE_VALUE_BYTES);
    options.set_blob_file_size(64 << 20);
    options.set_blob_compression_type(rocksdb::DBCompressionType::Lz4);
    options.set_enable_blob_gc(true);
    options.set_blob_compaction_readahead_size(1 << 20);
    options
}

/// Atomically and durably records which generation is in use.
fn set_current(state_dir: &Path, name: &str) -> io::Result<()> {
    let temporary = state_dir.join("current.new");
    let mut file = fs::File::create(&temporary)?;
    file.write_all(name.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temporary, state_dir.join(CURRENT))?;
    fs::File::open(state_dir)?.sync_all()
}
