//! Zero-copy views of the history's key-value entries as they are stored in RocksDB.

use std::io;
use std::sync::OnceLock;

use bytes::Bytes;
use serde::Deserialize;

use crate::command::{Key, Revision};
use crate::state::view::Record;
use crate::{keys, records};

/// A history entry whose value has not been decoded yet.
#[derive(Clone, Copy)]
pub(super) struct RawHistoryEntry<'a> {
    /// The revision of the change.
    pub(super) revision: Revision,
    /// The changed key.
    pub(super) key: &'a [u8],
    bytes: &'a [u8],
}

/// The borrowed form of `records::HistoryRow`.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Change<'a> {
    #[serde(borrow)]
    pub(super) version: Option<Version<'a>>,
    pub(super) previous: Option<Revision>,
    #[serde(borrow)]
    cause: Cause<'a>,
    pub(super) time_unix_ms: i64,
}

/// The borrowed form of `records::HistoryVersion`.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Version<'a> {
    create_revision: Revision,
    split: u32,
    #[serde(borrow)]
    pub(super) terms: Vec<&'a [u8]>,
    #[serde(borrow)]
    value: &'a [u8],
}

/// The borrowed form of `crate::Cause`.
#[derive(Debug, PartialEq, Eq, Deserialize)]
struct Cause<'a> {
    user: &'a str,
    agent: &'a str,
    verb: &'a str,
    time_unix_ms: i64,
}

impl<'a> RawHistoryEntry<'a> {
    /// Wraps a RocksDB key and its value.
    ///
    /// # Errors
    /// Returns `InvalidData` if the key is corrupt.
    pub(super) fn new(key: &'a [u8], bytes: &'a [u8]) -> io::Result<Self> {
        let (revision, key) = keys::parse_history(key)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "damaged key of the history"))?;
        Ok(Self { revision, key, bytes })
    }

    /// Decodes the value.
    ///
    /// # Errors
    /// Returns `InvalidData` if the value is corrupt.
    pub(super) fn change(&self) -> io::Result<Change<'a>> {
        records::decode(self.bytes)
    }

    /// Returns the size of the key and the value as they were written.
    pub(super) fn size_bytes(&self) -> u64 {
        (size_of::<Revision>() + self.key.len() + self.bytes.len()) as u64
    }
}

impl Change<'_> {
    /// Returns a copy of the change's origin.
    pub(super) fn cause(&self) -> crate::command::Cause {
        crate::command::Cause {
            user: self.cause.user.to_owned(),
            agent: self.cause.agent.to_owned(),
            verb: self.cause.verb.to_owned(),
            time_unix_ms: self.cause.time_unix_ms,
        }
    }
}

impl Version<'_> {
    /// Copies this version into an in-memory record.
    pub(super) fn record(&self, key: Key, revision: Revision) -> Record {
        Record {
            key,
            value: Bytes::copy_from_slice(self.value),
            split: self.split,
            terms: self.terms.iter().map(|term| Bytes::copy_from_slice(term)).collect(),
            revision,
            create_revision: self.create_revision,
            parsed: OnceLock::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::{HistoryChange, HistoryRow, HistoryVersion};

    fn check(version: Option<HistoryVersion>, previous: Option<Revision>) {
        let cause = crate::command::Cause {
            user: "u".into(),
            agent: "agent".into(),
            verb: String::new(),
            time_unix_ms: -5,
        };
        let row = HistoryRow {
            version: version.clone(),
            previous,
            cause,
            time_unix_ms: 1 << 40,
        };
        let (key, bytes) = (keys::history(7, b"pods/a"), records::encode(&row));
        let read = RawHistoryEntry::new(&key, &bytes).unwrap();
        let change = read.change().unwrap();
        let size_bytes = HistoryChange {
            key: "pods/a".into(),
            revision: 7,
            row: row.clone(),
        }
        .size_bytes();
        assert_eq!(
            (read.revision, read.key, read.size_bytes()),
            (7, b"pods/a".as_slice(), size_bytes)
        );
        assert_eq!((change.previous, change.time_unix_ms), (previous, row.time_unix_ms));
        let record = change.version.map(|version| version.record("pods/a".into(), 7));
        assert_eq!(record.as_ref().map(HistoryVersion::from), version);
    }

    #[test]
    fn a_history_entry_round_trips() {
        let version = |value: &str| HistoryVersion {
            create_revision: 3,
            split: 300,
            terms: Vec::new(),
            value: value.to_owned().into(),
        };
        check(None, Some(6));
        check(Some(version("")), None);
        check(
            Some(HistoryVersion {
                terms: vec!["owner/1".into(), "".into()],
                ..version(&"x".repeat(70_000))
            }),
            Some(u64::MAX),
        );
    }

    #[test]
    fn corrupt_entries_are_rejected() {
        assert!(RawHistoryEntry::new(b"short", b"").is_err());
        let key = keys::history(7, b"");
        for bytes in [&[][..], &[1], &[1, 1, 1], &[99, 0, 0]] {
            assert!(
                RawHistoryEntry::new(&key, bytes).unwrap().change().is_err(),
                "{bytes:?}"
            );
        }
    }
}
