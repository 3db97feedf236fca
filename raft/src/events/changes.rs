//! Derives events by comparing successive samples of openraft's metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::Instant as _;

use super::Event;
use super::broadcaster::{Queue, RaftEventStream};
use crate::command::{NodeId, Term};
use crate::core::Core;
use crate::election::idle_heartbeat;
use crate::records::LogIdRecord;
use crate::runtime::clock;
use crate::runtime::task;
use crate::status::role;

/// A sample of the member's state. Events are derived from the differences between two samples.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct StateSample {
    role: String,
    term: Term,
    vote: Option<(NodeId, bool)>,
    leader: Option<NodeId>,
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    last: Option<LogIdRecord>,
    committed: u64,
    snapshot: u64,
    silent: BTreeSet<NodeId>,
}

/// Returns the events between two samples, in the order in which they occur in Raft.
fn events_between(before: &StateSample, after: &StateSample) -> Vec<Event> {
    let mut events = Vec::new();
    let silent = after
        .silent
        .difference(&before.silent)
        .map(|peer| Event::HeartbeatMissed { peer: *peer });
    events.extend(silent);
    if let Some((candidate, granted)) = after
        .vote
        .filter(|_| after.vote != before.vote || after.term != before.term)
    {
        events.push(Event::Vote { candidate, granted });
    }
    if after.role != before.role {
        events.push(Event::Role {
            role: after.role.clone(),
        });
    }
    if after.leader != before.leader {
        events.push(Event::Leader { leader: after.leader });
    }
    if (&after.voters, &after.learners) != (&before.voters, &before.learners) {
        events.push(Event::Members {
            voters: after.voters.clone(),
            learners: after.learners.clone(),
        });
    }
    if let Some(last) = after.last.filter(|_| after.last != before.last) {
        events.push(Event::Append {
            last: last.index,
            last_term: last.term,
        });
    }
    if after.committed != before.committed {
        events.push(Event::Commit {
            committed: after.committed,
        });
    }
    if after.snapshot != before.snapshot {
        events.push(Event::Snapshot { index: after.snapshot });
    }
    // After a leader change, different peers are monitored, so leaving the silent set does not mean that a heartbeat
    // arrived.
    if after.leader == before.leader {
        events.extend(
            before
                .silent
                .difference(&after.silent)
                .map(|peer| Event::HeartbeatHeard { peer: *peer }),
        );
    }
    events
}

/// Returns the peers with no contact for at least `silence_max`. `since_contact` gives the time since each peer's last
/// contact, or `None` if there was none. No peer counts as silent until the leader has been known for `silence_max`.
fn silent_peers(
    since_contact: impl Iterator<Item = (NodeId, Option<Duration>)>,
    leader_known_for: Duration,
    silence_max: Duration,
) -> BTreeSet<NodeId> {
    if leader_known_for < silence_max {
        return BTreeSet::new();
    }
    since_contact
        .filter(|(_, ago)| ago.is_none_or(|ago| ago >= silence_max))
        .map(|(id, _)| id)
        .collect()
}

/// Streams a member's events until the member closes or the watcher is dropped. The first events describe the current
/// state.
pub(crate) fn subscribe(core: Arc<Core>) -> RaftEventStream {
    let queue = Arc::new(Queue::default());
    let stream = RaftEventStream::new(Arc::clone(&queue));
    core.config.environment.broadcaster().add(&queue);
    task::spawn(async move {
        let mut metrics = core.raft_core.watch_metrics();
        let (mut before, mut leader_since) = (StateSample::default(), (None, clock::now()));
        loop {
            let after = sample_state(&core, &mut leader_since);
            for event in events_between(&before, &after) {
                queue.push(|| core.config.environment.stamp_event(after.term, event));
            }
            before = after;
            let heartbeat = Duration::from_millis(core.raft_core.timers().heartbeat_ms);
            tokio::select! {
                goes_on = metrics.changed() => if !goes_on {
                    break;
                },
                () = tokio::time::sleep(heartbeat) => {}
                () = queue.watcher_dropped.cancelled() => break,
                () = core.closing.cancelled() => break,
            }
        }
        core.config.environment.broadcaster().remove(&queue);
        queue.close();
    });
    stream
}

/// Samples the member's state. `leader_since` tracks the current leader and since when it has been known.
fn sample_state(core: &Core, leader_since: &mut (Option<NodeId>, Instant)) -> StateSample {
    let metrics = core.metrics();
    let membership = metrics.membership_config.membership();
    let own_id = core.config.node_id;
    let leader = metrics.current_leader;
    if leader_since.0 != leader {
        *leader_since = (leader, clock::now());
    }
    let silence_max = idle_heartbeat::missed_after(core.raft_core.timers(), *core.activity.lock());
    let since_contact: BTreeMap<NodeId, Option<Duration>> = match leader {
        None => BTreeMap::new(),
        Some(leader) if leader != own_id => {
            BTreeMap::from([(leader, Some(clock::since(*core.last_leader_contact.lock())))])
        }
        Some(_) => metrics
            .heartbeat
            .iter()
            .flatten()
            .filter(|(id, _)| **id != own_id)
            .map(|(id, at)| (*id, at.as_ref().map(|at| at.elapsed())))
            .collect(),
    };
    StateSample {
        role: role(&metrics).to_owned(),
        term: metrics.current_term,
        vote: (metrics.vote.leader_id.term > 0).then_some((metrics.vote.leader_id.voted_for, metrics.vote.committed)),
        leader,
        voters: membership.voter_ids().collect(),
        learners: membership.non_write_voter_ids().collect(),
        last: core.log.last(),
        committed: metrics.local_committed.map_or(0, |id| id.index()),
        snapshot: metrics.snapshot.map_or(0, |id| id.index()),
        silent: silent_peers(since_contact.into_iter(), clock::since(leader_since.1), silence_max),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn last(term: Term, index: u64) -> Option<LogIdRecord> {
        Some(LogIdRecord { term, index })
    }

    #[test]
    fn an_election_produces_an_event_for_each_step() {
        let follower = StateSample {
            role: "follower".into(),
            term: 1,
            vote: Some((2, true)),
            leader: Some(2),
            last: last(1, 7),
            committed: 7,
            ..StateSample::default()
        };
        assert_eq!(events_between(&follower, &follower), []);
        let silent = StateSample {
            silent: BTreeSet::from([2]),
            ..follower.clone()
        };
        assert_eq!(events_between(&follower, &silent), [Event::HeartbeatMissed { peer: 2 }]);
        assert_eq!(events_between(&silent, &follower), [Event::HeartbeatHeard { peer: 2 }]);
        let candidate = StateSample {
            role: "candidate".into(),
            term: 2,
            vote: Some((1, false)),
            leader: None,
            ..follower.clone()
        };
        assert_eq!(
            events_between(&silent, &candidate),
            [
                Event::Vote {
                    candidate: 1,
                    granted: false
                },
                Event::Role {
                    role: "candidate".into()
                },
                Event::Leader { leader: None }
            ]
        );
        let leader = StateSample {
            role: "leader".into(),
            vote: Some((1, true)),
            leader: Some(1),
            last: last(2, 8),
            committed: 8,
            ..candidate.clone()
        };
        assert_eq!(
            events_between(&candidate, &leader),
            [
                Event::Vote {
                    candidate: 1,
                    granted: true
                },
                Event::Role { role: "leader".into() },
                Event::Leader { leader: Some(1) },
                Event::Append { last: 8, last_term: 2 },
                Event::Commit { committed: 8 },
            ]
        );
        let grown = StateSample {
            learners: BTreeSet::from([4]),
            snapshot: 8,
            ..leader.clone()
        };
        assert_eq!(
            events_between(&leader, &grown),
            [
                Event::Members {
                    voters: BTreeSet::new(),
                    learners: BTreeSet::from([4])
                },
                Event::Snapshot { index: 8 }
            ]
        );
    }

    #[test]
    fn no_peer_is_silent_right_after_a_leader_change() {
        let ms = Duration::from_millis;
        let since_contact = [(2, None), (3, Some(ms(299))), (4, Some(ms(5000)))];
        assert_eq!(
            silent_peers(since_contact.into_iter(), ms(299), ms(300)),
            BTreeSet::new()
        );
        assert_eq!(
            silent_peers(since_contact.into_iter(), ms(300), ms(300)),
            BTreeSet::from([2, 4])
        );
    }
}
