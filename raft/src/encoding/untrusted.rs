//! All decoders of untrusted input: bytes from peers, from the disk and from backup files. They are listed in one place
//! so that the fuzzer (`raft/fuzz`) covers all of them.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use futures::FutureExt as _;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backup;
use crate::command::{Command, NodeId};
use crate::log::Frame;
use crate::network::frame::{self, FRAME_BYTES_MAX};
use crate::network::messages::{Hello, HelloReply, Request, Response};
use crate::records::{
    self, EntryRecord, HistoryRow, LogIdRecord, LogOwner, ObjectRow, OutcomeRow, RunRecord, StateMeta, VoteRecord,
};
use crate::state::revision_gaps::Gaps;

/// A decoder of untrusted input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reader {
    /// The first frame of a connection, from a peer that has not been identified yet.
    Hello,
    /// The response to [`Reader::Hello`].
    HelloReply,
    /// A peer's request, in its frame.
    Request,
    /// A peer's response, in its frame.
    Response,
    /// The command in a log entry, as the proposer sent it.
    Command,
    /// `log/`: the body of a journal frame.
    JournalFrame,
    /// `log/` in format 1: an entry.
    LogEntry,
    /// `log/`: the vote.
    LogVote,
    /// `log/` in format 1: a log ID.
    LogPosition,
    /// `log/`: the member and cluster that own the log.
    LogOwner,
    /// `log/`: the record of the last run that used the log.
    LogRun,
    /// `log/`: the unique ID of this member's log or of a peer's log.
    LogIdentity,
    /// `state/` in format 1: the current version of a key.
    Object,
    /// `state/`: a change of a key.
    History,
    /// `state/`: the outcome of a recent transaction.
    Outcome,
    /// `state/`: the state machine's metadata, such as the last applied entry.
    StateMeta,
    /// `state/`: the members that were removed.
    Removed,
    /// `state/`: the revisions that were skipped.
    Gaps,
}

impl Reader {
    /// All decoders except [`backup_file`], which needs a file.
    pub const ALL: [Self; 18] = [
        Self::Hello,
        Self::HelloReply,
        Self::Request,
        Self::Response,
        Self::Command,
        Self::JournalFrame,
        Self::LogEntry,
        Self::LogVote,
        Self::LogPosition,
        Self::LogOwner,
        Self::LogRun,
        Self::LogIdentity,
        Self::Object,
        Self::History,
        Self::Outcome,
        Self::StateMeta,
        Self::Removed,
        Self::Gaps,
    ];

    /// Returns the decoder for the value under `key` in a column family of a member's `log` or `state` database.
    pub fn of_row(database: &str, family: &str, key: &[u8]) -> Option<Self> {
        Some(match (database, family, key) {
            ("log", "meta", b"vote") => Self::LogVote,
            ("log", "meta", b"owner") => Self::LogOwner,
            ("log", "meta", b"run") => Self::LogRun,
            ("log", "meta", b"identity") => Self::LogIdentity,
            ("state", "history", _) => Self::History,
            ("state", "outcomes", _) => Self::Outcome,
            ("state", "meta", b"state") => Self::StateMeta,
            ("state", "meta", b"removed members") => Self::Removed,
            ("state", "meta", b"gaps") => Self::Gaps,
            _ => return None,
        })
    }

    /// Decodes `bytes` as the store does, and returns the decoded value encoded again.
    ///
    /// # Errors
    /// Returns an error if the decoder rejects the bytes.
    pub fn read(self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Self::Hello => reencode_handshake::<Hello>(bytes),
            Self::HelloReply => reencode_handshake::<HelloReply>(bytes),
            Self::Request => reencode_message::<Request>(bytes),
            Self::Response => reencode_message::<Response>(bytes),
            Self::Command => reencode_record::<Command>(bytes),
            Self::JournalFrame => reencode_record::<Frame>(bytes),
            Self::LogEntry => {
                let entry = records::decode::<EntryRecord>(bytes)?.into_entry()?;
                Ok(records::encode(&EntryRecord::from(&entry)))
            }
            Self::LogVote => reencode_record::<VoteRecord>(bytes),
            Self::LogPosition => reencode_record::<LogIdRecord>(bytes),
            Self::LogOwner => reencode_record::<LogOwner>(bytes),
            Self::LogRun => reencode_record::<RunRecord>(bytes),
            Self::LogIdentity => reencode_record::<u128>(bytes),
            Self::Object => reencode_record::<ObjectRow>(bytes),
            Self::History => reencode_record::<HistoryRow>(bytes),
            Self::Outcome => reencode_record::<OutcomeRow>(bytes),
            Self::StateMeta => {
                let meta = records::decode::<StateMeta>(bytes)?;
                // The membership is passed to openraft when the member starts, so the conversion is tested too.
                meta.membership.clone().into_stored()?;
                Ok(records::encode(&meta))
            }
            Self::Removed => reencode_record::<BTreeSet<NodeId>>(bytes),
            Self::Gaps => reencode_record::<Gaps>(bytes),
        }
    }
}

/// Reads and verifies a backup file.
///
/// # Errors
/// Returns an error if the file is not a backup or is corrupt.
pub fn backup_file(path: &Path) -> Result<(), backup::BackupError> {
    backup::verify(path, &mut |_, _| {}).map(drop)
}

fn reencode_record<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> io::Result<Vec<u8>> {
    records::decode::<T>(bytes).map(|record| records::encode(&record))
}

fn reencode_message<T: Serialize + DeserializeOwned>(mut bytes: &[u8]) -> io::Result<Vec<u8>> {
    let read = frame::read::<T>(&mut bytes, FRAME_BYTES_MAX).now_or_never();
    let (id, message) = read
        .transpose()?
        .flatten()
        .ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
    Ok(frame::encode(id, &message))
}

fn reencode_handshake<T: Serialize + DeserializeOwned>(mut bytes: &[u8]) -> io::Result<Vec<u8>> {
    let read = frame::read_handshake::<T>(&mut bytes).now_or_never();
    let greeting = read
        .transpose()?
        .flatten()
        .ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
    Ok(frame::encode(0, &greeting))
}
