//! `trierarch down`: stops a cluster and removes it.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use trierarch_primitives::stored;

use crate::cluster::sudo_user::SudoUser;
use crate::cluster::teardown::{RemoveOptions, remove, take_down};
use crate::cluster::topology::Topology;
use crate::cluster::{aside, kept_volumes, lock};

/// Arguments of `down`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Removes every object, the pods with their volumes, the keys and the logs of the cluster. Images are kept, so that the next cluster can use
them; `--images` removes them too. With `--keep-volumes`, claims with the same names get their data back in the next cluster. `trierarch stop`
stops the cluster's processes and keeps all data.")]
pub struct Args {
    /// Data directory of the cluster
    #[arg(long, default_value = crate::DEFAULT_DATA_DIR, env = "TRIERARCH_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Also remove the images
    #[arg(long)]
    pub images: bool,
    /// Keep the data of PersistentVolumeClaims of the default storage class for the next cluster
    #[arg(long)]
    pub keep_volumes: bool,
}

/// Stops the cluster and removes it.
///
/// # Errors
/// Fails if a part of the cluster cannot be removed.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let data_dir = std::path::absolute(&args.data_dir)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let _lock = lock::acquire(&data_dir)?;
    let Some(topology) = crate::cluster::load(&data_dir)? else {
        if args.images {
            crate::data_dir::mount_images(&data_dir.join("images"))?;
            ensure_is_image_store(&data_dir.join("images"))?;
            crate::cluster::shared_folders::remove_images(&data_dir)?;
            if crate::rootless::is_inside() {
                // A killed build leaves files behind that the user cannot delete.
                crate::standalone::builder::remove_abandoned(&data_dir)?;
            }
        }
        if kept_volumes::are_kept(&data_dir) && !args.keep_volumes {
            crate::data_dir::prepare(&data_dir)?;
            ["nodes", kept_volumes::VOLUMES_FILE]
                .iter()
                .try_for_each(|name| remove(&data_dir.join(name)))?;
            println!("Removed the volumes kept from the previous cluster.");
        }
        crate::data_dir::release(&data_dir)?;
        crate::rootless::release_holder();
        println!("No cluster is up in {}.", data_dir.display());
        print_aside(&data_dir);
        return Ok(());
    };
    let kept_volume_count = if args.keep_volumes {
        crate::invocation::block_on_runtime(&runtime, kept_volumes::save(&topology))?
    } else {
        0
    };
    if kept_volume_count == 0 {
        remove(&data_dir.join(kept_volumes::VOLUMES_FILE))?;
    }
    crate::invocation::block_on_runtime(
        &runtime,
        take_down(
            &topology,
            RemoveOptions {
                images: args.images,
                logs: true,
            },
        ),
    )?;
    if let Some(caller) = SudoUser::find() {
        caller.remove_kubeconfig(&topology);
    }
    crate::rootless::release_holder();
    println!(
        "Cluster {:?} is down. {}",
        topology.name,
        removal_summary(&topology, args.images, kept_volume_count)
    );
    print_aside(&data_dir);
    Ok(())
}

/// Fails for a directory with the user's own files, which a wrong `--data-dir` may contain under the name `images`.
fn ensure_is_image_store(directory: &Path) -> anyhow::Result<()> {
    let is_empty = stored::entries(directory)?
        .iter()
        .all(|path| path.ends_with("lost+found"));
    // An interrupted removal leaves only some of these.
    let has_store_entry = ["layers/empty", "chains", "ingest", "referrers"]
        .iter()
        .any(|name| directory.join(name).is_dir());
    ensure!(
        is_empty || has_store_entry,
        "{} is not an image store, so nothing was removed: check --data-dir",
        directory.display()
    );
    Ok(())
}

fn print_aside(data_dir: &Path) {
    let method = match crate::rootless::is_inside() {
        true => " with unshare --map-auto --map-root-user rm -r",
        false => "",
    };
    for directory in aside::list(data_dir) {
        println!(
            "{} still holds data and keys that were moved aside; delete it{method} when you no longer need them.",
            directory.display()
        );
    }
}

/// Returns a summary of what was removed and what was kept.
fn removal_summary(topology: &Topology, images: bool, kept_volumes: usize) -> String {
    let directory = topology.data_dir.display();
    let (contents, volumes) = match kept_volumes {
        0 => ("pods and volumes", String::new()),
        count => (
            "pods",
            format!(" Volumes kept for the next trierarch up: {count}; trierarch down removes them."),
        ),
    };
    let nodes = match topology.nodes.len() {
        0 => String::new(),
        1 => format!(", its node with {contents}"),
        count => format!(", its {count} nodes with {contents}"),
    };
    let images_note = match images {
        true => format!("The images in {directory} were also removed."),
        false if crate::rootless::is_inside() => {
            format!("Images stay in {directory}/images; --images removes them too, which rm cannot do.")
        }
        false => format!("Images stay in {directory}/images; --images removes them too."),
    };
    format!("Removed: every object{nodes}, keys and logs. {images_note}{volumes}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_foreign_or_unreadable_folder_is_not_an_image_store() {
        let dir = tempfile::tempdir().unwrap();
        let images = dir.path().join("images");
        ensure_is_image_store(&images).unwrap();

        std::os::unix::fs::symlink(&images, &images).unwrap();
        ensure_is_image_store(&images).unwrap_err();

        std::fs::remove_file(&images).unwrap();
        for (added, is_accepted) in [("lost+found", true), ("photos", false), ("chains", true)] {
            std::fs::create_dir_all(images.join(added)).unwrap();
            assert_eq!(ensure_is_image_store(&images).is_ok(), is_accepted, "{added}");
        }
    }
}
