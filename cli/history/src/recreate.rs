//! Decides how a deleted object is created again, and what it cannot get back.

use serde_json::Value;
use trierarch_api::ApiError;
use trierarch_api::json::{items, items_mut, unset};

use crate::content::{group_kind, remove, remove_generated, without_bookkeeping};
use crate::safeguards::{is_condition_taint, remove_claim_uid};

/// What has become of the volume of a deleted claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum VolumeState {
    /// The volume is gone, or is being deleted.
    Lost,
    /// The volume still refers to the deleted claim's UID. This version of it lets the restored claim bind.
    Retained(Value),
    /// The restored claim can bind to the volume as it is.
    Available,
    /// Another claim has the volume.
    Taken,
}

/// Returns the body of the request that creates a deleted object again.
pub(crate) fn manifest(deleted: &Value) -> Value {
    let mut object = without_bookkeeping(deleted);
    remove(&mut object, "/metadata", &["deletionTimestamp"]);
    remove_generated(&mut object);
    match group_kind(deleted) {
        ("", "Pod") => {
            // The Job that would remove its finalizer does not know the new pod.
            if let Some(Value::Array(finalizers)) = object.pointer_mut("/metadata/finalizers") {
                finalizers.retain(|name| name != "batch.kubernetes.io/job-tracking");
            }
            remove(&mut object, "/spec", &["ephemeralContainers"]);
            // A node name has a field manager only if it came from the manifest, and not from a binding.
            let sets_node = |manager: &Value| manager.pointer("/fieldsV1/f:spec/f:nodeName").is_some();
            if !items(&deleted["metadata"], "managedFields").any(sets_node) {
                remove(&mut object, "/spec", &["nodeName"]);
            }
        }
        // With the UID of a deleted claim, the volume would be reclaimed immediately.
        ("", "PersistentVolume") => remove_claim_uid(&mut object),
        ("", "Node") => {
            if let Some(Value::Array(taints)) = object.pointer_mut("/spec/taints") {
                taints.retain(|taint| !is_condition_taint(taint));
            }
            remove(&mut object, "/spec", &["podCIDR", "podCIDRs"]);
        }
        _ => {}
    }
    object
}

/// Returns what to tell the user about creating this object again. The text follows the object's name.
pub(crate) fn warning(deleted: &Value) -> Option<&'static str> {
    Some(match group_kind(deleted) {
        ("", "Pod") => "starts from the beginning, without its former logs and emptyDir volumes",
        ("batch", "Job") => "runs again from the beginning",
        ("", "PersistentVolume") => "comes back as an object only: undo cannot bring back deleted volume data",
        ("", "ServiceAccount") => "gets a new UID, so its former tokens stay invalid",
        ("", "Secret") if deleted["type"] == "kubernetes.io/service-account-token" => "gets a new token",
        ("apps", "StatefulSet") if items(&deleted["spec"], "volumeClaimTemplates").next().is_some() => {
            "gets new, empty volumes for any of its claims that no longer exist. To get their data back, restore each claim \
             first with `trierarch undo pvc/NAME -n NAMESPACE`"
        }
        ("apiextensions.k8s.io", "CustomResourceDefinition") => {
            "comes back with the objects that were deleted with it, which cannot be listed until it exists"
        }
        _ => return None,
    })
}

/// Classifies the volume that a deleted claim was bound to.
pub(crate) fn volume_state(claim: &Value, volume: Option<&Value>) -> VolumeState {
    let Some(volume) = volume.filter(|volume| !crate::content::is_terminating(volume)) else {
        return VolumeState::Lost;
    };
    let reference = &volume["spec"]["claimRef"];
    let is_for_claim = ["namespace", "name"]
        .iter()
        .all(|field| reference[field] == claim["metadata"][field]);
    if !reference.is_null() && !is_for_claim {
        VolumeState::Taken
    } else if reference["uid"].is_null() {
        VolumeState::Available
    } else if volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain" {
        let mut reserved = volume.clone();
        remove_claim_uid(&mut reserved);
        VolumeState::Retained(reserved)
    } else {
        VolumeState::Lost
    }
}

/// Returns the field of a Service whose address or port the server has refused as being in use.
pub(crate) fn taken_field(refusal: &ApiError) -> Option<&str> {
    let is_taken = |message: &str| message.contains("is already allocated");
    // As in Kubernetes, this refusal is an internal error that names no field.
    if refusal.message.contains("HealthCheck NodePort") && is_taken(&refusal.message) {
        return Some("spec.healthCheckNodePort");
    }
    let cause = refusal.causes.iter().find(|cause| is_taken(&cause.message))?;
    Some(&cause.field)
}

/// Removes the address or node port that the server has refused because another Service has it now, so that the server
/// assigns a new one. Returns what was removed.
pub(crate) fn remove_taken(service: &mut Value, field: &str) -> Option<String> {
    let spec = service.get_mut("spec")?;
    let port = match field.strip_prefix("spec.")? {
        "clusterIPs" => {
            unset(spec, "clusterIPs");
            return Some(format!("cluster IP {}", unset(spec, "clusterIP")?.as_str()?));
        }
        "healthCheckNodePort" => unset(spec, "healthCheckNodePort")?,
        other => {
            let index = other.strip_prefix("ports[")?.strip_suffix("].nodePort")?.parse().ok()?;
            unset(items_mut(spec, "ports").nth(index)?, "nodePort")?
        }
    };
    Some(format!("node port {port}"))
}
