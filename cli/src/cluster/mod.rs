//! The local cluster, which runs entirely on one machine: planning, starting, supervising and removing it.

pub mod addresses;
pub mod check;
mod data;
pub mod experiment;
mod forwarding;
pub mod masters;
pub mod network_options;
mod processes;
pub(crate) mod registry_hosting;
pub(crate) mod requirements;
pub mod resume;
pub(crate) mod simulated;
pub mod topology;

// The folders only group the files. Their modules are used through these paths.
pub(crate) use self::data::client_key;
pub use self::data::{
    admin_config, aside, disaster, files, kept_volumes, lock, saved, shared_folders, sudo_user, teardown,
};
pub use self::forwarding::{forward, localhost, loopback_proxy, stored_network};
use self::processes::pod_shutdown;
pub use self::processes::{cgroup, host, open_files, parts, process, stop, supervisor};

use std::path::Path;

pub use self::saved::load;

/// Returns the `--data-dir` option that other commands need for this cluster, or an empty string for the default
/// directory.
pub fn data_dir_option(data_dir: &Path) -> String {
    match data_dir == crate::rootless::default_data_dir() {
        true => String::new(),
        false => format!(" --data-dir {}", data_dir.display()),
    }
}
