//! Deterministic object names, so that computing the same plan twice cannot create two objects.

use sha2::{Digest, Sha256};

/// Has no vowels and no look-alike characters, as in Kubernetes, so that names do not contain words by accident.
const ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
const SUFFIX_LENGTH: usize = 5;
const NAME_MAX: usize = 63;

/// Returns `prefix` followed by a five-character hash of `parts`. The prefix is truncated so that the name fits in a
/// DNS label.
pub(crate) fn derived(prefix: &str, parts: &[&str]) -> String {
    let prefix: String = prefix.chars().take(NAME_MAX - SUFFIX_LENGTH).collect();
    format!("{prefix}{}", suffix(parts))
}

fn suffix(parts: &[&str]) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part.as_bytes());
        hash.update([0]);
    }
    hash.finalize()
        .iter()
        .take(SUFFIX_LENGTH)
        .map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()]))
        .collect()
}

/// Maps each byte of `text` to a character of `ALPHABET`.
pub(crate) fn safe_encode(text: &str) -> String {
    text.bytes()
        .map(|byte| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()]))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_deterministic_and_fit_in_a_dns_label() {
        let long = "x".repeat(70);
        assert_eq!(derived(&long, &["a"]).len(), 63);
        assert_ne!(derived("web-", &["uid", "1"]), derived("web-", &["uid", "2"]));
        assert_eq!(derived("web-", &["uid", "1"]), derived("web-", &["uid", "1"]));
    }
}
