//! Every operation succeeds and the cluster recovers from every fault, with no step beyond the manual's. No master or
//! agent crashes on the way.

use super::{Invariant, State};
use crate::timeline::Event;

/// The shell's codes for a panic, SIGILL, SIGABRT, SIGBUS and SIGSEGV.
const CRASH_CODES: [u8; 5] = [101, 132, 134, 135, 139];

pub(super) struct Recovery;

impl Invariant for Recovery {
    fn observe(&mut self, state: &State, event: &Event) -> Result<(), String> {
        match event {
            Event::Stuck(reason) => Err(reason.clone()),
            Event::Exited(machine, code) if CRASH_CODES.contains(code) => Err(format!(
                "the process of {machine} crashed with code {code} {}",
                state.circumstances()
            )),
            _ => Ok(()),
        }
    }
}
