//! The commands that grant access to the cluster.

pub mod certificate;
pub mod reconcile;
