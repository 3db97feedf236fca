//! A node whose agent runs resolves names for its pods, whatever happens to the masters and the other nodes.

use super::{Invariant, State};
use crate::actions::{Resource, Stops};
use crate::timeline::{Check, Event, Phase};

pub(super) struct Dns;

impl Invariant for Dns {
    fn observe(&mut self, state: &State, _: &Event) -> Result<(), String> {
        // No failover is involved, so half of the bound is enough.
        let limit = state.bound / 2;
        for (check, failure) in &state.failing {
            let Check::Dns(node) = *check else { continue };
            let restarted = state.restarted.get(&node).copied().unwrap_or_default();
            if failure.since.max(restarted) + limit > state.now {
                continue;
            }
            let is_excused = state.recent(limit).any(|started| {
                let (action, is_target) = (started.step.action, started.step.target == Some(node));
                let is_agent_away = action.needs.contains(&Resource::Process)
                    && (started.phase < Phase::Settling || started.since + limit > state.now);
                action.stops == Stops::Everything || (is_target && (action.stops == Stops::OnTarget || is_agent_away))
            });
            if !is_excused {
                return Err(format!(
                    "{check} has failed for {:.1?} {}",
                    state.now - failure.since,
                    state.circumstances()
                ));
            }
        }
        Ok(())
    }
}
