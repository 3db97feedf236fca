//! Creates the objects of a backup again, with the rules that undo has for deleted objects.
//!
//! [`prepare`] reads the cluster and computes a [`Plan`] without writing. The caller then runs [`create_namespace`],
//! asks a master to prepare the data, and runs [`create_objects`]. The decisions are pure functions in `plan.rs`,
//! `claims.rs`, `identity.rs` and `renamed.rs`.

mod claims;
mod identity;
mod model;
mod plan;
mod read;
mod renamed;
mod shared_files;
#[cfg(test)]
mod tests;
mod write;

pub use model::{Options, Plan, RestoreError, Summary};
pub use read::{default_backup, prepare, preview};
pub use write::{create_namespace, create_objects};
