//! Finds the workloads whose pods do not see a restored ConfigMap or Secret until they restart, and restarts them.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::json::{at, has, items, members, str_field};
use trierarch_client::{Client, PatchKind};

use crate::command;
use crate::error::{Error, is_forbidden};
use crate::plan::Step;
use crate::target::Target;

const COMMAND: &str = "trierarch kubectl rollout restart";
const WORKLOADS: [(&str, &str); 3] = [
    ("Deployment", "deployments"),
    ("StatefulSet", "statefulsets"),
    ("DaemonSet", "daemonsets"),
];

/// Restarts the pods of a workload, as `kubectl rollout restart` does.
///
/// # Errors
/// Returns the error of the request.
pub async fn restart(client: &Client, workload: &Target, now: Timestamp) -> Result<(), Error> {
    let annotations = json!({"kubectl.kubernetes.io/restartedAt": format!("{now:.3}")});
    let patch = json!({"spec": {"template": {"metadata": {"annotations": annotations}}}});
    let path = workload.path() + "?fieldManager=kubectl-rollout";
    client.patch::<Value>(&path, PatchKind::Merge, &patch).await?;
    Ok(())
}

/// Internal: returns whether a warning only asks the user to do what [`restart`] does.
#[doc(hidden)]
pub fn asks_for_restart(warning: &str) -> bool {
    warning.contains(&format!("`{COMMAND} "))
}

/// Returns the workloads that must restart after these steps, and adds a warning for each.
pub(crate) async fn find(client: &Client, steps: &[Step], warnings: &mut Vec<String>) -> Result<Vec<Target>, Error> {
    let sources: Vec<&Step> = steps.iter().filter(|step| !changed_keys(step).is_empty()).collect();
    let namespaces: BTreeSet<&str> = sources
        .iter()
        .filter_map(|step| step.target.namespace.as_deref())
        .collect();
    let mut found = Vec::new();
    for namespace in namespaces {
        for (kind, plural) in WORKLOADS {
            let collection = Target {
                api_version: "apps/v1".to_owned(),
                namespace: Some(namespace.to_owned()),
                ..Target::core(kind, plural, "")
            };
            let list: Value = match client.get(&collection.collection_path()).await {
                Err(error) if is_forbidden(&error) => {
                    warnings.push(format!(
                        "You may not list the {plural} in {namespace}. They may need a restart to see restored values."
                    ));
                    continue;
                }
                result => result?,
            };
            for workload in items(&list, "items") {
                let target = Target {
                    name: at(workload, "/metadata/name").to_owned(),
                    ..collection.clone()
                };
                let Some(source) = stale_source(&target, workload, &sources, steps) else {
                    continue;
                };
                let remedy = if workload["spec"]["paused"] == true {
                    "resume its paused rollout and restart it".to_owned()
                } else {
                    found.push(target.clone());
                    let object = command::arguments(std::slice::from_ref(&target));
                    format!("run `{COMMAND} {object}`")
                };
                warnings.push(format!(
                    "{target} reads {source} only when a container starts. Pods that started after the change keep \
                     its values until you {remedy}."
                ));
            }
        }
    }
    Ok(found)
}

/// Returns a restored ConfigMap or Secret that the running pods of a workload will not read again.
fn stale_source<'a>(target: &Target, workload: &Value, sources: &[&'a Step], steps: &[Step]) -> Option<&'a Target> {
    let template = &workload["spec"]["template"];
    // A restored template replaces the pods anyway, and it is written after the configuration.
    let is_replaced = steps
        .iter()
        .any(|step| step.target == *target && step.after["spec"]["template"] != *template);
    if is_replaced || workload["spec"]["replicas"] == 0 {
        return None;
    }
    let mut sources = sources.iter().copied();
    let source = sources.find(|step| step.target.namespace == target.namespace && reads_once(&template["spec"], step));
    source.map(|step| &step.target)
}

/// Returns the keys whose values a step changes in an existing ConfigMap or Secret.
fn changed_keys(step: &Step) -> BTreeSet<&str> {
    let mut keys = BTreeSet::new();
    if let (("", "ConfigMap" | "Secret"), Some(before)) = (step.target.group_kind(), &step.before) {
        for field in ["data", "binaryData"] {
            let all = members(before, field)
                .chain(members(&step.after, field))
                .map(|(key, _)| key.as_str());
            keys.extend(all.filter(|key| before[field][*key] != step.after[field][*key]));
        }
    }
    keys
}

/// Returns whether a pod reads what a step changes as environment variables or through a `subPath` mount. Other mounts
/// are updated while the pod runs.
pub(crate) fn reads_once(pod_spec: &Value, source: &Step) -> bool {
    let (name, keys) = (source.target.name.as_str(), changed_keys(source));
    let [all_keys, one_key, volume_type, volume_name] = match source.target.kind.as_str() {
        "Secret" => ["secretRef", "secretKeyRef", "secret", "secretName"],
        _ => ["configMapRef", "configMapKeyRef", "configMap", "name"],
    };
    let has_source = |volume: &Value| {
        volume[volume_type][volume_name] == name
            || items(&volume["projected"], "sources").any(|projection| projection[volume_type]["name"] == name)
    };
    let is_fixed_mount = |mount: &Value| {
        (has(mount, "subPath") || has(mount, "subPathExpr"))
            && items(pod_spec, "volumes").any(|volume| volume["name"] == mount["name"] && has_source(volume))
    };
    let is_changed_variable = |variable: &Value| {
        let reference = &variable["valueFrom"][one_key];
        reference["name"] == name && keys.contains(str_field(reference, "key"))
    };
    items(pod_spec, "containers")
        .chain(items(pod_spec, "initContainers"))
        .any(|container| {
            items(container, "envFrom").any(|from| from[all_keys]["name"] == name)
                || items(container, "env").any(is_changed_variable)
                || items(container, "volumeMounts").any(is_fixed_mount)
        })
}
