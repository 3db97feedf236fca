//! PodDisruptionBudgets that block the drain of a node.

use std::collections::BTreeSet;

use serde_json::json;
use trierarch_api::LabelSelector;
use trierarch_api::json::{flag, number};

use super::delays::SLOW_SECONDS;
use crate::finding::{Cause, Finding, Fix};
use crate::snapshot::item::Item;
use crate::text;
use crate::view::View;

pub(crate) fn pods<'a>(view: &View<'a>, budget: &Item) -> Vec<&'a Item> {
    let selector = budget
        .spec()
        .get("selector")
        .and_then(|selector| LabelSelector::from_json(selector).ok());
    selector
        .and_then(|selector| view.select_pods(&budget.namespace, &selector))
        .unwrap_or_default()
}

/// Returns what can keep a node from being drained, and the pods that fail with it if it is down.
pub(crate) fn on_node<'a>(view: &View<'a>, node: &Item) -> Vec<&'a Item> {
    let is_cordoned = flag(node.spec(), "unschedulable");
    if node.is_ready && !is_cordoned {
        return Vec::new();
    }
    let stuck = view
        .each("Pod", "")
        .filter(|pod| pod.node == node.name && (!node.is_ready || pod.deleted.is_some()));
    let protects = |budget: &&Item| is_cordoned && pods(view, budget).iter().any(|pod| pod.node == node.name);
    view.each("PodDisruptionBudget", "")
        .filter(protects)
        .chain(stuck)
        .collect()
}

pub(super) fn check(view: &View<'_>, budget: &Item) -> Option<Finding> {
    let [allowed, healthy, required, expected, observed] = [
        "disruptionsAllowed",
        "currentHealthy",
        "desiredHealthy",
        "expectedPods",
        "observedGeneration",
    ]
    .map(|field| number(budget.status(), field));
    if allowed > 0 || healthy == 0 || observed < number(&budget.json()["metadata"], "generation") {
        return None;
    }
    let pods = pods(view, budget);
    let held: Vec<&Item> = pods.iter().copied().filter(|pod| awaits_eviction(view, pod)).collect();
    let never_allows = required >= expected;
    let summary = if held.is_empty() {
        (never_allows && view.is_named(budget))
            .then(|| "the budget allows no eviction, so it blocks every drain".to_owned())?
    } else if !never_allows
        && pods
            .iter()
            .all(|pod| pod.is_ready || view.age(&pod.created) < SLOW_SECONDS)
    {
        view.in_progress(budget, "the drain waits until a replacement pod is ready");
        return None;
    } else {
        let nodes: BTreeSet<&String> = held.iter().map(|pod| &pod.node).collect();
        format!(
            "the budget allows no eviction, which blocks the drain of node {}",
            text::list(nodes)
        )
    };
    let patch = json!({"spec": {"minAvailable": null, "maxUnavailable": (expected - healthy).max(0) + 1}});
    let patch = if budget.spec()["minAvailable"].is_number() {
        json!({"spec": {"minAvailable": healthy - 1}})
    } else {
        patch
    };
    let fix = Fix::new("Allow one eviction at a time.", view.patch(&budget.reference(), &patch)).warn(&format!(
        "A drain can then leave the application with {}.",
        text::count(healthy - 1, "ready pod")
    ));
    let mut finding = Finding::new(Cause::DisruptionBudgetBlocks, budget.reference(), summary).because(format!(
        "{healthy} of {expected} pods are healthy, and {budget} requires {required}."
    ));
    finding.affected = held.into_iter().map(Item::reference).collect();
    Some(finding.fixed_by(fix))
}

fn awaits_eviction(view: &View<'_>, pod: &Item) -> bool {
    let is_cordoned = |node: &Item| flag(node.spec(), "unschedulable");
    pod.owner.as_ref().is_none_or(|owner| owner.kind != "DaemonSet")
        && view.get("Node", "", &pod.node).found().is_some_and(is_cordoned)
}
