//! Restores a backup as a new single-member cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::backup::{self, BackupError, BackupHeader};
use crate::command::{Cause, Command, Durability, Op, Txn, TxnId};
pub use crate::deprecated::restore::*;
use crate::log::LogStore;
use crate::records::{
    self, EntryRecord, LogIdRecord, LogOwner, MemberRecord, MembershipRecord, PayloadRecord, StoredMembershipRecord,
};
use crate::runtime::environment::Environment;
use crate::state::db::{StagedWrites, StateDb};
use crate::state::view::View;

/// The minimum number of revisions that a cluster skips when it resumes from an earlier state. Revisions that were assigned
/// after that state are never reused, unless there were more than this many.
pub const REVISIONS_SKIPPED: u64 = 1_000_000_000;
/// The maximum number of operations of [`restore_with`] in one log entry.
const OPS_PER_ENTRY: usize = 1000;

/// Restores a backup into `store_dir` as a cluster with the ID `cluster_id`. Its only member is the one that the backup
/// was taken from. All objects keep their revisions, at least [`REVISIONS_SKIPPED`] revisions are skipped, and
/// watches from earlier revisions must restart.
///
/// `change` sees the restored records and returns operations. The new cluster applies them in order before any other
/// transaction.
///
/// # Errors
/// Returns a [`BackupError`] if the backup is unusable, `store_dir` is not empty, or a disk operation fails. No partial
/// store is left in `store_dir`. An error of `change` is reported as [`BackupError::Damaged`].
pub fn restore_with(
    path: &Path,
    store_dir: &Path,
    cluster_id: &str,
    progress: &mut dyn FnMut(u64, u64),
    change: &mut dyn FnMut(&View) -> Result<Vec<Op>, String>,
) -> Result<BackupHeader, BackupError> {
    let file_error = |path: &Path| {
        let path = path.to_owned();
        move |source: io::Error| BackupError::File { path, source }
    };
    if fs::read_dir(store_dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(BackupError::Occupied(store_dir.to_owned()));
    }
    let staging_path = staging_dir(store_dir);
    if staging_path.exists() {
        fs::remove_dir_all(&staging_path).map_err(file_error(&staging_path))?;
    }
    let state_dir = staging_path.join("state");
    let generation = state_dir.join("000001");
    fs::create_dir_all(&generation).map_err(file_error(&generation))?;
    let restored = backup::read(path, Some(&generation), progress).and_then(|header| {
        let damaged = |reason: String| BackupError::Damaged {
            path: path.to_owned(),
            reason,
        };
        let state = StateDb::open_current(&state_dir, None).map_err(|error| damaged(error.to_string()))?;
        let (last, view) = bootstrap_state(&state, &header).map_err(|error| damaged(error.to_string()))?;
        let entries = first_entries(last, &change(&view).map_err(damaged)?, header.time_unix_ms);
        let log = LogStore::open(&staging_path.join("log"), &Environment::default(), None).map_err(|error| {
            BackupError::File {
                path: staging_path.clone(),
                source: io::Error::other(error.to_string()),
            }
        })?;
        let owner = LogOwner {
            cluster_id: cluster_id.to_owned(),
            node_id: header.node_id,
        };
        log.bootstrap(&owner, Some(last), &entries)
            .map_err(file_error(&staging_path))?;
        Ok(header)
    });
    let finished = restored.and_then(|header| {
        if store_dir.exists() {
            fs::remove_dir(store_dir).map_err(file_error(store_dir))?;
        }
        fs::rename(&staging_path, store_dir).map_err(file_error(store_dir))?;
        let parent = store_dir
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        fs::File::open(parent)
            .and_then(|parent| parent.sync_all())
            .map_err(file_error(parent))?;
        Ok(header)
    });
    if finished.is_err() && staging_path.exists() {
        fs::remove_dir_all(&staging_path).map_err(file_error(&staging_path))?;
    }
    finished
}

/// Returns the log entries after `last` with which the restored cluster starts.
fn first_entries(last: LogIdRecord, ops: &[Op], time_unix_ms: i64) -> Vec<EntryRecord> {
    let log_id = |before: usize| LogIdRecord {
        term: last.term + 1,
        index: last.index + 1 + before as u64,
    };
    let mut entries = Vec::new();
    for ops in ops.chunks(OPS_PER_ENTRY) {
        let txn = Txn {
            id: TxnId::random(),
            guards: Vec::new(),
            ops: ops.to_vec(),
            cause: Cause::default(),
        };
        let command = records::encode(&Command::new(txn, Durability::Disk, last.index, time_unix_ms));
        entries.push(EntryRecord {
            log_id: log_id(entries.len()),
            payload: PayloadRecord::Command(command.into()),
        });
    }
    entries.push(skip_revisions_entry(log_id(entries.len())));
    entries
}

fn staging_dir(store_dir: &Path) -> PathBuf {
    let mut name = store_dir.as_os_str().to_owned();
    name.push(".restoring");
    name.into()
}

/// Rewrites the state's membership to a single member, and returns the state's log position and records.
fn bootstrap_state(state: &StateDb, header: &BackupHeader) -> io::Result<(LogIdRecord, View)> {
    let (loaded, mut meta) = state.load()?;
    let position = LogIdRecord {
        term: header.term,
        index: header.index,
    };
    if meta.applied != Some(position) || meta.revision != header.revision {
        return Err(io::Error::other(format!(
            "it contains revision {} instead of {}",
            meta.revision, header.revision
        )));
    }
    let mut removed: BTreeSet<_> = loaded.removed;
    removed.extend(
        meta.membership
            .membership
            .members
            .keys()
            .filter(|id| **id != header.node_id),
    );
    let only_member = MemberRecord {
        peer_address: String::new(),
        api_address: String::new(),
        wants_vote: true,
    };
    let membership = MembershipRecord {
        voters: vec![BTreeSet::from([header.node_id])],
        members: BTreeMap::from([(header.node_id, only_member)]),
    };
    meta.membership = StoredMembershipRecord {
        log_id: Some(position),
        membership,
    };
    let mut writes = StagedWrites::default();
    writes.stage_removed_members(&removed);
    state.write(&writes, &meta)?;
    state.flush()?;
    Ok((position, loaded.view))
}

/// Returns how many revisions a restore or recovery at this time skips. The number grows by a million each second, which
/// is faster than a cluster writes, so two clusters that resume from the same state never share a revision.
fn revisions_to_skip(now_unix_ms: i64) -> u64 {
    const START_OF_2026_UNIX_MS: i64 = 1_767_225_600_000;
    let elapsed_ms = u64::try_from(now_unix_ms.saturating_sub(START_OF_2026_UNIX_MS)).unwrap_or(0);
    REVISIONS_SKIPPED + elapsed_ms * 1000
}

/// Returns the entry that skips all revisions that may already have been assigned.
pub(crate) fn skip_revisions_entry(log_id: LogIdRecord) -> EntryRecord {
    let command = records::encode(&Command::Skip {
        revisions: revisions_to_skip(Environment::default().now_unix_ms()),
    });
    EntryRecord {
        log_id,
        payload: PayloadRecord::Command(command.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_restore_of_a_backup_starts_beyond_the_revisions_of_the_first() {
        let (first_ms, minute_ms) = (1_800_000_000_000, 60_000);
        let used_in_a_minute = 60 * 100_000 + 20 * crate::state::revision_gaps::GAP;
        assert!(revisions_to_skip(first_ms + minute_ms) > revisions_to_skip(first_ms) + used_in_a_minute);
        assert_eq!(revisions_to_skip(0), REVISIONS_SKIPPED, "a machine without a clock");
    }
}
