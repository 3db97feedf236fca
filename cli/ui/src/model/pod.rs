//! The few fields of a pod that the pages with many pods need. The parsed JSON would take many times the memory.

use std::collections::BTreeSet;

use serde_json::Value;
use trierarch_api::conditions::HasConditions;
use trierarch_api::json::{at, items, or};

use super::tone::Tone;

/// The kind and name of an object in the same namespace.
pub type LocalRef = (String, String);

pub struct Pod {
    pub namespace: String,
    pub name: String,
    pub labels: Value,
    /// The controller, or the Deployment above it, or the pod itself if it has no controller.
    pub workload: LocalRef,
    pub status: String,
    pub tone: Tone,
    pub images: BTreeSet<String>,
    pub volumes: BTreeSet<LocalRef>,
}

impl Pod {
    pub fn from_json(pod: &Value) -> Self {
        let status = status(pod);
        Self {
            namespace: at(pod, "/metadata/namespace").to_owned(),
            name: at(pod, "/metadata/name").to_owned(),
            labels: pod["metadata"]["labels"].clone(),
            workload: workload(pod),
            status: status.to_owned(),
            tone: Tone::of_status(status),
            images: containers(&pod["spec"])
                .map(|container| at(container, "/image").to_owned())
                .collect(),
            volumes: volumes(&pod["spec"]),
        }
    }
}

/// Returns the containers of a pod's spec, with the regular ones first.
pub fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    ["containers", "initContainers", "ephemeralContainers"]
        .into_iter()
        .flat_map(move |key| items(spec, key))
}

/// Returns the status of a container, which is null until the node reports it.
pub fn container_status<'p>(pod: &'p Value, name: &str) -> &'p Value {
    let lists = [
        "containerStatuses",
        "initContainerStatuses",
        "ephemeralContainerStatuses",
    ];
    lists
        .into_iter()
        .flat_map(|key| items(&pod["status"], key))
        .find(|status| status["name"] == name)
        .unwrap_or(&Value::Null)
}

/// Returns the status word for the status of a container.
pub fn container_state(status: &Value) -> &str {
    if status["state"]["running"].is_object() {
        return "Running";
    }
    or(
        or(
            at(status, "/state/waiting/reason"),
            at(status, "/state/terminated/reason"),
        ),
        "Waiting",
    )
}

/// Returns an object's condition of the given type, or null.
pub fn condition<'o>(object: &'o Value, kind: &str) -> &'o Value {
    object.condition(kind).unwrap_or(&Value::Null)
}

pub fn controller(object: &Value) -> Option<(&str, &str)> {
    let owner = items(&object["metadata"], "ownerReferences").find(|owner| owner["controller"] == true)?;
    Some((at(owner, "/kind"), at(owner, "/name")))
}

/// Returns the claims, ConfigMaps and Secrets that a pod's spec has as volumes.
pub fn volumes(spec: &Value) -> BTreeSet<LocalRef> {
    const SOURCES: [(&str, &str); 3] = [
        ("PersistentVolumeClaim", "/persistentVolumeClaim/claimName"),
        ("ConfigMap", "/configMap/name"),
        ("Secret", "/secret/secretName"),
    ];
    items(spec, "volumes")
        .flat_map(|volume| SOURCES.map(|(kind, pointer)| (kind, at(volume, pointer))))
        .filter(|(_, name)| !name.is_empty())
        .map(|(kind, name)| (kind.to_owned(), name.to_owned()))
        .collect()
}

/// Returns the word that best describes the state of a pod.
pub fn status(pod: &Value) -> &str {
    if pod["metadata"]["deletionTimestamp"].is_string() {
        return "Terminating";
    }
    let obstacle = items(&pod["status"], "initContainerStatuses")
        .chain(items(&pod["status"], "containerStatuses"))
        .map(container_state)
        .find(|state| !matches!(*state, "Running" | "Completed"));
    match at(pod, "/status/phase") {
        "Succeeded" => "Completed",
        "Failed" => "Failed",
        "Running" if condition(pod, "Ready")["status"] == "True" => "Running",
        "Running" => obstacle.unwrap_or("Not ready"),
        _ => obstacle.unwrap_or(or(at(condition(pod, "PodScheduled"), "/reason"), "Pending")),
    }
}

fn workload(pod: &Value) -> LocalRef {
    let (kind, name) = controller(pod).unwrap_or(("Pod", at(pod, "/metadata/name")));
    // A Deployment appends the hash to its name to name a ReplicaSet, so the ReplicaSets need not be watched.
    match name.strip_suffix(&format!("-{}", at(pod, "/metadata/labels/pod-template-hash"))) {
        Some(deployment) if kind == "ReplicaSet" => ("Deployment".to_owned(), deployment.to_owned()),
        _ => (kind.to_owned(), name.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_status_names_the_first_obstacle() {
        let waiting = |reason| json!([{"state": {"waiting": {"reason": reason}}}]);
        for (status, word, tone) in [
            (json!({}), "Pending", Tone::Warn),
            (json!({"phase": "Running"}), "Not ready", Tone::Warn),
            (json!({"phase": "Succeeded"}), "Completed", Tone::Neutral),
            (
                json!({"conditions": [{"type": "PodScheduled", "reason": "Unschedulable"}]}),
                "Unschedulable",
                Tone::Bad,
            ),
            (
                json!({
                    "initContainerStatuses": waiting("ErrImagePull"), "containerStatuses": waiting("PodInitializing")
                }),
                "ErrImagePull",
                Tone::Bad,
            ),
        ] {
            let pod = Pod::from_json(&json!({"status": status}));
            assert_eq!((pod.status.as_str(), pod.tone), (word, tone));
        }
    }
}
