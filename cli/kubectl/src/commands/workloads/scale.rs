//! `scale`: sets the number of replicas of a workload.

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_api::Reason;
use trierarch_api::json::{at, number};
use trierarch_client::PatchKind;
use trierarch_console::duration;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use crate::mutate::{self, DryRun, DryRunArgs, RecordArgs, Report};
use crate::print::OutputArgs;
use crate::select::{DEFAULT_PAGE_SIZE, FetchedObject, ListFilter, Selector, Targets};
use crate::{errors, waiting};

/// How often the preconditions are checked again when the object changes between the check and the write.
const CONFLICT_RETRIES: usize = 20;

/// Arguments of `scale`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl scale deploy/web --replicas=5
  kubectl scale rc/store deploy/web --replicas=0
  kubectl scale deploy/web --current-replicas=2 --replicas=3    only if it currently has two replicas
  kubectl scale deploy/web --replicas=5 --timeout=1m            and wait until there are five")]
pub struct Args {
    /// Objects to scale: TYPE NAME... or TYPE/NAME...
    #[arg(value_name = "WHAT")]
    pub what: Vec<String>,
    #[command(flatten)]
    pub files: FileArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub dry_run: DryRunArgs,
    #[command(flatten)]
    pub record: RecordArgs,
    /// Desired number of replicas
    #[arg(long, allow_negative_numbers = true)]
    pub replicas: Option<i64>,
    /// Scale only if the object currently has this number of replicas; -1 disables the check
    #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
    pub current_replicas: i64,
    /// Scale only if the object still has this resource version
    #[arg(long, default_value = "")]
    pub resource_version: String,
    /// Label selector to filter on, such as app=shop
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    /// Select all objects of the given type
    #[arg(long, bool_flag(false))]
    pub all: bool,
    /// Maximum time to wait for the new replica count, such as 30s or 5m; 0s means do not wait
    #[arg(long, default_value = "0s")]
    pub timeout: String,
}

/// Runs `kubectl scale`.
///
/// # Errors
/// Returns errors worded as in kubectl. As there, the command ends at the first object that cannot be scaled.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let Some(replicas) = args.replicas else {
        bail!("required flag(s) \"replicas\" not set")
    };
    if replicas < 0 {
        bail!("The --replicas=COUNT flag is required, and COUNT must be greater than or equal to 0");
    }
    if args.current_replicas < -1 {
        bail!("The --current-replicas must specify an integer of -1 or greater");
    }
    let dry_run = args.dry_run.parse()?;
    let report = Report::new(&args.output, dry_run)?;
    let filter = ListFilter {
        labels: args.selector.as_deref().and_then(Selector::labels),
        all: args.all,
        chunk: DEFAULT_PAGE_SIZE,
        ..ListFilter::default()
    };
    let (found, mut failures) = Targets::new(&args.what, &args.files, &filter)
        .by_file_labels()
        .find(session)
        .await?;
    if found.is_empty() && failures.is_empty() {
        bail!("no objects passed to scale");
    }
    if !args.resource_version.is_empty() && found.len() > 1 {
        bail!("cannot use --resource-version with multiple resources");
    }
    let timeout = duration::parse(&args.timeout)?;
    for target in found {
        let outcome = async {
            if !target.resource.subresources.iter().any(|sub| sub == "scale") {
                return Err(errors::Plain(
                    "Error from server (NotFound): the server could not find the requested resource".to_owned(),
                )
                .into());
            }
            set_replicas(session, &args, &target, replicas, dry_run).await?;
            if !timeout.is_zero() && dry_run == DryRun::No {
                waiting::until(session, &target, timeout, |latest| {
                    let ready = latest
                        .is_some_and(|object: &Value| object["status"]["replicas"].as_i64().unwrap_or(0) == replicas);
                    Ok(if ready {
                        waiting::CheckOutcome::Done
                    } else {
                        waiting::CheckOutcome::Wait
                    })
                })
                .await?;
            }

            let mut object = target.object.clone();
            if dry_run == DryRun::No {
                if report.shows_objects() {
                    object = session.get(&target.path()).await?;
                }
                return args.record.record(session, &target.path(), "", object).await;
            }

            // A custom resource may keep its replicas in any field.
            if matches!(target.resource.group.as_str(), "" | "apps") {
                object["spec"]["replicas"] = json!(replicas);
            }
            args.record.stamp(&mut object);
            anyhow::Ok(object)
        }
        .await;
        match outcome {
            Ok(object) => report.show(&object, "scaled")?,
            Err(error) => {
                failures.push(error);
                break;
            }
        }
    }
    errors::aggregate(failures)
}

/// Writes the number of replicas to the scale subresource, if the preconditions hold.
async fn set_replicas(
    session: &Session,
    args: &Args,
    target: &FetchedObject,
    replicas: i64,
    dry_run: DryRun,
) -> anyhow::Result<()> {
    let path = format!("{}/scale", target.path());
    let query = mutate::query(dry_run, "", "");
    let mut patch = json!({"spec": {"replicas": replicas}});
    let mut retries = 0;
    loop {
        if args.current_replicas >= 0 || !args.resource_version.is_empty() {
            let scale = session.get(&path).await?;
            check_preconditions(args, &scale)?;
            patch["metadata"] = json!({"resourceVersion": scale["metadata"]["resourceVersion"]});
        }
        if dry_run == DryRun::Client {
            return Ok(());
        }

        match mutate::patch(session, &path, &query, PatchKind::Merge, &patch).await {
            Err(error) if retries < CONFLICT_RETRIES && errors::has_reason(&error, Reason::Conflict) => retries += 1,
            outcome => return outcome.map(drop),
        }
    }
}

fn check_preconditions(args: &Args, scale: &Value) -> anyhow::Result<()> {
    let current = number(&scale["spec"], "replicas");
    if args.current_replicas >= 0 && current != args.current_replicas {
        bail!("Expected replicas to be {}, was {current}", args.current_replicas);
    }

    let version = at(scale, "/metadata/resourceVersion");
    if !args.resource_version.is_empty() && args.resource_version != version {
        bail!(
            "Expected resource version to be {}, was {version}",
            args.resource_version
        );
    }
    Ok(())
}
