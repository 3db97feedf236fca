//! The scheduler, which places pods on nodes. Its decisions are pure functions of an in-memory table of nodes, and one
//! actor performs the I/O.
//!
//! This crate does not depend on HTTP, the store or Raft: it receives `trierarch_api` changes and writes through
//! [`cluster::SchedulerCluster`].
//!
//! Start reading at [`core`] (the inputs and outputs), then [`place`] (how a node is selected for one pod), then
//! [`filters`] and [`scores`].

pub mod actor;
mod budgets;
pub mod cluster;
pub mod core;
mod deprecated;
pub mod filters;
mod label_index;
mod metrics;
mod nominations;
pub mod place;
mod placed_labels;
pub mod pod;
pub mod preempt;
pub mod queue;
pub mod resources;
pub mod scores;
mod shortfall;
pub mod snapshot;
#[cfg(test)]
mod tests;
mod topology;
mod volume_limits;
mod volumes;
mod writers;

pub use core::{Config, Core, Effect};

pub use actor::{Clock, Handle, Scheduler};
pub use cluster::{Notice, PodId, SchedulerCluster};
