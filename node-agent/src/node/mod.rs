//! The node's identity and presence in the cluster: certificates, the Node object, its Lease and the leader's pings.

pub(crate) mod addresses;
pub mod bootstrap;
pub mod credentials;
pub(crate) mod host;
mod huge_pages;
pub mod lease;
pub(crate) mod masters;
pub(crate) mod name;
pub(crate) mod pings;
pub(crate) mod problems;
pub(crate) mod registration;
mod rejoin;
pub(crate) mod renewal;
pub mod reserves;
pub(crate) mod runtime_handlers;
pub mod status;
pub(crate) mod status_writer;
