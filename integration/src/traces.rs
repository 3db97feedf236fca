//! Finds the resources that a cluster could leave behind on the host.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

pub use crate::deprecated::traces::*;
use crate::wait::until;

/// The host resources of one cluster under `/var/tmp/trierarch-test`. Other clusters, which may start and stop
/// meanwhile, are ignored.
#[derive(Debug, PartialEq, Eq)]
pub struct HostResources {
    links: Vec<String>,
    mounts: Vec<String>,
    namespaces: Vec<String>,
    cgroups: Vec<String>,
    tables: Vec<String>,
    processes: Vec<String>,
}

fn names(path: &str) -> Vec<String> {
    let mut found: Vec<String> = std::fs::read_dir(path)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    found.sort();
    found
}

fn read(path: String) -> String {
    std::fs::read(path)
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        .unwrap_or_default()
}

/// Returns the network links of this thread's namespace. `/sys/class/net` may show those of another one.
pub fn links() -> Vec<String> {
    let table = read("/proc/thread-self/net/dev".to_owned());
    let rows = table.lines().filter_map(|line| line.split_once(':'));
    let mut names = Vec::from_iter(rows.map(|(name, _)| name.trim().to_owned()));
    names.sort();
    names
}

impl HostResources {
    /// Collects the resources of the cluster `name`.
    pub fn of(name: &str) -> Self {
        let folder = format!("/trierarch-test/{name}/");
        let cgroup = format!("trierarch/{name}");
        let name_prefix = format!("tri-{name}");
        let belongs_to_cluster = |name: &str| name == name_prefix || name.starts_with(&format!("{name_prefix}-"));
        let pids: Vec<String> = names("/proc")
            .into_iter()
            .filter(|name| name.bytes().all(|byte| byte.is_ascii_digit()))
            .collect();
        // mounts, including bind-mounted namespace files, in any mount namespace
        let mut mounts = Vec::new();
        for pid in &pids {
            mounts.extend(
                read(format!("/proc/{pid}/mountinfo"))
                    .lines()
                    .filter(|line| line.contains(&folder))
                    .map(str::to_owned),
            );
        }
        let processes = pids.iter().filter(|pid| {
            read(format!("/proc/{pid}/cmdline")).contains(folder.trim_end_matches('/'))
                || read(format!("/proc/{pid}/cgroup"))
                    .lines()
                    .any(|line| format!("{line}/").contains(&format!("{cgroup}/")))
        });
        let roots = names("/sys/fs/cgroup")
            .into_iter()
            .map(|name| format!("/sys/fs/cgroup/{name}/{cgroup}"));
        let tables = Command::new("nft")
            .args(["list", "tables"])
            .output()
            .map(|output| output.stdout)
            .unwrap_or_default();
        Self {
            links: links().into_iter().filter(|name| belongs_to_cluster(name)).collect(),
            mounts,
            namespaces: names("/run/netns")
                .into_iter()
                .filter(|name| belongs_to_cluster(name))
                .collect(),
            cgroups: roots
                .chain([format!("/sys/fs/cgroup/{cgroup}")])
                .filter(|path| Path::new(path).exists())
                .collect(),
            tables: String::from_utf8_lossy(&tables)
                .lines()
                .filter(|line| line.ends_with(&name_prefix))
                .map(str::to_owned)
                .collect(),
            processes: processes
                .map(|pid| format!("{pid} {}", read(format!("/proc/{pid}/cmdline")).replace('\0', " ")))
                .collect(),
        }
    }

    /// Returns whether the cluster has no resources on the host.
    pub fn is_empty(&self) -> bool {
        let Self {
            links,
            mounts,
            namespaces,
            cgroups,
            tables,
            processes,
        } = self;
        [links, mounts, namespaces, cgroups, tables, processes]
            .into_iter()
            .all(Vec::is_empty)
    }

    /// Kills every process of the cluster `name`, as in a power cut, and waits for them to exit.
    ///
    /// # Errors
    /// Returns an error that lists the processes still running after `timeout`.
    pub fn kill_processes(name: &str, timeout: Duration) -> Result<()> {
        until("all processes to exit", timeout, || {
            let processes = Self::of(name).processes;
            for process in &processes {
                let pid = process
                    .split(' ')
                    .next()
                    .and_then(|pid| pid.parse().ok())
                    .map(Pid::from_raw);
                // the process may already have exited
                let _ignored = pid.map(|pid| kill(pid, Signal::SIGKILL));
            }
            ensure!(processes.is_empty(), "{processes:?}");
            Ok(())
        })?;
        Ok(())
    }

    /// Checks that `after` has exactly the same resources.
    ///
    /// # Errors
    /// Returns an error that shows both sets if they differ.
    pub fn compare(&self, after: &Self) -> Result<()> {
        ensure!(self == after, "before: {self:#?}\nafter: {after:#?}");
        Ok(())
    }
}
