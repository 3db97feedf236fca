//! Makes a gRPC call on a stream of its own, so a server may restart between any two calls.

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;

use super::frame::{self, FrameError};
use crate::Duplex;
use crate::connection::Http2;

/// The reason why a call returned no message.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The request could not be sent, or the response could not be read or is too large.
    #[error(transparent)]
    Transport(Box<dyn std::error::Error + Send + Sync>),
    /// The server responded with a status other than OK.
    #[error("rpc error: code = {code} desc = {message}")]
    Status { code: u32, message: String },
    #[error("rpc error: the response has the HTTP status {0} and no gRPC status")]
    NoStatus(StatusCode),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("the response does not consist of one complete message")]
    NotOneMessage,
    /// The server has completed a streaming call with the status OK.
    #[error("the stream has ended")]
    Ended,
}

/// The responses to a streaming call. Dropping it cancels the call.
pub struct Responses {
    head: http::response::Parts,
    body: Incoming,
    buffer: BytesMut,
}

impl Error {
    /// Returns the gRPC status code, if the server has sent one that reports an error.
    pub fn code(&self) -> Option<u32> {
        match self {
            Self::Status { code, .. } => Some(*code),
            _ => None,
        }
    }

    fn transport(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Transport(Box::new(error))
    }
}

/// Calls a method that returns one message. `method` has the form `PACKAGE.SERVICE/METHOD`.
///
/// # Errors
/// Returns an [`Error`] unless the server responds with the status OK and one message.
pub fn call<'a>(
    stream: Box<dyn Duplex>,
    authority: &'a str,
    method: &'a str,
    request: &'a [u8],
    response_bytes_max: usize,
) -> BoxFuture<'a, Result<Bytes, Error>> {
    Box::pin(async move {
        let (head, body) = send(stream, authority, method, request).await?.into_parts();
        let body = Limited::new(body, response_bytes_max).collect().await;
        let body = body.map_err(Error::Transport)?;
        check_status(&head, body.trailers())?;
        let mut buffer = BytesMut::from(body.to_bytes());
        let message = frame::take(&mut buffer)?;
        message.filter(|_| buffer.is_empty()).ok_or(Error::NotOneMessage)
    })
}

impl Responses {
    /// Calls a method that returns a stream of messages. The arguments are those of [`call`].
    ///
    /// # Errors
    /// Returns an [`Error`] if the request cannot be sent.
    pub fn open<'a>(
        stream: Box<dyn Duplex>,
        authority: &'a str,
        method: &'a str,
        request: &'a [u8],
    ) -> BoxFuture<'a, Result<Self, Error>> {
        Box::pin(async move {
            let (head, body) = send(stream, authority, method, request).await?.into_parts();
            let buffer = BytesMut::new();
            Ok(Self { head, body, buffer })
        })
    }

    /// Waits for the next message.
    ///
    /// # Errors
    /// Returns an [`Error`] when the stream ends, whether or not the call has succeeded.
    pub fn receive(&mut self) -> BoxFuture<'_, Result<Bytes, Error>> {
        Box::pin(async move {
            let trailers = loop {
                if let Some(message) = frame::take(&mut self.buffer)? {
                    return Ok(message);
                }
                let Some(part) = self.body.frame().await else {
                    break None;
                };
                match part.map_err(Error::transport)?.into_data() {
                    Ok(data) => self.buffer.extend_from_slice(&data),
                    Err(other) => break other.into_trailers().ok(),
                }
            };
            check_status(&self.head, trailers.as_ref())?;
            Err(Error::Ended)
        })
    }
}

async fn send(
    stream: Box<dyn Duplex>,
    authority: &str,
    method: &str,
    message: &[u8],
) -> Result<http::Response<Incoming>, Error> {
    let request = http::Request::post(format!("http://{authority}/{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Full::new(frame::encode(message)?))
        .map_err(Error::transport)?;
    let mut sender = Http2::default().open(stream).await.map_err(Error::transport)?;
    sender.send_request(request).await.map_err(Error::transport)
}

/// Checks that a finished call has the status OK. The status is in the trailers, or in the headers if there are none.
fn check_status(head: &http::response::Parts, trailers: Option<&HeaderMap>) -> Result<(), Error> {
    let fields = trailers.unwrap_or(&head.headers);
    let code = fields
        .get("grpc-status")
        .and_then(|code| code.to_str().ok()?.parse().ok());
    match code {
        Some(0) => Ok(()),
        Some(code) => {
            let encoded = fields.get("grpc-message").map_or(&[][..], |text| text.as_bytes());
            let message = percent_encoding::percent_decode(encoded)
                .decode_utf8_lossy()
                .into_owned();
            Err(Error::Status { code, message })
        }
        None => Err(Error::NoStatus(head.status)),
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body_util::StreamBody;
    use hyper::body::Frame;
    use hyper_util::rt::{TokioExecutor, TokioIo};

    use super::*;

    type Fields = &'static [(&'static str, &'static str)];

    const OK: Fields = &[("grpc-status", "0")];
    const METHOD: &str = "test.Service/Method";

    fn header_map(fields: Fields) -> HeaderMap {
        let parsed = fields
            .iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        parsed.collect()
    }

    /// Returns a stream to a server that expects the message `ping`, and sends this response.
    fn server(headers: Fields, data: &'static [u8], trailers: Fields) -> Box<dyn Duplex> {
        let service = hyper::service::service_fn(move |request: http::Request<Incoming>| async move {
            assert_eq!(request.uri(), "http://localhost/test.Service/Method");
            assert_eq!(request.headers()["content-type"], "application/grpc");
            assert_eq!(request.headers()["te"], "trailers");
            assert_eq!(
                request.into_body().collect().await.unwrap().to_bytes(),
                "\0\0\0\0\x04ping"
            );
            let mut frames = Vec::new();
            for chunk in data.chunks(4) {
                frames.push(Ok::<_, Infallible>(Frame::data(Bytes::from_static(chunk))));
            }
            if !trailers.is_empty() {
                frames.push(Ok(Frame::trailers(header_map(trailers))));
            }
            let mut response = http::Response::new(StreamBody::new(futures::stream::iter(frames)));
            *response.headers_mut() = header_map(headers);
            Ok::<_, Infallible>(response)
        });
        let (client, server) = tokio::io::duplex(1 << 16);
        let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(builder.serve_connection(TokioIo::new(server), service));
        Box::new(client)
    }

    async fn call_server(headers: Fields, data: &'static [u8], trailers: Fields) -> Result<Bytes, Error> {
        call(server(headers, data, trailers), "localhost", METHOD, b"ping", 16).await
    }

    #[tokio::test]
    async fn a_call_returns_its_message() {
        assert_eq!(call_server(&[], b"\0\0\0\0\x04pong", OK).await.unwrap(), "pong");
        assert_eq!(call_server(&[], b"\0\0\0\0\0", OK).await.unwrap(), "");
        assert_eq!(call_server(OK, b"\0\0\0\0\x04pong", &[]).await.unwrap(), "pong");
    }

    #[tokio::test]
    async fn an_error_status_has_its_decoded_message() {
        const FULL: Fields = &[("grpc-status", "8"), ("grpc-message", "100%25 f%C3%BCll, 5%")];
        for (headers, trailers) in [(FULL, &[][..]), (&[], FULL), (OK, FULL)] {
            let error = call_server(headers, b"", trailers).await.unwrap_err();
            assert_eq!(error.code(), Some(8));
            assert_eq!(error.to_string(), "rpc error: code = 8 desc = 100% füll, 5%");
        }
    }

    #[tokio::test]
    async fn a_response_without_a_status_is_an_error() {
        let error = call_server(&[], b"\0\0\0\0\x04pong", &[]).await.unwrap_err();
        assert!(matches!(error, Error::NoStatus(StatusCode::OK)), "{error}");
    }

    #[tokio::test]
    async fn a_response_must_be_one_plain_message_within_the_limit() {
        for data in [&b""[..], b"\0\0\0\0\x04po", b"\0\0\0\0\x01a\0\0\0\0\x01b"] {
            let error = call_server(&[], data, OK).await.unwrap_err();
            assert!(matches!(error, Error::NotOneMessage), "{error}");
        }
        let error = call_server(&[], b"\x01\0\0\0\x04pong", OK).await.unwrap_err();
        assert!(matches!(error, Error::Frame(_)), "{error}");
        let error = call_server(&[], b"\0\0\0\0\x0ctwelve bytes", OK).await.unwrap_err();
        assert_eq!(error.to_string(), "length limit exceeded");
    }

    #[tokio::test]
    async fn a_stream_yields_its_messages_and_then_its_status() {
        const UNAVAILABLE: Fields = &[("grpc-status", "14"), ("grpc-message", "stopping")];
        for (trailers, end) in [
            (OK, "the stream has ended"),
            (UNAVAILABLE, "rpc error: code = 14 desc = stopping"),
        ] {
            let stream = server(&[], b"\0\0\0\0\x01a\0\0\0\0\x02bc", trailers);
            let mut responses = Responses::open(stream, "localhost", METHOD, b"ping").await.unwrap();
            assert_eq!(responses.receive().await.unwrap(), "a");
            assert_eq!(responses.receive().await.unwrap(), "bc");
            assert_eq!(responses.receive().await.unwrap_err().to_string(), end);
        }
    }
}
