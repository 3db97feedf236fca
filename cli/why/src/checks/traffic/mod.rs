//! The checks of the path that a request takes from an Ingress through a Service to a process.

mod certificate;
pub(crate) mod ingress;
pub(super) mod policy;
pub(super) mod ports;
pub(crate) mod selection;
pub(crate) mod service;
