//! Exponential backoff for crashed containers and failed image pulls.

use std::collections::HashMap;
use std::hash::Hash;

use jiff::{SignedDuration, Timestamp};
use trierarch_primitives::backoff;

pub use crate::deprecated::pod_backoff::*;

/// The initial and maximum delay of a backoff.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The delay after the first failure.
    pub first: SignedDuration,
    /// The maximum delay.
    pub most: SignedDuration,
}

/// The backoff for crashed containers and image pulls: starts at 10 s and doubles up to 5 minutes.
pub const KUBELET: Limits = Limits {
    first: SignedDuration::from_secs(10),
    most: SignedDuration::from_secs(300),
};

/// The backoff for volumes, sandboxes and containers that cannot be created. It is short because their missing
/// dependency often appears within moments.
pub(crate) const SETUP_FAILURE: Limits = Limits {
    first: SignedDuration::from_millis(500),
    most: SignedDuration::from_secs(32),
};

/// The backoff state of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The current delay.
    pub length: SignedDuration,
    /// When the failure was recorded.
    pub since: Timestamp,
}

/// Tracks an exponential backoff for each key.
#[derive(Clone, Debug)]
pub struct Backoff<K> {
    limits: Limits,
    waits: HashMap<K, Wait>,
}

impl<K: Eq + Hash + Clone> Backoff<K> {
    /// Creates a backoff with no recorded failures.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            waits: HashMap::new(),
        }
    }

    /// Records a failure at `now` and returns the time of the next attempt. A key is reset after twice the maximum
    /// delay without a failure.
    pub fn failed(&mut self, key: K, now: Timestamp) -> Timestamp {
        let limits = self.limits;
        self.waits
            .retain(|_, wait| now.duration_since(wait.since) <= limits.most * 2);
        let wait = self
            .waits
            .entry(key)
            .and_modify(|wait| {
                *wait = Wait {
                    length: backoff::doubled(wait.length, limits.most),
                    since: now,
                }
            })
            .or_insert(Wait {
                length: limits.first,
                since: now,
            });
        now + wait.length
    }

    /// Records a container's restart. Only the time until `exited_at` counts towards resetting the backoff, not the
    /// delay after that.
    pub(crate) fn restarted(&mut self, key: K, exited_at: Timestamp, now: Timestamp) {
        let Limits { first, most } = self.limits;
        let recent = self
            .get(&key)
            .filter(|wait| exited_at.duration_since(wait.since) <= most * 2);
        self.waits.insert(
            key,
            Wait {
                length: recent.map_or(first, |wait| backoff::doubled(wait.length, most)),
                since: now,
            },
        );
    }

    /// Returns the backoff that is still in effect at `now`, if any, measured from `event` (for a container: the time
    /// of its last exit).
    pub fn holds(&self, key: &K, event: Timestamp, now: Timestamp) -> Option<Wait> {
        self.waits.get(key).copied().filter(|wait| now < event + wait.length)
    }

    /// Returns the backoff state of a key.
    pub fn get(&self, key: &K) -> Option<Wait> {
        self.waits.get(key).copied()
    }

    /// Removes the keys for which `is_gone` returns true.
    pub(crate) fn remove_if(&mut self, is_gone: impl Fn(&K) -> bool) {
        self.waits.retain(|key, _| !is_gone(key));
    }

    /// Returns the number of keys.
    pub(crate) fn count(&self) -> usize {
        self.waits.len()
    }

    /// Resets the backoff of a key.
    pub fn succeeded(&mut self, key: &K) {
        self.waits.remove(key);
    }
}

/// Formats a delay for users, for example `10s`, `1m20s` or `5m0s`.
pub fn format_delay(length: SignedDuration) -> String {
    let seconds = length.as_secs();
    if seconds < 60 {
        format!("{seconds}s")
    } else {
        format!("{}m{}s", seconds / 60, seconds % 60)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_five_minutes_and_reset_without_failures() {
        let mut backoff = Backoff::new(KUBELET);
        let mut now = Timestamp::UNIX_EPOCH;
        let mut lengths = Vec::new();
        for _ in 0..7 {
            let next = backoff.failed("c", now);
            lengths.push(next.duration_since(now).as_secs());
            now = next;
        }
        assert_eq!(lengths, [10, 20, 40, 80, 160, 300, 300]);
        backoff.failed("gone", now);
        now += SignedDuration::from_secs(601);
        assert_eq!(backoff.failed("c", now).duration_since(now).as_secs(), 10);
        assert_eq!(backoff.waits.len(), 1, "stale keys are removed");
    }

    #[test]
    fn only_a_run_of_ten_minutes_resets_the_backoff() {
        let (mut backoff, mut now, mut wait) = (Backoff::new(KUBELET), Timestamp::UNIX_EPOCH, SignedDuration::ZERO);
        let lengths = [9, 9, 9, 9, 9, 9, 9, 11].map(|minutes| {
            let ended = now + SignedDuration::from_mins(minutes);
            now = ended + wait;
            backoff.restarted("c", ended, now);
            wait = backoff.get(&"c").unwrap().length;
            wait.as_secs()
        });
        assert_eq!(lengths, [10, 20, 40, 80, 160, 300, 300, 10]);
    }

    #[test]
    fn a_wait_is_measured_from_the_event() {
        let mut backoff = Backoff::new(KUBELET);
        let start = Timestamp::UNIX_EPOCH;
        backoff.failed("c", start);
        assert!(
            backoff
                .holds(&"c", start, start + SignedDuration::from_secs(9))
                .is_some()
        );
        assert!(
            backoff
                .holds(&"c", start, start + SignedDuration::from_secs(10))
                .is_none()
        );
        backoff.succeeded(&"c");
        assert!(backoff.holds(&"c", start, start).is_none());
    }

    #[test]
    fn delays_are_formatted_as_minutes_and_seconds() {
        for (seconds, text) in [(10, "10s"), (80, "1m20s"), (300, "5m0s")] {
            assert_eq!(format_delay(SignedDuration::from_secs(seconds)), text);
        }
    }
}
