//! The node agent: runs the pods that the masters bind to this node, and reports their status.
//!
//! It reaches masters only through the Kubernetes API ([`trierarch_client`]), containers only through
//! [`trierarch_runtime`], images only through [`trierarch_images`], and network links, Service rules and DNS only
//! through [`trierarch_network`]. It makes no scheduling decisions. All its state can be rebuilt, except one small
//! record per pod that is stored next to the pod's volumes, and the record of which pod holds which device.
//!
//! Start reading at [`kubelet::decide::pod_actions`] (decides the next step for a pod), then
//! [`kubelet::decide::pod_status`] (computes the status), then [`kubelet::worker`] (executes the steps), then
//! `tree.rs` (declares the components).

mod caches;
mod changes;
pub mod clock;
pub mod config;
pub mod context;
mod data_dir;
mod deprecated;
mod devices;
mod error;
pub mod events;
pub mod fence;
mod grpc;
mod helper_process;
pub mod images;
pub mod kubelet;
mod live;
mod metrics;
pub mod network;
pub mod node;
pub mod pod;
pub mod run;
pub mod shutdown;
mod storage;
pub mod streaming;
pub mod task;
pub mod threads;
mod tree;
mod typed;

pub use config::AgentConfig;
pub use error::AgentError;
pub use storage::context::StorageContext;
pub use storage::sessions::restic::sandbox::run as run_confined_restic;

pub use crate::deprecated::root::*;
#[allow(deprecated, reason = "this path is released too")]
pub use crate::deprecated::run::run;
