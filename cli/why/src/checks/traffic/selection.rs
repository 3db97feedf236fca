//! The pods, workloads and ports to which a Service sends its traffic.

use serde_json::Value;
use trierarch_api::LabelSelector;
use trierarch_api::json::{or, str_field};

use crate::snapshot::item::Item;
use crate::snapshot::kinds::WORKLOADS;
use crate::view::View;

pub(super) fn selector(service: &Item) -> Option<LabelSelector> {
    let selector = LabelSelector::from_map(&service.spec()["selector"], true);
    (!selector.is_nothing() && service.spec()["type"] != "ExternalName").then_some(selector)
}

/// Returns the workloads of a namespace that no other workload controls.
pub(super) fn workloads<'a>(view: &View<'a>, namespace: &str) -> Vec<&'a Item> {
    WORKLOADS
        .into_iter()
        .flat_map(|kind| view.each(kind, namespace))
        .filter(|item| view.owner(item).is_none())
        .collect()
}

pub(super) fn pod_labels(item: &Item) -> &Value {
    &item.template()["metadata"]["labels"]
}

/// Returns the pods that a Service selects, and the workloads whose pods it would select.
pub(crate) fn backends<'a>(view: &View<'a>, service: &Item) -> Vec<&'a Item> {
    let Some(selector) = selector(service) else {
        return Vec::new();
    };
    let selected = workloads(view, &service.namespace)
        .into_iter()
        .filter(|item| selector.matches_json(pod_labels(item)));
    let controllers = selected
        .flat_map(|item| view.family(item))
        .filter(|item| item.kind != "Pod" || !item.is_active());
    controllers
        .chain(view.select_pods(&service.namespace, &selector).unwrap_or_default())
        .collect()
}

/// Returns the ready pods of a Service, the newest first. That one shows where a rollout is heading.
pub(super) fn ready_pods<'a>(view: &View<'a>, service: &Item) -> Vec<&'a Item> {
    let mut pods = selector(service)
        .and_then(|selector| view.select_pods(&service.namespace, &selector))
        .unwrap_or_default();
    pods.retain(|pod| pod.is_ready);
    pods.sort_by_key(|pod| std::cmp::Reverse(&pod.created));
    pods
}

/// Returns whether a Service selects its pods, and none of them is ready. Pods that cannot be read give `false`.
pub(crate) fn lacks_ready_pods(view: &View<'_>, service: &Item) -> bool {
    selector(service)
        .and_then(|selector| view.select_pods(&service.namespace, &selector))
        .is_some_and(|pods| !pods.iter().any(|pod| pod.is_ready))
}

pub(super) fn target(port: &Value) -> &Value {
    port.get("targetPort").unwrap_or(&port["port"])
}

pub(super) fn protocol(port: &Value) -> &str {
    or(str_field(port, "protocol"), "TCP")
}
