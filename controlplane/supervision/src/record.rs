//! Decides from a component's history when it restarts and whether it is healthy. Times are durations since an
//! arbitrary start, on a monotonic clock.

use std::time::Duration;

use trierarch_primitives::backoff;

use crate::status::State;

/// It is longer than the timeout of any request to the masters.
pub(crate) const DEFAULT_TIME_LIMIT: Duration = Duration::from_secs(300);

const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// A component that has run for this long starts again with the first backoff.
const STABLE_RUN: Duration = Duration::from_secs(600);
/// A component is failing after this many crashes, or errors, in a row.
const FAILURES_IN_A_ROW: u32 = 3;
/// How long a component that kept crashing must run to be healthy again.
const RECOVERY_MIN: Duration = Duration::from_secs(10);
const RECOVERY_MAX: Duration = Duration::from_secs(75);
/// Errors must last this long to count, so that an election or a restart of a master does not.
const ERRORS_MIN: Duration = Duration::from_secs(120);

/// The history of one component.
#[derive(Debug, Default)]
pub(crate) struct Record {
    /// `Starting`, `Running` or `Restarting`.
    phase: State,
    started_at: Duration,
    previous_run: Duration,
    crashes_in_a_row: u32,
    errors: Option<Errors>,
    /// Whether the component has declared itself failing.
    pub(crate) has_problem: bool,
    /// The times by which the pieces of work in progress should end.
    deadlines: Vec<Duration>,
}

/// The errors since the last success.
#[derive(Debug)]
struct Errors {
    count: u32,
    first_at: Duration,
    last_at: Duration,
}

impl Record {
    pub(crate) fn starting(&mut self, now: Duration) {
        self.phase = State::Starting;
        self.started_at = now;
        self.errors = None;
        self.has_problem = false;
    }

    pub(crate) fn running(&mut self) {
        self.phase = State::Running;
    }

    /// Records a crash, and returns the delay before the restart.
    pub(crate) fn crashed(&mut self, now: Duration) -> Duration {
        self.phase = State::Restarting;
        self.previous_run = now.saturating_sub(self.started_at);
        if self.previous_run >= STABLE_RUN {
            self.crashes_in_a_row = 0;
        }

        let delay = backoff::exponential(FIRST_BACKOFF, self.crashes_in_a_row, BACKOFF_MAX);
        self.crashes_in_a_row = self.crashes_in_a_row.saturating_add(1);
        delay
    }

    /// Records an orderly stop. Earlier crashes say nothing about the next start, which may be days later.
    pub(crate) fn stopped(&mut self) {
        self.crashes_in_a_row = 0;
    }

    pub(crate) fn succeeded(&mut self) {
        self.errors = None;
    }

    pub(crate) fn failed(&mut self, now: Duration) {
        let errors = self.errors.get_or_insert(Errors {
            count: 0,
            first_at: now,
            last_at: now,
        });
        errors.count = errors.count.saturating_add(1);
        errors.last_at = now;
    }

    pub(crate) fn begin_work(&mut self, deadline: Duration) {
        self.deadlines.push(deadline);
    }

    pub(crate) fn end_work(&mut self, deadline: Duration) {
        if let Some(index) = self.deadlines.iter().rposition(|each| *each == deadline) {
            self.deadlines.swap_remove(index);
        }
    }

    pub(crate) fn state(&self, now: Duration) -> State {
        if self.deadlines.iter().any(|deadline| now > *deadline) {
            State::Stalled
        } else if self.has_problem || self.keeps_crashing(now) || self.has_lasting_errors() {
            State::Failing
        } else {
            self.phase
        }
    }

    fn keeps_crashing(&self, now: Duration) -> bool {
        // A component that crashes at each tick of a slow timer must not look healthy between the ticks.
        let recovery = (self.previous_run * 2).clamp(RECOVERY_MIN, RECOVERY_MAX);
        let has_recovered = self.phase != State::Restarting && now.saturating_sub(self.started_at) >= recovery;
        self.crashes_in_a_row >= FAILURES_IN_A_ROW && !has_recovered
    }

    fn has_lasting_errors(&self) -> bool {
        self.errors.as_ref().is_some_and(|errors| {
            errors.count >= FAILURES_IN_A_ROW && errors.last_at.saturating_sub(errors.first_at) >= ERRORS_MIN
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Crashes the component at each of these times and restarts it at once. Returns the delays in milliseconds.
    fn crash(record: &mut Record, times: &[u64]) -> Vec<u128> {
        let mut delays = Vec::new();
        for time in times {
            delays.push(record.crashed(at(*time)).as_millis());
            record.starting(at(*time));
            record.running();
        }
        delays
    }

    #[test]
    fn the_backoff_doubles_to_its_limit_and_a_stable_run_resets_it() {
        let delays = crash(&mut Record::default(), &[1, 2, 3, 4, 5, 6, 7, 8, 9, 609]);
        assert_eq!(delays, [100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000, 100]);
    }

    #[test]
    fn the_third_crash_makes_a_component_failing_until_it_has_run_for_a_while() {
        let mut record = Record::default();
        crash(&mut record, &[1, 2]);
        assert_eq!(record.state(at(2)), State::Running);

        crash(&mut record, &[3]);
        assert_eq!(record.state(at(12)), State::Failing);
        assert_eq!(record.state(at(13)), State::Running);
    }

    #[test]
    fn a_component_that_crashes_every_minute_is_failing_in_between() {
        let mut record = Record::default();
        crash(&mut record, &[60, 120, 180]);
        assert_eq!(record.state(at(239)), State::Failing);
        assert_eq!(record.state(at(300)), State::Running);
    }

    #[test]
    fn errors_count_only_if_they_last() {
        let mut record = Record::default();
        record.running();
        (0..100).for_each(|time| record.failed(at(time)));
        assert_eq!(record.state(at(1000)), State::Running);

        record.failed(at(1000));
        assert_eq!(record.state(at(1000)), State::Failing);

        record.succeeded();
        assert_eq!(record.state(at(1000)), State::Running);
    }
}
