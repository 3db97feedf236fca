//! The lifecycle of a master: it becomes a member, runs the components of `tree.rs`, and shuts down.

mod config;
mod inputs;
mod lifecycle;
mod membership;
mod routes;
#[cfg(test)]
mod tests;

pub use trierarch_apiserver::monitoring::health::LEADER_HEADER;
pub use trierarch_apiserver::{external, hand_over};

pub use self::config::{Config, Start, service_account_issuer};
pub use self::lifecycle::serve;
pub use crate::deprecated::master::*;
