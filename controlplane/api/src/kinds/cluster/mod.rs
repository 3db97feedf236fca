//! The kinds that describe and extend the cluster itself.

pub(super) mod component_status;
pub mod event;
pub(super) mod extensions;
pub mod lease;
pub mod namespace;
pub mod node;
pub(super) mod node_labels;
pub(super) mod node_validate;
pub(super) mod storage_migration;
