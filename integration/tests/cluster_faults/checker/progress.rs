//! While a majority of the masters is healthy, writes succeed, no watch is stale and every Ready node works, within
//! the bound. A node without a fault of its own must work too, so it cannot excuse itself by being NotReady.

use super::{Invariant, State};
use crate::actions::Effect;
use crate::machine::Machine;
use crate::timeline::{Check, Event, Phase};

pub(super) struct Progress;

/// Returns whether a node has no fault of its own, or has been Ready for a whole bound in spite of one. A degraded node
/// may be Ready and yet slow.
fn must_work(state: &State, node: Machine) -> bool {
    let faults = || state.active().filter(|started| started.step.impaired().contains(&node));
    let is_ready = state
        .ready_since(node)
        .is_some_and(|since| since + state.bound <= state.now);
    faults().all(|started| started.step.action.effect != Effect::Degraded)
        && (is_ready || faults().all(|started| started.phase == Phase::Settling))
}

impl Invariant for Progress {
    fn observe(&mut self, state: &State, _: &Event) -> Result<(), String> {
        let must_pass = |check| match check {
            Check::Write | Check::Watch(_) => true,
            Check::NewPod(node) | Check::Dns(node) => must_work(state, node),
            // All pods of the site may be on another node.
            Check::Site(node) => must_work(state, node) && state.impaired().into_iter().all(Machine::is_master),
        };
        match state
            .overdue()
            .find(|(check, ..)| state.has_healthy_majority() && must_pass(*check))
        {
            None => Ok(()),
            Some((check, failure, _)) => Err(format!(
                "{check} has failed for {:.1?} {}: {}",
                state.now - failure.since,
                state.circumstances(),
                failure.reason
            )),
        }
    }
}
