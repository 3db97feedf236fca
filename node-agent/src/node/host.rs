//! Reads the resources and identity of the host.

use super::huge_pages;

/// The resources and identity of the host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    /// The CPU capacity in millicores.
    pub cpu_millis: i64,
    pub memory_bytes: i64,
    /// The size of the file system that holds the agent's data directory.
    pub disk_bytes: i64,
    /// The free space on the file system that holds the agent's data directory.
    pub disk_free_bytes: i64,
    /// `MemAvailable`.
    pub memory_available_bytes: i64,
    /// `/etc/machine-id`.
    pub machine_id: String,
    /// `/sys/class/dmi/id/product_uuid`.
    pub system_uuid: String,
    /// `/proc/sys/kernel/random/boot_id`.
    pub boot_id: String,
    /// `uname -r`.
    pub kernel: String,
    /// `PRETTY_NAME`.
    pub os_image: String,
}

pub fn read_machine(data_dir: &std::path::Path) -> Machine {
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let os = read_trimmed("/etc/os-release");
    let os_image = os
        .lines()
        .find_map(|l| l.strip_prefix("PRETTY_NAME="))
        .unwrap_or("Linux")
        .trim_matches('"')
        .to_owned();
    Machine {
        cpu_millis: i64::try_from(cpus).unwrap_or(1) * 1000,
        machine_id: read_trimmed("/etc/machine-id"),
        system_uuid: read_trimmed("/sys/class/dmi/id/product_uuid"),
        boot_id: read_trimmed("/proc/sys/kernel/random/boot_id"),
        kernel: read_trimmed("/proc/sys/kernel/osrelease"),
        os_image,
        ..read_memory_and_disk(data_dir)
    }
}

/// Reads only the memory and disk values, which is all that the check for pressure needs. The other fields require reading twenty
/// files and rarely change.
pub(crate) fn read_memory_and_disk(data_dir: &std::path::Path) -> Machine {
    let meminfo = read_trimmed("/proc/meminfo");
    let kib = |name: &str| -> i64 {
        meminfo
            .lines()
            .find_map(|l| l.strip_prefix(name))
            .and_then(|l| l.trim().trim_end_matches("kB").trim().parse::<i64>().ok())
            .unwrap_or(0)
            * 1024
    };
    let disk = nix::sys::statvfs::statvfs(data_dir).ok();
    let bytes = |blocks: u64, size: u64| i64::try_from(blocks.saturating_mul(size)).unwrap_or(i64::MAX);
    Machine {
        memory_bytes: kib("MemTotal:"),
        memory_available_bytes: kib("MemAvailable:"),
        disk_bytes: disk.as_ref().map_or(0, |d| bytes(d.blocks(), d.fragment_size())),
        disk_free_bytes: disk
            .as_ref()
            .map_or(0, |d| bytes(d.blocks_available(), d.fragment_size())),
        ..Machine::default()
    }
}

fn read_trimmed(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// Returns the `configured` memory capacity, or else the host's memory without its huge pages.
pub fn ordinary_memory_bytes(configured: Option<i64>, machine: &Machine) -> i64 {
    let huge: i64 = huge_pages::CAPACITY.values().map(crate::pod::quantity::units).sum();
    configured.unwrap_or((machine.memory_bytes - huge).max(0))
}

/// Returns the kernel's limit on the number of processes.
pub fn pids_max() -> i64 {
    let read = |name| {
        read_trimmed(&format!("/proc/sys/kernel/{name}"))
            .parse()
            .unwrap_or(i64::MAX)
    };
    read("pid_max").min(read("threads-max"))
}
