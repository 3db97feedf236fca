//! Separates the fields that a user sets from those that the server and the controllers maintain.

use serde_json::Value;
use trierarch_api::annotations::{self, Treatment};
use trierarch_api::json::{str_field, unset};

use crate::merge::merge;
use crate::target::group;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

const SERVER_METADATA: [&str; 7] = [
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "managedFields",
    "selfLink",
];

/// The annotations that Kubernetes defines for its controllers. Ours are marked as [`Treatment::Bookkeeping`].
const CONTROLLER_ANNOTATIONS: [&str; 12] = [
    "deployment.kubernetes.io/desired-replicas",
    "deployment.kubernetes.io/max-replicas",
    "deployment.kubernetes.io/revision",
    "deployment.kubernetes.io/revision-history",
    "deprecated.daemonset.template.generation",
    "endpoints.kubernetes.io/last-change-trigger-time",
    "kubernetes.io/service-account.uid",
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
];

/// Returns the API group and the kind of an object.
pub(crate) fn group_kind(object: &Value) -> (&str, &str) {
    (group(str_field(object, "apiVersion")), str_field(object, "kind"))
}

pub(crate) fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

/// Removes fields from the map at a JSON pointer, and the map too if it is then empty.
pub(crate) fn remove(object: &mut Value, pointer: &str, fields: &[&str]) {
    let Some(map) = object.pointer_mut(pointer).and_then(Value::as_object_mut) else {
        return;
    };
    map.retain(|field, _| !fields.contains(&field.as_str()));
    if map.is_empty()
        && let Some((parent, name)) = pointer.rsplit_once('/')
        && let Some(parent) = object.pointer_mut(parent)
    {
        unset(parent, name);
    }
}

/// Removes those of Trierarch's annotations that have this treatment.
pub(crate) fn remove_annotations(object: &mut Value, treatment: Treatment) {
    remove(object, "/metadata/annotations", &annotations::treated_as(treatment));
}

/// Returns an object without its status, the server's metadata and the controllers' annotations.
pub(crate) fn without_bookkeeping(object: &Value) -> Value {
    let mut object = object.clone();
    unset(&mut object, "status");
    remove(&mut object, "/metadata/annotations", &CONTROLLER_ANNOTATIONS);
    remove_annotations(&mut object, Treatment::Bookkeeping);
    remove(&mut object, "/metadata", &SERVER_METADATA);
    object
}

/// Removes the annotation of `kubectl apply`, which only repeats the rest of the object.
pub(crate) fn without_last_applied(mut object: Value) -> Value {
    remove(&mut object, "/metadata/annotations", &[LAST_APPLIED]);
    object
}

/// Removes the fields that were generated from a UID, and so are invalid for another object of the same name.
pub(crate) fn remove_generated(object: &mut Value) {
    const UID_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];
    match group_kind(object) {
        ("batch", "Job") if object["spec"]["manualSelector"] != true => {
            remove(object, "/spec", &["selector"]);
            remove(object, "/metadata/labels", &UID_LABELS);
            remove(object, "/spec/template/metadata/labels", &UID_LABELS);
        }
        ("", "Secret") if object["type"] == "kubernetes.io/service-account-token" => {
            remove(object, "/data", &["token", "ca.crt", "namespace"]);
        }
        _ => {}
    }
}

/// Returns the fields that undo may change in an existing object.
pub(crate) fn restorable(object: &Value) -> Value {
    let assigned: &[&str] = match group_kind(object) {
        ("", "Pod") => &["nodeName", "ephemeralContainers"],
        ("", "PersistentVolumeClaim") => &["volumeName"],
        ("", "Service") if object["spec"]["clusterIP"] != "None" => &["clusterIP", "clusterIPs"],
        ("", "Node") => &["podCIDR", "podCIDRs"],
        ("", "Namespace") => &["finalizers"],
        _ => &[],
    };
    let mut object = without_bookkeeping(object);
    if !assigned.is_empty() {
        remove(&mut object, "/spec", assigned);
    }
    remove(
        &mut object,
        "/metadata",
        &["finalizers", "ownerReferences", "deletionTimestamp"],
    );
    remove_generated(&mut object);
    object
}

/// Returns whether two versions differ only in status and bookkeeping.
pub(crate) fn is_same(left: &Value, right: &Value) -> bool {
    is_terminating(left) == is_terminating(right)
        && without_last_applied(restorable(left)) == without_last_applied(restorable(right))
}

/// Applies the difference between `from` and `to` to `current`, whose other fields stay as they are.
pub(crate) fn apply_difference(from: &Value, to: &Value, current: &Value) -> Value {
    merge(Some(&restorable(from)), Some(&restorable(to)), Some(current)).unwrap_or_default()
}
