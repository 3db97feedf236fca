//! A content address: `sha256:` and 64 lower-case hexadecimal digits, or `sha512:` and 128. Spec: OCI image-spec,
//! "Registered algorithms".

use std::fmt;
use std::io::{self, Read, Write};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256, Sha512};

/// The content address of a blob. This crate creates sha256 digests, and also accepts sha512 digests from other tools.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Digest {
    /// Invariant: an algorithm name, a colon, and the right number of lower-case hexadecimal digits. The part after the
    /// colon is therefore safe as a file name.
    text: String,
}

/// The hash algorithm of a digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    Sha256,
    Sha512,
}

/// Computes a digest incrementally.
pub(crate) enum Hasher {
    Sha256(Sha256),
    Sha512(Sha512),
}

/// An error from parsing a digest. The messages match those of the reference implementation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DigestError {
    /// Not `ALGORITHM:HEX`.
    #[error("invalid checksum digest format")]
    Format,
    /// An algorithm other than sha256 and sha512.
    #[error("unsupported digest algorithm")]
    Algorithm,
    /// Too few or too many digits.
    #[error("invalid checksum digest length")]
    Length,
}

impl Algorithm {
    pub(crate) const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "sha256",
            Self::Sha512 => "sha512",
        }
    }

    const fn digits(self) -> usize {
        match self {
            Self::Sha256 => 64,
            Self::Sha512 => 128,
        }
    }

    pub(crate) fn hasher(self) -> Hasher {
        match self {
            Self::Sha256 => Hasher::Sha256(Sha256::new()),
            Self::Sha512 => Hasher::Sha512(Sha512::new()),
        }
    }

    pub(crate) fn digest(self, bytes: &[u8]) -> Digest {
        let mut hasher = self.hasher();
        hasher.update(bytes);
        hasher.finish()
    }

    /// Returns the algorithm of the expected digest, or sha256 if there is none.
    pub(crate) fn for_expected(wanted: Option<&Digest>) -> Self {
        wanted.map_or(Self::Sha256, Digest::algorithm)
    }
}

impl Hasher {
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Sha256(hasher) => hasher.update(bytes),
            Self::Sha512(hasher) => hasher.update(bytes),
        }
    }

    pub(crate) fn reset(&mut self) {
        match self {
            Self::Sha256(hasher) => hasher.reset(),
            Self::Sha512(hasher) => hasher.reset(),
        }
    }

    pub(crate) fn finish(self) -> Digest {
        match self {
            Self::Sha256(hasher) => Digest::from_hasher(hasher),
            Self::Sha512(hasher) => Digest {
                text: format!("sha512:{}", hex::encode(hasher.finalize())),
            },
        }
    }
}

impl Digest {
    /// Returns the sha256 digest of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Self::from_hasher(Sha256::new_with_prefix(bytes))
    }

    /// Finalizes `hasher` and returns its digest.
    pub fn from_hasher(hasher: Sha256) -> Self {
        Self {
            text: format!("sha256:{}", hex::encode(hasher.finalize())),
        }
    }

    /// Returns the full form, such as `sha256:...`.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub(crate) fn algorithm(&self) -> Algorithm {
        if self.hex().len() == Algorithm::Sha512.digits() {
            Algorithm::Sha512
        } else {
            Algorithm::Sha256
        }
    }

    /// Returns `blobs/ALGORITHM/HEX`, the blob's path in the store and in an OCI layout.
    pub(crate) fn layout_path(&self) -> String {
        format!("blobs/{}/{}", self.algorithm().name(), self.hex())
    }

    /// Returns the hexadecimal digits. Their length implies the algorithm, so they identify a blob on their own.
    pub fn hex(&self) -> &str {
        &self.text[7..]
    }

    /// Returns the first 12 digits, for display.
    pub fn short(&self) -> &str {
        &self.text[7..19]
    }

    /// Parses a digest from its hexadecimal digits alone.
    ///
    /// # Errors
    /// Fails unless the text is 64 or 128 lower-case hexadecimal digits.
    pub fn from_hex(hex: &str) -> Result<Self, DigestError> {
        let algorithm = if hex.len() == Algorithm::Sha512.digits() {
            Algorithm::Sha512
        } else {
            Algorithm::Sha256
        };
        format!("{}:{hex}", algorithm.name()).parse()
    }
}

impl FromStr for Digest {
    type Err = DigestError;

    fn from_str(text: &str) -> Result<Self, DigestError> {
        let (algorithm, digits) = text.split_once(':').ok_or(DigestError::Format)?;
        let Some(known) = Algorithm::ALL.into_iter().find(|known| known.name() == algorithm) else {
            return Err(if algorithm.is_empty() {
                DigestError::Format
            } else {
                DigestError::Algorithm
            });
        };
        if digits.len() != known.digits() {
            return Err(DigestError::Length);
        }
        if !digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
            return Err(DigestError::Format);
        }
        Ok(Self { text: text.to_owned() })
    }
}

impl TryFrom<String> for Digest {
    type Error = DigestError;

    fn try_from(text: String) -> Result<Self, DigestError> {
        text.parse()
    }
}

impl TryFrom<&oci_spec::image::Digest> for Digest {
    type Error = DigestError;

    fn try_from(digest: &oci_spec::image::Digest) -> Result<Self, DigestError> {
        digest.to_string().parse()
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.text
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A reader or writer that hashes and counts the bytes that pass through it.
pub(crate) struct Hashing<T> {
    inner: T,
    hasher: Hasher,
    bytes: u64,
}

impl<T> Hashing<T> {
    pub(crate) fn new(inner: T) -> Self {
        Self::with_algorithm(Algorithm::Sha256, inner)
    }

    pub(crate) fn with_algorithm(algorithm: Algorithm, inner: T) -> Self {
        Self {
            inner,
            hasher: algorithm.hasher(),
            bytes: 0,
        }
    }

    /// Returns the digest, the number of bytes hashed, and the inner reader or writer.
    pub(crate) fn finish(self) -> (Digest, u64, T) {
        (self.hasher.finish(), self.bytes, self.inner)
    }

    pub(crate) fn get_mut(&mut self) -> &mut T {
        &mut self.inner
    }

    pub(crate) fn reset(&mut self) {
        self.hasher.reset();
        self.bytes = 0;
    }

    fn update(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.bytes += bytes.len() as u64;
    }
}

impl<T: Read> Read for Hashing<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.update(&buffer[..count]);
        Ok(count)
    }
}

impl<T: Write> Write for Hashing<T> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(buffer)?;
        self.update(&buffer[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_validates_the_format() {
        let empty = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!(Digest::of(b"").as_str(), empty);
        assert_eq!(empty.parse::<Digest>(), Ok(Digest::of(b"")));
        assert_eq!("sha256:abc".parse::<Digest>(), Err(DigestError::Length));
        assert_eq!("md5:abc".parse::<Digest>(), Err(DigestError::Algorithm));
        assert_eq!("abc".parse::<Digest>(), Err(DigestError::Format));
        assert_eq!(
            empty.to_uppercase().replace("SHA", "sha").parse::<Digest>(),
            Err(DigestError::Format)
        );
        assert_eq!(
            format!("sha256:../{}", "a".repeat(61)).parse::<Digest>(),
            Err(DigestError::Format)
        );
    }

    #[test]
    fn hashing_reader_returns_digest_and_size() {
        let mut reader = Hashing::new(&b"hello"[..]);
        io::copy(&mut reader, &mut io::sink()).unwrap();
        let (digest, bytes, _) = reader.finish();
        assert_eq!((digest, bytes), (Digest::of(b"hello"), 5));
    }

    #[test]
    fn sha512_is_detected_by_its_length() {
        let abc = Algorithm::Sha512.digest(b"abc");
        assert!(
            abc.as_str().starts_with("sha512:ddaf35a193617aba") && abc.as_str().ends_with("a54ca49f"),
            "FIPS 180's example: {abc}"
        );
        assert_eq!(
            (abc.as_str().parse().as_ref(), Digest::from_hex(abc.hex()).as_ref()),
            (Ok(&abc), Ok(&abc))
        );
        assert_eq!(
            format!("sha512:{}", Digest::of(b"").hex()).parse::<Digest>(),
            Err(DigestError::Length)
        );
    }
}
