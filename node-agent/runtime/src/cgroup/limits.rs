//! Translates resource limits into the values to write to cgroup v1 and v2 files.

use cgroups_rs::MaxValue;

use super::setting::Setting;
use crate::spec::Resources;

/// One value for one file of one controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) controller: &'static str,
    pub(super) file: String,
    pub(super) value: Setting,
    /// Whether the value is written again later, so that a failure now can be ignored.
    pub(super) is_repeated_later: bool,
}

/// The kind of a cgroup, which determines its CPU weight on v2.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Level {
    Container,
    /// A sandbox, or a cgroup that contains sandboxes.
    Group,
}

fn write(controller: &'static str, file: impl Into<String>, value: Setting) -> Write {
    Write {
        controller,
        file: file.into(),
        value,
        is_repeated_later: false,
    }
}

fn push_twice(list: Vec<Write>, out: &mut Vec<Write>) {
    out.extend(list.iter().map(|write| Write {
        is_repeated_later: true,
        ..write.clone()
    }));
    out.extend(list);
}

fn push_cpuset(resources: &Resources, out: &mut Vec<Write>) {
    out.extend(
        resources
            .cpuset_cpus
            .as_ref()
            .filter(|cpus| !cpus.is_empty())
            .map(|cpus| write("cpuset", "cpuset.cpus", Setting::Cpus(cpus.clone()))),
    );
    out.extend(
        resources
            .cpuset_mems
            .as_ref()
            .filter(|mems| !mems.is_empty())
            .map(|mems| write("cpuset", "cpuset.mems", Setting::MemoryNodes(mems.clone()))),
    );
}

/// Limits reservations as well as use. A program that exceeds the limit then gets an error from `mmap` and can fall
/// back to ordinary pages, instead of getting SIGBUS when it touches the memory.
///
/// cgroups-rs cannot limit reservations, and compiles regular expressions whenever it builds this controller.
fn push_huge_pages(resources: &Resources, file: &str, out: &mut Vec<Write>) {
    for (size, bytes) in &resources.hugepage_limits {
        out.push(write(
            "hugetlb",
            format!("hugetlb.{size}.{file}"),
            Setting::Direct(bytes.to_string()),
        ));
        out.push(write(
            "hugetlb",
            format!("hugetlb.{size}.rsvd.{file}"),
            Setting::Direct(bytes.to_string()),
        ));
    }
}

/// Spec: kernel cgroup-v1.
pub(super) fn v1(resources: &Resources) -> Vec<Write> {
    let mut out = Vec::new();
    out.extend(
        resources
            .cpu_shares
            .map(|shares| write("cpu", "cpu.shares", Setting::CpuWeight(shares.clamp(2, 262_144)))),
    );
    let mut cfs = Vec::new();
    cfs.extend(
        resources
            .cpu_period_us
            .map(|period| write("cpu", "cpu.cfs_period_us", Setting::CpuPeriod(period))),
    );
    cfs.extend(resources.cpu_quota_us.map(|quota| {
        write(
            "cpu",
            "cpu.cfs_quota_us",
            Setting::CpuQuota(if quota <= 0 { -1 } else { quota }),
        )
    }));
    if cfs.len() == 2 {
        push_twice(cfs, &mut out)
    } else {
        out.extend(cfs)
    }
    if let Some(limit) = resources.memory_limit_bytes {
        let swap = match (limit, resources.swap_limit_bytes) {
            (limit, _) if limit < 0 => -1,
            (_, Some(swap)) if swap < 0 => -1,
            (limit, swap) => limit.saturating_add(swap.unwrap_or(0)),
        };
        let limits = vec![
            write(
                "memory",
                "memory.limit_in_bytes",
                Setting::Memory(MaxValue::Value(limit.max(-1))),
            ),
            write(
                "memory",
                "memory.memsw.limit_in_bytes",
                Setting::Swap(MaxValue::Value(swap)),
            ),
        ];
        push_twice(limits, &mut out);
    }
    // v1 limits only the sum of memory and swap, which does not keep the kernel from swapping when the node is short.
    if resources.swap_limit_bytes == Some(0) {
        out.push(write("memory", "memory.swappiness", Setting::Swappiness(0)));
    }
    out.extend(resources.pids_limit.map(pids));
    push_cpuset(resources, &mut out);
    push_huge_pages(resources, "limit_in_bytes", &mut out);
    out
}

/// Converts a container's `cpu.shares` to `cpu.weight` as other runtimes do. A quadratic function of the logarithms maps the
/// minimum, default and maximum of one scale to those of the other. A container that requests one CPU thus has the same
/// weight as a host service.
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the result is between 1 and 10,000"
)]
fn weight(shares: u64) -> u64 {
    let log2_shares = f64::from(shares.clamp(2, 262_144) as u32).log2();
    10_f64.powf((log2_shares - 1.0) * (log2_shares + 126.0) / 612.0).ceil() as u64
}

/// Returns the most `cpu.shares` that give a container this `cpu.weight`, by binary search.
pub(super) fn shares_of_weight(target: u64) -> u64 {
    let most = (0..=18).rev().fold(0_u64, |shares, bit| {
        let more = shares | (1 << bit);
        if weight(more) <= target { more } else { shares }
    });
    most.min(262_144)
}

/// Converts a group's `cpu.shares` to `cpu.weight` as the kubelet does. The function is linear, so that busy pods get CPU
/// time in proportion to their requests.
fn group_weight(shares: u64) -> u64 {
    1 + (shares.clamp(2, 262_144) - 2) * 9999 / 262_142
}

fn limit_or_max(value: i64) -> MaxValue {
    if value < 0 {
        MaxValue::Max
    } else {
        MaxValue::Value(value)
    }
}

fn positive_or_max(value: i64) -> MaxValue {
    if value == 0 { MaxValue::Max } else { limit_or_max(value) }
}

/// Converts an amount of memory for cgroups-rs. The kernel treats `i64::MAX` and all larger amounts as `max`.
fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

fn pids(limit: i64) -> Write {
    write("pids", "pids.max", Setting::Pids(positive_or_max(limit)))
}

/// Spec: kernel cgroup-v2.
pub(super) fn v2(resources: &Resources, level: Level) -> Vec<Write> {
    let weight: fn(u64) -> u64 = match level {
        Level::Container => weight,
        Level::Group => group_weight,
    };
    let mut out = Vec::new();
    out.extend(
        resources
            .cpu_shares
            .map(|shares| write("cpu", "cpu.weight", Setting::CpuWeight(weight(shares)))),
    );
    if resources.cpu_quota_us.is_some() || resources.cpu_period_us.is_some() {
        let quota = resources.cpu_quota_us.map_or(MaxValue::Max, positive_or_max);
        let period = resources.cpu_period_us.unwrap_or(100_000);
        out.push(write("cpu", "cpu.max", Setting::CpuMax(quota, period)));
    }
    if let Some(limit) = resources.memory_limit_bytes {
        let swap = resources.swap_limit_bytes.unwrap_or(if limit < 0 { -1 } else { 0 });
        out.push(write("memory", "memory.swap.max", Setting::Swap(limit_or_max(swap))));
        out.push(write("memory", "memory.max", Setting::Memory(limit_or_max(limit))));
    }
    out.extend(
        resources
            .memory_min_bytes
            .map(|bytes| write("memory", "memory.min", Setting::MemoryMin(signed(bytes)))),
    );
    out.extend(
        resources
            .memory_high_bytes
            .map(|bytes| write("memory", "memory.high", Setting::MemoryHigh(signed(bytes)))),
    );
    if resources.memory_oom_group {
        // cgroups-rs has no setter for this file.
        out.push(write("memory", "memory.oom.group", Setting::Direct("1".to_owned())));
    }
    out.extend(resources.pids_limit.map(pids));
    push_cpuset(resources, &mut out);
    push_huge_pages(resources, "max", &mut out);
    // cgroups-rs would hide the errors of arbitrary files.
    out.extend(
        resources
            .unified
            .iter()
            .map(|(file, value)| write("", file.clone(), Setting::Direct(value.clone()))),
    );
    out
}

/// Returns whether a v1 ancestor of the cgroup that contains `file` has a lower CPU quota than `resources` requests.
pub(super) fn ancestor_has_lower_quota(file: &std::path::Path, resources: &Resources) -> bool {
    let read = |path: std::path::PathBuf| std::fs::read_to_string(path).ok()?.trim().parse::<u128>().ok();
    let is_lower = |dir: &std::path::Path| {
        let (quota, period) = (
            u128::try_from(resources.cpu_quota_us?).ok()?,
            read(file.with_file_name("cpu.cfs_period_us"))?,
        );
        Some(read(dir.join("cpu.cfs_quota_us"))? * period < quota * read(dir.join("cpu.cfs_period_us"))?)
    };
    file.ancestors().skip(2).any(|dir| is_lower(dir) == Some(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(writes: &[Write]) -> Vec<String> {
        writes
            .iter()
            .filter(|write| !write.is_repeated_later)
            .map(|write| format!("{}={}", write.file, write.value))
            .collect()
    }

    #[test]
    fn huge_pages_are_limited_in_use_and_in_reservation() {
        let resources = Resources {
            hugepage_limits: vec![("2MB".to_owned(), 0)],
            ..Resources::default()
        };
        assert_eq!(
            lines(&v1(&resources)),
            ["hugetlb.2MB.limit_in_bytes=0", "hugetlb.2MB.rsvd.limit_in_bytes=0"]
        );
        assert_eq!(
            lines(&v2(&resources, Level::Container)),
            ["hugetlb.2MB.max=0", "hugetlb.2MB.rsvd.max=0"]
        );
    }

    #[test]
    fn limits_map_to_cgroup_files() {
        let resources = Resources {
            cpu_shares: Some(1024),
            cpu_quota_us: Some(50_000),
            cpu_period_us: Some(100_000),
            memory_limit_bytes: Some(64 << 20),
            pids_limit: Some(-1),
            ..Resources::default()
        };
        assert_eq!(
            lines(&v1(&resources)),
            [
                "cpu.shares=1024",
                "cpu.cfs_period_us=100000",
                "cpu.cfs_quota_us=50000",
                "memory.limit_in_bytes=67108864",
                "memory.memsw.limit_in_bytes=67108864",
                "pids.max=max"
            ]
        );
        assert_eq!(
            lines(&v2(&resources, Level::Container)),
            [
                "cpu.weight=100",
                "cpu.max=50000 100000",
                "memory.swap.max=0",
                "memory.max=67108864",
                "pids.max=max"
            ]
        );
        assert!(v1(&Resources::default()).is_empty() && v2(&Resources::default(), Level::Group).is_empty());
    }

    #[test]
    fn the_library_writes_each_value_to_its_file_and_to_no_other() {
        for limit in [-2, -1, 0, 50_000] {
            let resources = Resources {
                cpu_shares: Some(512),
                cpu_quota_us: Some(limit),
                cpu_period_us: Some(200_000),
                memory_limit_bytes: Some(limit),
                memory_min_bytes: Some(4096),
                memory_high_bytes: Some(u64::MAX),
                swap_limit_bytes: Some(limit),
                memory_oom_group: true,
                pids_limit: Some(limit),
                cpuset_cpus: Some("0-1".into()),
                cpuset_mems: Some("0".into()),
                hugepage_limits: vec![("2MB".into(), 0)],
                unified: [("io.weight".into(), "50".into())].into(),
            };
            for (is_v2, writes) in [(false, v1(&resources)), (true, v2(&resources, Level::Container))] {
                for Write { file, value, .. } in writes {
                    let dir = tempfile::tempdir().unwrap();
                    let path = dir.path().join(&file);
                    // The library parses `cpu.max` before it writes it.
                    std::fs::write(&path, "1 1").unwrap();

                    value.apply(dir.path(), &file, is_v2, &*crate::sys::linux()).unwrap();
                    assert_eq!(std::fs::read_to_string(path).unwrap(), value.to_string(), "{file}");
                    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "{file}");
                }
            }
        }
    }

    #[test]
    fn shares_cover_all_weights() {
        assert_eq!(
            (weight(0), weight(2), weight(262_144), weight(u64::MAX)),
            (1, 1, 10_000, 10_000)
        );
    }

    #[test]
    fn the_weights_of_groups_are_proportional_to_their_shares() {
        let weights = [0, 51, 768, 1024, 10_240, u64::MAX].map(|shares| {
            let resources = Resources {
                cpu_shares: Some(shares),
                ..Resources::default()
            };
            v2(&resources, Level::Group).remove(0).value.to_string()
        });
        assert_eq!(weights, ["1", "2", "30", "39", "391", "10000"]);
    }

    #[test]
    fn swap_is_denied_also_without_a_memory_limit() {
        let resources = Resources {
            memory_limit_bytes: Some(-1),
            swap_limit_bytes: Some(0),
            ..Resources::default()
        };
        assert_eq!(
            lines(&v1(&resources)),
            [
                "memory.limit_in_bytes=-1",
                "memory.memsw.limit_in_bytes=-1",
                "memory.swappiness=0"
            ]
        );
        assert_eq!(
            lines(&v2(&resources, Level::Container)),
            ["memory.swap.max=0", "memory.max=max"]
        );
    }
}
