//! Transfers, which give a volume of the built-in provisioner a new directory: a move to another node, or a restore
//! from a backup. The state of a transfer is an annotation of each of its PersistentVolumes, so one write changes both
//! the state and the authoritative directory. See `docs/decisions/volume-data.md`.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::volumes::{DIRECTORY_STATE, built_in_node};
use crate::values::json::at;

/// The annotation whose value is a [`Transfer`] as JSON. The leader removes it when the transfer has succeeded.
pub const ANNOTATION: &str = crate::annotations::TRANSFER;
/// The annotation with the ID of the last transfer that has succeeded.
pub const COMPLETED: &str = crate::annotations::COMPLETED_TRANSFER;
/// The value of [`DIRECTORY_STATE`] while a new volume waits for data from a backup.
pub const DIRECTORY_RESTORING: &str = "Restoring";
/// The reason of the event that lists what a move has not copied. Its message contains the transfer's ID.
pub const NOT_COPIED: &str = "EntriesNotCopied";

const ID_LENGTH_MAX: usize = 16;
const HANDLE_LENGTH_MAX: usize = 128;

/// How far a transfer is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Phase {
    /// The leader has not begun.
    #[default]
    Requested,
    /// The new directory is being filled, while pods use the old one.
    Copying,
    /// The pods are being stopped, and the last changes are being copied. No pod of the volume is scheduled.
    Stopping,
    /// The PersistentVolume names the new directory. The former one has yet to become a kept volume.
    Switched,
    /// The transfer has failed, and the nodes have yet to undo their part.
    Aborting,
    /// The transfer has failed and is undone. A new transfer may replace it.
    Failed,
}

/// The data in a backup with which a volume is filled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Source {
    /// The name of the BackupTarget.
    pub target: String,
    /// The name of the backup.
    pub backup: String,
    /// The name of the claim in the backup.
    pub claim: String,
    pub snapshot: String,
    pub bytes: u64,
    /// The time of the backup. A copy in another namespace has none, because the backup is not one of that namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_time: Option<jiff::Timestamp>,
}

/// The state of a transfer, for one of its volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Transfer {
    /// Up to 16 lowercase letters and digits. It is the same for all volumes of the transfer.
    pub id: String,
    pub phase: Phase,
    /// The PersistentVolumes that are transferred together. The leader adds those that share a pod with a moved one.
    pub volumes: Vec<String>,
    /// The node of the new directory. If a request leaves it empty, the leader chooses one.
    pub node: String,
    /// The data to restore. Without it, the transfer is a move.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<Source>,
    /// Whether pods are deleted even if they have no controller or a PodDisruptionBudget protects them.
    pub force: bool,
    /// The current step or the cause of the failure, in words for users.
    pub message: String,
    pub done_bytes: u64,
    pub total_bytes: u64,
    /// The node and the name of the directory before the switch. The name is set from `Copying` on, and the node from
    /// `Stopping` on.
    pub former_node: String,
    pub former_handle: String,
}

impl Transfer {
    /// Returns the transfer of a PersistentVolume, if it has a valid one.
    pub fn of(volume: &Value) -> Option<Self> {
        Self::read(volume).ok().flatten()
    }

    /// Fails if the annotation is damaged, or has a phase of a later release.
    pub(crate) fn read(volume: &Value) -> serde_json::Result<Option<Self>> {
        let text = volume["metadata"]["annotations"][ANNOTATION].as_str();
        text.map(serde_json::from_str).transpose()
    }

    /// Returns the transfer of a PersistentVolume, unless it has failed.
    pub fn active(volume: &Value) -> Option<Self> {
        Self::of(volume).filter(|transfer| transfer.phase != Phase::Failed)
    }

    /// Returns the value of [`ANNOTATION`].
    pub fn to_annotation(&self) -> String {
        json!(self).to_string()
    }
}

/// Internal: returns an error message if a built-in volume has a transfer that cannot be read. Such a transfer may be
/// in any phase, so nothing may act on the volume's data.
#[doc(hidden)]
pub fn unreadable(volume: &Value) -> Option<String> {
    built_in_node(volume)?;
    let error = Transfer::read(volume).err()?;
    Some(format!(
        "the annotation {ANNOTATION} of the volume {} cannot be read ({error}): upgrade Trierarch if a later release \
         wrote it, or else correct or remove it",
        at(volume, "/metadata/name")
    ))
}

/// Returns whether a text is valid as [`Transfer::id`].
pub fn is_valid_id(id: &str) -> bool {
    (1..=ID_LENGTH_MAX).contains(&id.len())
        && id
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
}

/// Returns whether a new volume waits for data from a backup.
pub fn is_restoring(volume: &Value) -> bool {
    volume["metadata"]["annotations"][DIRECTORY_STATE] == DIRECTORY_RESTORING
}

/// Returns whether the pods of a volume must not be scheduled.
pub fn holds_pods(volume: &Value) -> bool {
    Transfer::of(volume).is_some_and(|transfer| transfer.phase == Phase::Stopping) || unreadable(volume).is_some()
}

/// Returns whether a volume's annotation is the only record of a second directory or a seal. Neither the annotation nor
/// the volume may be removed then.
pub fn is_under_way(volume: &Value) -> bool {
    let has_begun = Transfer::active(volume).is_some_and(|transfer| transfer.phase != Phase::Requested);
    built_in_node(volume).is_some() && !is_restoring(volume) && (has_begun || unreadable(volume).is_some())
}

/// Returns the name of the directory that a move or an overwrite gives a volume.
pub fn handle(volume: &str, id: &str) -> String {
    let handle = format!("{volume}-{id}");
    if handle.len() <= HANDLE_LENGTH_MAX {
        handle
    } else {
        format!("{:x}-{id}", Sha256::digest(volume))
    }
}

/// Returns the name of the kept volume for the directory that a volume had before a transfer.
pub fn kept_name(volume: &str, id: &str) -> String {
    super::kept::name_for(&format!("{volume}/{id}"))
}

/// Sets the fields of a built-in volume's spec that say where its directory is.
pub fn relocate(spec: &mut Value, node: &str, handle: &str) {
    spec["csi"]["volumeHandle"] = handle.into();
    spec["csi"]["volumeAttributes"]["node"] = node.into();
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    spec["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [term]}});
}

/// Checks how an update changes a volume's transfer. If the update is the switch, returns the spec whose source and node
/// affinity the volume must now have.
pub(crate) fn check_update(new: &Value, old: &Value) -> Result<Option<Value>, &'static str> {
    const ONLY_SWITCH: &str = "only the switch to the new directory may set the phase Switched";
    const UNDER_WAY: &str = "a move or restore is under way: wait for it, or run trierarch move --cancel";
    let after = Transfer::of(new);
    // A client of release 1.0 takes an unreadable transfer for none, and would replace it.
    if unreadable(old).is_some() && after.as_ref().is_some_and(|after| after.phase == Phase::Requested) {
        return Err(
            "the present value cannot be read, and may be a running move or restore: correct or remove it first",
        );
    }

    let is_switched = after.as_ref().is_some_and(|after| after.phase == Phase::Switched);
    let Some(before) = Transfer::of(old).filter(|_| is_under_way(old)) else {
        let is_unchanged = after == Transfer::of(old);
        return if is_switched && !is_unchanged {
            Err(ONLY_SWITCH)
        } else {
            Ok(None)
        };
    };
    match after {
        None if before.phase == Phase::Switched => Ok(None),
        Some(after) if before.phase == Phase::Switched && after == before => Ok(None),
        Some(after) if before.phase != Phase::Switched && after.id == before.id => {
            if !is_switched {
                return Ok(None);
            }
            // A cancellation can reach one volume after another volume of the transfer has been switched.
            let may_switch = matches!(before.phase, Phase::Stopping | Phase::Aborting)
                && built_in_node(old) == Some(after.former_node.as_str())
                && at(old, "/spec/csi/volumeHandle") == after.former_handle;
            let mut spec = old["spec"].clone();
            relocate(&mut spec, &before.node, &handle(at(old, "/metadata/name"), &before.id));
            may_switch.then_some(Some(spec)).ok_or(ONLY_SWITCH)
        }
        _ => Err(UNDER_WAY),
    }
}
