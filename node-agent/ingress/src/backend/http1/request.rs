//! Encodes the head and the body of a request (`Spec:` RFC 9112, sections 3, 6 and 7).

use std::collections::HashSet;
use std::io::{self, Write as _};

use http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HOST, MAX_FORWARDS,
    SET_COOKIE, TE, TRAILER, TRANSFER_ENCODING,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue};
use hyper::body::Body;

use crate::headers;

/// The fields that a server must not take from a trailer section (`Spec:` RFC 9110, 6.5.1).
static HEAD_ONLY: [HeaderName; 12] = [
    AUTHORIZATION,
    CACHE_CONTROL,
    CONTENT_ENCODING,
    CONTENT_LENGTH,
    CONTENT_RANGE,
    CONTENT_TYPE,
    HOST,
    MAX_FORWARDS,
    SET_COOKIE,
    TE,
    TRAILER,
    TRANSFER_ENCODING,
];

/// The framing of a request's body. It alone decides which framing headers are sent, so the head always agrees with
/// the body.
#[derive(Debug, PartialEq)]
pub(super) enum Encoder {
    /// Neither a body nor a length is sent.
    None,
    /// Has the number of bytes that are still to be sent.
    Length(u64),
    /// Has the trailers that the head has announced.
    Chunked(HashSet<HeaderName>),
}

impl Encoder {
    pub(super) fn new(head: &Parts, body: &impl Body) -> Self {
        if body.is_end_stream() {
            let has_length = head.headers.contains_key(CONTENT_LENGTH);
            return if has_length { Self::Length(0) } else { Self::None };
        }
        if !head.headers.contains_key(TRANSFER_ENCODING)
            && let Some(length) = headers::content_length(&head.headers).or(body.size_hint().exact())
        {
            return Self::Length(length);
        }
        let names = headers::list(&head.headers, &TRAILER).filter_map(|name| HeaderName::from_bytes(name).ok());
        Self::Chunked(names.filter(|name| !HEAD_ONLY.contains(name)).collect())
    }

    pub(super) fn is_complete(&self) -> bool {
        matches!(self, Self::None | Self::Length(0))
    }

    pub(super) fn head(&self, head: &Parts, has_title_case: bool, output: &mut Vec<u8>) {
        output.extend_from_slice(head.method.as_str().as_bytes());
        output.push(b' ');
        output.extend_from_slice(head.uri.path().as_bytes());
        if let Some(query) = head.uri.query() {
            output.push(b'?');
            output.extend_from_slice(query.as_bytes());
        }
        output.extend_from_slice(b" HTTP/1.1\r\n");
        for (name, value) in &head.headers {
            if name != CONTENT_LENGTH && name != TRANSFER_ENCODING {
                field(name, value, has_title_case, output);
            }
        }
        match self {
            Self::None => {}
            Self::Length(length) => field(&CONTENT_LENGTH, &(*length).into(), has_title_case, output),
            Self::Chunked(_) => {
                let chunked = HeaderValue::from_static("chunked");
                field(&TRANSFER_ENCODING, &chunked, has_title_case, output);
            }
        }
        output.extend_from_slice(b"\r\n");
    }

    /// # Errors
    /// Fails if the body is longer than the head has announced.
    pub(super) fn data(&mut self, data: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
        match self {
            // An empty chunk would end the body.
            _ if data.is_empty() => {}
            Self::None => return Err(wrong_length()),
            Self::Length(remaining) => {
                *remaining = remaining.checked_sub(data.len() as u64).ok_or_else(wrong_length)?;
                output.extend_from_slice(data);
            }
            Self::Chunked(_) => {
                write!(output, "{:X}\r\n", data.len())?;
                output.extend_from_slice(data);
                output.extend_from_slice(b"\r\n");
            }
        }
        Ok(())
    }

    /// # Errors
    /// Fails if the body is shorter than the head has announced.
    pub(super) fn end(&mut self, trailers: Option<&HeaderMap>, output: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Self::None | Self::Length(0) => {}
            Self::Length(_) => return Err(wrong_length()),
            Self::Chunked(announced) => {
                output.extend_from_slice(b"0\r\n");
                let trailers = trailers.into_iter().flatten();
                for (name, value) in trailers.filter(|(name, _)| announced.contains(*name)) {
                    field(name, value, false, output);
                }
                output.extend_from_slice(b"\r\n");
            }
        }
        *self = Self::None;
        Ok(())
    }
}

fn field(name: &HeaderName, value: &HeaderValue, has_title_case: bool, output: &mut Vec<u8>) {
    let start = output.len();
    output.extend_from_slice(name.as_str().as_bytes());
    if has_title_case {
        let words = output[start..].split_mut(|byte| *byte == b'-');
        words.filter_map(<[u8]>::first_mut).for_each(u8::make_ascii_uppercase);
    }
    output.extend_from_slice(b": ");
    output.extend_from_slice(value.as_bytes());
    output.extend_from_slice(b"\r\n");
}

fn wrong_length() -> io::Error {
    io::Error::other("the request's body does not have the announced length")
}
