//! The names of a local cluster's entries in the data directory, and of their backups.

use std::path::Path;

/// The entries of the data directory that belong to one cluster. Images and logs are reused by the next cluster.
pub const CLUSTER_ENTRIES: [&str; 7] = [
    "masters",
    "nodes",
    "token",
    "agent-token",
    "authority.pem",
    "kubeconfig",
    "cluster.json",
];

/// The directory in which a restore prepares the next `masters`.
pub const STAGING_DIR: &str = "masters.restoring";

/// Returns the name `aside-TIME` followed by `suffix`. If `data_dir` already has such an entry, the time gets a number,
/// because a second backup in the same second must not replace files of the first.
pub fn unused_backup_name(data_dir: &Path, now: jiff::Timestamp, suffix: &str) -> String {
    let time = now.strftime("%Y%m%d-%H%M%S").to_string();
    let mut name = format!("aside-{time}{suffix}");
    let mut number = 1;
    while data_dir.join(&name).symlink_metadata().is_ok() {
        number += 1;
        name = format!("aside-{time}.{number}{suffix}");
    }
    name
}
