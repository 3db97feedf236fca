//! The commands that start, update and scale workloads.

pub mod autoscale;
pub mod expose;
mod generated;
pub mod rollout;
pub mod run;
pub mod scale;
pub mod set;
