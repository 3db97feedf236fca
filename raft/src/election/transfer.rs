//! Leadership transfer.
//!
//! Once a transfer starts, openraft stops sending heartbeats and accepting entries, and the transfer cannot be
//! cancelled. If the successor does not take over, the group has no leader until an election timeout expires. The
//! successor must therefore first show that it is ready. After that timeout, the old leader may become a candidate
//! too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::command::NodeId;
use crate::core::Core;
use crate::network::messages::{Request, Response};
use crate::raft_types::{LogId, Metrics};
use crate::replication::members::live_peers;
use crate::runtime::clock;
use crate::types::StoreError;

/// How long a successor may take to respond and to catch up.
const READY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the transfer may take once the successor is ready.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

impl Core {
    /// Transfers leadership to member `to`, or to the most up-to-date voter if `to` is `None`.
    ///
    /// This causes only one election: if the request may have been lost with the old leader, it is not sent again to
    /// the new one.
    ///
    /// # Errors
    /// Returns the same errors as [`Core::change_members`].
    pub(crate) async fn transfer_leadership(
        self: &Arc<Self>,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        let mut leadership = self.leadership.clone();
        let transferred = async {
            let old = leadership.wait_for(|now| now.leader.is_some()).await?.leader;
            let is_wanted = |leader: NodeId| Some(leader) != old && to.is_none_or(|to| to == leader);
            leadership
                .wait_for(|now| now.leader.is_some_and(is_wanted))
                .await
                .map(drop)
        };
        tokio::select! {
            biased;
            Ok(()) = transferred => Ok(()),
            done = self.change_members(Request::TransferLeadership(to), deadline) => done,
        }
    }

    /// Transfers leadership away from this member and waits until another member is the leader.
    pub(crate) async fn transfer_as_leader(self: &Arc<Self>, to: Option<NodeId>) -> Response {
        let own_id = self.config.node_id;
        let voters = self
            .metrics()
            .membership_config
            .membership()
            .voter_ids()
            .collect::<Vec<_>>();
        let candidates: BTreeSet<NodeId> = voters
            .into_iter()
            .filter(|id| *id != own_id && to.is_none_or(|to| to == *id))
            .collect();
        match to {
            Some(to) if to == own_id => return Response::Done,
            Some(to) if candidates.is_empty() => return Response::Refused(format!("member {to} is not a voter")),
            None if candidates.is_empty() => {
                return Response::Refused("there is no other voter to transfer leadership to".into());
            }
            _ => {}
        }
        let successor = match self.wait_for_ready_successor(&candidates).await {
            Ok(successor) => successor,
            Err(response) => return response,
        };
        if self.raft().trigger().transfer_leader(successor).await.is_err() {
            return Response::NotLeader { maybe_proposed: true };
        }
        // openraft now stops its heartbeats. Stop the repeats too, so that the others hold an election if the successor
        // does not take over.
        self.peers.repeats.lock().stop();
        let mut leadership = self.leadership.clone();
        let moved = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != own_id));
        match tokio::time::timeout(TRANSFER_TIMEOUT, moved)
            .await
            .map(|now| now.ok().and_then(|now| now.leader))
        {
            Ok(Some(other)) if to.is_some_and(|to| to != other) => Response::Refused(format!(
                "member {successor} did not take over; member {other} was elected"
            )),
            Ok(Some(_)) => Response::Done,
            // The store has closed, so the leader is unknown.
            Ok(None) => Response::NotLeader { maybe_proposed: true },
            Err(_elapsed) => Response::Refused(format!("member {successor} did not take over")),
        }
    }

    /// Waits until a member in `candidates` has responded to a new heartbeat and has all current entries. A member that
    /// has just started may have the entries, but it refuses to take over until it has received a heartbeat.
    async fn wait_for_ready_successor(&self, candidates: &BTreeSet<NodeId>) -> Result<NodeId, Response> {
        let (mut metrics, started_at) = (self.raft_core.watch_metrics(), clock::now());
        let last = metrics.with_current(|metrics| metrics.last_log_index);
        let pause = Duration::from_millis(self.raft_core.timers().heartbeat_ms);
        let try_choose = |metrics: &Metrics| {
            let reachable = live_peers(metrics, clock::since(started_at));
            let to_status = |(id, matched): (&NodeId, &Option<LogId>)| {
                candidates.contains(id).then(|| SuccessorStatus {
                    id: *id,
                    is_reachable: reachable.contains(id),
                    matched: matched.map(|id| id.index()),
                })
            };
            let statuses: Vec<SuccessorStatus> = metrics.replication.as_ref()?.iter().filter_map(to_status).collect();
            Some(choose_successor(&statuses, last))
        };
        loop {
            self.trigger_heartbeat().await;
            let decided = async {
                while matches!(metrics.with_current(try_choose), Some(Err(_))) {
                    metrics.changed().await.then_some(())?;
                }
                Some(())
            };
            let raft_has_stopped = tokio::time::timeout(pause, decided).await == Ok(None);
            match metrics.with_current(try_choose).filter(|_| !raft_has_stopped) {
                None => return Err(Response::NotLeader { maybe_proposed: false }),
                Some(Ok(successor)) => return Ok(successor),
                Some(Err(reason)) if clock::since(started_at) >= READY_TIMEOUT => {
                    return Err(Response::Refused(reason));
                }
                Some(Err(_)) => {}
            }
        }
    }
}

/// The leader's view of a possible successor.
#[derive(Clone, Copy, Debug)]
struct SuccessorStatus {
    id: NodeId,
    is_reachable: bool,
    matched: Option<u64>,
}

/// Returns the most up-to-date member that is reachable and has the entries up to `last`, or the reason why there is
/// none.
fn choose_successor(statuses: &[SuccessorStatus], last: Option<u64>) -> Result<NodeId, String> {
    let ready = statuses
        .iter()
        .filter(|member| member.is_reachable && member.matched >= last);
    let not_ready_reason = |member: &SuccessorStatus| {
        format!(
            "member {} {}",
            member.id,
            if member.is_reachable {
                "is behind"
            } else {
                "is unreachable"
            }
        )
    };
    match ready.max_by_key(|member| (member.matched, std::cmp::Reverse(member.id))) {
        Some(member) => Ok(member.id),
        None => Err(format!(
            "cannot transfer leadership: {}",
            statuses.iter().map(not_ready_reason).collect::<Vec<_>>().join(", ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_must_be_reachable_and_up_to_date() {
        let check = |statuses: &[(NodeId, bool, u64)], expected: Result<NodeId, &str>| {
            let statuses: Vec<SuccessorStatus> = statuses
                .iter()
                .map(|&(id, reachable, matched)| SuccessorStatus {
                    id,
                    is_reachable: reachable,
                    matched: Some(matched),
                })
                .collect();
            assert_eq!(
                choose_successor(&statuses, Some(9)),
                expected.map_err(|why| format!("cannot transfer leadership: {why}"))
            );
        };
        check(&[(2, true, 9), (3, true, 9)], Ok(2));
        check(&[(2, true, 9), (3, true, 11)], Ok(3));
        check(&[(2, false, 11), (3, true, 9)], Ok(3));
        check(
            &[(2, false, 9), (3, true, 8)],
            Err("member 2 is unreachable, member 3 is behind"),
        );
    }
}
