//! `edit`, `apply edit-last-applied` and `create --edit`: send what the user has changed in an editor.

use std::collections::HashMap;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_api::json::at;
use trierarch_client::PatchKind;
use trierarch_console::output::line;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::{self, FileArgs, Loaded};
use trierarch_session::path_segment::subresource_suffix;

use super::editor::Editor;
pub use super::editor::LineEndingArgs;
use crate::mutate::{self, DryRun, ManagerArgs, RecordArgs, Report, ValidateArgs};
use crate::print::OutputArgs;
use crate::print::printer::without_managed_fields;
use crate::select::{FetchedObject, ListFilter, Selector, Targets};
use crate::{errors, last_applied, three_way};

/// Arguments of `edit`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl edit deploy/web                    uses $KUBE_EDITOR, $EDITOR or vi
  KUBE_EDITOR=nano kubectl edit cm conf
  kubectl edit svc/web -o json")]
pub struct Args {
    #[command(flatten)]
    pub common: CommonArgs,
    /// Label selector to filter on, such as app=shop
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    /// Print the patch that is sent to the server
    #[arg(long, bool_flag(false))]
    pub output_patch: bool,
    /// Subresource to edit, such as status
    #[arg(long)]
    pub subresource: Option<String>,
    /// Save the configuration in the last-applied annotation, as apply does
    #[arg(long, bool_flag(false))]
    pub save_config: bool,
}

/// The arguments that `edit` shares with `apply edit-last-applied`.
#[derive(clap::Args, Debug)]
#[command(mut_arg("output", |flag| flag.help("Format to edit in and to print the result in: yaml, kyaml or json")))]
pub struct CommonArgs {
    /// Objects to edit: TYPE, TYPE NAME... or TYPE/NAME...
    #[arg(value_name = "WHAT")]
    pub what: Vec<String>,
    #[command(flatten)]
    pub files: FileArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub endings: LineEndingArgs,
    #[command(flatten)]
    pub manager: ManagerArgs,
    #[command(flatten)]
    pub record: RecordArgs,
    #[command(flatten)]
    pub validate: ValidateArgs,
}

/// What the edited text stands for.
enum Subject<'a> {
    Object(&'a Args),
    LastApplied,
}

/// One run of an editing command.
struct Edit<'a> {
    session: &'a Session,
    args: &'a CommonArgs,
    subject: Subject<'a>,
    /// What the subresource appends to an object's path.
    suffix: String,
    query: String,
    report: Report,
}

/// Opens objects in an editor and sends the changes to the server.
///
/// # Errors
/// Returns an error if the objects cannot be read, the editor fails, or the user leaves a rejected edit unchanged.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    let mut edit = Edit::new(session, &args.common, Subject::Object(&args), "kubectl-edit")?;
    edit.suffix = subresource_suffix(args.subresource.as_deref())?;

    let mut targets = Box::pin(edit.find(args.selector.as_deref())).await?;
    for target in &mut targets {
        if !edit.suffix.is_empty() {
            target.object = session.get(&(target.path() + &edit.suffix)).await?;
        }
        target.object = without_managed_fields(&target.object);
    }
    Box::pin(edit.run(&targets)).await
}

/// Opens the last applied configuration of objects in an editor.
///
/// # Errors
/// Returns the errors of [`run`], or an error if none of the objects was applied.
pub async fn configuration(session: &Session, args: &CommonArgs, default_manager: &str) -> anyhow::Result<()> {
    let edit = Edit::new(session, args, Subject::LastApplied, default_manager)?;
    let mut targets = Box::pin(edit.find(None)).await?;
    targets.retain(|target| last_applied::text(&target.object).is_some());
    ensure!(
        !targets.is_empty(),
        "no last-applied-configuration annotation found on resources, to create the annotation, use command \
         `kubectl apply set-last-applied --create-annotation`"
    );

    for target in &mut targets {
        let applied = last_applied::read(&target.object);
        ensure!(
            at(&applied, "/metadata/name") == &*target.name,
            "the last applied configuration of {} does not describe it: replace it with kubectl apply set-last-applied",
            target.title()
        );
        target.object = applied;
    }
    Box::pin(edit.run(&targets)).await
}

/// Opens each object in an editor, and returns the results. An object whose edit is cancelled is left out.
///
/// # Errors
/// Returns an error if the editor fails, or the user leaves a syntax error in place.
pub fn before_creation(
    loaded: Vec<Loaded>,
    output: &OutputArgs,
    endings: &LineEndingArgs,
) -> anyhow::Result<Vec<Loaded>> {
    let mut edited = Vec::new();
    for file in loaded {
        let mut editor = Editor::new(vec![file.object], output, endings)?;
        let outcome = editor.open();
        edited.extend(editor.close(outcome)?);
    }
    Ok(edited)
}

impl<'a> Edit<'a> {
    fn new(
        session: &'a Session,
        args: &'a CommonArgs,
        subject: Subject<'a>,
        default_manager: &str,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            session,
            args,
            subject,
            suffix: String::new(),
            query: mutate::query(DryRun::No, args.manager.or(default_manager), args.validate.parse()?),
            report: Report::new(&args.output, DryRun::No)?,
        })
    }

    async fn find(&self, selector: Option<&str>) -> anyhow::Result<Vec<FetchedObject>> {
        let filter = ListFilter {
            labels: selector.and_then(Selector::labels),
            ..ListFilter::default()
        };
        let targets = Targets::new(&self.args.what, &self.args.files, &filter).type_selects_all(selector.is_none());
        let (found, failures) = targets.find(self.session).await?;
        errors::aggregate(failures)?;
        ensure!(!found.is_empty(), "edit cancelled, no objects found");

        // The edited objects are identified only by kind and name, so they must be in one namespace.
        for namespace in found.iter().filter_map(|target| target.namespace.as_deref()) {
            manifest::require_namespace(namespace, &self.session.namespace)?;
        }
        Ok(found)
    }

    async fn run(&self, targets: &[FetchedObject]) -> anyhow::Result<()> {
        let objects = targets.iter().map(|target| target.object.clone()).collect();
        let mut editor = Editor::new(objects, &self.args.output, &self.args.endings)?;
        let outcome = self.repeat_until_valid(&mut editor, targets).await;
        editor.close(outcome)
    }

    async fn repeat_until_valid(&self, editor: &mut Editor, targets: &[FetchedObject]) -> anyhow::Result<()> {
        let by_identity: HashMap<_, _> = targets
            .iter()
            .map(|target| (identity(&target.object), target))
            .collect();
        loop {
            let mut failures: Vec<anyhow::Error> = Vec::new();
            for edited in editor.open()? {
                let target = by_identity
                    .get(&identity(&edited.object))
                    .context("At least one of apiVersion, kind and name was changed")?;
                failures.extend(Box::pin(self.save(target, edited.object)).await.err());
            }

            let can_be_corrected = failures.iter().all(|error| {
                errors::has_reason(error, Reason::Invalid) || errors::has_reason(error, Reason::BadRequest)
            });
            match errors::aggregate(failures) {
                Err(error) if can_be_corrected => editor.reject(&error),
                outcome => return outcome,
            }
        }
    }

    async fn save(&self, target: &FetchedObject, mut edited: Value) -> anyhow::Result<()> {
        let namespace = at(&edited, "/metadata/namespace");
        if target.resource.namespaced && !namespace.is_empty() {
            manifest::require_namespace(namespace, &self.session.namespace)?;
        }
        if matches!(self.subject, Subject::Object(args) if args.save_config) {
            edited = last_applied::with_annotation(&edited);
        }
        self.args.record.stamp(&mut edited);
        if edited == target.object {
            return self.report.show(&edited, "skipped");
        }

        let path = target.path() + &self.suffix;
        let Subject::Object(args) = self.subject else {
            mutate::patch(
                self.session,
                &path,
                &self.query,
                PatchKind::Merge,
                &last_applied::patch(&edited),
            )
            .await?;
            return self.report.show(&edited, "edited");
        };

        let (kind, patch) = three_way::for_resource(&target.resource, &target.object, &edited, &target.object);
        if args.output_patch {
            line(format!("Patch: {patch}"))?;
        }
        let stored = mutate::patch(self.session, &path, &self.query, kind, &patch).await?;
        self.report.show(&stored, "edited")
    }
}

fn identity(object: &Value) -> [String; 3] {
    ["/apiVersion", "/kind", "/metadata/name"].map(|pointer| at(object, pointer).to_owned())
}
