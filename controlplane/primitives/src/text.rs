//! Decodes text files as the editors of any operating system write them, including with a byte order mark or in UTF-16.

/// The reason why a file cannot be decoded as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// The file contains NUL bytes, as UTF-16 without a byte order mark does.
    #[error(
        "the file contains NUL bytes, so it is probably binary or UTF-16 without a byte order mark; save it as UTF-8"
    )]
    ZeroBytes,
    /// The file has a truncated code unit, an unpaired surrogate or a NUL character.
    #[error("the file has a UTF-16 byte order mark but is not valid UTF-16; save it as UTF-8")]
    Utf16,
    /// The file is not UTF-8. It may use a legacy encoding such as Latin-1.
    #[error("line {line} is not valid UTF-8; save it as UTF-8")]
    Utf8 {
        /// The number of the first invalid line, starting at 1.
        line: usize,
    },
}

/// Decodes a file's bytes and strips the byte order mark. Line endings are preserved.
///
/// # Errors
/// Returns a [`TextError`] if the bytes are not valid text. A file is never decoded partially, because a skipped line
/// may be the most important one.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => {
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            if bytes.contains(&0) {
                return Err(TextError::ZeroBytes);
            }
            std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
                let before = &bytes[..error.valid_up_to()];
                TextError::Utf8 {
                    line: 1 + before.iter().filter(|byte| **byte == b'\n').count(),
                }
            })
        }
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, TextError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    match text {
        Ok(text) if rest.is_empty() && !text.contains('\0') => Ok(text),
        _ => Err(TextError::Utf16),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn utf16_of(text: &str, bom: [u8; 2], bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        bom.into_iter().chain(text.encode_utf16().flat_map(bytes)).collect()
    }

    #[test]
    fn all_supported_encodings_decode_to_the_same_text() {
        let text = "secret\r\nü 🗝\n";
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            utf16_of(text, [0xff, 0xfe], u16::to_le_bytes),
            utf16_of(text, [0xfe, 0xff], u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn invalid_text_is_reported_with_its_cause() {
        let without_bom = &utf16_of("secret\n", [0xff, 0xfe], u16::to_le_bytes)[2..];
        assert_eq!(decode(without_bom), Err(TextError::ZeroBytes));
        assert_eq!(decode(b"\xff\xfea"), Err(TextError::Utf16));
        assert_eq!(decode(b"\xff\xfe\x00\xd8a\x00"), Err(TextError::Utf16));
        assert_eq!(decode(b"one\ntwo\nM\xfcller\n"), Err(TextError::Utf8 { line: 3 }));
    }

    proptest! {
        #[test]
        fn decoding_reverses_each_encoding(text in "[^\\x00]*") {
            prop_assert_eq!(decode(&[b"\xef\xbb\xbf", text.as_bytes()].concat()), Ok(text.clone()));
            prop_assert_eq!(decode(&utf16_of(&text, [0xff, 0xfe], u16::to_le_bytes)), Ok(text.clone()));
            prop_assert_eq!(decode(&utf16_of(&text, [0xfe, 0xff], u16::to_be_bytes)), Ok(text));
        }
    }
}
