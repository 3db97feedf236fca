//! Moves unusable cluster data to a backup directory. It is never deleted, because the user may be able to recover it.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};

use crate::data_dir::entries::CLUSTER_ENTRIES;

/// Moves the cluster's files into a new `aside-TIME` directory in `data_dir`, and returns its path.
///
/// # Errors
/// Fails if a master's or node's directory is or contains a mount point, or if an entry cannot be moved.
pub fn move_to_backup(data_dir: &Path, now: jiff::Timestamp) -> anyhow::Result<PathBuf> {
    move_entries(data_dir, &CLUSTER_ENTRIES, now)
}

/// Like [`move_to_backup`], but moves only `entries`, which are paths below `data_dir`.
///
/// # Errors
/// Fails if an entry is or contains a mount point, or cannot be moved.
pub fn move_entries(data_dir: &Path, entries: &[impl AsRef<Path>], now: jiff::Timestamp) -> anyhow::Result<PathBuf> {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mount_points = entries
        .iter()
        .flat_map(|part| mounts_below(&mounts, &data_dir.join(part)))
        .collect::<Vec<_>>();
    if let Some(mount_point) = mount_points.first() {
        bail!(
            "{} is a mount point: move its contents elsewhere, then try again",
            mount_point.display()
        );
    }
    let backup_dir = data_dir.join(crate::data_dir::entries::unused_backup_name(data_dir, now, ""));
    for part in entries {
        let target = backup_dir.join(part);
        for directory in [&backup_dir, target.parent().unwrap_or(&backup_dir)] {
            trierarch_runtime::private::create_dir(directory)
                .with_context(|| format!("cannot create {}", directory.display()))?;
        }
        match std::fs::rename(data_dir.join(part), target) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(error).with_context(|| {
                    format!(
                        "cannot move {} to {}",
                        data_dir.join(part).display(),
                        backup_dir.display()
                    )
                });
            }
            _ => {}
        }
    }
    Ok(backup_dir)
}

/// Returns the `aside-TIME` directories in `data_dir`, oldest first.
pub fn list(data_dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(data_dir).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> = entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("aside-"))
        .map(|entry| entry.path())
        .collect();
    found.sort();
    found
}

/// Returns the mount points at and below `directory`, newest first. `mounts` is the content of `/proc/self/mounts`
/// (`Spec:` proc(5): some characters are escaped in octal).
pub fn mounts_below(mounts: &str, directory: &Path) -> Vec<PathBuf> {
    let targets = mounts.lines().rev().filter_map(|line| line.split(' ').nth(1));
    targets
        .map(|target| PathBuf::from(unescape(target)))
        .filter(|target| target.starts_with(directory))
        .collect()
}

fn unescape(text: &str) -> String {
    [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")]
        .iter()
        .fold(text.to_owned(), |text, (code, character)| text.replace(code, character))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_moves_and_images_stay() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        for folder in ["masters/m1", "images", "log"] {
            std::fs::create_dir_all(dir.path().join(folder)).expect("made");
        }
        std::fs::write(dir.path().join("cluster.json"), "damaged").expect("written");
        let backup_dir = move_to_backup(dir.path(), "2026-12-21T05:06:07Z".parse().expect("a time")).expect("moved");
        assert_eq!(backup_dir, dir.path().join("aside-20261221-050607"));
        assert!(backup_dir.join("masters/m1").is_dir() && backup_dir.join("cluster.json").is_file());
        let mut left: Vec<_> = std::fs::read_dir(dir.path())
            .expect("there")
            .flatten()
            .map(|entry| entry.file_name())
            .collect();
        left.sort();
        assert_eq!(left, ["aside-20261221-050607", "images", "log"]);
        assert_eq!(list(dir.path()), [backup_dir]);
    }

    #[test]
    fn clusters_that_move_in_the_same_second_get_separate_directories() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let now = "2026-12-21T05:06:07Z".parse().expect("a time");
        let names = [
            "aside-20261221-050607",
            "aside-20261221-050607.2",
            "aside-20261221-050607.3",
        ];
        for name in names {
            std::fs::create_dir_all(dir.path().join("masters/m1")).expect("made");
            std::fs::write(dir.path().join("token"), name).expect("written");
            assert_eq!(move_to_backup(dir.path(), now).expect("moved"), dir.path().join(name));
        }
        for name in names {
            let token = std::fs::read_to_string(dir.path().join(name).join("token")).expect("kept");
            assert_eq!(token, name);
        }
    }

    #[test]
    fn mounts_are_found_by_path_prefix() {
        let mounts = "proc /proc proc rw 0 0\n/dev/sdb /data/masters/m1 ext4 rw 0 0\nnsfs /data/my\\040run/netns/m1 nsfs rw 0 0\nx /datax y rw 0 0\n";
        assert_eq!(
            mounts_below(mounts, Path::new("/data")),
            [Path::new("/data/my run/netns/m1"), Path::new("/data/masters/m1")]
        );
        assert_eq!(
            mounts_below(mounts, Path::new("/data/masters/m1")),
            [Path::new("/data/masters/m1")]
        );
        assert!(mounts_below(mounts, Path::new("/data/nodes")).is_empty());
    }
}
