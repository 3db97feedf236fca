//! Simulated nodes, which report their pods as running and confirm their deletion. Nothing is executed.

use std::net::Ipv4Addr;

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::pod_resources::is_sidecar;
use trierarch_api::snapshot::Change;
use trierarch_api::{ObjectKey, Snapshot, Subresource};
use trierarch_apiserver::proxy::agent::SIMULATED_LABEL as LABEL;
use trierarch_controllers::resources::{NODES, PODS};
use trierarch_controllers::{Action, Context, Controller, PatchKind, Plan};

/// Builds a ready Node. It has no address, so the API server never tries to connect to it.
pub fn node(name: &str, now: Timestamp) -> Value {
    let resources = json!({"cpu": "64", "memory": "256Gi", "ephemeral-storage": "1Ti", "pods": "1000"});
    json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": name, "labels": {
            LABEL: "true", "kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64",
        }},
        "status": {"capacity": resources, "allocatable": resources, "conditions": [condition("Ready", true, now)]},
    })
}

fn condition(name: &str, holds: bool, now: Timestamp) -> Value {
    json!({"type": name, "status": if holds { "True" } else { "False" }, "lastTransitionTime": format!("{now:.0}")})
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the strategic merge patch that a pod's status needs. What a test writes to a running pod's status is kept.
pub fn next_status(pod: &Value, revision: u64, now: Timestamp) -> Option<Value> {
    let (spec, time) = (&pod["spec"], format!("{now:.0}"));
    let holds =
        |name: &str| items(&pod["status"]["conditions"]).any(|one| one["type"] == name && one["status"] == "True");
    let gates: Vec<_> = items(&spec["readinessGates"])
        .filter_map(|gate| gate["conditionType"].as_str())
        .collect();
    let passes_gates = gates.iter().all(|gate| holds(gate));
    let is_live = pod["metadata"]["deletionTimestamp"].is_null();
    match pod["status"]["phase"].as_str() {
        Some("Succeeded" | "Failed") => return None,
        Some("Running" | "Unknown") if is_live => {
            let is_ready = passes_gates && holds("ContainersReady");
            return (!gates.is_empty() && is_ready != holds("Ready"))
                .then(|| json!({"conditions": [condition("Ready", is_ready, now)]}));
        }
        _ => {}
    }
    let exited =
        |code: u8, reason: &str| json!({"terminated": {"exitCode": code, "reason": reason, "finishedAt": time}});
    let statuses = |list: &str| {
        Value::from_iter(items(&spec[list]).map(|container| {
            let is_done = list == "initContainers" && !is_sidecar(container);
            let state = match (is_done, is_live) {
                (true, _) => exited(0, "Completed"),
                (false, true) => json!({"running": {"startedAt": time}}),
                (false, false) => exited(143, "Error"),
            };
            json!({
                "name": container["name"], "image": container["image"], "imageID": "", "restartCount": 0,
                "ready": is_live || is_done, "started": is_live && !is_done, "state": state,
            })
        }))
    };
    let conditions = [
        ("PodScheduled", true),
        ("Initialized", true),
        ("PodReadyToStartContainers", is_live),
        ("ContainersReady", is_live),
        ("Ready", is_live && passes_gates),
    ];
    let mut status = json!({
        "phase": if is_live { "Running" } else { "Failed" },
        "conditions": conditions.map(|(name, holds)| condition(name, holds, now)),
        "initContainerStatuses": statuses("initContainers"), "containerStatuses": statuses("containers"),
    });
    if is_live {
        // No two pods have the same revision, so addresses in 10.128.0.0/9 need no allocator.
        let [.., high, middle, low] = revision.to_be_bytes();
        let address = Ipv4Addr::new(10, 128 | high, middle, low);
        (status["podIP"], status["podIPs"]) = (json!(address), json!([{"ip": address}]));
        status["startTime"] = json!(time);
    }
    Some(status)
}

/// Acts as the kubelet of every simulated node. Its work queue keys are pods.
pub(super) struct Kubelets;

impl Controller for Kubelets {
    fn name(&self) -> &'static str {
        "kubelet"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        view.list(&PODS, None).iter().map(|pod| pod.key()).collect()
    }

    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        let labelled =
            || [&change.old, &change.new].map(|node| node.iter().any(|node| node.labels.contains_key(LABEL)));
        if change.resource == PODS {
            keys.extend(change.new.iter().map(|pod| pod.key()));
        } else if change.resource == NODES && labelled() == [false, true] {
            keys.extend(self.all(view));
        }
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let Some(pod) = context.view.get(&PODS, &key.namespace, &key.name) else {
            return plan;
        };
        let value = pod.value();
        let node = value["spec"]["nodeName"]
            .as_str()
            .and_then(|name| context.view.get(&NODES, "", name));
        if !node.is_some_and(|node| node.labels.contains_key(LABEL)) {
            return plan;
        }
        if let Some(status) = next_status(&value, pod.resource_version, context.now) {
            plan.actions.push(Action::Patch {
                key: key.clone(),
                kind: PatchKind::Strategic,
                patch: json!({"metadata": {"resourceVersion": pod.resource_version.to_string()}, "status": status}),
                subresource: Some(Subresource::Status),
            });
        } else if value["metadata"]["deletionGracePeriodSeconds"].as_i64() > Some(0) {
            let mut delete = Action::delete(&pod);
            if let Action::Delete { options, .. } = &mut delete {
                options.grace_period_seconds = Some(0);
            }
            plan.actions.push(delete);
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_starts_waits_for_its_gate_and_stops() {
        let next = |pod: &Value| next_status(pod, 258, Timestamp::UNIX_EPOCH);
        let mut pod = json!({"spec": {"containers": [{"name": "a"}], "readinessGates": [{"conditionType": "gate"}]}});
        pod["status"] = next(&pod).unwrap();
        assert_eq!(pod["status"]["podIP"], "10.128.1.2");
        assert_eq!(next(&pod), None);
        pod["status"]["conditions"][0]["type"] = json!("gate");
        assert_eq!(next(&pod).unwrap()["conditions"][0]["status"], "True");
        pod["metadata"]["deletionTimestamp"] = json!("1970-01-01T00:00:00Z");
        pod["status"] = next(&pod).unwrap();
        assert_eq!((&pod["status"]["phase"], next(&pod)), (&json!("Failed"), None));
    }
}
