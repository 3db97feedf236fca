//! Reads stored state. Only a path that does not exist is absent. Any other failure is an error that names the path,
//! because a caller that took unreadable state for absent would delete or replace it.
//!
//! This module is internal to Trierarch, and may change in any release.

use std::fmt::Display;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// Reads and decodes a file. Returns `None` if it does not exist.
///
/// # Errors
/// Returns the I/O error, or `InvalidData` if `decode` fails.
pub fn read<T, E: Display>(path: &Path, decode: impl FnOnce(&[u8]) -> Result<T, E>) -> io::Result<Option<T>> {
    let Some(bytes) = if_present(path, fs::read(path))? else {
        return Ok(None);
    };

    decode(&bytes).map(Some).map_err(|error| {
        let text = format!("{} is damaged or from a newer release: {error}", path.display());
        io::Error::new(ErrorKind::InvalidData, text)
    })
}

/// Returns the paths of a directory's entries, in no particular order. A directory that does not exist has none.
///
/// # Errors
/// Fails if the directory cannot be listed completely.
pub fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let listing = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    Ok(if_present(directory, listing)?.unwrap_or_default())
}

/// Returns whether a path exists.
///
/// # Errors
/// Fails if that cannot be determined, where [`Path::exists`] would return false.
pub fn exists(path: &Path) -> io::Result<bool> {
    Ok(if_present(path, fs::metadata(path))?.is_some())
}

fn if_present<T>(path: &Path, outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::new(
            error.kind(),
            format!("cannot read {}: {error}", path.display()),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_path_is_absent() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("number");
        let number = || read(&path, |bytes| String::from_utf8_lossy(bytes).parse::<u8>());
        assert_eq!(number().unwrap(), None);
        assert!(entries(&path).unwrap().is_empty() && !exists(&path).unwrap());

        fs::write(&path, "7").unwrap();
        assert_eq!(number().unwrap(), Some(7));
        assert_eq!(entries(directory.path()).unwrap(), [path.as_path()]);

        fs::write(&path, "").unwrap();
        assert_eq!(number().unwrap_err().kind(), ErrorKind::InvalidData);

        // Not even root can read a link to itself.
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&path, &path).unwrap();
        for error in [number().err(), entries(&path).err(), exists(&path).err()] {
            assert!(error.unwrap().to_string().contains(path.to_str().unwrap()));
        }
    }
}
