//! `trierarch undo`: shows what taking changes back would write, asks for confirmation, and writes it.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::Mutex;

use anyhow::{Context as _, bail, ensure};
use trierarch_api::json::{at, str_field};
use trierarch_console::clock;
use trierarch_console::output::{emit, line, note};
use trierarch_console::terminal::{escaped, is_terminal};
use trierarch_history::{Batch, Error, Selection, Step, Target, shell_word, with_flags};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::globals::Globals;
use trierarch_session::history::{kubectl_error, resolve, target_of};
use trierarch_session::manifest::{FileArgs, NO_OBJECTS, resolve_object};
use trierarch_session::output::diff_text;

use crate::flags::{cluster_flags, past_time, refuse_empty_namespace};
use crate::output::counted;
use crate::prompt::confirm;

/// A longer diff is shown only on request.
const DIFF_LINES_MAX: usize = 60;

const KUSTOMIZE_ADVICE: &str = "undo does not read kustomizations: use kustomize build DIR | trierarch undo -f - --yes";

/// Arguments of `undo`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  trierarch undo deployment/web                 take back the last change, or the deletion
  trierarch undo namespace/shop                 restore a deleted namespace with its contents
  trierarch changes                             list the recent commands
  trierarch undo 812-840                        take back one of them
  trierarch undo -f app/                        take back the last apply or delete of these files
  trierarch undo namespace/shop --to-time 10m   take back all changes of the last ten minutes
  trierarch history cm/settings                 list the versions of an object
  trierarch undo cm/settings --to-revision 812  restore one of them")]
#[command(mut_arg("kustomize", |flag| flag.hide(true)))]
pub struct Args {
    /// Objects as TYPE/NAME... or TYPE NAME..., or an ID from trierarch changes
    #[arg(
        required_unless_present = "filename",
        conflicts_with = "filename",
        value_name = "TYPE/NAME"
    )]
    object: Vec<String>,
    #[command(flatten)]
    files: FileArgs,
    /// Revision of one object to restore, from trierarch history [default: the version before the last change]
    #[arg(long, value_name = "REVISION", conflicts_with_all = ["filename", "to_time", "as_of"])]
    to_revision: Option<u64>,
    /// Return the objects of a namespace to a duration ago, such as 10m, or to an RFC 3339 time
    #[arg(long, value_name = "TIME", conflicts_with_all = ["filename", "as_of"])]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    to_time: Option<String>,
    /// Take back the changes that were the last at this revision, to resume an interrupted undo
    #[arg(long, value_name = "REVISION")]
    as_of: Option<u64>,
    /// Restore fields and objects even if other commands have changed them since
    #[arg(long, bool_flag(false))]
    overwrite: bool,
    /// Restart the workloads that would not see a restored ConfigMap or Secret
    #[arg(long, bool_flag(false))]
    restart: bool,
    /// Show the diff even if it is long
    #[arg(long, bool_flag(false))]
    diff: bool,
    /// Show the diff and let the server check it, but change nothing
    #[arg(long, bool_flag(false))]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long, bool_flag(false))]
    yes: bool,
    /// Show the values of Secrets in the diff
    #[arg(long, bool_flag(false))]
    show_secrets: bool,
    #[command(flatten)]
    globals: Globals,
}

/// Runs `undo`.
///
/// # Errors
/// Fails if there is nothing to restore, the user declines, the object has changed meanwhile, or a request fails.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(Box::pin(undo(args))).map_err(|error| {
        let text = format!("{error:#}");
        let complete = with_flags(&text, &cluster_flags(&args.globals));
        if complete == text {
            error
        } else {
            anyhow::Error::msg(complete)
        }
    })
}

async fn undo(args: &Args) -> anyhow::Result<()> {
    refuse_empty_namespace(&args.globals)?;
    ensure!(
        !args.files.recursive || !args.files.is_empty(),
        "--recursive needs --filename"
    );
    let session = Session::open(&args.globals)?;
    let selection = Box::pin(selection(&session, args)).await?;
    let prepared = Box::pin(trierarch_history::prepare_batch(&session.client, &selection)).await;
    let mut batch = prepared.map_err(kubectl_error)?;
    if session.namespace_given && matches!(selection, Selection::Group(_)) {
        ensure_within(&batch.steps, &session.namespace)?;
    }
    if !args.files.is_empty() {
        batch.resume_command = resume_with_files(&session, &args.files, batch.last_revision);
    }
    batch.add_flags(&cluster_flags(&args.globals));
    for (flag, is_given) in [(" --overwrite", args.overwrite), (" --restart", args.restart)] {
        if is_given {
            batch.resume_command.push_str(flag);
        }
    }
    if args.restart && !args.dry_run {
        batch
            .warnings
            .retain(|warning| !trierarch_history::asks_for_restart(warning));
    }
    if batch.steps.is_empty() {
        show_warnings(&batch);
        bail!(nothing_to_restore(&batch));
    }
    if let Selection::Object { target, .. } = &selection {
        line(format!("Restoring {target} from revision {}.\n", batch.last_revision))?;
    }
    emit(&steps_text(&batch.steps, args))?;
    note(batch.reach.sentence());
    if !batch.conflicts.is_empty() && !args.overwrite {
        show_warnings(&batch);
        bail!(
            "nothing was changed, because later changes would be lost: to overwrite them, pass --overwrite\n  {}",
            escaped(&batch.conflicts.join("\n  "))
        );
    }
    let conflicts = std::mem::take(&mut batch.conflicts);
    batch.warnings.extend(
        conflicts
            .into_iter()
            .map(|conflict| conflict + " That change is overwritten."),
    );
    Box::pin(apply(&session, &batch, args)).await
}

/// Fails if the undo of an ID would write to another namespace than the one that the user has named.
fn ensure_within(steps: &[Step], namespace: &str) -> anyhow::Result<()> {
    for Step { target, .. } in steps {
        if let Some(other) = target.namespace.as_ref().filter(|other| *other != namespace) {
            bail!(
                "nothing was changed, because this ID includes {target} in the namespace {other}: leave out \
                 --namespace, or use an ID from `trierarch changes -n {namespace}`"
            );
        }
    }
    Ok(())
}

async fn apply(session: &Session, batch: &Batch, args: &Args) -> anyhow::Result<()> {
    let printed = Mutex::new(BTreeSet::new());
    let warn = |warning: String| {
        if printed.lock().is_ok_and(|mut printed| printed.insert(warning.clone())) {
            note(format!("Warning: {warning}"));
        }
    };
    if args.dry_run || !args.yes {
        let checked = trierarch_history::check_batch(&session.client, batch, &warn).await;
        show_warnings(batch);
        checked.map_err(kubectl_error)?;
    }
    if args.dry_run {
        return line("Nothing was changed (dry run).");
    }
    if !args.yes {
        ensure!(
            is_terminal(),
            "cannot prompt for confirmation because standard input is not a terminal: pass --yes"
        );
        let question = format!("Restore {}?", counted(batch.steps.len(), "object"));
        ensure!(confirm(question).await?, "cancelled: nothing was changed");
    }
    if batch.steps.len() > 1
        || batch
            .steps
            .iter()
            .any(|step| step.target.kind == "CustomResourceDefinition")
    {
        note(format!(
            "If this is interrupted, resume it with `{}`.",
            batch.resume_command
        ));
    }
    let outcome = trierarch_history::execute_batch(&session.client, batch, &warn).await;
    if let Ok(restored) | Err(Error::Incomplete { restored, .. }) = &outcome {
        restored.iter().try_for_each(line)?;
    }
    // Without a question, the warnings come last, where they stay on the screen.
    if args.yes {
        show_warnings(batch);
    }
    // A resumed undo does not know which objects this one has restored.
    if outcome.is_err() && args.restart {
        for workload in &batch.restarts {
            note(format!(
                "Warning: {workload} was not restarted, and may need a restart."
            ));
        }
    }
    outcome.map_err(kubectl_error)?;
    Box::pin(restart(session, &batch.restarts, args)).await
}

async fn restart(session: &Session, workloads: &[Target], args: &Args) -> anyhow::Result<()> {
    for workload in workloads {
        if args.restart || (!args.yes && confirm(format!("Restart {workload} now?")).await?) {
            let restarted = trierarch_history::restart(&session.client, workload, clock::now()).await;
            restarted
                .map_err(kubectl_error)
                .with_context(|| format!("cannot restart {workload}"))?;
            line(format!("{workload} restarted"))?;
        }
    }
    Ok(())
}

async fn selection(session: &Session, args: &Args) -> anyhow::Result<Selection> {
    let as_of = args.as_of;
    if !args.files.is_empty() {
        let targets = Box::pin(targets_in_files(session, &args.files)).await?;
        return Ok(Selection::LastCommand { targets, as_of });
    }
    if let [word] = &args.object[..]
        && word.starts_with(|first: char| first.is_ascii_digit())
    {
        ensure!(
            args.to_revision.is_none() && args.to_time.is_none() && as_of.is_none(),
            "an ID cannot be combined with --to-revision, --to-time or --as-of"
        );
        return Ok(Selection::Group(
            word.parse().map_err(|text: String| anyhow::anyhow!(text))?,
        ));
    }
    let mut targets = Vec::new();
    for words in object_words(&args.object) {
        let target = resolve(session, &words).await?;
        ensure!(
            !target.name.is_empty(),
            "name the object, as in {target}/NAME: `trierarch kubectl history {target}` lists the deleted ones"
        );
        targets.push(target);
    }
    match (&targets[..], &args.to_time) {
        ([target], Some(time)) if target.api_version == "v1" && target.kind == "Namespace" => {
            let (namespace, time) = (target.name.clone(), past_time(time, clock::now())?);
            ensure!(
                time <= clock::now(),
                "--to-time must be in the past, but {time} is in the future"
            );
            Ok(Selection::Since { namespace, time })
        }
        (_, Some(_)) => bail!("--to-time needs one namespace, as in namespace/shop"),
        ([target], None) if as_of.is_none() => Ok(Selection::Object {
            target: target.clone(),
            to_revision: args.to_revision,
        }),
        _ if args.to_revision.is_some() => bail!("--to-revision needs exactly one object"),
        _ => Ok(Selection::Objects { targets, as_of }),
    }
}

/// Splits `TYPE/NAME...` or `TYPE NAME...` into the words of each object.
fn object_words(words: &[String]) -> Vec<Vec<String>> {
    match words {
        [resource, names @ ..] if !resource.contains('/') && !names.is_empty() => {
            names.iter().map(|name| vec![resource.clone(), name.clone()]).collect()
        }
        _ => words.iter().map(|word| vec![word.clone()]).collect(),
    }
}

async fn targets_in_files(session: &Session, files: &FileArgs) -> anyhow::Result<Vec<Target>> {
    let has_kustomization = |name: &String| std::path::Path::new(name).join("kustomization.yaml").exists();
    ensure!(
        files.kustomize.is_none() && !files.filename.iter().any(has_kustomization),
        KUSTOMIZE_ADVICE
    );
    let loaded = match files.load() {
        Err(error) if error.to_string() == NO_OBJECTS => bail!("no objects passed to undo: a file is empty"),
        result => result?,
    };
    let discovery = session.discovery().await?;
    let definitions = loaded
        .iter()
        .filter(|manifest| manifest.object["kind"] == "CustomResourceDefinition");
    let defined: Vec<String> = definitions
        .map(|manifest| at(&manifest.object, "/spec/names/kind").to_owned())
        .collect();
    let mut targets = Vec::new();
    for mut manifest in loaded {
        let name = at(&manifest.object, "/metadata/name").to_owned();
        ensure!(manifest.object["kind"] != "Kustomization", KUSTOMIZE_ADVICE);
        match resolve_object(&discovery, &mut manifest, &session.namespace, session.namespace_given) {
            Ok((resource, namespace)) => targets.push(target_of(&resource, &namespace.unwrap_or_default(), &name)),
            // The objects of a deleted definition come back with it.
            Err(_) if defined.iter().any(|kind| kind == str_field(&manifest.object, "kind")) => {}
            Err(error) => return Err(error),
        }
    }
    ensure!(!targets.is_empty(), "no objects passed to undo");
    Ok(targets)
}

/// Returns the command that resumes an undo of files, whose objects may be in several namespaces.
fn resume_with_files(session: &Session, files: &FileArgs, revision: u64) -> String {
    let mut command = "trierarch undo".to_owned();
    for name in &files.filename {
        let _infallible = write!(command, " -f {}", shell_word(name));
    }
    if files.recursive {
        command.push_str(" -R");
    }
    if session.namespace_given {
        let _infallible = write!(command, " -n {}", shell_word(&session.namespace));
    }
    format!("{command} --as-of {revision}")
}

/// Explains why a batch has no steps.
fn nothing_to_restore(batch: &Batch) -> String {
    let reason = match (batch.last_revision, batch.warnings.is_empty()) {
        (0, true) => format!("no such change is recorded, and {}", batch.reach),
        (0, false) => "no such change was found".to_owned(),
        (_, true) => "the objects already have their former content".to_owned(),
        (_, false) => "the objects already have their former content, or stay as the warnings say".to_owned(),
    };
    format!("there is nothing to restore: {reason}")
}

/// Formats the steps with their diffs, or only their names if the diffs are long and were not requested.
fn steps_text(steps: &[Step], args: &Args) -> String {
    let (mut diffs, mut names) = (String::new(), String::new());
    let namespaces: BTreeSet<&String> = steps.iter().filter_map(|step| step.target.namespace.as_ref()).collect();
    for Step { target, before, after } in steps {
        let verb = if before.is_some() { "Update" } else { "Create" };
        let namespace = target.namespace.as_ref().filter(|_| namespaces.len() > 1);
        let title = format!(
            "{verb} {target}{}",
            namespace.map(|name| format!(" in {name}")).unwrap_or_default()
        );
        let diff = diff_text(before.as_ref(), Some(after), args.show_secrets);
        let _infallible = writeln!(diffs, "{title}:\n{diff}");
        let _infallible = writeln!(names, "{title}");
    }
    let count = diffs.lines().count();
    if count <= DIFF_LINES_MAX {
        diffs
    } else if args.diff || args.dry_run || args.show_secrets {
        diffs + &names
    } else {
        format!("{names}\nThe diff has {count} lines. Pass --diff to see it.\n")
    }
}

fn show_warnings(batch: &Batch) {
    for warning in &batch.warnings {
        note(format!("Warning: {}", escaped(warning)));
    }
}
