//! Counts the objects that are alive in the agent, for the gauge `trierarch_live_objects`. A count that grows on an
//! idle node is a leak.
//!
//! An object that is not an entry of a map holds a [`Counted`], so that the count follows its real lifetime.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::runtime::Handle;

/// The number of objects of one kind in this process.
pub(crate) struct Gauge {
    kind: &'static str,
    count: AtomicUsize,
}

/// Counts as one object of its gauge until it is dropped.
pub(crate) struct Counted(&'static Gauge);

pub(crate) static POD_WORKERS: Gauge = Gauge::new("pod_worker");
/// Entries of the kubelet's maps, which are keyed by pod.
pub(crate) static POD_ENTRIES: Gauge = Gauge::new("pod_entry");
pub(crate) static PROBES: Gauge = Gauge::new("probe");
/// Events whose repetitions are counted.
pub(crate) static EVENT_SERIES: Gauge = Gauge::new("event_series");
/// Exec and attach sessions.
pub(crate) static EXEC_SESSIONS: Gauge = Gauge::new("exec_session");
pub(crate) static LOG_STREAMS: Gauge = Gauge::new("log_stream");
/// Connections into pods, of port forwards and of the masters' tunnel.
pub(crate) static FORWARDED_CONNECTIONS: Gauge = Gauge::new("forwarded_connection");

static GAUGES: [&Gauge; 7] = [
    &POD_WORKERS,
    &POD_ENTRIES,
    &PROBES,
    &EVENT_SERIES,
    &EXEC_SESSIONS,
    &LOG_STREAMS,
    &FORWARDED_CONNECTIONS,
];

/// The runtime of the thread `pods`, whose tasks count with those of the main thread.
static KUBELET_RUNTIME: Mutex<Option<Handle>> = Mutex::new(None);

impl Gauge {
    const fn new(kind: &'static str) -> Self {
        Self {
            kind,
            count: AtomicUsize::new(0),
        }
    }

    /// Adds one object.
    pub(crate) fn count(&'static self) -> Counted {
        self.count.fetch_add(1, Ordering::Relaxed);
        Counted(self)
    }

    /// Publishes the length of a map that only its owner can read.
    pub(crate) fn set(&self, length: usize) {
        self.count.store(length, Ordering::Relaxed);
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Marks the caller's runtime as the kubelet's.
pub(crate) fn register_kubelet_runtime() {
    *KUBELET_RUNTIME.lock() = Some(Handle::current());
}

/// Returns the counts of the gauges, and those of the process's tasks, threads and file descriptors.
pub(crate) fn counts() -> Vec<(&'static str, usize)> {
    let runtimes = Handle::try_current()
        .ok()
        .into_iter()
        .chain(KUBELET_RUNTIME.lock().clone());
    let tasks = runtimes.map(|runtime| runtime.metrics().num_alive_tasks()).sum();
    let entries = |path| std::fs::read_dir(path).map_or(0, Iterator::count);
    let process_counts = [
        ("task", tasks),
        ("thread", entries("/proc/self/task")),
        ("file_descriptor", entries("/proc/self/fd")),
    ];
    GAUGES
        .iter()
        .map(|gauge| (gauge.kind, gauge.count.load(Ordering::Relaxed)))
        .chain(process_counts)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_counts_until_it_is_dropped() {
        static THINGS: Gauge = Gauge::new("thing");
        let (first, second) = (THINGS.count(), THINGS.count());
        drop(first);
        assert_eq!(THINGS.count.load(Ordering::Relaxed), 1);
        drop(second);
        assert_eq!(THINGS.count.load(Ordering::Relaxed), 0);
    }
}
