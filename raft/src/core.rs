//! The state shared by all parts of an open member, and the routing and handling of requests that need the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::command::{Command, Durability, NodeId, Outcome, Term, Txn};
use crate::config::StoreConfig;
use crate::election::idle_heartbeat::{Activity, WriteProgress};
use crate::election::log_trust::VotingRight;
use crate::experiment::PAUSED;
use crate::experiment::faults::Faults;
use crate::log::LogHandle;
use crate::network::client::{CallError, Peers};
use crate::network::inbound::InboundConnections;
use crate::network::messages::{Request, Response};
use crate::raft_types::Metrics;
use crate::records;
use crate::records::PossibleLogLoss;
use crate::runtime::clock;
use crate::runtime::raft_core::{Raft, RaftCore};
use crate::state::shared::Shared;
use crate::statistics::DurationRecorder;
use crate::types::{Committed, Leadership, StoreError};

/// The time to wait for a leader change before retrying.
const LEADER_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The timeout for querying another voter about its state.
const VOTER_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout for one read index request. A leader that can reach its peers responds immediately.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of an open member, excluding its async runtime.
pub(crate) struct Core {
    pub(crate) config: StoreConfig,
    /// The openraft instance.
    pub(crate) raft_core: Arc<RaftCore>,
    pub(crate) log: LogHandle,
    pub(crate) shared: Arc<Shared>,
    pub(crate) peers: Arc<Peers>,
    /// The peers that send leader requests to this member.
    pub(crate) inbound_connections: Arc<InboundConnections>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) closing: CancellationToken,
    /// Bytes appended to the log so far.
    pub(crate) appended_bytes: Arc<AtomicU64>,
    /// The log syncs so far.
    pub(crate) syncs: Arc<DurationRecorder>,
    /// The reason why new transactions are refused, while the disk is full.
    pub(crate) disk_full: parking_lot::Mutex<Option<String>>,
    /// The reason why Raft has stopped permanently on this member, if it has.
    pub(crate) read_only: parking_lot::Mutex<Option<String>>,
    /// The reason why the group currently has no quorum, if it has none.
    pub(crate) no_quorum: watch::Receiver<Option<String>>,
    /// What the log may have lost. Cleared once the member has recovered.
    pub(crate) possible_log_loss: parking_lot::Mutex<Option<PossibleLogLoss>>,
    /// How far this member may take part in elections, given the possible log loss.
    pub(crate) voting_right: parking_lot::Mutex<VotingRight>,
    /// The time of the last message from a leader.
    pub(crate) last_leader_contact: parking_lot::Mutex<Instant>,
    /// Notified on each heartbeat from a leader.
    pub(crate) heartbeat_received: Notify,
    /// Whether the last timer tick found that anything had been written.
    pub(crate) activity: parking_lot::Mutex<Activity>,
}

/// The result of one attempt to send a request to the leader.
pub(crate) enum Attempt<T> {
    /// The request completed.
    Done(T),
    /// No leader received the request, so a retry is safe.
    Retry,
    /// A leader may have received the request. Retry only if the request is idempotent.
    MaybeReceived,
}

/// Returns the error for an abandoned request: `error`, or `OutcomeUnknown` if an earlier attempt may still take
/// effect.
fn final_error(maybe_received: bool, error: StoreError) -> StoreError {
    if maybe_received {
        StoreError::OutcomeUnknown
    } else {
        error
    }
}

/// Waits before the next attempt. Returns immediately if there is a new leader since the previous attempt.
async fn wait_before_retry(leadership: &mut watch::Receiver<Leadership>, at_last_attempt: Leadership) {
    let new_leader = async {
        // Raft has stopped, so no new leader will be reported. Returning immediately would make the caller spin until
        // its deadline.
        if leadership
            .wait_for(|now| now.has_new_leader_since(&at_last_attempt))
            .await
            .is_err()
        {
            std::future::pending::<()>().await;
        }
    };
    drop(tokio::time::timeout(LEADER_RETRY_DELAY, new_leader).await);
}

impl Core {
    /// Returns a handle to the current Raft instance.
    pub(crate) fn raft(&self) -> Raft {
        self.raft_core.raft()
    }

    /// Returns the faults that are injected on this member.
    pub(crate) fn faults(&self) -> &Arc<Faults> {
        self.config.environment.faults()
    }

    /// Returns a copy of Raft's metrics, updated with the responses to repeated heartbeats.
    pub(crate) fn metrics(&self) -> Metrics {
        let mut metrics = self.raft().metrics().borrow_watched().clone();
        self.peers.repeats.lock().add_to(&mut metrics);
        metrics
    }

    /// Returns the index of the last entry in the view.
    pub(crate) fn applied_index(&self) -> u64 {
        self.shared.applied().borrow().index
    }

    /// Waits until the view contains the entry at `index`.
    ///
    /// # Errors
    /// Returns [`StoreError::OutcomeUnknown`] after the deadline, or [`StoreError::Closed`] if the store closes.
    pub(crate) async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), StoreError> {
        let mut applied = self.shared.applied();
        let waiting = async { applied.wait_for(|applied| applied.index >= index).await.is_ok() };
        tokio::select! {
            caught_up = tokio::time::timeout_at(deadline.into(), waiting) => match caught_up {
                Ok(true) => Ok(()),
                Ok(false) => Err(StoreError::Closed),
                Err(_elapsed) => Err(StoreError::OutcomeUnknown),
            },
            () = self.closing.cancelled() => Err(StoreError::Closed),
        }
    }

    /// Executes `request` on the leader, locally if this member is the leader, and retries until `interpret` accepts
    /// the response.
    ///
    /// # Errors
    /// Returns [`StoreError::Unavailable`] if no leader received the request before the deadline, or
    /// [`StoreError::OutcomeUnknown`] if one may have.
    pub(crate) async fn on_leader<T>(
        self: &Arc<Self>,
        deadline: Instant,
        request: impl Fn(bool) -> Request,
        interpret: impl Fn(Response) -> Result<Attempt<T>, StoreError>,
    ) -> Result<T, StoreError> {
        let (mut maybe_received, mut never_received) = (false, true);
        let mut leadership = self.leadership.clone();
        let mut no_quorum = self.no_quorum.clone();
        loop {
            if self.closing.is_cancelled() {
                return Err(final_error(maybe_received, StoreError::Closed));
            }
            if !self.faults().unpaused_before(deadline).await {
                return Err(final_error(maybe_received, StoreError::Unavailable(PAUSED.into())));
            }
            if let Some(reason) = no_quorum.borrow_and_update().clone() {
                return Err(final_error(maybe_received, StoreError::Unavailable(reason)));
            }
            let at_attempt = *leadership.borrow();
            if at_attempt.leader.is_none()
                && let Some(reason) = self.read_only.lock().clone()
            {
                return Err(final_error(maybe_received, StoreError::ReadOnly(reason)));
            }
            let attempt = match at_attempt.leader {
                None => Attempt::Retry,
                Some(leader) => {
                    let sending = self.send_to_leader(leader, request(never_received));
                    let sending = async {
                        tokio::select! {
                            attempt = sending => attempt,
                            // A leader that has lost its quorum will not respond.
                            Ok(_) = no_quorum.wait_for(Option::is_some) => Attempt::MaybeReceived,
                        }
                    };
                    match tokio::time::timeout_at(deadline.into(), sending).await {
                        // The request may still be in flight.
                        Err(_elapsed) => return Err(StoreError::OutcomeUnknown),
                        Ok(Attempt::Done(response)) => {
                            interpret(response).map_err(|error| final_error(maybe_received, error))?
                        }
                        Ok(Attempt::Retry) => Attempt::Retry,
                        Ok(Attempt::MaybeReceived) => Attempt::MaybeReceived,
                    }
                }
            };
            match attempt {
                // A paused member must not acknowledge anything.
                Attempt::Done(done) if self.faults().unpaused_before(deadline).await => return Ok(done),
                Attempt::Done(_) => return Err(StoreError::OutcomeUnknown),
                Attempt::Retry => {}
                Attempt::MaybeReceived => (maybe_received, never_received) = (true, false),
            }
            if tokio::time::timeout_at(deadline.into(), wait_before_retry(&mut leadership, at_attempt))
                .await
                .is_err()
            {
                return Err(final_error(
                    maybe_received,
                    StoreError::Unavailable("no leader was found".into()),
                ));
            }
        }
    }

    /// Makes one attempt to get a response from `leader`. Aborts when another member becomes leader.
    async fn send_to_leader(self: &Arc<Self>, leader: NodeId, request: Request) -> Attempt<Response> {
        if leader == self.config.node_id {
            return Attempt::Done(self.handle_as_leader(request).await);
        }
        let address = self
            .metrics()
            .membership_config
            .get_node(&leader)
            .map(|node| node.peer_address.clone());
        let Some(address) = address else { return Attempt::Retry };
        let mut leadership = self.leadership.clone();
        let replaced = leadership.wait_for(|current| current.leader.is_some_and(|now| now != leader));
        tokio::select! {
            result = self.peers.call(leader, &address, &request) => match result {
                Ok(response) => Attempt::Done(response),
                Err(CallError::NotSent(error)) => {
                    tracing::debug!(node = leader, %error, "Could not reach the leader");
                    Attempt::Retry
                }
                Err(CallError::Lost) => Attempt::MaybeReceived,
            },
            Ok(_) = replaced => Attempt::MaybeReceived,
        }
    }

    /// Sends `request` to all other voters concurrently and returns the responses that arrive in time.
    pub(crate) async fn query_voters(&self, metrics: &Metrics, request: &Request) -> BTreeMap<NodeId, Response> {
        let membership = metrics.membership_config.membership();
        let queries = membership
            .voter_ids()
            .filter(|id| *id != self.config.node_id)
            .map(|id| async move {
                let address = &membership.get_node(&id)?.peer_address;
                let response = tokio::time::timeout(VOTER_TIMEOUT, self.peers.call(id, address, request)).await;
                if response.is_err() {
                    // After a long partition, TCP waits for up to two minutes before it retransmits.
                    self.peers.retire_request_link(id);
                }
                Some((id, response.ok()?.ok()?))
            });
        futures::future::join_all(queries).await.into_iter().flatten().collect()
    }

    async fn handle_as_leader(self: &Arc<Self>, request: Request) -> Response {
        match request {
            Request::Propose {
                command,
                after_index,
                fresh,
            } => self.propose_as_leader(command, after_index, fresh).await,
            Request::ReadIndex => self.read_index_as_leader().await,
            Request::AddMember(member) => self.add_member_as_leader(member).await,
            Request::RemoveMember(id) => self.remove_member_as_leader(id).await,
            Request::TransferLeadership(to) => self.transfer_as_leader(to).await,
            other => Response::Failed(format!("unexpected request type for the leader: {other:?}")),
        }
    }

    /// Proposes a command if this member is the leader. `fresh` is true if no leader can have received the command
    /// before.
    pub(crate) async fn propose_as_leader(&self, command: Bytes, after_index: u64, fresh: bool) -> Response {
        if let Some(reason) = self
            .refusal_for_lack_of_space(&command)
            .or_else(|| self.read_only.lock().clone())
        {
            return Response::Failed(reason);
        }
        if let Err(error) = records::body(&command) {
            return Response::Failed(error.to_string());
        }
        let command = if fresh {
            self.refresh_after_index(command, after_index)
        } else {
            command
        };
        match self.write(command).await {
            Ok(written) => Response::Proposed {
                index: written.log_id.index(),
                outcome: written.data,
            },
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Response::NotLeader { maybe_proposed: false }
            }
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => {
                Response::NotLeader { maybe_proposed: true }
            }
            Err(RaftError::APIError(other)) => Response::Failed(other.to_string()),
            // Raft has stopped here, so another member will become leader.
            Err(RaftError::Fatal(_)) => Response::NotLeader { maybe_proposed: true },
        }
    }

    /// Updates the `after_index` of a command whose proposer lags so far that the index has left the deduplication
    /// window. The command has never been sent before, so the leader's applied index is equally valid.
    fn refresh_after_index(&self, encoded: Bytes, after_index: u64) -> Bytes {
        if after_index >= self.shared.forgotten_index() {
            return encoded;
        }
        match records::decode::<Command>(&encoded) {
            Ok(Command::Txn { txn, time_unix_ms, .. }) => {
                self.encode_at_applied_index(txn, Durability::Disk, time_unix_ms)
            }
            Ok(Command::Volatile { txn, time_unix_ms, .. }) => {
                self.encode_at_applied_index(txn, Durability::Memory, time_unix_ms)
            }
            _ => encoded,
        }
    }

    fn encode_at_applied_index(&self, txn: Txn, durability: Durability, time_unix_ms: i64) -> Bytes {
        records::encode(&Command::new(txn, durability, self.applied_index(), time_unix_ms)).into()
    }

    /// Proposes a command and waits until the local view contains its outcome.
    ///
    /// # Errors
    /// Returns the same errors as [`crate::Store::txn`].
    pub(crate) async fn propose(
        self: &Arc<Self>,
        command: Bytes,
        after_index: u64,
        deadline: Instant,
    ) -> Result<Committed, StoreError> {
        let request = |fresh| Request::Propose {
            command: command.clone(),
            after_index,
            fresh,
        };
        let interpret = |response| match response {
            Response::Proposed { index, outcome } => Ok(Attempt::Done((index, outcome))),
            Response::NotLeader { maybe_proposed: false } => Ok(Attempt::Retry),
            Response::NotLeader { maybe_proposed: true } => Ok(Attempt::MaybeReceived),
            Response::Failed(reason) => Err(StoreError::ReadOnly(reason)),
            other => Err(StoreError::Unavailable(format!("unexpected response {other:?}"))),
        };
        let (index, outcome) = self.on_leader(deadline, request, interpret).await?;
        // The entry is committed, so any failure from here on must not be reported as a refusal.
        self.wait_applied(index, deadline)
            .await
            .map_err(|_error| StoreError::OutcomeUnknown)?;
        match outcome {
            Outcome::At(revision) => Ok(Committed::At(revision)),
            Outcome::Refused(refusal) => Ok(Committed::Refused(refusal)),
            Outcome::Forgotten => Err(StoreError::OutcomeUnknown),
            Outcome::Nothing => Ok(Committed::At(self.shared.view().revision())),
        }
    }

    /// Returns the log index that a linearizable read must see.
    ///
    /// # Errors
    /// Returns [`StoreError::Unavailable`] if no leader responded in time.
    pub(crate) async fn read_index(self: &Arc<Self>, deadline: Instant) -> Result<u64, StoreError> {
        let interpret = |response| match response {
            Response::ReadIndex(index) => Ok(Attempt::Done(index)),
            Response::NotLeader { .. } | Response::Failed(_) => Ok(Attempt::Retry),
            other => Err(StoreError::Unavailable(format!("unexpected response {other:?}"))),
        };
        loop {
            // Limit each attempt, so that a lost response delays this read and the reads queued behind it only briefly.
            let attempt_deadline = deadline.min(clock::deadline(READ_INDEX_TIMEOUT));
            let result = self
                .on_leader(attempt_deadline, |_| Request::ReadIndex, interpret)
                .await;
            let attempt_expired = clock::now() >= attempt_deadline;
            match result {
                Err(StoreError::OutcomeUnknown | StoreError::Unavailable(_))
                    if attempt_expired && attempt_deadline < deadline => {}
                Err(StoreError::OutcomeUnknown) => {
                    return Err(StoreError::Unavailable("the leader did not respond".into()));
                }
                other => return other,
            }
        }
    }

    /// Returns the response to a leader whose entries this member cannot decode. If they have a newer format, the
    /// member stays read-only until it is restarted.
    pub(crate) fn reject_unreadable_entries(&self, error: &std::io::Error) -> Response {
        if error.kind() == std::io::ErrorKind::Unsupported {
            let mut read_only = self.read_only.lock();
            if read_only.is_none() {
                tracing::error!(%error, "Received entries in an unsupported format from the leader, this member no longer accepts entries");
                *read_only = Some(error.to_string());
            }
        }
        Response::Failed(error.to_string())
    }

    /// Returns the write progress of the local log and of replication, as this member sees it.
    pub(crate) fn write_progress(&self) -> WriteProgress {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let on_peers = metrics
            .replication
            .iter()
            .flatten()
            .filter_map(|(_, matched)| Some(matched.as_ref()?.index()))
            .sum();
        WriteProgress {
            last: self.log.last(),
            on_peers,
        }
    }

    /// Records that a message was received from the leader of `term`. A replaced leader does not count, because its
    /// messages would postpone the election after its successor fails.
    pub(crate) fn record_leader_contact(&self, term: Term) {
        if term >= self.leadership.borrow().term {
            *self.last_leader_contact.lock() = clock::now();
        }
    }

    /// Returns the number of log fsyncs so far.
    pub(crate) fn syncs(&self) -> u64 {
        self.syncs.count()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_request_that_may_still_take_effect_reports_an_unknown_outcome() {
        let reasons = || {
            [
                StoreError::ReadOnly("the log failed".into()),
                StoreError::Unavailable("no leader".into()),
                StoreError::Closed,
            ]
        };
        for error in reasons() {
            assert_eq!(final_error(false, error.clone()), error);
            assert_eq!(final_error(true, error), StoreError::OutcomeUnknown);
        }
    }

    #[tokio::test]
    async fn a_retry_is_immediate_once_a_new_leader_is_known() {
        let led_by = |term, leader| Leadership {
            term,
            leader,
            established: false,
        };
        let (sender, mut leadership) = watch::channel(led_by(1, Some(1)));
        let mut pauses_after = |at_last_attempt| {
            wait_before_retry(&mut leadership, at_last_attempt)
                .now_or_never()
                .is_none()
        };
        assert!(pauses_after(led_by(1, Some(1))), "the leader is unchanged");
        sender.send(led_by(2, None)).unwrap();
        assert!(pauses_after(led_by(1, Some(1))), "no leader is elected yet");
        sender.send(led_by(2, Some(2))).unwrap();
        for seen_before in [false, true] {
            assert!(
                !pauses_after(led_by(1, Some(1))),
                "there is a new leader, seen before: {seen_before}"
            );
        }
    }

    #[tokio::test]
    async fn a_retry_is_still_delayed_after_raft_has_stopped() {
        let (sender, mut leadership) = watch::channel(Leadership::default());
        drop(sender);
        assert!(
            wait_before_retry(&mut leadership, Leadership::default())
                .now_or_never()
                .is_none()
        );
    }
}
