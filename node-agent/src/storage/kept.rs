//! The node's part in keeping the directories of deleted claims: which of them go first under disk pressure, and which
//! must stay although a kept volume asks for their removal.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use serde_json::Value;
use trierarch_api::json::at;
use trierarch_api::kept::{is_intact, is_kept, is_kept_name, keeper};

/// Returns the volumes that may be removed under disk pressure, oldest first.
pub(super) fn oldest_first(volumes: &[(Arc<Value>, PathBuf)]) -> Vec<&(Arc<Value>, PathBuf)> {
    let mut kept = Vec::from_iter(volumes.iter().filter(|(volume, _)| keeper(volume).is_some()));
    kept.sort_by_cached_key(|(volume, _)| at(volume, "/metadata/creationTimestamp").to_owned());
    kept
}

/// Returns the file that lists the kept volumes through which a directory has been used again.
fn restorations_path(directory: &Path) -> PathBuf {
    let name = directory.file_name().unwrap_or_default();
    directory.with_file_name(format!(".{}.restored", name.display()))
}

fn restorations(directory: &Path) -> io::Result<String> {
    match fs::read_to_string(restorations_path(directory)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        names => names,
    }
}

/// Records that a pod uses a restored volume. A backup of the cluster may still have that volume as a kept one, whose
/// expiry must not remove the directory. A failure is only logged, because the volume works without the record.
pub(super) fn record_use(volume: &Value, directory: &Path) {
    static SAVING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let name = at(volume, "/metadata/name");
    if !is_kept_name(name) {
        return;
    }
    let _saving = SAVING.lock();
    let save = || -> anyhow::Result<()> {
        let names = restorations(directory)?;
        if names.lines().all(|line| line != name) {
            crate::node::bootstrap::write(&restorations_path(directory), &format!("{names}{name}\n"))?;
        }
        Ok(())
    };
    if let Err(error) = save() {
        tracing::warn!(
            error = format!("{error:#}"),
            "Could not record that a kept volume has been restored"
        );
    }
}

/// Returns whether a released volume's directory has been put to use again, so that the volume must not remove it.
pub(super) fn is_superseded(volume: &Value, directory: &Path, all: &[(Arc<Value>, PathBuf)]) -> io::Result<bool> {
    let claim_uid = |volume: &Value| at(volume, "/spec/claimRef/uid").to_owned();
    let is_other_user = |(other, path): &(Arc<Value>, PathBuf)| {
        path == directory && (!is_kept(other) || is_intact(other)) && claim_uid(other) != claim_uid(volume)
    };
    let name = at(volume, "/metadata/name");
    Ok(all.iter().any(is_other_user) || (is_kept(volume) && restorations(directory)?.lines().any(|line| line == name)))
}

/// Removes the record of a directory that has been removed.
pub(super) fn remove_record(directory: &Path) -> io::Result<()> {
    match fs::remove_file(restorations_path(directory)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use trierarch_api::kept::successor;
    use trierarch_api::volumes::BUILT_IN;

    use super::*;

    fn bound(name: &str) -> Value {
        let source = json!({"driver": BUILT_IN, "volumeAttributes": {"node": "n1"}});
        json!({"metadata": {"name": name}, "spec": {"csi": source, "claimRef": {"uid": name}}})
    }

    fn kept(name: &str, created: &str) -> Value {
        let mut volume = successor(&bound(name), jiff::Timestamp::UNIX_EPOCH);
        volume["metadata"]["creationTimestamp"] = created.into();
        volume["status"]["phase"] = "Released".into();
        volume
    }

    #[test]
    fn only_kept_volumes_go_and_the_oldest_goes_first() {
        let volumes = [(kept("a", "2027"), "a"), (bound("b"), "b"), (kept("c", "2026"), "c")]
            .map(|(volume, path)| (Arc::new(volume), PathBuf::from(path)));
        assert_eq!(oldest_first(&volumes), [&volumes[2], &volumes[0]]);
    }

    #[test]
    fn an_unreadable_record_prevents_the_removal() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("a");
        fs::create_dir(restorations_path(&directory)).unwrap();
        is_superseded(&kept("a", "2026"), &directory, &[]).unwrap_err();
    }

    #[test]
    fn a_directory_stays_while_a_volume_of_another_claim_names_it() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("a");

        for released in [bound("a"), kept("a", "2026")] {
            for other in [bound("b"), kept("b", "2027")] {
                assert!(is_superseded(&released, &directory, &[(Arc::new(other), directory.clone())]).unwrap());
            }
            assert!(
                !is_superseded(
                    &released,
                    &directory,
                    &[(Arc::new(released.clone()), directory.clone())]
                )
                .unwrap()
            );
        }
    }

    #[test]
    fn a_directory_that_is_used_again_outlives_its_kept_volume() {
        let root = tempfile::tempdir().unwrap();
        let (volume, directory) = (kept("a", "2026"), root.path().join("a"));
        let beside =
            |name: &str| is_superseded(&volume, &directory, &[(Arc::new(bound(name)), directory.clone())]).unwrap();
        assert!(!beside("a") && beside("b"));
        record_use(&volume, &directory);
        assert!(is_superseded(&volume, &directory, &[]).unwrap());
        assert!(!is_superseded(&kept("later", "2027"), &directory, &[]).unwrap());
        remove_record(&directory).unwrap();
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }
}
