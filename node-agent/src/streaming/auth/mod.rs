//! Decides which clients may use the streaming port.

pub(super) mod access;
pub(super) mod authorizer;
pub(crate) mod unauthorized;
