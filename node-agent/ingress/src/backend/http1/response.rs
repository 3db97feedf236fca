//! Decodes the head and the body of a response (`Spec:` RFC 9112, sections 4, 6.3, 7 and 9.3). httparse reads the
//! syntax, and this module decides where the response ends.

use std::io;
use std::mem::MaybeUninit;

use bytes::{Buf as _, Bytes, BytesMut};
use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use httparse::{ParserConfig, Status};
use hyper::body::Frame;
use hyper::ext::ReasonPhrase;

use crate::headers::{self, HEADERS_MAX};

pub(super) const HEAD_BYTES_MAX: usize = 408 << 10;
/// The limit for the line that starts a chunk, and for the trailers.
const FRAMING_BYTES_MAX: usize = 16 << 10;

/// The part of a body that comes next.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Decoder {
    /// Has the number of remaining bytes, which is not zero.
    Length(u64),
    UntilClose,
    ChunkSize,
    /// Has the number of remaining bytes, which is not zero.
    Chunk(u64),
    ChunkEnd,
    Trailers,
    Complete,
}

pub(super) struct Head {
    pub(super) response: Response<Decoder>,
    /// Whether the connection may carry another request after this response.
    pub(super) keeps_alive: bool,
}

/// Finds the final head of a response in input that arrives in pieces.
#[derive(Default)]
pub(super) struct HeadParser {
    /// The bytes that are known to be an incomplete head. A server that sends its head byte by byte must not cause
    /// it to be parsed each time.
    checked_bytes: usize,
}

impl HeadParser {
    /// Consumes the head and any informational responses before it. Returns `None` if more input is needed.
    pub(super) fn parse(&mut self, input: &mut BytesMut, is_for_head_request: bool) -> io::Result<Option<Head>> {
        loop {
            let new = &input[self.checked_bytes.saturating_sub(2)..];
            let is_empty_line_after = |at: usize| matches!(new[at + 1..], [b'\n', ..] | [b'\r', b'\n', ..]);
            let may_be_complete = self.checked_bytes == 0 || memchr::memchr_iter(b'\n', new).any(is_empty_line_after);
            let parsed = if may_be_complete { parse_head(input)? } else { None };
            let Some((length, response)) = parsed else {
                // httparse skips empty lines before a head, and each of them would look like its end.
                while let Some(rest) = input.strip_prefix(b"\r\n").or(input.strip_prefix(b"\n")) {
                    input.advance(input.len() - rest.len());
                }
                self.checked_bytes = input.len();
                return within(input, HEAD_BYTES_MAX);
            };
            input.advance(length);
            self.checked_bytes = 0;
            if !response.status().is_informational() || response.status() == StatusCode::SWITCHING_PROTOCOLS {
                return frame(response, is_for_head_request).map(Some);
            }
        }
    }
}

/// Returns the length of the head, and a response whose body says whether the version is HTTP/1.1.
fn parse_head(input: &[u8]) -> io::Result<Option<(usize, Response<bool>)>> {
    let mut fields = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let mut parsed = httparse::Response::new(&mut []);
    let status = ParserConfig::default()
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .ignore_invalid_headers_in_responses(true)
        .parse_response_with_uninit_headers(&mut parsed, input, &mut fields);
    let Status::Complete(length) = status.map_err(io::Error::other)? else {
        return Ok(None);
    };
    let mut response = Response::new(parsed.version == Some(1));
    *response.status_mut() = StatusCode::from_u16(parsed.code.unwrap_or_default()).map_err(io::Error::other)?;
    *response.headers_mut() = header_map(&input[..length], parsed.headers)?;
    if parsed.reason != response.status().canonical_reason()
        && let Ok(reason) = ReasonPhrase::try_from(parsed.reason.unwrap_or_default().as_bytes())
    {
        response.extensions_mut().insert(reason);
    }
    Ok(Some((length, response)))
}

/// Copies the fields, which must be slices of `section`, with one allocation for all values.
fn header_map(section: &[u8], fields: &[httparse::Header<'_>]) -> io::Result<HeaderMap> {
    let (copy, mut map) = (Bytes::copy_from_slice(section), HeaderMap::with_capacity(fields.len()));
    for field in fields {
        let start = field.value.as_ptr().addr().wrapping_sub(section.as_ptr().addr());
        let value = match field.value {
            [] => HeaderValue::from_static(""),
            value => {
                HeaderValue::from_maybe_shared(copy.slice(start..start + value.len())).or_else(|_| unfold(value))?
            }
        };
        let name = HeaderName::from_bytes(field.name.as_bytes()).map_err(io::Error::other)?;
        map.append(name, value);
    }
    Ok(map)
}

/// Joins the lines of a value (`Spec:` RFC 9112, 5.2).
fn unfold(value: &[u8]) -> io::Result<HeaderValue> {
    let lines = Vec::from_iter(value.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii));
    HeaderValue::from_bytes(&lines.join(&b' ')).map_err(io::Error::other)
}

/// Decides how the body of a response ends, and whether its connection stays usable.
fn frame(response: Response<bool>, is_for_head_request: bool) -> io::Result<Head> {
    let (fields, is_http11) = (response.headers(), *response.body());
    let has_option = |name: &[u8]| headers::list(fields, &CONNECTION).any(|option| option.eq_ignore_ascii_case(name));
    let mut keeps_alive = !has_option(b"close") && (is_http11 || has_option(b"keep-alive"));
    let status = response.status().as_u16();
    let decoder = if is_for_head_request || matches!(status, 101 | 204 | 304) {
        Decoder::Complete
    } else if let Some(last) = headers::list(fields, &TRANSFER_ENCODING).last() {
        if !is_http11 {
            return Err(invalid("an HTTP/1.0 response has a transfer encoding"));
        }
        // The server may disagree with the proxy about the end of a response that has both.
        keeps_alive &= !fields.contains_key(CONTENT_LENGTH);
        if last.eq_ignore_ascii_case(b"chunked") {
            Decoder::ChunkSize
        } else {
            Decoder::UntilClose
        }
    } else {
        match headers::content_length(fields) {
            Some(0) => Decoder::Complete,
            Some(length) => Decoder::Length(length),
            None if fields.contains_key(CONTENT_LENGTH) => return Err(invalid("the response's length is invalid")),
            None => Decoder::UntilClose,
        }
    };
    Ok(Head {
        keeps_alive: keeps_alive && status != 101 && decoder != Decoder::UntilClose,
        response: response.map(|_| decoder),
    })
}

impl Decoder {
    /// Consumes the next frame. Returns `None` if the body is complete or more input is needed.
    pub(super) fn next(&mut self, input: &mut BytesMut) -> io::Result<Option<Frame<Bytes>>> {
        while !input.is_empty() {
            match *self {
                Self::Complete => break,
                Self::UntilClose => return Ok(Some(Frame::data(input.split().freeze()))),
                Self::Length(remaining) | Self::Chunk(remaining) => {
                    let count = usize::try_from(remaining).map_or(input.len(), |count| count.min(input.len()));
                    *self = match (*self, remaining - count as u64) {
                        (Self::Length(_), 0) => Self::Complete,
                        (Self::Length(_), remaining) => Self::Length(remaining),
                        (_, 0) => Self::ChunkEnd,
                        (_, remaining) => Self::Chunk(remaining),
                    };
                    return Ok(Some(Frame::data(input.split_to(count).freeze())));
                }
                Self::ChunkSize => {
                    // httparse would read a line without digits as the last chunk.
                    let parsed = httparse::parse_chunk_size(input).ok();
                    let parsed = parsed.filter(|_| input[0].is_ascii_hexdigit());
                    let Status::Complete((length, size)) = parsed.ok_or_else(|| invalid("a chunk has no size"))? else {
                        return within(input, FRAMING_BYTES_MAX);
                    };
                    if input[..length - 1].contains(&b'\n') {
                        return Err(invalid("a chunk's extension contains a line feed"));
                    }
                    input.advance(length);
                    *self = if size == 0 { Self::Trailers } else { Self::Chunk(size) };
                }
                Self::ChunkEnd | Self::Trailers if input.starts_with(b"\r\n") => {
                    input.advance(2);
                    let is_last = *self == Self::Trailers;
                    *self = if is_last { Self::Complete } else { Self::ChunkSize };
                }
                Self::ChunkEnd if input[..] == *b"\r" => break,
                Self::ChunkEnd => return Err(invalid("a chunk is longer than its size")),
                Self::Trailers => return self.trailers(input),
            }
        }
        Ok(None)
    }

    fn trailers(&mut self, input: &mut BytesMut) -> io::Result<Option<Frame<Bytes>>> {
        let mut fields = vec![httparse::EMPTY_HEADER; HEADERS_MAX];
        let parsed = httparse::parse_headers(input, &mut fields).map_err(io::Error::other)?;
        let Status::Complete((length, fields)) = parsed else {
            return within(input, FRAMING_BYTES_MAX);
        };
        let trailers = header_map(&input[..length], fields)?;
        input.advance(length);
        *self = Self::Complete;
        Ok(Some(Frame::trailers(trailers)))
    }

    /// Records that the server has closed the connection.
    ///
    /// # Errors
    /// Fails if the body is incomplete.
    pub(super) fn close(&mut self) -> io::Result<()> {
        if !matches!(self, Self::UntilClose | Self::Complete) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        *self = Self::Complete;
        Ok(())
    }
}

/// Returns `None`, which requests more input, or an error if the incomplete input has reached its limit.
fn within<T>(input: &[u8], bytes_max: usize) -> io::Result<Option<T>> {
    if input.len() >= bytes_max {
        return Err(invalid("the response's head, trailers or chunk size are too long"));
    }
    Ok(None)
}

fn invalid(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
