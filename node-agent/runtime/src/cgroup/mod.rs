//! Manages the cgroups under the runtime's parent cgroup: creation, limits, statistics, killing and removal. Supports
//! v1, hybrid and v2.
//!
//! cgroups-rs creates, limits and removes the cgroups. Each exception has a comment with its reason.

mod details;
mod devices;
pub(crate) mod freezer;
mod limits;
mod setting;
mod stats;
pub(crate) mod timer;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cgroups_rs::Controllers;
use cgroups_rs::hierarchies::{UNIFIED_MOUNTPOINT, V1, is_cgroup2_unified_mode};
use trierarch_primitives::backoff;

use self::freezer::Freezer;
use self::setting::Setting;
use self::timer::{CgroupObserver, Timer};
use crate::error::{Error, Result};
use crate::probe::CgroupMode;
use crate::protocol::CgroupJoin;
use crate::spec::{Device, Resources};
use crate::status::{Stats, UsageDetails};
use crate::sys::Sys;
use crate::{cgroup_dir, unified};

/// The controllers in use, by their v1 names. Processes are killed using the `pids` process list, and join the
/// [`freezer`] only when they are frozen.
const V1_CONTROLLERS: [(&str, Controllers); 7] = [
    ("memory", Controllers::Mem),
    ("pids", Controllers::Pids),
    ("cpuset", Controllers::CpuSet),
    ("cpuacct", Controllers::CpuAcct),
    ("cpu", Controllers::Cpu),
    ("devices", Controllers::Devices),
    ("hugetlb", Controllers::HugeTlb),
];

/// The runtime's subtree in each cgroup hierarchy.
pub(crate) struct Cgroups {
    pub(crate) mode: CgroupMode,
    /// Each controller with its mount point. On v2 there is a single entry named "".
    mounts: Vec<(&'static str, PathBuf)>,
    parent: String,
    /// The root of the hierarchy that freezes.
    pub(crate) freezer: Option<Freezer>,
    sys: Arc<dyn Sys>,
    pub(crate) observer: OnceLock<CgroupObserver>,
}

/// The v1 controllers in which a cgroup is created only if its limits need them. Every additional hierarchy costs one
/// more move per process.
const ON_DEMAND_CONTROLLERS: [&str; 2] = ["cpuset", "hugetlb"];

fn needs_controller(resources: &Resources, controller: &str) -> bool {
    match controller {
        "cpuset" => resources.cpuset_cpus.is_some() || resources.cpuset_mems.is_some(),
        "hugetlb" => !resources.hugepage_limits.is_empty(),
        _ => true,
    }
}

fn cgroup_error(path: &str, reason: impl std::fmt::Display) -> Error {
    Error::Cgroup {
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}

/// Checks that `parent` is below the root cgroup, because the runtime kills and removes everything in it.
pub(crate) fn check_parent(parent: &str) -> Result<()> {
    let names = Vec::from_iter(parent.split('/').filter(|name| !matches!(*name, "" | ".")));
    if names.is_empty() || names.contains(&"..") {
        return Err(Error::InvalidSpec {
            field: "cgroup parent",
            reason: format!("{parent:?} is not below the root cgroup: use a name such as \"trierarch\""),
        });
    }
    Ok(())
}

impl Cgroups {
    /// Detects the mounted hierarchies. If there is none, all operations are no-ops.
    pub(crate) fn find(parent: &str, sys: Arc<dyn Sys>) -> Cgroups {
        let parent = parent.trim_matches('/').to_owned();
        if is_cgroup2_unified_mode() {
            return Cgroups::v2_at(Path::new(UNIFIED_MOUNTPOINT), &parent, sys);
        }
        let v1 = V1::new();
        let mounts: Vec<_> = V1_CONTROLLERS
            .into_iter()
            .filter_map(|(name, controller)| v1.get_mount_point(controller).map(|mount_point| (name, mount_point)))
            .filter(|(_, dir)| dir.is_dir())
            .collect();
        let mode = if mounts.is_empty() {
            CgroupMode::None
        } else {
            CgroupMode::V1
        };
        Cgroups {
            mode,
            mounts,
            parent,
            freezer: Freezer::beside(&v1),
            sys,
            observer: OnceLock::new(),
        }
    }

    /// Uses the v2 hierarchy mounted at `mount`.
    pub(crate) fn v2_at(mount: &Path, parent: &str, sys: Arc<dyn Sys>) -> Cgroups {
        let mounts = vec![("", mount.to_path_buf())];
        Cgroups {
            mode: CgroupMode::V2,
            mounts,
            parent: parent.trim_matches('/').to_owned(),
            freezer: Some(Freezer::v2(mount)),
            sys,
            observer: OnceLock::new(),
        }
    }

    fn timer(&self, operation: &'static str) -> Option<Timer<'_>> {
        Some(Timer::start(*self.observer.get()?, operation, &*self.sys))
    }

    fn v2_root(&self) -> PathBuf {
        self.mounts.first().map(|(_, mount)| mount.clone()).unwrap_or_default()
    }

    /// Returns the names of the controllers that are available for limits.
    pub(crate) fn controllers(&self) -> Vec<String> {
        match self.mode {
            CgroupMode::V2 => std::fs::read_to_string(self.v2_root().join("cgroup.controllers"))
                .map(|text| text.split_whitespace().map(str::to_owned).collect())
                .unwrap_or_default(),
            _ => self.mounts.iter().map(|(name, _)| (*name).to_owned()).collect(),
        }
    }

    /// Returns the mount points of the v1 controllers, for a container's `/sys/fs/cgroup`.
    pub(crate) fn v1_mounts(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        self.mounts
            .iter()
            .map(|(name, dir)| (*name, dir.as_path()))
            .filter(|_| self.mode == CgroupMode::V1)
    }

    pub(crate) fn full_path(&self, path: &str) -> String {
        format!("{}/{}", self.parent, path.trim_matches('/'))
    }

    fn dir(&self, controller: &str, path: &str) -> Option<PathBuf> {
        let wanted = if self.mode == CgroupMode::V2 { "" } else { controller };
        self.mounts
            .iter()
            .find(|(name, _)| *name == wanted)
            .map(|(_, mount)| mount.join(self.full_path(path)))
    }

    /// Returns a cgroup's directories, one per hierarchy.
    fn dirs(&self, path: &str) -> Vec<PathBuf> {
        let mut dirs: Vec<PathBuf> = self
            .mounts
            .iter()
            .map(|(_, mount)| mount.join(self.full_path(path)))
            .collect();
        dirs.sort();
        dirs.dedup();
        dirs
    }

    /// Creates a cgroup and its parents in the hierarchies that these limits need. Succeeds if it already exists.
    pub(crate) fn create(&self, path: &str, resources: &Resources) -> Result<()> {
        let _timer = self.timer("create");
        let full_path = self.full_path(path);
        match self.mode {
            CgroupMode::None => Ok(()),
            CgroupMode::V1 => self
                .v1_mounts()
                .filter(|(name, _)| needs_controller(resources, name))
                .try_for_each(|(name, mount)| cgroup_dir::create_v1(name, mount, &full_path))
                .map_err(|error| cgroup_error(&full_path, error)),
            CgroupMode::V2 => unified::make(&self.v2_root(), &full_path)
                .map(drop)
                .map_err(|error| cgroup_error(&full_path, error)),
        }
    }

    /// Sets a container's limits, skipping those for which the kernel has no controller.
    ///
    /// # Errors
    /// Returns [`Error::Cgroup`] if the kernel rejects a value.
    pub(crate) fn apply(&self, path: &str, resources: &Resources) -> Result<()> {
        self.write_limits(path, resources, limits::Level::Container)
    }

    /// Like [`Self::apply`], for a sandbox or a cgroup that contains sandboxes.
    pub(crate) fn apply_to_group(&self, path: &str, resources: &Resources) -> Result<()> {
        self.write_limits(path, resources, limits::Level::Group)
    }

    fn write_limits(&self, path: &str, resources: &Resources, level: limits::Level) -> Result<()> {
        let _timer = self.timer("update");
        self.add_to_needed_hierarchies(path, resources)?;
        let writes = match self.mode {
            CgroupMode::None => return Ok(()),
            CgroupMode::V1 => limits::v1(resources),
            CgroupMode::V2 => limits::v2(resources, level),
        };
        for write in writes {
            let Some(dir) = self.dir(write.controller, path) else {
                continue;
            };
            let file = dir.join(&write.file);
            if !file.exists() {
                continue;
            }

            let set = |value: &Setting| value.apply(&dir, &write.file, self.mode == CgroupMode::V2, &*self.sys);
            let result = set(&write.value).or_else(|error| {
                // v1 rejects a quota above an ancestor's, whereas v2 applies the lower one. Removing this cgroup's
                // quota gives the same effect.
                if !write.is_repeated_later
                    && write.file == "cpu.cfs_quota_us"
                    && limits::ancestor_has_lower_quota(&file, resources)
                {
                    return set(&Setting::CpuQuota(-1));
                }
                // On v1 the kernel validates quota against period, and memory against memory+swap. Writing each pair
                // twice makes the order irrelevant.
                if write.is_repeated_later { Ok(()) } else { Err(error) }
            });
            result.map_err(|error| {
                cgroup_error(
                    &self.full_path(path),
                    format_args!("writing {:?} to {}: {error}", write.value.to_string(), write.file),
                )
            })?;
        }
        Ok(())
    }

    /// Adds an existing v1 cgroup and its processes to the hierarchies that its new limits need.
    fn add_to_needed_hierarchies(&self, path: &str, resources: &Resources) -> Result<()> {
        if self.mode != CgroupMode::V1 {
            return Ok(());
        }
        let is_missing = |controller: &&str| {
            needs_controller(resources, controller) && self.dir(controller, path).is_some_and(|dir| !dir.exists())
        };
        let missing: Vec<&str> = ON_DEMAND_CONTROLLERS.iter().copied().filter(is_missing).collect();
        if missing.is_empty() {
            return Ok(());
        }
        self.create(path, resources)?;
        let Some(procs_file) = self.dir("pids", path).map(|dir| dir.join("cgroup.procs")) else {
            return Ok(());
        };
        for pid in std::fs::read_to_string(procs_file).unwrap_or_default().lines() {
            for dir in missing.iter().filter_map(|controller| self.dir(controller, path)) {
                // The process may have exited in the meantime.
                let _ = self.sys.write_cgroup(&dir.join("cgroup.procs"), pid);
            }
        }
        Ok(())
    }

    /// Denies access to all devices except the default ones and `devices`. On v2, logs a warning if the kernel does not
    /// support that. The root of a user namespace cannot set a filter, but its containers cannot create devices either.
    pub(crate) fn restrict_devices(&self, path: &str, devices: &[(char, u32, u32, String)]) {
        if crate::privileges::in_user_namespace() {
            return;
        }
        if self.mode == CgroupMode::V2 {
            let Some(dir) = self.dir("", path) else { return };
            // cgroups-rs has no device filter for v2.
            let program = devices::program(&devices::rules(devices));
            if let Err(error) = self.sys.attach_device_filter(&dir, &program) {
                tracing::warn!(path, %error, "Device access was not restricted");
            }
            return;
        }
        let (CgroupMode::V1, Some(dir)) = (self.mode, self.dir("devices", path)) else {
            return;
        };
        devices::restrict_v1(dir, &devices::rules(devices));
    }

    /// Returns how a process joins the cgroup.
    pub(crate) fn join(&self, path: &str) -> CgroupJoin {
        match self.mode {
            CgroupMode::None => CgroupJoin::default(),
            CgroupMode::V1 => {
                // The joining process is single-threaded, so it can use `tasks`. That avoids the global lock for which
                // `cgroup.procs` waits an RCU grace period.
                let procs = self
                    .dirs(path)
                    .iter()
                    .map(|dir| dir.join("tasks"))
                    .filter(|file| file.exists())
                    .collect();
                CgroupJoin { procs, v2_dir: None }
            }
            CgroupMode::V2 => CgroupJoin {
                procs: Vec::new(),
                v2_dir: self.dirs(path).pop(),
            },
        }
    }

    /// Returns the file with the `oom_kill` counter.
    pub(crate) fn oom_file(&self, path: &str) -> Option<PathBuf> {
        let name = if self.mode == CgroupMode::V2 {
            "memory.events"
        } else {
            "memory.oom_control"
        };
        self.dir("memory", path).map(|dir| dir.join(name))
    }

    /// Returns the file that the shim uses to kill leftover processes: `cgroup.kill` on v2, and the process list on v1.
    pub(crate) fn kill_file(&self, path: &str) -> Option<PathBuf> {
        match self.mode {
            CgroupMode::None => None,
            CgroupMode::V2 => self.dir("", path).map(|dir| dir.join("cgroup.kill")),
            CgroupMode::V1 => self
                .dir("pids", path)
                .or_else(|| self.dir("memory", path))
                .map(|dir| dir.join("cgroup.procs")),
        }
    }

    /// Returns the cgroup's resource usage.
    pub(crate) fn stats(&self, path: &str) -> Stats {
        match self.mode {
            CgroupMode::None => Stats::default(),
            CgroupMode::V1 => stats::v1(|controller| self.dir(controller, path)),
            CgroupMode::V2 => self.dir("", path).map(|dir| stats::v2(&dir)).unwrap_or_default(),
        }
    }

    pub(crate) fn details(&self, path: &str) -> UsageDetails {
        match self.mode {
            CgroupMode::None => UsageDetails::default(),
            CgroupMode::V1 => details::v1(|controller| self.dir(controller, path)),
            CgroupMode::V2 => self.dir("", path).map(|dir| details::v2(&dir)).unwrap_or_default(),
        }
    }

    /// Kills all processes in the cgroup and its descendants. They may still be exiting when this returns.
    pub(crate) fn kill(&self, path: &str) {
        for dir in self.dirs(path) {
            kill_tree(&dir);
        }
    }

    /// Removes the cgroup and its descendants, killing any remaining processes.
    ///
    /// # Errors
    /// Returns [`Error::Cgroup`] if the processes do not exit within 10 s.
    pub(crate) fn remove(&self, path: &str) -> Result<()> {
        let _timer = self.timer("destroy");
        let deadline = self.sys.now() + Duration::from_secs(10);
        let freezer = self.freezer_of(path).filter(|_| self.mode == CgroupMode::V1);
        for dir in self.dirs(path).into_iter().chain(freezer.map(|freezer| freezer.dir)) {
            let mut pause = Duration::from_micros(200);
            while let Err(error) = remove_tree(&dir) {
                kill_tree(&dir);
                if self.sys.now() >= deadline {
                    return Err(cgroup_error(&self.full_path(path), error));
                }
                // A cgroup is busy until the kernel has torn down its last process. There is no notification, so poll.
                let _ = self.sys.readable(&[], Some(pause));
                pause = backoff::doubled(pause, Duration::from_millis(50));
            }
        }
        Ok(())
    }
}

fn children(dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(dir) else {
        return Vec::new();
    };
    entries
        .filter_map(std::result::Result::ok)
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}

fn remove_tree(dir: &Path) -> std::io::Result<()> {
    for child in children(dir) {
        remove_tree(&child)?;
    }
    match cgroup_dir::remove(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Kills without cgroups-rs, which can do so neither on v1 nor on a kernel that lacks `cgroup.kill`.
fn kill_tree(dir: &Path) {
    if std::fs::write(dir.join("cgroup.kill"), "1").is_ok() {
        return;
    }
    for child in children(dir) {
        kill_tree(&child);
    }
    let Ok(text) = std::fs::read_to_string(dir.join("cgroup.procs")) else {
        return;
    };
    for pid in text
        .lines()
        .filter_map(|line| line.parse::<i32>().ok())
        .filter(|&pid| pid > 1)
    {
        let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL);
    }
}

/// Returns the type, major number, minor number and access of each host device.
pub(crate) fn device_rules(devices: &[Device]) -> Vec<(char, u32, u32, String)> {
    use std::os::unix::fs::{FileTypeExt, MetadataExt};
    let rule = |device: &Device| {
        let meta = std::fs::metadata(&device.host_path).ok()?;
        let kind = if meta.file_type().is_block_device() { 'b' } else { 'c' };
        let number = |part: u64| u32::try_from(part).ok();
        let access = if device.permissions.is_empty() {
            "rwm".to_owned()
        } else {
            device.permissions.clone()
        };
        Some((
            kind,
            number(nix::sys::stat::major(meta.rdev()))?,
            number(nix::sys::stat::minor(meta.rdev()))?,
            access,
        ))
    };
    devices.iter().filter_map(rule).collect()
}
