//! Stops a cluster's processes and removes its files.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context as _;

use trierarch_primitives::stored;

use crate::cluster::supervisor::SupervisorCommand;
use crate::cluster::topology::Topology;
use crate::cluster::{kept_volumes, shared_folders, stop};
use crate::data_dir::entries::CLUSTER_ENTRIES;

/// Selects the optional data to remove along with a cluster.
#[derive(Clone, Copy, Debug)]
pub struct RemoveOptions {
    /// Whether to remove the images.
    pub images: bool,
    /// Whether to remove the logs. They are kept after a failed start, because they show the cause.
    pub logs: bool,
}

/// Stops the cluster's remaining processes and removes its files, except for [kept volumes](kept_volumes).
///
/// # Errors
/// Fails if a process cannot be stopped or a file cannot be removed.
pub async fn take_down(topology: &Topology, options: RemoveOptions) -> anyhow::Result<()> {
    stop::stop(topology, &SupervisorCommand::Down).await?;
    // Nodes and images may be on a separate file system.
    crate::data_dir::prepare(&topology.data_dir)?;
    shared_folders::remove_builds(&topology.data_dir)?;
    let images = topology.data_dir.join("images");
    if !options.images
        && images.is_dir()
        && let Err(error) = trierarch_images::Store::open(images).and_then(|store| store.detach_from_cluster())
    {
        tracing::warn!(
            error = trierarch_images::chain(&error),
            "Could not remove the images stored only in the cluster's registry"
        );
    }
    if options.images {
        shared_folders::remove_images(&topology.data_dir)?;
    }
    if options.logs {
        shared_folders::remove_logs(&topology.data_dir)?;
    }
    // The cluster's description is removed last, so that the next `down` can finish an interrupted one.
    for name in [crate::data_dir::entries::STAGING_DIR]
        .into_iter()
        .chain(CLUSTER_ENTRIES)
    {
        let path = topology.data_dir.join(name);
        if name == "nodes" && stored::exists(&topology.data_dir.join(kept_volumes::VOLUMES_FILE))? {
            remove_all_but_volumes(&path)
        } else {
            remove(&path)
        }?;
    }
    crate::data_dir::release(&topology.data_dir)
}

fn remove_all_but_volumes(nodes: &Path) -> anyhow::Result<()> {
    for node in stored::entries(nodes)?.iter().filter(|node| node.is_dir()) {
        stored::entries(node)?
            .iter()
            .filter(|part| !part.ends_with("volumes"))
            .try_for_each(|part| remove(part))?;
    }
    Ok(())
}

/// Removes a file or directory if it exists.
///
/// # Errors
/// Fails if the path exists and cannot be removed.
pub fn remove(path: &Path) -> anyhow::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::IsADirectory || path.is_dir() => remove_directory(path),
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Removes a directory recursively. A file system mounted at or below it is emptied and stays mounted.
pub fn remove_directory(path: &Path) -> anyhow::Result<()> {
    let removed = match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() == ErrorKind::ResourceBusy => remove_contents(path),
        removed => removed,
    };
    match removed {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

fn remove_contents(directory: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => remove_contents(&entry.path())?,
            false => std::fs::remove_file(entry.path())?,
        }
    }
    match std::fs::remove_dir(directory) {
        // The directory is a mount point or contains one.
        Err(error) if matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::DirectoryNotEmpty) => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_volumes_stay_and_a_failed_listing_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let nodes = dir.path().join("nodes");
        remove_all_but_volumes(&nodes).unwrap();

        std::os::unix::fs::symlink(&nodes, &nodes).unwrap();
        remove_all_but_volumes(&nodes).unwrap_err();

        std::fs::remove_file(&nodes).unwrap();
        for part in ["n1/volumes/a", "n1/pods/a"] {
            std::fs::create_dir_all(nodes.join(part)).unwrap();
        }
        remove_all_but_volumes(&nodes).unwrap();
        assert!(nodes.join("n1/volumes/a").exists() && !nodes.join("n1/pods").exists());
    }
}
