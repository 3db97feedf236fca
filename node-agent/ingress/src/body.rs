//! The body of a response to a client. It owns everything that must last until the response has ended.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::body::{Body, Frame, SizeHint};
use tokio::time::Sleep;

use crate::backend::{Download, Lease};
use crate::client::InFlight;
use crate::failure::{BoxError, Failure};
use crate::filters::Admitted;
use crate::gateway::Selection;
use crate::shares::Share;
use crate::telemetry::Record;

/// A backend's body or the proxy's own.
pub(crate) type Content = Either<Download, Full<Bytes>>;

/// The resources of one request and its response.
pub(crate) struct Exchange {
    pub(crate) request: InFlight,
    pub(crate) record: Record,
    pub(crate) admitted: Option<Admitted>,
    pub(crate) lease: Option<Lease>,
    pub(crate) share: Option<Share>,
    /// How long the backend may be silent.
    pub(crate) read_timeout: Option<Duration>,
    /// The rule of a port, until the response's head is complete.
    pub(crate) selection: Option<Selection>,
    pub(crate) deadline: Deadline,
}

/// The time by which the whole response must have arrived.
pub(crate) struct Deadline(Option<Pin<Box<Sleep>>>);

impl Deadline {
    pub(crate) fn after(limit: Option<Duration>) -> Self {
        Self(limit.map(|limit| Box::pin(tokio::time::sleep(limit))))
    }

    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.0
            .as_mut()
            .map_or(Poll::Pending, |sleep| sleep.as_mut().poll(context))
    }
}

pub(crate) struct ResponseBody {
    content: Content,
    exchange: Option<Box<Exchange>>,
    /// Runs while the backend is silent.
    silence: Option<Pin<Box<Sleep>>>,
    error: Option<BoxError>,
}

impl ResponseBody {
    pub(crate) fn new(content: Content, exchange: Option<Box<Exchange>>) -> Self {
        Self {
            content,
            exchange,
            silence: None,
            error: None,
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        if let Some(error) = this.error.take() {
            return Poll::Ready(Some(Err(error)));
        }
        let Some(exchange) = &mut this.exchange else {
            return Poll::Ready(None);
        };
        if exchange.deadline.poll(context).is_ready() {
            return Poll::Ready(Some(Err(Failure::BackendTimeout.describe().1.into())));
        }
        match (Pin::new(&mut this.content).poll_frame(context), exchange.read_timeout) {
            (Poll::Ready(Some(Ok(frame))), _) => {
                this.silence = None;
                exchange
                    .record
                    .add_response_bytes(frame.data_ref().map_or(0, Bytes::len));
                Poll::Ready(Some(Ok(frame)))
            }
            (Poll::Ready(Some(Err(error))), _) => {
                // hyper discards its write buffer on an error. This lets it first send what the backend did deliver.
                this.error = Some(error);
                context.waker().wake_by_ref();
                Poll::Pending
            }
            (Poll::Pending, Some(timeout)) => {
                let silence = this
                    .silence
                    .get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
                ready!(silence.as_mut().poll(context));
                Poll::Ready(Some(Err(Failure::BackendTimeout.describe().1.into())))
            }
            (polled, _) => polled,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.error.is_none() && self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}
