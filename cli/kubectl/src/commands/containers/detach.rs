//! The key sequence that ends an attached terminal session and leaves the process running.

use anyhow::bail;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use trierarch_console::terminal::Raw;
use trierarch_session::Session;

use crate::remote::{self, RemoteRequest, Sink};

pub(crate) const DEFAULT_KEYS: &str = "ctrl-p,ctrl-q";
const BUFFER_BYTES: usize = 4096;

/// Finds the sequence in the user's input.
pub(crate) struct DetachKeys {
    sequence: Vec<u8>,
    /// The input that is withheld, because it may be the start of the sequence.
    pending: Vec<u8>,
}

impl DetachKeys {
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let mut sequence = Vec::new();
        for key in trierarch_api::json::or(text, DEFAULT_KEYS).split(',') {
            sequence.push(match (key.as_bytes(), key.strip_prefix("ctrl-").map(str::as_bytes)) {
                ([byte], _) => *byte,
                (_, Some([letter @ (b'a'..=b'z' | b'@' | b'['..=b'_')])) => *letter & 0x1f,
                _ if key == "DEL" => 0x7f,
                _ => bail!("invalid key {key:?} in --detach-keys: use a character, DEL, or a name such as ctrl-p"),
            });
        }
        Ok(Self {
            sequence,
            pending: Vec::new(),
        })
    }

    /// Returns the bytes for the process, and whether the sequence is complete.
    fn filter(&mut self, input: &[u8]) -> (Vec<u8>, bool) {
        let mut passed = Vec::new();
        for byte in input {
            self.pending.push(*byte);
            while !self.sequence.starts_with(&self.pending) {
                passed.push(self.pending.remove(0));
            }
            if self.pending == self.sequence {
                return (passed, true);
            }
        }
        (passed, false)
    }

    /// Connects standard input to the process until it exits or, in a terminal, until the user detaches.
    pub(super) async fn attach(
        mut self,
        session: &Session,
        request: &RemoteRequest,
        output: &mut impl Sink,
    ) -> anyhow::Result<()> {
        let mut stdin = tokio::io::stdin();
        let raw = if request.tty && request.stdin {
            Raw::enter()?
        } else {
            None
        };
        if raw.is_none() {
            return Box::pin(remote::stream(session, request, stdin, output)).await;
        }

        let (mut writer, reader) = tokio::io::duplex(BUFFER_BYTES);
        let typing = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let count @ 1.. = stdin.read(&mut buffer).await? {
                let (passed, is_complete) = self.filter(&buffer[..count]);
                writer.write_all(&passed).await?;
                if is_complete {
                    break;
                }
            }
            anyhow::Ok(())
        };

        tokio::select! {
            outcome = Box::pin(remote::stream(session, request, reader, output)) => outcome,
            outcome = typing => outcome,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_sequence_is_withheld_wherever_the_input_is_split() {
        let input = b"a\x10b\x10\x10\x11";
        for split in 0..input.len() {
            let mut keys = DetachKeys::parse("").unwrap();
            let (first, is_early) = keys.filter(&input[..split]);
            let (second, is_complete) = keys.filter(&input[split..]);

            assert!(is_complete && !is_early);
            assert_eq!([first, second].concat(), b"a\x10b\x10");
        }
    }

    #[test]
    fn key_names_are_parsed() {
        assert_eq!(DetachKeys::parse("x,ctrl-],DEL").unwrap().sequence, b"x\x1d\x7f");
        for text in ["ctrl-", "ctrl-1", "a,", "é"] {
            assert!(DetachKeys::parse(text).is_err(), "{text}");
        }
    }
}
