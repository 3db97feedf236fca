//! Moves and restores of claims. One that is running is progress, and only a failure is a finding.

use serde::Deserialize as _;
use trierarch_api::backups::{self, ClaimProgress, RestoreStatus};
use trierarch_api::failures::{ATTEMPT_FAILED, CANCELLED, NO_RESTORE, NOT_EVICTED, VOLUME_HELD, VOLUME_RESTORING};
use trierarch_api::json::str_field;
use trierarch_api::transfer::{self, ANNOTATION, Phase, Transfer};

use super::{claims_of, volume_of, volumes};
use crate::finding::{Cause, Finding, Fix};
use crate::snapshot::Query;
use crate::snapshot::item::Item;
use crate::text;
use crate::view::View;

/// Returns whether a node's reason for not mounting a volume is only that a transfer is running.
pub(crate) fn is_awaited(problem: &str) -> bool {
    VOLUME_HELD.is_in(problem) || VOLUME_RESTORING.is_in(problem)
}

/// Checks the transfer of a bound claim.
pub(crate) fn check(view: &View<'_>, claim: &Item) -> Option<Finding> {
    let volume = volume_of(view, claim)?;
    if let Some(problem) = transfer::unreadable(volume.json()) {
        let finding = Finding::new(Cause::MoveFailed, claim.reference(), problem);
        return Some(finding.because("Until then, its pods are not scheduled, and it is neither backed up nor moved."));
    }

    let transfer = Transfer::of(volume.json())?;
    let operation = if transfer.source.is_some() { "restore" } else { "move" };
    if transfer.phase != Phase::Failed {
        let state = match transfer.phase {
            Phase::Aborting => format!("its {operation} is being undone"),
            _ => format!("its {operation} is running"),
        };
        return running(
            view,
            claim,
            &state,
            &transfer.message,
            transfer.done_bytes,
            transfer.total_bytes,
        );
    }
    if transfer.message == CANCELLED.as_str() {
        return None;
    }
    let (cause, mut fix) = match &transfer.source {
        Some(source) => {
            let backup = [source.backup.as_str(), source.target.as_str()];
            (
                Cause::RestoreFailing,
                super::stranded::restore(view, &claim.namespace, Some(backup), &[&claim.name]),
            )
        }
        None => {
            let mut arguments = vec![claim.name.as_str()];
            if text::is_name(&transfer.node) {
                arguments.extend(["--to", transfer.node.as_str()]);
            }
            let command = view.cluster_command("move", &claim.namespace, &arguments);
            (
                Cause::MoveFailed,
                Some(Fix::new("Remove the cause, and move the claim again.", command)),
            )
        }
    };
    if NOT_EVICTED.is_in(&transfer.message) {
        fix = fix.map(|fix| {
            Fix {
                description: format!("Repeat the {operation}, and delete the pods instead of evicting them."),
                command: format!("{} --force", fix.command),
                ..fix
            }
            .warn("This ignores the PodDisruptionBudget, so the application may be unavailable until the pods restart.")
        });
    }
    let dismissal = view.kubectl("", &["annotate", &volume.to_string(), &format!("{ANNOTATION}-")]);
    let finding = Finding::new(
        cause,
        claim.reference(),
        format!("its {operation} failed: {}", transfer.message),
    );
    Some(
        finding
            .because(format!("The data is unchanged. To dismiss this report: {dismissal}"))
            .fixed_by(fix),
    )
}

/// Notes the progress of a transfer, or reports it if it has failed before and has copied nothing since then.
fn running(view: &View<'_>, claim: &Item, state: &str, message: &str, done: u64, total: u64) -> Option<Finding> {
    if let Some(error) = ATTEMPT_FAILED.text_after(message).filter(|_| done == 0) {
        let summary = format!(
            "its restore keeps failing: {}",
            error.strip_suffix(')').unwrap_or(error)
        );
        return Some(
            Finding::new(Cause::RestoreFailing, claim.reference(), summary)
                .because("The leader keeps retrying. The claim's pods start when the data is complete."),
        );
    }
    let percent = done.saturating_mul(100).checked_div(total);
    let percent = percent
        .map(|percent| format!(" ({}%)", percent.min(100)))
        .unwrap_or_default();
    view.in_progress(
        claim,
        format!("{state}{percent}: {message}").trim_end_matches([':', ' ']),
    );
    None
}

/// Returns the state of a claim in its Restore. The administrators of a namespace may read it.
fn in_restore(view: &View<'_>, claim: &Item) -> Option<ClaimProgress> {
    let name = backups::restore_of(claim.json()).filter(|name| text::is_name(name))?;
    let status = view.optional_json(Query::Json(backups::restore_path(&claim.namespace, name)));
    let claims = RestoreStatus::deserialize(status).ok()?.claims;
    claims.into_iter().find(|progress| progress.claim == claim.name)
}

/// Checks an unbound claim that gets its data from a backup. `failure` is its latest warning.
pub(crate) fn check_unbound(view: &View<'_>, claim: &Item, failure: Option<&str>) -> Option<Finding> {
    // The event remains after the restore has been started again.
    let failure = failure.filter(|failure| !NO_RESTORE.is_in(failure) || in_restore(view, claim).is_none());
    let Some(failure) = failure else {
        if view.is_named(claim) {
            view.in_progress(claim, "it waits for a volume with the data of a backup");
        }
        return None;
    };
    let fix = Fix::new(
        "Find the backup, and run `trierarch backup restore` with its name again.",
        view.subcommand(&["backup", "list"], &claim.namespace, &[]),
    );
    let finding = Finding::new(
        Cause::RestoreFailing,
        claim.reference(),
        "it cannot get its data from the backup",
    );
    Some(finding.because(failure).fixed_by(fix))
}

/// Returns `None` unless a pod waits for a transfer. Otherwise it returns the failures of that transfer, if any.
pub(crate) fn check_waiting_pod(view: &View<'_>, pod: &Item) -> Option<Vec<Finding>> {
    if pod.phase != "Pending" {
        return None;
    }
    let mut is_waiting = VOLUME_HELD.is_in(str_field(pod.condition("PodScheduled"), "message"));
    let mut findings = Vec::new();
    for claim in claims_of(view, pod) {
        if let Some(volume) = volume_of(view, claim) {
            if transfer::is_restoring(volume.json()) || transfer::holds_pods(volume.json()) {
                is_waiting = true;
                findings.extend(check(view, claim));
            }
        } else if claim.phase == "Bound"
            && volumes(view).is_none()
            && let Some(progress) = in_restore(view, claim).filter(|one| !one.is_complete && !one.has_failed)
        {
            is_waiting = true;
            let (done, total) = (progress.done_bytes, progress.total_bytes);
            findings.extend(running(
                view,
                claim,
                "its restore is running",
                &progress.message,
                done,
                total,
            ));
        }
    }
    if is_waiting {
        view.in_progress(pod, "it waits until its data has been moved or restored");
    }
    is_waiting.then_some(findings)
}
