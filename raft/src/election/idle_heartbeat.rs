//! Slower heartbeats while idle: when nothing is written, the leader sends heartbeats less often and the followers
//! extend their timeouts by the same amount. This module does no I/O.
//!
//! Each member detects writes from its own log, and the leader also from its peers' replication progress, so no extra
//! messages are needed. Members need not agree on when an idle period starts or ends, because followers keep the longer
//! timeout for as long as the leader may take to notice the end. `docs/decisions/elections-and-heartbeats.md` describes
//! the savings and the costs.

use std::time::{Duration, Instant};

use crate::experiment::Timers;
use crate::records::LogIdRecord;

/// A member is idle after this many heartbeat intervals without a write.
const QUIET_HEARTBEATS: u32 = 10;
/// The factor by which the heartbeat interval grows while the leader is idle.
const IDLE_INTERVAL_FACTOR: u32 = 5;
/// The margin for lost or late heartbeats before the leader counts as silent. It is counted in normal heartbeat
/// intervals, even while idle.
const SPARE_HEARTBEATS: u32 = 2;

/// The values whose change shows a member that there was a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WriteProgress {
    /// The last entry in the member's log.
    pub(crate) last: Option<LogIdRecord>,
    /// On the leader, the total number of entries replicated to its peers. A peer that is catching up counts as write
    /// activity.
    pub(crate) on_peers: u64,
}

/// The write activity that a member observes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    /// There was a write recently.
    Busy,
    /// Writes have just resumed after an idle period. The leader may not have noticed yet.
    Resuming,
    /// There was no recent write: the member is idle.
    Quiet,
}

/// Tracks when a member last observed a write.
#[derive(Debug)]
pub(crate) struct LastWrite {
    written: WriteProgress,
    last_write_at: Option<Instant>,
    idle_ended: Option<Instant>,
}

impl LastWrite {
    /// Starts in the idle state: a member that has just started has seen no write, and a longer timeout is harmless.
    pub(crate) fn new(written: WriteProgress) -> Self {
        Self {
            written,
            last_write_at: None,
            idle_ended: None,
        }
    }

    /// Records the current write progress and returns the resulting activity.
    pub(crate) fn update(&mut self, written: WriteProgress, now: Instant, timers: Timers) -> Activity {
        let since = |then: Instant| now.saturating_duration_since(then);
        let was_quiet = self
            .last_write_at
            .is_none_or(|changed| since(changed) >= heartbeat(timers) * QUIET_HEARTBEATS);
        if self.written == written && was_quiet {
            return Activity::Quiet;
        }
        if self.written != written {
            (self.written, self.last_write_at) = (written, Some(now));
            self.idle_ended = if was_quiet { Some(now) } else { self.idle_ended };
        }
        let leader_may_be_idle = self
            .idle_ended
            .is_some_and(|ended| since(ended) < missed_after(timers, Activity::Quiet));
        if leader_may_be_idle {
            Activity::Resuming
        } else {
            Activity::Busy
        }
    }
}

/// Returns the leader's heartbeat interval for this activity.
pub(crate) fn interval(timers: Timers, activity: Activity) -> Duration {
    match activity {
        Activity::Busy | Activity::Resuming => heartbeat(timers),
        Activity::Quiet => heartbeat(timers) * IDLE_INTERVAL_FACTOR,
    }
}

/// Returns how long a leader or follower may be silent before its heartbeat counts as missed.
pub(crate) fn missed_after(timers: Timers, activity: Activity) -> Duration {
    longest_interval(timers, activity) + heartbeat(timers) * SPARE_HEARTBEATS
}

/// Returns whether a member that last had contact with its leader `silence` ago must reject all candidates. If not,
/// openraft's leader lease decides. The lease alone is not enough, because it may expire before an idle leader's next
/// heartbeat.
pub(crate) fn extends_leader_lease(silence: Duration, timers: Timers, activity: Activity) -> bool {
    activity != Activity::Busy && silence < missed_after(timers, activity)
}

/// Returns how long the leader must be silent before openraft's election timer is enabled.
///
/// While idle, this is the time at which a member with the random election timeout `idle_election_timeout` would
/// normally become a candidate, plus the increase of the heartbeat interval. The margin for lost or late heartbeats
/// therefore stays the same. Otherwise it is the minimum election timeout, after which openraft's own timers decide.
pub(crate) fn timeout(timers: Timers, idle_election_timeout: Option<Duration>) -> Duration {
    match idle_election_timeout {
        Some(election_timeout) => {
            lease(timers) + election_timeout + interval(timers, Activity::Quiet).saturating_sub(heartbeat(timers))
        }
        None => Duration::from_millis(timers.election_min_ms),
    }
}

/// Returns the longest heartbeat interval that the leader may be using while this member observes `activity`.
fn longest_interval(timers: Timers, activity: Activity) -> Duration {
    match activity {
        Activity::Busy => heartbeat(timers),
        Activity::Resuming | Activity::Quiet => interval(timers, Activity::Quiet),
    }
}

fn heartbeat(timers: Timers) -> Duration {
    Duration::from_millis(timers.heartbeat_ms)
}

fn lease(timers: Timers) -> Duration {
    Duration::from_millis(timers.election_max_ms)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::runtime::clock;

    const TIMERS: Timers = Timers {
        heartbeat_ms: 100,
        election_min_ms: 150,
        election_max_ms: 300,
        pre_vote: true,
    };

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn written(index: u64, on_peers: u64) -> WriteProgress {
        WriteProgress {
            last: (index > 0).then_some(LogIdRecord { term: 1, index }),
            on_peers,
        }
    }

    #[test]
    fn an_idle_period_starts_after_a_delay_and_ends_with_the_next_entry() {
        let start = clock::now();
        let mut last_write = LastWrite::new(written(0, 0));
        let mut check = |after_ms: u64, index: u64, on_peers: u64, expected: Activity| {
            let activity = last_write.update(written(index, on_peers), start + ms(after_ms), TIMERS);
            assert_eq!(
                activity, expected,
                "entry {index}, {on_peers} on peers, after {after_ms} ms"
            );
        };
        check(0, 0, 0, Activity::Quiet);
        check(9, 0, 0, Activity::Quiet);
        // The leader may notice the write 500 ms later, and its next heartbeat may be late.
        check(1000, 7, 0, Activity::Resuming);
        check(1699, 8, 0, Activity::Resuming);
        check(1700, 8, 0, Activity::Busy);
        check(2698, 8, 0, Activity::Busy);
        check(2699, 8, 0, Activity::Quiet);
        check(9000, 8, 0, Activity::Quiet);
        // A truncation by a new leader counts as a write, and so does replication to a peer that was offline.
        check(9001, 6, 0, Activity::Resuming);
        check(9801, 6, 0, Activity::Busy);
        check(9901, 6, 3, Activity::Busy);
        check(10_900, 6, 3, Activity::Busy);
        check(10_901, 6, 3, Activity::Quiet);
    }

    #[test]
    fn intervals_and_timeouts_with_the_default_timers() {
        let all = |what: fn(Timers, Activity) -> Duration| {
            [Activity::Busy, Activity::Resuming, Activity::Quiet].map(|activity| what(TIMERS, activity))
        };
        assert_eq!(all(interval), [ms(100), ms(100), ms(500)]);
        assert_eq!(all(missed_after), [ms(300), ms(700), ms(700)]);
        assert_eq!(timeout(TIMERS, None), ms(150));
        assert_eq!(
            (timeout(TIMERS, Some(ms(150))), timeout(TIMERS, Some(ms(299)))),
            (ms(850), ms(999))
        );
    }

    #[test]
    fn the_leader_lease_is_extended_while_the_leader_may_be_idle() {
        let check = |silence_ms, activity, expected| {
            assert_eq!(
                extends_leader_lease(ms(silence_ms), TIMERS, activity),
                expected,
                "{activity:?}"
            )
        };
        check(0, Activity::Busy, false);
        check(699, Activity::Resuming, true);
        check(699, Activity::Quiet, true);
        check(700, Activity::Quiet, false);
    }

    proptest! {
        /// For any valid timers, an idle member waits as long after a missed heartbeat as a busy one before it becomes
        /// a candidate.
        #[test]
        fn an_idle_period_does_not_reduce_the_election_margin(timers in timers(), drawn in 0_u64..2000) {
            let drawn = ms((timers.election_min_ms + drawn).min(timers.election_max_ms));
            let idle_interval = interval(timers, Activity::Quiet);
            let normal_margin = lease(timers) + drawn - heartbeat(timers);
            prop_assert_eq!(timeout(timers, Some(drawn)) - idle_interval, normal_margin);
        }

        /// A follower that uses the normal timeout gets heartbeats at the normal interval, for any timing of writes and
        /// of extra checks of its log. The leader checks its own log at each heartbeat. Its heartbeats and entries
        /// arrive after `delay`.
        #[test]
        fn followers_keep_the_idle_timeout_until_the_leader_notices_new_writes(
            timers in timers(),
            delay in 0_u64..500,
            writes in prop::collection::vec(0_u64..100_000, 1..9),
            looks in prop::collection::vec(0_u64..100_000, 0..50),
        ) {
            let start = clock::now();
            let written_by = |at: u64| written(writes.iter().filter(|written| **written <= at).count() as u64, 0);
            let mut leader = LastWrite::new(written(0, 0));
            let (mut at, mut beats) = (0, Vec::new());
            while at < 100_000 {
                let pause = interval(timers, leader.update(written_by(at), start + ms(at), timers));
                beats.push((at + delay, pause));
                at += crate::experiment::millis(pause);
            }
            let checks_at_heartbeats = beats.iter().flat_map(|(received_at, _)| [*received_at, received_at + timers.election_min_ms]);
            let mut check_times: Vec<u64> = checks_at_heartbeats.chain(looks.iter().map(|at| at + delay)).collect();
            // The leader's heartbeats after the last simulated one are unknown.
            check_times.retain(|check_time| *check_time < at + delay);
            check_times.sort_unstable();
            let mut follower = LastWrite::new(written(0, 0));
            for at in check_times {
                let activity = follower.update(written_by(at - delay), start + ms(at), timers);
                let (received_at, pause) = beats[beats.partition_point(|(heard, _)| *heard <= at) - 1];
                if activity == Activity::Busy && at >= received_at + timers.election_min_ms {
                    prop_assert_eq!(pause, heartbeat(timers), "at {} ms", at);
                }
            }
        }
    }

    /// Generates any timers that openraft accepts.
    fn timers() -> impl Strategy<Value = Timers> {
        (5_u64..2000, 1_u64..2000, 1_u64..2000).prop_map(|(heartbeat_ms, above, range)| Timers {
            heartbeat_ms,
            election_min_ms: heartbeat_ms + above,
            election_max_ms: heartbeat_ms + above + range,
            pre_vote: true,
        })
    }
}
