//! Records where a pod's volumes are and how to tear them down, in `pods/UID/mounts.json`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Context as _;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use trierarch_primitives::atomic_file::{self, Durability, Mode};
use trierarch_primitives::stored;

use crate::pod::log_links;
use crate::storage::context::StorageContext;

/// The directory in which CSI drivers expect the kubelet's sockets and mounts.
pub(super) const KUBELET: &str = "/var/lib/kubelet";

pub(crate) struct MountRecords {
    pod_dir: PathBuf,
    pub(crate) volumes: BTreeMap<String, MountRecord>,
    /// Why the file cannot be read. `volumes` is then empty, although volumes may be mounted.
    unreadable: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct MountRecord {
    pub(crate) path: PathBuf,
    pub(super) held: MountState,
    /// Whether the volume belongs to a claim and is on this node's disk.
    pub(crate) is_local: bool,
    /// The name of the PersistentVolume. It is empty for other volumes and in the records of older releases.
    #[serde(default)]
    pub(super) persistent_volume: String,
    /// Whether no other pod on the node was using the PersistentVolume when this pod began to use it.
    #[serde(default)]
    pub(super) is_first_user: bool,
    /// A supplemental group that the PersistentVolume adds to the pod's containers.
    #[serde(default)]
    pub(super) group: Option<u32>,
    /// How much of a block device without a file system has been read and found empty.
    #[serde(default)]
    pub(super) zero_bytes: u64,
    /// Is set if `path` is a device that containers use without a file system.
    #[serde(default)]
    pub(super) block: Option<Access>,
    /// The claim's path in the API if the PersistentVolume is of the type `local`, and otherwise empty.
    #[serde(default)]
    pub(super) local_claim: String,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) enum MountState {
    #[default]
    Nothing,
    Mount,
    Csi(Published),
}

/// A CSI volume that may be staged or published. The paths are as the driver sees them.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Published {
    /// The volume's `csi` field.
    pub(super) source: Value,
    pub(super) target: String,
    /// The staging path. It is empty if the volume is not staged.
    pub(super) staging: String,
    /// The claim's path in the API; empty for an inline volume.
    pub(super) claim: String,
    /// Whether only the staging has to be undone, because the publish call has not been made or the driver rejected it.
    #[serde(default)]
    pub(super) is_only_staged: bool,
}

/// Maps a well-known kubelet path to a path relative to the node's data directory. This lets several nodes share a host
/// without changes to manifests.
pub(super) fn remap_kubelet_path(path: &str) -> Option<PathBuf> {
    [(KUBELET, "kubelet"), log_links::PODS, log_links::LINKS]
        .iter()
        .find_map(|(standard_path, node_dir)| {
            Some(Path::new(node_dir).join(Path::new(path).strip_prefix(standard_path).ok()?))
        })
}

pub(crate) fn path_on_node(context: &StorageContext, path: &str) -> PathBuf {
    remap_kubelet_path(path).map_or_else(|| path.into(), |remapped| context.config.data_dir.join(remapped))
}

/// Returns the path at which a volume is mounted for a pod.
pub(super) fn target_path(uid: &str, volume: &str) -> String {
    format!("{KUBELET}/pods/{uid}/volumes/kubernetes.io~csi/{volume}/mount")
}

/// Returns the path at which a CSI driver places a block volume for a pod. Drivers expect it below `plugins`.
pub(super) fn block_target_path(uid: &str, persistent_volume: &str) -> String {
    format!("{KUBELET}/plugins/kubernetes.io/csi/volumeDevices/publish/{persistent_volume}/{uid}")
}

/// Returns a pod's records. Only a missing file means that it has none.
pub(super) fn read_records(pod_dir: &Path) -> io::Result<BTreeMap<String, MountRecord>> {
    match fs::read(pod_dir.join("mounts.json")) {
        Err(error) if [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory].contains(&error.kind()) => {
            Ok(BTreeMap::new())
        }
        // Some file systems return zeros for blocks that were never written.
        Ok(bytes) if bytes.contains(&0) => Err(io::ErrorKind::UnexpectedEof.into()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

impl MountRecord {
    fn into_published(self) -> Option<Published> {
        match self.held {
            MountState::Csi(published) => Some(published),
            MountState::Nothing | MountState::Mount => None,
        }
    }
}

impl MountRecords {
    pub(crate) fn for_pod(context: &StorageContext, pod: &Pod) -> Self {
        Self::read(context.pod_dir(pod.metadata.uid.as_deref().unwrap_or_default()))
    }

    pub(super) fn read(pod_dir: PathBuf) -> Self {
        let volumes = match read_records(&pod_dir) {
            // The file is not synced, so a power failure can cut it short. No mount has survived that either.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(BTreeMap::new()),
            volumes => volumes,
        };
        Self {
            unreadable: volumes.as_ref().err().map(ToString::to_string),
            volumes: volumes.unwrap_or_default(),
            pod_dir,
        }
    }

    /// Fails if it is unknown which volumes the pod has mounted.
    pub(super) fn ensure_readable(&self) -> anyhow::Result<()> {
        let Some(error) = &self.unreadable else { return Ok(()) };
        anyhow::bail!(
            "cannot read {} ({error}): upgrade the agent if a later release wrote it, or else unmount the pod's \
             volumes and delete the file",
            self.pod_dir.join("mounts.json").display()
        )
    }

    /// Fails if [`Self::all`] lacks the records of a pod, so that a volume may be in use without being listed.
    pub(super) fn ensure_all_readable(context: &StorageContext) -> anyhow::Result<()> {
        Self::try_published(context).map(drop)
    }

    /// Like [`Self::published`], but fails if the records of a pod cannot be read.
    pub(super) fn try_published(context: &StorageContext) -> anyhow::Result<Vec<Published>> {
        let mut all = Vec::new();
        for pod_dir in stored::entries(&context.pod_dir(""))? {
            let records = Self::read(pod_dir);
            records.ensure_readable()?;
            all.extend(records.volumes.into_values().filter_map(MountRecord::into_published));
        }
        Ok(all)
    }

    /// Returns the records of all pods on the node, each with its pod's UID.
    pub(super) fn all(context: &StorageContext) -> impl Iterator<Item = (String, MountRecord)> {
        fs::read_dir(context.pod_dir(""))
            .into_iter()
            .flatten()
            .flatten()
            .flat_map(|pod| {
                let uid = pod.file_name().to_string_lossy().into_owned();
                Self::read(pod.path())
                    .volumes
                    .into_values()
                    .map(move |record| (uid.clone(), record))
            })
    }

    /// Returns the volumes that CSI drivers may have mounted for any pod on the node.
    pub(super) fn published(context: &StorageContext) -> Vec<Published> {
        Self::all(context)
            .filter_map(|(_, record)| record.into_published())
            .collect()
    }

    /// Adds the groups that the pod's PersistentVolumes name to a container's sorted list of groups.
    pub(crate) fn add_groups(&self, groups: &mut Vec<u32>) {
        groups.extend(self.volumes.values().filter_map(|record| record.group));
        groups.sort_unstable();
        groups.dedup();
    }

    pub(super) fn set(&mut self, volume: &str, note: Option<MountRecord>) -> anyhow::Result<()> {
        self.ensure_readable()?;
        self.volumes.remove(volume);
        self.volumes.extend(note.map(|note| (volume.to_owned(), note)));
        // A full disk must not prevent a pod from terminating, so the last record is removed without a write.
        if self.volumes.is_empty() && fs::remove_file(self.pod_dir.join("mounts.json")).is_ok() {
            return Ok(());
        }
        let (new, bytes) = (self.pod_dir.join("mounts.json.new"), serde_json::to_vec(&self.volumes)?);
        let written = fs::create_dir_all(&self.pod_dir).and_then(|()| {
            atomic_file::write_via(&new, &new.with_extension(""), &bytes, Mode::Umask, Durability::Unsynced)
        });
        written.with_context(|| format!("cannot write {}", new.display()))
    }
}

/// What the device cgroup allows a container to do with the device.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Access {
    ReadOnly,
    ReadWrite,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_records_are_not_replaced_unless_a_power_failure_has_cut_them_short() {
        let pod = tempfile::tempdir().unwrap();
        let file = pod.path().join("mounts.json");
        let newer = r#"{"data": {"path": "/data", "held": "OfALaterRelease", "is_local": false}}"#;

        for (text, is_usable) in [("", true), ("\0\0", true), (&newer[..20], true), (newer, false)] {
            fs::write(&file, text).unwrap();
            let removed = MountRecords::read(pod.path().to_owned()).set("data", None);
            assert_eq!((removed.is_ok(), file.exists()), (is_usable, !is_usable), "{text}");
        }
    }
}
