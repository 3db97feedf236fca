//! The streaming port: logs, exec, attach, port-forward and the masters' tunnel into the pod network.

mod access;
mod authorizer;
pub mod channels;
mod configz;
pub mod dial;
mod listeners;
pub mod logs;
mod node_logs;
mod process_io;
mod rates;
pub mod remote;
mod running_pods;
mod series;
pub mod server;
pub mod spdy;
pub mod spdy_session;
pub mod stats;
#[cfg(test)]
mod tests;
pub mod tunnel;
pub(crate) mod unauthorized;
pub mod websocket;
