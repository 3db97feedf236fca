//! The prefix of a gRPC message: a compression flag and the length.

use anyhow::{Result, ensure};
use bytes::{Bytes, BytesMut};

/// gRPC's default limit.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

pub(super) fn encode(message: &[u8]) -> Result<Bytes> {
    Ok([&[0], &u32::try_from(message.len())?.to_be_bytes()[..], message]
        .concat()
        .into())
}

/// Removes the first message from the buffer, if it is complete.
pub(super) fn take(buffer: &mut BytesMut) -> Result<Option<Bytes>> {
    let Some(&[compressed, ref length @ ..]) = buffer.first_chunk::<5>() else {
        return Ok(None);
    };
    let length = usize::try_from(u32::from_be_bytes(*length))?;
    ensure!(
        compressed == 0 && length <= MESSAGE_BYTES_MAX,
        "the message is compressed or larger than 4 MiB"
    );
    Ok((buffer.len() >= 5 + length).then(|| buffer.split_to(5 + length).freeze().slice(5..)))
}
