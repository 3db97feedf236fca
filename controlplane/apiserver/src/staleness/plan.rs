//! Decides when a master counts as stale, how to explain that, and how quickly it ends its watches.

use std::time::Duration;

use trierarch_raft::Status;

/// The number of groups into which the connections are divided. All watches of one connection end together.
pub(super) const GROUPS: usize = 64;
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A master is stale after its probes have failed for this long. An election takes less than half as long. The value
/// exceeds the timeout of one probe, because a probe also fails if the process was paused while it ran.
const FAILING_MAX: Duration = Duration::from_secs(3);
/// The watches end at this pace, but within [`ENDING_MAX`].
const PAUSE_PER_CONNECTION: Duration = Duration::from_millis(2);
const ENDING_MAX: Duration = Duration::from_secs(4);
/// A working leader contacts every member more often than this.
const LEADER_SILENCE_MS_MAX: u64 = 2000;

/// How long the most recent probes have failed without interruption.
#[derive(Default)]
pub(super) struct Probes(Option<Duration>);

impl Probes {
    /// Records a probe that failed after `duration`.
    pub(super) fn record_failure(&mut self, duration: Duration) {
        self.0 = Some(self.0.map_or(duration, |before| before + RETRY_INTERVAL + duration));
    }

    pub(super) fn is_stale(&self) -> bool {
        self.0 >= Some(FAILING_MAX)
    }

    pub(super) fn next_delay(&self) -> Duration {
        if self.0.is_some() {
            RETRY_INTERVAL
        } else {
            PROBE_INTERVAL
        }
    }
}

pub(super) fn group_of(connection: u64) -> usize {
    usize::try_from(connection % GROUPS as u64).unwrap_or_default()
}

pub(super) fn pause_between_groups(connections: usize) -> Duration {
    let total = PAUSE_PER_CONNECTION.saturating_mul(u32::try_from(connections).unwrap_or(u32::MAX));
    total.min(ENDING_MAX) / u32::try_from(GROUPS).unwrap_or(u32::MAX)
}

/// Explains why a master with this status cannot confirm reads, and what to do.
pub(super) fn reason(status: &Status) -> String {
    if status.is_outside_membership() || status.is_refused_as_removed() {
        format!(
            "member {} was removed from this cluster: stop this master",
            status.node_id
        )
    } else if let (Some(refusal), Some(_)) = (status.refused.values().next(), &status.no_quorum) {
        refusal.clone()
    } else if let Some(missing) = &status.no_quorum {
        format!("no quorum: {missing}: check these masters and the network to them")
    } else if let Some(cause) = &status.read_only {
        format!("it has stopped applying changes: {cause}")
    } else if status.leader.is_none() || status.heard_ms > LEADER_SILENCE_MS_MAX {
        "it has no contact with a leader: check the network between the masters".to_owned()
    } else {
        "it lags behind the leader, or the leader does not confirm its reads: check its disk, load and network"
            .to_owned()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn is_stale_after(failures_ms: &[u64]) -> bool {
        let mut probes = Probes::default();
        for ms in failures_ms {
            probes.record_failure(Duration::from_millis(*ms));
        }
        probes.is_stale()
    }

    #[test]
    fn only_lasting_failures_make_a_master_stale() {
        assert!(!is_stale_after(&[]));
        assert!(!is_stale_after(&[2000]), "one timeout may be a pause of the process");
        assert!(!is_stale_after(&[0; 8]), "a quorum was missing for two seconds");
        assert!(is_stale_after(&[2000, 2000]));
        assert!(is_stale_after(&[0; 13]));
    }

    #[test]
    fn many_clients_are_sent_away_over_seconds_and_few_at_once() {
        let total_ms = |connections| (pause_between_groups(connections) * 64).as_millis();
        assert_eq!([10, 1000, 10_000].map(total_ms), [20, 2000, 4000]);
    }

    #[test]
    fn the_reason_names_the_most_specific_cause() {
        let member = |id| json!({"id": id, "peer_address": "", "api_address": "", "role": "Voter"});
        let check = |changes: Value, expected: &str| {
            let mut status = json!({
                "node_id": 1, "role": "follower", "term": 2, "leader": 2, "last_log": 9, "committed": 9, "applied": 9,
                "purged": 0, "revision": 9, "members": [member(1), member(2)], "matched": {}, "log_syncs": 0,
            });
            trierarch_api::merge::json::merge(&mut status, &changes);
            let reason = reason(&serde_json::from_value(status).unwrap());
            assert!(reason.starts_with(expected), "{reason}");
        };
        check(json!({"members": [member(2)]}), "member 1 was removed");
        check(
            json!({"no_quorum": "1 of 2", "refused": {"2": "another log"}}),
            "another log",
        );
        check(
            json!({"refused": {"2": "other words [MemberRemoved:1]"}}),
            "member 1 was removed",
        );
        check(json!({"no_quorum": "1 of 2"}), "no quorum: 1 of 2");
        check(json!({"read_only": "full"}), "it has stopped applying changes: full");
        check(json!({"heard_ms": 5000}), "it has no contact with a leader");
        check(json!({}), "it lags behind");
    }
}
