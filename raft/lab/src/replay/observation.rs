//! The input of a replay.

use trierarch_raft::events::Event;
use trierarch_raft::experiment::Fault;
use trierarch_raft::{NodeId, Term};

use crate::recording::Run;
use crate::verb::Verb;

/// Something that was observed about one member.
#[derive(Clone, Debug)]
pub struct Observation {
    /// Milliseconds since observing began.
    pub at_ms: u64,
    pub member: NodeId,
    pub change: Change,
}

/// What was observed.
#[derive(Clone, Debug)]
pub enum Change {
    /// The member reported an event in a term.
    Event(Term, Event),
    /// An experiment acted on the member.
    Step(Verb),
    /// The observer connected to the member, which has these faults.
    Connected(Vec<Fault>),
    /// The observer cannot reach the member, for this reason.
    Unreachable(String),
    /// The member no longer belongs to the group.
    Removed,
}

/// Returns the events and the successful steps of a run, unsorted.
pub(super) fn of_run(run: &Run) -> Vec<Observation> {
    let events = run.sights.iter().map(|observed| Observation {
        at_ms: observed.at_ms,
        member: observed.member,
        change: Change::Event(observed.term, observed.event.clone()),
    });
    let steps = run.marks.iter().filter(|mark| mark.problem.is_none()).flat_map(|mark| {
        mark.members.iter().map(|member| Observation {
            at_ms: mark.at_ms,
            member: *member,
            change: Change::Step(mark.verb),
        })
    });
    steps
        .chain(events)
        .filter(|observation| observation.at_ms <= run.ended_ms)
        .collect()
}
