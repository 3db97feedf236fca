//! What a build may use and must not keep.

use std::fmt;

/// The value of a secret. It can neither be printed nor serialised, so it reaches no log and no cache key by mistake.
#[derive(Clone, Default)]
pub struct Secret(Vec<u8>);

impl Secret {
    /// These bytes as a secret.
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self(bytes.into())
    }

    /// The bytes.
    pub fn reveal(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(...)")
    }
}
