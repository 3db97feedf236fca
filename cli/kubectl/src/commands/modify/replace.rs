//! `replace`: updates whole objects from files.

use anyhow::bail;
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_api::json::at;
use trierarch_client::Request;
use trierarch_console::duration;
use trierarch_console::output::emit;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;
use trierarch_session::path_segment::subresource_suffix;

use super::delete::deletion_message;
use crate::deletion::{DeleteArgs, Deletion};
use crate::errors::{self, with_source};
use crate::last_applied;
use crate::mutate::{self, DryRun, DryRunArgs, ManagerArgs, Report, ValidateArgs};
use crate::print::OutputArgs;
use crate::recreate::Recreation;
use crate::select::{self, FetchedObject};

const MANAGER: &str = "kubectl-replace";
/// The number of attempts to overwrite an object that other clients are changing.
const PUT_ATTEMPTS: u32 = 5;

/// Arguments of `replace`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl replace -f pod.yaml
  kubectl get pod a -o yaml | sed s/shop:1/shop:2/ | kubectl replace -f -
  kubectl replace --force -f pod.yaml       delete and recreate the object")]
#[command(
    mut_arg("cascade", |flag| flag.require_equals(false)),
    mut_arg("force", |flag| flag.help("Delete and recreate the objects")),
    mut_arg("wait", |flag| flag.help("Has no effect: --force always waits for the deletion")),
)]
pub struct Args {
    #[command(flatten)]
    pub files: FileArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub dry_run: DryRunArgs,
    #[command(flatten)]
    pub validate: ValidateArgs,
    #[command(flatten)]
    pub delete: DeleteArgs,
    /// Save the configuration in the last-applied annotation, as apply does
    #[arg(long, bool_flag(false))]
    pub save_config: bool,
    /// Subresource to replace, such as status
    #[arg(long)]
    pub subresource: Option<String>,
    #[command(flatten)]
    pub manager: ManagerArgs,
    /// Send the file unchanged in a PUT request to this raw API path
    #[arg(long, value_name = "PATH")]
    #[arg(conflicts_with_all = ["output", "template", "force", "save_config", "subresource", "field_manager"])]
    pub raw: Option<String>,
}

/// Replaces objects.
///
/// # Errors
/// Returns the errors for all objects, worded as in kubectl. One failure does not stop the remaining objects.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let dry_run = args.dry_run.parse()?;
    check_force(args.delete.force, dry_run)?;
    let report = Report::new(&args.output, dry_run)?;
    if args.files.is_empty() {
        bail!("must specify --filename to replace");
    }
    if args.delete.grace_period >= 0 && !args.delete.force {
        bail!("--grace-period must have --force specified");
    }
    let suffix = subresource_suffix(args.subresource.as_deref())?;
    if args.delete.force && !suffix.is_empty() {
        bail!("--subresource cannot be used with --force, which deletes the whole object");
    }
    if !duration::parse(&args.delete.timeout)?.is_zero() && !args.delete.force {
        bail!("--timeout must have --force specified");
    }

    let mut deletion = args.delete.deletion(dry_run)?;
    if deletion.grace_period_seconds == 0 {
        // The old pod must have stopped before one with the same name starts.
        deletion.grace_period_seconds = 1;
    }
    let query = mutate::query(dry_run, args.manager.or(MANAGER), args.validate.parse()?);
    if let Some(path) = &args.raw {
        return crate::raw::send(
            session,
            http::Method::PUT,
            &args.validate.add_to(path)?,
            &args.files,
            dry_run,
        )
        .await;
    }

    let (mut targets, mut failures) = select::manifests_each(session, &args.files).await?;
    for target in &mut targets {
        if args.save_config || target.object["metadata"]["annotations"][last_applied::ANNOTATION].is_string() {
            target.object = last_applied::with_annotation(&target.object);
        }
    }
    if args.delete.force && dry_run == DryRun::No {
        errors::aggregate(std::mem::take(&mut failures))?;
        Box::pin(check_replacements(session, &args, &targets)).await?;
    }

    for target in &targets {
        let outcome = if dry_run == DryRun::Client {
            Ok(target.object.clone())
        } else if args.delete.force {
            Box::pin(force_replace(session, &args, target, deletion, &query)).await
        } else {
            Box::pin(put(session, &(target.path() + &suffix), &query, &target.object)).await
        };
        match outcome {
            Ok(stored) => report.show(&stored, "replaced")?,
            Err(error) => failures.push(with_source(error, "replacing", target.source.as_deref())),
        }
    }
    errors::aggregate(failures)
}

impl Args {
    fn recreation<'a>(&'a self, target: &'a FetchedObject, live: &'a Value) -> anyhow::Result<Recreation<'a>> {
        Ok(Recreation {
            target,
            live,
            new: &target.object,
            field_manager: self.manager.or(MANAGER),
            validation: self.validate.parse()?,
        })
    }
}

/// Looks for invalid objects before the first deletion, because that of a namespace or an owner also deletes later
/// objects. Other refusals may end when the earlier objects exist.
async fn check_replacements(session: &Session, args: &Args, targets: &[FetchedObject]) -> anyhow::Result<()> {
    if targets.is_empty() {
        bail!("no objects passed to replace");
    }

    for target in &targets[1..] {
        let live = match session.get(&target.path()).await {
            Err(error) if errors::has_reason(&error, Reason::NotFound) => continue,
            live => live?,
        };
        let recreation = args.recreation(target, &live)?;
        if let Err(error) = recreation.check(session).await
            && (errors::has_reason(&error, Reason::Invalid) || errors::has_reason(&error, Reason::BadRequest))
        {
            recreation.report_kept();
            return Err(with_source(error, "replacing", target.source.as_deref()));
        }
    }
    Ok(())
}

async fn force_replace(
    session: &Session,
    args: &Args,
    target: &FetchedObject,
    deletion: Deletion<'_>,
    query: &str,
) -> anyhow::Result<Value> {
    let live = match session.get(&target.path()).await {
        Err(error) if errors::has_reason(&error, Reason::NotFound) => {
            return mutate::create(session, &target.collection_path(), query, &target.object).await;
        }
        live => live?,
    };

    let stored = args
        .recreation(target, &live)?
        .run(session, deletion, args.delete.timeout()?)
        .await?;
    emit(&deletion_message(args.output.output.as_deref(), deletion, target))?;
    Ok(stored)
}

/// Sends the object. Without a resource version it overwrites the current one, which custom resources require to be
/// named.
async fn put(session: &Session, path: &str, query: &str, object: &Value) -> anyhow::Result<Value> {
    let overwrites = at(object, "/metadata/resourceVersion").is_empty();
    let mut object = object.clone();
    let mut attempt = 1;
    loop {
        // The user may be allowed to update the object but not to read it.
        if overwrites && let Ok(live) = session.get(path).await {
            object["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
        }

        let request = Request::json(http::Method::PUT, format!("{path}{query}"), &object);
        match session.json(request).await {
            Err(error) if overwrites && attempt < PUT_ATTEMPTS && errors::has_reason(&error, Reason::Conflict) => {
                attempt += 1
            }
            outcome => return outcome,
        }
    }
}

/// Refuses a forced replacement as a server-side dry run, because its first step is a real deletion.
fn check_force(force: bool, dry_run: DryRun) -> anyhow::Result<()> {
    if force && dry_run == DryRun::Server {
        bail!("--dry-run can not be used when --force is set");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dry_run_never_reaches_the_deletion_of_a_forced_replace() {
        assert!(check_force(true, DryRun::Server).is_err());
        assert!(check_force(true, DryRun::Client).is_ok() && check_force(false, DryRun::Server).is_ok());
    }
}
