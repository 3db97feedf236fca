//! A node's pods resolve names, whatever happens to the masters, to the other nodes or to the node's own agent.

use super::{Invariant, State};
use crate::actions::Stops;
use crate::timeline::{Check, Event};

pub(super) struct Dns;

impl Invariant for Dns {
    fn observe(&mut self, state: &State, _: &Event) -> Result<(), String> {
        // No failover is involved, so half of the bound is enough.
        let limit = state.bound / 2;
        for (check, failure) in &state.failing {
            let Check::Dns(node) = *check else { continue };
            let may_be_stopped = || {
                state.recent(limit).any(|started| match started.step.action.stops {
                    Stops::Everything => true,
                    stops => stops == Stops::OnTarget && started.step.target == Some(node),
                })
            };
            if failure.since + limit <= state.now && !may_be_stopped() {
                let time = state.now - failure.since;
                return Err(format!("{check} has failed for {time:.1?} {}", state.circumstances()));
            }
        }
        Ok(())
    }
}
