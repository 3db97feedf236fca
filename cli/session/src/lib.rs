//! Internal: what the commands that talk to an API server share. This crate has no commands itself. They are in
//! `trierarch-kubectl` and `trierarch-data-commands`.
//!
//! Start with `Session`, which connects to the cluster that the flags in `globals` select. `discovery` resolves the
//! names of resource types, and `manifest` turns files into objects.
//!
//! The items that `trierarch-kubectl` re-exports are released, and must keep working.

#[doc(hidden)]
pub mod bool_flag;
mod connection;
mod deprecated;
#[doc(hidden)]
pub mod discovery;
mod download;
#[doc(hidden)]
pub mod errors;
#[doc(hidden)]
pub mod globals;
#[doc(hidden)]
pub mod history;
mod in_pod;
#[doc(hidden)]
pub mod kustomize;
#[doc(hidden)]
pub mod local_cluster;
#[doc(hidden)]
pub mod manifest;
#[doc(hidden)]
pub mod output;
#[doc(hidden)]
pub mod path_segment;
#[doc(hidden)]
pub mod plugin_policy;
#[doc(hidden)]
pub mod programs;
mod request_log;
mod session;
mod sources;

#[doc(hidden)]
pub use connection::ConnectOptions;
pub use path_segment::escape;
pub use session::Session;
