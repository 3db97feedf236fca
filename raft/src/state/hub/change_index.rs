//! An index of the revisions at which each route and each index term changed recently.
//!
//! When a member fails, thousands of watchers resume on another one, each up to a minute behind. With this index, a
//! watcher reads only its own changes, usually none, instead of scanning the history.
//!
//! A member that has just started or installed a snapshot has not seen the earlier changes. They are read from the
//! history when a watcher first needs them, once for all watchers.
//!
//! Names are stored as hashes. A collision adds revisions to a result, but never removes any.

use std::collections::{HashMap, VecDeque};

use crate::command::Revision;
use crate::state::revision_gaps::GAP;

/// The index is dropped one segment at a time. Each segment spans up to the length of the history. Together they reach
/// further back, and can show that none of the compacted changes concerned a watcher.
const SEGMENTS_MAX: usize = 4;
const SEGMENT_BYTES_MAX: usize = 4 << 20;
/// The index is not extended into the past beyond this size.
const BACKFILLED_BYTES_MAX: usize = SEGMENTS_MAX * SEGMENT_BYTES_MAX;
/// The estimated memory of a name and of a revision, including spare capacity.
const NAME_BYTES: usize = 96;
const REVISION_BYTES: usize = 12;

#[derive(Default)]
pub(super) struct ChangeIndex {
    /// The changes just before the oldest segment, which were read from the history. Their gaps are not known.
    backfilled: Option<Segment>,
    /// The complete segments, oldest first.
    older: VecDeque<Segment>,
    current: Segment,
    /// The last revision that was recorded.
    upto: Revision,
}

#[derive(Default)]
pub(crate) struct Segment {
    /// The segment covers the revisions after this one.
    after: Revision,
    revisions: HashMap<u32, Vec<Revision>>,
    /// The last revision before each revision gap. The store forgets a gap when it is compacted.
    gaps_after: Vec<Revision>,
    bytes: usize,
}

impl ChangeIndex {
    /// Creates an index that knows nothing about the changes up to and including `revision`.
    pub(super) fn new(revision: Revision) -> Self {
        Self {
            backfilled: None,
            older: VecDeque::new(),
            current: Segment::new(revision),
            upto: revision,
        }
    }

    /// Records all changes since the last call, in revision order, up to and including `upto`. A revision gap must come
    /// first in its call.
    pub(super) fn record<'a>(&mut self, changes: impl Iterator<Item = (&'a [u8], Revision)>, upto: Revision) {
        if upto.saturating_sub(self.upto) >= GAP {
            self.current.gaps_after.push(self.upto);
        }
        changes.for_each(|(name, revision)| self.current.add(name, revision));
        self.upto = upto;
        if self.current.bytes >= SEGMENT_BYTES_MAX {
            self.start_segment();
        }
    }

    /// Limits the index to a multiple of the history, which now starts after `compacted`.
    pub(super) fn follow_compaction(&mut self, compacted: Revision) {
        if self.current.after < compacted {
            self.start_segment();
        }
        if self.first_recorded() <= compacted {
            self.backfilled = None;
        }
    }

    /// Returns the revision up to which the history must be read so that the index covers the changes after `after`.
    /// Returns `None` if it covers them already, or may not grow.
    pub(super) fn missing_upto(&self, after: Revision) -> Option<Revision> {
        let has_room = self
            .backfilled
            .as_ref()
            .is_none_or(|segment| segment.bytes < BACKFILLED_BYTES_MAX);
        Some(self.start()).filter(|start| after < *start && has_room)
    }

    /// Adds all changes in `(earlier.after, upto]`, unless the index no longer starts at `upto`.
    pub(super) fn backfill(&mut self, earlier: Segment, upto: Revision) {
        if self.start() != upto {
            return;
        }
        let segment = self.backfilled.get_or_insert_default();
        (segment.after, segment.bytes) = (earlier.after, segment.bytes + earlier.bytes);
        for (hash, revisions) in earlier.revisions {
            segment.revisions.entry(hash).or_default().splice(0..0, revisions);
        }
    }

    /// Returns the revisions after `after` at which `name` may have changed, in order. Returns `None` if the index does
    /// not reach back that far.
    pub(super) fn changes_after(&self, name: &[u8], after: Revision) -> Option<impl Iterator<Item = Revision>> {
        let hash = crc32fast::hash(name);
        let segments = self.backfilled.iter().chain(self.segments());
        let lists = segments.filter_map(move |segment| segment.revisions.get(&hash));
        let revisions = lists.flat_map(move |list| list.iter().skip(list.partition_point(|one| *one <= after)));
        (self.start() <= after).then_some(revisions.copied())
    }

    /// Returns the latest revision up to which `name` is known not to have changed since `after`. A revision inside a
    /// gap is returned unchanged, because its watcher has seen changes that were lost.
    pub(super) fn unchanged_upto(&self, name: &[u8], after: Revision) -> Revision {
        let mut gaps = self.segments().flat_map(|segment| &segment.gaps_after);
        let is_in_gap = gaps.any(|start| *start < after && after - start < GAP);
        match self.changes_after(name, after) {
            Some(mut changes) if !is_in_gap && self.first_recorded() <= after => {
                changes.next().map_or(self.upto.max(after), |first| first - 1)
            }
            _ => after,
        }
    }

    /// Returns the revision after which the index has all changes.
    fn start(&self) -> Revision {
        self.backfilled
            .as_ref()
            .map_or(self.first_recorded(), |segment| segment.after)
    }

    /// Like [`Self::start`], without what was read from the history.
    fn first_recorded(&self) -> Revision {
        self.older.front().unwrap_or(&self.current).after
    }

    fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.older.iter().chain([&self.current])
    }

    fn start_segment(&mut self) {
        let complete = std::mem::replace(&mut self.current, Segment::new(self.upto));
        self.older.push_back(complete);
        if self.older.len() >= SEGMENTS_MAX {
            self.older.pop_front();
            self.backfilled = None;
        }
    }
}

impl Segment {
    /// Creates an empty segment for the changes after this revision.
    pub(crate) fn new(after: Revision) -> Self {
        Self {
            after,
            ..Self::default()
        }
    }

    /// Adds a change of `key` that is not older than any change in the segment.
    pub(crate) fn add_change<'a>(&mut self, key: &'a [u8], terms: impl Iterator<Item = &'a [u8]>, revision: Revision) {
        super::indexed_names(key, terms).for_each(|name| self.add(name, revision));
    }

    fn add(&mut self, name: &[u8], revision: Revision) {
        let revisions = self.revisions.entry(crc32fast::hash(name)).or_default();
        if revisions.last() != Some(&revision) {
            self.bytes += if revisions.is_empty() {
                NAME_BYTES
            } else {
                REVISION_BYTES
            };
            revisions.push(revision);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record(index: &mut ChangeIndex, name: &[u8], revision: Revision) {
        index.record([(name, revision); 2].into_iter(), revision);
    }

    proptest! {
        #[test]
        fn the_index_covers_the_history_and_never_omits_a_change(
            names in prop::collection::vec(0..6_u8, 0..80),
            history_length in 1..20_u64,
        ) {
            let (mut index, changes) = (ChangeIndex::new(0), Vec::from_iter(names.into_iter().zip(1..)));
            for (name, revision) in &changes {
                record(&mut index, &[*name], *revision);
                index.follow_compaction(revision.saturating_sub(history_length));
            }
            let last = changes.len() as u64;
            for after in 0..=last + 1 {
                let missed = changes.iter().filter(|(name, revision)| *name == 0 && *revision > after);
                let missed = Vec::from_iter(missed.map(|(_, revision)| *revision));
                let unchanged_upto = index.unchanged_upto(&[0], after);
                if let Some(found) = index.changes_after(&[0], after) {
                    prop_assert_eq!(&Vec::from_iter(found), &missed);
                    prop_assert_eq!(unchanged_upto, missed.first().map_or(last.max(after), |first| first - 1));
                } else {
                    prop_assert!(after + 3 * history_length < last);
                    prop_assert_eq!(unchanged_upto, after);
                }
            }
        }
    }

    fn segment(after: Revision, upto: Revision) -> Segment {
        let mut segment = Segment::new(after);
        (after + 1..=upto).for_each(|revision| segment.add(&[u8::from(revision % 2 == 0)], revision));
        segment
    }

    #[test]
    fn backfilled_changes_are_found_but_do_not_advance_a_revision() {
        let mut index = ChangeIndex::new(9);
        record(&mut index, &[1], 10);
        for after in [7, 3] {
            let upto = index.missing_upto(after).unwrap();
            index.backfill(segment(after, upto), upto);
        }
        // This part was read before the index had changed.
        index.backfill(segment(0, 9), 9);
        assert_eq!([2, 3].map(|after| index.missing_upto(after)), [Some(3), None]);
        assert_eq!(Vec::from_iter(index.changes_after(&[1], 4).unwrap()), [6, 8, 10]);
        assert!(index.changes_after(&[1], 2).is_none());
        assert_eq!(index.unchanged_upto(b"other", 4), 4, "the revision may be inside a gap");
        index.follow_compaction(9);
        assert!(index.changes_after(&[1], 8).is_none());
    }

    #[test]
    fn backfilled_changes_are_bounded_and_dropped_with_the_oldest_segment() {
        let mut index = ChangeIndex::new(9);
        let mut large = segment(5, 9);
        large.bytes = BACKFILLED_BYTES_MAX;
        index.backfill(large, 9);
        assert_eq!(index.missing_upto(0), None);
        for revision in (10..).take(SEGMENTS_MAX) {
            record(&mut index, &[1], revision);
            index.start_segment();
        }
        assert!(index.changes_after(&[1], 9).is_none());
    }

    #[test]
    fn a_revision_inside_a_gap_is_not_advanced() {
        let (mut index, last) = (ChangeIndex::new(7), 8 + GAP);
        record(&mut index, b"other", last);
        let advanced = [6, 7, 8, 6 + GAP, 7 + GAP].map(|after| index.unchanged_upto(b"mine", after));
        assert_eq!(advanced, [6, last, 8, 6 + GAP, last]);
    }

    #[test]
    fn the_number_of_names_is_bounded_without_any_compaction() {
        let names_max = SEGMENTS_MAX * SEGMENT_BYTES_MAX.div_ceil(NAME_BYTES);
        let mut index = ChangeIndex::new(0);
        for revision in 1..2 * names_max as u64 {
            record(&mut index, &revision.to_le_bytes(), revision);
        }
        assert!(index.segments().map(|segment| segment.revisions.len()).sum::<usize>() <= names_max);
    }
}
