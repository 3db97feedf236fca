//! The kinds that keep a set of pods running.

pub(super) mod sets;
pub mod workload;
