//! What the timeline says about the present: the steps in progress, the Ready nodes and the failing checks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::machine::Machine;
use crate::schedule::Step;
use crate::timeline::{Check, Entry, Event, Phase};

/// The time that the cluster gets to recover from a fault, as a multiple of the bound.
const RECOVERY_BOUNDS: u32 = 4;

/// A step that has started.
pub(crate) struct Started {
    pub(crate) step: Step,
    pub(crate) phase: Phase,
    /// The start of the phase.
    pub(crate) since: Duration,
}

pub(crate) struct Failure {
    pub(crate) since: Duration,
    /// The latest reason.
    pub(crate) reason: String,
}

#[derive(Default)]
pub(crate) struct State {
    /// The time within which a check must pass, or its failure must be explained.
    pub(crate) bound: Duration,
    pub(crate) now: Duration,
    /// The last time at which a fault began or ended. The cluster gets the whole bound again after each such change.
    pub(crate) changed: Duration,
    /// The steps by their position in the schedule.
    pub(crate) steps: BTreeMap<usize, Started>,
    pub(crate) failing: BTreeMap<Check, Failure>,
    /// For each node, whether it is Ready and since when that has been so.
    pub(crate) ready: BTreeMap<Machine, (bool, Duration)>,
}

impl State {
    pub(super) fn new(bound: Duration) -> Self {
        Self {
            bound,
            ..Self::default()
        }
    }

    pub(super) fn apply(&mut self, entry: &Entry) {
        self.now = entry.at;
        match &entry.event {
            &Event::Step(position, step, phase) => {
                if !step.impaired().is_empty() {
                    self.changed = self.now;
                }
                self.steps.insert(
                    position,
                    Started {
                        step,
                        phase,
                        since: self.now,
                    },
                );
            }
            Event::Restarted(_) | Event::Rewound(_) => self.changed = self.now,
            Event::Ready(node, is_ready) => drop(self.ready.insert(*node, (*is_ready, self.now))),
            Event::ObserversStopped => self.failing.clear(),
            Event::Passing(check) => drop(self.failing.remove(check)),
            Event::Failing(check, reason) => {
                let since = self.failing.get(check).map_or(self.now, |failure| failure.since);
                self.failing.insert(
                    *check,
                    Failure {
                        since,
                        reason: reason.clone(),
                    },
                );
            }
            _ => {}
        }
    }

    pub(crate) fn recovery_bound(&self) -> Duration {
        self.bound * RECOVERY_BOUNDS
    }

    /// Returns the steps that have not finished.
    pub(crate) fn active(&self) -> impl Iterator<Item = &Started> {
        self.steps.values().filter(|started| started.phase != Phase::Finished)
    }

    /// Returns the steps that have not finished, or have finished within the last `period`.
    pub(crate) fn recent(&self, period: Duration) -> impl Iterator<Item = &Started> {
        let all = self.steps.values();
        all.filter(move |started| started.phase != Phase::Finished || started.since + period >= self.now)
    }

    pub(crate) fn impaired(&self) -> BTreeSet<Machine> {
        self.active().flat_map(|started| started.step.impaired()).collect()
    }

    /// Returns whether a fault is being held. Nothing has to recover during that time.
    pub(crate) fn is_fault_held(&self) -> bool {
        self.active()
            .any(|started| started.phase == Phase::Holding && !started.step.impaired().is_empty())
    }

    /// Returns whether a majority of the masters is healthy, both with and without the spare master.
    pub(crate) fn has_healthy_majority(&self) -> bool {
        self.impaired()
            .into_iter()
            .filter(|machine| machine.is_master())
            .count()
            <= 1
    }

    pub(crate) fn ready_since(&self, node: Machine) -> Option<Duration> {
        self.ready
            .get(&node)
            .and_then(|(is_ready, since)| is_ready.then_some(*since))
    }

    /// Returns the checks that have failed for a whole bound under the present faults, with the start of that time.
    pub(crate) fn overdue(&self) -> impl Iterator<Item = (Check, &Failure, Duration)> {
        let all = self
            .failing
            .iter()
            .map(|(check, failure)| (*check, failure, failure.since.max(self.changed)));
        all.filter(|(.., since)| *since + self.bound <= self.now)
    }

    /// Describes the steps in progress, for the description of a violation.
    pub(super) fn circumstances(&self) -> String {
        let labels: Vec<String> = self.active().map(|started| started.step.label()).collect();
        if labels.is_empty() {
            "with no step in progress".to_owned()
        } else {
            format!("during {}", labels.join(", "))
        }
    }
}
