//! Replaces the `:authority` of HTTP/2 requests. Many gRPC clients send the socket's path there, which Go's server
//! accepts and hyper refuses (`Spec:` RFC 9113, section 4.1, and RFC 7541, sections 5 and 6).

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const PREFACE_BYTES: usize = 24;
const FRAME_BYTES_MAX: usize = 1 << 14;
const HEADERS: u8 = 1;
const PADDED_OR_PRIORITY: u8 = 0x28;

/// Copies what a client sends, until the connection ends.
pub(super) async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let (mut payload, mut head) = (vec![0; PREFACE_BYTES], [0; 9]);
    from.read_exact(&mut payload).await?;
    loop {
        to.write_all(&payload).await?;
        from.read_exact(&mut head).await?;
        let length = head[..3].iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
        if length > FRAME_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        payload.resize(length, 0);
        from.read_exact(&mut payload).await?;
        if head[3] == HEADERS && head[4] & PADDED_OR_PRIORITY == 0 {
            payload = replace(&payload).unwrap_or(payload);
            head[..3].copy_from_slice(&(payload.len() as u64).to_be_bytes()[5..]);
        }
        to.write_all(&head).await?;
    }
}

/// Returns a header block with the authority `x`, or `None` if it has no literal authority. The new value is never
/// longer than the old one, so the server's dynamic table keeps every entry to which the client can refer.
fn replace(block: &[u8]) -> Option<Vec<u8>> {
    let mut rest = block;
    loop {
        let (mask, is_literal) = match rest.first()? {
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        let index = integer(&mut rest, mask)?;
        if is_literal {
            let is_authority = index == 1 || index == 0 && string(&mut rest)? == b":authority";
            let before = &block[..block.len() - rest.len()];
            if !string(&mut rest)?.is_empty() && is_authority {
                return Some([before, b"\x01x", rest].concat());
            }
        }
    }
}

fn integer(rest: &mut &[u8], mask: u8) -> Option<usize> {
    let mut value = usize::from(rest.split_off_first()? & mask);
    if value < usize::from(mask) {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = rest.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

fn string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = integer(rest, 0x7f)?;
    rest.split_off(..length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_authority_changes() {
        let block = [&b"\x3f\xe1\x1f\x83\x45\x02/m\x41\xff\x01"[..], &[b'/'; 128], b"\xbe"].concat();
        assert_eq!(replace(&block).unwrap(), b"\x3f\xe1\x1f\x83\x45\x02/m\x41\x01x\xbe");
        assert_eq!(
            replace(b"\x40\x0a:authority\x03%2F").unwrap(),
            b"\x40\x0a:authority\x01x"
        );
        assert!((0..block.len() - 1).all(|end| replace(&block[..end]).is_none()));
    }
}
