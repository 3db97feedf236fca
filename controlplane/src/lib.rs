//! The master process: identity, joining, and the wiring of store, API server, scheduler and controllers.
//!
//! This crate makes no decisions about API objects. The scheduler and controllers run only on the Raft leader, and all
//! their writes are fenced by the term in which they started.
//!
//! Start with [`master`] (the startup order), then [`leadership`] (the leader-only components), then [`identity`].

mod address_range;
pub mod api_address;
pub mod audit;
mod autoscaler_metrics;
pub mod backups;
pub mod bootstrap;
pub mod clock;
mod data_dir;
mod deprecated;
pub mod disaster;
pub mod encryption;
pub mod endpoints;
pub mod envtest;
mod extension_servers;
mod features;
pub mod identity;
mod internal_record;
pub mod join;
pub mod leadership;
pub mod local;
pub mod master;
pub mod masters;
mod network;
mod peers;
mod pings;
pub mod raft_api;
pub mod registry;
pub mod replication;
pub mod rotation;
pub mod short_periods;
pub mod signer;
mod standby;
mod token_secrets;
mod volume_data;
