//! The node's half of [`trierarch_api::failover`]. Containers outlive their agent, so a separate process, the watchdog,
//! fences them.
//!
//! The agent admits pods ([`admission`]) and extends the permit ([`permit`]). The watchdog ([`watchdog`]) stops
//! processes and unmounts volumes, and the [`reset_timer`] resets the node if that does not finish. They share one
//! directory in memory ([`directory`]).

pub(crate) mod admission;
mod directory;
mod mounts;
mod peer_tls;
pub(crate) mod peers;
pub(crate) mod permit;
mod processes;
mod reset_timer;
pub(crate) mod upgrade;
mod watchdog;

pub use directory::Fence;
pub(crate) use directory::uptime;
