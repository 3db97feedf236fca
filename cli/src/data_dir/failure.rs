//! Adds advice to an error that a failing disk has caused.

use nix::errno::Errno;

use crate::invocation::Exit;

/// Returns the error with advice if it reports a read-only or failing file system. The text is searched, because
/// RocksDB and openraft pass on only the text of a system error.
pub fn advise_on_disk_failure(error: anyhow::Error) -> anyhow::Error {
    let text = format!("{error:#}");
    let is_disk_failure = [Errno::EROFS.desc(), "Input/output error"]
        .iter()
        .any(|description| text.contains(description));
    if is_disk_failure && !text.contains("/proc/sys") && !error.is::<Exit>() {
        anyhow::anyhow!(
            "{text}: the disk is read-only or fails; read dmesg, and repair or remount the disk, or replace this master"
        )
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_of_the_disk_get_the_advice() {
        let is_advised = |errno: Errno| {
            let error = anyhow::Error::from(std::io::Error::from(errno)).context("cannot open the store");
            advise_on_disk_failure(error).to_string().contains("dmesg")
        };
        assert_eq!(
            [Errno::EROFS, Errno::EIO, Errno::EACCES].map(is_advised),
            [true, true, false]
        );
    }
}
