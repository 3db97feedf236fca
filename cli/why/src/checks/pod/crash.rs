//! Containers that cannot be executed, exit, or run out of memory.

use serde_json::{Value, json};
use trierarch_api::json::{number, str_field, texts};

use super::container::Container;
use super::{image, probe};
use crate::checks::delays::SETTLE_SECONDS;
use crate::checks::quota::{quantity, times};
use crate::checks::rollout;
use crate::finding::{Cause, Finding, Fix};
use crate::text::{self, quoted_after};
use crate::view::View;

/// After a run of this length, the kubelet too forgets that a container has crashed.
const STABLE_SECONDS: i64 = 600;
/// The lowest memory limit that is suggested. Few programs are helped by doubling a smaller one.
const SUGGESTED_MEMORY_MIN: &str = "128Mi";

/// Returns the container's last run if it failed and the container has not recovered since.
pub(super) fn failed_run<'a>(view: &View<'_>, container: Container<'a>) -> Option<&'a Value> {
    let run = container.last_run();
    let restart_policy = container
        .spec
        .get("restartPolicy")
        .unwrap_or(&container.pod.spec()["restartPolicy"]);
    let may_finish = container.runs_once() || restart_policy != "Always";
    let is_stopped_sidecar = !may_finish && !container.pod.is_active();
    if (run["exitCode"].as_i64()? == 0 && may_finish)
        || is_stopped_sidecar
        || (run["reason"] == "NodeShutdown" && restart_policy != "Never")
        || str_field(run, "reason").ends_with("Unknown")
    {
        return None;
    }
    let Some(start) = container.started_at() else {
        return Some(run);
    };
    // A container has recovered once it has run for longer than it did before.
    let lasted = if run["reason"] == "StartError" {
        0
    } else {
        seconds(view, run)
    };
    let repeats =
        run["reason"] == "OOMKilled" || (number(container.status, "restartCount") > 1 && lasted < STABLE_SECONDS);
    (repeats && view.age(start) <= lasted.min(STABLE_SECONDS) + SETTLE_SECONDS).then_some(run)
}

fn seconds(view: &View<'_>, run: &Value) -> i64 {
    view.age(str_field(run, "startedAt")) - view.age(str_field(run, "finishedAt"))
}

pub(super) fn check<'a>(view: &View<'a>, container: Container<'a>) -> Option<Finding> {
    if container.waiting_reason() == "RunContainerError" {
        return Some(start_error(view, container, container.waiting_message()));
    }
    let run = failed_run(view, container)?;
    let start = str_field(run, "startedAt");
    let finding = match str_field(run, "reason") {
        "StartError" => return Some(start_error(view, container, str_field(run, "message"))),
        "OOMKilled" => out_of_memory(view, container),
        _ => probe::check_restart(view, container, start)
            .or_else(|| failed_hook(view, container, start))
            .unwrap_or_else(|| exited(view, container, run)),
    };
    let (ago, restarts) = (
        view.since(str_field(run, "finishedAt")),
        number(container.status, "restartCount"),
    );
    let history = format!(
        "It ran for {}s and ended {ago} ago with code {} ({}).",
        seconds(view, run),
        run["exitCode"],
        text::count(restarts, "restart")
    );
    let message = run["message"]
        .as_str()
        .map(|message| format!("Its termination message: {message}"));
    let log = container.log(view, container.status["state"]["terminated"].is_null());
    Some(finding.because(history).because_all(message).because_all(log))
}

fn start_error<'a>(view: &View<'a>, container: Container<'a>, message: &str) -> Finding {
    if message.contains("the image is for ") {
        return image::wrong_architecture(view, container, message);
    }
    if !message.contains("exec") {
        let finding = container.finding(view, Cause::StartFailed, format!("{container} cannot be started"));
        return finding
            .because(message)
            .fixed_by(rollout::roll_back(view, view.workload(container.pod)));
    }
    let mut command = texts(container.spec, "command");
    let first = command.next();
    let program = quoted_after(message, "exec:").or(first).unwrap_or("its entry point");
    let fix = match first {
        Some(line) if line.contains(' ') && command.next().is_none() && container.spec["args"].is_null() => container
            .change(
                view,
                "Pass the command line to a shell, because it is not split at spaces.",
                &json!({"command": ["sh", "-c", line]}),
            ),
        _ => other_command(view, container, "Use a program that the image contains."),
    };
    let summary = format!(
        "{container} cannot execute {program:?}: {}",
        message.rsplit(": ").next().unwrap_or_default()
    );
    container
        .finding(view, Cause::BadCommand, summary)
        .because(message)
        .because(format!("The image is {}.", container.image()))
        .fixed_by(fix)
}

fn other_command<'a>(view: &View<'a>, container: Container<'a>, description: &str) -> Option<Fix> {
    rollout::roll_back(view, view.workload(container.pod)).or_else(|| {
        let patch = json!({"command": ["sh", "-c", "COMMAND"], "args": null});
        Some(container.change(view, description, &patch)?.filling(&["COMMAND"]))
    })
}

fn failed_hook<'a>(view: &View<'a>, container: Container<'a>, since: &str) -> Option<Finding> {
    let hook = container.spec["lifecycle"].get("postStart")?;
    container.event(view, "FailedPostStartHook", "", since)?;
    let finding = container.finding(
        view,
        Cause::StartFailed,
        format!("{container} is stopped because its postStart hook fails"),
    );
    let fix = container.change(
        view,
        "Correct the hook, or remove it.",
        &json!({"lifecycle": {"postStart": null}}),
    );
    Some(finding.because(format!("The hook is {hook}.")).fixed_by(fix))
}

fn exited<'a>(view: &View<'a>, container: Container<'a>, run: &Value) -> Finding {
    let code = number(run, "exitCode");
    let meaning = match code {
        0 => ", but it is expected to keep running",
        126 => " (a command is not executable)",
        127 => " (a command was not found)",
        132 => " (SIGILL, an illegal instruction)",
        134 => " (SIGABRT, it aborted)",
        137 => " (SIGKILL)",
        139 => " (SIGSEGV, a segmentation fault)",
        143 => " (SIGTERM)",
        _ => "",
    };
    let cause = match code {
        _ if container.runs_once() => Cause::InitContainerFailing,
        126 | 127 => Cause::BadCommand,
        _ => Cause::Crashing,
    };
    let description = match code {
        0 => "Run a program that stays in the foreground. For a task that ends, use a Job.",
        _ => "Correct what the log reports. If the command itself is wrong, replace it.",
    };
    container
        .finding(view, cause, format!("{container} exits with code {code}{meaning}"))
        .fixed_by(other_command(view, container, description))
}

fn out_of_memory<'a>(view: &View<'a>, container: Container<'a>) -> Finding {
    let limit_of = |holder: &Value| quantity(&holder["resources"]["limits"]["memory"]);
    let Some(limit) = limit_of(container.spec).or(limit_of(container.pod.spec())) else {
        let fix = container.change(
            view,
            "Request the memory that the program needs.",
            &json!({"resources": {"requests": {"memory": "AMOUNT"}}}),
        );
        return container
            .finding(
                view,
                Cause::OutOfMemory,
                format!("{container} is killed because its node runs out of memory"),
            )
            .because("Its last state is OOMKilled, and it has no memory limit.")
            .fixed_by(fix.map(|fix| fix.filling(&["AMOUNT"])));
    };
    let raised = times(limit, 2).max(SUGGESTED_MEMORY_MIN.parse().unwrap_or(limit));
    let description = format!("Raise the limit to {raised}. If that is used up too, look for a memory leak.");
    let patch = json!({"resources": {"limits": {"memory": raised.to_string()}}});
    let fix = match limit_of(container.spec) {
        Some(_) => container.change(view, &description, &patch),
        None => view.change_spec(container.pod, &description, patch),
    };
    let finding = container.finding(
        view,
        Cause::OutOfMemory,
        format!("{container} is killed because it exceeds its memory limit of {limit}"),
    );
    finding.because("Its last state is OOMKilled.").fixed_by(fix)
}
