//! The keys, sizes and lifetimes of cached responses from identity providers and access webhooks.

use std::time::{Duration, Instant};

use sha2::{Digest as _, Sha256};
use trierarch_primitives::ExpiringCache;

/// The approximate size of an entry, not counting what its value allocates.
const ENTRY_BYTES: usize = 256;

/// The SHA-256 digest of a request. Caches therefore hold no tokens, and a long request takes no more room.
pub(crate) type Key = [u8; 32];

/// A cache whose capacity is in bytes.
pub(crate) type Cache<T> = ExpiringCache<Key, T>;

/// Returns the key for a sequence of strings.
pub(crate) fn key<'a>(parts: impl IntoIterator<Item = &'a str>) -> Key {
    let mut digest = Sha256::new();
    for part in parts {
        digest.update(part.len().to_le_bytes());
        digest.update(part);
    }
    digest.finalize().into()
}

/// Returns the time at which an entry expires. A lifetime of more than a year counts as a year.
pub(crate) fn expiry(now: Instant, ttl: Duration) -> Instant {
    now + ttl.min(Duration::from_secs(365 * 24 * 3600))
}

/// Returns the weight of an entry whose value allocates `value_bytes`.
pub(crate) fn weight(value_bytes: usize) -> usize {
    ENTRY_BYTES + value_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_boundaries_between_parts_count() {
        assert_ne!(key(["ab", "c"]), key(["a", "bc"]));
    }
}
