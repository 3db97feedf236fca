//! Encodes and decodes SPDY/3.1 frames, as used by kubectl up to 1.30 and by the port-forward tunnel. This module does
//! no I/O.
//!
//! `Spec:` SPDY Protocol Draft 3.1, sections 2.2 and 2.6. As in the Go library, flow control windows are parsed but not
//! enforced.

use std::io;

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};

/// The zlib dictionary with which both sides compress headers (section 2.6.10.1).
const DICTIONARY: &[u8] = include_bytes!("spdy_dictionary.bin");
/// The maximum size of a header block. In practice, blocks from both sides are a few hundred bytes.
const HEADERS_MAX: usize = 64 * 1024;
/// The maximum size of a control frame.
const CONTROL_MAX: usize = 64 * 1024;
/// The largest data frame that is buffered whole. A frame may have up to 16 MiB, and larger ones than this are returned
/// in parts as they arrive.
const BUFFERED_DATA_MAX: usize = 64 * 1024;
/// The flag that marks the sender's last frame on a stream.
pub const FLAG_FIN: u8 = 1;

/// Header names (in lower case) and values.
pub type Headers = Vec<(String, String)>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// Opens a stream.
    SynStream {
        /// The stream ID, which is odd for streams that the client opens.
        id: u32,
        /// Whether the sender will send no data on the stream.
        fin: bool,
        /// The headers that describe the stream.
        headers: Headers,
    },
    /// Accepts a stream.
    SynReply {
        /// The stream ID.
        id: u32,
        /// Whether the sender will send no data on the stream.
        fin: bool,
        /// The reply's headers, which are usually empty.
        headers: Headers,
    },
    /// Aborts a stream.
    RstStream {
        /// The stream ID.
        id: u32,
        /// The status code. 5 is `CANCEL`.
        status: u32,
    },
    /// Connection settings, which are ignored.
    Settings,
    /// A ping, which the receiver echoes.
    Ping {
        /// The ping ID, which is odd for pings from the client.
        id: u32,
    },
    /// Announces that the sender accepts no new streams.
    GoAway {
        /// The ID of the last accepted stream.
        last: u32,
    },
    /// Additional headers for a stream.
    Headers {
        /// The stream ID.
        id: u32,
        /// Whether this is the sender's last frame on the stream.
        fin: bool,
        headers: Headers,
    },
    /// A flow control update, which is ignored.
    WindowUpdate {
        /// The stream ID.
        id: u32,
        /// The number of additional bytes that may be sent.
        delta: u32,
    },
    /// Bytes of a stream.
    Data {
        /// The stream ID.
        id: u32,
        /// Whether this is the sender's last frame on the stream.
        fin: bool,
        data: Vec<u8>,
    },
}

/// Turns bytes into frames.
pub struct Decoder {
    buffer: Vec<u8>,
    /// The data frame that is being returned in parts: its stream ID, its FIN flag, and the number of bytes still
    /// missing.
    partial_frame: Option<(u32, bool, usize)>,
    inflate: Decompress,
}

/// Turns frames into bytes.
pub struct Encoder {
    deflate: Compress,
}

impl Default for Decoder {
    fn default() -> Self {
        Self {
            buffer: Vec::new(),
            partial_frame: None,
            inflate: Decompress::new(true),
        }
    }
}

impl Default for Encoder {
    fn default() -> Self {
        let mut deflate = Compress::new(Compression::best(), true);
        // The first call always succeeds: the stream is fresh.
        let _ = deflate.set_dictionary(DICTIONARY);
        Self { deflate }
    }
}

fn protocol_error(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_owned())
}

fn u32_at(bytes: &[u8], at: usize) -> io::Result<u32> {
    let part: [u8; 4] = bytes
        .get(at..at + 4)
        .and_then(|b| b.try_into().ok())
        .ok_or_else(|| protocol_error("a frame is too short"))?;
    Ok(u32::from_be_bytes(part))
}

const ID_MASK: u32 = 0x7fff_ffff;

impl Decoder {
    /// Appends received bytes to the buffer.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next complete frame, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// Returns an error if the bytes are not valid SPDY/3.1. The connection is unusable then.
    pub fn next_frame(&mut self) -> io::Result<Option<Frame>> {
        loop {
            if let Some((id, fin, missing)) = self.partial_frame {
                let count = missing.min(self.buffer.len());
                if count == 0 {
                    return Ok(None);
                }
                self.partial_frame = (count < missing).then_some((id, fin, missing - count));
                let data = self.buffer.drain(..count).collect();
                return Ok(Some(Frame::Data {
                    id,
                    fin: fin && self.partial_frame.is_none(),
                    data,
                }));
            }
            if self.buffer.len() < 8 {
                return Ok(None);
            }
            let (first, second) = (u32_at(&self.buffer, 0)?, u32_at(&self.buffer, 4)?);
            let flags = self.buffer[4];
            let length =
                usize::try_from(second & 0x00ff_ffff).map_err(|_cause| protocol_error("a frame is too long"))?;
            let control = first & 0x8000_0000 != 0;
            if control && length > CONTROL_MAX {
                return Err(protocol_error("a control frame is too long"));
            }
            if !control && length > BUFFERED_DATA_MAX {
                self.buffer.drain(..8);
                self.partial_frame = Some((first & ID_MASK, flags & FLAG_FIN != 0, length));
                continue;
            }
            if self.buffer.len() < 8 + length {
                return Ok(None);
            }
            let payload: Vec<u8> = self.buffer[8..8 + length].to_vec();
            self.buffer.drain(..8 + length);
            let fin = flags & FLAG_FIN != 0;
            if !control {
                return Ok(Some(Frame::Data {
                    id: first & ID_MASK,
                    fin,
                    data: payload,
                }));
            }
            if (first >> 16) & 0x7fff != 3 {
                return Err(protocol_error("not SPDY version 3"));
            }
            let id = || u32_at(&payload, 0).map(|id| id & ID_MASK);
            let frame = match first & 0xffff {
                1 => Frame::SynStream {
                    id: id()?,
                    fin,
                    headers: self.headers(
                        payload
                            .get(10..)
                            .ok_or_else(|| protocol_error("SYN_STREAM is too short"))?,
                    )?,
                },
                2 => Frame::SynReply {
                    id: id()?,
                    fin,
                    headers: self.headers(payload.get(4..).unwrap_or_default())?,
                },
                3 => Frame::RstStream {
                    id: id()?,
                    status: u32_at(&payload, 4)?,
                },
                4 => Frame::Settings,
                6 => Frame::Ping {
                    id: u32_at(&payload, 0)?,
                },
                7 => Frame::GoAway { last: id()? },
                8 => Frame::Headers {
                    id: id()?,
                    fin,
                    headers: self.headers(payload.get(4..).unwrap_or_default())?,
                },
                9 => Frame::WindowUpdate {
                    id: id()?,
                    delta: u32_at(&payload, 4)? & ID_MASK,
                },
                // Unknown control frames are skipped, as the specification requires.
                _ => continue,
            };
            return Ok(Some(frame));
        }
    }

    fn headers(&mut self, block: &[u8]) -> io::Result<Headers> {
        let plain = self.decompress(block)?;
        let text = |at: &mut usize| -> io::Result<String> {
            let length =
                usize::try_from(u32_at(&plain, *at)?).map_err(|_cause| protocol_error("a header is too long"))?;
            let bytes = plain
                .get(*at + 4..(*at + 4).saturating_add(length))
                .ok_or_else(|| protocol_error("a header is cut off"))?;
            *at += 4 + length;
            Ok(String::from_utf8_lossy(bytes).into_owned())
        };
        let count = u32_at(&plain, 0)?;
        let mut at = 4;
        let mut headers = Headers::new();
        for _ in 0..count {
            let name = text(&mut at)?;
            headers.push((name, text(&mut at)?));
        }
        Ok(headers)
    }

    fn decompress(&mut self, block: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = vec![0; HEADERS_MAX];
        let (start_in, start_out) = (self.inflate.total_in(), self.inflate.total_out());
        let bytes_since = |now: u64, then: u64| usize::try_from(now - then).unwrap_or(usize::MAX);
        loop {
            let (read, written) = (
                bytes_since(self.inflate.total_in(), start_in),
                bytes_since(self.inflate.total_out(), start_out),
            );
            if read >= block.len() || written >= out.len() {
                break;
            }
            match self
                .inflate
                .decompress(&block[read..], &mut out[written..], FlushDecompress::Sync)
            {
                Ok(Status::Ok | Status::StreamEnd) => {
                    let progress = (
                        bytes_since(self.inflate.total_in(), start_in),
                        bytes_since(self.inflate.total_out(), start_out),
                    );
                    if progress == (read, written) {
                        break;
                    }
                }
                Ok(Status::BufError) => break,
                Err(error) if error.needs_dictionary().is_some() => {
                    self.inflate
                        .set_dictionary(DICTIONARY)
                        .map_err(|_cause| protocol_error("headers use another dictionary"))?;
                }
                Err(_) => return Err(protocol_error("headers are not compressed as SPDY/3 requires")),
            }
        }
        let (read, written) = (
            bytes_since(self.inflate.total_in(), start_in),
            bytes_since(self.inflate.total_out(), start_out),
        );
        if read < block.len() && written >= out.len() {
            return Err(protocol_error("headers are too long"));
        }
        out.truncate(written);
        Ok(out)
    }
}

impl Encoder {
    /// Encodes a frame.
    ///
    /// # Errors
    /// Returns an error if the payload is too large for one frame.
    pub fn encode(&mut self, frame: &Frame) -> io::Result<Vec<u8>> {
        let fin = |fin: &bool| if *fin { FLAG_FIN } else { 0 };
        match frame {
            Frame::Data { id, fin: last, data } => assemble(id & ID_MASK, fin(last), data),
            Frame::SynStream { id, fin: last, headers } => {
                let mut payload = (id & ID_MASK).to_be_bytes().to_vec();
                payload.extend([0; 6]);
                payload.extend(self.headers(headers)?);
                control(1, fin(last), &payload)
            }
            Frame::SynReply { id, fin: last, headers } => {
                let mut payload = (id & ID_MASK).to_be_bytes().to_vec();
                payload.extend(self.headers(headers)?);
                control(2, fin(last), &payload)
            }
            Frame::RstStream { id, status } => control(3, 0, &[id.to_be_bytes(), status.to_be_bytes()].concat()),
            Frame::Settings => control(4, 0, &[0; 4]),
            Frame::Ping { id } => control(6, 0, &id.to_be_bytes()),
            Frame::GoAway { last } => control(7, 0, &[last.to_be_bytes(), [0; 4]].concat()),
            Frame::Headers { id, fin: last, headers } => {
                let mut payload = (id & ID_MASK).to_be_bytes().to_vec();
                payload.extend(self.headers(headers)?);
                control(8, fin(last), &payload)
            }
            Frame::WindowUpdate { id, delta } => control(9, 0, &[id.to_be_bytes(), delta.to_be_bytes()].concat()),
        }
    }

    fn headers(&mut self, headers: &Headers) -> io::Result<Vec<u8>> {
        let length = |text: &str| {
            u32::try_from(text.len())
                .map(u32::to_be_bytes)
                .map_err(|_cause| protocol_error("a header is too long"))
        };
        let count = u32::try_from(headers.len()).map_err(|_cause| protocol_error("too many headers"))?;
        let mut plain = count.to_be_bytes().to_vec();
        for (name, value) in headers {
            for text in [name, value] {
                plain.extend(length(text)?);
                plain.extend_from_slice(text.as_bytes());
            }
        }
        let mut out = Vec::with_capacity(plain.len() + 128);
        let start = self.deflate.total_in();
        loop {
            let read = usize::try_from(self.deflate.total_in() - start).unwrap_or(usize::MAX);
            out.reserve(256);
            let before = out.len();
            self.deflate
                .compress_vec(&plain[read..], &mut out, FlushCompress::Sync)
                .map_err(|_cause| protocol_error("headers can't be compressed"))?;
            let done = usize::try_from(self.deflate.total_in() - start).unwrap_or(0) == plain.len();
            if done && (out.len() < out.capacity() || out.len() == before) {
                return Ok(out);
            }
        }
    }
}

fn assemble(first: u32, flags: u8, payload: &[u8]) -> io::Result<Vec<u8>> {
    let length = u32::try_from(payload.len())
        .ok()
        .filter(|l| *l < 1 << 24)
        .ok_or_else(|| protocol_error("a frame is too long"))?;
    let mut out = first.to_be_bytes().to_vec();
    out.extend((length | u32::from(flags) << 24).to_be_bytes());
    out.extend_from_slice(payload);
    Ok(out)
}

fn control(kind: u32, flags: u8, payload: &[u8]) -> io::Result<Vec<u8>> {
    assemble(0x8003_0000 | kind, flags, payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(list: &[(&str, &str)]) -> Headers {
        list.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect()
    }

    #[test]
    fn frames_round_trip_with_any_chunk_size() {
        let frames = [
            Frame::SynStream {
                id: 1,
                fin: false,
                headers: headers(&[("streamtype", "stdin"), ("port", "80")]),
            },
            Frame::SynReply {
                id: 1,
                fin: false,
                headers: vec![],
            },
            Frame::SynStream {
                id: 3,
                fin: true,
                headers: headers(&[("streamtype", "error"), ("requestid", "7")]),
            },
            Frame::Data {
                id: 1,
                fin: false,
                data: b"hello".to_vec(),
            },
            Frame::Data {
                id: 1,
                fin: true,
                data: vec![],
            },
            Frame::Ping { id: 9 },
            Frame::RstStream { id: 3, status: 5 },
            Frame::WindowUpdate { id: 1, delta: 65_536 },
            Frame::Settings,
            Frame::Headers {
                id: 1,
                fin: false,
                headers: headers(&[("a", &"b".repeat(3000))]),
            },
            Frame::GoAway { last: 3 },
        ];
        let mut encoder = Encoder::default();
        let wire: Vec<u8> = frames.iter().flat_map(|f| encoder.encode(f).unwrap()).collect();
        for size in [1, 7, 64, wire.len()] {
            let mut decoder = Decoder::default();
            let mut found = Vec::new();
            for chunk in wire.chunks(size) {
                decoder.push(chunk);
                while let Some(frame) = decoder.next_frame().unwrap() {
                    found.push(frame);
                }
            }
            assert_eq!(found, frames, "chunks of {size}");
        }
    }

    #[test]
    fn a_long_data_frame_comes_in_parts() {
        let data: Vec<u8> = (0..500_000_u32)
            .map(|number| u8::try_from(number % 251).unwrap())
            .collect();
        let wire = Encoder::default()
            .encode(&Frame::Data {
                id: 7,
                fin: true,
                data: data.clone(),
            })
            .unwrap();
        let mut decoder = Decoder::default();
        let (mut seen, mut ends) = (Vec::new(), 0);
        for chunk in wire.chunks(10_000) {
            decoder.push(chunk);
            while let Some(frame) = decoder.next_frame().unwrap() {
                let Frame::Data { id: 7, fin, data } = frame else {
                    panic!("{frame:?}")
                };
                seen.extend(data);
                ends += usize::from(fin);
                assert_eq!(fin, seen.len() == 500_000);
            }
            assert!(decoder.buffer.is_empty(), "nothing waits for the whole frame");
        }
        assert!(seen == data && ends == 1);
    }

    #[test]
    fn headers_are_limited_before_and_after_decompression() {
        let mut decoder = Decoder::default();
        decoder.push(&[0x80, 3, 0, 2, 0, 0xff, 0xff, 0xff]);
        assert!(
            decoder
                .next_frame()
                .unwrap_err()
                .to_string()
                .contains("control frame is too long")
        );
        let wire = Encoder::default()
            .encode(&Frame::SynReply {
                id: 1,
                fin: false,
                headers: headers(&[("a", &"b".repeat(1 << 20))]),
            })
            .unwrap();
        assert!(wire.len() < 10_000, "it is small on the wire");
        let mut decoder = Decoder::default();
        decoder.push(&wire);
        assert!(
            decoder
                .next_frame()
                .unwrap_err()
                .to_string()
                .contains("headers are too long")
        );
    }

    #[test]
    fn the_dictionary_matches_the_specification() {
        assert_eq!(DICTIONARY.len(), 1423);
        assert!(DICTIONARY.starts_with(b"\x00\x00\x00\x07options") && DICTIONARY.ends_with(b",enq=0."));
        // A compressed block holds the dictionary's Adler-32 checksum after the two header bytes.
        let mut encoder = Encoder::default();
        let frame = encoder
            .encode(&Frame::SynReply {
                id: 1,
                fin: false,
                headers: vec![],
            })
            .unwrap();
        assert_eq!(frame[12..18], [0x78, 0xf9, 0xe3, 0xc6, 0xa7, 0xc2]);
    }

    #[test]
    fn another_version_is_refused() {
        let mut decoder = Decoder::default();
        decoder.push(&[0x80, 2, 0, 6, 0, 0, 0, 4, 0, 0, 0, 1]);
        assert!(decoder.next_frame().is_err());
    }
}
