//! Checks the invariants against a timeline. This module and its submodules do no I/O and read no clock.

mod containers;
mod diagnosis;
mod dns;
mod one_copy;
mod one_writer;
mod progress;
mod records;
mod recovery;
mod state;
pub(crate) mod tests;
mod writes;

use std::time::Duration;

pub(crate) use self::state::State;
use crate::timeline::{Entry, Event};

trait Invariant: Send {
    /// Processes the next event, which `state` already reflects.
    ///
    /// # Errors
    /// Returns a description of the violation.
    fn observe(&mut self, state: &State, event: &Event) -> Result<(), String>;
}

/// The invariants with their names.
fn invariants() -> Vec<(&'static str, Box<dyn Invariant>)> {
    vec![
        ("no_acknowledged_write_is_lost", Box::<writes::Writes>::default()),
        ("no_synced_record_is_lost", Box::<records::Records>::default()),
        ("no_pod_runs_twice_on_a_node", Box::<one_copy::OneCopy>::default()),
        ("a_claim_has_one_writer", Box::<one_writer::OneWriter>::default()),
        ("no_container_stops_without_a_reason", Box::new(containers::Containers)),
        (
            "ready_nodes_work_while_a_majority_is_healthy",
            Box::new(progress::Progress),
        ),
        ("dns_works_without_masters_and_agents", Box::new(dns::Dns)),
        ("health_or_why_names_the_cause", Box::<diagnosis::Diagnosis>::default()),
        ("the_cluster_recovers_by_the_manual", Box::new(recovery::Recovery)),
    ]
}

/// The first violation of an invariant.
#[derive(Clone, Debug)]
pub(crate) struct Violation {
    pub(crate) invariant: &'static str,
    pub(crate) at: Duration,
    pub(crate) description: String,
}

pub(crate) struct Checker {
    pub(crate) state: State,
    pub(crate) violations: Vec<Violation>,
    invariants: Vec<(&'static str, Box<dyn Invariant>)>,
}

impl Checker {
    pub(crate) fn new(bound: Duration) -> Self {
        Self {
            state: State::new(bound),
            violations: Vec::new(),
            invariants: invariants(),
        }
    }

    pub(crate) fn names() -> Vec<&'static str> {
        invariants().into_iter().map(|(name, _)| name).collect()
    }

    /// Processes the next entry of the timeline.
    pub(crate) fn observe(&mut self, entry: &Entry) {
        self.state.apply(entry);
        self.invariants.retain_mut(|(invariant, rule)| {
            let Err(description) = rule.observe(&self.state, &entry.event) else {
                return true;
            };
            self.violations.push(Violation {
                invariant,
                at: entry.at,
                description,
            });
            false
        });
    }
}
