//! The kinds that limit pods or set their defaults.

pub(super) mod limit_range;
pub mod pod_policies;
pub mod resource_quota;
