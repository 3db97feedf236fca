//! `apply`: creates or updates objects to match files, and keeps the fields that other clients have added.

use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_api::json::at;
use trierarch_client::{PatchKind, Request};
use trierarch_console::output::note;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::discovery::Discovery;
use trierarch_session::manifest::{FileArgs, Loaded};

use super::patch::patch_locally;
use crate::deletion::Deletion;
use crate::errors::{self, with_source};
use crate::mutate::{self, DryRun, DryRunArgs, Report, ValidateArgs};
use crate::print::OutputArgs;
use crate::print::printer::list_of;
use crate::recreate::Recreation;
use crate::select::{self, FetchedObject, ListFilter, Selector, Targets};
use crate::{last_applied, three_way};

/// The number of attempts for a patch that conflicts with another client's concurrent change.
const PATCH_ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Arguments of `apply`.
#[derive(clap::Args, Debug, Default)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  kubectl apply -f app.yaml                       create or update the objects in a file
  kubectl apply -f deploy/ -R                     apply all files in a directory, recursively
  kubectl apply -f app.yaml --dry-run=server      validate on the server without storing
  kubectl apply --server-side -f app.yaml         merge on the server, tracking field ownership
  kubectl apply view-last-applied deploy/shop     print the last applied configuration"
)]
pub struct Args {
    #[command(subcommand)]
    pub action: Option<Action>,
    #[command(flatten)]
    pub files: FileArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub dry_run: DryRunArgs,
    #[command(flatten)]
    pub validate: ValidateArgs,
    /// Label selector: apply only the objects in the files that match it
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    /// Use server-side apply instead of computing the patch on the client
    #[arg(long, bool_flag(false))]
    pub server_side: bool,
    /// With --server-side, take ownership of fields that other managers own
    #[arg(long, bool_flag(false))]
    pub force_conflicts: bool,
    /// Name of the field manager [default: kubectl-client-side-apply, or kubectl with --server-side]
    #[arg(long)]
    pub field_manager: Option<String>,
    /// Delete and re-create an object that cannot be patched
    #[arg(long, bool_flag(false))]
    pub force: bool,
    /// Not supported: use the real kubectl
    #[arg(long, hide = true, bool_flag(false))]
    pub prune: bool,
    /// Overwrite fields that have changed since the last apply; if false, such an object is an error
    #[arg(long, bool_flag(true), hide = true)]
    pub overwrite: bool,
    /// Allow the use of the server's OpenAPI schema; this kubectl always uses its built-in schemas
    #[arg(long, bool_flag(true), hide = true)]
    pub openapi_patch: bool,
    /// With --force, the grace period in seconds for deleting an object; a negative value uses the object's default
    #[arg(long, default_value_t = -1, allow_negative_numbers = true, hide_short_help = true)]
    pub grace_period: i64,
    /// Select all objects in the files, which is the default; cannot be used with --selector
    #[arg(long, hide = true, bool_flag(false))]
    pub all: bool,
    /// With --force, wait until a deleted object is gone; this always happens before it is created again
    #[arg(long, bool_flag(false), hide = true)]
    pub wait: bool,
}

/// The subcommands of `apply`.
#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// Print the last applied configuration of objects
    ViewLastApplied {
        /// Objects to print, as TYPE NAME or TYPE/NAME
        what: Vec<String>,
        #[command(flatten)]
        files: FileArgs,
        /// Output format: yaml or json
        #[arg(short, long, default_value = "yaml")]
        output: String,
        /// Label selector for the objects to print
        #[arg(short = 'l', long)]
        selector: Option<String>,
        /// Select all objects of the given type
        #[arg(long, bool_flag(false))]
        all: bool,
    },
}

impl Args {
    /// Returns the arguments of an `apply` without flags.
    fn plain() -> Self {
        Self {
            overwrite: true,
            grace_period: -1,
            ..Self::default()
        }
    }

    fn client_side_manager(&self) -> &str {
        self.field_manager.as_deref().unwrap_or("kubectl-client-side-apply")
    }

    fn validate(&self, dry_run: DryRun) -> anyhow::Result<()> {
        if self.prune {
            bail!("this kubectl does not support --prune: use the real kubectl");
        }
        if self.files.is_empty() {
            bail!("must specify one of -f and -k");
        }
        if self.force_conflicts && !self.overwrite {
            bail!("--overwrite=false cannot be used with --force-conflicts");
        }
        if self.force_conflicts && !self.server_side {
            bail!("--force-conflicts only works with --server-side");
        }
        if self.server_side && dry_run == DryRun::Client {
            bail!("--dry-run=client doesn't work with --server-side (did you mean --dry-run=server instead?)");
        }
        if self.server_side && self.force {
            bail!("--force cannot be used with --server-side");
        }
        if dry_run == DryRun::Server && self.force {
            bail!("--dry-run=server cannot be used with --force");
        }
        Ok(())
    }
}

/// Runs `kubectl apply`.
///
/// # Errors
/// Returns errors worded as in kubectl. Every object is attempted, even if an earlier one fails.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    if let Some(Action::ViewLastApplied {
        what,
        files,
        output,
        selector,
        all,
    }) = &args.action
    {
        let filter = ListFilter {
            labels: selector.as_deref().and_then(Selector::labels),
            all: *all,
            ..ListFilter::default()
        };
        return view_last_applied(session, what, files, output, &filter).await;
    }
    let dry_run = args.dry_run.parse()?;
    args.validate(dry_run)?;
    let report = Report::new(&args.output, dry_run)?;
    let filter = ListFilter {
        labels: args.selector.as_deref().and_then(Selector::labels),
        all: args.all,
        ..ListFilter::default()
    };
    filter.check()?;
    let loaded = select::load(&args.files, filter.labels.as_ref())?;
    if loaded.is_empty() {
        bail!("no objects passed to apply");
    }
    let discovery = session.discovery().await?;
    let mut failures = Vec::new();
    let mut applied = Vec::new();
    for manifest in loaded {
        let outcome = match target_of(&discovery, session, manifest) {
            Ok(target) => Box::pin(apply_one(session, &args, dry_run, &target)).await,
            Err(error) => Err(error),
        };
        match outcome {
            Ok((object, operation)) if report.shows_objects() => applied.push((object, operation)),
            Ok((object, operation)) => report.show(&object, operation)?,
            Err(error) => failures.push(error),
        }
    }
    match applied.len() {
        0 => {}
        1 => report.show(&applied[0].0, applied[0].1)?,
        _ => report.show(&list_of(applied.into_iter().map(|(object, _)| object).collect()), "")?,
    }
    errors::aggregate(failures)
}

/// Applies one object as `kubectl apply` does, and returns the stored object and a word such as `created`. With
/// `recreate`, an object that was applied with other content is deleted first.
///
/// # Errors
/// Returns errors worded as in kubectl.
pub async fn apply_object(
    session: &Session,
    object: Value,
    source: &str,
    recreate: bool,
) -> anyhow::Result<(Value, &'static str)> {
    let target = Box::pin(locate(session, object, source)).await?;
    let args = Args::plain();
    let modified = last_applied::with_annotation(&target.object);
    if recreate
        && let Ok(live) = session.get(&target.path()).await
        && last_applied::read(&live) != last_applied::read(&modified)
    {
        return Ok((
            Box::pin(delete_and_recreate(session, &args, &target, &live, modified)).await?,
            "created",
        ));
    }
    Box::pin(apply_one(session, &args, DryRun::No, &target)).await
}

/// Asks the server whether it would accept [`apply_object`], and changes nothing.
///
/// # Errors
/// Returns errors worded as in kubectl.
pub async fn check_object(session: &Session, object: Value, source: &str, recreate: bool) -> anyhow::Result<()> {
    let target = Box::pin(locate(session, object, source)).await?;
    let args = Args::plain();
    if !recreate {
        return Box::pin(apply_one(session, &args, DryRun::Server, &target))
            .await
            .map(drop);
    }
    let query = mutate::query(DryRun::Server, "kubectl-client-side-apply", args.validate.parse()?);
    match Box::pin(create(session, DryRun::Server, &target, &query, target.object.clone())).await {
        // The server validates an object before it looks for one with the same name.
        Err(error) if errors::has_reason(&error, Reason::AlreadyExists) => Ok(()),
        outcome => outcome.map(drop),
    }
}

/// Returns the content with which an object was last applied, which is empty if it was created in another way. Returns
/// `None` if the object or its kind is not found.
///
/// # Errors
/// Fails if the object cannot be read.
pub async fn last_applied_object(session: &Session, object: Value) -> anyhow::Result<Option<Value>> {
    let discovery = Box::pin(discovery_for(session, &object)).await?;
    let Ok(target) = target_of(
        &discovery,
        session,
        Loaded {
            object,
            source: String::new(),
        },
    ) else {
        return Ok(None);
    };
    match session.get(&target.path()).await {
        Err(error) if errors::has_reason(&error, Reason::NotFound) => Ok(None),
        live => Ok(Some(last_applied::read(&live?))),
    }
}

/// Finds the resource and the namespace of an object.
async fn locate(session: &Session, object: Value, source: &str) -> anyhow::Result<FetchedObject> {
    let discovery = discovery_for(session, &object).await?;
    target_of(
        &discovery,
        session,
        Loaded {
            object,
            source: source.to_owned(),
        },
    )
}

async fn discovery_for(session: &Session, object: &Value) -> anyhow::Result<std::sync::Arc<Discovery>> {
    let discovery = session.discovery().await?;
    if discovery
        .by_kind(at(object, "/apiVersion"), at(object, "/kind"))
        .is_some()
    {
        return Ok(discovery);
    }
    // The kind may have been defined since the session began.
    Ok(Discovery::fetch(session).await?.into())
}

fn target_of(discovery: &Discovery, session: &Session, manifest: Loaded) -> anyhow::Result<FetchedObject> {
    let prefix = at(&manifest.object, "/metadata/generateName");
    if !prefix.is_empty() && at(&manifest.object, "/metadata/name").is_empty() {
        bail!("from {prefix}: cannot use generate name with apply");
    }
    FetchedObject::from_manifest(discovery, session, manifest)
}

async fn apply_one(
    session: &Session,
    args: &Args,
    dry_run: DryRun,
    target: &FetchedObject,
) -> anyhow::Result<(Value, &'static str)> {
    if args.server_side {
        return apply_server_side(session, args, dry_run, target).await;
    }
    let manager = args.client_side_manager();
    let query = mutate::query(dry_run, manager, args.validate.parse()?);
    let modified = last_applied::with_annotation(&target.object);
    let source = target.source.as_deref();
    let mut live = match session.get(&target.path()).await {
        Ok(live) => live,
        Err(error) if errors::has_reason(&error, Reason::NotFound) => {
            return Ok((create(session, dry_run, target, &query, modified).await?, "created"));
        }
        Err(error) => {
            let subject = error_subject(target);
            return Err(with_source(
                error,
                &format!("retrieving current configuration of:\n{subject}\nfrom server for:"),
                source,
            ));
        }
    };
    if live["metadata"]["annotations"][last_applied::ANNOTATION].is_null() {
        note(format!(
            "Warning: resource {}/{} is missing the {} annotation which is required by kubectl apply. kubectl apply should only be used on resources created declaratively by either kubectl create --save-config or kubectl apply. The missing annotation will be patched automatically.",
            target.resource.plural,
            target.name,
            last_applied::ANNOTATION
        ));
    }
    let schema = three_way::schema_of(&target.resource.group, &target.resource.version, &target.resource.kind);
    let kind = if schema.is_some() {
        PatchKind::Strategic
    } else {
        PatchKind::Merge
    };
    let mut attempt = 1;
    loop {
        let mut patch = three_way::patch(schema.as_deref(), &last_applied::read(&live), &modified, &live);
        if patch.as_object().is_some_and(serde_json::Map::is_empty) {
            return Ok((live, "unchanged"));
        }
        if !args.overwrite {
            refuse_overwrite(target, &live, kind, &patch)?;
        }
        if dry_run == DryRun::Client {
            return Ok((patch_locally(&target.resource, &live, kind, &patch)?, "configured"));
        }
        if three_way::replaces_a_list(&patch) {
            patch["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
        }
        let error = match mutate::patch(session, &target.path(), &query, kind, &patch).await {
            Ok(stored) => {
                if !stored["metadata"]["deletionTimestamp"].is_null() {
                    note(format!(
                        "Warning: Detected changes to resource {} which is currently being deleted.",
                        target.name
                    ));
                }
                return Ok((stored, "configured"));
            }
            Err(error) => error,
        };
        if errors::has_reason(&error, Reason::Conflict) && attempt < PATCH_ATTEMPTS {
            attempt += 1;
            tokio::time::sleep(RETRY_DELAY).await;
            live = session.get(&target.path()).await?;
            continue;
        }
        if args.force && (errors::has_reason(&error, Reason::Conflict) || errors::has_reason(&error, Reason::Invalid)) {
            return Ok((
                Box::pin(delete_and_recreate(session, args, target, &live, modified)).await?,
                "configured",
            ));
        }
        let error = with_source(error, "patching", source);
        let operation = format!("applying patch:\n{patch}\nto:\n{}\nfor:", error_subject(target));
        return Err(with_source(error, &operation, source));
    }
}

/// Implements `--overwrite=false`.
fn refuse_overwrite(target: &FetchedObject, live: &Value, kind: PatchKind, patch: &Value) -> anyhow::Result<()> {
    let patched = patch_locally(&target.resource, live, kind, patch)?;
    let mut fields = three_way::overwritten_fields(&last_applied::read(live), live, &patched);
    // For a built-in kind, the real kubectl counts the annotation too, and so refuses every changed file.
    fields.retain(|field| kind == PatchKind::Strategic || !field.ends_with(last_applied::ANNOTATION));
    anyhow::ensure!(
        fields.is_empty(),
        "the patch of {} conflicts with changes made from original to current, and --overwrite is false: {}",
        target.title(),
        fields.join(", ")
    );
    Ok(())
}

/// Creates an object that does not exist yet, and returns it as it was stored.
async fn create(
    session: &Session,
    dry_run: DryRun,
    target: &FetchedObject,
    query: &str,
    mut object: Value,
) -> anyhow::Result<Value> {
    last_applied::remove_nulls(&mut object);
    if dry_run == DryRun::Client {
        return Ok(object);
    }
    mutate::create(session, &target.collection_path(), query, &object)
        .await
        .map_err(|error| with_source(error, "creating", target.source.as_deref()))
}

/// Formats the lines that identify the object in an error message.
fn error_subject(target: &FetchedObject) -> String {
    let version = if target.resource.group.is_empty() {
        format!("/{}", target.resource.version)
    } else {
        target.resource.api_version()
    };
    let namespace = target.namespace.as_deref().unwrap_or_default();
    format!(
        "Resource: \"{version}, Resource={}\", GroupVersionKind: \"{version}, Kind={}\"\nName: {:?}, Namespace: {namespace:?}",
        target.resource.plural, target.resource.kind, target.name
    )
}

async fn delete_and_recreate(
    session: &Session,
    args: &Args,
    target: &FetchedObject,
    live: &Value,
    mut new: Value,
) -> anyhow::Result<Value> {
    last_applied::remove_nulls(&mut new);
    let recreation = Recreation {
        target,
        live,
        new: &new,
        field_manager: args.client_side_manager(),
        validation: args.validate.parse()?,
    };
    let deletion = Deletion {
        grace_period_seconds: args.grace_period,
        ..Deletion::default()
    };
    recreation.run(session, deletion).await
}

async fn apply_server_side(
    session: &Session,
    args: &Args,
    dry_run: DryRun,
    target: &FetchedObject,
) -> anyhow::Result<(Value, &'static str)> {
    let manager = args.field_manager.as_deref().unwrap_or("kubectl");
    let mut query = mutate::query(dry_run, manager, args.validate.parse()?);
    if args.force_conflicts {
        query.push_str("&force=true");
    } else {
        query.push_str("&force=false");
    }
    let request = Request {
        method: http::Method::PATCH,
        path: format!("{}{query}", target.path()),
        content_type: Some(PatchKind::Apply.content_type().to_owned()),
        body: Some(Bytes::from(target.object.to_string())),
        ..Request::default()
    };
    let stored = match session.json(request).await {
        Err(error) if errors::has_reason(&error, Reason::Conflict) => bail!("{}", conflict_message(&error)),
        outcome => outcome.map_err(|error| with_source(error, "applying", None))?,
    };
    Ok((stored, "serverside-applied"))
}

/// Returns the message for a field ownership conflict, with the ways to resolve it.
fn conflict_message(error: &anyhow::Error) -> String {
    let message = errors::as_api_error(error)
        .map(|api_error| api_error.message.clone())
        .unwrap_or_default();
    format!(
        "{message}\nPlease review the fields above--they currently have other managers. Here\n\
         are the ways you can resolve this warning:\n\
         * If you intend to manage all of these fields, please re-run the apply\n\
         \x20 command with the `--force-conflicts` flag.\n\
         * If you do not intend to manage all of the fields, please edit your\n\
         \x20 manifest to remove references to the fields that should keep their\n\
         \x20 current managers.\n\
         * You may co-own fields by updating your manifest to match the existing\n\
         \x20 value; in this case, you'll become the manager if the other manager(s)\n\
         \x20 stop managing the field (remove it from their configuration).\n\
         See https://kubernetes.io/docs/reference/using-api/server-side-apply/#conflicts"
    )
}

async fn view_last_applied(
    session: &Session,
    resource_args: &[String],
    files: &FileArgs,
    output: &str,
    filter: &ListFilter,
) -> anyhow::Result<()> {
    let (found, mut failures) = Targets::new(resource_args, files, filter).find(session).await?;
    for target in found {
        let applied = last_applied::read(&target.object);
        if applied.as_object().is_some_and(serde_json::Map::is_empty) {
            failures.push(anyhow::anyhow!(
                "no last-applied-configuration annotation found on resource: {}",
                target.name
            ));
            continue;
        }
        match output {
            "json" => {
                trierarch_console::output::emit(&serde_json::to_string_pretty(&applied).map(|text| text + "\n")?)?
            }
            "yaml" => trierarch_console::output::emit(&crate::print::yaml::text(&applied))?,
            other => bail!("Unexpected -o output mode: {other}, the flag 'output' must be one of yaml|json"),
        }
    }
    errors::aggregate(failures)
}
