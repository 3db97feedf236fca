//! Repairs the HTTP/1 requests that nginx accepts and hyper refuses, before hyper reads them.
//!
//! Punctuation in a target or a header name is percent-encoded, and repeated spaces in the request line are removed.
//! The result is a request that the client could have sent itself, and hyper alone decides where it ends. Requests that
//! need no repair are not copied.

mod scanner;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::scanner::Scanner;

/// A client's stream, whose requests are repaired as they are read.
pub(crate) struct Repaired<S> {
    stream: S,
    scanner: Scanner,
    /// Repaired bytes that have not been read yet.
    pending: Bytes,
}

impl<S> Repaired<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            scanner: Scanner::default(),
            pending: Bytes::new(),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Repaired<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (this, start) = (self.get_mut(), buffer.filled().len());
        // A repair may remove all bytes of a read, which must not look like the end of the stream.
        while this.pending.is_empty() {
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            let Some(repaired) = this.scanner.repair(&buffer.filled()[start..]) else {
                return Poll::Ready(Ok(()));
            };
            this.pending = repaired.into();
            buffer.set_filled(start);
        }
        let count = this.pending.len().min(buffer.remaining());
        buffer.put_slice(&this.pending.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Repaired<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
