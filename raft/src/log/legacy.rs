//! Opens a log's files and migrates a log in format 1, in which RocksDB also held the entries.

use std::path::Path;
use std::{fs, io};

use rocksdb::{ColumnFamily, DB, Direction, IteratorMode, WriteBatch};
use serde::de::DeserializeOwned;

use super::frame::Frame;
use super::journal::Journal;
use super::sync::Files;
use crate::columns::LogColumn;
use crate::damage::{load_failure, open_failure};
use crate::keys;
use crate::records::{self, EntryRecord, LogIdRecord, LogOwner};

/// The column family that held the entries in format 1.
const ENTRIES: &str = "entries";
/// The journal's subdirectory within the log's directory.
const JOURNAL: &str = "entries";

/// Opens or creates the log in `path`. Entries in format 1 are migrated to the journal.
///
/// # Errors
/// Returns a message that says what to do if the directory is locked, not writable or corrupt.
pub(super) fn open(path: &Path, preallocates: bool) -> Result<Files, String> {
    crate::db_headers::check(path)?;
    let options = options();
    let is_new = !path.join("CURRENT").exists();
    let on_disk = if is_new {
        Vec::new()
    } else {
        DB::list_cf(&options, path).map_err(|error| open_failure(&error))?
    };
    let is_legacy = on_disk.iter().any(|family| family == ENTRIES);
    let families = std::iter::once(LogColumn::Meta.name()).chain(is_legacy.then_some(ENTRIES));
    let families = families.map(|name| rocksdb::ColumnFamilyDescriptor::new(name, family_options()));
    let db = DB::open_cf_descriptors(&options, path, families).map_err(|error| open_failure(&error))?;
    open_journal(db, &path.join(JOURNAL), preallocates).map_err(|error| load_failure(&error))
}

fn family_options() -> rocksdb::Options {
    let mut options = rocksdb::Options::default();
    options.set_block_based_table_factory(&crate::storage::table_format::table_options());
    options
}

fn options() -> rocksdb::Options {
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_manual_wal_flush(true);
    // A crash can leave a partial write at the very end. Anything else is corruption.
    options.set_wal_recovery_mode(rocksdb::DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_max_total_wal_size(1 << 20);
    options.set_db_write_buffer_size(1 << 20);
    options.set_manifest_preallocation_size(crate::disk::MANIFEST_PREALLOCATION_BYTES);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    options.set_stats_dump_period_sec(0);
    options.set_max_open_files(64);
    options
}

fn open_journal(mut db: DB, directory: &Path, preallocates: bool) -> io::Result<Files> {
    if is_in_journal(&db)? {
        if !directory.exists() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{} is missing", directory.display()),
            ));
        }
    } else {
        // Any existing files are left over from an interrupted migration.
        if directory.exists() {
            fs::remove_dir_all(directory)?;
        }
        fs::create_dir(directory)?;
        move_to_journal(&db, &Journal::open(directory, preallocates)?)?;
    }
    if db.cf_handle(ENTRIES).is_some() {
        db.drop_cf(ENTRIES).map_err(io::Error::other)?;
    }
    let journal = Journal::open(directory, preallocates)?;
    Ok(Files { journal, db })
}

fn meta(db: &DB) -> &ColumnFamily {
    db.cf_handle(LogColumn::Meta.name())
        .expect("the meta column family is opened with the database")
}

fn is_in_journal(db: &DB) -> io::Result<bool> {
    Ok(db
        .get_cf(meta(db), keys::LOG_JOURNAL)
        .map_err(io::Error::other)?
        .is_some())
}

/// Moves the entries from the database to the journal, and records that the migration is complete.
fn move_to_journal(db: &DB, journal: &Journal) -> io::Result<()> {
    if let Some(entries) = db.cf_handle(ENTRIES) {
        let purged = read_meta_record::<LogIdRecord>(db, keys::LOG_PURGED)?;
        if let Some(purged) = purged {
            journal.append(&Frame::Purged(purged))?;
        }
        let from = keys::index(purged.map_or(0, |purged| purged.index + 1));
        for key_value in db.iterator_cf(entries, IteratorMode::From(&from, Direction::Forward)) {
            let (_, value) = key_value.map_err(io::Error::other)?;
            journal.append(&Frame::Entry(records::decode::<EntryRecord>(&value)?))?;
        }
        if let Some(committed) = read_meta_record::<LogIdRecord>(db, keys::LOG_COMMITTED)? {
            journal.append(&Frame::Committed(committed))?;
        }
        journal.write(true)?;
    }
    let mut batch = WriteBatch::default();
    batch.put_cf(meta(db), keys::LOG_JOURNAL, records::encode(&()));
    // Store the owner with the new format number, so that an older version does not mistake this for an empty log.
    if let Some(owner) = read_meta_record::<LogOwner>(db, keys::LOG_OWNER)? {
        batch.put_cf(meta(db), keys::LOG_OWNER, records::encode_layout(&owner));
    }
    db.write(batch)
        .and_then(|()| db.flush_wal(true))
        .map_err(io::Error::other)
}

fn read_meta_record<T: DeserializeOwned>(db: &DB, key: &[u8]) -> io::Result<Option<T>> {
    let bytes = db.get_cf(meta(db), key).map_err(io::Error::other)?;
    bytes.map(|bytes| records::decode(&bytes)).transpose()
}
