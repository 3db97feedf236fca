//! The kinds for identities and their permissions.

pub mod access_review;
pub mod rbac;
pub mod service_account;
