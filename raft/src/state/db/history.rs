//! Reads the history: the changes at each revision, and the versions that they replaced.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use rocksdb::{DBRawIterator, ReadOptions};

use super::StateDb;
use super::row::{Change, RawHistoryEntry};
use crate::columns::StateColumn;
use crate::command::{Key, Revision};
use crate::state::hub::{BATCH_BYTES, BATCH_EVENTS, Event, EventKind, Segment};
use crate::state::past::PastChange;
use crate::state::view::Record;
use crate::{keys, records};

/// The read-ahead size for a full scan.
const READ_AHEAD_BYTES: usize = 2 << 20;

/// Selects the changes under `prefix` in `(after, upto]`.
#[derive(Default)]
pub(crate) struct EventQuery<'a> {
    pub(crate) prefix: &'a [u8],
    /// An index term that the changed records must have.
    pub(crate) term: Option<&'a bytes::Bytes>,
    pub(crate) after: Revision,
    pub(crate) upto: Revision,
    /// The only revisions of the range that can have such changes, in order, if they are known.
    pub(crate) only_at: Option<&'a [Revision]>,
}

/// Events read from the history, and the revision that the read reached.
pub(crate) struct HistorySlice {
    /// The events of complete transactions, in order.
    pub(crate) events: Vec<Arc<Event>>,
    /// All changes up to and including this revision were scanned.
    pub(crate) upto: Revision,
}

impl StateDb {
    /// Returns the time of the last change in the history.
    ///
    /// # Errors
    /// Returns `InvalidData` if an entry is corrupt.
    pub(crate) fn last_change_unix_ms(&self) -> io::Result<Option<i64>> {
        let mut iterator = self.history_iterator(ReadOptions::default())?;
        iterator.seek_to_last();
        let last = iterator
            .item()
            .map(|(key, bytes)| RawHistoryEntry::new(key, bytes)?.change())
            .transpose()?;
        iterator.status().map_err(|error| self.error(error))?;
        Ok(last.map(|change| change.time_unix_ms))
    }

    /// Returns the selected changes as complete transactions: about [`BATCH_EVENTS`] changes at most, and fewer if they
    /// are large.
    ///
    /// # Errors
    /// Returns `InvalidData` if an entry is corrupt.
    pub(crate) fn events(&self, query: &EventQuery<'_>) -> io::Result<HistorySlice> {
        let EventQuery { prefix, term, upto, .. } = *query;
        let mut slice = HistorySlice {
            events: Vec::new(),
            upto,
        };
        let mut bytes = 0;
        let collect = |entry: RawHistoryEntry<'_>| {
            if entry.revision > upto {
                return Ok(false);
            }
            let is_batch_full = slice.events.len() >= BATCH_EVENTS || bytes >= BATCH_BYTES;
            if slice
                .events
                .last()
                .is_some_and(|last| is_batch_full && last.revision != entry.revision)
            {
                slice.upto = entry.revision - 1;
                return Ok(false);
            }
            if entry.key.starts_with(prefix) {
                // Building an event takes another read, for the previous version.
                if let Some(term) = term
                    && entry
                        .change()?
                        .version
                        .is_some_and(|version| !version.terms.contains(&term.as_ref()))
                {
                    return Ok(true);
                }
                let event = self
                    .event(entry)?
                    .filter(|event| term.is_none_or(|term| event.record.terms.contains(term)));
                bytes += event.as_ref().map_or(0, |event| event.record.value.len());
                slice.events.extend(event);
            }
            Ok(true)
        };
        match query.only_at {
            Some(revisions) => self.scan_revisions(revisions, collect)?,
            None => self.scan(query.after, collect)?,
        }
        Ok(slice)
    }

    /// Indexes the changes in `(after, upto]`.
    ///
    /// # Errors
    /// Returns `InvalidData` if an entry is corrupt.
    pub(crate) fn index_changes(&self, after: Revision, upto: Revision) -> io::Result<Segment> {
        let mut segment = Segment::new(after);
        self.scan_part(after + 1, upto.checked_add(1), |entry| {
            let change = entry.change()?;
            if let Some(version) = &change.version {
                segment.add_change(entry.key, version.terms.iter().copied(), entry.revision);
            } else if let Some(deleted) = self.version_before(&Key::copy_from_slice(entry.key), &change)? {
                segment.add_change(entry.key, deleted.terms.iter().map(AsRef::as_ref), entry.revision);
            }
            Ok(())
        })?;
        Ok(segment)
    }

    /// Returns the version at `revision` of each key under `prefix` that changed after it, or `None` for a key that did
    /// not exist then.
    ///
    /// # Errors
    /// Returns `InvalidData` if an entry is corrupt.
    pub(crate) fn versions_at(
        &self,
        prefix: &[u8],
        revision: Revision,
        upto: Revision,
    ) -> io::Result<BTreeMap<Key, Option<Arc<Record>>>> {
        let mut versions = BTreeMap::new();
        self.scan(revision, |entry| {
            if entry.revision > upto {
                return Ok(false);
            }
            if entry.key.starts_with(prefix) && !versions.contains_key(entry.key) {
                let key = Key::copy_from_slice(entry.key);
                let before = self.version_before(&key, &entry.change()?)?;
                versions.insert(key, before);
            }
            Ok(true)
        })?;
        Ok(versions)
    }

    /// Builds the event for a history entry. Returns `None` for a delete whose previous version is missing.
    fn event(&self, entry: RawHistoryEntry<'_>) -> io::Result<Option<Arc<Event>>> {
        let change = entry.change()?;
        let key = Key::copy_from_slice(entry.key);
        let previous = self.version_before(&key, &change)?;
        let (kind, record) = match (change.version, &previous) {
            (Some(version), _) => (EventKind::Put, Arc::new(version.record(key, entry.revision))),
            (None, Some(previous)) => (EventKind::Delete, Arc::clone(previous)),
            (None, None) => return Ok(None),
        };
        let encoded = parking_lot::Mutex::default();
        Ok(Some(Arc::new(Event {
            kind,
            revision: entry.revision,
            record,
            previous,
            encoded,
        })))
    }

    fn version_before(&self, key: &Key, change: &Change<'_>) -> io::Result<Option<Arc<Record>>> {
        change.previous.map_or(Ok(None), |previous| self.version(key, previous))
    }

    /// Returns the version of `key` written at `revision`, if it is still stored.
    ///
    /// # Errors
    /// Returns `InvalidData` if the entry is corrupt.
    pub(super) fn version(&self, key: &Key, revision: Revision) -> io::Result<Option<Arc<Record>>> {
        let stored = self
            .db
            .get_pinned_cf(self.column(StateColumn::History), keys::history(revision, key));
        let Some(bytes) = stored.map_err(|error| self.error(error))? else {
            return Ok(None);
        };
        let change: Change<'_> = records::decode(&bytes)?;
        Ok(change
            .version
            .map(|version| Arc::new(version.record(key.clone(), revision))))
    }

    /// Returns the change of `key` at `revision`, if it has been written and is still stored.
    ///
    /// # Errors
    /// Returns `InvalidData` if the entry is corrupt.
    pub(crate) fn past_change(&self, key: &Key, revision: Revision) -> io::Result<Option<PastChange>> {
        let stored = self
            .db
            .get_pinned_cf(self.column(StateColumn::History), keys::history(revision, key));
        let Some(bytes) = stored.map_err(|error| self.error(error))? else {
            return Ok(None);
        };
        let change: Change<'_> = records::decode(&bytes)?;
        Ok(Some(PastChange {
            revision,
            cause: change.cause(),
            record: change.version.map(|version| version.record(key.clone(), revision)),
            previous: change.previous,
            time_unix_ms: change.time_unix_ms,
        }))
    }

    /// Calls `visit` for the entries after `after`, in order, until it returns `false`.
    fn scan(&self, after: Revision, visit: impl FnMut(RawHistoryEntry<'_>) -> io::Result<bool>) -> io::Result<()> {
        let Some(first) = after.checked_add(1) else {
            return Ok(());
        };
        let mut iterator = self.history_iterator(ReadOptions::default())?;
        iterator.seek(keys::index(first));
        self.visit(iterator, visit)
    }

    /// Calls `visit` for the entries of these revisions, in order, until it returns `false`.
    fn scan_revisions(
        &self,
        revisions: &[Revision],
        mut visit: impl FnMut(RawHistoryEntry<'_>) -> io::Result<bool>,
    ) -> io::Result<()> {
        let mut iterator = self.history_iterator(ReadOptions::default())?;
        for start in revisions.iter().map(|revision| keys::index(*revision)) {
            if !iterator.key().is_some_and(|key| key.starts_with(&start)) {
                iterator.seek(start);
            }
            while let Some((key, bytes)) = iterator.item().filter(|(key, _)| key.starts_with(&start)) {
                if !visit(RawHistoryEntry::new(key, bytes)?)? {
                    return Ok(());
                }
                iterator.next();
            }
            iterator.status().map_err(|error| self.error(error))?;
        }
        Ok(())
    }

    /// Calls `visit` for all entries from `first` up to but excluding `end`, if given, in order.
    pub(super) fn scan_part(
        &self,
        first: Revision,
        end: Option<Revision>,
        mut visit: impl FnMut(RawHistoryEntry<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut options = ReadOptions::default();
        options.set_readahead_size(READ_AHEAD_BYTES);
        // These blocks will not be read again.
        options.fill_cache(false);
        if let Some(end) = end {
            options.set_iterate_upper_bound(keys::index(end));
        }
        let mut iterator = self.history_iterator(options)?;
        iterator.seek(keys::index(first));
        self.visit(iterator, |entry| visit(entry).map(|()| true))
    }

    /// Writes the pending changes, then returns an iterator over the history.
    fn history_iterator(&self, options: ReadOptions) -> io::Result<DBRawIterator<'_>> {
        self.write_pending_blocking()?;
        Ok(self.db.raw_iterator_cf_opt(self.column(StateColumn::History), options))
    }

    fn visit(
        &self,
        mut iterator: DBRawIterator<'_>,
        mut visit: impl FnMut(RawHistoryEntry<'_>) -> io::Result<bool>,
    ) -> io::Result<()> {
        while let Some((key, bytes)) = iterator.item() {
            if !visit(RawHistoryEntry::new(key, bytes)?)? {
                return Ok(());
            }
            iterator.next();
        }
        iterator.status().map_err(|error| self.error(error))
    }
}
