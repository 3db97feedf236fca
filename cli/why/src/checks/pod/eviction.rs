//! Pods that their node has evicted or rejected.

use serde_json::{Value, json};
use trierarch_api::json::{items, number, str_field};

use super::container::Container;
use crate::checks::quota::{quantity, times};
use crate::checks::{node, rollout};
use crate::finding::{Cause, Finding, Fix};
use crate::snapshot::item::Item;
use crate::text::quoted_after;
use crate::view::View;

/// How long the failure of a pod that has been replaced is still reported.
const RECENT_SECONDS: i64 = 600;

/// Returns whether a failed pod is worth reporting. Failed pods remain long after their controller has replaced them.
pub(super) fn still_matters(view: &View<'_>, pod: &Item) -> bool {
    match view.owner(pod) {
        _ if pod.owner.is_none() || view.is_named(pod) => true,
        Some(job) if job.kind == "Job" => {
            let is_retrying = number(job.status(), "active") > 0 && !job.is("Failed");
            !is_retrying && !job.is("Complete") && job.condition("Failed")["reason"] != "DeadlineExceeded"
        }
        owner => {
            let changes = items(pod.status(), "conditions").map(|condition| str_field(condition, "lastTransitionTime"));
            let lacks_pods = owner.is_some_and(|owner| !rollout::is_rolled_out(owner));
            view.age(changes.max().unwrap_or(&pod.created)) < RECENT_SECONDS
                && (lacks_pods || pod.status()["reason"] == "Evicted")
        }
    }
}

pub(super) fn check<'a>(view: &View<'a>, pod: &'a Item) -> Option<Finding> {
    let (reason, message) = (
        pod.status()["reason"].as_str()?,
        str_field(pod.status(), "message").trim(),
    );
    let object = view.workload(pod).reference();
    if reason == "Evicted" {
        let (why, fix) = evicted(view, pod, message);
        let pressure = view
            .get("Node", "", &pod.node)
            .found()
            .and_then(|found| node::check(view, found));
        let finding = Finding::new(Cause::Evicted, object, format!("evicted because {why}"))
            .because(format!("Node {} evicted {pod}: {message}", pod.node))
            .because_all(pressure.map(|finding| format!("At present, {}.", finding.summary)));
        return Some(finding.fixed_by(fix));
    }
    let (cause, verb) = if message.starts_with("Pod was rejected") {
        (Cause::StartFailed, "rejected")
    } else {
        (Cause::Evicted, "stopped")
    };
    (pod.phase == "Failed").then(|| {
        let fix = pod
            .owner
            .is_none()
            .then(|| view.recreate(pod, "Remove that cause, and run the pod again.", json!({})));
        Finding::new(cause, object, format!("{verb} by the node with the reason {reason}"))
            .because(message)
            .fixed_by(fix)
    })
}

fn evicted<'a>(view: &View<'a>, pod: &'a Item, message: &str) -> (String, Option<Fix>) {
    let raised = |limit: &Value| Some(times(quantity(limit)?, 2).to_string());
    if let Some(volume) = quoted_after(message, "EmptyDir volume") {
        let limit = quoted_after(message, "limit").unwrap_or_default();
        let fix = raised(&limit.into()).and_then(|size| {
            view.change_spec(
                pod,
                &format!("Raise the limit to {size}."),
                json!({"volumes": [{"name": volume, "emptyDir": {"sizeLimit": size}}]}),
            )
        });
        return (format!("the volume {volume:?} exceeded its size limit of {limit}"), fix);
    }
    if !message.starts_with("The node") {
        let fix = view.change_containers(pod, "Raise the limit, or write the data to a claim.", &|template| {
            let container = Container::all(pod).find(|container| template["name"] == container.name)?;
            let limit = raised(&container.spec["resources"]["limits"]["ephemeral-storage"])?;
            Some(json!({"resources": {"limits": {"ephemeral-storage": limit}}}))
        });
        return (
            "its files and logs exceeded its limit of ephemeral-storage".to_owned(),
            fix,
        );
    }
    let resource = if message.contains("resource: memory") {
        "memory"
    } else {
        "ephemeral-storage"
    };
    let description = format!("Request the {resource} that the pod uses, so that it gets a node with enough of it.");
    let fix = view.change_containers(pod, &description, &|_| {
        Some(json!({"resources": {"requests": {resource: "AMOUNT"}}}))
    });
    (
        format!("its node was low on {resource}"),
        fix.map(|fix| fix.filling(&["AMOUNT"])),
    )
}
