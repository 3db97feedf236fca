//! Disk space checks. Incoming data (layers, archives, uploads) may use all free space except a reserve, because
//! masters keep their Raft log on the same disk and containers write to it.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use nix::sys::statvfs::statvfs;

/// The disk space that is kept free.
const RESERVE_BYTES: u64 = 256 << 20;
/// On a small disk, the reserve is at most the capacity divided by this number.
const RESERVE_DIVISOR: u64 = 20;
/// Free space is checked again after this many bytes are written, or after [`CHECK_EVERY_FILES`] files are created.
const CHECK_EVERY_BYTES: u64 = 32 << 20;
const CHECK_EVERY_FILES: u64 = 4096;

/// Counts the bytes and files written to a directory, and periodically checks the free disk space.
#[derive(Debug)]
pub(crate) struct SpaceChecker {
    directory: PathBuf,
    bytes: u64,
    files: u64,
}

/// A writer that fails when disk space runs low.
pub(crate) struct SpaceCheckedWriter<W> {
    inner: W,
    space_checker: SpaceChecker,
}

impl<W> SpaceCheckedWriter<W> {
    pub(crate) fn new(inner: W, checker: SpaceChecker) -> Self {
        Self {
            inner,
            space_checker: checker,
        }
    }

    pub(crate) fn into_inner(self) -> W {
        self.inner
    }
}

impl<W: Write> Write for SpaceCheckedWriter<W> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(buffer)?;
        self.space_checker.record_write(count as u64)?;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// The capacity and free space of a file system.
#[derive(Clone, Copy, Debug)]
struct Space {
    bytes: u64,
    bytes_free: u64,
    /// The number of inodes, or 0 if the file system does not report it.
    files: u64,
    files_free: u64,
}

impl SpaceChecker {
    pub(crate) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            bytes: 0,
            files: 0,
        }
    }

    /// Checks that `bytes` more bytes would fit, before they are downloaded.
    ///
    /// # Errors
    /// Returns `StorageFull`, with the free and required space in the message.
    pub(crate) fn check_space_for(&self, bytes: u64) -> io::Result<()> {
        let Some(space) = space(&self.directory) else {
            return Ok(());
        };
        shortage(space, bytes).map_or(Ok(()), |message| {
            Err(io::Error::new(io::ErrorKind::StorageFull, message))
        })
    }

    /// Records written bytes, and checks the free space if a check is due.
    ///
    /// # Errors
    /// Returns `StorageFull` if disk space is low. The caller must stop and remove what it has written.
    pub(crate) fn record_write(&mut self, bytes: u64) -> io::Result<()> {
        self.bytes += bytes;
        if self.bytes < CHECK_EVERY_BYTES {
            return Ok(());
        }
        self.bytes = 0;
        self.check_space_for(0)
    }

    /// Records a new file or directory, and checks the free space if a check is due.
    ///
    /// # Errors
    /// Returns the same error as [`Self::record_write`].
    pub(crate) fn record_new_file(&mut self) -> io::Result<()> {
        self.files += 1;
        if self.files < CHECK_EVERY_FILES {
            return Ok(());
        }
        self.files = 0;
        self.check_space_for(0)
    }
}

fn space(directory: &Path) -> Option<Space> {
    // If `statvfs` fails, skip the check. Writes still fail when the file system is full.
    let stat = statvfs(directory).ok()?;
    let size = stat.fragment_size();
    Some(Space {
        bytes: stat.blocks().saturating_mul(size),
        // Exclude the blocks reserved for root, which are meant for keeping the host running.
        bytes_free: stat.blocks_available().saturating_mul(size),
        files: stat.files(),
        files_free: stat.files_free(),
    })
}

/// Returns an error message if `wanted` more bytes do not fit.
fn shortage(space: Space, wanted: u64) -> Option<String> {
    let reserve = RESERVE_BYTES.min(space.bytes / RESERVE_DIVISOR);
    if space.bytes > 0 && space.bytes_free.saturating_sub(wanted) < reserve {
        let (free, mebibytes) = (space.bytes_free >> 20, wanted >> 20);
        return Some(match wanted {
            0 => format!(
                "no space left on device: {free} MiB are free, and {} MiB are reserved for masters and containers",
                reserve >> 20
            ),
            _ => format!(
                "no space left on device: {mebibytes} MiB are needed, {free} MiB are free, and {} MiB are reserved for masters and containers",
                reserve >> 20
            ),
        });
    }
    (space.files > 0 && space.files_free < space.files / 100).then(|| {
        format!(
            "no space left on device: the file system has {} inodes in use and only {} free",
            space.files - space.files_free,
            space.files_free
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(bytes: u64, bytes_free: u64, wanted: u64, fits: bool) {
        let space = Space {
            bytes,
            bytes_free,
            files: 0,
            files_free: 0,
        };
        assert_eq!(shortage(space, wanted).is_none(), fits, "{space:?} {wanted}");
    }

    #[test]
    fn a_reserve_stays_free() {
        const GIB: u64 = 1 << 30;
        check(100 * GIB, GIB, 0, true);
        check(100 * GIB, GIB, GIB / 2, true);
        check(100 * GIB, GIB, GIB, false);
        check(100 * GIB, 200 << 20, 0, false);
        check(GIB, 60 << 20, 0, true);
        check(GIB, 40 << 20, 0, false);
        check(100 * GIB, 50 * GIB, u64::MAX, false);
        // Some file systems report no capacity.
        check(0, 0, GIB, true);
    }

    #[test]
    fn inodes_may_run_out_before_bytes() {
        let space = |files_free| Space {
            bytes: 1 << 40,
            bytes_free: 1 << 39,
            files: 1_000_000,
            files_free,
        };
        assert!(shortage(space(20_000), 0).is_none());
        assert!(shortage(space(9000), 0).unwrap().contains("991000 inodes in use"));
    }
}
