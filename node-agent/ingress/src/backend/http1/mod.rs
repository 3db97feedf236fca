//! An HTTP/1.1 connection to a backend.
//!
//! The task that handles a request also writes it and reads its response. A connection has no task of its own, and
//! there are no channels between tasks. `docs/decisions/backend-connections.md` gives the reasons.

mod download;
mod request;
mod response;
mod sender;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::BytesMut;
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use hyper::body::Body as _;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::Sleep;

pub(crate) use self::download::Download;
use self::request::Encoder;
use self::response::{Head, HeadParser};
use self::sender::{Outcome, Sender};
use super::endpoint::{Endpoint, Stream};
use super::upload::{Upload, Waits};
use crate::failure::Failure;

const READ_BYTES_MIN: usize = 8 << 10;
const READ_BYTES_MAX: usize = 128 << 10;

pub(super) struct Connection {
    stream: Stream,
    input: Input,
    output: Vec<u8>,
    /// Limits the wait for each response. Postponing a timer costs much less than starting a new one.
    timer: Pin<Box<Sleep>>,
}

/// The bytes that have been read and not yet decoded.
struct Input {
    bytes: BytesMut,
    /// The size of the next read. It grows while reads fill it.
    read_bytes: usize,
}

impl Connection {
    pub(super) fn new(stream: Stream) -> Box<Self> {
        Box::new(Self {
            stream,
            input: Input::new(),
            output: Vec::new(),
            timer: Box::pin(tokio::time::sleep(std::time::Duration::MAX)),
        })
    }

    /// Returns whether an idle connection is still open, and the server has sent nothing that could be mistaken for the
    /// next response. This needs no system call unless the runtime has seen an event on the socket.
    pub(super) fn is_usable(&mut self) -> bool {
        // A task that has used up its budget would otherwise find nothing.
        let read = tokio::task::unconstrained(poll_fn(|context| self.input.poll_read(&mut self.stream, context)));
        pin!(read).poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    /// Sends a request, and returns its response as soon as the head has arrived. The response's body returns the
    /// connection to `endpoint`.
    pub(super) async fn send(
        mut self: Box<Self>,
        endpoint: &Arc<Endpoint>,
        head: &Parts,
        body: &mut Upload,
        waits: Waits,
    ) -> Result<Response<Download>, Failure> {
        // An HTTP/2 client may end such a request with an empty frame, and many servers refuse it with chunks.
        if !body.is_end_stream()
            && matches!(head.method, Method::GET | Method::HEAD)
            && !head.headers.contains_key(CONTENT_LENGTH)
            && !head.headers.contains_key(TRANSFER_ENCODING)
        {
            Box::pin(body.complete_if_empty()).await;
        }
        let (encoder, progress) = (Encoder::new(head, body), body.progress.clone());
        // The servers in appliances often compare header names by case.
        encoder.head(head, endpoint.pod_address().is_none(), &mut self.output);
        let mut sender = Sender::new(std::mem::take(&mut self.output), encoder, std::mem::take(body));
        let (mut outcome, mut parser, mut received) = (None, HeadParser::default(), None::<Head>);
        let Self {
            stream, input, timer, ..
        } = &mut *self;
        let exchange = poll_fn(|context| {
            if outcome.is_none()
                && let Poll::Ready(result) = sender.poll(stream, context)
            {
                outcome = Some(result?);
            }
            while received.is_none() {
                if ready!(input.poll_read(stream, context))? == 0 {
                    return Poll::Ready(Err(io::Error::from(io::ErrorKind::UnexpectedEof)));
                }
                received = parser.parse(&mut input.bytes, head.method == Method::HEAD)?;
            }
            // The new protocol begins after the whole request.
            let is_upgrade = |head: &Head| head.response.status() == StatusCode::SWITCHING_PROTOCOLS;
            let ready = received.take_if(|head| outcome.is_some() || !is_upgrade(head));
            ready.map_or(Poll::Pending, |head| Poll::Ready(Ok(head)))
        });
        let Head { response, keeps_alive } = tokio::select! {
            biased;
            result = exchange => result.or(Err(Failure::NoResponse))?,
            failure = progress.timed_out(waits, timer.as_mut()) => return Err(failure),
        };
        Ok(response.map(|decoder| match outcome {
            None => Download::during_upload(*self, decoder, sender, keeps_alive.then_some(progress)),
            Some(outcome) => {
                self.output = sender.output;
                let pool = (keeps_alive && outcome == Outcome::Sent).then(|| Arc::clone(endpoint));
                Download::new(self, decoder, pool)
            }
        }))
    }

    /// Frees the buffers that a large request or response has needed.
    fn shrink(&mut self) {
        if self.input.read_bytes > READ_BYTES_MIN {
            self.input = Input::new();
        }
        if self.output.capacity() > READ_BYTES_MIN {
            self.output = Vec::new();
        }
    }
}

impl Input {
    fn new() -> Self {
        Self {
            bytes: BytesMut::new(),
            read_bytes: READ_BYTES_MIN,
        }
    }

    fn poll_read(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        // Frames that are still on their way to the client share the buffer. Its rest serves while it is large enough.
        if self.bytes.capacity() - self.bytes.len() < self.read_bytes / 2 {
            self.bytes.reserve(self.read_bytes);
        }
        let count = ready!(pin!(stream.read_buf(&mut self.bytes)).poll(context))?;
        if count >= self.read_bytes {
            self.read_bytes = READ_BYTES_MAX.min(self.read_bytes * 4);
        }
        Poll::Ready(Ok(count))
    }
}
