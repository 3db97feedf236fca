//! The master process: identity, joining, and the wiring of store, API server, scheduler and controllers.
//!
//! This crate makes no decisions about API objects. The scheduler and controllers run only on the Raft leader, and all
//! their writes are fenced by the term in which they started.
//!
//! Start with `tree.rs` (all components), then [`master`] (the startup order), [`leadership`] and [`identity`].

mod address_range;
pub mod api_address;
pub mod audit;
mod autoscaler_metrics;
pub mod backups;
pub mod bootstrap;
pub mod clock;
mod controller_list;
mod data_dir;
mod deprecated;
pub mod disaster;
pub mod encryption;
pub mod endpoints;
pub mod envtest;
mod extension_probes;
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
mod rounds;
pub mod short_periods;
pub mod signer;
mod standby;
mod store;
mod token_secrets;
mod tree;
mod volume_data;
