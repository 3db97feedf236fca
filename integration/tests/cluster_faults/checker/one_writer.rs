//! A claim has one writer at a time: a writer never writes again after its successor has written.

use std::collections::BTreeMap;

use super::{Invariant, State};
use crate::timeline::Event;

/// The writers of each claim, in the order of their first records.
#[derive(Default)]
pub(super) struct OneWriter(BTreeMap<String, Vec<String>>);

impl Invariant for OneWriter {
    fn observe(&mut self, _: &State, event: &Event) -> Result<(), String> {
        let Event::Synced(record) = event else { return Ok(()) };
        let writers = self.0.entry(record.claim.clone()).or_default();
        match writers.last() {
            Some(latest) if *latest == record.writer => {}
            Some(latest) if writers.contains(&record.writer) => {
                return Err(format!(
                    "{} and {latest} write to the claim of {} at once",
                    record.writer, record.claim
                ));
            }
            _ => writers.push(record.writer.clone()),
        }
        Ok(())
    }
}
