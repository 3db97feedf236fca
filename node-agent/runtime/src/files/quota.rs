//! Limits the size of a directory with a project quota. ext4 and XFS support these when mounted with `prjquota`
//! (`Spec:` quotactl(2)).

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::sys::{project_of, project_quota, set_project};

/// The project IDs that the runtime uses. Lower IDs are left to the host's administrator.
const PROJECTS: std::ops::Range<u32> = 1 << 28..1 << 29;

/// Assigns a new, empty directory to an unused project and sets its limit. Returns whether the file system supports
/// project quotas.
///
/// # Errors
/// Returns an error if the directory cannot be opened, or if quotas are supported but the assignment fails.
pub fn assign(directory: &Path, bytes: u64) -> io::Result<bool> {
    let dir_file = File::open(directory)?;
    // Derive the first candidate from the inode number, so that concurrent calls do not pick the same project.
    let first = u32::try_from(dir_file.metadata()?.ino().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 37).unwrap_or(0);
    for project in PROJECTS.start + first..PROJECTS.end {
        match project_quota(dir_file.as_fd(), project, None) {
            Ok(true) => continue,
            // XFS reports an unused project as "not found".
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Ok(false),
            _ => {
                return set_project(dir_file.as_fd(), project)
                    .and_then(|()| set_limit(directory, bytes))
                    .map(|()| true);
            }
        }
    }
    Ok(false)
}

/// Changes the limit of an [assigned](assign) directory; 0 removes the limit. Does nothing for any other directory.
///
/// # Errors
/// Returns an error if the file system rejects the change.
pub fn set_limit(directory: &Path, bytes: u64) -> io::Result<()> {
    let Ok(dir_file) = File::open(directory) else {
        return Ok(());
    };
    match project_of(dir_file.as_fd()) {
        Ok(project) if PROJECTS.contains(&project) => {
            project_quota(dir_file.as_fd(), project, Some(bytes.div_ceil(1024))).map(drop)
        }
        _ => Ok(()),
    }
}
