//! What the kubelet, storage and streaming all need to know about pods and their containers.

pub mod backoff;
pub mod containers;
pub(crate) mod disk_usage;
pub(crate) mod eviction_signal;
pub mod host_path;
pub(crate) mod id_ranges;
pub(crate) mod image_layers;
pub(crate) mod log_links;
pub(crate) mod node_selector;
pub mod observed;
pub(crate) mod origin;
pub(crate) mod probe_responses;
pub mod quantity;
pub(crate) mod rootless;
pub mod runs;
pub(crate) mod saved;
pub mod sources;
pub(crate) mod stop_reasons;
pub(crate) mod usage;
pub mod volume_dirs;
pub mod watched;
