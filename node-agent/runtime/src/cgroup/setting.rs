//! Writes one limit of a cgroup through cgroups-rs.
//!
//! The controllers' setters are called one by one. `Cgroup::apply` has a fixed order that v1 rejects when a memory
//! limit grows, and ignores the errors of files for which it has no setter.

use std::path::Path;
use std::{fmt, io};

use cgroups_rs::MaxValue;
use cgroups_rs::cpu::CpuController;
use cgroups_rs::cpuset::CpuSetController;
use cgroups_rs::memory::{MemController, SetMemory};
use cgroups_rs::pid::PidController;

use crate::cgroup_dir::kernel_error;
use crate::sys::Sys;

/// The value of one file. It is displayed as the kernel receives it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Setting {
    /// The shares on v1, and the weight on v2.
    CpuWeight(u64),
    CpuPeriod(u64),
    CpuQuota(i64),
    /// The quota and the period on v2.
    CpuMax(MaxValue, u64),
    Memory(MaxValue),
    MemoryMin(i64),
    MemoryHigh(i64),
    /// The sum of memory and swap on v1, and the swap alone on v2.
    Swap(MaxValue),
    Swappiness(u64),
    Pids(MaxValue),
    Cpus(String),
    MemoryNodes(String),
    /// Text that is written without the library.
    Direct(String),
}

impl Setting {
    /// Writes the value to its `file` in the cgroup at `dir`.
    pub(super) fn apply(&self, dir: &Path, file: &str, is_v2: bool, sys: &dyn Sys) -> io::Result<()> {
        let cpu = || CpuController::new(dir.to_owned(), is_v2);
        let cpuset = || CpuSetController::new(dir.to_owned(), is_v2);
        let memory = || MemController::new(dir.to_owned(), is_v2);

        let written = match self {
            Self::CpuWeight(weight) => cpu().set_shares(*weight),
            Self::CpuPeriod(period) => cpu().set_cfs_period(*period),
            Self::CpuQuota(quota) => cpu().set_cfs_quota(*quota),
            Self::CpuMax(quota, period) => cpu().set_cfs_quota_and_period(Some(number(*quota)), Some(*period)),
            Self::Memory(limit) => memory().set_limit(number(*limit)),
            Self::MemoryMin(bytes) => memory().set_mem(SetMemory {
                min: Some(MaxValue::Value(*bytes)),
                ..SetMemory::default()
            }),
            Self::MemoryHigh(bytes) => memory().set_mem(SetMemory {
                high: Some(MaxValue::Value(*bytes)),
                ..SetMemory::default()
            }),
            Self::Swap(limit) => memory().set_memswap_limit(number(*limit)),
            Self::Swappiness(swappiness) => memory().set_swappiness(*swappiness),
            Self::Pids(limit) => PidController::new(dir.to_owned(), is_v2).set_pid_max(*limit),
            Self::Cpus(list) => cpuset().set_cpus(list),
            Self::MemoryNodes(list) => cpuset().set_mems(list),
            Self::Direct(text) => return sys.write_cgroup(&dir.join(file), text),
        };
        written.map_err(kernel_error)
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CpuWeight(value) | Self::CpuPeriod(value) | Self::Swappiness(value) => write!(out, "{value}"),
            Self::CpuQuota(value) | Self::MemoryMin(value) | Self::MemoryHigh(value) => write!(out, "{value}"),
            Self::CpuMax(quota, period) => write!(out, "{quota} {period}"),
            Self::Memory(limit) | Self::Swap(limit) | Self::Pids(limit) => write!(out, "{limit}"),
            Self::Cpus(text) | Self::MemoryNodes(text) | Self::Direct(text) => out.write_str(text),
        }
    }
}

/// Converts a limit for the setters that take -1 for no limit.
fn number(limit: MaxValue) -> i64 {
    match limit {
        MaxValue::Max => -1,
        MaxValue::Value(value) => value,
    }
}
