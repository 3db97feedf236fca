//! Forwards connections between the host and a local cluster.

pub(super) mod admin_client;
pub mod forward;
pub mod localhost;
pub mod loopback_proxy;
pub mod stored_network;
