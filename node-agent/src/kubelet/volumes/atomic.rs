//! Replaces a directory's files atomically: readers see either the old set or the new one, never a mixture.
//!
//! Layout: `..TIMESTAMP.RANDOM/` holds the files, `..data` links to it, and each visible name links through `..data`. A
//! set is replaced by renaming one link.
//!
//! A visible entry that is not a link is a mount point of a container, or a directory above one. Removing or replacing
//! it would detach the mount, so it stays. Such a directory has a link for each of the set's entries in it.

use std::collections::BTreeSet;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::payload::Payload;

pub(super) const DATA: &str = "..data";
const DATA_NEW: &str = "..data_tmp";

/// Makes `dir` contain exactly `payload`. `version` names the new set and must not have been used before. Returns
/// whether anything changed.
///
/// # Errors
/// Returns an error if a file system operation fails. The old set remains visible until the new one is complete.
pub fn write(dir: &Path, payload: &Payload, version: &str, group: Option<u32>) -> io::Result<bool> {
    let current = fs::read_link(dir.join(DATA)).ok();
    if let Some(current) = &current
        && matches_payload(&dir.join(current), payload)?
    {
        return Ok(false);
    }
    let name = format!("..{version}");
    let new_set = dir.join(&name);
    fs::create_dir(&new_set)?;
    fs::set_permissions(
        &new_set,
        fs::Permissions::from_mode(if group.is_some() { 0o2775 } else { 0o755 }),
    )?;
    chown(&new_set, None, group)?;
    for (path, file) in payload {
        let target = new_set.join(path);
        if let Some(parent) = target.parent()
            && parent != new_set
        {
            fs::create_dir_all(parent)?;
            let mut ancestor = parent;
            while ancestor != new_set {
                fs::set_permissions(
                    ancestor,
                    fs::Permissions::from_mode(if group.is_some() { 0o2775 } else { 0o755 }),
                )?;
                chown(ancestor, None, group)?;
                ancestor = ancestor.parent().unwrap_or(&new_set);
            }
        }
        fs::write(&target, &file.data)?;
        chown(&target, file.uid, group)?;
        // The group that owns the volume gets read access only, because volumes of this kind are never writable.
        let mode = if group.is_some() { file.mode | 0o440 } else { file.mode };
        fs::set_permissions(&target, fs::Permissions::from_mode(mode))?;
    }
    let _ = fs::remove_file(dir.join(DATA_NEW));
    symlink(&name, dir.join(DATA_NEW))?;
    fs::rename(dir.join(DATA_NEW), dir.join(DATA))?;
    link_entries(dir, Path::new(""))?;
    if let Some(old) = current {
        fs::remove_dir_all(dir.join(old))?;
    }
    Ok(true)
}

/// Updates the links in the visible directory `subdir` to match the current set.
fn link_entries(dir: &Path, subdir: &Path) -> io::Result<()> {
    let (visible, set) = (dir.join(subdir), dir.join(DATA).join(subdir));
    if set.is_dir() {
        let to_volume_root: PathBuf = subdir.iter().map(|_| "..").collect();
        for entry in fs::read_dir(&set)? {
            let name = entry?.file_name();
            if fs::symlink_metadata(visible.join(&name)).is_err() {
                symlink(to_volume_root.join(DATA).join(subdir).join(&name), visible.join(&name))?;
            }
        }
    }
    for entry in fs::read_dir(&visible)? {
        let entry = entry?;
        let (name, kind) = (entry.file_name(), entry.file_type()?);
        if subdir.as_os_str().is_empty() && name.as_encoded_bytes().starts_with(b"..") {
            continue;
        }
        let content = set.join(&name);
        if kind.is_dir() {
            link_entries(dir, &subdir.join(&name))?;
        } else if kind.is_symlink() {
            if !content.exists() {
                fs::remove_file(entry.path())?;
            }
        } else if content.is_file() {
            // Other containers mount nothing on this file and read the key through it. It is written in place to keep
            // its inode.
            let owner = fs::metadata(&content)?;
            fs::copy(&content, entry.path())?;
            chown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        } else {
            fs::File::create(entry.path())?;
        }
    }
    Ok(())
}

/// Creates a directory or file at the relative `path` that no later set removes. `path` must not contain `..`.
pub(super) fn make_mount_point(dir: &Path, path: &Path, is_directory: bool) -> io::Result<()> {
    let mut current = dir.to_owned();
    for name in path {
        current.push(name);
        if current.is_symlink() {
            fs::remove_file(&current)?;
        }
        if !current.exists() {
            create(&current, is_directory || current != dir.join(path))?;
        }
    }
    link_entries(dir, Path::new(""))
}

/// Creates a mount point inside the current set, for a container that mounts one of the set's directories through a
/// `subPath`.
pub(super) fn make_mount_point_in_set(path: &Path, is_directory: bool) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    path.parent().map(fs::create_dir_all).transpose()?;
    create(path, is_directory)
}

fn create(path: &Path, is_directory: bool) -> io::Result<()> {
    if is_directory {
        fs::create_dir(path)
    } else {
        fs::File::create_new(path)?.set_permissions(fs::Permissions::from_mode(0o000))
    }
}

/// Returns whether a file of a set was created by [`make_mount_point_in_set`].
fn is_mount_point(file: &Path) -> bool {
    fs::symlink_metadata(file).is_ok_and(|found| found.len() == 0 && found.mode() & 0o7777 == 0)
}

/// Returns whether the set in `dir` has the same paths and file contents as `payload`.
fn matches_payload(dir: &Path, payload: &Payload) -> io::Result<bool> {
    let mut found = BTreeSet::new();
    collect_file_paths(dir, "", &mut found)?;
    found.retain(|path| payload.contains_key(path) || !is_mount_point(&dir.join(path)));
    if found.len() != payload.len() {
        return Ok(false);
    }
    for (path, file) in payload {
        if !found.contains(path) || fs::read(dir.join(path))? != file.data {
            return Ok(false);
        }
    }
    Ok(true)
}

fn collect_file_paths(dir: &Path, prefix: &str, into: &mut BTreeSet<String>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            collect_file_paths(&entry.path(), &format!("{name}/"), into)?;
        } else {
            into.insert(name);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::payload::File;
    use super::*;

    fn payload(files: &[(&str, &str)]) -> Payload {
        files
            .iter()
            .map(|(p, d)| {
                (
                    (*p).to_owned(),
                    File {
                        data: d.as_bytes().to_vec().into(),
                        mode: 0o640,
                        uid: None,
                    },
                )
            })
            .collect()
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(dir)
            .unwrap()
            .map(|e| e.unwrap().file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn sets_replace_each_other() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        assert!(write(path, &payload(&[("a", "1"), ("d/e", "2")]), "v1", None).unwrap());
        assert_eq!(fs::read_to_string(path.join("d/e")).unwrap(), "2");
        assert_eq!(
            fs::metadata(path.join("a")).unwrap().permissions().mode() & 0o777,
            0o640
        );
        assert!(!write(path, &payload(&[("a", "1"), ("d/e", "2")]), "v2", None).unwrap());
        assert!(write(path, &payload(&[("a", "3"), ("f", "4")]), "v3", None).unwrap());
        assert_eq!(names(path), ["..data", "..v3", "a", "f"]);
        assert_eq!(fs::read_to_string(path.join("a")).unwrap(), "3");
        assert!(write(path, &Payload::new(), "v4", None).unwrap());
        assert_eq!(names(path), ["..data", "..v4"]);
    }

    #[test]
    #[cfg_attr(not(full_tests), ignore = "needs root")]
    fn mount_points_keep_their_inodes_and_hide_no_key_over_updates_as_root() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        write(path, &payload(&[("a", "1"), ("d/e", "2"), ("d/old", "3")]), "v1", None).unwrap();
        let points = [("new/deep", true), ("d/keys", true), ("file", false), ("a", false)];
        points
            .iter()
            .for_each(|(point, is_directory)| make_mount_point(path, Path::new(point), *is_directory).unwrap());
        let inodes = || points.map(|(point, _)| fs::symlink_metadata(path.join(point)).unwrap().ino());
        let (before, read) = (inodes(), |file: &str| fs::read_to_string(path.join(file)).unwrap());
        assert_eq!(["a", "d/e", "d/old"].map(read), ["1", "2", "3"]);
        assert!(
            write(
                path,
                &payload(&[("a", "4"), ("d/e", "5"), ("new/key", "6")]),
                "v2",
                None
            )
            .unwrap()
        );
        assert_eq!(["a", "d/e", "new/key"].map(read), ["4", "5", "6"]);
        assert_eq!(names(&path.join("d")), ["e", "keys"]);
        assert!(write(path, &Payload::new(), "v3", None).unwrap());
        assert_eq!((inodes(), read("a")), (before, String::new()));
        assert_eq!(names(path), ["..data", "..v3", "a", "d", "file", "new"]);
    }

    #[test]
    fn a_mount_point_inside_the_set_is_no_change() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &payload(&[("d/e", "1")]), "v1", None).unwrap();
        make_mount_point_in_set(&dir.path().join("..data/d/more/file"), false).unwrap();
        assert!(!write(dir.path(), &payload(&[("d/e", "1")]), "v2", None).unwrap());
    }

    #[test]
    fn a_reader_that_holds_the_old_set_keeps_it_until_it_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &payload(&[("a", "1"), ("b", "1")]), "v1", None).unwrap();
        let held = fs::read_link(dir.path().join("..data")).unwrap();
        assert_eq!(held, Path::new("..v1"));
        write(dir.path(), &payload(&[("a", "2"), ("b", "2")]), "v2", None).unwrap();
        assert_eq!(fs::read_link(dir.path().join("..data")).unwrap(), Path::new("..v2"));
    }
}
