//! Throttles expensive reconciliations. An owner of a thousand pods is queued by every change of a pod, and reads all
//! its pods each time. When such reconciliations exceed their time budget, the key is briefly delayed, so that several
//! changes are handled together.

use jiff::{SignedDuration, Timestamp};

/// A controller may spend `1 / BUDGET_DIVISOR` of its time on slow reconciliations.
const BUDGET_DIVISOR: i32 = 40;
/// Reconciliations faster than this are not counted.
const SLOW_THRESHOLD: SignedDuration = SignedDuration::from_micros(100);
/// The maximum idle time that is credited to the budget, which allows a burst of reconciliations without delay.
const CREDIT_MAX: SignedDuration = SignedDuration::from_millis(400);
const DELAY_MAX: SignedDuration = SignedDuration::from_millis(100);

/// Tracks the time that one controller has spent on slow reconciliations.
#[derive(Default)]
pub(crate) struct Throttle {
    /// The time at which the budget will have covered all reconciliations so far.
    covered_at: Timestamp,
}

impl Throttle {
    /// Records a reconciliation. Returns the time until which its key is delayed, or `None` if the controller is within
    /// its budget.
    pub(crate) fn record(&mut self, started_at: Timestamp, finished_at: Timestamp) -> Option<Timestamp> {
        let elapsed = finished_at.duration_since(started_at);
        if elapsed < SLOW_THRESHOLD {
            return None;
        }
        self.covered_at = (self.covered_at.max(finished_at - CREDIT_MAX) + elapsed.min(CREDIT_MAX) * BUDGET_DIVISOR)
            .min(finished_at + DELAY_MAX);
        Some(self.covered_at).filter(|at| *at > finished_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates ten seconds of reconciliations that take `micros` each, for a key that changes constantly. Returns
    /// their number and the longest delay.
    fn simulate_reconciliations(micros: i64) -> (i64, SignedDuration) {
        let start = Timestamp::from_second(1_800_000_000).unwrap();
        let (mut throttle, mut now, mut count, mut longest) = (Throttle::default(), start, 0, SignedDuration::ZERO);
        while now < start + SignedDuration::from_secs(10) {
            let ended = now + SignedDuration::from_micros(micros);
            now = throttle.record(now, ended).unwrap_or(ended);
            (count, longest) = (count + 1, longest.max(now.duration_since(ended)));
        }
        (count, longest)
    }

    #[test]
    fn slow_reconciliations_are_throttled_with_a_bounded_delay() {
        assert_eq!(simulate_reconciliations(50), (200_000, SignedDuration::ZERO));
        assert_eq!(simulate_reconciliations(1000).0, 260);
        assert_eq!(simulate_reconciliations(50_000).1, DELAY_MAX);
    }

    #[test]
    fn a_burst_after_an_idle_period_is_not_throttled() {
        let (mut throttle, now) = (Throttle::default(), Timestamp::from_second(1_800_000_000).unwrap());
        assert!((0..10).all(|_| throttle.record(now - SignedDuration::from_millis(1), now).is_none()));
    }
}
