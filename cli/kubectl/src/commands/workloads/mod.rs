//! The commands that start, update and scale workloads.

pub mod rollout;
pub mod run;
pub mod scale;
pub mod set;
