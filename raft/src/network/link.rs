//! A connection to a peer that multiplexes many concurrent requests.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWriteExt as _, BufReader};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::frame::{self, FRAME_BYTES_MAX};
use super::known_peers::Handshake;
use super::messages::{Hello, HelloReply, Request, Response};
use super::outgoing::{Outgoing, write_frames};
use crate::config::PeerTls;
use crate::experiment::Direction;
use crate::experiment::pipe::MessagePipe;
use crate::runtime::environment::{Environment, Purpose, Stream};
use crate::runtime::task;

/// An open connection. It is closed when the last reference is dropped.
pub(crate) struct Link {
    /// The peer's handshake.
    pub(crate) handshake: Handshake,
    next_id: AtomicU64,
    requests: MessagePipe<Outgoing>,
    /// Ends the delay of queued requests.
    flush_now: Arc<Notify>,
    /// Ends the pause before the next request. It is separate from `flush_now`, so that the pause cannot consume the
    /// notification meant for the queued requests.
    pub(crate) skip_pause: Arc<Notify>,
    pending: Arc<Pending>,
    stop: CancellationToken,
}

#[derive(Default)]
struct Pending {
    /// The callers that await a response, by request ID. `None` once the connection has closed.
    waiting: Mutex<Option<HashMap<u64, oneshot::Sender<Response>>>>,
}

impl Pending {
    /// Delivers a response to the caller that is waiting for it.
    fn complete(&self, id: u64, response: Response) {
        let waiting = self.waiting.lock().as_mut().and_then(|waiting| waiting.remove(&id));
        if let Some(waiting) = waiting {
            // the caller may have stopped waiting
            drop(waiting.send(response));
        }
    }
}

/// Returns whether fault injection may duplicate requests on this kind of connection. Snapshot chunks have no sequence
/// numbers, so they must not be duplicated.
pub(crate) fn may_duplicate(purpose: Purpose) -> bool {
    purpose != Purpose::Snapshot
}

impl Link {
    /// Connects to a peer and performs the handshake.
    ///
    /// # Errors
    /// Returns an error if the peer is not reachable within `timeout` or refuses the connection, for example because it
    /// belongs to another cluster.
    pub(crate) async fn connect(
        environment: &Environment,
        address: &str,
        hello: &Hello,
        tls: Option<&PeerTls>,
        timeout: Duration,
    ) -> io::Result<Arc<Self>> {
        let faults = environment.faults();
        let connecting = async {
            faults.apply_to_message(hello.to, Direction::Out).await;
            let connection = environment.connect(address, hello.purpose).await?;
            let mut stream: Box<dyn Stream> = match tls {
                None => connection,
                Some(tls) => {
                    let host = address
                        .rsplit_once(':')
                        .map_or(address, |(host, _)| host)
                        .trim_matches(['[', ']']);
                    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
                    Box::new(
                        tokio_rustls::TlsConnector::from(Arc::clone(&tls.client))
                            .connect(name, connection)
                            .await?,
                    )
                }
            };
            stream.write_all(&frame::encode(0, hello)).await?;
            stream.flush().await?;
            let reply = frame::read_handshake::<HelloReply>(&mut stream).await?;
            faults.apply_to_message(hello.to, Direction::In).await;
            match reply {
                Some(HelloReply::Welcome(handshake)) => Ok((stream, handshake)),
                Some(HelloReply::Refused(reason)) => Err(io::Error::new(io::ErrorKind::PermissionDenied, reason)),
                None => Err(io::Error::from(io::ErrorKind::ConnectionReset)),
            }
        };
        let (stream, handshake) = tokio::time::timeout(timeout, connecting)
            .await
            .map_err(|_elapsed| io::Error::from(io::ErrorKind::TimedOut))??;
        Ok(Self::from_stream(stream, handshake, environment, hello))
    }

    pub(super) fn from_stream(
        stream: Box<dyn Stream>,
        peer_handshake: Handshake,
        environment: &Environment,
        hello: &Hello,
    ) -> Arc<Self> {
        let (reader, writer) = tokio::io::split(stream);
        let (frames, queued) = mpsc::unbounded_channel();
        let pending = Arc::new(Pending {
            waiting: Mutex::new(Some(HashMap::new())),
        });
        let stop = CancellationToken::new();
        let flush_signal = Arc::<Notify>::default();
        task::spawn(write_frames(writer, queued, Arc::clone(&flush_signal), stop.clone()));
        // if the writer has exited, so has the reader, which fails all pending requests
        let requests = MessagePipe::new(
            environment.faults(),
            hello.to,
            Direction::Out,
            may_duplicate(hello.purpose),
            move |frame| drop(frames.send(frame)),
        );
        let responses = {
            let pending = Arc::clone(&pending);
            MessagePipe::new(
                environment.faults(),
                hello.to,
                Direction::In,
                true,
                move |(id, response)| pending.complete(id, response),
            )
        };
        task::spawn(read_responses(reader, responses, Arc::clone(&pending), stop.clone()));
        Arc::new(Self {
            handshake: peer_handshake,
            next_id: AtomicU64::new(1),
            requests,
            flush_now: flush_signal,
            skip_pause: Arc::default(),
            pending,
            stop,
        })
    }

    /// Sends a request. The receiver yields the response, or an error if the connection closes first.
    pub(crate) fn start(&self, request: &Request) -> oneshot::Receiver<Response> {
        self.send(|id| Outgoing::new(id, request))
    }

    /// Like [`Link::start`], but the request may be delayed for up to `delay_max`, until the next request or a call to
    /// [`Link::expedite`].
    pub(crate) fn start_delayed(&self, request: &Request, delay_max: Duration) -> oneshot::Receiver<Response> {
        self.send(|id| Outgoing::delayed(id, request, delay_max))
    }

    /// Sends all delayed requests now. If there are none, the next request is not delayed.
    pub(crate) fn expedite(&self) {
        self.flush_now.notify_one();
        self.skip_pause.notify_one();
    }

    fn send(&self, frame: impl FnOnce(u64) -> Outgoing) -> oneshot::Receiver<Response> {
        let (sender, receiver) = oneshot::channel();
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        if let Some(waiting) = self.pending.waiting.lock().as_mut() {
            waiting.insert(id, sender);
        }
        self.requests.send(frame(id));
        receiver
    }

    /// Returns the number of requests that await a response.
    pub(crate) fn pending_count(&self) -> usize {
        self.pending.waiting.lock().as_ref().map_or(0, HashMap::len)
    }

    /// Returns whether the connection is still open.
    pub(crate) fn is_open(&self) -> bool {
        !self.stop.is_cancelled()
    }

    /// Closes the connection. All in-flight requests fail.
    pub(crate) fn close(&self) {
        self.stop.cancel();
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

async fn read_responses(
    reader: impl AsyncRead + Unpin,
    responses: MessagePipe<(u64, Response)>,
    pending: Arc<Pending>,
    stop: CancellationToken,
) {
    let mut reader = BufReader::with_capacity(32 << 10, reader);
    let reading = async {
        while let Some(response) = frame::read::<Response>(&mut reader, FRAME_BYTES_MAX).await? {
            responses.send(response);
        }
        io::Result::Ok(())
    };
    tokio::select! {
        result = reading => if let Err(error) = result {
            tracing::debug!(%error, "Lost a peer connection");
        },
        () = stop.cancelled() => {}
    }
    stop.cancel();
    *pending.waiting.lock() = None;
}
