//! The local cluster, which runs entirely on one machine: planning, starting, supervising and removing it.

pub mod admin_config;
pub mod aside;
pub mod cgroup;
pub mod check;
pub mod disaster;
pub mod experiment;
pub mod files;
pub mod forward;
pub mod host;
pub mod kept_volumes;
mod localhost;
pub mod lock;
pub mod loopback_proxy;
pub mod masters;
pub mod open_files;
pub mod parts;
mod pod_shutdown;
pub mod process;
pub(crate) mod requirements;
pub mod resume;
pub mod saved;
pub mod stop;
pub mod sudo_user;
pub mod supervisor;
pub mod teardown;
pub mod topology;

use std::path::Path;

pub use self::saved::load;

/// Returns the `--data-dir` option that other commands need for this cluster, or an empty string for the default
/// directory.
pub fn data_dir_option(data_dir: &Path) -> String {
    match data_dir == Path::new(crate::DEFAULT_DATA_DIR) {
        true => String::new(),
        false => format!(" --data-dir {}", data_dir.display()),
    }
}
