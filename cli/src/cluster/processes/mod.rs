//! Starts, supervises and stops the processes of a local cluster.

pub mod cgroup;
pub mod host;
pub mod open_files;
pub mod parts;
pub(super) mod pod_shutdown;
pub mod process;
pub mod stop;
pub mod supervisor;
