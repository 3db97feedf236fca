//! Plans a node's conditions, taints and pod readiness from its heartbeats, its conditions and `spec.unschedulable`.

use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::node_problems::{self, Problem};
use trierarch_api::{Object, Subresource};

use crate::action::{Action, Plan, Report};
use crate::cluster::PatchKind;
use crate::events::seconds;
use crate::node_facts::NodeFacts;
use crate::pod_facts::{condition, is_ready, is_true};

pub(crate) const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub(crate) const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
/// The conditions that a node reports itself. They become `Unknown` when the node is silent.
const NODE_REPORTED_CONDITIONS: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];
const CONDITION_TAINTS: [(&str, &str); 4] = [
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
];
/// The percentage of silent nodes at which a network fault is more likely than a failure of the nodes.
const UNHEALTHY_THRESHOLD_PERCENT: usize = 55;

const SILENT_MESSAGE: &str = "Kubelet stopped posting node status.";
const BLACKOUT_MESSAGE: &str = "Kubelet stopped posting node status. No node reaches the masters, so the masters may be at fault, and the pods are left as they are.";
const CUT_OFF_MESSAGE: &str = "the agent responds to the leader, but its requests to the masters fail: allow traffic from the node to their API port, and check its credentials";

/// A node and its observed state.
pub struct Watched<'a> {
    pub node: &'a Object,
    /// Whether the node has sent no heartbeat for the whole grace period.
    pub silent: bool,
    /// The node's pods. They are needed only if the node is silent.
    pub pods: &'a [Arc<Object>],
    /// Whether so many nodes are silent that evictions are suspended.
    pub evictions_stop: bool,
}

/// Returns whether evictions should be suspended because too many nodes have the status `Unknown`: all of them, or more
/// than two that make up at least 55%.
pub fn evictions_stop(nodes: &[Arc<Object>]) -> bool {
    let unknown = nodes.iter().filter(|node| NodeFacts::of(node).is_unknown).count();
    unknown > 0
        && (unknown == nodes.len() || (unknown > 2 && unknown * 100 >= nodes.len() * UNHEALTHY_THRESHOLD_PERCENT))
}

/// Returns how many nodes may change before [`evictions_stop`] must be called again: the distance to the threshold, but
/// at least 1% of the nodes. Fewer than 100 nodes are always counted again.
pub(super) fn changes_before_recount(nodes: &[Arc<Object>]) -> usize {
    let unknown = nodes.iter().filter(|node| NodeFacts::of(node).is_unknown).count();
    let distance = (unknown * 100).abs_diff(nodes.len() * UNHEALTHY_THRESHOLD_PERCENT) / 100;
    match nodes.len() / 100 {
        0 => 0,
        one_percent => distance.max(one_percent),
    }
}

/// Returns whether the node became silent together with all others, so that it is probably still serving.
pub(crate) fn is_in_blackout(node: &Value) -> bool {
    condition(node, "Ready").is_some_and(|ready| ready["message"] == BLACKOUT_MESSAGE)
}

/// Computes the plan for one node.
pub fn plan(watched: &Watched<'_>, now: Timestamp) -> Plan {
    plan_with(watched, SILENT_MESSAGE, now)
}

/// Plans for a node that became silent together with all others: its conditions change, but its pods stay ready and are
/// not evicted.
pub(super) fn plan_in_blackout(node: &Object, now: Timestamp) -> Plan {
    plan_with(
        &Watched {
            node,
            silent: true,
            pods: &[],
            evictions_stop: true,
        },
        BLACKOUT_MESSAGE,
        now,
    )
}

/// Plans for a node whose agent runs but cannot use the API, while other nodes can. The node cannot report that itself.
/// It gets no new pods, and its pods stay ready.
pub(super) fn plan_cut_off(node: &Object, now: Timestamp) -> Plan {
    if !is_ready(&node.value()) {
        let watched = Watched {
            node,
            silent: false,
            pods: &[],
            evictions_stop: false,
        };
        return plan(&watched, now);
    }
    let ready = json!({"type": "Ready", "status": "False", "reason": Problem::StaleView.reason(),
        "message": CUT_OFF_MESSAGE, "lastTransitionTime": seconds(now)});
    Plan {
        actions: vec![write_conditions(node, &[ready])],
        ..Plan::nothing()
    }
}

/// Conditions are merged by type, so a concurrent write by the node is not undone.
fn write_conditions(node: &Object, conditions: &[Value]) -> Action {
    Action::Patch {
        key: node.key(),
        kind: PatchKind::Strategic,
        patch: json!({"metadata": {"uid": node.uid.0, "resourceVersion": node.resource_version.to_string()},
            "status": {"conditions": conditions}}),
        subresource: Some(Subresource::Status),
    }
}

fn plan_with(watched: &Watched<'_>, message: &str, now: Timestamp) -> Plan {
    let node = watched.node;
    let value = node.value();
    let mut plan = Plan::nothing();
    let conditions = conditions(watched, message, now);
    let state = conditions
        .iter()
        .find(|condition| condition["type"] == "Ready")
        .and_then(|ready| ready["status"].as_str())
        .unwrap_or("");
    if watched.silent {
        if is_ready(&value) {
            plan.actions.push(Action::Record(Report::normal(
                node,
                "NodeNotReady",
                format!("Node {} status is now: NodeNotReady", node.name),
            )));
        }
        plan.actions.extend(
            watched
                .pods
                .iter()
                .filter(|pod| pod.pod().is_ready)
                .flat_map(|pod| mark_not_ready(pod, now)),
        );
    }
    if let Some(patch) = taints(node, state, watched.evictions_stop, now) {
        plan.actions.push(Action::merge(node, patch));
    }
    if conditions != value["status"]["conditions"].as_array().cloned().unwrap_or_default() {
        // Update the taints in the next plan. Both patches require the same resource version, so the second would
        // conflict.
        plan.actions
            .retain(|action| !matches!(action, Action::Patch { key, .. } if *key == node.key()));
        plan.actions.push(write_conditions(node, &conditions));
    }
    plan
}

fn conditions(watched: &Watched<'_>, message: &str, now: Timestamp) -> Vec<Value> {
    let value = watched.node.value();
    let mut conditions = value["status"]["conditions"].as_array().cloned().unwrap_or_default();
    if !watched.silent {
        return conditions;
    }
    let now = seconds(now);
    for name in NODE_REPORTED_CONDITIONS {
        match conditions.iter_mut().find(|condition| condition["type"] == name) {
            Some(existing) if existing["status"] == "Unknown" => {
                if existing["reason"] == "NodeStatusUnknown" {
                    existing["message"] = json!(message);
                }
            }
            Some(existing) => {
                existing["status"] = json!("Unknown");
                existing["reason"] = json!("NodeStatusUnknown");
                existing["message"] = json!(message);
                existing["lastTransitionTime"] = json!(now);
            }
            None => conditions.push(json!({
                "type": name, "status": "Unknown", "reason": "NodeStatusNeverUpdated", "message": "Kubelet never posted node status.",
                "lastHeartbeatTime": now, "lastTransitionTime": now,
            })),
        }
    }
    conditions
}

/// Returns the patch that adds and removes taints to match the node's state, or `None` if they already match.
fn taints(node: &Object, ready: &str, evictions_stop: bool, now: Timestamp) -> Option<Value> {
    let value = node.value();
    let before = value["spec"]["taints"].as_array().cloned().unwrap_or_default();
    let mut wanted: Vec<(&str, &str)> = Vec::new();
    match ready {
        "True" => {}
        // Without the NoExecute taint, the time until eviction starts again from zero when the other nodes recover.
        "Unknown" if evictions_stop => wanted.push((UNREACHABLE, "NoSchedule")),
        "Unknown" => wanted.extend([(UNREACHABLE, "NoSchedule"), (UNREACHABLE, "NoExecute")]),
        // The node's pods keep serving, and a fault of the masters can make all nodes stale at once.
        "False" if node_problems::reported(&value).any(|(problem, _)| problem.condition() == "Ready") => {
            wanted.push((NOT_READY, "NoSchedule"))
        }
        "False" => wanted.extend([(NOT_READY, "NoSchedule"), (NOT_READY, "NoExecute")]),
        // The node has not reported its status yet.
        _ => wanted.push((NOT_READY, "NoSchedule")),
    }
    if value["spec"]["unschedulable"] == true {
        wanted.push((UNSCHEDULABLE, "NoSchedule"));
    }
    let active_conditions = CONDITION_TAINTS
        .iter()
        .filter(|(condition, _)| is_true(&value, condition));
    wanted.extend(active_conditions.map(|(_, taint)| (*taint, "NoSchedule")));

    let is_managed = |taint: &Value| {
        let key = taint["key"].as_str().unwrap_or_default();
        let by_state = key == NOT_READY || key == UNREACHABLE;
        let by_condition = taint["effect"] == "NoSchedule"
            && (key == UNSCHEDULABLE || CONDITION_TAINTS.iter().any(|(_, name)| *name == key));
        by_state || by_condition
    };
    let taint_matches = |taint: &Value, (key, effect): (&str, &str)| taint["key"] == key && taint["effect"] == effect;
    let mut after: Vec<Value> = before
        .iter()
        .filter(|taint| !is_managed(taint) || wanted.iter().any(|wanted| taint_matches(taint, *wanted)))
        .cloned()
        .collect();
    for (key, effect) in wanted {
        if !after.iter().any(|taint| taint_matches(taint, (key, effect))) {
            after.push(json!({"key": key, "effect": effect, "timeAdded": seconds(now)}));
        }
    }
    (after != before)
        .then(|| json!({"spec": {"taints": if after.is_empty() { Value::Null } else { Value::Array(after) }}}))
}

/// Marks a pod of a silent node as not ready, which removes it from the endpoints of its Services.
fn mark_not_ready(pod: &Object, now: Timestamp) -> Vec<Action> {
    let patch = json!({"metadata": {"uid": pod.uid.0}, "status": {"conditions": [{
        "type": "Ready", "status": "False", "lastTransitionTime": seconds(now),
    }]}});
    vec![
        Action::Patch {
            key: pod.key(),
            kind: PatchKind::Strategic,
            patch,
            subresource: Some(Subresource::Status),
        },
        Action::Record(Report::warning(pod, "NodeNotReady", "Node is not ready".to_owned())),
    ]
}
