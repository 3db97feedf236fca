//! `rollout`: shows the status and history of a workload's rollout, and undoes, restarts, pauses or resumes it.

use std::cell::RefCell;
use std::time::Duration;

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_client::PatchKind;
use trierarch_console::output::{emit, line};
use trierarch_console::terminal::escaped;
use trierarch_console::{clock, duration, tabs};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use crate::mutate::{self, DryRun, DryRunArgs, Report};
use crate::print::OutputArgs;
use crate::select::{self, DEFAULT_PAGE_SIZE, FetchedObject, ListFilter, Selector, Targets};
use crate::waiting::{self, CheckOutcome};
use crate::{errors, pods};

const REVISION_ANNOTATION: &str = "deployment.kubernetes.io/revision";
const CHANGE_CAUSE_ANNOTATION: &str = "kubernetes.io/change-cause";
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// Arguments of `rollout`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl rollout status deploy/web            wait until the new pods have replaced the old ones
  kubectl rollout history deploy/web
  kubectl rollout undo deploy/web              roll back to the previous revision
  kubectl rollout undo deploy/web --to-revision=3
  kubectl rollout restart deploy/web           replace all pods with a rolling update")]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

/// The arguments that select workloads.
#[derive(clap::Args, Debug)]
pub struct WorkloadArgs {
    /// Workloads to select: TYPE NAME... or TYPE/NAME...
    #[arg(value_name = "WHAT")]
    what: Vec<String>,
    #[command(flatten)]
    files: FileArgs,
    /// Label selector to filter on, such as app=shop
    #[arg(short = 'l', long)]
    selector: Option<String>,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Show the status of a rollout and wait until it completes
    Status {
        #[command(flatten)]
        which: WorkloadArgs,
        /// Wait until the rollout completes; if false, print the status once
        #[arg(short, long, bool_flag(true))]
        watch: bool,
        /// Maximum time to wait, such as 30s or 5m; 0s means one year
        #[arg(long, default_value = "0s")]
        timeout: String,
        /// Revision to wait for; the command fails if the current revision differs. 0 follows the latest revision
        #[arg(long, default_value_t = 0)]
        revision: i64,
    },
    /// List the revisions of a workload
    History {
        #[command(flatten)]
        which: WorkloadArgs,
        /// Revision to show in detail; 0 lists all revisions
        #[arg(long, default_value_t = 0)]
        revision: i64,
    },
    /// Roll back to an earlier revision
    Undo {
        #[command(flatten)]
        which: WorkloadArgs,
        /// Revision to roll back to; 0 means the previous revision
        #[arg(long, default_value_t = 0)]
        to_revision: i64,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        dry_run: DryRunArgs,
    },
    /// Restart a workload by replacing all of its pods
    Restart {
        #[command(flatten)]
        which: WorkloadArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Pause a Deployment, so that changes are not rolled out
    Pause {
        #[command(flatten)]
        which: WorkloadArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Resume a paused Deployment
    Resume {
        #[command(flatten)]
        which: WorkloadArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
}

async fn find_workloads(
    session: &Session,
    which: &WorkloadArgs,
) -> anyhow::Result<(Vec<FetchedObject>, Vec<anyhow::Error>)> {
    if which.what.is_empty() && which.files.is_empty() {
        bail!("required resource not specified");
    }
    let filter = ListFilter {
        labels: which.selector.as_deref().and_then(Selector::labels),
        chunk: DEFAULT_PAGE_SIZE,
        ..ListFilter::default()
    };
    // `rollout restart deployment` means all of them, but an empty selector must not.
    Targets::new(&which.what, &which.files, &filter)
        .type_selects_all(which.selector.is_none())
        .find(session)
        .await
}

/// Runs a `rollout` subcommand.
///
/// # Errors
/// Returns errors worded as in kubectl. Except in `rollout status`, one failure does not stop the remaining objects.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    match args.action {
        Action::Status {
            which,
            watch,
            timeout,
            revision,
        } => {
            let timeout = match duration::parse(&timeout)? {
                Duration::ZERO => MAX_TIMEOUT,
                limit => limit,
            };
            let (found, failures) = find_workloads(session, &which).await?;
            errors::aggregate(failures)?;
            for workload in found {
                status(session, &workload, watch, timeout, revision).await?;
            }
            Ok(())
        }
        Action::History { which, revision } => {
            let (found, mut failures) = find_workloads(session, &which).await?;
            for workload in found {
                if let Err(error) = history(session, &workload, revision).await {
                    failures.push(error);
                }
            }
            errors::aggregate(failures)
        }
        Action::Undo {
            which,
            to_revision,
            output,
            dry_run,
        } => {
            let dry_run = dry_run.parse()?;
            if to_revision < 0 {
                bail!("invalid revision: {to_revision}");
            }
            let report = Report::new(&output, dry_run)?;
            for_each_workload(session, &which, &report, |workload| async move {
                undo(session, &workload, to_revision, dry_run).await
            })
            .await
        }
        Action::Restart { which, output } => {
            let report = Report::new(&output, DryRun::No)?;
            for_each_workload(session, &which, &report, |workload| async move {
                if !["deployments", "daemonsets", "statefulsets"].contains(&workload.resource.plural.as_str()) {
                    bail!("restarting is not supported");
                }
                if workload.object["spec"]["paused"] == true {
                    bail!("can't restart paused deployment (run rollout resume first)");
                }
                let now = clock::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
                let patch = json!({"spec": {"template": {"metadata": {"annotations": {"kubectl.kubernetes.io/restartedAt": now}}}}});
                Ok((patch_workload(session, &workload, &patch, DryRun::No).await?, "restarted".to_owned()))
            })
            .await
        }
        Action::Pause { which, output } => {
            let report = Report::new(&output, DryRun::No)?;
            for_each_workload(session, &which, &report, |workload| async move {
                set_paused(session, &workload, true).await
            })
            .await
        }
        Action::Resume { which, output } => {
            let report = Report::new(&output, DryRun::No)?;
            for_each_workload(session, &which, &report, |workload| async move {
                set_paused(session, &workload, false).await
            })
            .await
        }
    }
}

async fn for_each_workload<F>(
    session: &Session,
    which: &WorkloadArgs,
    report: &Report,
    act: impl Fn(FetchedObject) -> F,
) -> anyhow::Result<()>
where
    F: Future<Output = anyhow::Result<(Value, String)>>,
{
    let (found, mut failures) = find_workloads(session, which).await?;
    for workload in found {
        match act(workload).await {
            Ok((object, word)) => report.show(&object, &word)?,
            Err(error) => failures.push(error),
        }
    }
    errors::aggregate(failures)
}

async fn patch_workload(
    session: &Session,
    workload: &FetchedObject,
    patch: &Value,
    dry_run: DryRun,
) -> anyhow::Result<Value> {
    mutate::patch(
        session,
        &workload.path(),
        &mutate::query(dry_run, "kubectl-rollout", ""),
        PatchKind::Strategic,
        patch,
    )
    .await
}

async fn set_paused(session: &Session, workload: &FetchedObject, paused: bool) -> anyhow::Result<(Value, String)> {
    let title = format!("{} {:?}", workload.resource.group_resource(), workload.name);
    if workload.resource.plural != "deployments" {
        bail!(
            "{title} {} is not supported",
            if paused { "pausing" } else { "resuming" }
        );
    }
    if (workload.object["spec"]["paused"] == true) == paused {
        bail!("{title} is {}", if paused { "already paused" } else { "not paused" });
    }
    let value = if paused { Value::Bool(true) } else { Value::Null };
    let object = patch_workload(session, workload, &json!({"spec": {"paused": value}}), DryRun::No).await?;
    Ok((object, (if paused { "paused" } else { "resumed" }).to_owned()))
}

/// Returns the status message of a rollout, and whether the rollout is complete.
fn progress(kind: &str, object: &Value) -> anyhow::Result<(String, bool)> {
    match kind {
        "Deployment" => deployment_progress(object),
        "DaemonSet" => daemon_set_progress(object),
        "StatefulSet" => stateful_set_progress(object),
        other => bail!("no status viewer has been implemented for {other}"),
    }
}

fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or(0)
}

/// Returns whether the object's status describes its current spec.
fn is_observed(object: &Value) -> bool {
    number(&object["metadata"]["generation"]) <= number(&object["status"]["observedGeneration"])
}

fn deployment_progress(object: &Value) -> anyhow::Result<(String, bool)> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    let (spec, status) = (&object["spec"], &object["status"]);
    if !is_observed(object) {
        return Ok(("Waiting for deployment spec update to be observed...".to_owned(), false));
    }
    let deadline_exceeded = status["conditions"]
        .as_array()
        .into_iter()
        .flatten()
        .any(|condition| condition["type"] == "Progressing" && condition["reason"] == "ProgressDeadlineExceeded");
    if deadline_exceeded {
        bail!("deployment {name:?} exceeded its progress deadline");
    }
    let is_idle = trierarch_api::scale_to_zero::is_scaled_to_zero(object);
    let wanted = if is_idle {
        0
    } else {
        spec["replicas"].as_i64().unwrap_or(1)
    };
    let (total, updated, available) = (
        number(&status["replicas"]),
        number(&status["updatedReplicas"]),
        number(&status["availableReplicas"]),
    );
    let waiting = format!("Waiting for deployment {name:?} rollout to finish: ");
    Ok(if updated < wanted {
        (
            format!("{waiting}{updated} out of {wanted} new replicas have been updated..."),
            false,
        )
    } else if total > updated {
        (
            format!("{waiting}{} old replicas are pending termination...", total - updated),
            false,
        )
    } else if available < updated {
        (
            format!("{waiting}{available} of {updated} updated replicas are available..."),
            false,
        )
    } else {
        (format!("deployment {name:?} successfully rolled out"), true)
    })
}

fn daemon_set_progress(object: &Value) -> anyhow::Result<(String, bool)> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    let (spec, status) = (&object["spec"], &object["status"]);
    if spec["updateStrategy"]["type"] == "OnDelete" {
        bail!("rollout status is only available for RollingUpdate strategy type");
    }
    if !is_observed(object) {
        return Ok(("Waiting for daemon set spec update to be observed...".to_owned(), false));
    }
    let (wanted, updated, available) = (
        number(&status["desiredNumberScheduled"]),
        number(&status["updatedNumberScheduled"]),
        number(&status["numberAvailable"]),
    );
    let waiting = format!("Waiting for daemon set {name:?} rollout to finish: ");
    Ok(if updated < wanted {
        (
            format!("{waiting}{updated} out of {wanted} new pods have been updated..."),
            false,
        )
    } else if available < wanted {
        (
            format!("{waiting}{available} of {wanted} updated pods are available..."),
            false,
        )
    } else {
        (format!("daemon set {name:?} successfully rolled out"), true)
    })
}

fn stateful_set_progress(object: &Value) -> anyhow::Result<(String, bool)> {
    let (spec, status) = (&object["spec"], &object["status"]);
    if spec["updateStrategy"]["type"] == "OnDelete" {
        bail!("rollout status is only available for RollingUpdate strategy type");
    }
    if !is_observed(object) {
        return Ok((
            "Waiting for statefulset spec update to be observed...".to_owned(),
            false,
        ));
    }
    let wanted = spec["replicas"].as_i64().unwrap_or(1);
    let (ready, updated) = (number(&status["readyReplicas"]), number(&status["updatedReplicas"]));
    if ready < wanted {
        return Ok((format!("Waiting for {} pods to be ready...", wanted - ready), false));
    }
    let partition = number(&spec["updateStrategy"]["rollingUpdate"]["partition"]);
    if partition > 0 {
        return Ok(if updated < wanted - partition {
            (
                format!(
                    "Waiting for partitioned roll out to finish: {updated} out of {} new pods have been updated...",
                    wanted - partition
                ),
                false,
            )
        } else {
            (
                format!("partitioned roll out complete: {updated} new pods have been updated..."),
                true,
            )
        });
    }
    let revision = status["updateRevision"].as_str().unwrap_or_default();
    Ok(if status["updateRevision"] == status["currentRevision"] {
        (
            format!(
                "statefulset rolling update complete {} pods at revision {revision}...",
                number(&status["currentReplicas"])
            ),
            true,
        )
    } else {
        (
            format!("waiting for statefulset rolling update to complete {updated} pods at revision {revision}..."),
            false,
        )
    })
}

async fn status(
    session: &Session,
    workload: &FetchedObject,
    watch: bool,
    timeout: Duration,
    revision: i64,
) -> anyhow::Result<()> {
    let kind = workload.resource.kind.clone();
    let check = |object: &Value| -> anyhow::Result<(String, bool)> {
        let current = object["metadata"]["annotations"][REVISION_ANNOTATION]
            .as_str()
            .and_then(|text| text.parse::<i64>().ok());
        if revision > 0 && current.is_some_and(|current| current != revision) {
            bail!(
                "desired revision ({revision}) is different from the running revision ({})",
                current.unwrap_or(0)
            );
        }
        progress(&kind, object)
    };
    if !watch {
        return line(check(&workload.object)?.0);
    }
    // Print a message only if it differs from the previous one.
    let last_message = RefCell::new(String::new());
    waiting::until(session, workload, timeout, |latest| {
        let Some(object) = latest else {
            return Ok(CheckOutcome::Never("object has been deleted".to_owned()));
        };
        let (text, done) = check(object)?;
        if *last_message.borrow() != text {
            line(&text)?;
            last_message.replace(text);
        }
        Ok(if done { CheckOutcome::Done } else { CheckOutcome::Wait })
    })
    .await
    .map(drop)
}

/// Returns the revisions of a workload as (number, change cause, pod template), oldest first.
async fn revisions(session: &Session, workload: &FetchedObject) -> anyhow::Result<Vec<(i64, Option<String>, Value)>> {
    let Some(labels) = pods::selector_of(&workload.object) else {
        bail!("the object has no selector")
    };
    let filter = ListFilter {
        labels: Selector::labels(&labels),
        ..ListFilter::default()
    };
    let namespace = workload.namespace.as_deref().unwrap_or_default();
    let is_deployment = workload.resource.kind == "Deployment";
    let path = format!(
        "/apis/apps/v1/namespaces/{namespace}/{}",
        if is_deployment {
            "replicasets"
        } else {
            "controllerrevisions"
        }
    );
    let list = select::list(session, &path, &filter, None, "").await?;
    let uid = &workload.object["metadata"]["uid"];
    let mut found = Vec::new();
    for entry in list["items"].as_array().into_iter().flatten() {
        let owned = entry["metadata"]["ownerReferences"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|owner| owner["uid"] == *uid);
        if !owned {
            continue;
        }
        let cause = entry["metadata"]["annotations"][CHANGE_CAUSE_ANNOTATION]
            .as_str()
            .map(str::to_owned);
        let (number, template) = if is_deployment {
            let number = entry["metadata"]["annotations"][REVISION_ANNOTATION]
                .as_str()
                .and_then(|text| text.parse().ok())
                .unwrap_or(0);
            (number, entry["spec"]["template"].clone())
        } else {
            (
                entry["revision"].as_i64().unwrap_or(0),
                entry["data"]["spec"]["template"].clone(),
            )
        };
        found.push((number, cause, template));
    }
    found.sort_by_key(|(number, ..)| *number);
    Ok(found)
}

async fn history(session: &Session, workload: &FetchedObject, revision: i64) -> anyhow::Result<()> {
    if !["Deployment", "DaemonSet", "StatefulSet"].contains(&workload.resource.kind.as_str()) {
        bail!("no history viewer has been implemented for {}", workload.resource.kind);
    }
    let all = revisions(session, workload).await?;
    if revision > 0 {
        let Some((_, cause, template)) = all.iter().find(|(number, ..)| *number == revision) else {
            bail!("unable to find the specified revision")
        };
        let mut text = format!("{} with revision #{revision}\n", workload.title());
        text.push_str(&crate::describe::pod::template(template, cause.as_deref()));
        return emit(&escaped(&text));
    }
    let mut text = "REVISION\tCHANGE-CAUSE\n".to_owned();
    for (number, cause, _) in &all {
        text.push_str(&format!("{number}\t{}\n", cause.as_deref().unwrap_or("<none>")));
    }
    emit(&format!("{} \n{}\n", workload.title(), tabs::describe(&text)))
}

async fn undo(
    session: &Session,
    workload: &FetchedObject,
    to_revision: i64,
    dry_run: DryRun,
) -> anyhow::Result<(Value, String)> {
    if !["Deployment", "DaemonSet", "StatefulSet"].contains(&workload.resource.kind.as_str()) {
        let (group, kind) = (&workload.resource.group, &workload.resource.kind);
        bail!("error retrieving rollbacker for {kind:?}, no visitor method exists for {{{group} {kind}}}");
    }
    if workload.object["spec"]["paused"] == true {
        bail!("you cannot rollback a paused deployment; resume it first with 'kubectl rollout resume' and try again");
    }
    let all = revisions(session, workload).await?;
    let chosen = if to_revision > 0 {
        all.iter().find(|(number, ..)| *number == to_revision)
    } else {
        all.len().checked_sub(2).and_then(|at| all.get(at))
    };
    let Some((number, cause, template)) = chosen else {
        if to_revision > 0 {
            bail!("unable to find specified revision {to_revision} in history");
        }
        bail!(
            "no rollout history found for {} {:?}",
            workload.resource.kind.to_lowercase(),
            workload.name
        );
    };
    let target_template = without_hash(template);
    if target_template == without_hash(&workload.object["spec"]["template"]) {
        return Ok((
            workload.object.clone(),
            format!("skipped rollback (current template already matches revision {number})"),
        ));
    }
    if dry_run == DryRun::Client {
        let mut object = workload.object.clone();
        object["spec"]["template"] = target_template;
        return Ok((object, "rolled back".to_owned()));
    }
    // Replace the whole template, so that fields added by newer revisions are removed.
    let mut operations = vec![json!({"op": "replace", "path": "/spec/template", "value": target_template})];
    if workload.object["metadata"]["annotations"].is_object() {
        let key = CHANGE_CAUSE_ANNOTATION.replace('/', "~1");
        let present = workload.object["metadata"]["annotations"][CHANGE_CAUSE_ANNOTATION].is_string();
        match cause {
            Some(cause) => {
                operations.push(json!({"op": "add", "path": format!("/metadata/annotations/{key}"), "value": cause}))
            }
            None if present => operations.push(json!({"op": "remove", "path": format!("/metadata/annotations/{key}")})),
            None => {}
        }
    }
    let query = mutate::query(dry_run, "kubectl-rollout", "");
    let object = mutate::patch(
        session,
        &workload.path(),
        &query,
        PatchKind::Json,
        &Value::Array(operations),
    )
    .await?;
    Ok((object, "rolled back".to_owned()))
}

fn without_hash(template: &Value) -> Value {
    let mut template = template.clone();
    if let Some(labels) = template.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
        labels.remove("pod-template-hash");
    }
    if let Some(map) = template.as_object_mut() {
        map.remove("$patch");
    }
    if let Some(metadata) = template.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|_, value| !value.is_null());
    }
    template
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deployment_rollout_progress_is_reported() {
        let deployment = |status: Value| json!({"metadata": {"name": "x", "generation": 2}, "spec": {"replicas": 3}, "status": status});
        let check = |status: Value, expected: &str, done: bool| {
            assert_eq!(
                progress("Deployment", &deployment(status)).expect("a status message"),
                (expected.to_owned(), done)
            );
        };
        check(
            json!({"observedGeneration": 1}),
            "Waiting for deployment spec update to be observed...",
            false,
        );
        check(
            json!({"observedGeneration": 2, "updatedReplicas": 1, "replicas": 3}),
            "Waiting for deployment \"x\" rollout to finish: 1 out of 3 new replicas have been updated...",
            false,
        );
        check(
            json!({"observedGeneration": 2, "updatedReplicas": 3, "replicas": 4}),
            "Waiting for deployment \"x\" rollout to finish: 1 old replicas are pending termination...",
            false,
        );
        check(
            json!({"observedGeneration": 2, "updatedReplicas": 3, "replicas": 3, "availableReplicas": 2}),
            "Waiting for deployment \"x\" rollout to finish: 2 of 3 updated replicas are available...",
            false,
        );
        check(
            json!({"observedGeneration": 2, "updatedReplicas": 3, "replicas": 3, "availableReplicas": 3}),
            "deployment \"x\" successfully rolled out",
            true,
        );
        let late = deployment(
            json!({"observedGeneration": 2, "conditions": [{"type": "Progressing", "reason": "ProgressDeadlineExceeded"}]}),
        );
        assert_eq!(
            progress("Deployment", &late).expect_err("late").to_string(),
            "deployment \"x\" exceeded its progress deadline"
        );
        assert!(progress("Pod", &json!({})).is_err());
    }

    #[test]
    fn a_template_is_compared_without_its_hash() {
        let template = json!({"metadata": {"labels": {"a": "b", "pod-template-hash": "1"}, "creationTimestamp": null}, "spec": {}});
        assert_eq!(
            without_hash(&template),
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {}})
        );
    }
}
