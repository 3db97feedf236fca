//! The prefix of a gRPC message: a compression flag and the length.

use bytes::{Bytes, BytesMut};

const PREFIX_BYTES: usize = 5;
/// gRPC's default limit.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// A message that is not supported.
#[derive(Debug, thiserror::Error)]
#[error("the message is compressed or larger than 4 MiB")]
#[non_exhaustive]
pub struct FrameError;

/// Returns the message with its prefix. Only the receiver applies the limit of 4 MiB.
///
/// # Errors
/// Returns an error if the length does not fit into the prefix.
pub fn encode(message: &[u8]) -> Result<Bytes, FrameError> {
    let length = u32::try_from(message.len()).map_err(|_too_large| FrameError)?;
    Ok([&[0], &length.to_be_bytes()[..], message].concat().into())
}

/// Removes the first message from the buffer, if it is complete.
///
/// # Errors
/// Returns an error if the message is compressed or too large.
pub fn take(buffer: &mut BytesMut) -> Result<Option<Bytes>, FrameError> {
    let Some(&[compressed, ref length @ ..]) = buffer.first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };
    let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    if compressed != 0 || length > MESSAGE_BYTES_MAX {
        return Err(FrameError);
    }
    let end = PREFIX_BYTES + length;
    Ok((buffer.len() >= end).then(|| buffer.split_to(end).freeze().slice(PREFIX_BYTES..)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_compressed_or_oversized_message_is_rejected_by_its_prefix() {
        let take_from = |prefix: [u8; 5]| take(&mut prefix[..].into());
        assert!(take_from([1, 0, 0, 0, 1]).is_err());
        assert!(take_from([0, 0, 0x40, 0, 1]).is_err());
        assert_eq!(take_from([0, 0, 0x40, 0, 0]).unwrap(), None);
    }

    proptest! {
        #[test]
        fn messages_are_recovered_however_the_stream_is_split(
            messages in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..600), 0..5),
            chunk_bytes in 1_usize..700,
        ) {
            let stream: Vec<u8> = messages.iter().flat_map(|message| encode(message).unwrap()).collect();
            let mut buffer = BytesMut::new();
            let mut received = Vec::new();
            for chunk in stream.chunks(chunk_bytes) {
                buffer.extend_from_slice(chunk);
                while let Some(message) = take(&mut buffer).unwrap() {
                    received.push(message.to_vec());
                }
            }
            prop_assert_eq!(received, messages);
            prop_assert!(buffer.is_empty());
        }
    }
}
