//! Finds the routes whose path is a prefix of a request's path, with one hash lookup for each distinct length.

use std::collections::HashMap;

use crate::refusal::MatchKind;

#[derive(Default)]
pub(crate) struct Index {
    positions: HashMap<Box<[u8]>, Vec<(usize, MatchKind)>>,
    /// The lengths of the keys, ascending.
    lengths: Vec<usize>,
    has_string_prefixes: bool,
}

impl Index {
    /// Positions must be inserted in ascending order.
    pub(crate) fn insert(&mut self, key: &[u8], kind: MatchKind, position: usize) {
        if let Err(index) = self.lengths.binary_search(&key.len()) {
            self.lengths.insert(index, key.len());
        }
        self.has_string_prefixes |= matches!(kind, MatchKind::StringPrefix);
        self.positions.entry(key.into()).or_default().push((position, kind));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lengths.is_empty()
    }

    /// Returns an upper bound for the work of [`Self::find`].
    pub(crate) fn bytes_hashed_for(&self, path: &[u8]) -> usize {
        self.lengths.iter().take_while(|length| **length <= path.len()).sum()
    }

    /// Returns the lowest of `best` and the matching positions that `accepts` allows.
    pub(crate) fn find(&self, path: &[u8], mut best: Option<usize>, accepts: impl Fn(usize) -> bool) -> Option<usize> {
        for (key, rest) in self
            .lengths
            .iter()
            .rev()
            .filter_map(|length| path.split_at_checked(*length))
        {
            if !self.has_string_prefixes && !MatchKind::SegmentPrefix.allows(rest) {
                continue;
            }
            for &(position, kind) in self.positions.get(key).into_iter().flatten() {
                if best.is_some_and(|best| best <= position) {
                    break;
                }
                if kind.allows(rest) && accepts(position) {
                    best = Some(position);
                }
            }
        }
        best
    }
}
