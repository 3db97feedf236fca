//! The measurements that a member offers for monitoring.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// The inclusive upper bounds by which [`Durations`] are counted.
pub const BOUNDS_SECONDS: [f64; 15] = [
    0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// What a member has measured since it was opened.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Statistics {
    /// The syncs of the log to disk.
    pub log_syncs: Durations,
    /// The batched transactions that were proposed through this member and committed.
    pub proposals: Durations,
    /// The number of batched transactions that ended with an error.
    pub failed_proposals: u64,
    pub log_appended_bytes: u64,
    /// The free space on the member's disk now, if it can be determined.
    pub disk_free_bytes: Option<u64>,
}

/// A histogram of durations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Durations {
    /// One count for each of [`BOUNDS_SECONDS`], and one for longer durations. The counts are not cumulative.
    pub counts: Vec<u64>,
    pub sum: Duration,
}

/// Records [`Durations`] without a lock, so that a reader never delays the log.
#[derive(Default)]
pub(crate) struct DurationRecorder {
    counts: [AtomicU64; BOUNDS_SECONDS.len() + 1],
    sum_micros: AtomicU64,
    /// The last durations, each at the position of its number modulo the length.
    recent_micros: [AtomicU64; 3],
    next_recent: AtomicUsize,
}

impl DurationRecorder {
    pub(crate) fn record(&self, duration: Duration) {
        let seconds = duration.as_secs_f64();
        self.counts[BOUNDS_SECONDS.partition_point(|bound| *bound < seconds)].fetch_add(1, Ordering::Relaxed);
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.sum_micros.fetch_add(micros, Ordering::Relaxed);
        let position = self.next_recent.fetch_add(1, Ordering::Relaxed) % self.recent_micros.len();
        self.recent_micros[position].store(micros, Ordering::Relaxed);
    }

    pub(crate) fn shortest_recent(&self) -> Duration {
        let recent = self.recent_micros.iter().map(|micros| micros.load(Ordering::Relaxed));
        Duration::from_micros(recent.min().unwrap_or_default())
    }

    pub(crate) fn count(&self) -> u64 {
        self.counts.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn read(&self) -> Durations {
        Durations {
            counts: self.counts.iter().map(|count| count.load(Ordering::Relaxed)).collect(),
            sum: Duration::from_micros(self.sum_micros.load(Ordering::Relaxed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_three_slow_durations_in_a_row_count_as_recent() {
        let recorder = DurationRecorder::default();
        let shortest = [900, 800, 700, 2, 900].map(|millis| {
            recorder.record(Duration::from_millis(millis));
            recorder.shortest_recent().as_millis()
        });
        assert_eq!(shortest, [0, 0, 700, 2, 2]);
    }
}
