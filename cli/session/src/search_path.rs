//! Finds a plugin that the user has named, as a shell would. Unlike in `programs`, relative entries of the PATH count.

use std::path::{Path, PathBuf};

use crate::programs::is_executable;

/// Returns the directories of the `PATH` in order, without empty entries.
pub fn folders() -> Vec<PathBuf> {
    let list = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&list)
        .filter(|folder| !folder.as_os_str().is_empty())
        .collect()
}

/// Returns the executable file of this name. A name with a slash is a path, and is not searched for.
pub fn find(name: &str) -> Option<PathBuf> {
    if name.contains('/') {
        return is_executable(Path::new(name)).then(|| name.into());
    }
    folders()
        .into_iter()
        .map(|folder| folder.join(name))
        .find(|path| is_executable(path))
}
