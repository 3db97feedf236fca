//! Every master has every acknowledged write at the end, except those that a restore or recovery may discard.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Invariant, State};
use crate::timeline::Event;

/// The names of the objects, with the time of their acknowledgement.
#[derive(Default)]
pub(super) struct Writes(BTreeMap<String, Duration>);

impl Invariant for Writes {
    fn observe(&mut self, state: &State, event: &Event) -> Result<(), String> {
        match event {
            Event::Acknowledged(name) => drop(self.0.insert(name.clone(), state.now)),
            Event::Rewound(since) => self.0.retain(|_, at| *at < *since),
            Event::Stored(master, names) => {
                let lost: Vec<_> = self.0.iter().filter(|(name, _)| !names.contains(*name)).collect();
                if let Some((name, at)) = lost.iter().min_by_key(|(_, at)| **at) {
                    let count = lost.len();
                    return Err(format!(
                        "{master} lacks {count} objects; the first is {name}, acknowledged at {at:.1?}"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
