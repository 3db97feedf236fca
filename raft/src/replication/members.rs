//! Membership changes: how a leader adds, promotes and removes members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, Instant as _, ServerState};

use crate::command::NodeId;
use crate::core::{Attempt, Core};
use crate::network::messages::{Request, Response};
use crate::raft_types::{MemberInfo, Membership, Metrics, StoredMembership, TypeConfig};
use crate::runtime::clock;
use crate::types::{Member, MemberRole, StoreError};

/// A learner that lags by at most this many entries is promoted to voter. The remaining entries arrive within one round
/// trip.
const PROMOTION_LAG_ENTRIES: u64 = 64;
/// The delay between attempts to promote a learner.
const PROMOTION_PAUSE: Duration = Duration::from_millis(100);
/// How long the leader that started a joint consensus change has to complete it before the promotion task does so.
const JOINT_CONSENSUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum interval between checks of the learners' progress.
const LEARNER_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// A peer that has responded within this time counts as alive.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(2);

impl Core {
    /// Sends a membership change to the leader.
    ///
    /// # Errors
    /// In addition to the errors of any request to the leader, returns [`StoreError::Unavailable`] with the reason if
    /// the change is refused.
    pub(crate) async fn change_members(
        self: &Arc<Self>,
        request: Request,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        let interpret = |response| match response {
            Response::Done => Ok(Attempt::Done(())),
            Response::NotLeader { .. } | Response::Failed(_) => Ok(Attempt::Retry),
            Response::Refused(reason) => Err(StoreError::Unavailable(reason)),
            other => Err(StoreError::Unavailable(format!("unexpected response {other:?}"))),
        };
        self.on_leader(deadline, |_| request.clone(), interpret).await
    }

    /// Adds a member as a learner, or updates the addresses of an existing member. Idempotent.
    pub(crate) async fn add_member_as_leader(&self, member: Member) -> Response {
        let info = MemberInfo {
            peer_address: member.peer_address,
            api_address: member.api_address,
            wants_vote: member.role == MemberRole::Voter,
        };
        if let Err(reason) = self.peers.known_peers.check_not_removed(member.id) {
            return Response::Refused(reason);
        }
        let observed = self.metrics().membership_config;
        if observed.get_node(&member.id) == Some(&info) {
            return Response::Done;
        }
        self.apply_membership_change(&observed, ChangeMembers::SetNodes(BTreeMap::from([(member.id, info)])))
            .await
    }

    /// Removes a member if the remaining voters still have a quorum. Idempotent.
    pub(crate) async fn remove_member_as_leader(self: &Arc<Self>, id: NodeId) -> Response {
        let observed = self.metrics().membership_config;
        if observed.get_node(&id).is_none() {
            return Response::Done;
        }
        let voters: BTreeSet<NodeId> = observed.voter_ids().collect();
        if !voters.contains(&id) {
            return self
                .apply_membership_change(&observed, ChangeMembers::RemoveNodes(BTreeSet::from([id])))
                .await;
        }
        // a deposed leader gets no responses, which does not mean that the group has lost its quorum
        let not_leader = Response::NotLeader { maybe_proposed: false };
        if !self.may_change() {
            return not_leader;
        }
        if let Err(reason) = self.keeps_quorum_without(&voters, id).await {
            return if self.may_change() {
                Response::Refused(reason)
            } else {
                not_leader
            };
        }
        if id == self.config.node_id {
            // transfer leadership, so that the caller retries on the new leader, which removes this member
            return match self.transfer_as_leader(None).await {
                Response::Done => not_leader,
                other => other,
            };
        }
        self.apply_membership_change(&observed, ChangeMembers::RemoveVoters(BTreeSet::from([id])))
            .await
    }

    /// Applies a membership change, unless the membership no longer matches `observed`, on which the decision was
    /// based.
    ///
    /// Any change also completes a pending joint consensus change. For that reason no change retains a former voter as
    /// a learner: that voter was meant to be removed, and would be promoted again.
    pub(crate) async fn apply_membership_change(
        &self,
        observed: &StoredMembership,
        changes: ChangeMembers<NodeId, MemberInfo>,
    ) -> Response {
        self.renew_lease().await;
        if !self.may_change() {
            return Response::NotLeader { maybe_proposed: false };
        }
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: *observed.log_id(),
        };
        membership_response(
            self.raft()
                .change_membership_if(changes, false, [unchanged])
                .await
                .map(drop),
        )
    }

    /// Returns whether this member is the leader and is still in the membership. A leader that has completed its own
    /// removal remains leader briefly; openraft accepts a change from it, but is not designed for one.
    fn may_change(&self) -> bool {
        let (metrics, own_id) = (self.metrics(), self.config.node_id);
        metrics.current_leader == Some(own_id) && metrics.membership_config.get_node(&own_id).is_some()
    }

    /// Checks that the group keeps a quorum without `id`. Only responses received from now on count, because a member
    /// that died a moment ago would otherwise count towards a quorum that cannot commit. A member counts as down after
    /// [`LIVENESS_TIMEOUT`] without a response.
    pub(crate) async fn keeps_quorum_without(&self, voters: &BTreeSet<NodeId>, id: NodeId) -> Result<(), String> {
        let mut metrics = self.raft_core.watch_metrics();
        let started_at = clock::now();
        let deadline = clock::deadline(LIVENESS_TIMEOUT);
        self.trigger_heartbeat().await;
        loop {
            let live = metrics.with_current(|metrics| live_peers(metrics, clock::since(started_at)));
            let Some(reason) = loses_quorum(self.config.node_id, voters, &live, id) else {
                return Ok(());
            };
            match tokio::time::timeout_at(deadline.into(), metrics.changed()).await {
                Ok(true) => {}
                // timed out, or Raft has stopped
                Ok(false) | Err(_) => return Err(reason),
            }
        }
    }

    /// While this member is the leader, promotes learners that want to vote and have caught up, and completes
    /// interrupted joint consensus changes. Returns when the store closes.
    pub(crate) async fn promote_learners(self: Arc<Self>) {
        let (mut metrics, mut members) = (self.raft_core.watch_metrics(), self.raft_core.watch_server_metrics());
        loop {
            let (step, observed) =
                metrics.with_current(|metrics| (next_step(metrics), Arc::clone(&metrics.membership_config)));
            tokio::select! {
                () = self.take_step(&observed, step) => {}
                () = self.closing.cancelled() => return,
            }
            let next_change = async {
                if !members
                    .with_current(|metrics| has_pending_work(metrics.state, metrics.membership_config.membership()))
                {
                    return members.changed().await;
                }
                let is_running = metrics.changed().await;
                // every write changes the metrics, so limit the rate of checks
                tokio::time::sleep(LEARNER_CHECK_INTERVAL).await;
                is_running
            };
            tokio::select! {
                goes_on = next_change => if !goes_on {
                    return;
                },
                () = self.closing.cancelled() => return,
            }
        }
    }

    async fn take_step(&self, observed: &StoredMembership, step: Option<Step>) {
        let voters = match step {
            None => return,
            Some(Step::Promote(id)) => BTreeSet::from([id]),
            Some(Step::Finish) => {
                tokio::time::sleep(JOINT_CONSENSUS_TIMEOUT).await;
                if self.metrics().membership_config.log_id() != observed.log_id() {
                    return;
                }
                BTreeSet::new()
            }
        };
        match self
            .apply_membership_change(observed, ChangeMembers::AddVoterIds(voters))
            .await
        {
            Response::Done => tracing::info!(?step, "Changed the set of voters"),
            // a membership or leadership change is in progress: retry when the metrics next change
            answer => {
                tracing::debug!(?step, ?answer, "Could not change the set of voters; will retry");
                // the attempt itself changes the metrics, so pause to avoid a busy loop
                tokio::time::sleep(PROMOTION_PAUSE).await;
            }
        }
    }
}

/// Returns whether this member is a leader that will have to promote a learner or complete a joint consensus change.
fn has_pending_work(state: ServerState, membership: &Membership) -> bool {
    let is_joint = membership.get_joint_config().len() > 1;
    state == ServerState::Leader && (is_joint || candidates(membership).next().is_some())
}

/// Returns the learners that want to become voters.
fn candidates(membership: &Membership) -> impl Iterator<Item = NodeId> {
    membership
        .non_write_voter_ids()
        .filter(|id| membership.get_node(id).is_some_and(|node| node.wants_vote))
}

/// The leader's next change to the set of voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Completes a joint consensus change. The leader that started it lost leadership or its quorum before the second
    /// phase.
    Finish,
    /// Promotes this learner to voter.
    Promote(NodeId),
}

/// Returns the leader's next step, if there is one.
fn next_step(metrics: &Metrics) -> Option<Step> {
    let replication = metrics.replication.as_ref()?;
    let membership = metrics.membership_config.membership();
    // one change at a time: the last one must be committed
    let changed_at = metrics.membership_config.log_id().map(|id| id.index());
    if changed_at > metrics.last_applied.map(|id| id.index()) {
        return None;
    }
    if membership.get_joint_config().len() > 1 {
        return Some(Step::Finish);
    }
    let last = metrics.last_log_index.unwrap_or(0);
    let is_ready = |id: &NodeId| {
        let matched = replication.get(id).copied().flatten();
        matched.is_some_and(|matched| matched.index() + PROMOTION_LAG_ENTRIES >= last)
    };
    candidates(membership).find(is_ready).map(Step::Promote)
}

/// Returns the peers that have responded to the leader within the last `recent`.
pub(crate) fn live_peers(metrics: &Metrics, recent: Duration) -> BTreeSet<NodeId> {
    metrics
        .heartbeat
        .iter()
        .flatten()
        .filter(|(_, last_response)| last_response.as_ref().is_some_and(|at| at.elapsed() <= recent))
        .map(|(id, _)| *id)
        .collect()
}

/// Returns the voters that the leader considers alive. The set is empty if this member is not the leader.
pub(crate) fn live_voters(core: &Core) -> BTreeSet<NodeId> {
    let (metrics, own_id) = (core.metrics(), core.config.node_id);
    if metrics.current_leader != Some(own_id) {
        return BTreeSet::new();
    }
    let live = live_peers(&metrics, LIVENESS_TIMEOUT);
    metrics
        .membership_config
        .membership()
        .voter_ids()
        .filter(|id| *id == own_id || live.contains(id))
        .collect()
}

/// Returns the reason why the group could not commit without `id`, or `None` if it could.
fn loses_quorum(own_id: NodeId, voters: &BTreeSet<NodeId>, live: &BTreeSet<NodeId>, id: NodeId) -> Option<String> {
    let remaining: Vec<NodeId> = voters.iter().copied().filter(|voter| *voter != id).collect();
    if remaining.is_empty() {
        return Some(format!("member {id} is the only voter"));
    }
    let reachable = remaining
        .iter()
        .filter(|voter| **voter == own_id || live.contains(voter))
        .count();
    let needed = remaining.len() / 2 + 1;
    (reachable < needed).then(|| {
        format!(
            "without member {id} only {reachable} of {} voters would be reachable, {needed} are needed",
            remaining.len()
        )
    })
}

fn membership_response(changed: Result<(), RaftError<TypeConfig, ClientWriteError<TypeConfig>>>) -> Response {
    match changed {
        Ok(()) => Response::Done,
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_))) => {
            Response::NotLeader { maybe_proposed: true }
        }
        // `PreconditionFailed`: another change happened between reading the membership and proposing this one
        Err(RaftError::APIError(
            ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
            )
            | ClientWriteError::PreconditionFailed(_),
        )) => Response::Failed("another membership change is in progress".into()),
        Err(RaftError::APIError(error)) => Response::Refused(error.to_string()),
        Err(RaftError::Fatal(_)) => Response::NotLeader { maybe_proposed: true },
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::raft_types::LogId;

    fn check(voters: &[NodeId], live: &[NodeId], id: NodeId, expected: Option<&str>) {
        let set = |ids: &[NodeId]| ids.iter().copied().collect::<BTreeSet<_>>();
        assert_eq!(loses_quorum(1, &set(voters), &set(live), id).as_deref(), expected);
    }

    #[test]
    fn a_change_that_loses_a_race_is_retried() {
        let overtaken = openraft::errors::PreconditionFailed::LastMembershipLogIdMismatch {
            expected: None,
            actual: None,
        };
        let response = membership_response(Err(RaftError::APIError(ClientWriteError::PreconditionFailed(
            overtaken,
        ))));
        assert_eq!(
            response,
            Response::Failed("another membership change is in progress".into())
        );
    }

    #[test]
    fn only_a_leader_waits_for_learners_and_only_for_those_that_want_to_vote() {
        let membership = |learner_wants_vote| {
            let member = |wants_vote| MemberInfo {
                wants_vote,
                ..MemberInfo::default()
            };
            let nodes = BTreeMap::from([(1, member(true)), (2, member(learner_wants_vote))]);
            Membership::new(vec![BTreeSet::from([1])], nodes).unwrap()
        };
        assert!(has_pending_work(ServerState::Leader, &membership(true)));
        assert!(!has_pending_work(ServerState::Leader, &membership(false)));
        assert!(!has_pending_work(ServerState::Follower, &membership(true)));
    }

    /// Returns the next step for the given voter sets, applied index and learner progress. All members want to vote,
    /// and the last membership change is entry 7.
    fn next(is_leader: bool, sets: &[&[NodeId]], applied: u64, learner_matched: u64) -> Option<Step> {
        let member = || MemberInfo {
            wants_vote: true,
            ..MemberInfo::default()
        };
        let nodes: BTreeMap<NodeId, MemberInfo> = (1..=4).map(|id| (id, member())).collect();
        let sets: Vec<BTreeSet<NodeId>> = sets.iter().map(|voters| voters.iter().copied().collect()).collect();
        let at = |index| LogId::new_term_index(1, index);
        let mut metrics = Metrics::new_initial(1);
        metrics.membership_config = Arc::new(StoredMembership::new(
            Some(at(7)),
            Membership::new(sets, nodes).unwrap(),
        ));
        metrics.last_log_index = Some(100);
        metrics.last_applied = Some(at(applied));
        metrics.replication = is_leader.then(|| BTreeMap::from([(4, Some(at(learner_matched)))]));
        next_step(&metrics)
    }

    #[test]
    fn a_leader_promotes_caught_up_learners_and_completes_joint_consensus() {
        let (one, two): (&[&[NodeId]], &[&[NodeId]]) = (&[&[1, 2, 3]], &[&[1, 2], &[1, 2, 3]]);
        assert_eq!(
            next(true, one, 100, 100 - PROMOTION_LAG_ENTRIES),
            Some(Step::Promote(4))
        );
        assert_eq!(next(true, one, 100, 99 - PROMOTION_LAG_ENTRIES), None);
        assert_eq!(next(true, two, 100, 100), Some(Step::Finish));
        // there is no step until the last change is committed, or on a member that is not the leader
        assert_eq!((next(true, two, 6, 100), next(true, one, 6, 100)), (None, None));
        assert_eq!((next(false, two, 100, 100), next(false, one, 100, 100)), (None, None));
    }

    #[test]
    fn removal_keeps_a_quorum() {
        check(&[1], &[], 1, Some("member 1 is the only voter"));
        check(&[1, 2], &[2], 2, None);
        check(&[1, 2, 3], &[2], 3, None);
        check(&[1, 2, 3], &[2, 3], 3, None);
        check(
            &[1, 2, 3],
            &[3],
            3,
            Some("without member 3 only 1 of 2 voters would be reachable, 2 are needed"),
        );
        check(&[1, 2, 3, 4], &[2], 4, None);
        check(
            &[1, 2, 3, 4, 5],
            &[2],
            5,
            Some("without member 5 only 2 of 4 voters would be reachable, 3 are needed"),
        );
    }
}
