//! `diff`: shows the changes that `apply` would make.

use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use bytes::Bytes;
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_client::{PatchKind, Request};
use trierarch_console::exit::Exit;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use crate::errors::{self, with_source};
use crate::mutate::{self, DryRun};
use crate::print::printer::without_managed_fields;
use crate::print::yaml;
use crate::select::FetchedObject;
use crate::{last_applied, three_way};

/// Arguments of `diff`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl diff -f app.yaml              exits with code 1 if there are differences
  KUBECTL_EXTERNAL_DIFF='diff -u --color' kubectl diff -f app/ -R")]
pub struct Args {
    #[command(flatten)]
    pub files: FileArgs,
    /// Compare with the result of a server-side apply
    #[arg(long, bool_flag(false))]
    pub server_side: bool,
    /// With --server-side, take ownership of conflicting fields from other field managers
    #[arg(long, bool_flag(false))]
    pub force_conflicts: bool,
    /// Name of the field manager [default: kubectl-client-side-apply, or kubectl with --server-side]
    #[arg(long)]
    pub field_manager: Option<String>,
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
    anyhow::ensure!(
        args.server_side || !args.force_conflicts,
        "--force-conflicts only works with --server-side"
    );
    // The directory has a random name, so another user cannot create it first. It is meant for the current user only.
    let root = tempfile::Builder::new()
        .prefix("kubectl-diff-")
        .tempdir()
        .context("cannot create a temporary directory")?;
    let (live, merged) = (root.path().join("LIVE"), root.path().join("MERGED"));
    for folder in [&live, &merged] {
        std::fs::create_dir(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    }
    let outcome = write_live_and_merged(session, args, &live, &merged)
        .await
        .and_then(|()| compare(root.path()));
    root.close().context("cannot remove a temporary directory")?;
    outcome
}

async fn write_live_and_merged(session: &Session, args: &Args, live: &Path, merged: &Path) -> anyhow::Result<()> {
    for target in crate::select::manifests(session, &args.files).await? {
        let mut before = match session.get(&target.path()).await {
            Err(error) if errors::has_reason(&error, Reason::NotFound) => None,
            outcome => Some(outcome?),
        };
        let mut after = dry_run_apply(session, args, &target, &target.object, before.as_ref())
            .await
            .map_err(|error| with_source(error, "applying", target.source.as_deref()))?;
        mask_secret(before.as_mut(), &mut after);
        let version = target.resource.api_version().replace('/', ".");
        let name = format!(
            "{version}.{}.{}.{}",
            target.resource.kind,
            target.namespace.as_deref().unwrap_or_default(),
            target.name
        );
        for (folder, object) in [(live, before), (merged, Some(after))] {
            if let Some(object) = object {
                let object = if args.show_managed_fields {
                    object
                } else {
                    without_managed_fields(&object)
                };
                std::fs::write(folder.join(&name), yaml::text(&object))?;
            }
        }
    }
    Ok(())
}

/// Returns the object as it would be after `apply`, using a server-side dry run.
async fn dry_run_apply(
    session: &Session,
    args: &Args,
    target: &FetchedObject,
    manifest: &Value,
    live: Option<&Value>,
) -> anyhow::Result<Value> {
    if args.server_side {
        let manager = args.field_manager.as_deref().unwrap_or("kubectl");
        let query = format!(
            "{}&force={}",
            mutate::query(DryRun::Server, manager, "Strict"),
            args.force_conflicts
        );
        let request = Request {
            method: http::Method::PATCH,
            content_type: Some(PatchKind::Apply.content_type().to_owned()),
            body: Some(Bytes::from(manifest.to_string())),
            ..Request::get(format!("{}{query}", target.path()))
        };
        return session.json(request).await;
    }
    let manager = args.field_manager.as_deref().unwrap_or("kubectl-client-side-apply");
    let query = mutate::query(DryRun::Server, manager, "Strict");
    let modified = last_applied::with_annotation(manifest);
    let Some(live) = live else {
        return mutate::create(session, &target.collection_path(), &query, manifest).await;
    };
    let schema = three_way::schema_of(&target.resource.group, &target.resource.version, &target.resource.kind);
    // If the object was never applied, do not show the last-applied annotation as a difference.
    let annotated = live["metadata"]["annotations"][last_applied::ANNOTATION].is_string();
    let patch = three_way::patch(
        schema.as_deref(),
        &last_applied::read(live),
        if annotated { &modified } else { manifest },
        live,
    );
    let stripped_patch = without_annotation(patch);
    let kind = if schema.is_some() {
        PatchKind::Strategic
    } else {
        PatchKind::Merge
    };
    mutate::patch(session, &target.path(), &query, kind, &stripped_patch).await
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
        .arg(root.join("LIVE"))
        .arg(root.join("MERGED"))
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
fn mask_secret(mut before: Option<&mut Value>, after: &mut Value) {
    if after["kind"] != "Secret" {
        return;
    }
    let old = before.as_ref().map_or(Value::Null, |before| before["data"].clone());
    let new = after["data"].clone();
    for (object, other, changed) in [
        (before.take(), &new, "*** (before)"),
        (Some(after), &old, "*** (after)"),
    ] {
        for (key, value) in object
            .and_then(|object| object.get_mut("data")?.as_object_mut())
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
        mask_secret(None, &mut empty);
        assert_eq!(empty, json!({"kind": "Secret"}));
    }

    #[test]
    fn a_changed_secret_value_of_the_same_length_differs_when_masked() {
        let mut before = json!({"kind": "Secret", "data": {"same": "YQ==", "changed": "Yg==", "removed": "Yw=="}});
        let mut after = json!({"kind": "Secret", "data": {"same": "YQ==", "changed": "ZA==", "added": "ZQ=="}});
        mask_secret(Some(&mut before), &mut after);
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
