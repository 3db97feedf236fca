//! Copies a request's body for a mirror. The original never waits: a copy that exceeds its memory budget fails.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, mpsc};

use crate::failure::BoxError;

const NAMESPACE_BYTES_MAX: usize = 16 << 20;
static TOTAL_BYTES: Semaphore = Semaphore::const_new(128 << 20);
/// What a queued frame costs in addition to its data.
const FRAME_BYTES: usize = 256;

/// The memory for the mirrored requests of one namespace.
#[derive(Clone)]
pub(crate) struct MirrorBudget(Arc<Semaphore>);

type Reservation = (OwnedSemaphorePermit, SemaphorePermit<'static>);
/// `None` marks the end of the body.
type Message = Option<(Frame<Bytes>, Reservation)>;

pub(super) struct Tee(mpsc::UnboundedSender<Message>, MirrorBudget);

pub(super) struct Copied(mpsc::UnboundedReceiver<Message>);

impl MirrorBudget {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(NAMESPACE_BYTES_MAX)))
    }

    pub(super) fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let bytes = bytes.try_into().ok()?;
        let own = Arc::clone(&self.0).try_acquire_many_owned(bytes).ok()?;
        Some((own, TOTAL_BYTES.try_acquire_many(bytes).ok()?))
    }

    pub(super) fn tee(&self) -> (Tee, Copied) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Tee(sender, self.clone()), Copied(receiver))
    }
}

impl Tee {
    /// Returns `None` if the copy has failed.
    pub(super) fn send(&self, frame: &Frame<Bytes>) -> Option<()> {
        let reservation = self.1.reserve(FRAME_BYTES + frame.data_ref().map_or(0, Bytes::len))?;
        let copy = match frame.data_ref() {
            // A clone would keep the whole read buffer alive.
            Some(data) => Frame::data(Bytes::copy_from_slice(data)),
            None => Frame::trailers(frame.trailers_ref()?.clone()),
        };
        self.0.send(Some((copy, reservation))).ok()
    }

    pub(super) fn finish(self) {
        let _the_mirror_has_failed = self.0.send(None);
    }
}

impl Body for Copied {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Poll::Ready(match ready!(self.0.poll_recv(context)) {
            Some(message) => message.map(|(frame, _)| Ok(frame)),
            None => Some(Err("the copy of the body is incomplete".into())),
        })
    }
}
