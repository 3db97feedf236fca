//! The counters of a cgroup that only monitoring needs: CPU limits and throttling, OOM kills, page cache, swap and
//! disk I/O.

use std::path::{Path, PathBuf};

use super::limits::shares_of_weight;
use super::stats::{field, read_number, read_text};
use crate::status::{DiskIo, UsageDetails};

/// Disk I/O is missing on v1, where containers do not join the `blkio` hierarchy.
pub(super) fn v1(dir: impl Fn(&str) -> Option<PathBuf>) -> UsageDetails {
    let read = |controller, file| dir(controller).map(|dir| read_text(&dir, file)).unwrap_or_default();
    let (cpu, memory) = (read("cpu", "cpu.stat"), read("memory", "memory.stat"));
    let cpu_setting = |file| read("cpu", file).trim().parse::<u64>().ok();
    UsageDetails {
        cpu_periods: field(&cpu, "nr_periods"),
        cpu_throttled_periods: field(&cpu, "nr_throttled"),
        cpu_throttled_ns: field(&cpu, "throttled_time"),
        memory_cache_bytes: field(&memory, "total_cache"),
        memory_swap_bytes: field(&memory, "total_swap"),
        disks: Vec::new(),
        cpu_quota_us: cpu_setting("cpu.cfs_quota_us"),
        cpu_period_us: cpu_setting("cpu.cfs_period_us").unwrap_or(0),
        cpu_shares: cpu_setting("cpu.shares").unwrap_or(0),
        oom_kills: field(&read("memory", "memory.oom_control"), "oom_kill"),
    }
}

pub(super) fn v2(dir: &Path) -> UsageDetails {
    let cpu = read_text(dir, "cpu.stat");
    let limit = read_text(dir, "cpu.max");
    let limit_field = |index| limit.split_whitespace().nth(index)?.parse::<u64>().ok();
    UsageDetails {
        cpu_periods: field(&cpu, "nr_periods"),
        cpu_throttled_periods: field(&cpu, "nr_throttled"),
        cpu_throttled_ns: field(&cpu, "throttled_usec").saturating_mul(1000),
        memory_cache_bytes: field(&read_text(dir, "memory.stat"), "file"),
        memory_swap_bytes: read_number(dir, "memory.swap.current"),
        disks: read_text(dir, "io.stat").lines().filter_map(disk_io).collect(),
        cpu_quota_us: limit_field(0),
        cpu_period_us: limit_field(1).unwrap_or(0),
        cpu_shares: shares_of_weight(read_number(dir, "cpu.weight")),
        oom_kills: field(&read_text(dir, "memory.events"), "oom_kill"),
    }
}

/// Parses a line of `io.stat`. `Spec:` kernel "Control Group v2", IO interface files.
fn disk_io(line: &str) -> Option<DiskIo> {
    let counter = |key| line.split(' ').find_map(|word| word.strip_prefix(key)?.parse().ok());
    Some(DiskIo {
        // Some kernels omit the newline after a device without counters, so the counters belong to the last device.
        device_number: line.split(' ').rfind(|word| word.contains(':'))?.to_owned(),
        reads: counter("rios=")?,
        writes: counter("wios=")?,
        read_bytes: counter("rbytes=")?,
        written_bytes: counter("wbytes=")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2_files_are_read() {
        let dir = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("cpu.stat", "nr_periods 9\nnr_throttled 4\nthrottled_usec 12\n"),
            ("memory.stat", "file_mapped 1\nfile 700\n"),
            ("memory.swap.current", "8\n"),
            ("cpu.max", "50000 100000\n"),
            ("cpu.weight", "100\n"),
            ("memory.events", "oom 5\noom_kill 3\n"),
            (
                "io.stat",
                "7:0 \n7:1 8:16 rbytes=10 wbytes=20 rios=1 wios=2 dbytes=0 dios=0\n",
            ),
        ] {
            std::fs::write(dir.path().join(file), text).unwrap();
        }
        let disk = DiskIo {
            device_number: "8:16".to_owned(),
            reads: 1,
            writes: 2,
            read_bytes: 10,
            written_bytes: 20,
        };
        let expected = UsageDetails {
            cpu_periods: 9,
            cpu_throttled_periods: 4,
            cpu_throttled_ns: 12_000,
            memory_cache_bytes: 700,
            memory_swap_bytes: 8,
            disks: vec![disk],
            cpu_quota_us: Some(50_000),
            cpu_period_us: 100_000,
            cpu_shares: 1024,
            oom_kills: 3,
        };
        assert_eq!(v2(dir.path()), expected);
    }
}
