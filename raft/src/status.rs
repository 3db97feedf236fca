//! The status that a member reports about itself and the group.

use std::collections::BTreeMap;

use openraft::ServerState;

use crate::command::{NodeId, Revision, Term};
use crate::core::Core;
use crate::election::quorum;
use crate::experiment::Fault;
use crate::raft_types::Metrics;
use crate::types::{Member, MemberRole};

/// The data that `trierarch raft status` shows.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Status {
    /// This member.
    pub node_id: NodeId,
    /// `leader`, `follower`, `candidate`, `learner` or `shutdown`.
    pub role: String,
    /// Current term.
    pub term: Term,
    /// The member that this member last voted for.
    #[serde(default)]
    pub vote: Option<NodeId>,
    /// Known leader.
    pub leader: Option<NodeId>,
    /// Index of the last log entry.
    pub last_log: u64,
    /// Index of the last committed entry.
    pub committed: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Index up to which the log was purged.
    pub purged: u64,
    /// Last revision.
    pub revision: Revision,
    /// History holds the changes after this revision.
    #[serde(default)]
    pub compacted: Revision,
    /// All members.
    pub members: Vec<Member>,
    /// On the leader: the matched log index of each peer.
    pub matched: BTreeMap<NodeId, u64>,
    /// The number of log syncs since this member was opened. It does not increase while the group is idle.
    pub log_syncs: u64,
    /// Milliseconds since this member last had evidence of a working group. Its data may be stale by this much.
    #[serde(default)]
    pub heard_ms: u64,
    /// The peers that are reachable but with which the handshake is refused, and the reason for each.
    #[serde(default)]
    pub refused: BTreeMap<NodeId, String>,
    /// The reason why the group currently has no quorum from this member's point of view, if it has none.
    #[serde(default)]
    pub no_quorum: Option<String>,
    /// The reason why this member refuses writes, if it does.
    #[serde(default)]
    pub read_only: Option<String>,
    /// The faults that are injected on this member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<Fault>,
    /// The reason why this member's voting is restricted and what it is waiting for, or `None` if it votes normally.
    #[serde(default)]
    pub abstains: Option<String>,
}

impl Status {
    /// Returns whether a peer refuses this member because it was removed. A removed member may never receive the change
    /// of membership. This method is internal to Trierarch.
    #[doc(hidden)]
    pub fn is_refused_as_removed(&self) -> bool {
        self.refused
            .values()
            .any(|refusal| crate::network::removal::is_removal_of(refusal, self.node_id))
    }

    /// Returns whether this member's latest membership leaves it out. That is also true of a new member that has not
    /// caught up yet. This method is internal to Trierarch.
    #[doc(hidden)]
    pub fn is_outside_membership(&self) -> bool {
        !self.members.is_empty() && self.members.iter().all(|member| member.id != self.node_id)
    }
}

/// Returns the name of the member's Raft role.
pub(crate) fn role(metrics: &Metrics) -> &'static str {
    match (&metrics.running_state, metrics.state) {
        (Err(_), _) | (_, ServerState::Shutdown) => "shutdown",
        (_, ServerState::Leader) => "leader",
        (_, ServerState::Candidate) => "candidate",
        (_, ServerState::Follower) => "follower",
        (_, ServerState::Learner) => "learner",
    }
}

/// Returns the state of this member and its view of the group.
pub(crate) fn status(core: &Core) -> Status {
    let metrics = core.metrics();
    let membership = metrics.membership_config.membership();
    let voters: Vec<_> = membership.voter_ids().collect();
    // A former member is never contacted again, so its last refusal would stay for ever.
    let mut refused = core.peers.known_peers.refusals();
    refused.retain(|id, _| membership.get_node(id).is_some());
    Status {
        node_id: core.config.node_id,
        role: role(&metrics).to_owned(),
        vote: (metrics.vote.leader_id.term > 0).then_some(metrics.vote.leader_id.voted_for),
        term: metrics.current_term,
        leader: core.leadership.borrow().leader,
        last_log: metrics.last_log_index.unwrap_or(0),
        committed: metrics.local_committed.map_or(0, |id| id.index()),
        applied: core.applied_index(),
        purged: metrics.purged.map_or(0, |id| id.index()),
        revision: core.shared.view().revision(),
        compacted: core.shared.compacted(),
        members: membership
            .nodes()
            .map(|(id, node)| Member {
                id: *id,
                peer_address: node.peer_address.clone(),
                api_address: node.api_address.clone(),
                role: if voters.contains(id) {
                    MemberRole::Voter
                } else {
                    MemberRole::Learner
                },
            })
            .collect(),
        matched: metrics
            .replication
            .iter()
            .flatten()
            .map(|(id, matched)| (*id, matched.map_or(0, |id| id.index())))
            .collect(),
        log_syncs: core.syncs(),
        heard_ms: silence_ms(core, &metrics),
        refused,
        no_quorum: core.no_quorum.borrow().clone(),
        abstains: voting_restriction(core),
        read_only: core.disk_full.lock().clone().or_else(|| core.read_only.lock().clone()),
        faults: core.experiments().faults,
    }
}

/// Returns the reason why this member's voting is restricted, if it is.
fn voting_restriction(core: &Core) -> Option<String> {
    let log_loss = (*core.possible_log_loss.lock())?;
    Some(log_loss.reason(*core.voting_right.lock()))
}

/// Returns the time since this member last had evidence of a working group.
fn silence_ms(core: &Core, metrics: &Metrics) -> u64 {
    u64::try_from(quorum::silence(core, metrics).as_millis()).unwrap_or(u64::MAX)
}
