//! Starts an HTTP connection on a stream.
//!
//! A task drives each connection, and exits when the last sender and response are dropped. The connection's errors are
//! reported through them.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::body::Body;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};

use crate::Duplex;

/// The settings of an HTTP/1 connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Http1 {
    buffer_bytes_max: Option<usize>,
    lifetime: Option<Duration>,
}

/// The settings of an HTTP/2 connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Http2 {
    ping_time: Option<Duration>,
}

impl Http1 {
    /// Limits how much of a response is read ahead of the caller. hyper requires at least 8 KiB.
    #[must_use]
    pub fn buffer_bytes_max(mut self, bytes: usize) -> Self {
        self.buffer_bytes_max = Some(bytes);
        self
    }

    /// Closes the connection after this time, even if it is in use.
    #[must_use]
    pub fn lifetime(mut self, lifetime: Duration) -> Self {
        self.lifetime = Some(lifetime);
        self
    }

    /// Starts the connection. A response may upgrade it to another protocol.
    ///
    /// # Errors
    /// Returns hyper's error if the handshake fails.
    pub fn open<B>(self, stream: Box<dyn Duplex>) -> BoxFuture<'static, hyper::Result<http1::SendRequest<B>>>
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let mut builder = http1::Builder::new();
        if let Some(bytes) = self.buffer_bytes_max {
            builder.max_buf_size(bytes);
        }
        Box::pin(async move {
            let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
            drive(Box::pin(connection.with_upgrades()), self.lifetime);
            Ok(sender)
        })
    }
}

impl Http2 {
    /// Prepares the connection for long use. It sends a ping after `ping_time` without data, closes if the response
    /// takes as long again, and adapts its flow control window to the link.
    #[must_use]
    pub fn long_lived(mut self, ping_time: Duration) -> Self {
        self.ping_time = Some(ping_time);
        self
    }

    /// Starts the connection.
    ///
    /// # Errors
    /// Returns hyper's error if the handshake fails.
    pub fn open<B>(self, stream: Box<dyn Duplex>) -> BoxFuture<'static, hyper::Result<http2::SendRequest<B>>>
    where
        B: Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        if let Some(ping_time) = self.ping_time {
            builder
                .timer(TokioTimer::new())
                .adaptive_window(true)
                .keep_alive_interval(ping_time)
                .keep_alive_timeout(ping_time);
        }
        Box::pin(async move {
            let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
            drive(Box::pin(connection), None);
            Ok(sender)
        })
    }
}

fn drive(connection: BoxFuture<'static, hyper::Result<()>>, lifetime: Option<Duration>) {
    tokio::spawn(async move {
        let result = match lifetime {
            Some(lifetime) => tokio::time::timeout(lifetime, connection).await.unwrap_or(Ok(())),
            None => connection.await,
        };
        if let Err(error) = result {
            tracing::debug!(%error, "Lost an HTTP connection");
        }
    });
}

#[cfg(test)]
mod tests {
    use http_body_util::Empty;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::upgrade::read_head;

    #[tokio::test]
    async fn an_http1_connection_can_be_upgraded() {
        let (client, mut server) = tokio::io::duplex(1024);
        let mut sender = Http1::default().open(Box::new(client)).await.unwrap();
        let response = sender.send_request(http::Request::new(Empty::<Bytes>::new()));
        read_head(&mut server).await.unwrap().unwrap();
        server.write_all(b"HTTP/1.1 101 OK\r\n\r\nhello").await.unwrap();
        drop(server);
        let upgraded = hyper::upgrade::on(response.await.unwrap()).await.unwrap();
        let mut text = String::new();
        TokioIo::new(upgraded).read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "hello");
    }

    #[tokio::test]
    async fn an_http1_connection_is_closed_after_its_lifetime() {
        let (client, mut server) = tokio::io::duplex(1024);
        let settings = Http1::default().lifetime(Duration::from_millis(10));
        let sender = settings.open::<Empty<Bytes>>(Box::new(client)).await.unwrap();
        let end = tokio::time::timeout(Duration::from_secs(60), read_head(&mut server)).await;
        assert_eq!(end.unwrap().unwrap(), None);
        assert!(sender.is_closed());
    }
}
