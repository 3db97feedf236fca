//! `diff`: shows the changes that `apply` would make.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use futures::{StreamExt as _, stream};
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_console::exit::Exit;
use trierarch_console::output::note;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use super::apply::prune::{Kept, PruneArgs, collections};
use super::apply::server_side::{ModeArgs, ServerSide};
use super::apply::warn_if_deleting;
use crate::errors::{self, with_source};
use crate::mutate::{self, DryRun};
use crate::print::printer::without_managed_fields;
use crate::print::yaml;
use crate::select::{FetchedObject, Selector};
use crate::{last_applied, three_way};

/// The number of attempts to preview an object that other clients are changing.
const ATTEMPTS: u32 = 4;
/// The directories for the objects before and after the change.
const SIDES: [&str; 2] = ["LIVE", "MERGED"];

/// Arguments of `diff`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl diff -f app.yaml              exits with code 1 if there are differences
  KUBECTL_EXTERNAL_DIFF='diff -u --color' kubectl diff -f app/ -R")]
#[command(mut_arg("prune", |flag| flag.help("Include the objects that apply --prune would delete")))]
pub struct Args {
    #[command(flatten)]
    pub files: FileArgs,
    #[command(flatten)]
    pub mode: ModeArgs,
    #[command(flatten)]
    pub pruning: PruneArgs,
    /// Label selector: compare only the objects that match it
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    /// Number of objects to request at the same time
    #[arg(long, default_value_t = 1)]
    pub concurrency: usize,
    /// Show the values of Secrets instead of asterisks
    #[arg(long, bool_flag(false))]
    pub show_secrets: bool,
    /// Include managedFields in the diff
    #[arg(long, bool_flag(false))]
    pub show_managed_fields: bool,
}

/// Runs `kubectl diff`.
///
/// # Errors
/// Returns [`Exit`] with code 1 if there are differences. The program exits with code 2 on any other error.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    if run_diff(session, &args).await? {
        return Err(Exit(1).into());
    }
    Ok(())
}

async fn run_diff(session: &Session, args: &Args) -> anyhow::Result<bool> {
    if args.files.is_empty() {
        anyhow::bail!("must specify one of -f and -k");
    }
    args.mode.check()?;

    // The directory has a random name, so another user cannot create it first. It is meant for the current user only.
    let root = tempfile::Builder::new()
        .prefix("kubectl-diff-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
        .context("cannot create a temporary directory")?;
    for side in SIDES {
        let folder = root.path().join(side);
        std::fs::create_dir(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    }

    let outcome = Box::pin(write_all(session, args, root.path()))
        .await
        .and_then(|()| compare(root.path()));
    root.close().context("cannot remove a temporary directory")?;
    outcome
}

async fn write_all(session: &Session, args: &Args, root: &Path) -> anyhow::Result<()> {
    let labels = args.selector.as_deref().and_then(Selector::labels);
    let (loaded, failures) = args.pruning.load(session, &args.files, labels.as_ref()).await?;
    errors::aggregate(failures)?;
    let discovery = session.discovery().await?;
    let prunable = args.pruning.resources(&discovery)?;

    let mut previews = Vec::new();
    for manifest in loaded {
        previews.push(preview(
            session,
            &args.mode,
            FetchedObject::from_manifest(&discovery, session, manifest)?,
        ));
    }

    let mut previews = stream::iter(previews).buffered(args.concurrency.max(1));
    let mut kept = Kept::default();
    while let Some(outcome) = previews.next().await {
        let (target, before, after) = outcome?;
        warn_if_deleting(&before);
        kept.add(&target, &before);
        write(args, root, &target, before, after)?;
    }

    for collection in collections(&prunable, &kept.pruned_namespaces(session)) {
        match kept.applied_others(session, collection, labels.as_ref()).await {
            Ok(obsolete) => {
                for target in obsolete {
                    write(args, root, &target, target.object.clone(), Value::Null)?;
                }
            }
            Err(error) => {
                note(format!("Warning: pruning would fail: {}", errors::message(&error)));
                break;
            }
        }
    }
    Ok(())
}

/// Writes both states of an object. A state in which the object does not exist is null, and gets an empty file.
fn write(args: &Args, root: &Path, target: &FetchedObject, mut before: Value, mut after: Value) -> anyhow::Result<()> {
    if !args.show_secrets {
        mask_secret(&mut before, &mut after);
    }

    let namespace = target.namespace.as_deref().unwrap_or_default();
    let resource = &target.resource;
    let name = format!(
        "{}.{}.{namespace}.{}",
        resource.api_version(),
        resource.kind,
        target.name
    )
    .replace('/', ".");
    for (side, object) in SIDES.into_iter().zip([before, after]) {
        let text = match object {
            Value::Null => String::new(),
            _ if args.show_managed_fields => yaml::text(&object),
            _ => yaml::text(&without_managed_fields(&object)),
        };
        std::fs::write(root.join(side).join(&name), text)?;
    }
    Ok(())
}

/// Returns the target with its live state, which is null for a new object, and with its state after `apply`.
async fn preview(
    session: &Session,
    mode: &ModeArgs,
    target: FetchedObject,
) -> anyhow::Result<(FetchedObject, Value, Value)> {
    let mut attempt = 1;
    loop {
        let before = match Box::pin(session.get(&target.path())).await {
            Err(error) if errors::has_reason(&error, Reason::NotFound) => Value::Null,
            outcome => outcome?,
        };
        let after = Box::pin(dry_run_apply(session, mode, &target, &before))
            .await
            .map_err(|error| with_source(error, "applying", target.source.as_deref()))?;

        // Another client's change between the two requests would show as a difference.
        let is_current = before["metadata"]["resourceVersion"] == after["metadata"]["resourceVersion"];
        if before.is_null() || is_current || attempt == ATTEMPTS {
            return Ok((target, before, after));
        }
        attempt += 1;
    }
}

/// Returns the object as it would be after `apply`, using a server-side dry run.
async fn dry_run_apply(
    session: &Session,
    mode: &ModeArgs,
    target: &FetchedObject,
    live: &Value,
) -> anyhow::Result<Value> {
    if mode.server_side {
        let method = ServerSide {
            dry_run: DryRun::Server,
            manager: mode.manager(),
            validation: "Warn",
            force: mode.force_conflicts,
            suffix: String::new(),
        };
        return method.send(session, target).await;
    }

    let query = mutate::query(DryRun::Server, mode.manager(), "Warn");
    if live.is_null() {
        return mutate::create(session, &target.collection_path(), &query, &target.object).await;
    }

    // If the object was never applied, do not show the last-applied annotation as a difference.
    let annotated = last_applied::text(live).map(|_| last_applied::with_annotation(&target.object));
    let modified = annotated.as_ref().unwrap_or(&target.object);
    let (kind, patch) = three_way::for_resource(&target.resource, &last_applied::read(live), modified, live);
    mutate::patch(session, &target.path(), &query, kind, &without_annotation(patch)).await
}

/// Removes the last-applied annotation from a patch, because it is not a change that the user made.
fn without_annotation(mut patch: Value) -> Value {
    if let Some(annotations) = patch
        .pointer_mut("/metadata/annotations")
        .and_then(Value::as_object_mut)
    {
        annotations.remove(last_applied::ANNOTATION);
    }
    patch
}

fn compare(root: &Path) -> anyhow::Result<bool> {
    let program = std::env::var("KUBECTL_EXTERNAL_DIFF")
        .ok()
        .filter(|text| !text.is_empty())
        .unwrap_or_else(|| "diff".to_owned());
    let mut words = program.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or("diff"));
    command.args(words);
    if program == "diff" {
        command.args(["-u", "-N"]);
    }
    let status = command
        .args(SIDES.map(|side| root.join(side)))
        .status()
        .with_context(|| format!("failed to run {program:?}"))?;
    match status.code() {
        Some(0) => Ok(false),
        Some(1) => Ok(true),
        _ => anyhow::bail!("{program:?} failed with {status}"),
    }
}

/// Hides the values of a Secret. As in kubectl, a value that changes is marked on both sides, so that it shows in the
/// diff.
fn mask_secret(before: &mut Value, after: &mut Value) {
    if before["kind"] != "Secret" && after["kind"] != "Secret" {
        return;
    }

    let old = before["data"].clone();
    let new = after["data"].clone();
    for (object, other, changed) in [(before, &new, "*** (before)"), (after, &old, "*** (after)")] {
        // The annotation repeats the values.
        if last_applied::text(object).is_some() {
            object["metadata"]["annotations"][last_applied::ANNOTATION] = Value::from("***");
        }
        for (key, value) in object
            .get_mut("data")
            .and_then(Value::as_object_mut)
            .into_iter()
            .flatten()
        {
            let is_changed = other.get(key).is_some_and(|other| other != value);
            *value = Value::from(if is_changed { changed } else { "***" });
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_patch_that_changes_nothing_stays_empty() {
        assert_eq!(without_annotation(json!({})), json!({}));
        assert_eq!(
            without_annotation(json!({"metadata": {"annotations": {last_applied::ANNOTATION: "x", "a": "b"}}})),
            json!({"metadata": {"annotations": {"a": "b"}}})
        );
        let mut empty = json!({"kind": "Secret"});
        mask_secret(&mut Value::Null, &mut empty);
        assert_eq!(empty, json!({"kind": "Secret"}));
    }

    #[test]
    fn a_pruned_secret_shows_no_value() {
        let mut secret = last_applied::with_annotation(&json!({"kind": "Secret", "data": {"key": "YQ=="}}));
        mask_secret(&mut secret, &mut Value::Null);
        assert!(!secret.to_string().contains("YQ=="));
    }

    #[test]
    fn a_changed_secret_value_of_the_same_length_differs_when_masked() {
        let mut before = json!({"kind": "Secret", "data": {"same": "YQ==", "changed": "Yg==", "removed": "Yw=="}});
        let mut after = json!({"kind": "Secret", "data": {"same": "YQ==", "changed": "ZA==", "added": "ZQ=="}});
        mask_secret(&mut before, &mut after);
        assert_eq!(
            before["data"],
            json!({"same": "***", "changed": "*** (before)", "removed": "***"})
        );
        assert_eq!(
            after["data"],
            json!({"same": "***", "changed": "*** (after)", "added": "***"})
        );
    }
}
