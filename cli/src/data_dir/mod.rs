//! Prepares the data directory: restricts it to its owner, and ensures that it can store containers on any underlying file
//! system.

mod disk;
pub mod entries;
mod failure;
mod loop_device;
mod probe;
#[cfg(test)]
mod test_support;

use std::io;
use std::path::Path;

use anyhow::Context as _;
pub use disk::{release, unlock_image};
pub use failure::advise_on_disk_failure;
use trierarch_runtime::private;

use self::entries::{CLUSTER_ENTRIES, unused_backup_name};
use crate::cluster::kept_volumes;

/// The subdirectories that hold data. Each is made private separately, because the data directory may have to stay
/// accessible.
const DATA_SUBDIRS: [&str; 9] = [
    "masters",
    "nodes",
    "images",
    "log",
    "run",
    "local",
    "builds",
    disk::DISK_DIR,
    crate::rootless::HOLDER_DIR,
];
/// The subdirectories that store containers and unpacked images.
const CONTAINER_DIRS: [&str; 4] = ["images", "nodes", "local", "builds"];
/// The prefixes of other names that Trierarch creates: backups, kept volumes and leftovers of killed commands.
const OWN_PREFIXES: [&str; 5] = [
    "aside-",
    self::entries::STAGING_DIR,
    "kubeconfig.",
    kept_volumes::VOLUMES_FILE,
    probe::PREFIX,
];

/// Creates the data directory, or restricts the permissions of an existing one and of anything that an earlier version
/// left accessible in it. If the directory also holds other programs' data, it stays accessible and only Trierarch's
/// entries are restricted. Mounts the directory's ext4 image if it has one.
///
/// # Errors
/// Fails if the directory cannot be created, restricted or mounted, for example because it belongs to root and this
/// process is not root.
pub fn prepare(data_dir: &Path) -> anyhow::Result<()> {
    make_private(data_dir)?;
    disk::mount_existing(data_dir, &CONTAINER_DIRS).map(drop)
}

/// Like [`prepare`], for commands that start containers or build images. Also creates an ext4 image if the file system
/// cannot store containers.
///
/// # Errors
/// Fails as [`prepare`] does, or with the cause and a fix if containers cannot be stored there at all. A newly created
/// directory is removed again.
pub fn prepare_for_containers(data_dir: &Path) -> anyhow::Result<()> {
    let is_new = !data_dir.exists();
    make_private(data_dir)?;
    let result = disk::ensure_container_storage(data_dir, &CONTAINER_DIRS);
    if result.is_err() && is_new {
        let _best_effort = std::fs::remove_dir(data_dir);
    }
    result
}

/// Like [`prepare_for_containers`], but also succeeds where mounting is not permitted, because only `RUN` needs mounts.
pub(crate) fn prepare_for_build(data_dir: &Path) -> anyhow::Result<()> {
    if trierarch_images::is_root_without_mounts() {
        prepare(data_dir)
    } else {
        prepare_for_containers(data_dir)
    }
}

/// Like [`prepare_for_containers`], for the directories of a single node.
///
/// # Errors
/// Fails if a directory cannot be created or cannot store containers.
pub fn prepare_for_node(data_dir: &Path, images_dir: &Path) -> anyhow::Result<()> {
    let ensure_storage = |directory: &Path, parts: &[&str]| {
        if !directory.exists() {
            private::create_dir(directory).with_context(|| format!("cannot create {}", directory.display()))?;
        }
        disk::ensure_container_storage(directory, parts)
    };
    ensure_storage(data_dir, &["containers", "pods"])?;
    parent_and_name(images_dir).map_or(Ok(()), |(parent, name)| ensure_storage(parent, &[name]))
}

/// Mounts the ext4 image that [`prepare_for_node`] created, if there is one.
///
/// # Errors
/// Fails if the image cannot be mounted.
pub fn mount_for_node(data_dir: &Path) -> anyhow::Result<()> {
    disk::mount_existing(data_dir, &["containers", "pods", "images"]).map(drop)
}

/// Mounts the images directory if it is in an ext4 image. Masters do not need one, but another command may have created
/// it.
///
/// # Errors
/// Fails if the ext4 image cannot be mounted.
pub fn mount_images(images_dir: &Path) -> anyhow::Result<()> {
    parent_and_name(images_dir).map_or(Ok(()), |(parent, name)| disk::mount_existing(parent, &[name]).map(drop))
}

fn parent_and_name(directory: &Path) -> Option<(&Path, &str)> {
    Some((directory.parent()?, directory.file_name()?.to_str()?))
}

/// Renames the `nodes` directory to a backup if it is in an ext4 image, because it then cannot be moved with the
/// cluster's other files.
///
/// # Errors
/// Fails if the directory is in use.
pub fn back_up_nodes_dir(data_dir: &Path, now: jiff::Timestamp) -> anyhow::Result<()> {
    let backup_name = unused_backup_name(data_dir, now, "-nodes");
    if disk::rename(data_dir, "nodes", &backup_name)? {
        eprintln!("The nodes' data was moved to {}.", data_dir.join(backup_name).display());
    }
    Ok(())
}

fn make_private(data_dir: &Path) -> anyhow::Result<()> {
    let restrict = || -> io::Result<()> {
        private::create_dir_among_others(data_dir, is_ours)?;
        DATA_SUBDIRS
            .iter()
            .map(|folder| data_dir.join(folder))
            .filter(|path| path.is_dir())
            .try_for_each(|path| private::restrict_to_owner(&path))
    };
    restrict().map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied if !nix::unistd::geteuid().is_root() => {
            anyhow::anyhow!(
                "this user cannot write to {}: choose another --data-dir, or try: sudo trierarch ...",
                data_dir.display()
            )
        }
        _ => anyhow::Error::new(error).context(format!("cannot create {}", data_dir.display())),
    })
}

fn is_ours(name: &str) -> bool {
    DATA_SUBDIRS.contains(&name)
        || CLUSTER_ENTRIES.contains(&name)
        || OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    use super::*;

    /// Creates a data directory with `mode` and the subdirectories `names`, prepares it, and returns the resulting
    /// modes of the directory and of `local`.
    fn modes_after_prepare(mode: u32, names: &[&str]) -> (u32, u32) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let data_dir = dir.path().join("data");
        for (path, mode) in [(data_dir.clone(), mode)]
            .into_iter()
            .chain(names.iter().map(|name| (data_dir.join(name), 0o755)))
        {
            fs::create_dir(&path).expect("made");
            fs::set_permissions(&path, Permissions::from_mode(mode)).expect("opened");
        }
        prepare(&data_dir).expect("closed");
        let mode = |path: &Path| fs::metadata(path).expect("there").mode() & 0o7777;
        (mode(&data_dir), mode(&data_dir.join("local")))
    }

    #[test]
    fn new_and_existing_directories_are_made_private() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let new = dir.path().join("above/data");
        prepare(&new).expect("made");
        assert_eq!(fs::metadata(new).expect("there").mode() & 0o7777, 0o700);
        assert_eq!(
            modes_after_prepare(0o755, &["local", "masters", "aside-20261221-050607", "lost+found"]),
            (0o700, 0o700)
        );
    }

    #[test]
    fn a_shared_directory_stays_accessible() {
        assert_eq!(modes_after_prepare(0o755, &["local", "postgres"]), (0o755, 0o700));
        // a user with write access could replace Trierarch's entries
        assert_eq!(modes_after_prepare(0o775, &["local", "postgres"]), (0o700, 0o700));
        assert_eq!(
            modes_after_prepare(0o1777, &["local", "postgres"]),
            (0o1777, 0o700),
            "as /tmp"
        );
    }
}
