//! Forwards connections between the host and a local cluster.

pub mod forward;
pub(super) mod localhost;
pub mod loopback_proxy;
