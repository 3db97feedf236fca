//! `replace` and `edit`: update whole objects from files or in an editor.

use std::process::Command;

use anyhow::{Context as _, bail};
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_client::{PatchKind, Request};
use trierarch_console::output::{line, note};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::{self, FileArgs};
use trierarch_session::path_segment::subresource_suffix;

use crate::deletion::{Deletion, parse_cascade};
use crate::errors::{self, with_source};
use crate::mutate::{self, DryRun, DryRunArgs, Report, ValidateArgs};
use crate::print::printer::{list_of, without_managed_fields};
use crate::print::{OutputArgs, yaml};
use crate::recreate::Recreation;
use crate::select::{self, FetchedObject, ListFilter, Selector, Targets};
use crate::{last_applied, three_way};

/// Arguments of `replace`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl replace -f pod.yaml
  kubectl get pod a -o yaml | sed s/shop:1/shop:2/ | kubectl replace -f -
  kubectl replace --force -f pod.yaml       delete and recreate the object")]
pub struct ReplaceArgs {
    #[command(flatten)]
    pub files: FileArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub dry_run: DryRunArgs,
    #[command(flatten)]
    pub validate: ValidateArgs,
    /// Delete and recreate the objects
    #[arg(long, bool_flag(false))]
    pub force: bool,
    /// With --force, seconds that each object gets to terminate gracefully; a negative value uses the object's own
    /// grace period
    #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
    pub grace_period: i64,
    /// Save the configuration in the last-applied annotation, as apply does
    #[arg(long, bool_flag(false))]
    pub save_config: bool,
    /// Subresource to replace, such as status
    #[arg(long)]
    pub subresource: Option<String>,
    /// Name of the field manager that owns the changed fields
    #[arg(long, default_value = "kubectl-replace")]
    pub field_manager: String,
    /// Send the file unchanged in a PUT request to this raw API path
    #[arg(long, value_name = "PATH")]
    #[arg(conflicts_with_all = ["output", "template", "force", "save_config", "subresource", "field_manager"])]
    pub raw: Option<String>,
    /// With --force, the deletion policy for dependent objects: background, foreground or orphan
    #[arg(long, default_value = "background")]
    pub cascade: String,
}

/// Replaces objects.
///
/// # Errors
/// Returns the errors for all objects, worded as in kubectl. One failure does not stop the remaining objects.
pub async fn replace(session: &Session, args: ReplaceArgs) -> anyhow::Result<()> {
    let dry_run = args.dry_run.parse()?;
    check_force(args.force, dry_run)?;
    let report = Report::new(&args.output, dry_run)?;
    if args.files.is_empty() {
        bail!("must specify --filename to replace");
    }
    if args.grace_period >= 0 && !args.force {
        bail!("--grace-period must have --force specified");
    }
    let suffix = subresource_suffix(args.subresource.as_deref())?;
    if args.force && !suffix.is_empty() {
        bail!("--subresource cannot be used with --force, which deletes the whole object");
    }
    let deletion = Deletion {
        policy: parse_cascade(&args.cascade)?,
        grace_period_seconds: args.grace_period,
        ..Deletion::default()
    };
    let query = mutate::query(dry_run, &args.field_manager, args.validate.parse()?);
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

    let mut targets = select::manifests(session, &args.files).await?;
    for target in &mut targets {
        if args.save_config || target.object["metadata"]["annotations"][last_applied::ANNOTATION].is_string() {
            target.object = last_applied::with_annotation(&target.object);
        }
    }
    if args.force && dry_run == DryRun::No {
        Box::pin(check_replacements(session, &args, &targets)).await?;
    }

    let mut failures = Vec::new();
    for target in &targets {
        let outcome = if dry_run == DryRun::Client {
            Ok(target.object.clone())
        } else if args.force {
            Box::pin(force_replace(session, &args, target, deletion, &query)).await
        } else {
            let path = format!("{}{suffix}{query}", target.path());
            session
                .json(Request::json(http::Method::PUT, path, &target.object))
                .await
        };
        match outcome {
            Ok(stored) => report.show(&stored, "replaced")?,
            Err(error) => failures.push(with_source(error, "replacing", target.source.as_deref())),
        }
    }
    errors::aggregate(failures)
}

impl ReplaceArgs {
    fn recreation<'a>(&'a self, target: &'a FetchedObject, live: &'a Value) -> anyhow::Result<Recreation<'a>> {
        Ok(Recreation {
            target,
            live,
            new: &target.object,
            field_manager: &self.field_manager,
            validation: self.validate.parse()?,
        })
    }
}

/// Looks for invalid objects before the first deletion, because that of a namespace or an owner also deletes later
/// objects. Other refusals may end when the earlier objects exist.
async fn check_replacements(session: &Session, args: &ReplaceArgs, targets: &[FetchedObject]) -> anyhow::Result<()> {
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
    args: &ReplaceArgs,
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

    let stored = args.recreation(target, &live)?.run(session, deletion).await?;
    line(format!("{} {:?} deleted", target.resource.kind_name(), target.name))?;
    Ok(stored)
}

/// Arguments of `edit`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl edit deploy/web                    uses $KUBE_EDITOR, $EDITOR or vi
  KUBE_EDITOR=nano kubectl edit cm conf
  kubectl edit svc/web -o json")]
pub struct EditArgs {
    /// Object to edit: TYPE NAME or TYPE/NAME
    #[arg(value_name = "WHAT")]
    pub what: Vec<String>,
    #[command(flatten)]
    pub files: FileArgs,
    /// Format to edit in: yaml or json
    #[arg(short, long, default_value = "yaml")]
    pub output: String,
    /// Label selector to filter on, such as app=shop
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    /// Print the patch that is sent to the server
    #[arg(long, bool_flag(false))]
    pub output_patch: bool,
    /// Subresource to edit, such as status
    #[arg(long)]
    pub subresource: Option<String>,
    /// Name of the field manager that owns the changed fields
    #[arg(long, default_value = "kubectl-edit")]
    pub field_manager: String,
    #[command(flatten)]
    pub validate: ValidateArgs,
}

const HEADER: &str = "# Please edit the object below. Lines beginning with a '#' will be ignored,\n\
# and an empty file will abort the edit. If an error occurs while saving this file will be\n\
# reopened with the relevant failures.\n#\n";

/// Opens objects in an editor and sends the changes to the server.
///
/// # Errors
/// Returns an error if the objects cannot be read, the editor fails, or the user leaves a rejected edit unchanged.
pub async fn edit(session: &Session, args: EditArgs) -> anyhow::Result<()> {
    let filter = ListFilter {
        labels: args.selector.as_deref().and_then(Selector::labels),
        ..ListFilter::default()
    };
    args.validate.parse()?;
    let suffix = subresource_suffix(args.subresource.as_deref())?;
    let (mut found, failures) = Targets::new(&args.what, &args.files, &filter).find(session).await?;
    errors::aggregate(failures)?;
    if found.is_empty() {
        bail!("edit cancelled, no objects found");
    }
    // The edited objects are identified only by kind and name, so they must be in one namespace.
    for namespace in found.iter().filter_map(|target| target.namespace.as_deref()) {
        manifest::require_namespace(namespace, &session.namespace)?;
    }
    if !suffix.is_empty() {
        for target in &mut found {
            target.object = session.get(&(target.path() + &suffix)).await?;
        }
    }
    let as_json = match args.output.as_str() {
        "yaml" => false,
        "json" => true,
        other => bail!("the edit mode doesn't support output format {other:?}: use yaml or json"),
    };
    let originals: Vec<Value> = found.iter().map(|one| without_managed_fields(&one.object)).collect();
    let before = if let [only] = originals.as_slice() {
        only.clone()
    } else {
        list_of(originals.clone())
    };
    let body = if as_json {
        trierarch_console::json::pretty(&before)
    } else {
        yaml::text(&before)
    };
    // The object may be a Secret, so only the current user may read the file.
    let suffix = format!(".{}", args.output);
    let file = tempfile::Builder::new()
        .prefix("kubectl-edit-")
        .suffix(&suffix)
        .tempfile()
        .context("cannot create a temporary file")?;
    let path = file.into_temp_path().keep()?;
    let report_saved_copy = || note(format!("A copy of your changes has been stored to {path:?}"));
    let mut last_error = String::new();
    let mut text = body.clone();
    loop {
        let comments: String = last_error.lines().map(|line| format!("# {line}\n")).collect();
        std::fs::write(&path, format!("{HEADER}{comments}{text}"))
            .with_context(|| format!("cannot write {}", path.display()))?;
        let edited = open_editor(&path)
            .and_then(|()| Ok(trierarch_console::text_file::read(&path)?))
            .inspect_err(|_| report_saved_copy())?;
        let edited: String = edited
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(|line| format!("{line}\n"))
            .collect();
        if edited == text && !last_error.is_empty() {
            report_saved_copy();
            bail!("Edit cancelled, no valid changes were saved.");
        }
        if edited.trim().is_empty() || edited == body {
            std::fs::remove_file(&path)?;
            note("Edit cancelled, no changes made.");
            return Ok(());
        }
        match save(session, &args, &found, &originals, &edited).await {
            Ok(()) => {
                std::fs::remove_file(&path)?;
                return Ok(());
            }
            Err(error) => {
                last_error = errors::explain(&error).0;
                note(&last_error);
                text = edited;
            }
        }
    }
}

fn open_editor(path: &std::path::Path) -> anyhow::Result<()> {
    let editor = ["KUBE_EDITOR", "EDITOR"]
        .iter()
        .find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
        .unwrap_or_else(|| "vi".to_owned());
    // Use a shell because the variable may contain flags, as in "code --wait".
    let status = Command::new("sh")
        .arg("-c")
        .arg(format!("{editor} \"$0\""))
        .arg(path)
        .status()
        .with_context(|| format!("there was a problem with the editor {editor:?}"))?;
    if !status.success() {
        bail!("there was a problem with the editor {editor:?}");
    }
    Ok(())
}

async fn save(
    session: &Session,
    args: &EditArgs,
    found: &[FetchedObject],
    originals: &[Value],
    edited: &str,
) -> anyhow::Result<()> {
    let mut loaded = Vec::new();
    manifest::decode(edited, "the edited file", &mut loaded)?;
    let query = mutate::query(DryRun::No, &args.field_manager, args.validate.parse()?);
    for edited_manifest in &loaded {
        let is_same_object = |object: &Value| {
            ["apiVersion", "kind"]
                .iter()
                .all(|field| object[field] == edited_manifest.object[field])
                && object["metadata"]["name"] == edited_manifest.object["metadata"]["name"]
        };
        let Some((target, before)) = found.iter().zip(originals).find(|(_, before)| is_same_object(before)) else {
            bail!("At least one of apiVersion, kind and name was changed");
        };
        let schema = three_way::schema_of(&target.resource.group, &target.resource.version, &target.resource.kind);
        let kind = if schema.is_some() {
            PatchKind::Strategic
        } else {
            PatchKind::Merge
        };
        let patch = three_way::patch(schema.as_deref(), before, &edited_manifest.object, before);
        if patch.as_object().is_some_and(serde_json::Map::is_empty) {
            line(format!("{} skipped", target.title()))?;
            continue;
        }
        if args.output_patch {
            line(format!("Patch: {patch}"))?;
        }
        let subresource_suffix = subresource_suffix(args.subresource.as_deref())?;
        mutate::patch(
            session,
            &format!("{}{subresource_suffix}", target.path()),
            &query,
            kind,
            &patch,
        )
        .await?;
        line(format!("{} edited", target.title()))?;
    }
    Ok(())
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
