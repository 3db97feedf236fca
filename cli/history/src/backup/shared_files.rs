//! Keeps the workloads of a copy from writing to the original's files. A claim gets a new volume in the copy, but a
//! volume in a pod's spec, such as a `hostPath` or an NFS export, is the same in every namespace.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trierarch_api::annotations::Treatment;
use trierarch_api::json::{at, flag, items, str_field};

use super::model::name;
use crate::content::{group_kind, remove_annotations};

/// The fields of a volume that cannot refer to data of another namespace.
const PRIVATE_FIELDS: [&str; 10] = [
    "configMap",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "gitRepo",
    "image",
    "name",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

/// Returns the objects that would start a pod that can write to the original's files, by UID, each with a description
/// of the volume.
pub(super) fn writers(objects: &[Value]) -> BTreeMap<&str, String> {
    let by_uid = BTreeMap::from_iter(objects.iter().map(|object| (at(object, "/metadata/uid"), object)));
    let mut writers = BTreeMap::new();

    for object in objects {
        let Some(volume) = pod_spec(object).and_then(shared_volume) else {
            continue;
        };
        let mut pending = vec![object];
        while let Some(next) = pending.pop() {
            if writers.insert(at(next, "/metadata/uid"), volume.clone()).is_some() {
                continue;
            }
            // An operator would start its workload again. An owner with a pod template is judged by that template.
            let owners = items(&next["metadata"], "ownerReferences")
                .filter_map(|owner| by_uid.get(str_field(owner, "uid")).copied());
            pending.extend(owners.filter(|owner| pod_spec(owner).is_none() && !group_kind(owner).0.is_empty()));
            pending.extend(objects.iter().filter(|other| scales_from_zero(other, next)));
        }
    }
    writers
}

/// Changes one of the [`writers`] so that it starts no pod, and returns what to tell the user. Returns `None` if its
/// kind has no such setting.
pub(super) fn stop(object: &mut Value) -> Option<&'static str> {
    match group_kind(object) {
        ("apps", "Deployment" | "StatefulSet" | "ReplicaSet") | ("", "ReplicationController") => {
            object["spec"]["replicas"] = json!(0);
            // Otherwise a request could scale it up.
            remove_annotations(object, Treatment::StartsPods);
            Some("has 0 replicas in the copy")
        }
        ("batch", "CronJob" | "Job") => {
            object["spec"]["suspend"] = json!(true);
            Some("must stay suspended in the copy")
        }
        _ => None,
    }
}

fn pod_spec(object: &Value) -> Option<&Value> {
    object.pointer(match group_kind(object) {
        ("", "Pod") => "/spec",
        ("batch", "CronJob") => "/spec/jobTemplate/spec/template/spec",
        _ => "/spec/template/spec",
    })
}

fn shared_volume(pod: &Value) -> Option<String> {
    items(pod, "volumes").find_map(|volume| {
        let mut fields = volume.as_object()?.iter();
        let (kind, source) = fields.find(|(field, _)| !PRIVATE_FIELDS.contains(&field.as_str()))?;

        let containers = items(pod, "initContainers").chain(items(pod, "containers"));
        let mut mounts = containers.flat_map(|container| items(container, "volumeMounts"));
        let is_writable = mounts.any(|mount| mount["name"] == volume["name"] && !flag(mount, "readOnly"));
        (is_writable && !flag(source, "readOnly")).then(|| format!("{kind} volume {:?}", str_field(volume, "name")))
    })
}

/// Returns whether an object is an autoscaler that can start a workload with 0 replicas.
fn scales_from_zero(object: &Value, workload: &Value) -> bool {
    at(object, "/spec/scaleTargetRef/name") == name(workload)
        && (group_kind(object).0 != "autoscaling" || object["spec"]["minReplicas"] == 0)
}
