//! Plans which pods a DaemonSet creates and deletes on each node, and on how many nodes a rolling update may proceed.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::json::{at, flag, items, number, or, push};
use trierarch_api::placement::{admits, tolerates};
use trierarch_api::{Object, Snapshot};

use super::candidates::{self, REQUIRED_AFFINITY};
use crate::action::{Plan, StatusWrite};
use crate::children::{self, BURST, int_or_percent};
use crate::history::{History, LABEL};
use crate::names;
use crate::node_facts::NodeFacts;
use crate::pod_facts::replaceable_in;
use crate::resources::PODS;

#[derive(Default, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    observed_generation: i64,
    desired_number_scheduled: usize,
    current_number_scheduled: usize,
    updated_number_scheduled: usize,
    number_misscheduled: usize,
    number_ready: usize,
    number_available: usize,
    number_unavailable: usize,
}

pub(super) fn plan(set: &Object, view: &dyn Snapshot, now: Timestamp) -> Result<Plan, Box<Plan>> {
    let (value, history, mut plan) = (set.value(), History::load(view, set)?, Plan::nothing());
    let (spec, hash) = (&value["spec"], history.newest.labels.get(LABEL));
    let (template, rolling_update) = (template(spec, hash), &spec["updateStrategy"]["rollingUpdate"]);
    let is_rolling_update = spec["updateStrategy"]["type"] != "OnDelete";
    let uses_surge = is_rolling_update && int_or_percent(&rolling_update["maxSurge"], 1) > Some(0);
    let pods = children::claim(view, set, &PODS, &|_| true)?;
    let mut by_node = by_node(&pods);
    let mut status = Status {
        observed_generation: set.generation,
        ..Status::default()
    };
    // The nodes that need a pod, the pods to delete, the nodes with an available but outdated pod, and the number of
    // nodes that already count against `maxSurge` or `maxUnavailable`.
    let (mut needing_pod, mut to_delete, mut outdated, mut updating_nodes) = (Vec::new(), Vec::new(), Vec::new(), 0);
    let nodes = candidates::nodes(set, &template["spec"], by_node.keys().map(String::as_str), view);
    for node in &nodes {
        let node_pods = by_node.remove(&node.name).unwrap_or_default();
        let (may_stay, is_wanted) = node_eligibility(&template["spec"], node);
        if !is_wanted {
            status.number_misscheduled += usize::from(!node_pods.is_empty());
            to_delete.extend(node_pods.into_iter().filter(|_| !may_stay));
            continue;
        }
        let (mut new, mut old) = (None, None);
        for &pod in node_pods.iter().filter(|pod| pod.deletion_timestamp.is_none()) {
            let is_duplicate = !uses_surge && new.or(old).is_some();
            let slot = if pod.labels.get(LABEL) == hash {
                &mut new
            } else {
                &mut old
            };
            match (pod.pod().is_finished(), replaceable_in(pod, now)) {
                (true, Some(left)) => plan.requeue_in(left),
                (false, _) if slot.is_none() && !is_duplicate => {
                    *slot = Some((pod, plan.is_available(pod, number(spec, "minReadySeconds"), now)))
                }
                _ => to_delete.push(pod),
            }
        }
        let has_available_pod = new.iter().chain(&old).any(|(_, is_available)| *is_available);
        status.desired_number_scheduled += 1;
        status.current_number_scheduled += usize::from(!node_pods.is_empty());
        status.updated_number_scheduled += usize::from(new.is_some() && old.is_none());
        status.number_ready += usize::from(new.iter().chain(&old).any(|(pod, _)| pod.pod().is_ready));
        status.number_available += usize::from(has_available_pod);
        status.number_unavailable += usize::from(!has_available_pod);
        updating_nodes += usize::from(if uses_surge {
            old.is_some() && node_pods.len() > 1
        } else {
            !has_available_pod
        });
        match (new, old) {
            _ if node_pods.is_empty() => needing_pod.push(node),
            (Some((_, true)), Some((pod, _))) | (_, Some((pod, false))) if is_rolling_update => to_delete.push(pod),
            (None, Some((pod, true))) if is_rolling_update && node_pods.len() == 1 => outdated.push((node, pod)),
            _ => {}
        }
    }
    to_delete.extend(by_node.into_values().flatten());
    let max_updating_nodes = int_or_percent(
        &rolling_update[if uses_surge { "maxSurge" } else { "maxUnavailable" }],
        status.desired_number_scheduled,
    )
    .unwrap_or(1)
    .max(1);
    for (node, pod) in outdated
        .into_iter()
        .take(max_updating_nodes.saturating_sub(updating_nodes))
    {
        if uses_surge {
            needing_pod.push(node)
        } else {
            to_delete.push(pod)
        }
    }
    plan.actions.extend(
        to_delete
            .iter()
            .filter(|pod| pod.deletion_timestamp.is_none())
            .take(BURST)
            .map(|pod| children::delete(set, pod)),
    );
    plan.actions.extend(
        needing_pod
            .iter()
            .take(BURST)
            .map(|node| children::create(set, PODS, pod_for(set, &template, &node.name, view.revision()))),
    );
    plan.actions.extend(history.prune(spec, &|revision| {
        pods.iter()
            .any(|pod| pod.labels.get(LABEL) == revision.labels.get(LABEL))
    }));
    plan.status = StatusWrite::with(set, json!(status));
    Ok(plan)
}

/// Groups pods by the node that they are bound to or that their affinity targets, oldest first.
fn by_node(pods: &[Arc<Object>]) -> BTreeMap<String, Vec<&Object>> {
    let mut found: BTreeMap<String, Vec<&Object>> = BTreeMap::new();
    for pod in pods {
        let value = if pod.pod().node.is_empty() {
            pod.value()
        } else {
            Arc::default()
        };
        let target_node = at(
            &value["spec"]["affinity"]["nodeAffinity"][REQUIRED_AFFINITY],
            "/nodeSelectorTerms/0/matchFields/0/values/0",
        );
        found
            .entry(or(&pod.pod().node, target_node).to_owned())
            .or_default()
            .push(pod);
    }
    found
        .values_mut()
        .for_each(|pods| pods.sort_by_key(|pod| pod.creation_timestamp));
    found
}

/// Returns whether an existing pod may keep running on the node, and whether a pod should be scheduled there.
fn node_eligibility(spec: &Value, node: &Object) -> (bool, bool) {
    let tolerates_all = |effect: &str| {
        NodeFacts::of(node).taints.iter().all(|taint| {
            taint["effect"] != effect || items(spec, "tolerations").any(|toleration| tolerates(toleration, taint))
        })
    };
    let may_stay = admits(spec, node) && tolerates_all("NoExecute");
    (may_stay, may_stay && tolerates_all("NoSchedule"))
}

/// Returns the pod template with the revision label and the tolerations that keep a daemon pod on an unhealthy or
/// cordoned node.
fn template(spec: &Value, hash: Option<&String>) -> Value {
    let mut template = spec["template"].clone();
    template["metadata"]["labels"][LABEL] = json!(hash);
    let network = flag(&template["spec"], "hostNetwork").then_some("network-unavailable");
    for name in [
        "not-ready",
        "unreachable",
        "disk-pressure",
        "memory-pressure",
        "pid-pressure",
        "unschedulable",
    ]
    .into_iter()
    .chain(network)
    {
        let effect = if matches!(name, "not-ready" | "unreachable") {
            "NoExecute"
        } else {
            "NoSchedule"
        };
        let toleration = json!({"key": format!("node.kubernetes.io/{name}"), "operator": "Exists", "effect": effect});
        if let Some(tolerations) = template["spec"]["tolerations"].as_array_mut() {
            tolerations.retain(|existing| existing["key"] != toleration["key"] || existing["effect"] != effect);
        }
        push(&mut template["spec"], "tolerations", toleration);
    }
    template
}

/// Builds the pod for a node. It uses node affinity rather than `nodeName`, so that the scheduler can preempt other
/// pods for it.
fn pod_for(set: &Object, template: &Value, node: &str, revision: u64) -> Value {
    let prefix = format!("{}-", set.name);
    let mut pod = children::pod(
        set,
        template,
        &prefix,
        &names::derived(&prefix, &[&set.uid.0, node, &revision.to_string()]),
    );
    pod["spec"]["affinity"]["nodeAffinity"][REQUIRED_AFFINITY] =
        json!({"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]});
    pod
}
