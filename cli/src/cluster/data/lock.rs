//! A lock that lets only one command change a cluster at a time. Two concurrent `up` commands, or a `stop` during `up`,
//! would undo each other's work.

use std::fs::{File, TryLockError};
use std::path::Path;

use anyhow::Context as _;

/// The lock guard. The lock is released when the guard is dropped or the process exits for any reason.
#[derive(Debug)]
pub struct DataDirLock {
    _directory: File,
}

/// Takes the lock on `data_dir`, waiting for any other command that holds it. Returns `None` if the directory does not
/// exist.
///
/// # Errors
/// Fails if the directory cannot be opened or locked.
pub fn acquire(data_dir: &Path) -> anyhow::Result<Option<DataDirLock>> {
    let error_context = || format!("cannot lock {}", data_dir.display());
    let directory = match File::open(data_dir) {
        Ok(directory) => directory,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(error_context),
    };
    match directory.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            eprintln!(
                "Waiting for another trierarch command that changes the cluster in {} ...",
                data_dir.display()
            );
            directory.lock().with_context(error_context)?;
        }
        Err(TryLockError::Error(error)) => return Err(error).with_context(error_context),
    }
    Ok(Some(DataDirLock { _directory: directory }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_waits_for_the_first() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert!(acquire(&dir.path().join("missing")).expect("no directory").is_none());
        let first = acquire(dir.path()).expect("free").expect("there");
        let (done, waited) = std::sync::mpsc::channel();
        let path = dir.path().to_owned();
        let second = std::thread::spawn(move || {
            let held = acquire(&path).expect("free in the end");
            done.send(()).expect("the test listens");
            drop(held);
        });
        assert!(waited.try_recv().is_err());
        drop(first);
        waited.recv().expect("the lock is free");
        second.join().expect("no panic");
    }
}
