//! Services and their endpoints.

pub mod endpoint_slice;
pub mod endpoints;
pub mod service;
pub(super) mod service_families;
pub(super) mod service_validate;
