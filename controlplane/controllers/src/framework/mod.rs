//! What runs every controller: the manager, the reconcile loop, its queue, and the execution of plans.

pub mod action;
pub(crate) mod cached_snapshot;
pub mod clock;
pub mod cluster;
mod controller;
pub(crate) mod decision;
mod dispatcher;
pub mod events;
pub(crate) mod factory;
mod full_pass;
pub(crate) mod index;
pub(crate) mod locked;
pub mod manager;
pub(crate) mod node_totals;
mod panics;
pub mod perform;
pub(crate) mod reconciler;
pub mod runner;
mod slot;
pub mod standby;
pub(crate) mod throttle;
pub mod work_queue;
