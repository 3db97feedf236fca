//! A request's body on its way to a backend, with its size limit and the timeouts that depend on its progress.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Either};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep};

use super::tee::{Copied, MirrorBudget, Tee};
use crate::failure::{BoxError, Failure};
use crate::options::Timeouts;

/// How long a body may make no progress, whether because of the client or of the backend.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a backend may take to begin its response. Long polling needs much more than nginx's minute.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long to wait for the first frame of a body that is probably empty.
const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(1);
const UNLIMITED: Duration = Duration::from_secs(365 * 24 * 3600);

/// The default is an empty body.
#[derive(Default)]
pub(crate) struct Upload {
    body: Option<Either<Incoming, Copied>>,
    /// The frame that has been read ahead from `body`.
    first: Option<Box<Result<Frame<Bytes>, BoxError>>>,
    tees: Vec<Tee>,
    bytes_allowed: u64,
    pub(super) progress: Progress,
}

/// The stage of an upload and the time at which it began. A request without a body has none.
#[derive(Clone, Default)]
pub(super) struct Progress(Option<Arc<Mutex<(Stage, Instant)>>>);

/// How long an upload may stall, and how long a backend may take to begin its response.
#[derive(Clone, Copy)]
pub(super) struct Waits {
    send: Duration,
    read: Duration,
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    WaitingForClient,
    WaitingForBackend,
    Complete,
    Failed(Failure),
}

impl Upload {
    /// A limit of zero means no limit, as in nginx.
    pub(crate) fn new(body: Incoming, bytes_max: Option<u64>) -> Result<Self, Failure> {
        let bytes_allowed = bytes_max.filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
        if body.is_end_stream() {
            return Ok(Self::default());
        }
        if body.size_hint().lower() > bytes_allowed {
            return Err(Failure::BodyTooLarge);
        }
        Ok(Self::start(Either::Left(body), bytes_allowed))
    }

    fn start(body: Either<Incoming, Copied>, bytes_allowed: u64) -> Self {
        Self {
            body: Some(body),
            first: None,
            tees: Vec::new(),
            bytes_allowed,
            progress: Progress(Some(Arc::new(Mutex::new((Stage::WaitingForBackend, Instant::now()))))),
        }
    }

    /// Records that all announced bytes have been read. An HTTP/2 client may end its stream only later.
    pub(super) fn complete(&mut self) {
        if self.body.take().is_some() {
            self.progress.enter(Stage::Complete);
            self.tees.drain(..).for_each(Tee::finish);
        }
    }

    /// Reads ahead to the first data, and completes the body if it ends without any. A body whose client stays silent
    /// counts as not empty.
    pub(super) async fn complete_if_empty(&mut self) {
        let Some(body) = &mut self.body else { return };
        let first = async {
            loop {
                match body.frame().await {
                    Some(Ok(frame)) if frame.data_ref().is_some_and(Bytes::is_empty) => {}
                    other => return other,
                }
            }
        };
        match tokio::time::timeout(FIRST_FRAME_TIMEOUT, first).await {
            Ok(Some(frame)) => self.first = Some(Box::new(frame)),
            Ok(None) => self.complete(),
            Err(_elapsed) => {}
        }
    }

    /// Returns a body that repeats the frames of this one as they are sent.
    pub(super) fn copy(&mut self, budget: &MirrorBudget) -> Self {
        if self.body.is_none() {
            return Self::default();
        }
        let (tee, copied) = budget.tee();
        self.tees.push(tee);
        Self::start(Either::Right(copied), u64::MAX)
    }
}

impl Waits {
    /// A gRPC stream may be silent in both directions, so it has only the timeouts that its route sets.
    pub(super) fn new(timeouts: &Timeouts, is_grpc: bool) -> Self {
        let [send, read] = [(timeouts.send, SEND_TIMEOUT), (timeouts.read, RESPONSE_TIMEOUT)]
            .map(|(set, default)| duration(set).unwrap_or(if is_grpc { UNLIMITED } else { default }));
        Self { send, read }
    }
}

impl Progress {
    fn enter(&self, stage: Stage) {
        if let Some(mut current) = self.0.as_ref().map(|shared| shared.lock())
            && (stage, current.0) != (Stage::WaitingForClient, Stage::WaitingForClient)
        {
            *current = (stage, Instant::now());
        }
    }

    /// Returns whether the body is still being sent, and has not stalled.
    pub(super) fn is_under_way(&self) -> bool {
        self.0.as_ref().is_some_and(|shared| {
            let (stage, since) = *shared.lock();
            matches!(stage, Stage::WaitingForClient | Stage::WaitingForBackend) && since.elapsed() < SEND_TIMEOUT
        })
    }

    pub(super) fn failure(&self) -> Option<Failure> {
        match self.0.as_ref()?.lock().0 {
            Stage::Failed(failure) => Some(failure),
            _ => None,
        }
    }

    /// Completes when the wait for the response's head must end.
    pub(super) async fn timed_out(&self, Waits { send, read }: Waits, mut timer: Pin<&mut Sleep>) -> Failure {
        let Some(shared) = &self.0 else {
            timer.as_mut().reset(Instant::now() + read);
            timer.await;
            return Failure::BackendTimeout;
        };
        let mut remaining = send;
        loop {
            // The stage may change to one with a shorter timeout in the meantime.
            timer.as_mut().reset(Instant::now() + remaining.min(send).min(read));
            timer.as_mut().await;
            let (stage, since) = *shared.lock();
            let (limit, failure) = match stage {
                Stage::WaitingForClient => (send, Failure::ClientTimeout),
                Stage::WaitingForBackend => (send, Failure::BackendTimeout),
                Stage::Complete => (read, Failure::BackendTimeout),
                Stage::Failed(failure) => return failure,
            };
            remaining = limit.saturating_sub(since.elapsed());
            if remaining.is_zero() {
                return failure;
            }
        }
    }
}

/// Converts a route's timeout to a duration that can be added to any time. Zero counts as not set.
pub(crate) fn duration(millis: Option<u64>) -> Option<Duration> {
    Some(Duration::from_millis(millis.filter(|millis| *millis > 0)?).min(UNLIMITED))
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let Some(body) = &mut this.body else {
            return Poll::Ready(None);
        };
        let mut polled = match this.first.take() {
            Some(frame) => Poll::Ready(Some(*frame)),
            None => Pin::new(&mut *body).poll_frame(context),
        };
        let stage = match &mut polled {
            Poll::Pending => Stage::WaitingForClient,
            Poll::Ready(None) => Stage::Complete,
            Poll::Ready(Some(Err(_))) => Stage::Failed(Failure::InvalidBody),
            Poll::Ready(Some(Ok(frame))) => match frame.data_ref().map(|data| data.len() as u64) {
                Some(bytes) if bytes > this.bytes_allowed => Stage::Failed(Failure::BodyTooLarge),
                Some(bytes) if !body.is_end_stream() => {
                    this.bytes_allowed -= bytes;
                    Stage::WaitingForBackend
                }
                _ => {
                    frame
                        .trailers_mut()
                        .into_iter()
                        .for_each(crate::headers::strip_forwarded);
                    Stage::Complete
                }
            },
        };
        this.progress.enter(stage);
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            this.tees.retain(|tee| tee.send(frame).is_some());
        }
        if stage == Stage::Complete {
            this.tees.drain(..).for_each(Tee::finish);
        }
        match (stage, polled) {
            (Stage::Failed(failure), Poll::Ready(Some(Ok(_)))) => Poll::Ready(Some(Err(failure.describe().1.into()))),
            (_, polled) => polled,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        if self.first.is_some() {
            return SizeHint::default();
        }
        self.body.as_ref().map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}
