//! Seals, which keep pods away from a directory that a transfer replaces. The seals of the directory `NAME` are in the
//! file `.NAME.sealed` beside it. Each blocks one PersistentVolume, so a kept volume of the directory can be restored.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use trierarch_api::failures::{VOLUME_HELD, VOLUME_REPLACED};

use super::{create_private_directory, ensure_running, is_absent, recorded_handles, remove_record, write_record};

const EXTENSION: &str = "sealed";

/// Is held while a file of seals is read and rewritten.
static CHANGING: Mutex<()> = Mutex::new(());

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Seal {
    /// The ID of the transfer.
    id: String,
    /// The name of the PersistentVolume.
    volume: String,
    /// Whether a kept volume has taken over the directory. Such a seal cannot be undone.
    is_final: bool,
}

fn path(directory: &Path) -> PathBuf {
    let name = directory.file_name().unwrap_or_default();
    directory.with_file_name(format!(".{}.{EXTENSION}", name.display()))
}

fn read(directory: &Path) -> io::Result<Vec<Seal>> {
    match fs::read(path(directory)) {
        Err(error) if is_absent(&error) => Ok(Vec::new()),
        bytes => serde_json::from_slice(&bytes?).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error)),
    }
}

fn change(directory: &Path, edit: impl FnOnce(&mut Vec<Seal>) -> io::Result<()>) -> io::Result<()> {
    let _changing = CHANGING.lock();
    let old = read(directory)?;
    let mut new = old.clone();
    edit(&mut new)?;
    if new == old {
        Ok(())
    } else if new.is_empty() {
        remove_record(&path(directory))
    } else {
        write_record(&path(directory), &new)
    }
}

/// Seals a directory durably, unless the session has been stopped.
pub(super) fn add(directory: &Path, id: &str, volume: &str, stopped: &CancellationToken) -> io::Result<()> {
    directory.parent().map_or(Ok(()), create_private_directory)?;
    change(directory, |seals| {
        if !seals.iter().any(|seal| seal.id == id && seal.volume == volume) {
            seals.push(Seal {
                id: id.to_owned(),
                volume: volume.to_owned(),
                is_final: false,
            });
        }
        ensure_running(stopped)
    })
}

/// Undoes the seals of a transfer, except those that are final.
pub(super) fn undo(root: &Path, id: &str) -> io::Result<()> {
    // A seal that is being written must not be missed.
    let handles = {
        let _changing = CHANGING.lock();
        recorded_handles(root, EXTENSION)?
    };
    for handle in handles {
        let undone = change(&root.join(handle), |seals| {
            seals.retain(|seal| seal.id != id || seal.is_final);
            Ok(())
        });
        match undone {
            // A damaged file blocks the pods of its own directory, which report it.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
            undone => undone?,
        }
    }
    Ok(())
}

/// Makes the seals of a kept volume's directory final, except those of a PersistentVolume that `still_names` it.
pub(super) fn finalize(directory: &Path, still_names: impl Fn(&str) -> bool) -> io::Result<()> {
    change(directory, |seals| {
        for seal in seals.iter_mut() {
            seal.is_final |= !still_names(&seal.volume);
        }
        Ok(())
    })
}

/// Returns the PersistentVolumes whose transfers have sealed the directory, and have yet to give it a kept volume.
pub(crate) fn unfinished(directory: &Path) -> Vec<String> {
    let seals = read(directory).unwrap_or_default().into_iter();
    seals.filter(|seal| !seal.is_final).map(|seal| seal.volume).collect()
}

/// Returns whether a completed transfer has replaced the directory.
pub(crate) fn is_replaced(directory: &Path) -> bool {
    read(directory).is_ok_and(|seals| seals.iter().any(|seal| seal.is_final))
}

/// Removes the seals of a directory that has been removed.
pub(crate) fn remove(directory: &Path) -> io::Result<()> {
    let _changing = CHANGING.lock();
    remove_record(&path(directory))
}

/// Fails if pods may not use the directory through this PersistentVolume.
pub(crate) fn ensure_unsealed(directory: &Path, volume: &str) -> anyhow::Result<()> {
    ensure_none(directory, volume, |_| true)
}

/// Fails if a completed transfer has replaced the directory.
pub(super) fn ensure_current(directory: &Path, volume: &str) -> anyhow::Result<()> {
    ensure_none(directory, volume, |seal| seal.is_final)
}

/// Fails if a transfer other than `id` has sealed the directory, whose data may then be outdated.
pub(super) fn ensure_no_other(directory: &Path, volume: &str, id: &str) -> anyhow::Result<()> {
    ensure_none(directory, volume, |seal| seal.id != id)
}

fn ensure_none(directory: &Path, volume: &str, counts: impl Fn(&Seal) -> bool) -> anyhow::Result<()> {
    let file = path(directory);
    let mut seals = read(directory).with_context(|| format!("cannot read {}", file.display()))?;
    seals.retain(|seal| seal.volume == volume && counts(seal));
    let cause = if seals.iter().any(|seal| seal.is_final) {
        VOLUME_REPLACED.to_string()
    } else {
        format!("{VOLUME_HELD}, and can be used when that has ended")
    };
    ensure!(
        seals.is_empty(),
        "PersistentVolume {volume} {cause}. If the cluster's store was restored from an earlier backup, the data in {} \
         may be outdated: to use it anyway, delete the file {} on the node",
        directory.display(),
        file.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seal_blocks_its_own_volume_until_its_own_transfer_is_aborted() {
        let root = tempfile::tempdir().unwrap();
        let (directory, running) = (root.path().join("a.b"), CancellationToken::new());
        add(&directory, "one", "pv", &running).unwrap();
        let message = ensure_unsealed(&directory, "pv").unwrap_err().to_string();
        assert!(message.contains("/.a.b.sealed on the node"), "{message}");
        ensure_unsealed(&directory, "kept").unwrap();
        ensure_current(&directory, "pv").unwrap();
        ensure_no_other(&directory, "pv", "one").unwrap();
        ensure_no_other(&directory, "pv", "two").unwrap_err();
        undo(root.path(), "two").unwrap();
        finalize(&directory, |name| name == "pv").unwrap();
        assert_eq!(unfinished(&directory), ["pv"]);
        undo(root.path(), "one").unwrap();
        running.cancel();
        add(&directory, "one", "pv", &running).unwrap_err();
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_final_seal_stays_until_its_directory_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let (directory, running) = (root.path().join("a"), CancellationToken::new());
        add(&directory, "one", "pv", &running).unwrap();
        finalize(&directory, |_| false).unwrap();
        add(&directory, "two", "kept", &running).unwrap();
        undo(root.path(), "one").unwrap();
        undo(root.path(), "two").unwrap();
        ensure_current(&directory, "pv").unwrap_err();
        ensure_unsealed(&directory, "kept").unwrap();
        remove(&directory).unwrap();
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_damaged_file_blocks_pods_but_not_other_aborts() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("a");
        fs::write(path(&directory), "").unwrap();
        undo(root.path(), "one").unwrap();
        ensure_unsealed(&directory, "pv").unwrap_err();
    }
}
