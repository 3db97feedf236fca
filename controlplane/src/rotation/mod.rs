//! Online rotation of the join tokens, the service account key and the CAs.
//!
//! Each step of a rotation ([`plan`]) is one write to the store, which contains the whole new bundle in encrypted form
//! (`record`). Every master watches that key, starts to use the bundle, saves it and acknowledges it (`follower`). A
//! master that was down receives it from Raft like any other write. The leader then passes the change on to the
//! cluster's objects and, through `nodes`, to the agents.

mod follower;
mod nodes;
pub mod plan;
mod record;
mod routes;
#[cfg(test)]
mod tests;

pub(crate) use self::follower::{Credentials, Follower};
pub(crate) use self::nodes::NodeCredentials;
pub use self::record::{RecordError, backup, current};
pub use self::routes::PATH;
pub(crate) use self::routes::mount;

/// The name under which masters announce that they follow rotations.
pub const FEATURE: &str = crate::features::ROTATION;
