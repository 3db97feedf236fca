//! Decides whether the leader has lost its quorum (CheckQuorum). This module does no I/O.
//!
//! A follower that receives heartbeats refuses to vote, so a leader that reaches only a minority could keep the others
//! from electing a new one. Such a leader therefore replaces its heartbeats with the requests of
//! [`crate::replication::leadership_check`], which renew no follower's lease. If a majority responds to those, it
//! continues in the same term. If a member responds with a later term, it becomes a follower.

use std::time::{Duration, Instant};

use crate::command::Term;

/// The number of consecutive heartbeats without a quorum after which the leader gives way. Heartbeats are counted
/// instead of time, so that a pause of the leader's own machine counts only once.
const MISSED_MAX: u32 = 3;

/// Counts the heartbeats of one term to which no quorum has responded.
#[derive(Debug)]
pub(crate) struct CheckQuorum {
    pub(crate) term: Term,
    elected_at: Instant,
    last_heartbeat_at: Instant,
    missed: u32,
}

impl CheckQuorum {
    pub(crate) fn new(term: Term, now: Instant) -> Self {
        Self {
            term,
            elected_at: now,
            last_heartbeat_at: now,
            missed: 0,
        }
    }

    /// Records that a heartbeat is sent at `now`. `acknowledged` is the send time of the last message to which a quorum
    /// has responded. The previous heartbeat counts as missed only if the leader's `lease` has expired too.
    pub(crate) fn record_heartbeat(&mut self, now: Instant, acknowledged: Option<Instant>, lease: Duration) {
        let has_response = acknowledged >= Some(self.last_heartbeat_at);
        let has_lease = now < acknowledged.unwrap_or(self.elected_at) + lease;

        self.last_heartbeat_at = now;
        self.missed = if has_response || has_lease {
            0
        } else {
            self.missed.saturating_add(1)
        };
    }

    /// Returns whether the previous heartbeat was missed. An idle leader then returns to the normal interval.
    pub(crate) fn has_missed(&self) -> bool {
        self.missed > 0
    }

    /// Returns whether the leader must let the others elect another.
    pub(crate) fn is_lost(&self) -> bool {
        self.missed >= MISSED_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::clock;

    /// Takes the time of each heartbeat with the acknowledgement that is known by then. Returns the times at which the
    /// quorum counts as lost.
    fn lost_at(heartbeats: impl IntoIterator<Item = (u64, Option<u64>)>) -> Vec<u64> {
        let start = clock::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut check = CheckQuorum::new(1, start);
        let lost = heartbeats.into_iter().filter_map(|(now_ms, acknowledged_ms)| {
            check.record_heartbeat(at(now_ms), acknowledged_ms.map(at), Duration::from_millis(300));
            check.is_lost().then_some(now_ms)
        });
        lost.collect()
    }

    #[test]
    fn the_quorum_is_lost_at_the_third_heartbeat_without_a_lease_and_returns_with_a_response() {
        for acknowledged in [None, Some(0)] {
            let silence = (0..=6).map(|round| (round * 100, acknowledged));
            assert_eq!(lost_at(silence.chain([(700, Some(600))])), [500, 600]);
        }
    }

    #[test]
    fn an_idle_leader_keeps_its_quorum_although_its_lease_expires() {
        assert!(lost_at((1..9).map(|round| (round * 500, Some(round * 500 - 500)))).is_empty());
    }

    #[test]
    fn late_responses_count_while_they_renew_the_lease() {
        let with_delay = |delay_ms| lost_at((4..8).map(|round| (round * 100, Some(round * 100 - delay_ms))));
        assert!(with_delay(250).is_empty());
        assert_eq!(with_delay(350), [700]);
    }

    #[test]
    fn a_pause_of_the_leader_counts_once() {
        let heartbeats = [(100, 0), (60_000, 0), (60_100, 100), (60_200, 60_100)];
        assert!(lost_at(heartbeats.map(|(now, acknowledged)| (now, Some(acknowledged)))).is_empty());
    }
}
