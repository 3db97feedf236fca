//! The raw data recorded during an experiment, from which a report is built. Real processes and the simulation use the
//! same format.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use trierarch_raft::happenings::Event;
use trierarch_raft::{NodeId, Term};

pub use crate::deprecated::recording::*;
use crate::verb::Verb;

/// The recorded data of all repetitions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Recording {
    /// The environment in which the experiment ran.
    pub stage: Stage,
    /// One run per repetition.
    pub runs: Vec<Run>,
}

/// The environment in which an experiment runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "kind")]
pub enum Stage {
    /// Real processes in network namespaces on this host.
    Processes,
    /// The simulator.
    Simulation {
        /// The seed for all randomness in the simulation.
        seed: u64,
    },
}

/// One repetition. Times are in milliseconds since its start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Run {
    /// The initial state of each member.
    pub start: BTreeMap<NodeId, MemberState>,
    /// The time at which observation ended.
    pub ended_ms: u64,
    /// The time at which all faults were cleared and all members had converged, or `None` if they never converged.
    pub settled_ms: Option<u64>,
    /// The events that members reported, in chronological order.
    pub sights: Vec<ObservedEvent>,
    /// The executed steps.
    pub marks: Vec<Mark>,
    /// The names that steps assigned with `as`.
    pub names: BTreeMap<String, BTreeSet<NodeId>>,
    /// The indexes of the steps that never became due.
    pub skipped: Vec<usize>,
    /// The clients' writes, in the order of their responses.
    pub writes: Vec<Write>,
    /// The keys of acknowledged writes that were missing at the end.
    pub lost: Vec<String>,
    /// The keys of refused writes that were present at the end.
    pub resurrected: Vec<String>,
}

/// The Raft state of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberState {
    /// `leader`, `follower`, `candidate`, `learner` or `down`.
    pub role: String,
    pub term: Term,
    /// The index of the member's last log entry.
    pub last: u64,
    /// The index of the last entry that the member knows to be committed.
    pub committed: u64,
}

impl MemberState {
    /// Returns the state of a member that has not reported anything yet.
    pub fn unknown() -> Self {
        Self {
            role: "down".to_owned(),
            term: 0,
            last: 0,
            committed: 0,
        }
    }

    /// Updates the state with an event that the member reported.
    pub fn observe(&mut self, term: Term, event: &Event) {
        // Vote requests and responses carry the term that the candidate wants to win, which may not be the member's
        // own.
        if !matches!(
            event,
            Event::VoteAsked { .. } | Event::VoteAnswered { .. } | Event::VoteCast { .. }
        ) {
            // A leader that sees a higher term has stepped down, even before it reports the role change.
            if term > self.term && self.role == "leader" {
                "follower".clone_into(&mut self.role);
            }
            self.term = term;
        }
        match event {
            Event::Role { role } => self.role.clone_from(role),
            Event::Append { last, .. } => self.last = *last,
            Event::Truncate { kept, .. } => self.last = *kept,
            Event::Commit { committed } => self.committed = *committed,
            _ => {}
        }
    }
}

/// An event that a member reported.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObservedEvent {
    /// The time of the event.
    pub at_ms: u64,
    /// The member that reported the event.
    pub member: NodeId,
    /// The term that the event belongs to.
    pub term: Term,
    pub event: Event,
}

/// A step that was executed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mark {
    /// The step's index in the timeline.
    pub step: usize,
    /// The time of execution.
    pub at_ms: u64,
    /// The time at which the effect expires, if it has a duration.
    pub until_ms: Option<u64>,
    /// The step's action.
    pub verb: Verb,
    /// The target members.
    pub members: BTreeSet<NodeId>,
    /// A short description.
    pub text: String,
    /// The error, if the step failed.
    pub problem: Option<String>,
}

/// A client's write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Write {
    /// The number of the client.
    pub client: u32,
    /// The member that the write was sent to.
    pub member: NodeId,
    /// The time at which the request was sent.
    pub asked_ms: u64,
    /// The time at which the response arrived or the client timed out.
    pub answered_ms: u64,
    pub outcome: Outcome,
}

/// The outcome of a write from the client's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// The write was applied permanently.
    Acknowledged,
    /// The write was not applied and never will be.
    Refused,
    /// The write may or may not have been applied.
    Unknown,
}
