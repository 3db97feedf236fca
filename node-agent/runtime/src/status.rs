//! The runtime's output types: states, exit statuses, resource usage and events.

use std::path::PathBuf;
use std::time::SystemTime;

use crate::lifecycle::{ContainerState, SandboxState};
use crate::spec::{ContainerSpec, SandboxSpec};

/// The current status of a sandbox.
#[derive(Debug, Clone)]
pub struct SandboxStatus {
    /// `SandboxSpec::id`.
    pub id: String,
    /// Ready until stopped or until its shim died.
    pub state: SandboxState,
    /// When it was created.
    pub created_at: SystemTime,
    /// The shim's process id in the agent's PID namespace; `None` when it is gone.
    pub shim_pid: Option<u32>,
    /// The path of the network namespace, valid while the sandbox is ready. `None` with host network.
    pub netns_path: Option<PathBuf>,
    /// The specification that the sandbox was created with.
    pub spec: std::sync::Arc<SandboxSpec>,
}

/// The current status of a container.
#[derive(Debug, Clone)]
pub struct ContainerStatus {
    /// `ContainerSpec::id`.
    pub id: String,
    /// The sandbox it belongs to.
    pub sandbox_id: String,
    /// The lifecycle state.
    pub state: ContainerState,
    /// When `create_container` was called.
    pub created_at: SystemTime,
    /// When its process started.
    pub started_at: Option<SystemTime>,
    /// Process id in the agent's PID namespace while running.
    pub pid: Option<u32>,
    /// The exit status, once it has exited.
    pub exit: Option<ExitStatus>,
    /// Absolute path of the log file, if there is one.
    pub log_path: Option<PathBuf>,
    /// The specification that the container was created with.
    pub spec: std::sync::Arc<ContainerSpec>,
}

/// The exit status of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExitStatus {
    /// The exit code, or 128 + signal if the process was killed by a signal.
    pub code: i32,
    /// The signal that killed the process, if any.
    pub signal: Option<i32>,
    /// The kernel killed a process of the container because the memory limit was reached.
    pub oom_killed: bool,
    /// When the process exited.
    pub finished_at: SystemTime,
    /// Whether the real status is unknown because the shim and the container died together, as in a node restart.
    /// `code` is then 255.
    pub lost: bool,
}

/// Resource use of a container or a sandbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// CPU time used since the start.
    pub cpu_usage_ns: u64,
    /// Memory in use, caches included.
    pub memory_usage_bytes: u64,
    /// Memory in use without inactive file pages, as Kubernetes counts it.
    pub memory_working_set_bytes: u64,
    /// Anonymous memory.
    pub memory_rss_bytes: u64,
    /// Limit; `None` when unlimited.
    pub memory_limit_bytes: Option<u64>,
    /// Page faults.
    pub memory_page_faults: u64,
    /// Major page faults.
    pub memory_major_page_faults: u64,
    /// Processes and threads.
    pub pids: u64,
}

/// The counters of a container that are read for monitoring only.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UsageDetails {
    /// The periods of the CPU limit in which the container ran. It is 0 without a limit.
    pub cpu_periods: u64,
    /// The periods in which it reached the limit.
    pub cpu_throttled_periods: u64,
    pub cpu_throttled_ns: u64,
    pub memory_cache_bytes: u64,
    pub memory_swap_bytes: u64,
    /// The block devices that it has used. The list is empty with cgroup v1.
    pub disks: Vec<DiskIo>,
    /// The CPU time that it may use in each period; `None` without a limit.
    pub cpu_quota_us: Option<u64>,
    pub cpu_period_us: u64,
    /// With cgroup v2, this is derived from the coarser `cpu.weight`.
    pub cpu_shares: u64,
    /// The number of its processes that the OOM killer has ended.
    pub oom_kills: u64,
}

/// A container's I/O on one block device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskIo {
    /// The major and minor number, such as `8:0`.
    pub device_number: String,
    pub reads: u64,
    pub writes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

/// An event that the runtime reports to its subscribers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RuntimeEvent {
    /// A container's process started.
    ContainerStarted { sandbox_id: String, container_id: String },
    /// A container's first process exited. Its exit record is on disk and its log is complete.
    ContainerExited {
        sandbox_id: String,
        container_id: String,
        exit: ExitStatus,
    },
    /// A sandbox's shim exited unexpectedly, and its containers are gone.
    SandboxLost { sandbox_id: String },
}
