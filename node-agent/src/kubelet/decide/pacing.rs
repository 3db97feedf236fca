//! Computes how long a pod worker sleeps, so that no deadline or repeated failure can cause a busy loop.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use trierarch_primitives::backoff;

const SLEEP_MIN: Duration = Duration::from_millis(5);
const OVERDUE_SLEEP_MAX: Duration = Duration::from_secs(30);
const STATUS_RETRY_MIN: SignedDuration = SignedDuration::from_millis(200);
/// The maximum retry delay. The masters receive a status change at most this long after they become reachable again.
const STATUS_RETRY_MAX: SignedDuration = SignedDuration::from_secs(3);

/// Turns deadlines into sleeps.
#[derive(Default)]
pub(crate) struct Pacer {
    /// How many deadlines in a row were in the past.
    overdue: u32,
}

impl Pacer {
    /// Returns how long to sleep for `deadline`. A deadline that is still in the past after the worker has acted will
    /// not be cleared by acting again at once, so each such sleep is twice as long as the one before.
    pub(crate) fn sleep(&mut self, deadline: Option<Timestamp>, now: Timestamp) -> Option<Duration> {
        let overdue = std::mem::take(&mut self.overdue);
        let time_left = deadline?.duration_since(now);
        if time_left.is_positive() {
            return Some(time_left.unsigned_abs().max(SLEEP_MIN));
        }
        self.overdue = overdue.saturating_add(1);
        Some(backoff::exponential(SLEEP_MIN, overdue, OVERDUE_SLEEP_MAX))
    }
}

/// Returns the pause before the next status write, after `failures` writes in a row have failed.
pub(crate) fn status_retry(failures: u32) -> SignedDuration {
    backoff::exponential(STATUS_RETRY_MIN, failures.saturating_sub(1), STATUS_RETRY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_that_stays_in_the_past_wakes_the_worker_rarely() {
        let (mut pacer, deadline) = (Pacer::default(), Timestamp::UNIX_EPOCH);
        let (mut now, mut wakeups) = (deadline, 0);
        while now < deadline + SignedDuration::from_hours(1) {
            now += pacer.sleep(Some(deadline), now).unwrap();
            wakeups += 1;
        }
        assert!(wakeups < 140, "{wakeups}");
        assert_eq!(
            pacer.sleep(Some(now + SignedDuration::from_secs(7)), now),
            Some(Duration::from_secs(7))
        );
        assert_eq!(
            pacer.sleep(Some(now), now),
            Some(SLEEP_MIN),
            "a deadline in the future resets the backoff"
        );
        assert_eq!(pacer.sleep(None, now), None);
    }

    #[test]
    fn status_writes_back_off_while_the_masters_are_unreachable() {
        assert_eq!(
            [1, 2, 3, 5, u32::MAX].map(|failures| status_retry(failures).as_millis()),
            [200, 400, 800, 3000, 3000]
        );
    }
}
