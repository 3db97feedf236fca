//! Follows the requests of an HTTP/1 connection byte by byte, and finds those bytes of their heads that need repair.
//!
//! The scanner validates nothing, because hyper closes the connection after an invalid head. It stops scanning once
//! anything but a plain `Content-Length` decides what follows a head, so it never changes a body.

/// The length of `transfer-encoding`, the longest word that matters.
const WORD_BYTES_MAX: usize = 17;

// The bytes that end a part of the head, or that hyper refuses in it.
static PATH_STOPS: [bool; 256] = byte_set(b" ?<>`");
static QUERY_STOPS: [bool; 256] = byte_set(b" <>\"");
static NAME_STOPS: [bool; 256] = byte_set(b":\n\"(),/;<=>?@[\\]{}");

#[derive(Clone, Copy, Default, PartialEq)]
enum State {
    #[default]
    Method,
    BeforeTarget,
    Path,
    Query,
    BeforeVersion,
    RestOfLine,
    HeaderName,
    ContentLength,
    Body,
    Stopped,
}

#[derive(Default)]
pub(super) struct Scanner {
    state: State,
    /// The current method or header name, unless `word_bytes` exceeds the array.
    word: [u8; WORD_BYTES_MAX],
    word_bytes: usize,
    body_bytes: usize,
    stops_after_head: bool,
}

const fn byte_set(mut bytes: &[u8]) -> [bool; 256] {
    let mut set = [false; 256];
    while let [first, rest @ ..] = bytes {
        (set[*first as usize], bytes) = (true, rest);
    }
    set
}

impl Scanner {
    /// Takes the next bytes of the connection, and returns their replacement if they need one.
    pub(super) fn repair(&mut self, mut input: &[u8]) -> Option<Vec<u8>> {
        let mut output = None::<Vec<u8>>;
        while let Some(position) = self.find_fault(input) {
            let (output, byte) = (output.get_or_insert_default(), usize::from(input[position]));
            output.extend(&input[..position]);
            if input[position] != b' ' {
                output.push(b'%');
                output.extend([byte / 16, byte % 16].map(|digit| b"0123456789ABCDEF"[digit]));
            }
            input = &input[position + 1..];
        }
        output.as_mut()?.extend(input);
        output
    }

    /// Consumes `input` up to and including the first byte that needs repair, and returns the position of that byte.
    fn find_fault(&mut self, input: &[u8]) -> Option<usize> {
        let mut position = 0;
        loop {
            position += self.skip(&input[position..]);
            if !self.accept(*input.get(position)?) {
                return Some(position);
            }
            position += 1;
        }
    }

    /// Consumes the bytes that cannot change the state, and returns their number.
    fn skip(&mut self, input: &[u8]) -> usize {
        let until = |stops: &[bool; 256]| input.iter().position(|byte| stops[usize::from(*byte)]);
        let stop = match self.state {
            State::Method => input.iter().position(|byte| *byte == b' '),
            State::Path => until(&PATH_STOPS),
            State::Query => until(&QUERY_STOPS),
            State::HeaderName => until(&NAME_STOPS),
            State::RestOfLine => memchr::memchr(b'\n', input),
            State::BeforeTarget | State::BeforeVersion | State::ContentLength => Some(0),
            State::Body => Some(input.len().min(self.body_bytes - 1)),
            State::Stopped => None,
        };
        let count = stop.unwrap_or(input.len());
        match self.state {
            State::Method | State::HeaderName => self.extend_word(&input[..count]),
            State::Body => self.body_bytes -= count,
            _ => {}
        }
        count
    }

    /// Consumes the byte at which [`Self::skip`] stopped, and returns whether it stays as it is.
    fn accept(&mut self, byte: u8) -> bool {
        self.state = match (self.state, byte) {
            // The preface of HTTP/2 (`Spec:` RFC 9113, 3.4).
            (State::Method, _) if self.word_is(b"PRI") => State::Stopped,
            (State::Method, _) => State::BeforeTarget,
            (State::Path, b'?') => State::Query,
            (State::Path | State::Query, b' ') => State::BeforeVersion,
            (State::Path | State::Query, _) | (State::BeforeTarget | State::BeforeVersion, b' ') => return false,
            (State::BeforeTarget, _) => State::Path,
            (State::BeforeVersion, _) => State::RestOfLine,
            (State::RestOfLine, _) | (State::ContentLength, b'\n') => State::HeaderName,
            (State::HeaderName, b'\n') if self.stops_after_head => State::Stopped,
            (State::HeaderName, b'\n') if self.body_bytes > 0 => State::Body,
            (State::HeaderName, b'\n') | (State::Body, _) => {
                self.body_bytes = 0;
                State::Method
            }
            (State::HeaderName, b':') if self.word_is(b"content-length") => {
                // hyper accepts a repeated header only with the same value.
                self.body_bytes = 0;
                State::ContentLength
            }
            (State::HeaderName, b':') => {
                self.stops_after_head |= self.word_is(b"transfer-encoding") || self.word_is(b"upgrade");
                State::RestOfLine
            }
            (State::HeaderName, _) => {
                self.extend_word(&[byte]);
                return false;
            }
            (State::ContentLength, b'0'..=b'9') if self.body_bytes < usize::MAX / 10 => {
                self.body_bytes = self.body_bytes * 10 + usize::from(byte - b'0');
                State::ContentLength
            }
            (State::ContentLength, b' ' | b'\t' | b'\r') => State::ContentLength,
            (State::ContentLength | State::Stopped, _) => State::Stopped,
        };
        self.word_bytes = 0;
        true
    }

    fn extend_word(&mut self, bytes: &[u8]) {
        let end = self.word_bytes + bytes.len();
        if let Some(room) = self.word.get_mut(self.word_bytes..end) {
            room.copy_from_slice(bytes);
        }
        self.word_bytes = end;
    }

    fn word_is(&self, word: &[u8]) -> bool {
        self.word_bytes == word.len() && self.word[..word.len()].eq_ignore_ascii_case(word)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAULTY: &str = "GET   /\"<`?\">`  HTTP/1.1\r\na[b]:  <\r\n\r\n";
    const REPAIRED: &str = "GET /\"%3C%60?%22%3E` HTTP/1.1\r\na%5Bb%5D:  <\r\n\r\n";

    /// Checks the result for every size of read.
    fn check(input: &str, expected: &str) {
        for size in 1..=input.len() {
            let (mut scanner, reads) = (Scanner::default(), input.as_bytes().chunks(size));
            let output = reads.flat_map(|read| scanner.repair(read).unwrap_or_else(|| read.to_vec()));
            assert_eq!(String::from_utf8(output.collect()).unwrap(), expected, "{size}");
        }
    }

    #[test]
    fn each_head_is_repaired_and_no_body_is() {
        let length = format!("CONTENT-length:\t0{} \r\n", FAULTY.len());
        for before in [
            "\r\n".to_owned(),
            "GET / HTTP/1.1\nUpgrade-Insecure-Requests: 1\nContent-Lengths: 9\n\n".to_owned(),
            format!("PUT / HTTP/1.1\r\n{length}\r\n{FAULTY}"),
            format!("PUT / HTTP/1.1\r\n{length}{length}a:\r\n\r\n{FAULTY}\r\n"),
        ] {
            check(
                &[&before, FAULTY].concat().repeat(2),
                &[&before, REPAIRED].concat().repeat(2),
            );
        }
        let head = |byte| format!("PUT / HTTP/1.1\nContent-{byte}Length: 9\n\n");
        check(&(head("[") + FAULTY), &(head("%5B") + REPAIRED));
    }

    #[test]
    fn nothing_changes_after_a_head_that_gives_no_plain_length() {
        for head in [
            "PRI * HTTP/2.0",
            "GET / HTTP/1.1\nUpgrade: a",
            "PUT / HTTP/1.1\nTransfer-Encoding: chunked\nContent-Length: 0",
            "PUT / HTTP/1.1\nContent-Length: 0, 0",
            "PUT / HTTP/1.1\nContent-Length: 18446744073709551616",
        ] {
            let input = format!("{head}\r\n\r\n{FAULTY}");
            check(&input, &input);
        }
    }
}
