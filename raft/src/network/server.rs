//! The server side of peer traffic. Dispatches requests to Raft and to the store's leader-side handlers.

use std::collections::VecDeque;
use std::fs;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest};
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::frame::{self, FRAME_BYTES_MAX};
use super::link::may_duplicate;
use super::messages::{Append, Hello, HelloReply, Request, Response};
use super::outgoing::{Outgoing, write_frames};
use super::votes::{Candidacy, cast_vote};
use super::window;
use crate::command::NodeId;
use crate::core::Core;
use crate::events::Event;
use crate::experiment::Direction;
use crate::experiment::pipe::MessagePipe;
use crate::raft_types::{SnapshotMeta, TypeConfig, Vote};
use crate::records::{LogIdRecord, StoredMembershipRecord, VoteRecord};
use crate::replication::{addresses, leadership_check};
use crate::runtime::environment::{Environment, Listener, Purpose, Stream};
use crate::runtime::task;
use crate::state::snapshot::{Snapshot, SnapshotFiles};

const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of connections that have not completed the handshake. A new one evicts the oldest, so that
/// stalled connections cannot lock peers out.
const PENDING_HANDSHAKES_MAX: usize = 500;
/// The maximum number of requests that are processed concurrently per connection.
const REQUESTS_IN_FLIGHT_MAX: usize = 8192;
/// How long the response to an append without entries may be delayed to go out with the next response.
const RESPONSE_DELAY_MAX: Duration = Duration::from_millis(2);

/// Accepts peer connections until `core.closing` is cancelled.
pub(crate) async fn serve(mut listener: Listener, core: Arc<Core>, snapshots_dir: PathBuf) {
    let closing = core.closing.clone();
    let mut pending_handshakes = VecDeque::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = closing.cancelled() => return,
        };
        match accepted {
            Ok(connection) => {
                let (core, snapshots_dir) = (Arc::clone(&core), snapshots_dir.clone());
                let eviction = CancellationToken::new();
                pending_handshakes.push_back(eviction.clone());
                if pending_handshakes.len() > PENDING_HANDSHAKES_MAX
                    && let Some(oldest) = pending_handshakes.pop_front()
                {
                    oldest.cancel();
                }
                task::spawn(async move {
                    let closing = core.closing.clone();
                    let result = tokio::select! {
                        result = serve_connection(connection, core, snapshots_dir, &eviction) => result,
                        () = closing.cancelled() => Ok(()),
                    };
                    if let Err(error) = result {
                        tracing::debug!(%error, "Lost a connection from a peer");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "Could not accept a connection from a peer");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn serve_connection(
    connection: Box<dyn Stream>,
    core: Arc<Core>,
    snapshots_dir: PathBuf,
    eviction: &CancellationToken,
) -> io::Result<()> {
    let handshake = async {
        let mut stream: Box<dyn Stream> = match &core.peers.tls {
            None => connection,
            Some(tls) => Box::new(
                tokio_rustls::TlsAcceptor::from(Arc::clone(&tls.server))
                    .accept(connection)
                    .await?,
            ),
        };
        let Some(hello) = frame::read_handshake::<Hello>(&mut stream).await? else {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
        };
        core.faults().apply_to_message(hello.from, Direction::In).await;
        let reply = reply_to_hello(&core, &hello);
        core.faults().apply_to_message(hello.from, Direction::Out).await;
        stream.write_all(&frame::encode(0, &reply)).await?;
        stream.flush().await?;
        match reply {
            HelloReply::Welcome(_) => Ok((stream, hello)),
            HelloReply::Refused(reason) => {
                tracing::warn!(node = hello.from, reason, "Refused a peer");
                Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
            }
        }
    };
    let handshake = eviction.run_until_cancelled(tokio::time::timeout(HELLO_TIMEOUT, handshake));
    let (stream, hello) = handshake.await.and_then(Result::ok).ok_or(io::ErrorKind::TimedOut)??;
    let (reader, writer) = tokio::io::split(stream);
    let _inbound_guard = is_leader_connection(hello.purpose).then(|| core.inbound_connections.register(hello.from));
    let (responses, queued) = mpsc::unbounded_channel();
    let stop = CancellationToken::new();
    let _stop_on_return = stop.clone().drop_guard();
    // callers are waiting for these responses, so they are never delayed
    task::spawn(write_frames(writer, queued, Arc::default(), stop.clone()));
    // the connection may have closed
    let responses = MessagePipe::new(core.faults(), hello.from, Direction::Out, true, move |frame| {
        drop(responses.send(frame))
    });
    let (delayed_sender, mut delayed_requests) = mpsc::unbounded_channel();
    let requests = MessagePipe::new(
        core.faults(),
        hello.from,
        Direction::In,
        may_duplicate(hello.purpose),
        move |delayed| drop(delayed_sender.send(delayed)),
    );
    let mut connection = Connection {
        core,
        from: hello.from,
        purpose: hello.purpose,
        responses: Arc::new(responses),
        snapshots_dir,
        slots: Arc::new(tokio::sync::Semaphore::new(REQUESTS_IN_FLIGHT_MAX)),
        pipeline: None,
        incoming: None,
    };
    let mut reader = BufReader::with_capacity(32 << 10, reader);
    loop {
        let received = {
            // keep the same read future when a delayed request interrupts it, so that a partly read frame is not lost
            let reading = frame::read::<Request>(&mut reader, FRAME_BYTES_MAX);
            tokio::pin!(reading);
            loop {
                tokio::select! {
                    received = &mut reading => break received?,
                    Some((id, request)) = delayed_requests.recv() => connection.accept(id, request).await,
                    () = stop.cancelled() => break None,
                }
            }
        };
        let Some(received) = received else { return Ok(()) };
        if let Some((id, request)) = requests.pass(received) {
            connection.accept(id, request).await;
        }
    }
}

/// Returns whether this is a kind of connection that a leader keeps open.
fn is_leader_connection(purpose: Purpose) -> bool {
    matches!(purpose, Purpose::Replication | Purpose::Heartbeat)
}

/// Validates a peer's [`Hello`] and returns the reply.
fn reply_to_hello(core: &Core, hello: &Hello) -> HelloReply {
    if hello.cluster_id != core.peers.cluster_id {
        HelloReply::Refused(format!(
            "this is cluster {:?}, not {:?}",
            core.peers.cluster_id, hello.cluster_id
        ))
    } else if hello.to != core.peers.node_id {
        HelloReply::Refused(format!("this is member {}, not {}", core.peers.node_id, hello.to))
    } else {
        match core.peers.known_peers.check(hello.from, &hello.introduction) {
            Ok(()) => HelloReply::Welcome(core.peers.known_peers.local_handshake()),
            Err(reason) => HelloReply::Refused(reason),
        }
    }
}

struct Connection {
    core: Arc<Core>,
    from: NodeId,
    purpose: Purpose,
    responses: Arc<MessagePipe<Outgoing>>,
    snapshots_dir: PathBuf,
    slots: Arc<tokio::sync::Semaphore>,
    pipeline: Option<Pipeline>,
    incoming: Option<IncomingSnapshot>,
}

/// A session of appends that Raft processes in order.
struct Pipeline {
    session: u64,
    requests: futures::channel::mpsc::Sender<AppendEntriesRequest<TypeConfig>>,
    /// The ID of each request, and whether its response may be delayed.
    ids: mpsc::UnboundedSender<(u64, bool)>,
}

/// A snapshot that is being received.
struct IncomingSnapshot {
    vote: Vote,
    last: Option<LogIdRecord>,
    membership: StoredMembershipRecord,
    files: SnapshotFiles,
    /// The remaining files with the number of bytes that each still lacks, starting with the current file.
    expected: VecDeque<(fs::File, u64)>,
}

impl Connection {
    /// Handles a request. Any work that must happen in order is done before this returns.
    async fn accept(&mut self, id: u64, request: Request) {
        match request {
            Request::AppendNext { session, append } => self.append_next(id, session, append).await,
            Request::SnapshotBegin { .. } | Request::SnapshotBytes(_) | Request::SnapshotEnd => {
                let response = self.receive_snapshot(request).await.unwrap_or_else(|error| {
                    self.incoming = None;
                    Response::Failed(error.to_string())
                });
                self.respond(id, &response);
            }
            Request::AppendOne(append) if is_check_from_own_leader(&self.core, &append) => {
                self.respond(id, &Response::Appended(None))
            }
            request => {
                let Ok(slot) = Arc::clone(&self.slots).acquire_owned().await else {
                    return;
                };
                let (core, from, responses) = (Arc::clone(&self.core), self.from, Arc::clone(&self.responses));
                if matches!(request, Request::Propose { .. }) {
                    // the proposing follower cannot continue until it has the entry
                    core.peers.expedite(from);
                }
                task::spawn(async move {
                    let response = match request {
                        Request::AddMember(member) if addresses::is_self_announcement(&core, from, &member) => {
                            addresses::handle_announcement(&core, member).await
                        }
                        request => handle_request(&core, request).await,
                    };
                    responses.send(Outgoing::new(id, &response));
                    if matches!(response, Response::Proposed { .. } | Response::ReadIndex(_)) {
                        // the follower cannot continue until it learns that this index is committed
                        core.peers.expedite(from);
                    }
                    drop(slot);
                });
            }
        }
    }

    fn respond(&self, id: u64, response: &Response) {
        self.responses.send(Outgoing::new(id, response));
    }

    async fn append_next(&mut self, id: u64, session: u64, append: Append) {
        let request = match accept_append(&self.core, append) {
            Ok(request) => request,
            Err(refusal) => return self.respond(id, &refusal),
        };
        if self
            .pipeline
            .as_ref()
            .is_none_or(|pipeline| pipeline.session != session)
        {
            self.pipeline = Some(self.start_pipeline(session));
        }
        let Some(pipeline) = &mut self.pipeline else { return };
        // On a replication connection, an empty append only carries the commit index, so its response is not urgent. On
        // other connections, older versions use empty appends as heartbeats, and reads wait for those responses.
        let may_wait = request.entries.is_empty() && self.purpose == Purpose::Replication;
        let accepted = pipeline.ids.send((id, may_wait)).is_ok()
            && futures::SinkExt::send(&mut pipeline.requests, request).await.is_ok();
        if !accepted {
            // An earlier failure stopped the pipeline. If its task has taken the ID, it also responds, and the client
            // ignores the duplicate.
            self.respond(id, &Response::Failed("the append pipeline has failed".into()));
        }
    }

    fn start_pipeline(&self, session: u64) -> Pipeline {
        let (requests, stream) = futures::channel::mpsc::channel(window::MAX);
        let (ids, mut waiting) = mpsc::unbounded_channel::<(u64, bool)>();
        let (raft, responses) = (self.core.raft(), Arc::clone(&self.responses));
        task::spawn(async move {
            let results = raft.stream_append(stream);
            futures::pin_mut!(results);
            while let Some(result) = results.next().await {
                let Some((id, may_wait)) = waiting.recv().await else {
                    return;
                };
                let response = match result {
                    Ok(result) => append_response(result),
                    Err(fatal) => Response::Failed(fatal.to_string()),
                };
                responses.send(match &response {
                    Response::Appended(_) if may_wait => Outgoing::delayed(id, &response, RESPONSE_DELAY_MAX),
                    _ => Outgoing::new(id, &response),
                });
            }
            waiting.close();
            while let Some((id, _)) = waiting.recv().await {
                responses.send(Outgoing::new(
                    id,
                    &Response::Failed("an earlier append of the pipeline failed".into()),
                ));
            }
        });
        Pipeline { session, requests, ids }
    }

    async fn receive_snapshot(&mut self, request: Request) -> io::Result<Response> {
        match request {
            Request::SnapshotBegin {
                vote,
                last,
                membership,
                files,
            } => {
                let received = SnapshotFiles::receive_into(&self.snapshots_dir)?;
                let mut expected = VecDeque::new();
                for (name, size) in files {
                    if !SnapshotFiles::is_plain_name(&name) {
                        return Err(io::Error::new(
                            io::ErrorKind::InvalidData,
                            format!("invalid snapshot file name {name:?}"),
                        ));
                    }
                    expected.push_back((fs::File::create_new(received.path().join(name))?, size));
                }
                let mut incoming = IncomingSnapshot {
                    vote: vote.into(),
                    last,
                    membership,
                    files: received,
                    expected,
                };
                incoming.finish_empty_files()?;
                self.incoming = Some(incoming);
                Ok(Response::SnapshotContinue)
            }
            Request::SnapshotBytes(bytes) => {
                let incoming = self
                    .incoming
                    .as_mut()
                    .ok_or_else(|| io::Error::other("no snapshot transfer is in progress"))?;
                incoming.write(&self.core.config.environment, bytes).await?;
                Ok(Response::SnapshotContinue)
            }
            _ => {
                let incoming = self
                    .incoming
                    .take()
                    .ok_or_else(|| io::Error::other("no snapshot transfer is in progress"))?;
                if !incoming.expected.is_empty() {
                    return Err(io::Error::new(
                        io::ErrorKind::UnexpectedEof,
                        "the snapshot is incomplete",
                    ));
                }
                let meta = SnapshotMeta {
                    last_log_id: incoming.last.map(Into::into),
                    last_membership: incoming.membership.into_stored()?,
                };
                let snapshot = Snapshot {
                    meta,
                    snapshot: incoming.files,
                };
                let installed = self.core.raft().install_full_snapshot(incoming.vote, snapshot).await;
                let vote = VoteRecord::from(&installed.map_err(|fatal| io::Error::other(fatal.to_string()))?.vote);
                let index = incoming.last.map_or(0, |last| last.index);
                self.core
                    .config
                    .environment
                    .emit(vote.term, || Event::SnapshotReceived { index });
                Ok(Response::SnapshotInstalled(vote))
            }
        }
    }
}

impl IncomingSnapshot {
    /// Writes the next chunk. A file is synced and closed once it is complete.
    async fn write(&mut self, environment: &Environment, bytes: Bytes) -> io::Result<()> {
        let (mut file, left) = self
            .expected
            .pop_front()
            .ok_or_else(|| io::Error::other("received snapshot data after the last file"))?;
        let left = left.checked_sub(bytes.len() as u64).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "received more snapshot data than the file's declared size",
            )
        })?;
        let writing = move || {
            file.write_all(&bytes)?;
            if left == 0 {
                file.sync_all()?;
            }
            io::Result::Ok(file)
        };
        let file = environment.blocking(writing).await??;
        if left > 0 {
            self.expected.push_front((file, left));
        }
        self.finish_empty_files()
    }

    /// Syncs and closes the empty files at the front of the queue.
    fn finish_empty_files(&mut self) -> io::Result<()> {
        while let Some((file, _)) = self.expected.pop_front_if(|(_, left)| *left == 0) {
            file.sync_all()?;
        }
        Ok(())
    }
}

/// Returns whether `append` is a leadership check from the leader that this member follows. Such a check needs no call
/// to Raft.
fn is_check_from_own_leader(core: &Core, append: &Append) -> bool {
    core.log
        .vote()
        .is_some_and(|saved| leadership_check::is_check_from_own_leader(append, saved))
}

/// Converts a leader's append into a Raft request. Fails if the append contradicts the entries that this member has
/// applied, or cannot be decoded.
fn accept_append(core: &Core, append: Append) -> Result<AppendEntriesRequest<TypeConfig>, Response> {
    core.record_leader_contact(append.vote.term);
    if core.conflicts_with_applied(&append) {
        core.stop_as_diverged();
        return Err(Response::Failed(
            "this member has diverged from the group and must reset its state".into(),
        ));
    }
    append_request(append).map_err(|error| core.reject_unreadable_entries(&error))
}

fn append_request(append: Append) -> io::Result<AppendEntriesRequest<TypeConfig>> {
    Ok(AppendEntriesRequest {
        vote: append.vote.into(),
        prev_log_id: append.previous.map(Into::into),
        entries: append
            .entries
            .into_iter()
            .map(crate::records::EntryRecord::into_entry)
            .collect::<io::Result<Vec<_>>>()?,
        leader_commit: append.committed.map(Into::into),
    })
}

/// Converts the result of an append into its message, which has no field for openraft's conflict hint.
fn append_response(result: AppendResult<TypeConfig>) -> Response {
    match result {
        Ok(matched) => Response::Appended(matched.map(Into::into)),
        Err(AppendError::Conflict { log_id, hint: _ }) => Response::AppendConflict(log_id.into()),
        Err(AppendError::HigherVote(vote)) => Response::HigherVote(VoteRecord::from(&vote)),
    }
}

/// Handles a request that does not have to be processed in order.
async fn handle_request(core: &Arc<Core>, request: Request) -> Response {
    match try_handle_request(core, request).await {
        Ok(response) | Err(response) => response,
    }
}

async fn try_handle_request(core: &Arc<Core>, request: Request) -> Result<Response, Response> {
    let failed = |error: &dyn std::fmt::Display| Response::Failed(error.to_string());
    match request {
        Request::AppendOne(append) => {
            let request = accept_append(core, append)?;
            core.heartbeat_received.notify_one();
            let result = core.raft().append_entries(request).await;
            result.map(append_response).map_err(|error| failed(&error))
        }
        Request::Vote { vote, last, transfer } => {
            cast_vote(
                core,
                Candidacy {
                    vote,
                    last,
                    transfer,
                    pre_vote: false,
                },
            )
            .await
        }
        Request::PreVote { vote, last } => {
            cast_vote(
                core,
                Candidacy {
                    vote,
                    last,
                    transfer: false,
                    pre_vote: true,
                },
            )
            .await
        }
        Request::Transfer { .. } if !core.may_vote_for(core.log.last()) => Err(Response::Failed(
            "this member does not take part in elections until it has caught up".into(),
        )),
        Request::Transfer { from, to, last } => {
            let request = TransferLeaderRequest::new(from.into(), to, last.map(Into::into));
            match core
                .raft()
                .handle_transfer_leader(request)
                .await
                .map_err(|error| failed(&error))?
            {
                Ok(()) => Ok(Response::Transferred),
                Err(TransferLeaderError::VoteChanged { expected, actual }) => Ok(Response::TransferVoteChanged {
                    expected: VoteRecord::from(&expected),
                    actual: VoteRecord::from(&actual),
                }),
                Err(TransferLeaderError::LogNotFlushed { expected, actual }) => Ok(Response::TransferLogNotFlushed {
                    expected: expected.map(Into::into),
                    actual: actual.map(Into::into),
                }),
            }
        }
        Request::Propose {
            command,
            after_index,
            fresh,
        } => Ok(core.propose_as_leader(command, after_index, fresh).await),
        Request::ReadIndex => Ok(core.read_index_as_leader().await),
        Request::AddMember(member) => Ok(core.add_member_as_leader(member).await),
        Request::RemoveMember(id) => Ok(core.remove_member_as_leader(id).await),
        Request::TransferLeadership(to) => Ok(core.transfer_as_leader(to).await),
        Request::TakesWrites => Ok(core.handle_takes_writes()),
        Request::Standing => Ok(Response::Standing(core.log_status())),
        Request::LeaderGone(leader_term) => Ok(core.confirm_leader_exit(leader_term).await),
        // `Connection::accept` handles these in order
        Request::AppendNext { .. }
        | Request::SnapshotBegin { .. }
        | Request::SnapshotBytes(_)
        | Request::SnapshotEnd => Err(Response::Failed("the request was dispatched out of order".into())),
    }
}
