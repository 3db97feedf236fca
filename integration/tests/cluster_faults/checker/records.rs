//! The volumes contain every record that a pod has synced.

use std::time::Duration;

use super::{Invariant, State};
use crate::timeline::{Event, Record};

#[derive(Default)]
pub(super) struct Records(Vec<(Record, Duration)>);

impl Invariant for Records {
    fn observe(&mut self, state: &State, event: &Event) -> Result<(), String> {
        match event {
            Event::Synced(record) => self.0.push((record.clone(), state.now)),
            Event::Volumes(stored) => {
                let lost: Vec<_> = self.0.iter().filter(|(record, _)| !stored.contains(record)).collect();
                if let Some((record, at)) = lost.first() {
                    return Err(format!(
                        "{} records are lost; the first is {record:?}, synced at {at:.1?}",
                        lost.len()
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
