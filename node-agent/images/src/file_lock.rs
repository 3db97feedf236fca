//! Takes file locks with a time limit. Their holder may be another process, which may be stopped or stuck.

use std::fs::{File, TryLockError};
use std::io;
use std::time::Duration;

use trierarch_primitives::backoff;

/// The limit for locks that are held only while a few files are changed or unused content is removed.
pub(crate) const STORE_LIMIT: Duration = Duration::from_secs(300);
/// The limit for the lock that is held while a layer is extracted.
pub(crate) const EXTRACTION_LIMIT: Duration = Duration::from_secs(1800);
/// The longest pause between two attempts to take a lock.
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Repeats `try_lock`, which is [`File::try_lock`] or [`File::try_lock_shared`], until it succeeds or `limit` passes.
pub(crate) fn acquire(file: &File, try_lock: fn(&File) -> Result<(), TryLockError>, limit: Duration) -> io::Result<()> {
    let (mut waited, mut pause) = (Duration::ZERO, Duration::from_micros(200));
    loop {
        match try_lock(file) {
            Err(TryLockError::WouldBlock) if waited < limit => {}
            Err(TryLockError::WouldBlock) => {
                let message =
                    format!("another operation has held the lock for {limit:?}: find its process with lslocks");
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
            outcome => return outcome.map_err(io::Error::from),
        }
        #[expect(clippy::disallowed_methods, reason = "flock has no timeout, and cannot be polled")]
        std::thread::sleep(pause);
        waited += pause;
        pause = backoff::doubled(pause, PAUSE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_ends_with_the_lock_or_the_limit() {
        let holder = tempfile::NamedTempFile::new().unwrap();
        let file = holder.reopen().unwrap();
        holder.as_file().lock().unwrap();
        let error = acquire(&file, File::try_lock_shared, Duration::from_millis(5)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| acquire(&file, File::try_lock, STORE_LIMIT));
            holder.as_file().unlock().unwrap();
            waiting.join().unwrap().unwrap();
        });
        assert!(holder.as_file().try_lock().is_err());
    }
}
