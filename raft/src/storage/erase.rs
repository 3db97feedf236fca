//! Removes old versions from the disk on request. Normally they stay in the history until they expire, and in
//! RocksDB's files, the snapshot and the log until these happen to be replaced.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::command::{Command, Revision};
use crate::core::Core;
use crate::records;
use crate::runtime::clock;
use crate::types::StoreError;

/// The approximate number of changes that one command compacts.
const SLICE_CHANGES: usize = 500;
/// The timeout of one command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the snapshot and the purge of the log may take together.
const PURGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before a snapshot or a purge is requested again. openraft may ignore or postpone both.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// See [`crate::Store::compact_history`].
pub(crate) async fn compact_history(core: Arc<Core>, upto: Revision) -> Result<(), StoreError> {
    let upto = upto.min(core.shared.view().revision());
    while core.shared.compacted() < upto {
        let (db, after) = (core.shared.db().map_err(closed)?, core.shared.compacted());
        let scan = move || db.compaction_range(after, i64::MAX, 0, SLICE_CHANGES);
        let slice = core.config.environment.blocking(scan).await.flatten().map_err(failed)?;
        propose_compaction(&core, if slice.more { slice.upto.min(upto) } else { upto }).await?;
    }
    Ok(())
}

/// See [`crate::Store::erase_compacted`].
pub(crate) async fn erase_compacted(core: Arc<Core>) -> Result<(), StoreError> {
    let db = core.shared.db().map_err(closed)?;
    let rewritten = Arc::downgrade(&db);
    let rewrite = move || db.replace_all_files();
    let outcome = core.config.environment.blocking(rewrite).await;
    outcome.flatten().map_err(failed)?;
    let log = || core.log.open().ok_or(StoreError::Closed);
    let (segment, last_before) = log()?.begin_segment().map_err(failed)?;
    // A snapshot that contains this entry was taken after the rewrite, so it has no links to the old files.
    propose_compaction(&core, 0).await?;
    let (snapshot_index, deadline) = (core.applied_index().max(last_before), clock::deadline(PURGE_TIMEOUT));
    loop {
        // The triggers fail only while Raft is restarting.
        let metrics = core.metrics();
        if metrics.snapshot.is_none_or(|id| id.index() < snapshot_index) {
            drop(core.raft().trigger().snapshot().await);
        } else if metrics.purged.is_none_or(|id| id.index() < last_before) {
            drop(core.raft().trigger().purge_log(last_before).await);
        } else if log()?.has_removed_segments_before(segment).await.map_err(failed)? {
            break;
        }
        if core.closing.is_cancelled() {
            return Err(StoreError::Closed);
        }
        if clock::now() >= deadline {
            return Err(StoreError::Unavailable("the log was not purged in time".into()));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    if !rewritten.ptr_eq(&Arc::downgrade(&core.shared.db().map_err(closed)?)) {
        return Err(StoreError::Unavailable(
            "the state was replaced by the leader's snapshot meanwhile".into(),
        ));
    }
    Ok(())
}

async fn propose_compaction(core: &Arc<Core>, upto: Revision) -> Result<(), StoreError> {
    let command = records::encode(&Command::Compact { upto });
    let deadline = clock::deadline(COMMAND_TIMEOUT);
    core.propose(command.into(), 0, deadline).await.map(drop)
}

fn closed(_error: io::Error) -> StoreError {
    StoreError::Closed
}

fn failed(error: io::Error) -> StoreError {
    StoreError::ReadOnly(error.to_string())
}
