//! The streaming port: logs, exec, attach, port-forward and the masters' tunnel into the pod network.

pub(crate) mod acceptor;
mod auth;
mod configz;
mod connect;
mod diagnostics;
pub mod dial;
mod listeners;
pub mod logs;
mod node_logs;
mod process_io;
mod protocols;
pub mod remote;
mod running_pods;
pub mod server;
mod socket;
#[cfg(test)]
mod tests;
mod usage;
mod volumes;

// The folders only group the files. Their modules are used through these paths.
pub(crate) use self::auth::unauthorized;
use self::auth::{access, authorizer, reviewed_stream};
pub use self::protocols::{channels, spdy, spdy_session, tunnel, websocket};
pub use self::usage::stats;
use self::usage::{disk, rates, series};
