//! The subcommands of `apply`, which print and change only the last-applied annotation.

use anyhow::{bail, ensure};
use trierarch_client::PatchKind;
use trierarch_console::output::{emit, line};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use super::client_side::MANAGER;
use crate::commands::edit;
use crate::mutate::{self, DryRun, DryRunArgs, Report};
use crate::print::{OutputArgs, yaml};
use crate::select::{self, ListFilter, Selector, Targets};
use crate::{errors, last_applied};

/// The subcommands of `apply`.
#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// Edit the last applied configuration of objects in an editor
    #[command(name = "edit-last-applied")]
    Edit(Box<edit::CommonArgs>),
    /// Store files as the last applied configuration, without applying them
    #[command(name = "set-last-applied")]
    Set(Box<SetArgs>),
    /// Print the last applied configuration of objects
    #[command(name = "view-last-applied")]
    View(Box<ViewArgs>),
}

/// Arguments of `apply set-last-applied`.
#[derive(clap::Args, Debug)]
pub struct SetArgs {
    /// A file, a directory, a URL, or - for standard input (may be repeated)
    #[arg(short, long, value_name = "FILE")]
    filename: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    dry_run: DryRunArgs,
    /// Allow objects that have never been applied
    #[arg(long, bool_flag(false))]
    create_annotation: bool,
}

/// Arguments of `apply view-last-applied`.
#[derive(clap::Args, Debug)]
pub struct ViewArgs {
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
}

pub async fn run(session: &Session, action: &Action) -> anyhow::Result<()> {
    match action {
        Action::Edit(args) => Box::pin(edit::configuration(session, args, MANAGER)).await,
        Action::Set(args) => Box::pin(set(session, args)).await,
        Action::View(args) => Box::pin(view(session, args)).await,
    }
}

/// Checks all objects before it changes the first one.
async fn set(session: &Session, args: &SetArgs) -> anyhow::Result<()> {
    let dry_run = args.dry_run.parse()?;
    let report = Report::new(&args.output, dry_run)?;
    ensure!(!args.filename.is_empty(), "must specify -f");
    let files = FileArgs {
        filename: args.filename.clone(),
        ..FileArgs::default()
    };

    let mut changed = Vec::new();
    for target in select::manifests(session, &files).await? {
        let live = session.get(&target.path()).await?;
        ensure!(
            args.create_annotation || last_applied::text(&live).is_some(),
            "no last-applied-configuration annotation found on resource: {}, to create the annotation, run the command \
             with --create-annotation",
            target.name
        );
        if last_applied::read(&live) == target.object {
            line(format!("set-last-applied {}: no changes required.", target.name))?;
        } else {
            changed.push((target, live));
        }
    }

    let query = mutate::query(dry_run, "kubectl", "");
    for (target, mut live) in changed {
        if dry_run != DryRun::Client {
            let patch = last_applied::patch(&target.object);
            live = mutate::patch(session, &target.path(), &query, PatchKind::Merge, &patch).await?;
        }
        report.show(&live, "configured")?;
    }
    Ok(())
}

async fn view(session: &Session, args: &ViewArgs) -> anyhow::Result<()> {
    let filter = ListFilter {
        labels: args.selector.as_deref().and_then(Selector::labels),
        all: args.all,
        ..ListFilter::default()
    };
    let targets = Targets::new(&args.what, &args.files, &filter).type_selects_all(session.namespace_given);
    let (found, mut failures) = targets.find(session).await?;

    for target in found {
        let applied = last_applied::read(&target.object);
        if applied.as_object().is_some_and(serde_json::Map::is_empty) {
            failures.push(anyhow::anyhow!(
                "no last-applied-configuration annotation found on resource: {}",
                target.name
            ));
            continue;
        }
        match args.output.as_str() {
            "json" => emit(&serde_json::to_string_pretty(&applied).map(|text| text + "\n")?)?,
            "yaml" => emit(&yaml::text(&applied))?,
            other => bail!("Unexpected -o output mode: {other}, the flag 'output' must be one of yaml|json"),
        }
    }
    errors::aggregate(failures)
}
