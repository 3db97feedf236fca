//! Decides which timeline steps are due, based on the time and on the events that members report. The experiment runner
//! polls the [`Director`] and executes the returned actions, so it does not need to know the file format.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use trierarch_raft::NodeId;
use trierarch_raft::experiment::{Direction, FOR_MS_MAX, Fault, FaultKind, TimersChange};
use trierarch_raft::happenings::Event;

use crate::experiment::{Experiment, FaultSpec, Step, Trigger};
use crate::recording::{Mark, MemberState, ObservedEvent};
use crate::target::{self, Target, TargetContext};
use crate::verb::Verb;

/// An action to perform on a member.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Kill the member's process.
    Kill,
    /// Restart the killed process.
    Start,
    /// Suspend the member's process.
    Stop,
    /// Resume the suspended process.
    Continue,
    /// Transfer leadership to the given member, or to any member if `None`.
    Transfer(Option<NodeId>),
    /// Start an election.
    Campaign,
    /// Inject a fault.
    Fault(Fault),
    /// Clear the member's faults.
    Clear,
    /// Override the member's timers temporarily.
    Timers(TimersChange),
}

/// An action that is due now, and the member to perform it on.
#[derive(Clone, Debug, PartialEq)]
pub struct Order {
    /// The target member.
    pub member: NodeId,
    /// The action to perform.
    pub action: Action,
    /// The index of the step's [`Mark`], to pass to [`Director::failed`] if the action fails.
    pub mark: usize,
}

/// Tracks the progress of a timeline.
pub struct Director<'a> {
    experiment: &'a Experiment,
    members: BTreeSet<NodeId>,
    member_states: BTreeMap<NodeId, MemberState>,
    running: BTreeSet<NodeId>,
    next_step: usize,
    /// The time at which the previous step was executed.
    previous_step_ms: u64,
    /// The time at which the next step's trigger was observed.
    triggered_ms: Option<u64>,
    names: BTreeMap<String, BTreeSet<NodeId>>,
    marks: Vec<Mark>,
}

impl<'a> Director<'a> {
    /// Creates a director for the start of a repetition, when all members are running and have the given states.
    pub fn new(experiment: &'a Experiment, initial_states: BTreeMap<NodeId, MemberState>) -> Self {
        let members: BTreeSet<NodeId> = (1..=experiment.members).collect();
        let running = members.clone();
        Self {
            experiment,
            members,
            member_states: initial_states,
            running,
            next_step: 0,
            previous_step_ms: 0,
            triggered_ms: None,
            names: BTreeMap::new(),
            marks: Vec::new(),
        }
    }

    /// Processes an event that a member reported.
    pub fn observe(&mut self, observed: &ObservedEvent) {
        self.member_states
            .entry(observed.member)
            .or_insert_with(MemberState::unknown)
            .observe(observed.term, &observed.event);
        let trigger = self.experiment.timeline.get(self.next_step).and_then(|step| step.on);
        let is_triggered = match trigger {
            Some(Trigger::LeaderElected) => matches!(&observed.event, Event::Role { role } if role == "leader"),
            Some(Trigger::Candidacy) => matches!(&observed.event, Event::VoteAsked { pre_vote: false, .. }),
            Some(Trigger::HeartbeatMissed) => matches!(observed.event, Event::HeartbeatMissed { .. }),
            Some(Trigger::CaughtUp) | None => false,
        };
        if is_triggered && observed.at_ms >= self.previous_step_ms {
            self.triggered_ms.get_or_insert(observed.at_ms);
        }
    }

    /// Returns the actions that are due at `now_ms`. Several steps may be due at once.
    pub fn step(&mut self, now_ms: u64) -> Vec<Order> {
        let mut orders = Vec::new();
        while let Some(step) = self
            .experiment
            .timeline
            .get(self.next_step)
            .filter(|step| self.is_due(step, now_ms))
        {
            // The step stays pending while its target cannot be resolved, for example while there is no leader.
            let Some(found) = self.execute_step(step, now_ms) else {
                break;
            };
            orders.extend(found);
            self.next_step += 1;
            (self.previous_step_ms, self.triggered_ms) = (now_ms, None);
        }
        orders
    }

    fn is_due(&mut self, step: &Step, now_ms: u64) -> bool {
        let after_ms = step.after.unwrap_or_default().ms;
        match (step.at, step.on) {
            (Some(at), _) => now_ms >= at.ms,
            (None, Some(Trigger::CaughtUp)) => {
                if self.triggered_ms.is_none() && self.all_caught_up() {
                    self.triggered_ms = Some(now_ms);
                }
                self.triggered_ms.is_some_and(|seen| now_ms >= seen + after_ms)
            }
            (None, Some(_)) => self.triggered_ms.is_some_and(|seen| now_ms >= seen + after_ms),
            (None, None) => now_ms >= self.previous_step_ms + after_ms,
        }
    }

    fn all_caught_up(&self) -> bool {
        let mut running_states = self.running.iter().filter_map(|id| self.member_states.get(id));
        let committed = self
            .member_states
            .values()
            .map(|state| state.committed)
            .max()
            .unwrap_or(0);
        running_states.all(|state| state.committed + 50 >= committed && state.role != "down")
    }

    /// Returns the current leader: among the running members that report the leader role, the one with the highest
    /// term.
    pub fn leader(&self) -> Option<NodeId> {
        let leads = |id: &&NodeId| self.member_states.get(id).is_some_and(|state| state.role == "leader");
        self.running
            .iter()
            .filter(leads)
            .max_by_key(|id| self.member_states.get(id).map(|state| state.term))
            .copied()
    }

    fn resolve_target(&self, target: &Target) -> Option<BTreeSet<NodeId>> {
        target.find(TargetContext {
            leader: self.leader(),
            running: &self.running,
            members: &self.members,
            names: &self.names,
        })
    }

    fn execute_step(&mut self, step: &Step, now_ms: u64) -> Option<Vec<Order>> {
        let members = match (&step.target, step.verb) {
            (Some(target), _) => self.resolve_target(target)?,
            (None, Verb::Transfer) => BTreeSet::from([self.leader()?]),
            (None, Verb::Heal) => self.members.clone(),
            (None, _) => BTreeSet::new(),
        };
        let to = match &step.to {
            Some(target) => self.resolve_target(target)?.first().copied(),
            None => None,
        };
        let lasting_ms = step
            .lasting
            .map_or_else(|| FOR_MS_MAX.min(self.experiment.duration.ms), |lasting| lasting.ms);
        let mut actions = Vec::new();
        for member in &members {
            match step.verb {
                Verb::Kill => actions.push((*member, Action::Kill)),
                Verb::Restart => actions.push((*member, Action::Start)),
                Verb::Stop => actions.push((*member, Action::Stop)),
                Verb::Continue => actions.push((*member, Action::Continue)),
                Verb::Transfer => actions.push((*member, Action::Transfer(to))),
                Verb::Campaign => actions.push((*member, Action::Campaign)),
                Verb::Clear | Verb::Heal => actions.push((*member, Action::Clear)),
                Verb::Timers => {
                    let change = TimersChange {
                        for_ms: lasting_ms,
                        ..step.timers.unwrap_or_default()
                    };
                    actions.push((*member, Action::Timers(change)));
                }
                Verb::Fault => {
                    let spec = step.fault.as_ref()?;
                    for fault in self.faults(spec, lasting_ms)? {
                        actions.push((*member, Action::Fault(fault)));
                    }
                }
                Verb::Partition => {
                    for other in self.members.difference(&members) {
                        let fault = Fault {
                            peer: Some(*other),
                            ..Fault::new(FaultKind::Drop, Duration::from_millis(lasting_ms))
                        };
                        actions.push((*member, Action::Fault(fault)));
                    }
                }
                Verb::Mark => {}
            }
        }
        for (member, action) in &actions {
            self.track_action(*member, action);
        }
        if let Some(name) = &step.called {
            self.names.insert(name.clone(), members.clone());
        }
        let ends_by_itself = matches!(step.verb, Verb::Fault | Verb::Partition | Verb::Timers);
        self.marks.push(Mark {
            step: self.next_step,
            at_ms: now_ms,
            until_ms: ends_by_itself.then_some(now_ms + lasting_ms),
            verb: step.verb,
            text: describe(step, &members, to),
            members,
            problem: None,
        });
        let mark = self.marks.len() - 1;
        Some(
            actions
                .into_iter()
                .map(|(member, action)| Order { member, action, mark })
                .collect(),
        )
    }

    /// Updates the tracked state of a member for an action on it.
    fn track_action(&mut self, member: NodeId, action: &Action) {
        match action {
            Action::Kill | Action::Stop => self.running.remove(&member),
            Action::Start | Action::Continue => self.running.insert(member),
            _ => return,
        };
        if let (Action::Kill, Some(state)) = (action, self.member_states.get_mut(&member)) {
            "down".clone_into(&mut state.role);
        }
    }

    /// Builds one fault for each peer that the specification names, or a single fault for all peers if it names none.
    fn faults(&self, spec: &FaultSpec, for_ms: u64) -> Option<Vec<Fault>> {
        let fault = Fault {
            direction: spec.direction,
            probability: spec.probability,
            delay_ms: spec.delay_ms,
            jitter_ms: spec.jitter_ms,
            ..Fault::new(spec.kind, Duration::from_millis(for_ms))
        };
        let Some(peer) = &spec.peer else {
            return Some(vec![fault]);
        };
        Some(
            self.resolve_target(peer)?
                .into_iter()
                .map(|peer| Fault {
                    peer: Some(peer),
                    ..fault.clone()
                })
                .collect(),
        )
    }

    /// Records that an action failed.
    pub fn failed(&mut self, mark: usize, why: String) {
        if let Some(mark) = self.marks.get_mut(mark) {
            mark.problem = Some(why);
        }
    }

    /// Returns whether all steps have been executed.
    pub fn is_done(&self) -> bool {
        self.next_step >= self.experiment.timeline.len()
    }

    /// Returns the last known state of each member.
    pub fn member_states(&self) -> &BTreeMap<NodeId, MemberState> {
        &self.member_states
    }

    /// Returns the executed steps, the names assigned with `as`, and the indexes of the steps that never became due.
    pub fn finish(self) -> (Vec<Mark>, BTreeMap<String, BTreeSet<NodeId>>, Vec<usize>) {
        (
            self.marks,
            self.names,
            (self.next_step..self.experiment.timeline.len()).collect(),
        )
    }
}

/// Returns a short description of a step, with its resolved target members.
fn describe(step: &Step, members: &BTreeSet<NodeId>, to: Option<NodeId>) -> String {
    let names: Vec<String> = members.iter().map(|member| target::name(*member)).collect();
    let subject = names.join(", ");
    // Verb endings for a singular or plural subject.
    let (s_suffix, es_suffix) = if names.len() == 1 { ("s", "es") } else { ("", "") };
    let lasting = step
        .lasting
        .map_or_else(String::new, |lasting| format!(" for {lasting}"));
    match step.verb {
        Verb::Kill => format!("{subject} killed"),
        Verb::Restart => format!("{subject} restarted"),
        Verb::Stop => format!("{subject} stopped"),
        Verb::Continue => format!("{subject} go{es_suffix} on"),
        Verb::Transfer => match to {
            Some(to) => format!("{subject} transfer{s_suffix} leadership to {}", target::name(to)),
            None => format!("{subject} transfer{s_suffix} leadership"),
        },
        Verb::Campaign => format!("{subject} campaign{s_suffix}"),
        Verb::Clear => format!("faults on {subject} cleared"),
        Verb::Partition => format!("{subject} partitioned{lasting}"),
        Verb::Heal => "all faults cleared".to_owned(),
        Verb::Timers => format!("timers changed on {subject}{lasting}"),
        Verb::Mark => step.name.clone().unwrap_or_default(),
        Verb::Fault => step.fault.as_ref().map_or_else(String::new, |fault| {
            format!("{}{lasting}", describe_fault(fault, &subject))
        }),
    }
}

fn describe_fault(fault: &FaultSpec, subject: &str) -> String {
    let peer = fault
        .peer
        .as_ref()
        .map_or_else(String::new, |peer| format!(" {}", peer.words().join(", ")));
    let percentage = fault
        .probability
        .filter(|probability| *probability < 1.0)
        .map_or_else(String::new, |p| format!(" {:.0} % of", p * 100.0));
    let delay = fault.delay_ms.map_or_else(String::new, |ms| format!(" by {ms} ms"));
    let traffic = match fault.direction.unwrap_or(Direction::Both) {
        Direction::In => format!("traffic from{}", if peer.is_empty() { " its peers" } else { &peer }),
        Direction::Out => format!("traffic to{}", if peer.is_empty() { " its peers" } else { &peer }),
        Direction::Both => format!("all traffic with{}", if peer.is_empty() { " its peers" } else { &peer }),
    };
    match fault.kind {
        FaultKind::Drop => format!("{subject}:{percentage} {traffic} is dropped"),
        FaultKind::Delay => format!("{subject}: {traffic} is delayed{delay}"),
        FaultKind::Duplicate => format!("{subject}:{percentage} {traffic} is duplicated"),
        FaultKind::Reorder => format!("{subject}:{percentage} {traffic} is reordered"),
        FaultKind::Pause => format!("{subject} pauses"),
        FaultKind::SlowSync => format!(
            "{subject}: every sync takes {} ms longer",
            fault.delay_ms.unwrap_or_default()
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member_states(leader: NodeId) -> BTreeMap<NodeId, MemberState> {
        let state = |id| MemberState {
            role: if id == leader { "leader" } else { "follower" }.to_owned(),
            term: 3,
            last: 9,
            committed: 9,
        };
        (1..=3).map(|id| (id, state(id))).collect()
    }

    fn elected(member: NodeId, at_ms: u64) -> ObservedEvent {
        ObservedEvent {
            at_ms,
            member,
            term: 4,
            event: Event::Role {
                role: "leader".to_owned(),
            },
        }
    }

    #[test]
    fn steps_are_due_at_times_and_after_events() {
        let text = "
title: t
members: 3
duration: 9s
timeline:
  - {at: 1s, do: kill, target: leader, as: victim}
  - {on: leader-elected, after: 500ms, do: restart, target: victim}
  - {after: 1s, do: transfer, to: victim}
";
        let experiment = Experiment::read(text).unwrap();
        let mut director = Director::new(&experiment, member_states(2));
        assert_eq!(director.step(999), []);
        assert_eq!(
            director.step(1000),
            [Order {
                member: 2,
                action: Action::Kill,
                mark: 0
            }]
        );
        assert_eq!(director.leader(), None);
        assert_eq!(director.step(1600), []);
        director.observe(&elected(3, 1610));
        assert_eq!((director.leader(), director.step(2109)), (Some(3), vec![]));
        assert_eq!(
            director.step(2110),
            [Order {
                member: 2,
                action: Action::Start,
                mark: 1
            }]
        );
        assert!(!director.is_done());
        assert_eq!(
            director.step(3110),
            [Order {
                member: 3,
                action: Action::Transfer(Some(2)),
                mark: 2
            }]
        );
        assert!(director.is_done());
        let (marks, names, skipped) = director.finish();
        assert_eq!(
            marks.iter().map(|mark| mark.text.as_str()).collect::<Vec<_>>(),
            ["m2 killed", "m2 restarted", "m3 transfers leadership to m2"]
        );
        assert_eq!((names["victim"].clone(), skipped), (BTreeSet::from([2]), vec![]));
    }

    #[test]
    fn an_event_before_the_previous_step_does_not_trigger() {
        let text = "
title: t
members: 3
duration: 9s
timeline:
  - {at: 1s, do: mark, name: one}
  - {on: leader-elected, do: mark, name: two}
";
        let experiment = Experiment::read(text).unwrap();
        let mut director = Director::new(&experiment, member_states(1));
        director.observe(&elected(1, 500));
        assert_eq!(director.step(1000), []);
        assert!(!director.is_done());
        assert_eq!(director.finish().2, [1]);
    }

    #[test]
    fn a_partition_drops_traffic_with_every_other_member() {
        let text = "
title: t
members: 3
duration: 9s
timeline:
  - {at: 0ms, do: partition, target: leader, for: 2s}
  - {at: 0ms, do: fault, target: m3, fault: {kind: delay, delayMs: 80, direction: out, peer: followers}, for: 1s}
";
        let experiment = Experiment::read(text).unwrap();
        let mut director = Director::new(&experiment, member_states(1));
        let orders = director.step(0);
        let faults: Vec<(NodeId, Option<NodeId>, FaultKind, u64)> = orders
            .iter()
            .filter_map(|order| match &order.action {
                Action::Fault(fault) => Some((order.member, fault.peer, fault.kind, fault.for_ms)),
                _ => None,
            })
            .collect();
        assert_eq!(
            faults,
            [
                (1, Some(2), FaultKind::Drop, 2000),
                (1, Some(3), FaultKind::Drop, 2000),
                (3, Some(2), FaultKind::Delay, 1000),
                (3, Some(3), FaultKind::Delay, 1000),
            ]
        );
    }
}
