//! A connection from which some bytes have already been read.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A connection that replays buffered bytes before it reads from the inner connection.
pub struct Rewound<T> {
    buffered: BytesMut,
    inner: T,
}

impl<T> Rewound<T> {
    /// Creates a connection that yields `buffered` before the data of `inner`.
    pub fn new(buffered: BytesMut, inner: T) -> Self {
        Self { buffered, inner }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Rewound<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.buffered.is_empty() {
            return Pin::new(&mut self.inner).poll_read(cx, buf);
        }
        let length = self.buffered.len().min(buf.remaining());
        buf.put_slice(&self.buffered[..length]);
        self.buffered.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Rewound<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;
    use crate::upgrade::read_head;

    #[tokio::test]
    async fn a_head_is_read_and_replayed() {
        let mut source: &[u8] = b"GET / HTTP/1.1\r\nhost: x\r\n\r\nbody";
        let (length, buffer) = read_head(&mut source).await.expect("reads").expect("a head");
        assert_eq!(&buffer[length..], b"body");
        let mut all = Vec::new();
        Rewound::new(buffer, &b" and more"[..])
            .read_to_end(&mut all)
            .await
            .expect("reads");
        assert_eq!(all, b"GET / HTTP/1.1\r\nhost: x\r\n\r\nbody and more");
    }
}
