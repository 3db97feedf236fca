//! A node never runs two copies of a container of the same pod name at once.

use std::collections::BTreeSet;

use super::{Invariant, State};
use crate::timeline::{Container, Event};

/// The containers that run.
#[derive(Default)]
pub(super) struct OneCopy(BTreeSet<Container>);

impl Invariant for OneCopy {
    fn observe(&mut self, state: &State, event: &Event) -> Result<(), String> {
        match event {
            Event::ContainerStopped(container) => drop(self.0.remove(container)),
            Event::ContainerStarted(container) if !self.0.insert(container.clone()) => {
                return Err(format!(
                    "{} runs {} twice {}",
                    container.node,
                    container.pod,
                    state.circumstances()
                ));
            }
            _ => {}
        }
        Ok(())
    }
}
