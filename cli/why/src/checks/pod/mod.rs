//! Finds the pods that may have a problem, and passes each to the check for its state.

mod add_ons;
mod container;
mod crash;
mod eviction;
mod image;
mod job;
mod memory;
mod mounts;
mod observed;
mod placement;
mod probe;
mod references;
mod scheduling;
mod secrets;
mod shortfall;

use std::collections::BTreeMap;

use serde_json::json;
use trierarch_api::json::{items, str_field};
use trierarch_api::volumes::claim_names;

use self::container::Container;
use self::job::PartlyDone;
use self::observed::{Suspect, Symptom};
use super::delays::SLOW_SECONDS;
use super::volume_data::transfers;
use super::{node, rollout};
use crate::finding::{Cause, Finding, Fix, Scope};
use crate::snapshot::item::Item;
use crate::snapshot::kinds::WORKLOADS;
use crate::text;
use crate::view::View;

/// How long an init container may run before it is examined.
const INIT_SECONDS: i64 = 10;

/// Groups the suspect pods by owner and symptom, so that only the first pod of each group has to be examined.
pub(crate) fn suspects<'a>(view: &View<'a>, items: &[&'a Item]) -> Vec<Vec<&'a Item>> {
    let mut groups: BTreeMap<String, Vec<&Item>> = BTreeMap::new();
    for pod in items.iter().filter(|item| item.kind == "Pod" && is_suspect(view, item)) {
        groups.entry(symptom(view, pod)).or_default().push(pod);
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    for group in &mut groups {
        group.sort_by_key(|pod| &pod.created);
    }
    // Failed pods pile up, and must not use up the limit on suspects.
    groups.sort_by_key(|group| !group[0].is_active());
    groups
}

fn is_suspect(view: &View<'_>, pod: &Item) -> bool {
    match pod.phase.as_str() {
        "Succeeded" => false,
        "Failed" => pod.deleted.is_none() && eviction::still_matters(view, pod),
        _ if pod.is_ready => is_crashing(view, pod) || (pod.deleted.is_none() && examines_ready_pods(view)),
        _ => true,
    }
}

/// A user who names a pod, a workload or a Service suspects a problem, even if the pods are ready.
fn examines_ready_pods(view: &View<'_>) -> bool {
    let Scope::Object(object) = view.scope else {
        return false;
    };
    let kind = object.kind.as_str();
    !view.snapshot.is_stale && (matches!(kind, "Pod" | "Service") || WORKLOADS.contains(&kind))
}

pub(super) fn is_crashing(view: &View<'_>, pod: &Item) -> bool {
    pod.has_restarted && Container::all(pod).any(|container| crash::failed_run(view, container).is_some())
}

fn symptom(view: &View<'_>, pod: &Item) -> String {
    let owner = pod.owner.as_ref().map_or(&pod.uid, |owner| &owner.uid);
    if pod.is_ready && !is_crashing(view, pod) {
        return format!("{} {owner} ready", pod.namespace);
    }
    let is_node_down = match view.get("Node", "", &pod.node).found() {
        Some(node) if node.is_ready => node::explains(node, pod).is_some(),
        Some(_) => true,
        None => !pod.is_ready && pod.is("ContainersReady"),
    };
    if is_node_down {
        return format!("{} {owner} {} {}", pod.namespace, pod.node, pod.phase);
    }
    format!("{} {owner} {}", pod.namespace, pod.state.get_or_init(|| state(pod)))
}

fn state(pod: &Item) -> String {
    let containers = Container::all(pod).map(|container| {
        let last = container.last_run();
        json!([
            container.status["ready"],
            container.waiting_reason(),
            last["reason"],
            last["exitCode"]
        ])
    });
    let state = json!([
        pod.phase,
        pod.deleted.is_some(),
        pod.labels.get("controller-revision-hash"),
        pod.status()["reason"],
        pod.condition("PodScheduled")["message"],
        Vec::from_iter(claim_names(pod.json())),
        Vec::from_iter(containers),
    ]);
    state.to_string()
}

/// Examines the first pod of a group.
pub(crate) fn check<'a>(view: &View<'a>, group: &[&'a Item]) -> Vec<Finding> {
    let pod = group[0];
    if pod.is_ready && pod.is_active() && !is_crashing(view, pod) {
        return Vec::from_iter(check_ready(view, pod));
    }
    if let Some(finding) = node::check_for_pod(view, pod).filter(|_| pod.phase != "Failed") {
        return vec![finding];
    }
    let is_replaced = !view.is_named(pod) && view.owner(pod).is_some_and(|owner| is_being_replaced(view, owner));
    if pod.deleted.is_some() || is_replaced || view.admit_suspect().is_none() {
        return Vec::new();
    }
    if let Some(findings) = transfers::check_waiting_pod(view, pod) {
        return findings;
    }
    let findings = if let Some(finding) = eviction::check(view, pod) {
        vec![finding]
    } else if pod.node.is_empty() {
        Vec::from_iter(scheduling::check(view, pod))
    } else if let Some(finding) = placement::unknown_node(view, pod) {
        vec![finding]
    } else {
        on_node(view, pod)
    };
    let findings = match findings.first() {
        Some(first) => blocks_stateful_set(view, pod, first).map_or(findings, |finding| vec![finding]),
        None if pod.is_ready || !pod.is_active() => Vec::new(),
        None => Vec::from_iter(PartlyDone::of(pod).map_or_else(|| starting(view, pod), |pod| pod.check(view))),
    };
    findings
        .into_iter()
        .map(|finding| add_ons::add_evidence(pod, finding))
        .map(|finding| job::blame_outdated_job(view, pod, finding))
        .collect()
}

fn check_ready<'a>(view: &View<'a>, pod: &'a Item) -> Option<Finding> {
    if !view.is_named(pod) && view.owner(pod).is_some_and(|owner| is_being_replaced(view, owner)) {
        return None;
    }
    view.admit_suspect()?;
    // All containers are checked, so that their queries are sent in the same round.
    let findings = Container::all(pod).filter_map(|container| check_running(view, container, Symptom::Ready));
    findings
        .reduce(|first, _| first)
        .or_else(|| add_ons::check_ready(view, pod))
}

/// Returns what the node or the masters have observed about a container's current run.
fn check_running<'a>(view: &View<'a>, container: Container<'a>, symptom: Symptom<'a>) -> Option<Finding> {
    let started_at = container.started_at()?;
    let suspect = Suspect {
        container,
        symptom,
        log: container.log_text(view, false).unwrap_or_default(),
        started_at,
    };
    let finding =
        observed::check(view, &suspect)?.because(format!("It has been running for {}.", view.since(started_at)));
    Some(finding.because_all(container.log(view, false)))
}

fn is_slow_init_container(view: &View<'_>, container: Container<'_>) -> bool {
    container.runs_once()
        && container
            .started_at()
            .is_some_and(|start| view.age(start) >= INIT_SECONDS)
}

/// Returns whether a controller's pods belong to an earlier revision, and the rollout that replaces them still runs.
fn is_being_replaced<'a>(view: &View<'a>, controller: &'a Item) -> bool {
    rollout::is_superseded(view, controller) && view.workload(controller).spec()["paused"] != true
}

fn on_node<'a>(view: &View<'a>, pod: &'a Item) -> Vec<Finding> {
    if let Some(finding) = memory::check(view, pod) {
        return vec![finding];
    }
    let mut findings = mounts::check(view, pod);
    for container in Container::all(pod) {
        findings.extend(match container.waiting_reason() {
            "ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName" => {
                image::check(view, container)
            }
            "CreateContainerConfigError" | "CreateContainerError" => references::check(view, container),
            _ if is_slow_init_container(view, container) => {
                crash::check(view, container).or_else(|| check_running(view, container, Symptom::Waiting))
            }
            _ => crash::check(view, container).or_else(|| probe::check_readiness(view, container)),
        });
    }
    findings
}

/// A StatefulSet waits for a broken pod even after its template has been corrected.
fn blocks_stateful_set(view: &View<'_>, pod: &Item, finding: &Finding) -> Option<Finding> {
    let set = view
        .owner(pod)
        .filter(|owner| owner.kind == "StatefulSet" && !rollout::keeps_old_pods(owner))?;
    let is_outdated = set.status()["updateRevision"].as_str()? != pod.labels.get("controller-revision-hash")?;
    (is_outdated && finding.object == set.reference()).then(|| {
        let fix = Fix::new(
            "Delete the pod, so that it is created from the current template.",
            view.delete(pod),
        );
        Finding::new(
            Cause::RolloutStuck,
            set.reference(),
            "the rollout waits for a broken pod of an earlier revision",
        )
        .because(format!("{pod}: {}", finding.summary))
        .fixed_by(fix.warn("The pod loses the files outside its claims."))
    })
}

/// Notes what a pod without any sign of failure is doing, or reports it if it has taken too long.
fn starting<'a>(view: &View<'a>, pod: &'a Item) -> Option<Finding> {
    let ready = pod.condition("Ready");
    let workload = view.workload(pod);
    let current = Container::all(pod).find(|container| {
        container.status["ready"] != true && container.status["state"]["terminated"]["exitCode"] != 0
    });
    let state = match current {
        _ if pod.node.is_empty() => "waiting for a node".to_owned(),
        Some(container) if container.started_at().is_none() => match container.waiting_message() {
            message if message.starts_with("Pulling") => format!("{container}: {message}"),
            _ => format!("creating {container}"),
        },
        Some(container) if container.runs_once() => format!("{container} is running"),
        Some(container) => format!("{container} has not passed its probes yet"),
        None if ready["reason"] == "ReadinessGatesNotReady" => {
            let gates = text::list(items(pod.spec(), "readinessGates").map(|gate| &gate["conditionType"]));
            format!("waiting for the readiness gate {gates}")
        }
        None => "waiting for its node to report".to_owned(),
    };
    let since = trierarch_api::json::or(str_field(ready, "lastTransitionTime"), &pod.created);
    let has_own_deadline =
        current.is_some_and(|container| container.is_within_probe_delay(view) || state.contains("Pulling"));
    if view.age(since) >= 10 * SLOW_SECONDS && !has_own_deadline {
        let finding = Finding::new(
            Cause::NotReady,
            workload.reference(),
            format!("the start does not finish: {state}"),
        )
        .because(format!("{pod} has not been ready for {}.", view.since(since)))
        .because_all(
            current
                .filter(|container| container.started_at().is_some())
                .into_iter()
                .flat_map(|container| container.log(view, false)),
        );
        return Some(finding.fixed_by(rollout::roll_back(view, workload)));
    }
    let subject = if view.is_named(pod) { pod } else { workload };
    let waiting =
        current.filter(|container| matches!(view.scope, Scope::Object(_)) && is_slow_init_container(view, *container));
    let last_line = waiting.and_then(|container| {
        container
            .log_text(view, false)?
            .lines()
            .rfind(|line| !line.trim().is_empty())
    });
    let log = last_line
        .map(|line| format!("; its log ends with: {line}"))
        .unwrap_or_default();
    view.in_progress(
        subject,
        &format!("still starting after {} ({state}){log}", view.since(since)),
    );
    None
}
