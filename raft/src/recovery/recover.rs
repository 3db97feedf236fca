//! Uses one surviving member to recover a cluster that has permanently lost its quorum. Stop that member before calling
//! these functions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use crate::command::{Command, NodeId, Revision};
use crate::damage::load_failure;
pub use crate::deprecated::recover::*;
use crate::log::LogStore;
use crate::records::{self, EntryRecord, LogIdRecord, LogOwner, MembershipRecord, PayloadRecord};
use crate::restore::skip_revisions_entry;
use crate::runtime::environment::Environment;
use crate::state::db::StateDb;
use crate::types::OpenError;

/// A summary of the surviving member's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// The ID of the member's cluster.
    pub cluster_id: String,
    pub node_id: NodeId,
    /// The term and index of the member's last log entry.
    pub last: (u64, u64),
    /// The revision of the member's state, excluding unapplied entries.
    pub revision: Revision,
    /// The number of log entries that are not applied yet. They are kept, because a quorum may have acknowledged them.
    pub unapplied: u64,
    /// The time of the last change that the member has.
    pub last_change_unix_ms: Option<i64>,
    /// The other members and their addresses. They must never be started again.
    pub lost: BTreeMap<NodeId, String>,
}

struct Opened {
    log: LogStore,
    survivor: Survivor,
    membership: MembershipRecord,
}

/// Reports what a recovery would keep, without changing anything.
///
/// # Errors
/// Fails if another process is using the store, if it contains no member, or if it is corrupt.
pub fn inspect(store_dir: &Path) -> Result<Survivor, OpenError> {
    open(store_dir).map(|opened| opened.survivor)
}

/// Makes the member in `store_dir` the only member of its cluster and changes the cluster ID to `cluster_id`, so that
/// the lost members can no longer connect. The whole log is kept. The revision counter jumps ahead by
/// [`crate::restore::REVISIONS_SKIPPED`], so that no revision number is reused.
///
/// # Errors
/// Returns the errors of [`inspect`] and disk errors. Nothing is changed on failure.
pub fn recover(store_dir: &Path, cluster_id: &str) -> Result<Survivor, OpenError> {
    let Opened {
        log,
        survivor,
        mut membership,
    } = open(store_dir)?;
    let id = survivor.node_id;
    membership.members.retain(|member, _| *member == id);
    membership.voters = vec![BTreeSet::from([id])];
    let (term, last_index) = (log.newest_term() + 1, survivor.last.1);
    let single_member_entry = EntryRecord {
        log_id: LogIdRecord {
            term,
            index: last_index + 1,
        },
        payload: PayloadRecord::Membership(membership),
    };
    let owner = LogOwner {
        cluster_id: cluster_id.to_owned(),
        node_id: id,
    };
    log.bootstrap(
        &owner,
        None,
        &[
            single_member_entry,
            skip_revisions_entry(LogIdRecord {
                term,
                index: last_index + 2,
            }),
        ],
    )
    .map_err(|error| OpenError {
        path: store_dir.to_owned(),
        reason: error.to_string(),
    })?;
    Ok(survivor)
}

fn open(store_dir: &Path) -> Result<Opened, OpenError> {
    let failed = |reason: String| OpenError {
        path: store_dir.to_owned(),
        reason,
    };
    let unreadable = |error: io::Error| failed(load_failure(&error));
    let no_member = || failed("it does not contain a cluster member".to_owned());
    let log_dir = store_dir.join("log");
    if !fs::exists(&log_dir).map_err(|error| failed(error.to_string()))? {
        return Err(no_member());
    }
    let log = LogStore::open(&log_dir, &Environment::default(), None)?;
    let owner = log.owner().map_err(unreadable)?.ok_or_else(no_member)?;
    let state = StateDb::open_current(&store_dir.join("state"), None)?;
    let (loaded, meta) = state.load().map_err(unreadable)?;
    let applied = meta.applied.unwrap_or_default();
    let entries = log
        .entries_after(meta.applied.map(|applied| applied.index))
        .map_err(unreadable)?;
    let mut membership = meta.membership.membership;
    let mut last_change_unix_ms = state.last_change_unix_ms().map_err(unreadable)?;
    for entry in &entries {
        match &entry.payload {
            PayloadRecord::Membership(newer) => membership = newer.clone(),
            PayloadRecord::Command(bytes) => {
                if let Command::Txn { time_unix_ms, .. } | Command::Volatile { time_unix_ms, .. } =
                    records::decode(bytes).map_err(unreadable)?
                {
                    last_change_unix_ms = last_change_unix_ms.max(Some(time_unix_ms));
                }
            }
            PayloadRecord::Blank => {}
        }
    }
    if !membership.members.contains_key(&owner.node_id) || loaded.removed.contains(&owner.node_id) {
        return Err(failed(format!(
            "member {} was removed from its cluster according to its own data",
            owner.node_id
        )));
    }
    let last = entries.last().map_or(applied, |entry| entry.log_id);
    let others = membership.members.iter().filter(|(id, _)| **id != owner.node_id);
    let survivor = Survivor {
        cluster_id: owner.cluster_id,
        node_id: owner.node_id,
        last: (last.term, last.index),
        revision: meta.revision,
        unapplied: entries.len() as u64,
        last_change_unix_ms,
        lost: others.map(|(id, member)| (*id, member.peer_address.clone())).collect(),
    };
    Ok(Opened {
        log,
        survivor,
        membership,
    })
}
