//! Runs pods. Decisions are pure functions, and actors execute them.
//!
//! The text of an error in this module is the complete message of an event or a status, so it includes its direct
//! source. Print the error itself, not its source chain.

pub mod actor;
pub(crate) mod address;
mod certificates;
pub(crate) mod class_shares;
pub mod context;
pub mod decide;
pub mod effects;
mod exits;
pub(crate) mod handover;
pub mod messages;
mod pod_task;
pub(crate) mod pods_cgroup;
pub(crate) mod runtime_events;
pub mod spec;
pub(crate) mod static_pods;
#[cfg(test)]
pub(crate) mod tests;
pub mod volumes;
pub mod worker;

pub use crate::deprecated::kubelet::*;
