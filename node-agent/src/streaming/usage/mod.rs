//! The resource use of the node's pods, as a summary and as Prometheus series.

pub(super) mod disk;
pub(super) mod rates;
pub(super) mod series;
pub mod stats;
