//! The body of a response. It owns the connection, and returns it to the pool if the response was read to its end.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadHalf};
use tokio_util::task::AbortOnDropHandle;

use super::response::Decoder;
use super::sender::{Outcome, Sender};
use super::{Connection, Input};
use crate::backend::endpoint::{Endpoint, Stream};
use crate::backend::upload::Progress;

/// How often an upload that outlasts its response is checked for having stalled.
const UPLOAD_CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Download {
    decoder: Decoder,
    source: Source,
}

enum Source {
    /// Has the endpoint if the connection may be used again.
    Whole(Box<Connection>, Option<Arc<Endpoint>>),
    Duplex(Box<Duplex>),
    Taken,
}

/// A connection whose server has responded before the end of the request. Another task sends the rest, because a
/// client may read nothing until it has sent everything. The connection is not used again.
struct Duplex {
    reader: ReadHalf<Stream>,
    input: Input,
    upload: Option<AbortOnDropHandle<io::Result<Outcome>>>,
    /// Present if the server continues to read after its response.
    progress: Option<Progress>,
}

impl Download {
    pub(super) fn new(connection: Box<Connection>, decoder: Decoder, pool: Option<Arc<Endpoint>>) -> Self {
        let source = Source::Whole(connection, pool);
        Self { decoder, source }
    }

    pub(super) fn during_upload(
        connection: Connection,
        decoder: Decoder,
        mut sender: Sender,
        progress: Option<Progress>,
    ) -> Self {
        let (reader, mut writer) = tokio::io::split(connection.stream);
        let upload = tokio::spawn(poll_fn(move |context| sender.poll(&mut writer, context)));
        let source = Source::Duplex(Box::new(Duplex {
            reader,
            input: connection.input,
            upload: Some(AbortOnDropHandle::new(upload)),
            progress,
        }));
        Self { decoder, source }
    }

    /// Takes the connection after a response with status 101.
    pub(crate) fn take_upgraded(&mut self) -> Option<impl AsyncRead + AsyncWrite + Send + use<>> {
        let Source::Whole(connection, _) = std::mem::replace(&mut self.source, Source::Taken) else {
            return None;
        };
        let early = io::Cursor::new(connection.input.bytes.to_vec());
        let (reader, writer) = tokio::io::split(connection.stream);
        Some(tokio::io::join(early.chain(reader), writer))
    }
}

fn poll_frame(
    decoder: &mut Decoder,
    input: &mut Input,
    stream: &mut (impl AsyncRead + Unpin),
    context: &mut Context<'_>,
) -> Poll<Option<io::Result<Frame<Bytes>>>> {
    loop {
        let frame = decoder.next(&mut input.bytes)?;
        if frame.is_some() || *decoder == Decoder::Complete {
            return Poll::Ready(frame.map(Ok));
        }
        if ready!(input.poll_read(stream, context))? == 0 {
            decoder.close()?;
        }
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Self { decoder, source } = self.get_mut();
        let polled = match source {
            Source::Whole(connection, _) => poll_frame(decoder, &mut connection.input, &mut connection.stream, context),
            Source::Duplex(duplex) => {
                // The server would wait forever for the rest of a request that has failed.
                if let Some(Poll::Ready(result)) = duplex.upload.as_mut().map(|task| Pin::new(task).poll(context)) {
                    duplex.upload = None;
                    result.map_err(io::Error::other)??;
                }
                poll_frame(decoder, &mut duplex.input, &mut duplex.reader, context)
            }
            Source::Taken => Poll::Ready(None),
        };
        if matches!(polled, Poll::Ready(Some(Err(_)))) {
            *source = Source::Taken;
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.decoder == Decoder::Complete
    }

    fn size_hint(&self) -> SizeHint {
        match self.decoder {
            Decoder::Length(remaining) => SizeHint::with_exact(remaining),
            Decoder::Complete => SizeHint::with_exact(0),
            _ => SizeHint::new(),
        }
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        match std::mem::replace(&mut self.source, Source::Taken) {
            Source::Whole(mut connection, Some(endpoint)) => {
                // The body of an authentication server's response is not read, but has usually arrived.
                let input = &mut connection.input.bytes;
                while let Ok(Some(_)) = self.decoder.next(input) {}
                if self.decoder == Decoder::Complete && input.is_empty() {
                    connection.shrink();
                    endpoint.release(connection);
                }
            }
            Source::Duplex(duplex) if self.decoder == Decoder::Complete => {
                if let Some((mut upload, progress)) = duplex.upload.zip(duplex.progress)
                    && let Ok(runtime) = tokio::runtime::Handle::try_current()
                {
                    runtime.spawn(async move {
                        while tokio::time::timeout(UPLOAD_CHECK_INTERVAL, &mut upload).await.is_err()
                            && progress.is_under_way()
                        {}
                    });
                }
            }
            _ => {}
        }
    }
}
