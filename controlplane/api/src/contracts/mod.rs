//! The annotations, protocols and rules on which masters, controllers, the scheduler and agents must agree.

pub mod address_range;
#[doc(hidden)]
pub mod annotations;
pub mod app_armor;
pub mod attach;
pub mod authors;
pub mod backups;
pub mod claims;
pub mod cluster_network;
pub mod departure;
pub mod dev;
pub mod diagnostics;
pub mod exposure;
pub mod failover;
#[doc(hidden)]
pub mod failures;
pub mod fencing;
pub mod image_lookup;
pub mod ingress;
pub mod kept;
#[doc(hidden)]
pub mod node_interfaces;
pub mod node_network;
pub mod node_ports;
pub mod node_problems;
pub mod ping;
pub mod placement;
pub mod pod_resources;
pub mod pod_tunnel;
pub mod pull_progress;
pub mod scale_to_zero;
pub mod service_cidr;
pub mod transfer;
#[doc(hidden)]
pub mod unreadable;
pub mod users;
pub mod volumes;
