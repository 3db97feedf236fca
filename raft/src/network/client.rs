//! Implements openraft's network traits on top of [`Link`]s, and sends requests to the leader.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::io::{self, Read as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::entry::RaftEntry as _;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

use super::known_peers::KnownPeers;
use super::link::Link;
use super::messages::{Append, Hello, Request, Response};
use super::pace::paced;
use super::snapshot_install::{self, InstallError};
use super::window::{self, Window};
use crate::command::{NodeId, Term};
use crate::config::PeerTls;
use crate::election::repeats::HeartbeatRepeats;
use crate::election::vote_refusal;
use crate::events::Event;
use crate::log::log_purge::PurgeHolds;
use crate::raft_types::{Entry, MemberInfo, TypeConfig, Vote};
use crate::records::{EntryRecord, VoteRecord};
use crate::replication::announced::Announced;
use crate::replication::leadership_check::check_request;
use crate::replication::quorum_first::QuorumFirst;
use crate::runtime::clock;
use crate::runtime::environment::{Environment, Purpose};
use crate::state::snapshot::{Snapshot, SnapshotFiles};

/// How long a follower may take to store entries before the connection is closed.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a commit index update may be delayed to go out with the next entries, unless the follower is waiting for
/// it.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(1);
/// The number of pending responses at which a follower gets no more leadership checks. It may hang for a long time
/// while clients keep reading.
pub(super) const PENDING_RESPONSES_MAX: usize = 256;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The minimum delay before reconnecting to an unreachable peer.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;

/// The next session ID for an append pipeline in this process.
static NEXT_SESSION: AtomicU64 = AtomicU64::new(1);

/// This member's identity towards its peers, and its outbound connections.
pub(crate) struct Peers {
    pub(crate) node_id: NodeId,
    pub(crate) cluster_id: String,
    pub(crate) tls: Option<PeerTls>,
    pub(crate) known_peers: KnownPeers,
    /// The log entries that must not be purged because a peer that is receiving a snapshot needs them.
    pub(crate) holds: PurgeHolds,
    environment: Environment,
    request_links: parking_lot::Mutex<HashMap<NodeId, (String, Arc<Link>)>>,
    /// The new addresses of members that have moved. Raft's clients keep the address that they were created with.
    changed_addresses: parking_lot::Mutex<HashMap<NodeId, String>>,
    /// The connections that Raft currently uses.
    raft_links: parking_lot::Mutex<HashMap<(NodeId, Purpose), Weak<Link>>>,
    /// What this member, as leader, has announced to its followers.
    pub(crate) announced: parking_lot::Mutex<Announced>,
    /// The heartbeats that an idle leader may resend.
    pub(crate) repeats: parking_lot::Mutex<HeartbeatRepeats>,
    /// The term in which this member leads without a quorum. See [`crate::election::check_quorum`].
    pub(crate) term_without_quorum: parking_lot::Mutex<Option<Term>>,
    /// Decides which followers may receive entries with a delay.
    pub(crate) quorum_first: parking_lot::Mutex<QuorumFirst>,
    /// The members that responded first to the last leadership check.
    pub(crate) fastest: parking_lot::Mutex<BTreeSet<NodeId>>,
}

/// The reason why a request got no response.
#[derive(Debug)]
pub(crate) enum CallError {
    /// The request was never sent.
    NotSent(io::Error),
    /// The request may have reached the peer.
    Lost,
}

impl Peers {
    pub(crate) fn new(
        node_id: NodeId,
        cluster_id: String,
        tls: Option<PeerTls>,
        registry: KnownPeers,
        environment: Environment,
    ) -> Self {
        Self {
            node_id,
            cluster_id,
            tls,
            known_peers: registry,
            holds: PurgeHolds::default(),
            environment,
            request_links: parking_lot::Mutex::default(),
            changed_addresses: parking_lot::Mutex::default(),
            raft_links: parking_lot::Mutex::default(),
            announced: parking_lot::Mutex::default(),
            repeats: parking_lot::Mutex::default(),
            term_without_quorum: parking_lot::Mutex::default(),
            quorum_first: parking_lot::Mutex::default(),
            fastest: parking_lot::Mutex::default(),
        }
    }

    async fn connect(
        &self,
        target: NodeId,
        address: &str,
        purpose: Purpose,
        time_limit: Duration,
    ) -> io::Result<Arc<Link>> {
        let changed_address = self.changed_addresses.lock().get(&target).cloned();
        let address = changed_address.as_deref().unwrap_or(address);
        let introduction = self.known_peers.local_handshake();
        let hello = Hello {
            cluster_id: self.cluster_id.clone(),
            from: self.node_id,
            to: target,
            purpose,
            introduction,
        };
        let connected = Link::connect(&self.environment, address, &hello, self.tls.as_ref(), time_limit)
            .await
            .and_then(|link| {
                let checked = self.known_peers.check(target, &link.handshake);
                checked
                    .map(|()| link)
                    .map_err(|reason| io::Error::new(io::ErrorKind::PermissionDenied, reason))
            });
        self.known_peers.record_connect_result(target, &connected);
        connected
    }

    /// Uses `address` for all future connections to `target`, and closes the existing ones. A connection to an address
    /// that no longer exists would otherwise stay open for minutes.
    pub(crate) fn update_address(&self, target: NodeId, address: &str) {
        if self
            .changed_addresses
            .lock()
            .insert(target, address.to_owned())
            .as_deref()
            != Some(address)
        {
            let request_link = self.request_links.lock().remove(&target).map(|(_, link)| link);
            let raft_connections = [Purpose::Replication, Purpose::Heartbeat, Purpose::Snapshot]
                .map(|purpose| self.raft_link(target, purpose));
            raft_connections
                .into_iter()
                .flatten()
                .chain(request_link)
                .for_each(|link| link.close());
        }
    }

    /// Records the connection that Raft uses for `purpose`.
    fn set_raft_link(&self, target: NodeId, purpose: Purpose, link: &Arc<Link>) {
        self.raft_links.lock().insert((target, purpose), Arc::downgrade(link));
    }

    fn raft_link(&self, target: NodeId, purpose: Purpose) -> Option<Arc<Link>> {
        self.raft_links.lock().get(&(target, purpose)).and_then(Weak::upgrade)
    }

    /// Sends delayed entries and commit updates to a follower immediately, because a request on that follower is
    /// waiting for them.
    pub(crate) fn expedite(&self, target: NodeId) {
        if let Some(link) = self.raft_link(target, Purpose::Replication) {
            link.expedite();
        }
    }

    /// Returns the heartbeat connection to a follower, on which requests are never delayed. Returns `None` if there is
    /// no open connection or too many responses are pending.
    pub(crate) fn heartbeat_link(&self, target: NodeId) -> Option<Arc<Link>> {
        self.raft_link(target, Purpose::Heartbeat)
            .filter(|link| link.is_open() && link.pending_count() < PENDING_RESPONSES_MAX)
    }

    /// Sends a request to a peer on the shared request connection.
    ///
    /// # Errors
    /// Returns a [`CallError`] that says whether the peer may have received the request.
    pub(crate) async fn call(&self, target: NodeId, address: &str, request: &Request) -> Result<Response, CallError> {
        let cached_link = {
            let links = self.request_links.lock();
            links
                .get(&target)
                .filter(|(link_address, link)| link_address == address && link.is_open())
                .map(|(_, link)| Arc::clone(link))
        };
        let link = match cached_link {
            Some(link) => link,
            None => {
                let link = self
                    .connect(target, address, Purpose::Request, CONNECT_TIMEOUT)
                    .await
                    .map_err(CallError::NotSent)?;
                // if two tasks connect concurrently, both succeed and the later connection is kept
                self.request_links
                    .lock()
                    .insert(target, (address.to_owned(), Arc::clone(&link)));
                link
            }
        };
        link.start(request).await.map_err(|_closed| CallError::Lost)
    }

    /// Sends a request to a peer on a dedicated connection. A peer whose version cannot decode the request then closes
    /// only that connection.
    ///
    /// # Errors
    /// Returns an error if the peer is unreachable or closes the connection without responding.
    pub(crate) async fn call_on_new_connection(
        &self,
        target: NodeId,
        address: &str,
        request: &Request,
    ) -> io::Result<Response> {
        let link = self.connect(target, address, Purpose::Request, CONNECT_TIMEOUT).await?;
        link.start(request)
            .await
            .map_err(|_closed| io::Error::from(io::ErrorKind::ConnectionReset))
    }

    /// Makes the next request to `target` open a new connection. Requests in flight keep the old one.
    pub(crate) fn retire_request_link(&self, target: NodeId) {
        self.request_links.lock().remove(&target);
    }

    /// Closes all request connections.
    pub(crate) fn close(&self) {
        self.request_links
            .lock()
            .drain()
            .for_each(|(_, (_, link))| link.close());
    }
}

/// Creates a [`PeerClient`] for each peer and purpose.
pub(crate) struct ClientFactory {
    pub(crate) peers: Arc<Peers>,
}

impl ClientFactory {
    fn client(&self, target: NodeId, node: &MemberInfo, purpose: Purpose) -> PeerClient {
        PeerClient {
            peers: Arc::clone(&self.peers),
            target,
            address: node.peer_address.clone(),
            purpose,
            link: None,
            failed_at: None,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for ClientFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, node: &MemberInfo) -> PeerClient {
        self.client(target, node, Purpose::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &MemberInfo) -> PeerClient {
        self.client(target, node, Purpose::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, node: &MemberInfo) -> PeerClient {
        self.client(target, node, Purpose::Snapshot)
    }
}

/// openraft's client for one peer.
pub(crate) struct PeerClient {
    peers: Arc<Peers>,
    target: NodeId,
    address: String,
    purpose: Purpose,
    link: Option<Arc<Link>>,
    /// The time of the last connection attempt, if it failed.
    failed_at: Option<Instant>,
}

type RpcError = RPCError<TypeConfig>;

impl PeerClient {
    async fn link(&mut self, time_limit: Duration) -> Result<Arc<Link>, RpcError> {
        let link = match self.link.as_ref().filter(|link| link.is_open()) {
            Some(link) => Arc::clone(link),
            None => self.connect(time_limit).await?,
        };
        // record it on every use: when two clients alternate, the one in use must be the recorded one
        self.peers.set_raft_link(self.target, self.purpose, &link);
        Ok(link)
    }

    async fn connect(&mut self, time_limit: Duration) -> Result<Arc<Link>, RpcError> {
        if self
            .failed_at
            .is_some_and(|failure_time| clock::since(failure_time) < RECONNECT_PAUSE)
        {
            return Err(RpcError::Unreachable(Unreachable::from_string(
                "backing off after a failed attempt to connect to the peer",
            )));
        }
        let time_limit = time_limit.clamp(Duration::from_millis(10), CONNECT_TIMEOUT);
        match self
            .peers
            .connect(self.target, &self.address, self.purpose, time_limit)
            .await
        {
            Ok(link) => {
                self.failed_at = None;
                self.link = Some(Arc::clone(&link));
                Ok(link)
            }
            Err(error) => {
                self.failed_at = Some(clock::now());
                tracing::debug!(node = self.target, %error, "Could not connect to a peer");
                Err(RpcError::Unreachable(Unreachable::new(&error)))
            }
        }
    }

    async fn send_request(
        &mut self,
        request: &Request,
        action: RPCTypes,
        time_limit: Duration,
    ) -> Result<Response, RpcError> {
        let link = self.link(time_limit).await?;
        match tokio::time::timeout(time_limit, link.start(request)).await {
            Ok(response) => response.map_err(|_closed| connection_closed()),
            Err(_elapsed) => Err(RpcError::Timeout(self.timed_out(action, time_limit))),
        }
    }

    /// Sends a heartbeat, and waits for the response until the next one is due. openraft keeps only one heartbeat in
    /// flight, so a longer wait would turn one lost message into several missed heartbeats.
    async fn send_heartbeat(&mut self, append: Append, interval: Duration) -> Result<Response, RpcError> {
        let has_quorum = *self.peers.term_without_quorum.lock() != Some(append.vote.term);
        let append = if has_quorum { append } else { check_request(append.vote) };
        // A connection on which so many requests got no response is of no use for reads, even if the peer returns.
        self.link.take_if(|link| link.pending_count() >= PENDING_RESPONSES_MAX);

        let request = Request::AppendOne(append.clone());
        let sending = async {
            // A failed attempt to connect must end before the timeout, so that its result is recorded.
            let link = self.link(interval * 3 / 4).await?;
            link.start(&request).await.map_err(|_closed| connection_closed())
        };
        let response = tokio::time::timeout(interval, sending)
            .await
            .map_err(|_elapsed| RpcError::Timeout(self.timed_out(RPCTypes::AppendEntries, interval)))??;

        if has_quorum && matches!(response, Response::Appended(_)) {
            self.peers.repeats.lock().begin(self.target, append);
        }
        Ok(response)
    }

    fn timed_out(&self, action: RPCTypes, timeout: Duration) -> Timeout<TypeConfig> {
        Timeout {
            action,
            id: self.peers.node_id,
            target: self.target,
            timeout,
        }
    }

    async fn send_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let read_failed = |error: io::Error| StreamingError::Unreachable(Unreachable::new(&error));
        let files = snapshot.snapshot.list().map_err(read_failed)?;
        let bytes: u64 = files.iter().map(|(_, size)| size).sum();
        let begin = Request::SnapshotBegin {
            vote: VoteRecord::from(&vote),
            last: snapshot.meta.last_log_id.map(Into::into),
            membership: (&snapshot.meta.last_membership).into(),
            files: files.clone(),
        };
        self.expect_continue(&begin).await?;
        for (name, _) in files {
            let mut file = fs::File::open(snapshot.snapshot.path().join(name)).map_err(read_failed)?;
            loop {
                let reading = self.peers.environment.blocking(move || read_chunk(file));
                let (rest, chunk) = reading.await.flatten().map_err(read_failed)?;
                file = rest;
                if chunk.is_empty() {
                    break;
                }
                self.expect_continue(&Request::SnapshotBytes(Bytes::from(chunk)))
                    .await?;
            }
        }
        match snapshot_install::request(&*self.link(SNAPSHOT_TIMEOUT).await?, bytes).await {
            Ok(Response::SnapshotInstalled(vote)) => Ok(SnapshotResponse::new(vote.into())),
            Ok(other) => Err(unexpected(&other).into()),
            Err(InstallError::Closed) => Err(connection_closed().into()),
            Err(InstallError::TimedOut(waited)) => {
                tracing::warn!(
                    node = self.target,
                    bytes,
                    "A member did not install a snapshot in time: check its CPU, memory and disk"
                );
                Err(RpcError::Timeout(self.timed_out(RPCTypes::InstallSnapshot, waited)).into())
            }
        }
    }

    async fn expect_continue(&mut self, request: &Request) -> Result<(), StreamingError<TypeConfig>> {
        match self
            .send_request(request, RPCTypes::InstallSnapshot, SNAPSHOT_TIMEOUT)
            .await?
        {
            Response::SnapshotContinue => Ok(()),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Requests a vote or a pre-vote, and emits events for the request and the response.
    async fn request_vote(
        &mut self,
        rpc: &VoteRequest<TypeConfig>,
        pre_vote: bool,
        time_limit: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let (vote, last) = (VoteRecord::from(&rpc.vote), rpc.last_log_id.map(Into::into));
        let (term, peer) = (vote.term, self.target);
        let request = match pre_vote {
            true => Request::PreVote { vote, last },
            false => Request::Vote {
                vote,
                last,
                transfer: rpc.leadership_transfer_from.is_some(),
            },
        };
        self.peers
            .environment
            .emit(term, || Event::VoteAsked { peer, pre_vote });
        match self.send_request(&request, RPCTypes::Vote, time_limit).await? {
            Response::Voted {
                vote: their_vote,
                last: their_last,
                granted,
            } => {
                self.peers.environment.emit(term, || {
                    let requested = (vote.voted_for, term, last);
                    let why = (!granted).then(|| vote_refusal::why_refused(requested, &their_vote, their_last));
                    Event::VoteAnswered {
                        peer,
                        pre_vote,
                        granted,
                        why,
                    }
                });
                Ok(VoteResponse::new(
                    Vote::from(their_vote),
                    their_last.map(Into::into),
                    granted,
                ))
            }
            other => {
                let why = Some(reason(&other));
                self.peers.environment.emit(term, || Event::VoteAnswered {
                    peer,
                    pre_vote,
                    granted: false,
                    why,
                });
                Err(unexpected(&other))
            }
        }
    }
}

/// An append pipeline to one follower, over one connection.
struct AppendSession {
    peers: Arc<Peers>,
    target: NodeId,
    session: u64,
    window: Arc<Window>,
}

impl AppendSession {
    fn begin(peers: &Arc<Peers>, target: NodeId, session: u64) -> Self {
        peers.quorum_first.lock().begin(target, session, clock::now());
        Self {
            peers: Arc::clone(peers),
            target,
            session,
            window: Arc::default(),
        }
    }

    fn record_request(&self, last: Option<u64>) {
        self.peers
            .quorum_first
            .lock()
            .record_request(self.target, last, clock::now());
    }

    fn record_response(&self, response: &Response) {
        let matched_index = if let Response::Appended(Some(matched)) = response {
            matched.index
        } else {
            0
        };
        self.peers
            .quorum_first
            .lock()
            .record_response(self.target, matched_index, clock::now());
        self.window.release();
    }

    /// Returns whether the next request to this follower may be delayed after sending `entries`.
    fn may_wait(&self, entries: &[Entry]) -> bool {
        let fastest_peers = self.peers.fastest.lock();
        self.peers
            .quorum_first
            .lock()
            .may_wait(self.target, entries, self.peers.node_id, &fastest_peers, clock::now())
    }
}

impl Drop for AppendSession {
    fn drop(&mut self) {
        self.peers.quorum_first.lock().end(self.target, self.session);
    }
}

/// Reads the next chunk of a file. The chunk is empty at the end of the file.
fn read_chunk(file: fs::File) -> io::Result<(fs::File, Vec<u8>)> {
    let mut chunk = Vec::with_capacity(SNAPSHOT_CHUNK_BYTES);
    (&file).take(SNAPSHOT_CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
    Ok((file, chunk))
}

fn connection_closed() -> RpcError {
    RpcError::Network(NetworkError::from_string("the connection was closed"))
}

fn unexpected(response: &Response) -> RpcError {
    RpcError::Network(NetworkError::from_string(reason(response)))
}

/// Returns the reason why a peer did not carry out a request.
fn reason(response: &Response) -> String {
    match response {
        Response::Failed(reason) | Response::Refused(reason) => reason.clone(),
        other => format!("unexpected response {other:?}"),
    }
}

/// Builds the append message for a follower and records it in [`Announced`]. It must be recorded before it is sent.
fn build_append(peers: &Peers, request: &AppendEntriesRequest<TypeConfig>) -> Append {
    let append = Append {
        vote: VoteRecord::from(&request.vote),
        previous: request.prev_log_id.map(Into::into),
        entries: request.entries.iter().map(EntryRecord::from).collect(),
        committed: request.leader_commit.map(Into::into),
    };
    peers.announced.lock().record(&append);
    append
}

/// Converts the response to an append into openraft's result type.
fn to_append_result(response: Response) -> Result<AppendResult<TypeConfig>, RpcError> {
    match response {
        Response::Appended(matched) => Ok(Ok(matched.map(Into::into))),
        Response::AppendConflict(at) => Ok(Err(AppendError::Conflict {
            log_id: at.into(),
            hint: None,
        })),
        Response::HigherVote(vote) => Ok(Err(AppendError::HigherVote(vote.into()))),
        other => Err(unexpected(&other)),
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotFiles;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let request = Request::AppendOne(build_append(&self.peers, &rpc));
        self.send_request(&request, RPCTypes::AppendEntries, option.soft_ttl())
            .await
            .and_then(to_append_result)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: futures::Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.purpose == Purpose::Heartbeat {
                // heartbeats are infrequent, so a pipeline would be set up and torn down for each one
                let interval = option.hard_ttl();
                let responses = futures::stream::unfold((self, input), move |(client, mut input)| async move {
                    let heartbeat = build_append(&client.peers, &input.next().await?);
                    let result = client
                        .send_heartbeat(heartbeat, interval)
                        .await
                        .and_then(to_append_result);
                    Some((result, (client, input)))
                });
                return Ok(Box::pin(responses) as BoxStream<'s, _>);
            }
            // Raft applies its backoff before it yields the next request, so connecting without a request would retry
            // in a busy loop
            let mut input = input;
            let Some(first) = input.next().await else {
                return Ok(Box::pin(futures::stream::empty()) as BoxStream<'s, _>);
            };
            let input = futures::stream::once(std::future::ready(first)).chain(input);
            let link = self.link(option.soft_ttl()).await?;
            let session = NEXT_SESSION.fetch_add(1, Ordering::Relaxed);
            let time_limit = option.soft_ttl().max(APPEND_TIMEOUT);
            let client = &*self;
            let append_session = Arc::new(AppendSession::begin(&client.peers, client.target, session));
            let may_wait = {
                let append_session = Arc::clone(&append_session);
                move |request: &AppendEntriesRequest<TypeConfig>| append_session.may_wait(&request.entries)
            };
            let input = Box::pin(window::limit_in_flight(input, Arc::clone(&append_session.window)));
            let responses = paced(input, may_wait, Arc::clone(&link.skip_pause))
                .map(move |request| {
                    // on a replication connection, a request without entries only carries the commit index
                    let only_commits = request.entries.is_empty();
                    append_session.record_request(request.entries.last().map(Entry::index));
                    let request = Request::AppendNext {
                        session,
                        append: build_append(&client.peers, &request),
                    };
                    let pending_response = if only_commits {
                        link.start_delayed(&request, COMMIT_TIMEOUT)
                    } else {
                        link.start(&request)
                    };
                    let (link, append_session) = (Arc::clone(&link), Arc::clone(&append_session));
                    async move {
                        match tokio::time::timeout(time_limit, pending_response).await {
                            Ok(Ok(response)) => {
                                append_session.record_response(&response);
                                to_append_result(response)
                            }
                            Ok(Err(_closed)) => Err(connection_closed()),
                            Err(_elapsed) => {
                                link.close();
                                Err(RpcError::Timeout(client.timed_out(RPCTypes::AppendEntries, time_limit)))
                            }
                        }
                    }
                })
                .buffered(window::MAX)
                .scan(false, |ended, result| {
                    let result = (!*ended).then_some(result);
                    *ended = !matches!(result, Some(Ok(Ok(_))));
                    std::future::ready(result)
                });
            Ok(Box::pin(responses) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(&rpc, false, option.soft_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(&rpc, true, option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let peers = Arc::clone(&self.peers);
        let hold_guard = peers
            .holds
            .begin(self.target, snapshot.meta.last_log_id.map_or(0, |id| id.index()));
        tokio::select! {
            result = self.send_snapshot(vote, snapshot) => {
                match result {
                    Ok(_) => hold_guard.arrived(),
                    Err(_) => self.link = None,
                }
                result
            }
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let request = Request::Transfer {
            from: VoteRecord::from(req.from_leader()),
            to: *req.to_node_id(),
            last: req.last_log_id().copied().map(Into::into),
        };
        match self
            .send_request(&request, RPCTypes::TransferLeader, option.soft_ttl())
            .await?
        {
            Response::Transferred => Ok(Ok(())),
            Response::TransferVoteChanged { expected, actual } => Ok(Err(TransferLeaderError::VoteChanged {
                expected: expected.into(),
                actual: actual.into(),
            })),
            Response::TransferLogNotFlushed { expected, actual } => Ok(Err(TransferLeaderError::LogNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            })),
            other => Err(unexpected(&other)),
        }
    }
}
