//! `rollout`: shows the status and history of a workload's rollout, and undoes, restarts, pauses or resumes it.

mod revisions;
mod status;

use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use serde_json::{Value, json};
use trierarch_client::PatchKind;
use trierarch_console::output::note;
use trierarch_console::{clock, duration};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use crate::errors;
use crate::mutate::{self, DryRun, DryRunArgs, ManagerArgs, Report};
use crate::print::OutputArgs;
use crate::select::{DEFAULT_PAGE_SIZE, FetchedObject, ListFilter, Selector, Targets};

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

/// Arguments of the subcommands that send one patch.
#[derive(clap::Args, Debug)]
struct PatchArgs {
    #[command(flatten)]
    which: WorkloadArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    manager: ManagerArgs,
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
        #[command(flatten)]
        output: OutputArgs,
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
    Restart(PatchArgs),
    /// Pause a Deployment, so that changes are not rolled out
    Pause(PatchArgs),
    /// Resume a paused Deployment
    Resume(PatchArgs),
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
/// Returns errors worded as in kubectl. One failure does not stop the remaining objects.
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
            for_each_workload(session, &which, |workload| async move {
                status::status(session, &workload, watch, timeout, revision).await
            })
            .await
        }
        Action::History {
            which,
            revision,
            ref output,
        } => {
            let report = &Report::new(output, DryRun::No)?;
            for_each_workload(session, &which, |workload| async move {
                revisions::history(session, &workload, revision, output, report).await
            })
            .await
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
            let report = &Report::new(&output, dry_run)?;
            for_each_workload(session, &which, |workload| async move {
                let (object, outcome) = revisions::undo(session, &workload, to_revision, dry_run).await?;
                report.show(&object, &outcome)
            })
            .await
        }
        Action::Restart(args) => {
            let now = clock::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
            patch_each(session, &args, "restarted", &|workload| restart_patch(workload, &now)).await
        }
        Action::Pause(args) => patch_each(session, &args, "paused", &|workload| pause_patch(workload, true)).await,
        Action::Resume(args) => patch_each(session, &args, "resumed", &|workload| pause_patch(workload, false)).await,
    }
}

async fn for_each_workload<F>(
    session: &Session,
    which: &WorkloadArgs,
    act: impl Fn(FetchedObject) -> F,
) -> anyhow::Result<()>
where
    F: Future<Output = anyhow::Result<()>>,
{
    let (found, mut failures) = find_workloads(session, which).await?;
    if found.is_empty() && failures.is_empty() {
        note(format!("No resources found in {} namespace.", session.namespace));
    }

    for workload in found {
        failures.extend(Box::pin(act(workload)).await.err());
    }
    errors::aggregate(failures)
}

async fn patch_each(
    session: &Session,
    args: &PatchArgs,
    operation: &str,
    patch_for: &dyn Fn(&FetchedObject) -> anyhow::Result<Value>,
) -> anyhow::Result<()> {
    let report = &Report::new(&args.output, DryRun::No)?;
    let query = &mutate::query(DryRun::No, args.manager.or("kubectl-rollout"), "");

    for_each_workload(session, &args.which, |workload| async move {
        let patch = patch_for(&workload)
            .map_err(|error| anyhow!("{} {:?} {error}", workload.resource.group_resource(), workload.name))?;
        let object = mutate::patch(session, &workload.path(), query, PatchKind::Strategic, &patch).await?;
        report.show(&object, operation)
    })
    .await
}

fn restart_patch(workload: &FetchedObject, now: &str) -> anyhow::Result<Value> {
    ensure!(
        ["deployments", "daemonsets", "statefulsets"].contains(&workload.resource.plural.as_str()),
        "restarting is not supported"
    );
    if workload.object["spec"]["paused"] == true {
        bail!("can't restart paused deployment (run rollout resume first)");
    }
    Ok(json!({"spec": {"template": {"metadata": {"annotations": {"kubectl.kubernetes.io/restartedAt": now}}}}}))
}

fn pause_patch(workload: &FetchedObject, paused: bool) -> anyhow::Result<Value> {
    if workload.resource.plural != "deployments" {
        bail!("{} is not supported", if paused { "pausing" } else { "resuming" });
    }
    if (workload.object["spec"]["paused"] == true) == paused {
        bail!("is {}", if paused { "already paused" } else { "not paused" });
    }
    Ok(json!({"spec": {"paused": paused.then_some(true)}}))
}
