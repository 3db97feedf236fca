//! Scores the free capacity (LeastAllocated) and balanced use (BalancedAllocation) of CPU and memory.

use super::MAX;
use crate::pod::PodInfo;
use crate::snapshot::NodeRow;

/// Returns the average percentage of CPU and memory that would remain free.
pub(super) fn least_allocated(pod: &PodInfo, row: &NodeRow) -> i64 {
    let free = |used: i64, capacity: i64| {
        if capacity <= 0 || used > capacity {
            0
        } else {
            (capacity - used) * MAX / capacity
        }
    };
    let (cpu, memory) = (row.scored.0 + pod.scored.0, row.scored.1 + pod.scored.1);
    let (cpu, memory) = (
        free(cpu, row.allocatable.cpu_millis),
        free(memory, row.allocatable.memory_bytes),
    );
    i64::midpoint(cpu, memory)
}

/// Returns a score that is higher the closer the requested fractions of CPU and memory are.
pub(super) fn balanced(pod: &PodInfo, row: &NodeRow) -> i64 {
    // Fractions are in units of 1/10000, to avoid floating point.
    let share = |used: i64, capacity: i64| match used.checked_mul(10_000) {
        _ if capacity <= 0 || used >= capacity => 10_000,
        Some(scaled) => (scaled / capacity).max(0),
        None => (used / (capacity / 10_000).max(1)).clamp(0, 10_000),
    };
    let cpu = share(
        row.requested.cpu_millis + pod.request.cpu_millis,
        row.allocatable.cpu_millis,
    );
    let memory = share(
        row.requested.memory_bytes + pod.request.memory_bytes,
        row.allocatable.memory_bytes,
    );
    // The standard deviation of two values is half their difference.
    let deviation = (cpu - memory).abs() / 2;
    (10_000 - deviation) / 100
}
