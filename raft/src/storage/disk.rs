//! Helpers for disk writes: direct I/O support and error messages.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use rustix::fs::OFlags;

/// The step by which RocksDB's manifest grows. Its default of 4 MiB would take the space that a start on a full disk
/// needs for other files.
pub(crate) const MANIFEST_PREALLOCATION_BYTES: usize = 256 << 10;

/// Returns whether files in `directory` support direct I/O, which bypasses the page cache. `Spec:` `O_DIRECT`, open(2).
pub(crate) fn supports_direct_io(directory: &Path) -> bool {
    let path = directory.join(".direct");
    // Opening fails on a file system that does not support the flag.
    let created = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .custom_flags(direct_io_flag())
        .open(&path);
    if created.is_ok() {
        // If the file cannot be removed, the next start overwrites it.
        drop(std::fs::remove_file(&path));
    }
    created.is_ok()
}

/// Returns the `O_DIRECT` open flag.
pub(crate) fn direct_io_flag() -> i32 {
    i32::try_from(OFlags::DIRECT.bits()).unwrap_or(0)
}

/// Returns the message for a failed write, with advice if the disk is completely full.
pub(crate) fn write_failure(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::StorageFull => format!("{error}; free up disk space"),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_direct_io_probe_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let first_result = supports_direct_io(directory.path());
        assert_eq!(supports_direct_io(directory.path()), first_result);
        assert!(!supports_direct_io(&directory.path().join("absent")));
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_write_that_fails_on_a_full_disk_says_what_to_do() {
        let full = std::io::Error::from_raw_os_error(rustix::io::Errno::NOSPC.raw_os_error());
        assert_eq!(
            write_failure(&full),
            "No space left on device (os error 28); free up disk space"
        );
        let other = std::io::Error::from_raw_os_error(rustix::io::Errno::IO.raw_os_error());
        assert!(!write_failure(&other).contains("free up disk space"));
    }
}
