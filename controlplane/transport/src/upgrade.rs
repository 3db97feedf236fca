//! The HTTP/1.1 requests after which a stream no longer carries HTTP: `CONNECT`, and `GET` with `Upgrade`.
//!
//! The stream is only borrowed, so the caller keeps its concrete type and needs no task for the connection.
//!
//! `Spec:` RFC 9110, sections 7.8 and 9.3.6, and RFC 9112, sections 2.2 and 4.

use std::io;

use bytes::BytesMut;
use futures::future::BoxFuture;
use http::StatusCode;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};

use crate::Duplex;

/// The maximum size of an HTTP head.
pub const HEAD_BYTES_MAX: usize = 64 * 1024;

/// The server's response.
#[derive(Debug)]
#[non_exhaustive]
pub struct Response {
    /// Whether the stream now carries the tunnel or the new protocol.
    pub is_accepted: bool,
    pub status: StatusCode,
    /// The status code and the server's reason phrase, such as `407 Proxy Authentication Required`.
    pub status_text: String,
    /// The bytes that were read after the head. If the request was accepted they belong to the new protocol, and
    /// [`Rewound`](crate::Rewound) puts them back. Otherwise they are the start of the body.
    pub rest: BytesMut,
}

/// Asks a proxy for a tunnel to a host. `authorization` is the value of `Proxy-Authorization`.
///
/// # Errors
/// Returns an error if the stream fails or ends, or if the response is not HTTP. A refusal is not an error.
pub fn connect<'a>(
    stream: &'a mut dyn Duplex,
    host: &str,
    port: u16,
    authorization: Option<&str>,
) -> BoxFuture<'a, io::Result<Response>> {
    let target = crate::authority(host, port);
    let authorization = authorization.map(|value| format!("Proxy-Authorization: {value}\r\n"));
    let authorization = authorization.unwrap_or_default();
    let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{authorization}\r\n");
    Box::pin(exchange(stream, request, |status| status.is_success()))
}

/// Asks a server to switch the stream to `protocol`.
///
/// # Errors
/// Returns the same errors as [`connect`].
pub fn switch_protocol<'a>(
    stream: &'a mut dyn Duplex,
    host: &str,
    path: &str,
    protocol: &str,
) -> BoxFuture<'a, io::Result<Response>> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: upgrade\r\nUpgrade: {protocol}\r\n\r\n");
    Box::pin(exchange(stream, request, |status| {
        status == StatusCode::SWITCHING_PROTOCOLS
    }))
}

/// Reads until an HTTP head is complete, and returns the length of the head and all bytes read. Returns `None` if the
/// peer closes the connection without sending anything.
///
/// # Errors
/// Returns an error if reading fails or the head is too long or truncated.
pub async fn read_head<T: AsyncRead + Unpin>(io: &mut T) -> io::Result<Option<(usize, BytesMut)>> {
    let mut buffer = BytesMut::with_capacity(4096);
    loop {
        if let Some(length) = head_length(&buffer) {
            return Ok(Some((length, buffer)));
        }
        if buffer.len() >= HEAD_BYTES_MAX {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the HTTP response head is too long",
            ));
        }
        if io.read_buf(&mut buffer).await? == 0 {
            return if buffer.is_empty() {
                Ok(None)
            } else {
                Err(io::ErrorKind::UnexpectedEof.into())
            };
        }
    }
}

async fn exchange(
    mut stream: &mut dyn Duplex,
    request: String,
    accepts: fn(StatusCode) -> bool,
) -> io::Result<Response> {
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let (length, mut head) = read_head(&mut stream).await?.ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the connection was closed without a response",
        )
    })?;
    let rest = head.split_off(length);
    let (status, status_text) = parse_status_line(&head)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the response is not HTTP"))?;
    Ok(Response {
        is_accepted: accepts(status),
        status,
        status_text,
        rest,
    })
}

/// Returns the length up to and including the first empty line. A line may end without a carriage return.
fn head_length(bytes: &[u8]) -> Option<usize> {
    memchr::memchr_iter(b'\n', bytes).find_map(|at| match bytes[at..] {
        [_, b'\n', ..] => Some(at + 2),
        [_, b'\r', b'\n', ..] => Some(at + 3),
        _ => None,
    })
}

fn parse_status_line(head: &[u8]) -> Option<(StatusCode, String)> {
    let head = String::from_utf8_lossy(head);
    let (_version, text) = head.lines().next()?.strip_prefix("HTTP/")?.split_once(' ')?;
    Some((text.split(' ').next()?.parse().ok()?, text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a stream that yields `response` and records what is written to it.
    fn server(response: &[u8]) -> tokio::io::Join<&[u8], Vec<u8>> {
        tokio::io::join(response, Vec::new())
    }

    async fn connect_to(response: &[u8]) -> io::Result<Response> {
        connect(&mut server(response), "web", 80, None).await
    }

    #[tokio::test]
    async fn connect_names_its_target_and_keeps_the_first_bytes_of_the_tunnel() {
        let mut stream = server(b"HTTP/1.1 200 OK\r\nVia: proxy\r\n\r\nSSH-2.0\n\n");
        let response = connect(&mut stream, "fd00::1", 22, Some("Basic eA==")).await.unwrap();
        assert!(response.is_accepted);
        assert_eq!(response.rest, "SSH-2.0\n\n");
        assert_eq!(
            stream.writer(),
            b"CONNECT [fd00::1]:22 HTTP/1.1\r\nHost: [fd00::1]:22\r\nProxy-Authorization: Basic eA==\r\n\r\n"
        );
    }

    #[tokio::test]
    async fn any_successful_status_opens_a_tunnel() {
        for head in [
            "HTTP/1.1 204 No Content\r\n\r\n",
            "HTTP/1.0 200 OK\n\n",
            "HTTP/1.1 200\r\n\r\n",
        ] {
            let response = connect_to(head.as_bytes()).await.unwrap();
            assert!(response.is_accepted && response.rest.is_empty(), "{head:?}");
        }
    }

    #[tokio::test]
    async fn a_refusal_has_its_reason_and_body() {
        let response = connect_to(b"HTTP/1.1 502 Bad Gateway\r\n\r\nno route").await.unwrap();
        assert!(!response.is_accepted);
        assert_eq!(response.status, 502);
        assert_eq!(response.status_text, "502 Bad Gateway");
        assert_eq!(response.rest, "no route");
    }

    #[tokio::test]
    async fn an_invalid_response_is_an_error() {
        let endless = "x".repeat(HEAD_BYTES_MAX);
        for (response, expected) in [
            ("", "the connection was closed without a response"),
            ("HTTP/1.1 200 OK\r\n", "unexpected end of file"),
            ("SMTP 200 OK\r\n\r\n", "the response is not HTTP"),
            ("HTTP/1.1 2 OK\r\n\r\n", "the response is not HTTP"),
            (endless.as_str(), "the HTTP response head is too long"),
        ] {
            assert_eq!(connect_to(response.as_bytes()).await.unwrap_err().to_string(), expected);
        }
    }

    #[tokio::test]
    async fn only_status_101_switches_the_protocol() {
        for (head, expected) in [("HTTP/1.1 101 OK\r\n\r\n", true), ("HTTP/1.1 200 OK\r\n\r\n", false)] {
            let mut stream = server(head.as_bytes());
            let response = switch_protocol(&mut stream, "node", "/ping", "echo").await.unwrap();
            assert_eq!(response.is_accepted, expected);
            assert_eq!(
                stream.writer(),
                b"GET /ping HTTP/1.1\r\nHost: node\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n"
            );
        }
    }
}
