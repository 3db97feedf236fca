//! The commands that read objects and information about the cluster.

pub mod auth;
pub mod describe;
mod dump;
pub mod events;
pub mod explain;
pub mod get;
pub mod history;
pub mod info;
pub mod top;
pub mod wait;
