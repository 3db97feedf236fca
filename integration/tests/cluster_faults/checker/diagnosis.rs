//! Whenever a check fails for longer than the bound, `health` or `why` names a machine that can be the cause.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Invariant, State};
use crate::machine::{MASTERS, Machine};
use crate::timeline::{Check, Event};

/// For each check, the start of the last failure that a diagnosis has explained.
#[derive(Default)]
pub(super) struct Diagnosis(BTreeMap<Check, Duration>);

/// Returns the impaired machines on which a check depends, or all on which it depends if none of them is impaired.
fn causes(state: &State, check: Check) -> BTreeSet<Machine> {
    let depends_on =
        |machine: &Machine| machine.is_master() || check.node() == Some(*machine) || matches!(check, Check::Site(_));
    let impaired: BTreeSet<Machine> = state.impaired().into_iter().filter(depends_on).collect();
    if impaired.is_empty() {
        MASTERS.into_iter().chain(check.node()).collect()
    } else {
        impaired
    }
}

impl Invariant for Diagnosis {
    fn observe(&mut self, state: &State, event: &Event) -> Result<(), String> {
        let Event::Diagnosis { started, named, .. } = event else {
            return Ok(());
        };
        for (check, failure, since) in state.overdue() {
            let causes = causes(state, check);
            if !causes.is_disjoint(named) {
                self.0.insert(check, since);
            } else if *started >= since + state.bound && self.0.get(&check) != Some(&since) {
                let causes: Vec<String> = causes.iter().map(Machine::to_string).collect();
                return Err(format!(
                    "neither health nor why names {}, although {check} has failed for {:.1?} {}: {}",
                    causes.join(" or "),
                    state.now - failure.since,
                    state.circumstances(),
                    failure.reason
                ));
            }
        }
        Ok(())
    }
}
