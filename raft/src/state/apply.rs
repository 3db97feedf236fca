//! Computes the effect of a committed command as a pure function of the previous state, the command's log position and
//! its bytes. Every member runs it on the same entries and must reach the same state, so this module uses no clock, no
//! configuration and no unordered map.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use crate::command::{Cause, Guard, Key, NodeId, Op, Outcome, Refusal, Revision, Term, Txn, TxnId};
#[cfg(feature = "planted")]
use crate::planted;
use crate::records::{HistoryChange, HistoryHead, HistoryRow, HistoryVersion};
use crate::state::hub::{Event, EventKind};
use crate::state::revision_gaps::Gaps;
use crate::state::view::{Record, View};

/// The number of recent transactions whose outcomes are kept, so that a retry gets the original outcome instead of
/// being applied again.
pub(crate) const OUTCOMES_KEPT: usize = 32_768;

/// The position of an entry in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// The term of the leader that proposed the entry.
    pub(crate) term: Term,
    pub(crate) index: u64,
}

/// All state that the effect of a command depends on.
#[derive(Clone, Default)]
pub(crate) struct State {
    /// The current records.
    pub(crate) view: View,
    /// The outcomes of recent transactions.
    pub(crate) outcomes: Outcomes,
    /// The history holds the changes after this revision.
    pub(crate) compacted: Revision,
    /// The members that were removed. Their IDs are never reused.
    pub(crate) removed: BTreeSet<NodeId>,
    /// The revisions that were skipped.
    pub(crate) gaps: Gaps,
}

/// The deduplication window of recent transactions, indexed by ID to look up retries and by log index to evict the
/// oldest.
#[derive(Clone, Default, Debug, PartialEq, Eq)]
pub(crate) struct Outcomes {
    by_id: BTreeMap<TxnId, Outcome>,
    by_index: BTreeMap<u64, TxnId>,
    forgotten_index: u64,
}

/// A change to one key.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) key: Key,
    pub(crate) before: Option<Arc<Record>>,
    pub(crate) after: Option<Arc<Record>>,
}

/// The effect of a command.
#[derive(Debug)]
pub(crate) struct Decision {
    /// The result for the client that proposed the command.
    pub(crate) outcome: Outcome,
    /// The changed keys in key order, all at `revision`. Empty when nothing changes.
    pub(crate) changes: Vec<Change>,
    /// The store's revision afterwards.
    pub(crate) revision: Revision,
    /// The transaction ID under which to store the outcome, if it is to be stored.
    pub(crate) dedup_id: Option<TxnId>,
}

/// A key-value entry to write to or delete from `state/`.
pub(crate) enum Write {
    PutHistory(HistoryChange),
    PutOutcome { index: u64, id: TxnId, outcome: Outcome },
    DeleteOutcome { index: u64 },
}

/// Computes the effect of `txn` at log position `at`.
pub(crate) fn decide(state: &State, at: Position, txn: &Txn, after_index: u64) -> Decision {
    let revision = state.view.revision();
    let unchanged = |outcome, remember| Decision {
        outcome,
        changes: Vec::new(),
        revision,
        dedup_id: remember,
    };
    let stored_outcome = state.outcomes.get(txn.id);
    #[cfg(feature = "planted")]
    let stored_outcome = stored_outcome.filter(|_| !planted::is_planted(planted::Bug::ApplyTwice));
    if let Some(outcome) = stored_outcome {
        return unchanged(outcome.clone(), None);
    }
    if after_index < state.outcomes.forgotten_index() {
        return unchanged(Outcome::Forgotten, None);
    }
    if let Some(refusal) = first_refusal(&state.view, at.term, &txn.guards) {
        return unchanged(Outcome::Refused(refusal), Some(txn.id));
    }
    let next = revision + 1;
    #[cfg(feature = "planted")]
    let only_deletes = txn.ops.iter().all(|op| matches!(op, Op::Delete { .. }));
    #[cfg(feature = "planted")]
    let next = if only_deletes && planted::is_planted(planted::Bug::ReuseRevision) {
        revision
    } else {
        next
    };
    let changes = changes(&state.view, &txn.ops, next);
    if changes.is_empty() {
        return unchanged(Outcome::At(revision), Some(txn.id));
    }
    Decision {
        outcome: Outcome::At(next),
        changes,
        revision: next,
        dedup_id: Some(txn.id),
    }
}

/// A predicate that evaluates a guard, given a key's actual revision and the expected one.
type GuardPredicate = fn(Option<Revision>, Revision) -> bool;

/// Returns the refusal for the first guard that does not hold.
fn first_refusal(view: &View, term: Term, guards: &[Guard]) -> Option<Refusal> {
    guards.iter().zip(0_u32..).find_map(|(guard, number)| {
        let (key, holds): (&Key, GuardPredicate) = match guard {
            #[cfg(feature = "planted")]
            Guard::Term(_) if planted::is_planted(planted::Bug::IgnoreFence) => return None,
            Guard::Term(expected) => {
                return (*expected != term).then_some(Refusal {
                    guard: number,
                    actual: None,
                });
            }
            Guard::Revision { key, .. } => (key, |actual, expected| actual == Some(expected)),
            Guard::Absent { key } => (key, |actual, _| actual.is_none()),
            Guard::Present { key } => (key, |actual, _| actual.is_some()),
        };
        let expected = if let Guard::Revision { revision, .. } = guard {
            *revision
        } else {
            0
        };
        let actual = view.get(key).map(|record| record.revision);
        (!holds(actual, expected)).then_some(Refusal { guard: number, actual })
    })
}

/// Returns the changes in key order. If several operations affect one key, the last one wins.
fn changes(view: &View, ops: &[Op], revision: Revision) -> Vec<Change> {
    let by_key: BTreeMap<&Key, &Op> = ops.iter().map(|op| (op.key(), op)).collect();
    by_key
        .into_iter()
        .filter_map(|(key, op)| {
            let before = view.get(key);
            let after = match op {
                Op::Put {
                    key,
                    value,
                    split,
                    terms,
                } => Some(Arc::new(Record {
                    key: key.clone(),
                    value: value.clone(),
                    split: *split,
                    terms: terms.clone(),
                    revision,
                    create_revision: before.as_ref().map_or(revision, |record| record.create_revision),
                    parsed: OnceLock::new(),
                })),
                Op::Delete { .. } => None,
            };
            (before.is_some() || after.is_some()).then(|| Change {
                key: key.clone(),
                before,
                after,
            })
        })
        .collect()
}

impl Op {
    fn key(&self) -> &Key {
        match self {
            Self::Put { key, .. } | Self::Delete { key } => key,
        }
    }
}

impl State {
    /// Returns the database writes that make a decision durable.
    pub(crate) fn writes(decision: &Decision, at: Position, cause: &Cause, time_unix_ms: i64) -> Vec<Write> {
        let mut writes = Vec::with_capacity(decision.changes.len() + 1);
        for change in &decision.changes {
            writes.push(Write::PutHistory(HistoryChange {
                key: change.key.clone(),
                revision: decision.revision,
                row: HistoryRow {
                    version: change.after.as_deref().map(HistoryVersion::from),
                    previous: change.before.as_ref().map(|before| before.revision),
                    cause: cause.clone(),
                    time_unix_ms,
                },
            }));
        }
        if let Some(id) = decision.dedup_id {
            writes.push(Write::PutOutcome {
                index: at.index,
                id,
                outcome: decision.outcome.clone(),
            });
        }
        writes
    }

    /// Applies the decision to the in-memory state. Returns the index of the outcome that was evicted to make space, if
    /// any.
    pub(crate) fn apply_decision(&mut self, decision: &Decision, at: Position) -> Option<u64> {
        debug_assert!(
            decision.revision >= self.view.revision(),
            "the revision never decreases"
        );
        debug_assert!(
            decision.changes.is_sorted_by(|a, b| a.key < b.key),
            "a transaction changes each key once, in key order"
        );

        for change in &decision.changes {
            debug_assert_eq!(
                self.view.get(&change.key).map(|record| record.revision),
                change.before.as_ref().map(|record| record.revision),
                "a decision is applied to the state that it was made for"
            );
            match &change.after {
                Some(record) => self.view.insert(Arc::clone(record)),
                None => self.view.remove(&change.key),
            }
        }
        self.view.set_revision(decision.revision);
        decision
            .dedup_id
            .and_then(|id| self.outcomes.insert(at.index, id, decision.outcome.clone()))
    }
}

impl Outcomes {
    /// Returns the outcome of a transaction, if it is still in the window.
    pub(crate) fn get(&self, id: TxnId) -> Option<&Outcome> {
        self.by_id.get(&id)
    }

    /// Returns the index at or below which the outcomes of transactions have been evicted.
    pub(crate) fn forgotten_index(&self) -> u64 {
        self.forgotten_index
    }

    /// Stores an outcome. Returns the index of the outcome that was evicted, if any.
    pub(crate) fn insert(&mut self, index: u64, id: TxnId, outcome: Outcome) -> Option<u64> {
        self.by_id.insert(id, outcome);
        self.by_index.insert(index, id);
        if self.by_index.len() <= OUTCOMES_KEPT {
            return None;
        }
        let (index, id) = self.by_index.pop_first()?;
        self.by_id.remove(&id);
        self.forgotten_index = index;
        Some(index)
    }

    /// Restores the eviction index that was read from disk at startup.
    pub(crate) fn set_forgotten_index(&mut self, index: u64) {
        self.forgotten_index = index;
    }
}

impl Decision {
    /// Returns the watch events for this decision.
    pub(crate) fn events(&self) -> impl Iterator<Item = Arc<Event>> + '_ {
        self.changes.iter().filter_map(|change| {
            let (kind, record) = match (&change.after, &change.before) {
                (Some(record), _) => (EventKind::Put, record),
                (None, Some(record)) => (EventKind::Delete, record),
                (None, None) => return None,
            };
            Some(Arc::new(Event {
                kind,
                revision: self.revision,
                record: Arc::clone(record),
                previous: change.before.clone(),
                encoded: parking_lot::Mutex::default(),
            }))
        })
    }
}

/// Returns the history entries to delete when compacting up to the last of `heads`, which must be all entries since the
/// previous compaction. The version before each change is deleted, because it can no longer be read, and so is each
/// tombstone. The latest version of a key is kept for as long as it is current.
pub(crate) fn compaction(heads: &[HistoryHead]) -> Vec<(Revision, Key)> {
    let mut removed = Vec::with_capacity(heads.len());
    for head in heads {
        removed.extend(head.previous.map(|previous| (previous, head.key.clone())));
        if head.is_delete {
            removed.push((head.revision, head.key.clone()));
        }
    }
    removed
}

impl From<&Record> for HistoryVersion {
    fn from(record: &Record) -> Self {
        Self {
            create_revision: record.create_revision,
            split: record.split,
            terms: record.terms.clone(),
            value: record.value.clone(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
