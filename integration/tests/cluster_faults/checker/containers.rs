//! A container of the site stops only if a recent step or a lost node gives a reason.

use super::{Invariant, State};
use crate::actions::Stops;
use crate::machine::NODES;
use crate::timeline::Event;
use crate::world::site::WEB;

pub(super) struct Containers;

impl Invariant for Containers {
    fn observe(&mut self, state: &State, event: &Event) -> Result<(), String> {
        let Event::ContainerStopped(container) = event else {
            return Ok(());
        };
        let is_caused_by_step = state
            .recent(state.bound)
            .any(|started| match started.step.action.stops {
                Stops::Nothing => false,
                Stops::OnTarget => started.step.target == Some(container.node) || container.app == WEB,
                Stops::Variant => started.step.variant == container.app,
                Stops::App(app) => app == container.app,
                Stops::Everything => true,
            });
        // A Deployment replaces the pods of a lost node, and later deletes the surplus on any node.
        let was_lost = |node| {
            state
                .ready_since(node)
                .is_none_or(|since| since + state.bound >= state.now)
        };
        if is_caused_by_step || (container.app == WEB && NODES.into_iter().any(was_lost)) {
            return Ok(());
        }
        Err(format!(
            "the container of {} stopped on {} {}",
            container.pod,
            container.node,
            state.circumstances()
        ))
    }
}
