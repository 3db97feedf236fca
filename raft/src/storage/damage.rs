//! Error messages, with recovery advice, for a member's database that fails to open.

use std::io::{self, ErrorKind};
use std::path::Path;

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

/// Returns the message for a failure to load stored data. A newer format, or a failure that the operating system
/// reports, such as a full disk, does not show that the data is damaged, and gets no advice to replace the member.
pub(crate) fn load_failure(error: &io::Error) -> String {
    const EIO: i32 = 5;
    let is_damaged = match error.kind() {
        ErrorKind::Unsupported => false,
        ErrorKind::NotFound | ErrorKind::IsADirectory | ErrorKind::NotADirectory => true,
        _ => error.raw_os_error().is_none_or(|number| number == EIO),
    };

    if is_damaged {
        corruption_message(&error.to_string())
    } else {
        error.to_string()
    }
}

/// Checks that the generation `name` exists in `state_dir`, unless there is none yet. Opening it would otherwise create
/// an empty state, and remove the real one as unreferenced.
pub(crate) fn check_generation(state_dir: &Path, name: &str) -> io::Result<()> {
    if state_dir.join(name).try_exists()? {
        return Ok(());
    }

    for entry in std::fs::read_dir(state_dir)? {
        let other = entry?.file_name().to_string_lossy().into_owned();
        if other.parse::<u64>().is_ok() {
            let text = format!("the file `current` does not name the directory {other}, which holds the state");
            return Err(io::Error::other(corruption_message(&text)));
        }
    }
    Ok(())
}

/// The prefix of every corruption message. It serves as a code, because the released `OpenError` cannot get a field.
const CORRUPTION_PREFIX: &str = "the data is damaged";

/// Returns whether `reason` is a corruption message.
pub(crate) fn is_damage(reason: &str) -> bool {
    reason.starts_with(CORRUPTION_PREFIX)
}

/// Returns a corruption message with recovery advice. An error about a newer format version is not corruption and is
/// returned unchanged. Use [`load_failure`] unless the error has lost its type, as it does in openraft.
pub(crate) fn corruption_message(text: &str) -> String {
    if text.contains(records::UNKNOWN_VERSION) {
        return text.to_owned();
    }
    format!(
        "{CORRUPTION_PREFIX} ({text}); keep a copy of the directory, remove this member from the cluster, and add it again with an empty directory and a new id"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_damage_gets_the_advice_to_replace_the_member() {
        let is_damaged = |error: io::Error| is_damage(&load_failure(&error));
        assert!(is_damaged(io::Error::new(ErrorKind::InvalidData, "wrong checksum")));
        assert!(!is_damaged(io::Error::new(ErrorKind::Unsupported, "other words")));

        // EACCES, EMFILE, ENOSPC and EROFS
        for number in [13, 24, 28, 30] {
            assert!(!is_damaged(io::Error::from_raw_os_error(number)), "{number}");
        }
    }

    #[test]
    fn a_state_whose_name_is_lost_is_not_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let open = || crate::state::db::StateDb::open_current(directory.path(), None).map(drop);
        open().unwrap();
        std::fs::rename(path("000001"), path("000002")).unwrap();

        assert!(open().unwrap_err().is_damage());
        std::fs::remove_file(path("current")).unwrap();
        assert!(open().unwrap_err().is_damage());

        std::fs::write(path("current"), "000002").unwrap();
        assert!(path("000002/CURRENT").exists());
        open().unwrap();
    }
}
