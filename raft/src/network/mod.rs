//! Peer traffic: framed messages over TCP, optionally with mutual TLS. Replication, heartbeats, snapshots and requests
//! to the leader each have their own connection, to avoid head-of-line blocking.

pub(crate) mod client;
pub(crate) mod frame;
pub(crate) mod inbound;
pub(crate) mod known_peers;
pub(crate) mod link;
pub(crate) mod messages;
pub(crate) mod outgoing;
pub(crate) mod pace;
pub(crate) mod removal;
pub(crate) mod server;
mod snapshot_install;
pub(crate) mod votes;
pub(crate) mod window;

#[cfg(test)]
mod tests;
