//! The leader's decisions for [scale to zero](trierarch_api::scale_to_zero), which the Deployment and EndpointSlice
//! controllers apply. All state is in the Deployment, so a new leader continues where the last one was.

mod release;
pub(crate) mod replicas;
pub(crate) mod reports;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::json::{number, str_field};
use trierarch_api::scale_to_zero::{AFTER, CONDITION, Mark, idle_time};
use trierarch_api::selector::LabelSelector;
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Snapshot};

use self::release::{Release, SECRETS};
use self::reports::{LEASE_NAMESPACE, Nodes, report};
use crate::action::Plan;
use crate::endpoint_slice::SERVICE_NAME;
use crate::index::{self, Tag};
use crate::node_facts::NodeFacts;
use crate::pod_facts::{condition, time};
use crate::resources::{DEPLOYMENTS, ENDPOINT_SLICES, LEASES, NODES, SERVICES};
use crate::{keys, service_pods};

/// How long draining, and then the deletion of the pods, may take before the attempt is given up.
const STEP_SECONDS_MAX: i64 = 15;

/// The reason and the message of the condition.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct State(pub(crate) &'static str, pub(crate) &'static str);

pub(crate) const IDLE: State = State("Idle", "The next request or connection starts the pods.");
const DRAINING: State = State("Draining", "The nodes are confirming that no request is in flight.");
const ACTIVE: State = State(
    "Active",
    "The pods run until the Services have been unused for the idle time.",
);
const RELEASING: State = State(
    "ReleaseInProgress",
    "Helm is changing the release, and may wait for the pods.",
);
const NODE_SILENT: State = State("NodeNotReporting", "A node is not ready, or runs an earlier release.");
const NO_REPLICAS: State = State("NoReplicas", "spec.replicas is 0, so requests start no pods.");
const NO_SERVICE: State = State("NoService", "No Service selects the pod template.");
const HOST_PORTS: State = State(
    "HostNetwork",
    "Connections to hostNetwork or a hostPort cannot be held.",
);
const UNSUPPORTED_SERVICE: State = State(
    "UnsupportedService",
    "A Service is headless, has a Local traffic policy, or belongs to another proxy.",
);

/// What the other objects need to know about a Deployment that has the annotation.
#[derive(PartialEq)]
struct Participant {
    pod_labels: Value,
    mark: Option<Mark>,
    release: Option<Release>,
}

fn participant(deployment: &Object) -> Arc<Option<Participant>> {
    deployment.derived(|| {
        // Few Deployments have the annotation, and searching is much faster than parsing.
        str::from_utf8(deployment.stored().0)
            .ok()
            .filter(|json| json.contains(AFTER))?;
        let value = deployment.value();
        let (idle_time, state) = (idle_time(&value)?, marking_state(&value));
        Some(Participant {
            pod_labels: value["spec"]["template"]["metadata"]["labels"].clone(),
            mark: state.map(|state| Mark {
                idle_time,
                is_closed: [DRAINING, IDLE].contains(&state),
            }),
            release: Release::of(&value),
        })
    })
}

pub(crate) fn participates(deployment: &Object) -> bool {
    participant(deployment).is_some()
}

/// Returns the stored state, if it is one in which the Services are marked.
fn marking_state(deployment: &Value) -> Option<State> {
    let reason = str_field(condition(deployment, CONDITION)?, "reason");
    [ACTIVE, RELEASING, NODE_SILENT, DRAINING, IDLE]
        .into_iter()
        .find(|state| state.0 == reason)
}

/// Returns the mark for the slices of a Service with this selector.
pub(crate) fn mark(namespace: &str, selector: &LabelSelector, view: &dyn Snapshot) -> Option<Mark> {
    let deployments = index::tagged(view, &DEPLOYMENTS, Tag::ScalesToZero(Some(namespace)));
    let marks = deployments.iter().filter_map(|deployment| {
        Option::as_ref(&participant(deployment))
            .filter(|one| selector.matches_json(&one.pod_labels))?
            .mark
    });
    marks.reduce(Mark::merge)
}

fn selects(service: &Object, pod_labels: &Value) -> bool {
    let cached = service_pods::cached_selector(service);
    cached.0.iter().any(|selector| selector.matches_json(pod_labels))
}

fn service_of(slice: &Object, view: &dyn Snapshot) -> Option<Arc<Object>> {
    view.get(&SERVICES, &slice.namespace, slice.labels.get(SERVICE_NAME)?)
}

fn services(namespace: &str, pod_labels: &Value, view: &dyn Snapshot) -> Vec<Arc<Object>> {
    let mut all = view.list(&SERVICES, Some(namespace));
    all.retain(|one| selects(one, pod_labels));
    all
}

/// Appends the keys of the Services whose mark a change of a Deployment may affect.
pub(crate) fn wake_services(change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
    if change.old.as_deref().map(participant) != change.new.as_deref().map(participant) {
        for deployment in keys::versions(change, &DEPLOYMENTS) {
            if let Some(one) = &*participant(deployment) {
                keys.extend(
                    services(&deployment.namespace, &one.pod_labels, view)
                        .iter()
                        .map(|one| one.key()),
                );
            }
        }
    }
}

/// Appends the keys of the Deployments whose state a change may affect.
pub(crate) fn wake_deployments(change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
    let versions = [change.old.as_deref(), change.new.as_deref()];
    let Some(object) = versions[1].or(versions[0]) else {
        return;
    };
    if change.resource == SECRETS {
        for secret in versions.into_iter().flatten().filter(|one| release::is_pending(one)) {
            let is_affected = |one: &Participant| one.release.iter().any(|release| release.is_pending_in(secret));
            let mut all = index::tagged(view, &DEPLOYMENTS, Tag::ScalesToZero(None));
            all.retain(|one| participant(one).iter().any(is_affected));
            keys.extend(all.iter().map(|one| one.key()));
        }
        return;
    }
    // Wakes those that a Service selects, or all.
    let mut wake = |service: Option<&Object>| {
        let is_affected = |one: &Participant| service.is_none_or(|service| selects(service, &one.pod_labels));
        let namespace = service.map(|service| service.namespace.as_str());
        let mut all = index::tagged(view, &DEPLOYMENTS, Tag::ScalesToZero(namespace));
        all.retain(|one| participant(one).iter().any(is_affected));
        keys.extend(all.iter().map(|one| one.key()));
    };
    if change.resource == SERVICES {
        versions.into_iter().filter(Option::is_some).for_each(wake);
    } else if change.resource == ENDPOINT_SLICES
        && object.labels.contains_key(AFTER)
        && let Some(service) = service_of(object, view)
    {
        wake(Some(&service));
    } else if change.resource == NODES {
        let [before, after] = versions.map(|node| node.map(|node| NodeFacts::of(node).is_ready));
        if before != after {
            wake(None);
        }
    } else if change.resource == LEASES && object.namespace == LEASE_NAMESPACE {
        let [before, after] = versions.map(|lease| lease.map(report));
        match (before.as_deref(), after.as_deref()) {
            _ if before == after => {}
            (Some(Some(before)), Some(Some(after))) => {
                let added = |old: &[u64], new: &[u64], revision| new.contains(&revision) && !old.contains(&revision);
                let mut slices = index::tagged(view, &ENDPOINT_SLICES, Tag::ScalesToZero(None));
                slices.retain(|slice| {
                    added(&before.idle, &after.idle, slice.resource_version)
                        || added(&before.wanted, &after.wanted, slice.resource_version)
                });
                for service in slices.iter().filter_map(|slice| service_of(slice, view)) {
                    wake(Some(&service));
                }
            }
            _ => wake(None),
        }
    }
}

/// Returns the next state of a Deployment that has the annotation, and when to decide again. `is_stopped` says that its
/// ReplicaSets are at zero and have deleted their pods.
pub(crate) fn next(
    deployment: &Object,
    is_stopped: bool,
    view: &dyn Snapshot,
    now: Timestamp,
) -> Option<(State, Option<Duration>)> {
    let value = deployment.value();
    let (idle_seconds, spec, status) = (
        idle_time(&value)?.as_secs().cast_signed(),
        &value["spec"],
        &value["status"],
    );
    let services = services(&deployment.namespace, &spec["template"]["metadata"]["labels"], view);
    let saved = replicas::saved(deployment);
    if spec["replicas"] == 0 && saved.is_none() {
        return Some((NO_REPLICAS, None));
    }
    if let Some(state) = obstacle(spec, &services) {
        return Some((state, None));
    }
    let is_rolled_out = ["replicas", "updatedReplicas", "availableReplicas"]
        .iter()
        .all(|count| status[count] == spec["replicas"]);
    let (since, mut timer) = (
        condition(&value, CONDITION).and_then(|one| time(&one["lastUpdateTime"])),
        Plan::nothing(),
    );
    let mut has_lasted = |seconds| timer.has_passed(since, seconds, now);
    let is_changed = number(status, "observedGeneration") != deployment.generation
        && saved.is_none_or(|saved| saved.generation != deployment.generation);
    let stored = marking_state(&value);
    let mut choose = |nodes: &Nodes| {
        let awake = if nodes.are_reporting { ACTIVE } else { NODE_SILENT };
        match stored {
            // A change is rolled out at once, so that its author learns whether it works.
            _ if is_changed || nodes.has_older_agent => awake,
            Some(IDLE) if is_stopped && !nodes.want => IDLE,
            // Opening the Services now would send requests to pods that are about to be deleted.
            Some(IDLE) if !is_stopped && !has_lasted(STEP_SECONDS_MAX) => IDLE,
            _ if nodes.want || !nodes.are_reporting => awake,
            Some(DRAINING) if nodes.are_idle && nodes.are_closed => IDLE,
            Some(DRAINING) if !has_lasted(STEP_SECONDS_MAX) => DRAINING,
            Some(ACTIVE) if nodes.are_idle && is_rolled_out && has_lasted(idle_seconds) => DRAINING,
            _ => awake,
        }
    };
    let mut state = choose(&Nodes::read(&services, view));
    // The index may lack a new node that serves a request, so all nodes are read before the pods are deleted.
    if stored == Some(DRAINING) && state == IDLE {
        state = choose(&Nodes::scan(&services, view));
    }
    // The Secrets are not read when a request is waiting, or while the pods are being deleted.
    let depends_on_release = match stored {
        Some(RELEASING) => true,
        Some(IDLE) => state == IDLE && is_stopped,
        _ => [DRAINING, IDLE].contains(&state),
    };
    let is_releasing =
        depends_on_release && Release::of(&value).is_some_and(|release| release.is_in_progress(view, now, &mut timer));
    Some((if is_releasing { RELEASING } else { state }, timer.requeue_after))
}

/// Returns why requests could not start the pods again.
fn obstacle(spec: &Value, services: &[Arc<Object>]) -> Option<State> {
    use trierarch_api::json::items;
    let pod = &spec["template"]["spec"];
    let mut ports = items(pod, "containers").flat_map(|container| items(container, "ports"));
    let is_unsupported = |service: &Arc<Object>| {
        let value = service.value();
        service_pods::is_headless(&value)
            || ["externalTrafficPolicy", "internalTrafficPolicy"]
                .iter()
                .any(|policy| value["spec"][policy] == "Local")
            || service.labels.contains_key("service.kubernetes.io/service-proxy-name")
    };
    if pod["hostNetwork"] == true || ports.any(|port| number(port, "hostPort") > 0) {
        Some(HOST_PORTS)
    } else if services.is_empty() {
        Some(NO_SERVICE)
    } else {
        services.iter().any(is_unsupported).then_some(UNSUPPORTED_SERVICE)
    }
}
