//! The CronJob controller, which creates a Job for each scheduled time. The Job's name contains that time, so two
//! leaders cannot both create it. If several runs were missed, only the last one is started.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::json::{flag, items, str_field};
use trierarch_api::schedule::{self, Schedule};
use trierarch_api::snapshot::Change;
use trierarch_api::{IndexTerm, Object, ObjectKey, Snapshot};

use crate::action::{Action, Plan, Report, StatusWrite, reference};
use crate::events::seconds;
use crate::pod_facts::{is_true, time};
use crate::resources::{CRON_JOBS, JOBS};
use crate::runner::{Context, Controller};
use crate::{children, job, keys};

const SCHEDULED_TIME_ANNOTATION: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

pub(crate) struct CronJobs;

impl Controller for CronJobs {
    fn name(&self) -> &'static str {
        "cronjob-controller"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        keys::all(view, &CRON_JOBS, None)
    }

    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        keys.extend(keys::owners(change, view, (&CRON_JOBS, "CronJob"), &[JOBS]));
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let Some(cron) = context.get(key).filter(|cron| cron.deletion_timestamp.is_none()) else {
            return Plan::nothing();
        };
        let mut jobs = context
            .view
            .by_term(&JOBS, Some(&key.namespace), &IndexTerm::Owner(cron.uid.clone()));
        jobs.sort_by_key(|job| job.creation_timestamp);
        plan(&cron, &jobs, context.now)
    }
}

fn job_name(cron: &Object, due: Timestamp) -> String {
    format!("{}-{}", cron.name, due.as_second() / 60)
}

/// Returns a Job's scheduled time. Returns `None` for a manually created Job, even if it carries a copy of a scheduled
/// Job's annotation.
fn scheduled_time(cron: &Object, job: &Object) -> Option<Timestamp> {
    time(&job.value()["metadata"]["annotations"][SCHEDULED_TIME_ANNOTATION])
        .filter(|due| job.name == job_name(cron, *due))
}

/// Returns the Event for an entry of `status.active` whose Job has finished or no longer exists.
fn report_ended_job(cron: &Object, listed: &Value, jobs: &[Arc<Object>]) -> Option<Report> {
    let name = str_field(listed, "name");
    let Some(job) = jobs.iter().find(|job| job.name == name) else {
        return Some(Report::normal(
            cron,
            "MissingJob",
            format!("Active job went missing: {name}"),
        ));
    };
    let condition = ["Complete", "Failed"]
        .into_iter()
        .find(|condition| is_true(&job.value(), condition))?;
    Some(Report::normal(
        cron,
        "SawCompletedJob",
        format!("Saw completed job: {name}, condition: {condition}"),
    ))
}

fn report_impossible_date(cron: &Object, spec: &Value) -> Action {
    let message = format!("invalid schedule: {} : no date matches it", str_field(spec, "schedule"));
    Action::Record(Report::warning(cron, "InvalidSchedule", message))
}

/// Computes the status and actions for a CronJob, given the Jobs that it owns, oldest first. Manually created Jobs
/// count towards the history limits, but are not listed in `status.active` and do not affect the concurrency policy.
fn plan(cron: &Object, jobs: &[Arc<Object>], now: Timestamp) -> Plan {
    let (value, mut plan) = (cron.value(), Plan::nothing());
    let spec = &value["spec"];
    let active: Vec<_> = jobs
        .iter()
        .filter(|job| scheduled_time(cron, job).is_some() && job::finished_condition(&job.value()).is_none())
        .collect();
    let last_scheduled = jobs
        .iter()
        .filter_map(|job| scheduled_time(cron, job))
        .max()
        .max(time(&value["status"]["lastScheduleTime"]));
    let mut references: Vec<Value> = active.iter().map(|job| reference(job)).collect();
    references
        .iter_mut()
        .for_each(|reference| reference["resourceVersion"] = Value::Null);
    let completions = jobs
        .iter()
        .filter_map(|job| time(&job.value()["status"]["completionTime"]));
    let last_success = completions.max().max(time(&value["status"]["lastSuccessfulTime"]));
    plan.status = StatusWrite::with(
        cron,
        json!({"active": references, "lastScheduleTime": last_scheduled.map(seconds), "lastSuccessfulTime": last_success.map(seconds)}),
    );
    // If the status has changed, write it and leave everything else, including Job creation, to the next
    // reconciliation. This way no Job is deleted before its times are recorded in the status.
    if plan.status.is_some() {
        let reports = items(&value["status"], "active").filter_map(|listed| report_ended_job(cron, listed, jobs));
        plan.actions.extend(reports.map(Action::Record));
        return plan;
    }
    for (condition_type, limit) in [
        ("Complete", "successfulJobsHistoryLimit"),
        ("Failed", "failedJobsHistoryLimit"),
    ] {
        let finished_jobs = jobs
            .iter()
            .rev()
            .filter(|job| job.deletion_timestamp.is_none() && is_true(&job.value(), condition_type));
        plan.actions.extend(
            finished_jobs
                .skip(children::as_count(&spec[limit]).unwrap_or(usize::MAX))
                .map(|job| children::delete(cron, job)),
        );
    }
    let (due, next) = match schedule::zone(spec["timeZone"].as_str())
        .and_then(|zone| Schedule::parse(str_field(spec, "schedule"), zone))
    {
        _ if flag(spec, "suspend") => return plan,
        Ok(schedule) => schedule.around(last_scheduled.or(cron.creation_timestamp).unwrap_or(now), now),
        Err(parse_error) => {
            return vec![Action::Record(Report::warning(
                cron,
                "UnparseableSchedule",
                parse_error,
            ))]
            .into();
        }
    };
    plan.actions
        .extend(next.is_none().then(|| report_impossible_date(cron, spec)));
    // Called only for its side effect, which requeues the CronJob for the next scheduled time.
    plan.has_passed(next, 0, now);
    let Some(due) = due else { return plan };
    let name = job_name(cron, due);
    if spec["startingDeadlineSeconds"]
        .as_i64()
        .is_some_and(|limit| now.duration_since(due).as_secs() > limit)
    {
        plan.actions.push(Action::Record(Report::warning(
            cron,
            "MissSchedule",
            format!("Missed scheduled time to start a job: {due}"),
        )));
    } else if spec["concurrencyPolicy"] == "Forbid" && !active.is_empty() {
        let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
        plan.actions.push(Action::Record(Report::normal(
            cron,
            "JobAlreadyActive",
            message.to_owned(),
        )));
    } else if jobs.iter().all(|job| job.name != name) {
        plan.actions.extend(
            active
                .iter()
                .filter(|_| spec["concurrencyPolicy"] == "Replace")
                .map(|job| children::delete(cron, job)),
        );
        let mut job = children::from_template(cron, &spec["jobTemplate"], &name);
        job["metadata"]["annotations"][SCHEDULED_TIME_ANNOTATION] = seconds(due).into();
        plan.actions.push(children::create(cron, JOBS, job));
        // Record the time immediately, because the Job may finish and be deleted before the next reconciliation sees
        // it.
        let mut status = json!({"lastScheduleTime": seconds(due)});
        if spec["concurrencyPolicy"] == "Replace" {
            // Otherwise the replaced Jobs would be reported as missing.
            status["active"] = Value::Null;
        }
        plan.actions.push(Action::merge_status(cron, status));
    }
    plan
}
