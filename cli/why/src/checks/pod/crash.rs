//! Containers that cannot be executed, exit, or run out of memory.

use serde_json::{Value, json};
use trierarch_api::failures::OTHER_PLATFORM;
use trierarch_api::json::{items, number, str_field, texts};

use super::container::Container;
use super::observed::{self, Suspect, Symptom};
use super::{image, probe, secrets};
use crate::checks::delays::SETTLE_SECONDS;
use crate::checks::quota::{quantity, times};
use crate::checks::rollout;
use crate::finding::{Cause, Finding, Fix};
use crate::snapshot::item::Item;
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
    let is_previous = container.status["state"]["terminated"].is_null();
    let suspect = |symptom| Suspect {
        container,
        symptom,
        log: container.log_text(view, is_previous).unwrap_or_default(),
        started_at: start,
    };
    let finding = match str_field(run, "reason") {
        "StartError" => return Some(start_error(view, container, str_field(run, "message"))),
        "OOMKilled" => out_of_memory(view, container),
        "NodeShutdown" => interrupted(view, container),
        _ => probe::check_restart(view, &suspect(Symptom::Waiting), seconds(view, run))
            .or_else(|| failed_hook(view, container, start))
            .or_else(|| observed::check(view, &suspect(Symptom::Exited(number(run, "exitCode")))))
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
    let log = container.log(view, is_previous);
    Some(finding.because(history).because_all(message).because_all(log))
}

fn interrupted<'a>(view: &View<'a>, container: Container<'a>) -> Finding {
    let pod = container.pod;
    let summary = format!("{container} was interrupted by a shutdown of node {}", pod.node);
    let fix = pod
        .owner
        .is_none()
        .then(|| view.recreate(pod, "Run the pod again.", json!({})));
    container
        .finding(view, Cause::Evicted, summary)
        .because("With the restart policy Never, the pod has failed. A Job counts that against its backoffLimit, unless its podFailurePolicy ignores the condition DisruptionTarget.")
        .fixed_by(fix)
}

fn start_error<'a>(view: &View<'a>, container: Container<'a>, message: &'a str) -> Finding {
    if OTHER_PLATFORM.is_in(message) {
        return image::wrong_architecture(view, container, message);
    }
    let suspect = Suspect {
        container,
        symptom: Symptom::CannotStart(message),
        log: "",
        // A run that could not start has no start time.
        started_at: str_field(container.last_run(), "finishedAt"),
    };
    if let Some(finding) = observed::check(view, &suspect) {
        return finding.because(format!("The runtime reports: {message}"));
    }
    if !message.contains("exec") {
        let finding = container.finding(view, Cause::StartFailed, format!("{container} cannot be started"));
        return finding.because(message).fixed_by(roll_back(view, container));
    }
    let mut command = texts(container.spec, "command");
    let first = command.next();
    let named = quoted_after(message, "exec:")
        .or(first)
        .or(text::between(message, "exec ", ": "));
    let program = named.map_or_else(|| "the image's entry point".to_owned(), |name| format!("{name:?}"));
    let fix = match first {
        Some(line) if line.contains(' ') && command.next().is_none() && container.spec["args"].is_null() => container
            .change(
                view,
                "Pass the command line to a shell, because it is not split at spaces.",
                &json!({"command": ["sh", "-c", line]}),
            ),
        _ => roll_back(view, container).or_else(|| other_program(view, container, message)),
    };
    let summary = format!(
        "{container} cannot execute {program}: {}",
        message.rsplit(": ").next().unwrap_or_default()
    );
    let has_only_args = first.is_none() && texts(container.spec, "args").next() == named && named.is_some();
    let advice = has_only_args
        .then(|| "The image has no entry point, so the first of args is taken for the program.".to_owned());
    container
        .finding(view, Cause::BadCommand, summary)
        .because(message)
        .because(format!("The image is {}.", container.image()))
        .because_all(advice)
        .fixed_by(fix)
}

/// Returns a fix that replaces the first word of `command`, if the image certainly has no such program.
fn other_program<'a>(view: &View<'a>, container: Container<'a>, message: &str) -> Option<Fix> {
    let mut command: Vec<&str> = texts(container.spec, "command").collect();
    let is_missing = match observed::files_of(view, container).and_then(|files| files.run?.program) {
        Some(program) => program.file.access.is_none() && program.mount.is_none(),
        None => {
            (message.contains(": stat ") || message.contains("not found in $PATH"))
                && items(container.spec, "volumeMounts")
                    .all(|mount| str_field(mount, "name").starts_with("kube-api-access"))
        }
    };
    *command.first_mut().filter(|_| is_missing)? = "PROGRAM";
    let fix = container.change(
        view,
        "Name a program that the image contains.",
        &json!({"command": command}),
    )?;
    Some(fix.filling(&["PROGRAM"]))
}

/// Returns a rollback only if the container's failure began with its revision, and the earlier one still works.
pub(super) fn roll_back<'a>(view: &View<'a>, container: Container<'a>) -> Option<Fix> {
    let workload = view.workload(container.pod);
    let controller = &container.pod.owner.as_ref()?.uid;
    let is_sound = |old: &&Item| {
        old.owner.as_ref().is_some_and(|owner| owner.uid != *controller) && !super::is_crashing(view, old)
    };
    rollout::roll_back(view, workload).filter(|_| rollout::old_ready_pods(view, workload).iter().all(is_sound))
}

fn failed_hook<'a>(view: &View<'a>, container: Container<'a>, since: &str) -> Option<Finding> {
    let hook = container.spec["lifecycle"].get("postStart")?;
    let reason = "FailedPostStartHook";
    if container.event(view, reason, "", since).is_none() && container.stop_reason(view, reason).is_none() {
        return None;
    }
    let finding = container.finding(
        view,
        Cause::StartFailed,
        format!("{container} is stopped because its postStart hook fails"),
    );
    Some(
        finding
            .because(format!("The hook is {hook}."))
            .fixed_by(roll_back(view, container)),
    )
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
    let advice = match code {
        0 => {
            "A container that is restarted must run a program that stays in the foreground. For a task that ends, use a Job."
        }
        _ => "",
    };
    container
        .finding(view, cause, format!("{container} exits with code {code}{meaning}"))
        .because(advice)
        .because_all(secrets::line_breaks(view, container))
        .fixed_by(roll_back(view, container))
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
