//! The disk reserve: a file that holds allocated blocks, so that deletions can be logged after another process has
//! filled the disk.
//!
//! The reserve is released in small steps, each at the moment when a write needs it. A process that keeps filling the
//! disk would take a large step before the store could use it. `docs/decisions/disk-reserve.md` has the design.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rustix::fs::FallocateFlags;

/// The name of the file in the store's directory.
const FILE: &str = "reserve";
/// The reserve takes at most 1/`DISK_SHARE` of its file system.
const DISK_SHARE: u64 = 16;
/// How much is released for one failed write. A segment of the journal grows by the same amount.
const STEP_BYTES: u64 = 256 << 10;

/// The reserve of one member. The default has no file and releases nothing.
#[derive(Default)]
pub(crate) struct Reserve {
    directory: PathBuf,
    bytes_max: u64,
    /// Held while the file changes its size.
    resizing: Mutex<()>,
    /// Set if a write has failed for lack of space since [`Reserve::take_alarm`] was last called.
    alarm: AtomicBool,
    /// Set if the file system does not support `fallocate`.
    is_unsupported: AtomicBool,
}

/// The size of a file system, and how much of it is available.
#[derive(Clone, Copy, Debug)]
struct Space {
    total_bytes: u64,
    free_bytes: u64,
}

impl Reserve {
    /// Describes a reserve of at most `bytes_max` in `directory`. [`Reserve::refill`] creates the file.
    pub(crate) fn new(directory: &Path, bytes_max: u64) -> Self {
        Self {
            directory: directory.to_owned(),
            bytes_max,
            ..Self::default()
        }
    }

    /// Returns how many bytes the reserve can still release.
    pub(crate) fn held_bytes(&self) -> u64 {
        if self.bytes_max == 0 {
            return 0;
        }
        // A copy of the directory can have a sparse file, so count only the allocated blocks.
        self.path()
            .metadata()
            .map_or(0, |file| file.len().min(file.blocks() * 512))
    }

    /// Returns the size of a complete reserve on this file system.
    pub(crate) fn target_bytes(&self) -> u64 {
        self.space().map_or(0, |space| target_bytes(self.bytes_max, space))
    }

    /// Grows the reserve towards its target, leaving `keep_free_bytes` available.
    pub(crate) fn refill(&self, keep_free_bytes: u64) {
        self.refill_to(self.bytes_max, keep_free_bytes);
    }

    /// Runs `write`, and repeats it after releasing a step for as long as it fails for lack of space.
    ///
    /// # Errors
    /// The last error of `write`.
    pub(crate) fn retry<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            match write() {
                Err(error) if error.kind() == io::ErrorKind::StorageFull && self.release(STEP_BYTES) => {
                    self.alarm.store(true, Ordering::Relaxed);
                }
                result => return result,
            }
        }
    }

    /// Runs `work`, which cannot be retried, with `bytes` available if the reserve has that much. Afterwards the unused
    /// space returns to the reserve.
    pub(crate) fn lend<T>(&self, bytes: u64, work: impl FnOnce() -> T) -> T {
        let (missing, held) = (self.missing_bytes(bytes), self.held_bytes());
        let has_released = missing > 0 && self.release(missing);
        let result = work();
        if has_released {
            self.refill_to(held, STEP_BYTES);
        }
        result
    }

    /// Returns how much the reserve would have to release for `bytes` to be available.
    pub(crate) fn missing_bytes(&self, bytes: u64) -> u64 {
        self.space().map_or(0, |space| bytes.saturating_sub(space.free_bytes))
    }

    /// Returns whether a write has failed for lack of space since the last call.
    pub(crate) fn take_alarm(&self) -> bool {
        self.alarm.load(Ordering::Relaxed) && self.alarm.swap(false, Ordering::Relaxed)
    }

    fn refill_to(&self, limit_bytes: u64, keep_free_bytes: u64) {
        let _resizing = self.resizing.lock();
        let Some(space) = self.space().filter(|_| !self.is_unsupported.load(Ordering::Relaxed)) else {
            return;
        };
        let Some(size) = refilled_bytes(
            self.held_bytes(),
            target_bytes(limit_bytes, space),
            space,
            keep_free_bytes,
        ) else {
            return;
        };
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.path());
        match file.and_then(|file| Ok(rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, size)?)) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                self.is_unsupported.store(true, Ordering::Relaxed);
                tracing::info!(path = %self.path().display(), "The file system does not support fallocate, so there is no disk reserve");
            }
            Err(error) => tracing::debug!(path = %self.path().display(), %error, "Could not refill the disk reserve"),
            Ok(()) => {}
        }
    }

    /// Gives up to `bytes` back to the file system, and returns whether anything was released.
    fn release(&self, bytes: u64) -> bool {
        let _resizing = self.resizing.lock();
        let held = self.held_bytes();
        let shrink = || {
            let file = File::options().write(true).open(self.path())?;
            file.set_len(held.saturating_sub(bytes))?;
            // A journaling file system reuses the blocks only after it has committed their release.
            file.sync_all()
        };
        held > 0 && shrink().is_ok()
    }

    /// Returns the file system's size and free space, or `None` if no reserve is configured or `statvfs` fails.
    fn space(&self) -> Option<Space> {
        let stat = (self.bytes_max > 0)
            .then(|| nix::sys::statvfs::statvfs(&self.directory))?
            .ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.fragment_size());
        Some(Space {
            total_bytes: bytes(stat.blocks()),
            free_bytes: bytes(stat.blocks_available()),
        })
    }

    fn path(&self) -> PathBuf {
        self.directory.join(FILE)
    }
}

fn target_bytes(bytes_max: u64, space: Space) -> u64 {
    bytes_max.min(space.total_bytes / DISK_SHARE) / STEP_BYTES * STEP_BYTES
}

/// Returns the size to which the reserve grows now, or `None` if it stays as it is.
fn refilled_bytes(held_bytes: u64, target_bytes: u64, space: Space, keep_free_bytes: u64) -> Option<u64> {
    let size = target_bytes.min(held_bytes.saturating_add(space.free_bytes.saturating_sub(keep_free_bytes)))
        / STEP_BYTES
        * STEP_BYTES;
    (size > held_bytes).then_some(size)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_reserve_is_proportionate_and_takes_only_spare_space() {
        let space = |total: u64, free: u64| Space {
            total_bytes: total * MIB,
            free_bytes: free * MIB,
        };
        assert_eq!(
            [160, 512, 100_000].map(|total| target_bytes(64 * MIB, space(total, 0)) / MIB),
            [10, 32, 64]
        );
        let refilled = |held: u64, free: u64| {
            refilled_bytes(held * MIB, 32 * MIB, space(512, free), 64 * MIB).map(|size| size / MIB)
        };
        assert_eq!(
            [refilled(0, 500), refilled(10, 70), refilled(10, 64), refilled(32, 500)],
            [Some(32), Some(16), None, None]
        );
    }

    #[test]
    fn only_a_write_without_space_is_repeated_and_only_while_the_reserve_lasts() {
        let directory = tempfile::tempdir().unwrap();
        let reserve = Reserve::new(directory.path(), 4 * STEP_BYTES);
        reserve.refill(0);
        let attempts = |kind: io::ErrorKind, failures: u32| {
            let mut count = 0;
            let result = reserve.retry(|| {
                count += 1;
                if count > failures { Ok(()) } else { Err(kind.into()) }
            });
            (
                count,
                result.is_ok(),
                reserve.held_bytes() / STEP_BYTES,
                reserve.take_alarm(),
            )
        };
        assert_eq!(attempts(io::ErrorKind::Other, 1), (1, false, 4, false));
        assert_eq!(attempts(io::ErrorKind::StorageFull, 1), (2, true, 3, true));
        assert_eq!(attempts(io::ErrorKind::StorageFull, 9), (4, false, 0, true));
    }
}
