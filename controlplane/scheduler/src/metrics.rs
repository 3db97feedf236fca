//! The scheduler's Prometheus metrics, with kube-scheduler's names.

use std::borrow::Cow;

use jiff::Timestamp;
use trierarch_metrics::{Histogram, LATENCY_SECONDS, Scrape};

/// Pods that needed this many attempts or more share one series.
const ATTEMPTS_MAX: u32 = 15;

pub(crate) struct Metrics {
    decisions: Histogram,
    attempts: Histogram,
    pods: Histogram,
}

/// How often a pod has been tried, and since when.
#[derive(Clone, Copy)]
pub(crate) struct Attempts {
    pub(crate) count: u32,
    pub(crate) first_at: Timestamp,
}

impl Metrics {
    pub(crate) const fn new() -> Self {
        Self {
            decisions: Histogram::new(
                "scheduler_scheduling_algorithm_duration_seconds",
                "Time to select a node or to find that none fits.",
                &[],
                LATENCY_SECONDS,
            ),
            attempts: Histogram::new(
                "scheduler_scheduling_attempt_duration_seconds",
                "Duration of one attempt, including the binding.",
                &["result"],
                LATENCY_SECONDS,
            ),
            pods: Histogram::new(
                "scheduler_pod_scheduling_sli_duration_seconds",
                "Time from a pod's first attempt until it was bound.",
                &["attempts"],
                &[0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0, 60.0, 300.0, 3600.0],
            ),
        }
    }

    pub(crate) fn decided(&self, began: Timestamp, now: Timestamp) {
        self.decisions.observe(&[], seconds_between(began, now));
    }

    /// Records an attempt whose `result` is `scheduled`, `unschedulable` or `error`.
    pub(crate) fn attempted(&self, result: &'static str, began: Timestamp, now: Timestamp) {
        self.attempts.observe(&[result], seconds_between(began, now));
    }

    pub(crate) fn scheduled(&self, attempts: Attempts, now: Timestamp) {
        let label: Cow<'_, str> = match attempts.count {
            1 => "1".into(),
            ATTEMPTS_MAX.. => format!("{ATTEMPTS_MAX}+").into(),
            count => count.to_string().into(),
        };
        self.pods.observe(&[&label], seconds_between(attempts.first_at, now));
    }

    pub(crate) fn collect(&self, scrape: &mut Scrape) {
        for histogram in [&self.decisions, &self.attempts, &self.pods] {
            histogram.collect(scrape);
        }
    }
}

fn seconds_between(began: Timestamp, now: Timestamp) -> f64 {
    now.duration_since(began).as_secs_f64().max(0.0)
}
