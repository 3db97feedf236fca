//! The reverse proxy that serves Ingresses and Gateways. It runs as a separate process on each node while at least one
//! of them exists.
//!
//! The proxy handles HTTP and TLS and knows nothing about Kubernetes. The agent sends it a complete [`Table`] on each
//! change. Connections survive both configuration changes and agent restarts.
//!
//! Start reading at `routes` and `gateway` (select the backend), then `forward` (proxies the request), then
//! `listen` and `control`.

mod accept;
mod backend;
mod body;
mod cache;
mod certificates;
mod client;
mod config;
mod control;
pub mod extensions;
mod failure;
mod filters;
mod forward;
mod gateway;
mod handover;
mod headers;
mod listen;
mod live_objects;
pub mod options;
mod origin;
mod path;
pub mod ports;
mod refusal;
mod repair;
mod routes;
mod sandbox;
mod shares;
mod table;
mod telemetry;
#[cfg(test)]
mod tests;
mod tunnel;
mod wildcard;
mod workers;

pub use backend::{DEMAND_SOCKET, ServiceUse, mark_connections_to_pods};
pub use config::{Backend, Certificate, Config, Outcome, Route};
pub use control::{listen_in_family, program, program_of, run};
pub use handover::{NEXT_SOCKET, SOCKET};
pub use live_objects::{COUNTS_SOCKET, METRICS_SOCKET, read_counts, read_metrics};
pub use refusal::Refusal;
pub use routes::is_valid_path_pattern;
pub use sandbox::USER_ID;
pub use table::{Binding, Host, KeyPair, PathRoute, Table};
pub use telemetry::LOG_DIRECTORY;
