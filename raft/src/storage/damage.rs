//! Error messages, with recovery advice, for a member's database that fails to open.

use crate::records;

/// Returns a message that explains why RocksDB failed to open and what to do about it.
pub(crate) fn open_failure(error: &rocksdb::Error) -> String {
    let text = error.as_ref();
    if text.contains("While lock file") || text.contains("lock hold by current process") {
        format!("another process is using it ({text}); stop that process first")
    } else if error.kind() == rocksdb::ErrorKind::Corruption {
        corruption_message(text)
    } else {
        text.to_owned()
    }
}

/// The prefix of every corruption message.
const CORRUPTION_PREFIX: &str = "the data is damaged";

/// Returns whether `reason` is a corruption message.
pub(crate) fn is_damage(reason: &str) -> bool {
    reason.starts_with(CORRUPTION_PREFIX)
}

/// Returns a corruption message with recovery advice. An error about a newer format version is not corruption and is
/// returned unchanged.
pub(crate) fn corruption_message(text: &str) -> String {
    if text.contains(records::UNKNOWN_VERSION) {
        return text.to_owned();
    }
    format!(
        "{CORRUPTION_PREFIX} ({text}); keep a copy of the directory, remove this member from the cluster, and add it again with an empty directory and a new id"
    )
}
