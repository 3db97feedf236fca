//! Workloads that are suspended, cannot create pods, have failed or make no progress.

use serde_json::json;
use trierarch_api::json::{flag, number, str_field};

use super::{SETTLE_SECONDS, admission};
use crate::finding::{Cause, Finding, Fix};
use crate::snapshot::item::Item;
use crate::view::View;

/// Controllers retry a failed create at least every 30 s, so an older failure has ended.
const CREATE_FAILURE_SECONDS: i64 = 75;

pub(super) fn check<'a>(view: &View<'a>, workload: &'a Item) -> Option<Finding> {
    if is_superseded(view, workload) || workload.is("Complete") {
        return None;
    }
    let finding = suspended(view, workload).or_else(|| match workload.kind {
        "Deployment" => past_deadline(view, workload),
        "CronJob" => None,
        "Job" if workload.is("Failed") => Some(job_failed(view, workload)),
        _ => admission::explain(view, workload, create_failure(view, workload)?),
    });
    let is_top = workload.owner.is_none() || view.is_named(workload);
    if is_top && !matches!(workload.kind, "Job" | "CronJob") && !is_rolled_out(workload) {
        view.in_progress(workload, &counts(workload));
    }
    finding
}

pub(super) fn desired(workload: &Item) -> i64 {
    match workload.kind {
        "DaemonSet" => number(workload.status(), "desiredNumberScheduled"),
        "Deployment" if trierarch_api::scale_to_zero::is_scaled_to_zero(workload.json()) => 0,
        "Job" => workload.spec()["parallelism"].as_i64().unwrap_or(1),
        _ => workload.spec()["replicas"].as_i64().unwrap_or(1),
    }
}

/// Returns the numbers of ready and of updated pods.
fn ready_and_updated(workload: &Item) -> [i64; 2] {
    let fields = match workload.kind {
        "DaemonSet" => ["numberReady", "updatedNumberScheduled"],
        "Deployment" | "StatefulSet" => ["readyReplicas", "updatedReplicas"],
        _ => ["readyReplicas", "replicas"],
    };
    fields.map(|field| number(workload.status(), field))
}

fn counts(workload: &Item) -> String {
    let ([ready, updated], desired) = (ready_and_updated(workload), desired(workload));
    let total = desired.max(number(workload.status(), "replicas"));
    format!("{ready} of {total} pods ready, {updated} up to date")
}

fn is_observed(workload: &Item) -> bool {
    number(workload.status(), "observedGeneration") >= number(&workload.json()["metadata"], "generation")
}

/// Returns whether the update strategy leaves some pods at an old revision on purpose.
pub(super) fn keeps_old_pods(workload: &Item) -> bool {
    let strategy = &workload.spec()["updateStrategy"];
    strategy["type"] == "OnDelete" || number(&strategy["rollingUpdate"], "partition") > 0
}

pub(super) fn is_rolled_out(workload: &Item) -> bool {
    let ([ready, updated], desired) = (ready_and_updated(workload), desired(workload));
    let is_updated = updated >= desired.max(number(workload.status(), "replicas"));
    is_observed(workload) && ready >= desired && (is_updated || keeps_old_pods(workload))
}

fn revision(item: &Item) -> u64 {
    item.annotation("deployment.kubernetes.io/revision")
        .parse()
        .unwrap_or(0)
}

/// Returns whether a newer ReplicaSet or Job has taken the place of this one, so that its problems no longer matter.
pub(super) fn is_superseded(view: &View<'_>, item: &Item) -> bool {
    match view.owner(item) {
        _ if view.is_named(item) => false,
        Some(owner) if owner.kind == "Deployment" => !is_observed(owner) || revision(item) < revision(owner),
        Some(owner) if owner.kind == "CronJob" && item.is("Failed") => {
            let is_later = |job: &&Item| job.created > item.created && (job.is("Complete") || job.is("Failed"));
            view.children("Job", owner).iter().rev().any(is_later)
        }
        _ => false,
    }
}

/// Returns the ready pods of a Deployment's earlier revisions.
pub(super) fn old_ready_pods<'a>(view: &View<'a>, workload: &'a Item) -> Vec<&'a Item> {
    let old_sets = view
        .children("ReplicaSet", workload)
        .into_iter()
        .filter(|set| revision(set) < revision(workload));
    old_sets
        .flat_map(|set| view.children("Pod", set))
        .filter(|pod| pod.is_ready && pod.is_active())
        .collect()
}

/// Returns whether a rollout is about to free the room or quota that a new pod needs.
pub(super) fn is_making_room<'a>(view: &View<'a>, workload: &'a Item) -> bool {
    let pods = view.pods_of(workload);
    let is_stopping = |pod: &&Item| pod.deleted.as_ref().is_some_and(|end| view.age(end) < SETTLE_SECONDS);
    let is_starting = |pod: &&Item| pod.is_active() && !pod.node.is_empty() && !pod.is_ready;
    pods.iter().any(is_stopping) || (pods.iter().any(is_starting) && !old_ready_pods(view, workload).is_empty())
}

/// Returns a fix that goes back to the latest revision that still has a ready pod.
pub(super) fn roll_back<'a>(view: &View<'a>, workload: &'a Item) -> Option<Fix> {
    let working = old_ready_pods(view, workload)
        .into_iter()
        .filter_map(|pod| view.owner(pod))
        .map(revision)
        .max()?;
    let command = view.kubectl(
        &workload.namespace,
        &[
            "rollout",
            "undo",
            &workload.to_string(),
            &format!("--to-revision={working}"),
        ],
    );
    Some(Fix::new(
        format!("Go back to revision {working}, whose pods are ready."),
        command,
    ))
}

/// Returns a fix for a rollout that waits for an additional pod for which there is no room.
pub(super) fn stop_old_pod_first<'a>(view: &View<'a>, workload: &'a Item) -> Option<Fix> {
    let old = i64::try_from(old_ready_pods(view, workload).len()).ok()?;
    (old > 0 && old >= desired(workload)).then(|| {
        let patch = json!({"spec": {"strategy": {"rollingUpdate": {"maxUnavailable": 1}}}});
        Fix::new(
            "Let the rollout stop an old pod to make room for a new one.",
            view.patch(&workload.reference(), &patch),
        )
        .warn("One pod fewer is available during each rollout.")
    })
}

pub(super) fn scaled_to_zero(view: &View<'_>, workload: &Item) -> Finding {
    Finding::new(
        Cause::ScaledToZero,
        workload.reference(),
        "it has no pods because it is scaled to zero",
    )
    .because("spec.replicas is 0.")
    .fixed_by(Fix::new("Start one pod.", view.scale(workload, 1)))
}

fn suspended(view: &View<'_>, workload: &Item) -> Option<Finding> {
    let (spec, object) = (workload.spec(), workload.reference());
    if flag(spec, "paused") && ready_and_updated(workload)[1] < desired(workload) {
        let command = view.kubectl(&workload.namespace, &["rollout", "resume", &workload.to_string()]);
        let finding = Finding::new(
            Cause::Suspended,
            object,
            "the rollout is paused, so the current template gets no pods",
        );
        let finding = finding.because(format!("spec.paused is true; {}.", counts(workload)));
        return Some(finding.fixed_by(Fix::new("Resume the rollout.", command)));
    }
    if flag(spec, "suspend") && (workload.kind == "Job" || view.is_named(workload)) {
        let fix = Fix::new("Resume it.", view.patch(&object, &json!({"spec": {"suspend": false}})));
        let summary = format!("the {} is suspended, so it starts no pods", workload.kind);
        return Some(
            Finding::new(Cause::Suspended, object, summary)
                .because("spec.suspend is true.")
                .fixed_by(fix),
        );
    }
    (spec["replicas"] == 0 && workload.owner.is_none() && view.is_named(workload))
        .then(|| scaled_to_zero(view, workload))
}

fn past_deadline<'a>(view: &View<'a>, deployment: &'a Item) -> Option<Finding> {
    let condition = deployment.condition("Progressing");
    if condition["reason"] != "ProgressDeadlineExceeded" || !is_observed(deployment) || is_rolled_out(deployment) {
        return None;
    }
    let summary = format!(
        "the rollout made no progress within its deadline of {}s",
        number(deployment.spec(), "progressDeadlineSeconds")
    );
    let finding = Finding::new(Cause::RolloutStuck, deployment.reference(), summary)
        .because(str_field(condition, "message"))
        .because(format!("{}.", counts(deployment)))
        .because_all(
            view.progress
                .borrow()
                .get(&deployment.reference())
                .map(|state| format!("A new pod is {state}.")),
        );
    Some(finding.fixed_by(roll_back(view, deployment)))
}

fn job_failed(view: &View<'_>, job: &Item) -> Finding {
    let condition = job.condition("Failed");
    let fix = if condition["reason"] == "DeadlineExceeded" {
        let seconds = number(job.spec(), "activeDeadlineSeconds").saturating_mul(2);
        view.recreate(
            job,
            "Run the Job again with twice the time.",
            json!({"spec": {"activeDeadlineSeconds": seconds}}),
        )
    } else {
        view.recreate(job, "Run the Job again.", json!({}))
    };
    Finding::new(
        Cause::JobFailed,
        job.reference(),
        format!("the Job has failed with {}", str_field(condition, "reason")),
    )
    .because(str_field(condition, "message"))
    .fixed_by(fix)
}

/// Returns the error with which the controller's last attempt to create a pod failed, if it still lacks pods.
fn create_failure<'a>(view: &View<'a>, controller: &'a Item) -> Option<&'a str> {
    let pods = view.children("Pod", controller);
    if i64::try_from(pods.iter().filter(|pod| pod.is_active()).count()).ok()? >= desired(controller) {
        return None;
    }
    let is_current =
        |time: &str| view.age(time) < CREATE_FAILURE_SECONDS && pods.iter().all(|pod| pod.created.as_str() <= time);
    let event = view
        .events(controller, "FailedCreate")
        .next()
        .filter(|event| is_current(event.time));
    // The condition keeps the first error, so the event is preferred.
    let condition = controller.condition("ReplicaFailure")["message"].as_str();
    event.map(|event| event.message).or(condition)
}
