//! Runs the leader-only components: the scheduler, the controllers, the pings and the masters' endpoints. One Raft
//! election fails all of them over.
//!
//! `role.rs` follows the elections. On a new leader, `bootstrap.rs` prepares the cluster's objects, and `leader.rs`
//! then starts the components that `tree.rs` lists.

pub(crate) mod bootstrap;
pub(crate) mod handover;
pub(crate) mod leader;
pub(crate) mod parts;
pub(crate) mod role;

pub use self::parts::Parts;
pub use crate::deprecated::leadership::*;
