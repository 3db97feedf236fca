//! The scheduler, which places pods on nodes. Its decisions are pure functions of an in-memory table of nodes, and one
//! actor performs the I/O.
//!
//! This crate does not depend on HTTP, the store or Raft: it receives `trierarch_api` changes and writes through
//! [`cluster::SchedulerCluster`].
//!
//! Start reading at [`core`] (the inputs and outputs), then [`place`] (how a node is selected for one pod), then
//! [`filters`] and [`scores`].

pub mod actor;
mod cache;
pub mod cluster;
pub mod core;
mod deprecated;
pub mod filters;
mod metrics;
pub mod place;
pub mod pod;
pub mod preempt;
pub mod queue;
mod refusal;
pub mod resources;
pub mod scores;
mod shortfall;
mod standby;
#[cfg(test)]
mod tests;
mod visits;
mod volumes;
mod writers;

// The folders only group the files. Their modules are used through these paths.
pub use self::cache::snapshot;
use self::cache::{budgets, label_index, nominations, placed_labels, placed_reader, topology, volume_limits};

pub use core::{Config, Core, Effect};

#[doc(hidden)]
pub use actor::SchedulerGroup;
pub use actor::{Clock, Handle, Scheduler};
pub use cluster::{Notice, PodId, SchedulerCluster};
pub use standby::Standby;
