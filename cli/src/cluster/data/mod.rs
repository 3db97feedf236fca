//! Creates, reads, restores and removes a local cluster's files.

pub mod admin_config;
pub mod aside;
mod backup_network;
pub(crate) mod client_key;
pub mod disaster;
pub mod files;
pub mod kept_volumes;
pub mod lock;
pub mod saved;
pub mod shared_folders;
pub mod sudo_user;
pub mod teardown;
