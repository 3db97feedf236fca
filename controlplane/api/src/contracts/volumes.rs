//! Definitions for claims and volumes that the controllers, scheduler, node authorizer and agent share (`Spec:`
//! Kubernetes "Persistent Volumes").

use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::model::kind::GroupResource;
use crate::values::json::{at, has, items, or, str_field, texts};
use crate::values::quantity::Quantity;
use crate::values::selector::LabelSelector;

pub const CLAIMS: GroupResource = GroupResource::new("", "persistentvolumeclaims");
pub const VOLUMES: GroupResource = GroupResource::new("", "persistentvolumes");
pub const CLASSES: GroupResource = GroupResource::new("storage.k8s.io", "storageclasses");
pub const DRIVERS: GroupResource = GroupResource::new("storage.k8s.io", "csidrivers");
pub const ATTACHMENTS: GroupResource = GroupResource::new("storage.k8s.io", "volumeattachments");
pub const CSI_NODES: GroupResource = GroupResource::new("storage.k8s.io", "csinodes");
pub const ATTRIBUTES_CLASSES: GroupResource = GroupResource::new("storage.k8s.io", "volumeattributesclasses");
pub const CAPACITIES: GroupResource = GroupResource::new("storage.k8s.io", "csistoragecapacities");

/// The name of the built-in provisioner and driver, whose volumes are directories on a node's disk. The leader creates
/// the PersistentVolume, and the agent creates the directory.
pub const BUILT_IN: &str = "local.trierarch.io";
/// The `status.reason` of a built-in volume after the agent has removed its directory.
pub const DATA_REMOVED: &str = "DataRemoved";
/// The annotation that records whether a built-in volume's directory has been created. Volumes of older releases lack
/// it.
pub const DIRECTORY_STATE: &str = crate::annotations::DIRECTORY;
/// The provisioner's value of [`DIRECTORY_STATE`]: the agent may create an empty directory.
pub const DIRECTORY_PENDING: &str = "Pending";
/// The agent's value of [`DIRECTORY_STATE`]: from now on a missing directory is an error.
pub const DIRECTORY_CREATED: &str = "Created";
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// Annotation on a `WaitForFirstConsumer` claim: the node that the scheduler selected for the consuming pod.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
pub const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";
pub const VOLUME_PROTECTION: &str = "kubernetes.io/pv-protection";
pub const ATTRIBUTES_CLASS_PROTECTION: &str = "kubernetes.io/vac-protection";

/// Returns the name of the claim that a pod's volume uses, if any.
pub fn claim_name(pod: &Value, volume: &Value) -> Option<String> {
    let ephemeral =
        || has(volume, "ephemeral").then(|| format!("{}-{}", at(pod, "/metadata/name"), str_field(volume, "name")));
    volume["persistentVolumeClaim"]["claimName"]
        .as_str()
        .map(str::to_owned)
        .or_else(ephemeral)
}

pub fn claim_names(pod: &Value) -> impl Iterator<Item = String> {
    items(&pod["spec"], "volumes").filter_map(|volume| claim_name(pod, volume))
}

/// Returns the storage class of a claim or volume, or an empty string if it has none.
pub fn class_name(object: &Value) -> &str {
    or(
        str_field(
            &object["metadata"]["annotations"],
            "volume.beta.kubernetes.io/storage-class",
        ),
        str_field(&object["spec"], "storageClassName"),
    )
}

/// Returns the `storage` quantity of a `ResourceList`.
pub fn size(list: &Value) -> Quantity {
    str_field(list, "storage").parse().unwrap_or(Quantity::ZERO)
}

/// Returns whether the volume's `claimRef` refers to the claim. A user who pre-binds a volume omits the UID.
pub fn is_reserved_for(volume: &Value, claim: &Value) -> bool {
    let (reference, metadata) = (&volume["spec"]["claimRef"], &claim["metadata"]);
    ["namespace", "name"]
        .iter()
        .all(|field| reference[field] == metadata[field])
        && ["", str_field(metadata, "uid")].contains(&str_field(reference, "uid"))
}

/// Returns the reason why a volume cannot be bound to a claim, if any. Node affinity is not considered.
pub fn mismatch(volume: &Value, claim: &Value) -> Option<&'static str> {
    let (volume_spec, claim_spec) = (&volume["spec"], &claim["spec"]);
    let is_free = !has(volume_spec, "claimRef");
    let is_selected = || {
        LabelSelector::from_json(&claim_spec["selector"])
            .is_ok_and(|selector| selector.matches_json(&volume["metadata"]["labels"]))
    };
    Some(match () {
        () if !is_free && !is_reserved_for(volume, claim) => "already bound to a different claim",
        () if has(&volume["metadata"], "deletionTimestamp") => "the volume is marked for deletion",
        () if size(&volume_spec["capacity"]) < size(&claim_spec["resources"]["requests"]) => {
            "requested PV is too small"
        }
        () if is_free && class_name(volume) != class_name(claim) => "storageClassName does not match",
        () if str_field(volume_spec, "volumeAttributesClassName")
            != str_field(claim_spec, "volumeAttributesClassName") =>
        {
            "volumeAttributesClassName does not match"
        }
        () if (volume_spec["volumeMode"] == "Block") != (claim_spec["volumeMode"] == "Block") => {
            "incompatible volumeMode"
        }
        () if !texts(claim_spec, "accessModes")
            .all(|mode| texts(volume_spec, "accessModes").any(|own| own == mode)) =>
        {
            "incompatible accessMode"
        }
        () if is_free && has(claim_spec, "selector") && !has(claim_spec, "volumeName") && !is_selected() => {
            "the selector does not match"
        }
        () => return None,
    })
}

/// Returns the node that hosts the directory of a [`BUILT_IN`] volume.
pub fn built_in_node(volume: &Value) -> Option<&str> {
    let source = &volume["spec"]["csi"];
    source["volumeAttributes"]["node"]
        .as_str()
        .filter(|_| source["driver"] == BUILT_IN)
}

/// Returns the node that has yet to confirm that it has created the volume's directory. For a volume that is being
/// restored, only the leader confirms that.
pub fn creator(volume: &Value) -> Option<&str> {
    let state = str_field(&volume["metadata"]["annotations"], DIRECTORY_STATE);
    built_in_node(volume).filter(|_| ![DIRECTORY_CREATED, super::transfer::DIRECTORY_RESTORING].contains(&state))
}

/// Returns the node that must now remove a volume's directory, because the volume is released and its reclaim policy is
/// `Delete`, or because the node has begun to remove a kept volume.
pub fn remover(volume: &Value) -> Option<&str> {
    let (spec, status) = (&volume["spec"], &volume["status"]);
    let is_released = status["phase"] == "Released" && has(&spec["claimRef"], "uid");
    let is_due = spec["persistentVolumeReclaimPolicy"] == "Delete"
        || (status["reason"] == super::kept::REMOVING_DATA && super::kept::is_kept(volume));
    built_in_node(volume).filter(|_| is_released && is_due && status["reason"] != DATA_REMOVED)
}

/// Returns the name of the VolumeAttachment for a volume's `csi` source.
pub fn attachment_name(source: &Value, node: &str) -> String {
    format!(
        "csi-{:x}",
        Sha256::digest([str_field(source, "volumeHandle"), str_field(source, "driver"), node].concat())
    )
}

/// Returns the name of a `csi` source in a node's `status.volumesInUse`.
pub fn unique_name(source: &Value) -> String {
    format!(
        "kubernetes.io/csi/{}^{}",
        str_field(source, "driver"),
        str_field(source, "volumeHandle")
    )
}
