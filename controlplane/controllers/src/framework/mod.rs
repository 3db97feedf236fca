//! What runs every controller: the manager, the reconcile loop, its queue, and the execution of plans.

pub mod action;
pub(crate) mod cached_snapshot;
pub mod clock;
pub mod cluster;
pub mod events;
mod full_pass;
pub(crate) mod index;
pub mod manager;
pub(crate) mod node_totals;
pub mod perform;
pub mod runner;
pub mod standby;
pub(crate) mod throttle;
pub mod work_queue;
