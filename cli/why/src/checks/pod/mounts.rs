//! Volumes and sandboxes that the node cannot set up, so that no container starts.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use trierarch_api::failures::VOLUME_REPLACED;
use trierarch_api::json::{items, str_field};
use trierarch_api::node_interfaces::Need;

use super::add_ons;
use super::container::Container;
use super::references::Missing;
use crate::checks::delays::{SETTLE_SECONDS, SLOW_SECONDS};
use crate::checks::rollout;
use crate::checks::volume_data::{stranded, transfers};
use crate::finding::{Cause, Finding};
use crate::snapshot::item::Item;
use crate::text::quoted_after;
use crate::view::View;

pub(super) fn check<'a>(view: &View<'a>, pod: &'a Item) -> Vec<Finding> {
    let is_untouched = |container: Container<'_>| {
        let is_waiting = matches!(container.waiting_reason(), "ContainerCreating" | "PodInitializing");
        container.status.is_null() || (is_waiting && container.waiting_message().is_empty())
    };
    if !Container::all(pod).all(is_untouched) {
        return Vec::new();
    }
    let events: Vec<_> = ["FailedMount", "FailedAttachVolume", "FailedCreatePodSandBox"]
        .into_iter()
        .flat_map(|reason| view.events(pod, reason))
        .collect();
    // Each attempt reports all volumes that fail, so the events of earlier attempts are obsolete.
    let latest = events.iter().map(|event| view.age(event.time)).min().unwrap_or(0);
    let messages = events
        .iter()
        .filter(|event| view.age(event.time) <= latest + 1)
        .map(|event| event.message);
    let mut seen = BTreeSet::new();
    messages
        .filter(|message| seen.insert(quoted_after(message, "for volume")))
        .filter_map(|message| explain(view, pod, message))
        .collect()
}

fn explain<'a>(view: &View<'a>, pod: &'a Item, message: &str) -> Option<Finding> {
    let Some(name) = quoted_after(message, "for volume") else {
        return sandbox(view, pod, message);
    };
    let volume = items(pod.spec(), "volumes")
        .find(|volume| volume["name"] == name)
        .unwrap_or(&Value::Null);
    let problem = message.split_once(" : ").map_or(message, |(_, problem)| problem);
    if let Some(missing) = Missing::parse(problem, volume) {
        return Some(
            missing
                .check(view, pod)?
                .because(format!("The volume {name:?} needs it: {problem}")),
        );
    }
    let host_path = &volume["hostPath"];
    let allowed_seconds = if host_path.is_object() {
        0
    } else if problem.contains("attach") {
        SLOW_SECONDS
    } else {
        SETTLE_SECONDS
    };
    if view.age(&pod.created) < allowed_seconds || transfers::is_awaited(problem) {
        return None;
    }
    let workload = view.workload(pod);
    let report = format!("Node {} reports: {message}", pod.node);
    if let Some(need) = Need::of_host_path(str_field(host_path, "path")) {
        return Some(
            add_ons::unmet(workload, need)
                .because(report)
                .fixed_by(rollout::roll_back(view, workload)),
        );
    }
    if VOLUME_REPLACED.is_in(problem) {
        let summary = format!("the volume {name:?} names an outdated directory, which a move or restore has replaced");
        let finding = Finding::new(Cause::MountFailing, workload.reference(), summary);
        let claim = str_field(&volume["persistentVolumeClaim"], "claimName");
        return Some(stranded::explain_sealed(view, pod, claim, finding).because(report));
    }
    let fix = match str_field(host_path, "type") {
        kind @ ("Directory" | "File") => {
            let description = format!(
                "Provide {} on the node. If it is missing and may be empty, let the node create it.",
                str_field(host_path, "path")
            );
            view.change_spec(
                pod,
                &description,
                json!({"volumes": [{"name": name, "hostPath": {"type": format!("{kind}OrCreate")}}]}),
            )
        }
        _ => rollout::roll_back(view, workload),
    };
    let finding = Finding::new(
        Cause::MountFailing,
        workload.reference(),
        format!("the volume {name:?} cannot be mounted: {problem}"),
    );
    Some(finding.because(report).fixed_by(fix))
}

fn sandbox<'a>(view: &View<'a>, pod: &'a Item, message: &str) -> Option<Finding> {
    if view.age(&pod.created) < SETTLE_SECONDS || pod.is("PodReadyToStartContainers") {
        return None;
    }
    let workload = view.workload(pod);
    let fix = if message.contains("no runtime for") {
        view.change_spec(pod, "Use the built-in runtime.", json!({"runtimeClassName": null}))
            .map(|fix| fix.warn("This weakens security: the pods do not get the isolation of that runtime."))
    } else {
        rollout::roll_back(view, workload)
    };
    Some(
        Finding::new(
            Cause::StartFailed,
            workload.reference(),
            "the node cannot set up the pod",
        )
        .because(message)
        .fixed_by(fix),
    )
}
