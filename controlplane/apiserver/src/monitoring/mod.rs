//! Health checks, Prometheus metrics and the resource metrics API.

pub(crate) mod certificate_expiry;
pub mod components;
pub mod health;
pub mod live_objects;
pub mod metrics;
pub mod resource_metrics;
mod store_metrics;
pub(crate) mod supervised;
