//! Handles vote and pre-vote requests from candidates.

use openraft::raft::VoteRequest;

use super::messages::Response;
use super::removal::removed_member_message;
use crate::core::Core;
use crate::election::vote_refusal;
use crate::events::Event;
use crate::records::{LogIdRecord, VoteRecord};

/// A candidate's vote request.
pub(crate) struct Candidacy {
    pub(crate) vote: VoteRecord,
    pub(crate) last: Option<LogIdRecord>,
    /// Whether the election is part of a leadership transfer.
    pub(crate) transfer: bool,
    /// Whether this is a pre-vote, which only checks whether the vote would be granted.
    pub(crate) pre_vote: bool,
}

/// Handles a vote request and emits an event with the result.
///
/// # Errors
/// Returns [`Response::Failed`] if the candidate was removed or Raft has stopped.
pub(crate) async fn cast_vote(core: &Core, candidacy: Candidacy) -> Result<Response, Response> {
    let Candidacy {
        vote, last, pre_vote, ..
    } = candidacy;
    let response = decide_vote(core, candidacy).await;
    core.config.environment.emit(vote.term, || {
        let why = match &response {
            Ok(Response::Voted { granted: true, .. }) => None,
            Ok(Response::Voted {
                vote: own_vote,
                last: own_last,
                ..
            }) => Some(vote_refusal::why_refused(
                (vote.voted_for, vote.term, last),
                own_vote,
                *own_last,
            )),
            Ok(other) => Some(format!("{other:?}")),
            Err(Response::Failed(reason)) => Some(reason.clone()),
            Err(other) => Some(format!("{other:?}")),
        };
        Event::VoteCast {
            candidate: vote.voted_for,
            pre_vote,
            granted: why.is_none(),
            why,
        }
    });
    response
}

async fn decide_vote(core: &Core, candidacy: Candidacy) -> Result<Response, Response> {
    let Candidacy {
        vote,
        last,
        transfer,
        pre_vote,
    } = candidacy;
    if core.shared.is_removed(vote.voted_for) {
        return Err(Response::Failed(removed_member_message(vote.voted_for)));
    }
    if !core.may_vote_for(last) || (!transfer && core.is_leader_lease_extended()) {
        return Ok(vote_withheld(core));
    }
    let mut request = VoteRequest::new(vote.into(), last.map(Into::into));
    // The message does not name the leader that started the transfer, so it overrides any lease. That is safe because
    // no read relies on a lease.
    request.leadership_transfer_from = transfer.then(|| core.metrics().vote);
    let raft = core.raft();
    let voted = if pre_vote {
        raft.pre_vote(request).await
    } else {
        raft.vote(request).await
    };
    let response = voted.map_err(|error| Response::Failed(error.to_string()))?;
    Ok(Response::Voted {
        vote: VoteRecord::from(&response.vote),
        last: response.last_log_id.map(Into::into),
        granted: response.vote_granted,
    })
}

/// Returns the response of a member that must not vote: its current vote, with the request not granted.
fn vote_withheld(core: &Core) -> Response {
    Response::Voted {
        vote: VoteRecord::from(&core.metrics().vote),
        last: core.log.last(),
        granted: false,
    }
}
