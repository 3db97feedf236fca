//! The analysis of a run: each member's role over time, the leader of each term, the votes, and the log truncations.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trierarch_raft::happenings::Event;
use trierarch_raft::{NodeId, Term};

// Kept because the type was released under this name.
#[doc(hidden)]
pub use self::Leadership as Reign;
pub use crate::deprecated::story::*;
use crate::recording::{MemberState, ObservedEvent, Run};
use crate::verb::Verb;

/// Pre-vote requests that are sent within this many milliseconds count as one round.
const ROUND_MS: u64 = 40;

/// The analysis of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunAnalysis {
    /// Each member's role and term over time, without gaps.
    pub lanes: BTreeMap<NodeId, Vec<RoleInterval>>,
    /// The leaderships in chronological order.
    pub reigns: Vec<Leadership>,
    /// The elections and pre-vote rounds.
    pub candidacies: Vec<Candidacy>,
    /// The granted and refused votes.
    pub votes: Vec<Ballot>,
    /// The log truncations.
    pub repairs: Vec<Truncation>,
    /// The time and the receiver of each snapshot.
    pub snapshots: Vec<(u64, NodeId)>,
    /// The occasions on which a member detected that the leader's process had exited.
    pub departures: Vec<LeaderExit>,
}

/// An interval in which a member's role and term did not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RoleInterval {
    /// The start of the interval.
    pub from_ms: u64,
    /// The end of the interval.
    pub to_ms: u64,
    /// `leader`, `follower`, `candidate`, `learner`, `down` or `stopped`.
    pub role: String,
    pub term: Term,
}

/// An interval in which a member was the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Leadership {
    pub member: NodeId,
    pub term: Term,
    /// The start of the interval, or 0 if the member was already the leader when the run started.
    pub from_ms: u64,
    /// The time at which the member learned that it was no longer the leader.
    pub to_ms: u64,
    /// Whether the member was already the leader when the run started.
    pub from_before: bool,
}

/// The start of an election or of a pre-vote round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Candidacy {
    pub at_ms: u64,
    /// The candidate.
    pub member: NodeId,
    pub term: Term,
    /// Whether this is a pre-vote, which does not increase any member's term.
    pub pre: bool,
}

/// A granted or refused vote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ballot {
    pub at_ms: u64,
    pub voter: NodeId,
    /// The member that requested the vote.
    pub candidate: NodeId,
    pub term: Term,
    /// Whether this is the response to a pre-vote.
    pub pre: bool,
    /// The reason for the refusal, or `None` if the vote was granted.
    pub refused: Option<String>,
}

/// Entries that were truncated from a log because they conflicted with the leader's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Truncation {
    pub at_ms: u64,
    /// The member whose log was truncated.
    pub member: NodeId,
    pub term: Term,
    /// The index of the first removed entry.
    pub from: u64,
    /// The index of the last removed entry.
    pub to: u64,
}

/// The exit of a leader's process, as detected by another member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LeaderExit {
    pub at_ms: u64,
    /// The member that detected the exit.
    pub member: NodeId,
    /// The former leader.
    pub leader: NodeId,
}

impl Truncation {
    /// Returns the number of removed entries.
    pub fn entries(&self) -> u64 {
        (self.to + 1).saturating_sub(self.from)
    }
}

/// Analyzes a run.
pub fn analyze(run: &Run) -> RunAnalysis {
    let mut analysis = RunAnalysis::default();
    let mut lanes: BTreeMap<NodeId, Lane> = run
        .start
        .iter()
        .map(|(member, state)| (*member, Lane::begin(state.clone())))
        .collect();
    for entry in timeline_entries(run) {
        match entry {
            TimelineEntry::Reported(observed) => {
                let Some(lane) = lanes.get_mut(&observed.member) else {
                    continue;
                };
                analysis.observe(observed);
                lane.observe(observed.at_ms, observed.term, &observed.event);
            }
            TimelineEntry::Executed { at_ms, member, verb } => {
                let Some(lane) = lanes.get_mut(&member) else { continue };
                match verb {
                    Verb::Kill => lane.set_role_override(at_ms, Some("down")),
                    Verb::Stop => lane.set_role_override(at_ms, Some("stopped")),
                    Verb::Continue => lane.resume(at_ms),
                    _ => {}
                }
            }
        }
    }
    for (member, lane) in lanes {
        analysis.lanes.insert(member, lane.end(run.ended_ms));
    }
    let leaderships = analysis.lanes.iter().flat_map(|(member, intervals)| {
        intervals
            .iter()
            .filter(|interval| interval.role == "leader")
            .map(|interval| Leadership {
                member: *member,
                term: interval.term,
                from_ms: interval.from_ms,
                to_ms: interval.to_ms,
                from_before: interval.from_ms == 0,
            })
    });
    analysis.reigns = merge_leaderships(leaderships.collect());
    analysis
}

/// Merges the intervals of the same leader and term, which occur when a leader is suspended and resumed.
fn merge_leaderships(mut leaderships: Vec<Leadership>) -> Vec<Leadership> {
    leaderships.sort_by_key(|leadership| (leadership.term, leadership.member, leadership.from_ms));
    let mut merged: Vec<Leadership> = Vec::new();
    for leadership in leaderships {
        match merged.last_mut() {
            Some(last) if (last.term, last.member) == (leadership.term, leadership.member) => {
                last.to_ms = leadership.to_ms
            }
            _ => merged.push(leadership),
        }
    }
    merged.sort_by_key(|leadership| (leadership.from_ms, leadership.term));
    merged
}

enum TimelineEntry<'a> {
    Reported(&'a ObservedEvent),
    Executed { at_ms: u64, member: NodeId, verb: Verb },
}

impl TimelineEntry<'_> {
    fn at_ms(&self) -> u64 {
        match self {
            Self::Reported(observed) => observed.at_ms,
            Self::Executed { at_ms, .. } => *at_ms,
        }
    }
}

/// Returns the reported events and executed steps in chronological order. At equal times the step comes first, because
/// it is the cause.
fn timeline_entries(run: &Run) -> Vec<TimelineEntry<'_>> {
    let executed = run.marks.iter().flat_map(|mark| {
        mark.members.iter().map(|member| TimelineEntry::Executed {
            at_ms: mark.at_ms,
            member: *member,
            verb: mark.verb,
        })
    });
    let mut entries: Vec<TimelineEntry<'_>> = executed.chain(run.sights.iter().map(TimelineEntry::Reported)).collect();
    entries.sort_by_key(TimelineEntry::at_ms);
    entries
}

impl RunAnalysis {
    fn observe(&mut self, observed: &ObservedEvent) {
        let (at_ms, member, term) = (observed.at_ms, observed.member, observed.term);
        match &observed.event {
            Event::VoteAsked { pre_vote: pre, .. } => {
                let same = |other: &Candidacy| (other.member, other.pre) == (member, *pre);
                let last = self.candidacies.iter().rev().find(|other| same(other));
                // A round sends one request per peer, and pre-vote rounds repeat within the same term.
                let is_new = last.is_none_or(|last| {
                    if *pre {
                        at_ms > last.at_ms + ROUND_MS
                    } else {
                        last.term != term
                    }
                });
                if is_new {
                    self.candidacies.push(Candidacy {
                        at_ms,
                        member,
                        term,
                        pre: *pre,
                    });
                }
            }
            Event::VoteCast {
                candidate,
                pre_vote,
                granted,
                why,
            } => {
                let refused = (!granted).then(|| why.clone().unwrap_or_default());
                self.votes.push(Ballot {
                    at_ms,
                    voter: member,
                    candidate: *candidate,
                    term,
                    pre: *pre_vote,
                    refused,
                });
            }
            Event::Truncate { kept, last } => self.repairs.push(Truncation {
                at_ms,
                member,
                term,
                from: kept + 1,
                to: *last,
            }),
            Event::SnapshotReceived { .. } => self.snapshots.push((at_ms, member)),
            Event::LeaderGone { leader } => self.departures.push(LeaderExit {
                at_ms,
                member,
                leader: *leader,
            }),
            _ => {}
        }
    }
}

/// Builds the role intervals of one member.
struct Lane {
    intervals: Vec<RoleInterval>,
    state: MemberState,
    from_ms: u64,
    /// A status (`down` or `stopped`) that is shown instead of the member's role.
    role_override: Option<&'static str>,
}

impl Lane {
    fn begin(initial_state: MemberState) -> Self {
        Self {
            intervals: Vec::new(),
            state: initial_state,
            from_ms: 0,
            role_override: None,
        }
    }

    fn displayed_state(&self) -> (String, Term) {
        (
            self.role_override
                .map_or_else(|| self.state.role.clone(), str::to_owned),
            self.state.term,
        )
    }

    fn close_interval(&mut self, at_ms: u64, (role, term): (String, Term)) {
        if at_ms > self.from_ms {
            self.intervals.push(RoleInterval {
                from_ms: self.from_ms,
                to_ms: at_ms,
                role,
                term,
            });
        }
        self.from_ms = at_ms;
    }

    fn set_role_override(&mut self, at_ms: u64, status: Option<&'static str>) {
        let before = self.displayed_state();
        self.role_override = status;
        if self.displayed_state() != before {
            self.close_interval(at_ms, before);
        }
    }

    fn resume(&mut self, at_ms: u64) {
        if self.role_override == Some("stopped") {
            self.set_role_override(at_ms, None);
        }
    }

    fn observe(&mut self, at_ms: u64, term: Term, event: &Event) {
        let before = self.displayed_state();
        // A killed process reports nothing, so this event comes from the restarted one.
        if self.role_override == Some("down") && matches!(event, Event::Role { .. }) {
            self.role_override = None;
        }
        self.state.observe(term, event);
        if self.displayed_state() != before {
            self.close_interval(at_ms, before);
        }
    }

    fn end(mut self, at_ms: u64) -> Vec<RoleInterval> {
        let state = self.displayed_state();
        self.close_interval(at_ms, state);
        self.intervals
    }
}
