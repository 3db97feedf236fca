//! `patch`: changes fields of objects.

use anyhow::{Context as _, bail};
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_client::PatchKind;
use trierarch_session::Session;
use trierarch_session::discovery::Resource;
use trierarch_session::manifest::{self, FileArgs};

use crate::mutate::{self, DryRun, DryRunArgs, LocalArgs, ManagerArgs, RecordArgs, Report};
use crate::print::OutputArgs;
use crate::select::{ListFilter, Targets};
use crate::{errors, three_way};

/// Arguments of `patch`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl patch deploy/web -p '{\"spec\":{\"replicas\":2}}'
  kubectl patch pod a --type=json -p '[{\"op\":\"replace\",\"path\":\"/spec/containers/0/image\",\"value\":\"shop:2\"}]'
  kubectl patch node n1 --type=merge -p 'spec: {unschedulable: true}'
  kubectl patch deploy/web --subresource=scale --type=merge -p '{\"spec\":{\"replicas\":2}}'")]
pub struct Args {
    /// Object to patch: TYPE NAME or TYPE/NAME
    #[arg(value_name = "WHAT")]
    pub what: Vec<String>,
    #[command(flatten)]
    pub files: FileArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub dry_run: DryRunArgs,
    /// Patch to apply, in JSON or YAML
    #[arg(short, long, allow_hyphen_values = true)]
    pub patch: Option<String>,
    /// File that contains the patch
    #[arg(long)]
    pub patch_file: Option<String>,
    /// Patch type: strategic, merge or json
    #[arg(long = "type", default_value = "strategic")]
    pub kind: String,
    /// Subresource to patch, such as status or scale
    #[arg(long)]
    pub subresource: Option<String>,
    #[command(flatten)]
    pub manager: ManagerArgs,
    #[command(flatten)]
    pub local: LocalArgs,
    #[command(flatten)]
    pub record: RecordArgs,
}

/// Runs `kubectl patch`.
///
/// # Errors
/// Returns the errors for all objects, worded as in kubectl. One failure does not stop the remaining objects.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let dry_run = args.dry_run.parse()?;
    let report = Report::new(&args.output, dry_run)?;
    let kind = match args.kind.to_lowercase().as_str() {
        "" | "strategic" => PatchKind::Strategic,
        "merge" => PatchKind::Merge,
        "json" => PatchKind::Json,
        other => bail!("--type must be one of [json merge strategic], not {other:?}"),
    };
    if args.local.local && !args.what.is_empty() {
        bail!("cannot specify --local and server resources");
    }
    args.local.check(dry_run)?;

    let text = match (&args.patch, &args.patch_file) {
        (Some(_), Some(_)) => bail!("cannot specify --patch and --patch-file together"),
        (Some(text), None) => text.clone(),
        (None, Some(path)) => {
            trierarch_console::text_file::read(path).with_context(|| format!("unable to read patch file: {path}"))?
        }
        (None, None) => {
            bail!("must specify --patch or --patch-file containing the contents of the patch")
        }
    };
    let documents = manifest::documents(&text).with_context(|| format!("unable to parse {text:?}"))?;
    manifest::warn_about_whitespace(&text, "the patch");
    let Some(patch) = documents.into_iter().next() else {
        bail!("unable to parse {text:?}: it is empty")
    };
    let suffix = trierarch_session::path_segment::subresource_suffix(args.subresource.as_deref())?;
    let (found, mut failures) = Targets::new(&args.what, &args.files, &ListFilter::default())
        .local(args.local.local)
        .find(session)
        .await?;
    if found.is_empty() && failures.is_empty() {
        bail!("no objects passed to patch");
    }

    let query = mutate::query(dry_run, args.manager.or("kubectl-patch"), "");
    for mut target in found {
        let outcome = Box::pin(async {
            if args.local.local {
                return patch_locally(&target.resource, &target.object, kind, &patch);
            }
            let path = target.path() + &suffix;
            if dry_run == DryRun::Client {
                if !suffix.is_empty() {
                    target.object = session.get(&path).await?;
                }
                return patch_locally(&target.resource, &target.object, kind, &patch);
            }

            match mutate::patch(session, &path, &query, kind, &patch).await {
                Err(error) if errors::has_reason(&error, Reason::UnsupportedMediaType) => {
                    let subject = group_version_kind(&target.resource);
                    bail!("{} is not supported by {subject}: {error}", kind.content_type())
                }
                stored => args.record.record(session, &path, &query, stored?).await,
            }
        })
        .await;
        match outcome {
            Ok(object) => {
                // A dry run may increment the resource version.
                let unchanged = without_version(&object) == without_version(&target.object);
                report.show(&object, if unchanged { "patched (no change)" } else { "patched" })?;
            }
            Err(error) => failures.push(error),
        }
    }
    errors::aggregate(failures)
}

fn group_version_kind(resource: &Resource) -> String {
    format!("{}/{}, Kind={}", resource.group, resource.version, resource.kind)
}

fn without_version(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
        metadata.remove("managedFields");
    }
    object
}

/// Returns the object as it would be after the patch.
pub fn patch_locally(resource: &Resource, object: &Value, kind: PatchKind, patch: &Value) -> anyhow::Result<Value> {
    let to_error = |error: trierarch_api::ApiError| anyhow::anyhow!("{}", error.message);
    match kind {
        PatchKind::Json => trierarch_api::merge::json::patch(object, patch.to_string().as_bytes()).map_err(to_error),
        PatchKind::Strategic => {
            let schema = three_way::schema_of(&resource.group, &resource.version, &resource.kind);
            let Some(schema) = schema else {
                bail!(
                    "strategic merge patch is not supported for {} locally, try --type merge",
                    group_version_kind(resource)
                )
            };
            trierarch_api::merge::strategic::apply(&schema, object, patch).map_err(to_error)
        }
        _ => {
            let mut object = object.clone();
            trierarch_api::merge::json::merge(&mut object, patch);
            Ok(object)
        }
    }
}
