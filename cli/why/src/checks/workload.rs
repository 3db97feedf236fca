//! Workloads that are suspended, cannot create pods, have failed or make no progress.

use jiff::tz::TimeZone;
use serde_json::json;
use trierarch_api::json::{flag, number, str_field};
use trierarch_api::schedule::Schedule;

use super::admission;
use super::rollout::{
    desired, is_observed, is_rolled_out, is_superseded, is_switched_off, ready_and_updated, roll_back,
};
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
        "CronJob" => never_scheduled(view, workload),
        "Job" if workload.is("Failed") => Some(job_failed(view, workload)),
        _ => admission::explain(view, workload, create_failure(view, workload)?),
    });
    let is_top = workload.owner.is_none() || view.is_named(workload);
    if is_top && !matches!(workload.kind, "Job" | "CronJob") && !is_rolled_out(workload) {
        view.in_progress(workload, &counts(workload));
    }
    finding
}

fn counts(workload: &Item) -> String {
    let ([ready, updated], desired) = (ready_and_updated(workload), desired(workload));
    let total = desired.max(number(workload.status(), "replicas"));
    format!("{ready} of {total} pods ready, {updated} up to date")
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
    (is_switched_off(workload) && workload.owner.is_none() && view.is_named(workload))
        .then(|| scaled_to_zero(view, workload))
}

/// An impossible date is also a way to write a CronJob that is only started by hand. So, like a suspension, it is
/// reported only if the user names the CronJob.
fn never_scheduled(view: &View<'_>, cron_job: &Item) -> Option<Finding> {
    if !view.is_named(cron_job) {
        return None;
    }

    let text = str_field(cron_job.spec(), "schedule");
    let (_, next) = Schedule::parse(text, TimeZone::UTC).ok()?.around(view.now, view.now);
    next.is_none().then(|| {
        let command = view.patch(&cron_job.reference(), &json!({"spec": {"schedule": "SCHEDULE"}}));
        Finding::new(
            Cause::InvalidSchedule,
            cron_job.reference(),
            "no date matches the schedule, so no Job starts",
        )
        .because(format!("spec.schedule is {text:?}."))
        .fixed_by(Fix::new("Choose a day that the month has.", command).filling(&["SCHEDULE"]))
    })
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
    // Any other failure would most likely happen again.
    let fix = (condition["reason"] == "DeadlineExceeded").then(|| {
        let seconds = number(job.spec(), "activeDeadlineSeconds").saturating_mul(2);
        view.recreate(
            job,
            "Run the Job again with twice the time.",
            json!({"spec": {"activeDeadlineSeconds": seconds}}),
        )
    });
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
