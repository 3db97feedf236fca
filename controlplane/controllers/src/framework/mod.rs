//! What runs every controller: the manager, the reconcile loop, its queue, and the execution of plans.

pub mod action;
pub(crate) mod cached_snapshot;
pub mod clock;
pub mod cluster;
pub mod events;
pub(crate) mod index;
pub mod manager;
pub mod perform;
pub mod runner;
pub(crate) mod throttle;
pub mod work_queue;
