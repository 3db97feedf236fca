//! Limits the size of a directory by a project quota: ext4 and XFS have them when they are mounted with `prjquota` (`Spec:` quotactl(2)).

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::sys::{project_of, project_quota, set_project};

/// Lower ones are left to the machine's administrator.
const PROJECTS: std::ops::Range<u32> = 1 << 28..1 << 29;

/// Puts a new, empty directory into a project that nothing else has. Returns whether the file system can.
///
/// # Errors
/// It can, but refuses.
pub fn assign(directory: &Path, bytes: u64) -> io::Result<bool> {
    let opened = File::open(directory)?;
    // the search begins by the inode, so that two at the same time do not find the same
    let first = u32::try_from(opened.metadata()?.ino().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 37).unwrap_or(0);
    for project in PROJECTS.start + first..PROJECTS.end {
        match project_quota(opened.as_fd(), project, None) {
            Ok(true) => continue,
            // "not found" is what XFS says of a free one
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Ok(false),
            _ => return set_project(opened.as_fd(), project).and_then(|()| set_limit(directory, bytes)).map(|()| true),
        }
    }
    Ok(false)
}

/// Changes the limit of a directory that has been [assigned](assign); 0 lifts it. Any other directory stays as it is.
///
/// # Errors
/// The file system refuses.
pub fn set_limit(directory: &Path, bytes: u64) -> io::Result<()> {
    let Ok(opened) = File::open(directory) else { return Ok(()) };
    match project_of(opened.as_fd()) {
        Ok(project) if PROJECTS.contains(&project) => project_quota(opened.as_fd(), project, Some(bytes.div_ceil(1024))).map(drop),
        _ => Ok(()),
    }
}
