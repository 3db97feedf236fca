//! Stops a node's pods before the node stops, as a deletion would: preStop hook, stop signal, grace period, sidecars
//! last.
//!
//! The pods' objects, sandboxes and volumes remain, and the next agent starts the containers again. All required state
//! is on the node, so no master has to be reachable. [`request`] delegates to a running agent, which keeps serving DNS
//! and renewing its Lease meanwhile. [`stop_without_agent_at`] does the same work in the caller's process.

pub(crate) mod coordinator;
mod gate;
mod plan;
mod socket;
mod stopper;

pub(crate) use self::gate::Gate;
pub(crate) use self::plan::after_interruption;
pub use self::socket::request;
pub use self::stopper::stop_without_agent_at;
pub(crate) use self::stopper::was_interrupted;
pub use crate::data_dir::SOCKET;
pub use crate::deprecated::shutdown::*;
