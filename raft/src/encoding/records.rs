//! The records that are written to disk or sent to peers. They are this crate's own structs, prefixed with a version
//! byte, so that an openraft upgrade cannot make a cluster's data unreadable. All conversions to and from openraft's
//! types are in this module.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bincode::Options as _;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::command::{Cause, Key, NodeId, Outcome, Revision, Term, TxnId};
use crate::format::Formats;
use crate::{raft_types, shared_bytes};

/// The first byte of every record.
const VERSION: u8 = Formats::OURS.written;
/// The version of the current directory layout: log entries are in a journal, and the state stores each version of an
/// object once, in its history.
pub(crate) const LAYOUT: u8 = 2;
/// The prefix of the error message for a record with an unsupported format version.
pub(crate) const UNKNOWN_VERSION: &str = "this program cannot read format version";

/// The size limit of a record. A longer one indicates corruption or an attack.
pub(crate) const RECORD_BYTES_MAX: u64 = 64 << 20;

/// Encodes a record, prefixed with the version byte.
pub(crate) fn encode<T: Serialize>(record: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_into(&mut bytes, record);
    bytes
}

/// Like [`encode`], but appends to `bytes`.
pub(crate) fn encode_into<T: Serialize>(bytes: &mut Vec<u8>, record: &T) {
    // Reserve up front, because growing the buffer while writing a large value would copy its contents.
    bytes.reserve(usize::try_from(size_bytes(record)).unwrap_or(0));
    bytes.push(VERSION);
    bincode::DefaultOptions::new()
        .serialize_into(bytes, record)
        .expect("plain structs always serialize into memory");
}

/// Like [`encode`], but with the version [`LAYOUT`], so that a release that does not know this directory layout rejects
/// the record.
pub(crate) fn encode_layout<T: Serialize>(record: &T) -> Vec<u8> {
    encode_as(LAYOUT, record)
}

/// Like [`encode`], but with the given version, so that a release that does not read that version rejects the record.
pub(crate) fn encode_as<T: Serialize>(version: u8, record: &T) -> Vec<u8> {
    let mut bytes = encode(record);
    bytes[0] = version;
    bytes
}

/// Returns the number of bytes that [`encode`] produces for a record.
pub(crate) fn size_bytes<T: Serialize>(record: &T) -> u64 {
    1 + bincode::DefaultOptions::new()
        .serialized_size(record)
        .expect("plain structs have a size")
}

/// Decodes a record made by [`encode`].
///
/// # Errors
/// Returns `Unsupported` for an unknown version, and `InvalidData` for corrupt or trailing bytes.
pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> io::Result<T> {
    bincode::DefaultOptions::new()
        .with_limit(RECORD_BYTES_MAX)
        .deserialize(body(bytes)?)
        .map_err(|error| damaged_record_error(&error))
}

/// Like [`decode`], but does not copy a large value that makes up most of `bytes` (see [`shared_bytes::large_value`]).
///
/// # Errors
/// Returns the same errors as [`decode`].
pub(crate) fn decode_shared<T: DeserializeOwned>(bytes: &Bytes) -> io::Result<T> {
    shared_bytes::with_source(bytes, || decode(bytes))
}

/// Decodes a handshake message from any release. Ignores the version byte and any trailing fields that a newer release
/// added.
///
/// # Errors
/// Returns `InvalidData` for corrupt bytes.
pub(crate) fn decode_handshake<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let (_any_version, body) = bytes.split_first().ok_or_else(empty_record_error)?;
    bincode::DefaultOptions::new()
        .with_limit(RECORD_BYTES_MAX)
        .allow_trailing_bytes()
        .deserialize(body)
        .map_err(|error| damaged_record_error(&error))
}

/// Returns the bytes of a record after its version byte.
///
/// # Errors
/// Returns `Unsupported` for a version that this release cannot read, and `InvalidData` for an empty record.
pub(crate) fn body(bytes: &[u8]) -> io::Result<&[u8]> {
    let Formats { oldest, newest, .. } = Formats::OURS;
    match bytes.split_first() {
        Some((&version, body)) if Formats::OURS.reads(version) => Ok(body),
        Some((&version, _)) => {
            let text = format!(
                "{UNKNOWN_VERSION} {version} (it reads {oldest} to {newest}): use a newer release; the data was not modified"
            );
            Err(io::Error::new(io::ErrorKind::Unsupported, text))
        }
        None => Err(empty_record_error()),
    }
}

fn empty_record_error() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "empty record")
}

fn damaged_record_error(error: &bincode::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("damaged record: {error}"))
}

/// The owner of a log. Prevents a misplaced directory from being used as another member's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogOwner {
    pub(crate) cluster_id: String,
    pub(crate) node_id: NodeId,
}

/// The record of a member's current run, stored with its log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunRecord {
    /// The boot ID of the host.
    pub(crate) boot_id: String,
    /// What the log may have lost before this run. Cleared once the member has recovered.
    pub(crate) doubt: Option<PossibleLogLoss>,
    /// Whether the group has committed entries that differ from the ones that this member applied.
    pub(crate) diverged: bool,
}

/// How much of its log a member may have lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum PossibleLogLoss {
    /// The unsynced entries at the end, because the host crashed or lost power.
    Tail,
    /// All entries, because the member discarded its data after it had diverged from the group.
    Everything,
}

/// The initial log content of a member that bootstraps a new single-member cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootstrapRecord {
    /// The position up to which the state already contains all entries.
    pub(crate) purged: Option<LogIdRecord>,
    /// The entries to append.
    pub(crate) entries: Vec<EntryRecord>,
}

/// A position in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogIdRecord {
    pub(crate) term: Term,
    pub(crate) index: u64,
}

/// A vote: its term, the candidate, and whether a quorum granted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoteRecord {
    pub(crate) term: Term,
    pub(crate) voted_for: NodeId,
    /// Whether `voted_for` is known to have won the election of this term. This is openraft's name for a vote that a
    /// quorum granted, and does not refer to committed log entries.
    pub(crate) committed: bool,
}

/// A member's addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberRecord {
    pub(crate) peer_address: String,
    pub(crate) api_address: String,
    pub(crate) wants_vote: bool,
}

/// The members of the group, with one set of voters, or two during a joint-consensus change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MembershipRecord {
    pub(crate) voters: Vec<BTreeSet<NodeId>>,
    pub(crate) members: BTreeMap<NodeId, MemberRecord>,
}

/// A membership and the ID of the log entry that introduced it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredMembershipRecord {
    pub(crate) log_id: Option<LogIdRecord>,
    pub(crate) membership: MembershipRecord,
}

/// The payload of a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PayloadRecord {
    /// A new leader's first entry.
    Blank,
    /// An encoded `Command`.
    Command(#[serde(deserialize_with = "shared_bytes::large_value")] Bytes),
    /// A membership change.
    Membership(MembershipRecord),
}

/// A log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryRecord {
    pub(crate) log_id: LogIdRecord,
    pub(crate) payload: PayloadRecord,
}

/// The current version of a key, in format 1.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ObjectRow {
    pub(crate) revision: Revision,
    pub(crate) create_revision: Revision,
    pub(crate) split: u32,
    pub(crate) terms: Vec<Bytes>,
    pub(crate) value: Bytes,
}

/// One change of a key. `version` is the new version, or `None` for a delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HistoryRow {
    pub(crate) version: Option<HistoryVersion>,
    /// The revision of the key's previous version, whose entry is kept as long as this one is.
    pub(crate) previous: Option<Revision>,
    pub(crate) cause: Cause,
    pub(crate) time_unix_ms: i64,
}

/// The version that a put wrote. Its revision is that of the enclosing history entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HistoryVersion {
    pub(crate) create_revision: Revision,
    pub(crate) split: u32,
    pub(crate) terms: Vec<Bytes>,
    pub(crate) value: Bytes,
}

/// The fields of a history entry that compaction needs, so that it does not have to read the possibly large entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HistoryHead {
    pub(crate) revision: Revision,
    pub(crate) key: Key,
    pub(crate) is_delete: bool,
    pub(crate) previous: Option<Revision>,
    pub(crate) time_unix_ms: i64,
    /// The encoded size of the history entry's key and value.
    pub(crate) size_bytes: u64,
}

/// A recent transaction and its outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutcomeRow {
    pub(crate) id: TxnId,
    pub(crate) outcome: Outcome,
}

/// The log position and revision of `state/`, written with every change to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateMeta {
    pub(crate) applied: Option<LogIdRecord>,
    pub(crate) membership: StoredMembershipRecord,
    pub(crate) revision: Revision,
    /// History holds the changes after this revision.
    pub(crate) compacted: Revision,
    /// The total size of the history entries of those changes.
    pub(crate) history_bytes: u64,
    /// Transactions in entries at or below this index have left the deduplication window.
    pub(crate) forgotten_index: u64,
}

/// A change of one key, as stored in the history.
pub(crate) struct HistoryChange {
    pub(crate) key: Key,
    pub(crate) revision: Revision,
    pub(crate) row: HistoryRow,
}

impl HistoryChange {
    /// Returns the encoded size of the history entry's key and value.
    pub(crate) fn size_bytes(&self) -> u64 {
        (size_of::<Revision>() + self.key.len()) as u64 + size_bytes(&self.row)
    }
}

impl From<raft_types::LogId> for LogIdRecord {
    fn from(id: raft_types::LogId) -> Self {
        Self {
            term: **id.committed_leader_id(),
            index: id.index(),
        }
    }
}

impl From<LogIdRecord> for raft_types::LogId {
    fn from(record: LogIdRecord) -> Self {
        Self::new_term_index(record.term, record.index)
    }
}

impl From<&raft_types::Vote> for VoteRecord {
    fn from(vote: &raft_types::Vote) -> Self {
        Self {
            term: vote.leader_id.term,
            voted_for: vote.leader_id.voted_for,
            committed: vote.committed,
        }
    }
}

impl From<VoteRecord> for raft_types::Vote {
    fn from(record: VoteRecord) -> Self {
        if record.committed {
            Self::new_committed(record.term, record.voted_for)
        } else {
            Self::new(record.term, record.voted_for)
        }
    }
}

impl From<&raft_types::Membership> for MembershipRecord {
    fn from(membership: &raft_types::Membership) -> Self {
        Self {
            voters: membership.get_joint_config().clone(),
            members: membership
                .nodes()
                .map(|(id, info)| {
                    let record = MemberRecord {
                        peer_address: info.peer_address.clone(),
                        api_address: info.api_address.clone(),
                        wants_vote: info.wants_vote,
                    };
                    (*id, record)
                })
                .collect(),
        }
    }
}

impl MembershipRecord {
    /// Converts the record to openraft's membership type.
    ///
    /// # Errors
    /// Returns `InvalidData` if a voter has no address.
    pub(crate) fn into_membership(self) -> io::Result<raft_types::Membership> {
        if self.voters.is_empty() && self.members.is_empty() {
            return Ok(raft_types::Membership::default());
        }
        let members: BTreeMap<NodeId, raft_types::MemberInfo> = self
            .members
            .into_iter()
            .map(|(id, record)| {
                let info = raft_types::MemberInfo {
                    peer_address: record.peer_address,
                    api_address: record.api_address,
                    wants_vote: record.wants_vote,
                };
                (id, info)
            })
            .collect();
        raft_types::Membership::new(self.voters, members)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, format!("invalid membership: {error}")))
    }
}

impl From<&raft_types::StoredMembership> for StoredMembershipRecord {
    fn from(stored: &raft_types::StoredMembership) -> Self {
        Self {
            log_id: stored.log_id().map(Into::into),
            membership: stored.membership().into(),
        }
    }
}

impl StoredMembershipRecord {
    /// Converts the record to openraft's stored membership type.
    ///
    /// # Errors
    /// Returns the same errors as [`MembershipRecord::into_membership`].
    pub(crate) fn into_stored(self) -> io::Result<raft_types::StoredMembership> {
        Ok(raft_types::StoredMembership::new(
            self.log_id.map(Into::into),
            self.membership.into_membership()?,
        ))
    }
}

impl From<&raft_types::Entry> for EntryRecord {
    fn from(entry: &raft_types::Entry) -> Self {
        let payload = match &entry.payload {
            raft_types::EntryPayload::Blank => PayloadRecord::Blank,
            raft_types::EntryPayload::Normal(payload) => PayloadRecord::Command(payload.0.clone()),
            raft_types::EntryPayload::Membership(membership) => PayloadRecord::Membership(membership.into()),
        };
        Self {
            log_id: entry.log_id.into(),
            payload,
        }
    }
}

impl EntryRecord {
    /// Converts the record to openraft's entry type.
    ///
    /// # Errors
    /// Returns the errors of [`MembershipRecord::into_membership`], and `Unsupported` for a command from a newer
    /// release.
    pub(crate) fn into_entry(self) -> io::Result<raft_types::Entry> {
        let payload = match self.payload {
            PayloadRecord::Blank => raft_types::EntryPayload::Blank,
            PayloadRecord::Command(bytes) => {
                // A command that this member cannot apply must not enter its log.
                body(&bytes)?;
                raft_types::EntryPayload::Normal(raft_types::Payload(bytes))
            }
            PayloadRecord::Membership(record) => raft_types::EntryPayload::Membership(record.into_membership()?),
        };
        Ok(raft_types::Entry {
            log_id: self.log_id.into(),
            payload,
        })
    }

    /// Returns the approximate size of an entry in memory and on the wire.
    pub(crate) fn size_bytes(entry: &raft_types::Entry) -> usize {
        match &entry.payload {
            raft_types::EntryPayload::Normal(payload) => 32 + payload.0.len(),
            raft_types::EntryPayload::Blank => 32,
            raft_types::EntryPayload::Membership(_) => 1024,
        }
    }
}
