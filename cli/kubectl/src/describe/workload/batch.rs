//! Descriptions of Jobs and CronJobs.

use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::json::{items, or};
use trierarch_console::duration;

use crate::describe::parts::{self, number, text, time};
use crate::describe::pod;
use crate::describe::sheet::Sheet;

/// The list of completed indexes ends at the first comma after this many bytes.
const INDEXES_BYTES: usize = 50;

pub(crate) fn job(job: &Value) -> String {
    let spec = &job["spec"];
    let status = &job["status"];

    let mut out = Sheet::named(job);
    out.field("Selector", parts::selector(&spec["selector"]));
    out.labels_and_annotations(job);
    out.section(&parts::controller(job));
    out.optional("Parallelism", &spec["parallelism"]);
    out.value_or("Completions", &spec["completions"], "<unset>");
    out.optional("Completion Mode", &spec["completionMode"]);
    out.optional("Suspend", &spec["suspend"]);
    out.optional("Backoff Limit", &spec["backoffLimit"]);
    out.optional("TTL Seconds After Finished", &spec["ttlSecondsAfterFinished"]);

    let start = &status["startTime"];
    if start.is_string() {
        out.field("Start Time", time(start));
    }
    if let Ok(end) = text(&status["completionTime"]).parse::<Timestamp>() {
        out.field("Completed At", time(&status["completionTime"]));
        if start.is_string() {
            out.field("Duration", duration::age(start, end));
        }
    }
    deadline(&mut out, spec);

    let ready = status["ready"].as_i64().map(|count| format!(" ({count} Ready)"));
    out.line(format!(
        "Pods Statuses:\t{} Active{} / {} Succeeded / {} Failed",
        number(&status["active"]),
        ready.unwrap_or_default(),
        number(&status["succeeded"]),
        number(&status["failed"])
    ));
    if spec["completionMode"] == "Indexed" {
        out.field("Completed Indexes", first_indexes(text(&status["completedIndexes"])));
    }

    out.section(&pod::template_lines(&spec["template"]));
    out.finish()
}

pub(crate) fn cron_job(object: &Value) -> String {
    let spec = &object["spec"];
    let starting_deadline = spec["startingDeadlineSeconds"]
        .as_i64()
        .map(|seconds| format!("{seconds}s"));

    let mut out = Sheet::named(object);
    out.labels_and_annotations(object);
    out.value("Schedule", &spec["schedule"]);
    out.value("Concurrency Policy", &spec["concurrencyPolicy"]);
    out.switch("Suspend", &spec["suspend"]);
    out.value_or("Time Zone", &spec["timeZone"], "<unset>");
    out.value_or(
        "Successful Job History Limit",
        &spec["successfulJobsHistoryLimit"],
        "<unset>",
    );
    out.value_or("Failed Job History Limit", &spec["failedJobsHistoryLimit"], "<unset>");
    out.field(
        "Starting Deadline Seconds",
        starting_deadline.as_deref().unwrap_or("<unset>"),
    );

    let job = &spec["jobTemplate"]["spec"];
    out.field("Selector", parts::selector(&job["selector"]));
    out.value_or("Parallelism", &job["parallelism"], "<unset>");
    out.value_or("Completions", &job["completions"], "<unset>");
    deadline(&mut out, job);
    out.section(&pod::template_lines(&job["template"]));

    let status = &object["status"];
    let active: Vec<&str> = items(status, "active").map(|job| text(&job["name"])).collect();
    out.field(
        "Last Schedule Time",
        duration::rfc1123(text(&status["lastScheduleTime"])),
    );
    out.field("Active Jobs", or(&active.join(", "), "<none>"));
    out.finish()
}

fn deadline(out: &mut Sheet, spec: &Value) {
    if let Some(seconds) = spec["activeDeadlineSeconds"].as_i64() {
        out.field("Active Deadline Seconds", format!("{seconds}s"));
    }
}

fn first_indexes(indexes: &str) -> String {
    match indexes.match_indices(',').find(|(at, _)| *at >= INDEXES_BYTES) {
        Some((at, _)) => format!("{}...", &indexes[..=at]),
        None => or(indexes, "<none>").to_owned(),
    }
}
