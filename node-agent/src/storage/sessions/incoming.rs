//! Complete directories that wait in `volumes/.incoming/` until their PersistentVolume names them.
//!
//! A directory is filled in a [`Scratch`], so everything here is complete and synced. Each directory `HANDLE` has a
//! file `.HANDLE.json` beside it that names its transfer.

use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use trierarch_backup::session::Volume;
use trierarch_runtime::{quota, trees};

use super::{
    Scratch, create_private_directory, ensure_running, recorded_handles, remove_record, sync_directory, write_record,
};

const FOLDER: &str = ".incoming";
const EXTENSION: &str = "json";

/// Is held while a directory enters or leaves the folder.
static CHANGING: Mutex<()> = Mutex::new(());

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The ID of the transfer.
    id: String,
    /// The name of the PersistentVolume.
    pub(super) volume: String,
    snapshot: String,
}

impl Record {
    fn new(id: &str, volume: &Volume) -> Self {
        Self {
            id: id.to_owned(),
            volume: volume.name.clone(),
            snapshot: volume.snapshot.clone(),
        }
    }
}

fn record_path(root: &Path, handle: &str) -> PathBuf {
    root.join(FOLDER).join(format!(".{handle}.{EXTENSION}"))
}

fn read_record(root: &Path, handle: &str) -> Option<Record> {
    serde_json::from_slice(&fs::read(record_path(root, handle)).ok()?).ok()
}

fn split(directory: &Path) -> (&Path, &str) {
    let handle = directory.file_name().and_then(|name| name.to_str());
    (directory.parent().unwrap_or(directory), handle.unwrap_or_default())
}

/// Returns the records, each with its handle.
pub(super) fn list(root: &Path) -> io::Result<Vec<(String, Record)>> {
    let handles = recorded_handles(&root.join(FOLDER), EXTENSION)?.into_iter();
    Ok(handles
        .filter_map(|handle| read_record(root, &handle).map(|record| (handle, record)))
        .collect())
}

/// Returns the incoming directories, each with the ID of its transfer. The ID is empty if the record cannot be read, so
/// that the directory is reported as an orphan.
pub(crate) fn directories(root: &Path) -> io::Result<Vec<(PathBuf, String)>> {
    let folder = root.join(FOLDER);
    let with_id = |handle: String| {
        let id = read_record(root, &handle).map(|record| record.id);
        (folder.join(handle), id.unwrap_or_default())
    };
    Ok(recorded_handles(&folder, EXTENSION)?.into_iter().map(with_id).collect())
}

/// Returns whether the transfer has already filled the volume's new directory. That is already in place, and may have
/// newer data, if the cluster's store was restored from the time of the transfer.
pub(super) fn is_complete(root: &Path, id: &str, volume: &Volume) -> bool {
    let is_recorded = read_record(root, &volume.handle) == Some(Record::new(id, volume));
    (is_recorded && root.join(FOLDER).join(&volume.handle).is_dir()) || root.join(&volume.handle).is_dir()
}

fn ensure_vacant(root: &Path, volume: &Volume) -> io::Result<()> {
    let directory = root.join(&volume.handle);
    if directory.try_exists()? {
        let message = format!("the directory {} already exists", directory.display());
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
    }
    Ok(())
}

/// Returns the place in which a volume's new directory is filled. Its files belong to a new quota project, which gets
/// its limit only in [`adopt`], because the data may exceed the claim's size.
pub(super) fn prepare(root: &Path, volume: &Volume) -> io::Result<Scratch> {
    ensure_vacant(root, volume)?;
    let scratch = Scratch::below(root)?;
    quota::assign(scratch.path(), 0)?;
    Ok(scratch)
}

/// Makes `filled`, a synced directory in a [`Scratch`], the volume's incoming directory, unless the session has been
/// stopped. An earlier one stays until this moment, because a former leader may just have switched the volume to it.
pub(super) fn commit(
    root: &Path,
    id: &str,
    volume: &Volume,
    filled: &Path,
    stopped: &CancellationToken,
) -> io::Result<()> {
    let _changing = CHANGING.lock();
    ensure_running(stopped)?;
    ensure_vacant(root, volume)?;
    let (folder, record) = (root.join(FOLDER), Record::new(id, volume));
    let target = folder.join(&volume.handle);
    create_private_directory(&folder)?;
    if read_record(root, &volume.handle).as_ref() != Some(&record) {
        take(root, &volume.handle)?;
        write_record(&record_path(root, &volume.handle), &record)?;
    }
    if target.try_exists()? {
        // The earlier directory could not be moved into the quota project of the new one.
        let spare = Scratch::take(root, filled)?;
        renameat_with(CWD, spare.path(), CWD, &target, RenameFlags::EXCHANGE)?;
    } else {
        fs::rename(filled, &target)?;
    }
    folder.ancestors().take(3).try_for_each(sync_directory)
}

/// Puts the incoming directory in place if there is one and `directory` is missing. The caller must have seen a
/// PersistentVolume that names `directory` and is not being restored.
pub(crate) fn adopt(directory: &Path, claimed_bytes: u64) -> io::Result<()> {
    let (root, handle) = split(directory);
    let (_changing, waiting) = (CHANGING.lock(), root.join(FOLDER).join(handle));
    if waiting.try_exists()? {
        if directory.try_exists()? {
            return Ok(());
        }
        quota::set_limit(&waiting, claimed_bytes)?;
        fs::rename(&waiting, directory)?;
        sync_directory(root)?;
    }
    remove_record(&record_path(root, handle))
}

/// Removes the incoming directory that would have become `directory`.
pub(crate) fn discard(directory: &Path) -> io::Result<()> {
    let (root, handle) = split(directory);
    let taken = {
        let _changing = CHANGING.lock();
        take(root, handle)?
    };
    taken.map_or(Ok(()), |scratch| trees::remove(scratch.path()))
}

/// Removes the incoming directories of a transfer. Their files are deleted in the background.
pub(super) fn discard_transfer(root: &Path, id: &str) -> io::Result<()> {
    let _changing = CHANGING.lock();
    for (handle, _) in list(root)?.iter().filter(|(_, record)| record.id == id) {
        take(root, handle)?;
    }
    Ok(())
}

/// Moves an incoming directory out of the folder, and removes its record.
fn take(root: &Path, handle: &str) -> io::Result<Option<Scratch>> {
    let waiting = root.join(FOLDER).join(handle);
    let mut taken = None;
    if waiting.try_exists()? {
        taken = Some(Scratch::take(root, &waiting)?);
        sync_directory(&root.join(FOLDER))?;
    }
    remove_record(&record_path(root, handle)).map(|()| taken)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn volume(handle: &str) -> Volume {
        serde_json::from_value(json!({"name": "pv", "handle": handle})).unwrap()
    }

    fn fill(root: &Path, id: &str, handle: &str, text: &str, stopped: &CancellationToken) -> io::Result<()> {
        let scratch = prepare(root, &volume(handle))?;
        let filled = scratch.path().join("data");
        fs::create_dir(&filled)?;
        fs::write(filled.join("file"), text)?;
        commit(root, id, &volume(handle), &filled, stopped)
    }

    #[test]
    fn the_latest_complete_directory_is_adopted_and_never_replaced() {
        let (temporary, running) = (tempfile::tempdir().unwrap(), CancellationToken::new());
        let root = &temporary.path().join("volumes");
        adopt(&root.join("a"), 1).unwrap();
        assert!(!root.exists());
        fill(root, "one", "a", "first", &running).unwrap();
        fill(root, "one", "a", "second", &running).unwrap();
        assert!(is_complete(root, "one", &volume("a")) && !is_complete(root, "two", &volume("a")));
        adopt(&root.join("a"), 1 << 20).unwrap();
        assert!(is_complete(root, "one", &volume("a")));
        fill(root, "one", "a", "third", &running).unwrap_err();
        discard_transfer(root, "one").unwrap();
        assert_eq!(fs::read_to_string(root.join("a/file")).unwrap(), "second");
        assert_eq!(fs::read_dir(root.join(FOLDER)).unwrap().count(), 0);
    }

    #[test]
    fn an_aborted_transfer_leaves_no_incoming_directory() {
        let (temporary, running) = (tempfile::tempdir().unwrap(), CancellationToken::new());
        let root = &temporary.path().join("volumes");
        fill(root, "one", "a", "", &running).unwrap();
        fill(root, "two", "b", "", &running).unwrap();
        running.cancel();
        discard_transfer(root, "one").unwrap();
        fill(root, "one", "a", "", &running).unwrap_err();
        assert!(is_complete(root, "two", &volume("b")));
        discard(&root.join("b")).unwrap();
        assert_eq!(fs::read_dir(root.join(FOLDER)).unwrap().count(), 0);
    }

    #[test]
    fn a_directory_with_an_unreadable_record_stays_and_is_listed() {
        let temporary = tempfile::tempdir().unwrap();
        let root = &temporary.path().join("volumes");
        fill(root, "one", "a", "rows", &CancellationToken::new()).unwrap();
        fs::write(record_path(root, "a"), "{broken").unwrap();

        for id in ["one", ""] {
            discard_transfer(root, id).unwrap();
        }
        assert_eq!(
            directories(root).unwrap(),
            [(root.join(FOLDER).join("a"), String::new())]
        );
        assert!(root.join(FOLDER).join("a/file").exists());
    }
}
