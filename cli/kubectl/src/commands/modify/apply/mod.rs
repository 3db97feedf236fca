//! `apply`: creates or updates objects to match files, and keeps the fields that other clients have added.

mod apply_set;
mod client_side;
mod configuration;
mod migration;
pub(super) mod prune;
pub(super) mod server_side;
mod single;

use anyhow::{bail, ensure};
use serde_json::Value;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;
use trierarch_session::path_segment::subresource_suffix;

use self::apply_set::ApplySet;
use self::client_side::ClientSide;
use self::prune::{Kept, PruneArgs, Pruner};
use self::server_side::{ModeArgs, ServerSide};
use self::single::target_of;
pub use self::single::{apply_object, check_object, last_applied_object, warn_if_deleting};
use crate::deletion::{DeleteArgs, Deletion};
use crate::errors;
use crate::mutate::{DryRun, DryRunArgs, RecordArgs, Report, ValidateArgs};
use crate::print::OutputArgs;
use crate::print::printer::list_of;
use crate::select::{FetchedObject, Selector};

/// Arguments of `apply`.
#[derive(clap::Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    mut_arg("force", |flag| flag.help("Delete and recreate an object that cannot be patched")),
    mut_arg("wait", |flag| flag.help("Has no effect: --force always waits for the deletion")),
    after_help = "\
Examples:
  kubectl apply -f app.yaml                       create or update the objects in a file
  kubectl apply -f deploy/ -R                     apply all files in a directory, recursively
  kubectl apply -f app.yaml --dry-run=server      validate on the server without storing
  kubectl apply --server-side -f app.yaml         merge on the server, tracking field ownership
  kubectl apply -f deploy/ --prune -l app=shop    also delete what the files no longer have
  kubectl apply view-last-applied deploy/shop     print the last applied configuration"
)]
pub struct Args {
    #[command(subcommand)]
    pub action: Option<configuration::Action>,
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
    #[command(flatten)]
    pub mode: ModeArgs,
    #[command(flatten)]
    pub pruning: PruneArgs,
    #[command(flatten)]
    pub delete: DeleteArgs,
    #[command(flatten)]
    pub record: RecordArgs,
    /// With --prune, consider objects with any labels; cannot be used with --selector
    #[arg(long, bool_flag(false))]
    pub all: bool,
    /// With --prune, the object that tracks what was applied, by default a Secret; needs KUBECTL_APPLYSET=true
    #[arg(long, value_name = "[TYPE/]NAME")]
    pub applyset: Option<String>,
    /// With --server-side, the subresource to apply to, such as status
    #[arg(long)]
    pub subresource: Option<String>,
    /// Overwrite fields that have changed since the last apply; if false, such an object is an error
    #[arg(long, bool_flag(true))]
    pub overwrite: bool,
    /// Allow the use of the server's OpenAPI schema; this kubectl always uses its built-in schemas
    #[arg(long, bool_flag(true))]
    pub openapi_patch: bool,
}

impl Args {
    fn labels(&self) -> Option<Selector> {
        self.selector.as_deref().and_then(Selector::labels)
    }

    fn parent(&self) -> Option<&str> {
        self.applyset.as_deref().filter(|text| !text.is_empty())
    }

    fn check(&self, dry_run: DryRun) -> anyhow::Result<()> {
        ensure!(!self.files.is_empty(), "must specify one of -f and -k");
        ensure!(
            self.overwrite || !self.mode.force_conflicts,
            "--overwrite=false cannot be used with --force-conflicts"
        );
        self.mode.check()?;

        if self.mode.server_side {
            ensure!(
                dry_run != DryRun::Client,
                "--dry-run=client doesn't work with --server-side (did you mean --dry-run=server instead?)"
            );
            ensure!(!self.delete.force, "--force cannot be used with --server-side");
        } else if self.subresource.as_ref().is_some_and(|name| !name.is_empty()) {
            bail!("--subresource can only be specified for --server-side");
        }
        ensure!(
            dry_run != DryRun::Server || !self.delete.force,
            "--dry-run=server cannot be used with --force"
        );

        self.check_pruning()
    }

    fn check_pruning(&self) -> anyhow::Result<()> {
        let has_selector = self.selector.as_ref().is_some_and(|text| !text.is_empty());
        ensure!(
            !self.all || !has_selector,
            "cannot set --all and --selector at the same time"
        );
        if !self.pruning.prune {
            ensure!(self.parent().is_none(), "--applyset requires --prune");
            return Ok(());
        }

        ensure!(!self.delete.force, "--force cannot be used with --prune");
        if self.parent().is_some() {
            let has_allowlist = !self.pruning.prune_allowlist.is_empty();
            for (flag, is_set) in [
                ("all", self.all),
                ("selector", has_selector),
                ("prune-allowlist", has_allowlist),
            ] {
                ensure!(!is_set, "--{flag} is incompatible with --applyset");
            }
            return Ok(());
        }

        ensure!(
            self.all || self.labels().is_some(),
            "all resources selected for prune without explicitly passing --all. To prune all resources, pass the --all \
             flag. If you did not mean to prune all resources, specify a label selector"
        );
        ensure!(
            !self.mode.server_side,
            "--prune is in alpha and doesn't currently work on objects created by server-side apply"
        );
        Ok(())
    }
}

/// Where a file is merged with the live object.
enum Method<'a> {
    Client(ClientSide<'a>),
    Server(ServerSide<'a>),
}

impl<'a> Method<'a> {
    fn new(args: &'a Args, deletion: Deletion<'a>) -> anyhow::Result<Self> {
        let dry_run = deletion.dry_run;
        let manager = args.mode.manager();
        let validation = args.validate.parse()?;
        let timeout = args.delete.timeout()?;

        Ok(if args.mode.server_side {
            Self::Server(ServerSide {
                dry_run,
                manager,
                validation,
                force: args.mode.force_conflicts,
                suffix: subresource_suffix(args.subresource.as_deref())?,
            })
        } else {
            Self::Client(ClientSide {
                dry_run,
                manager,
                validation,
                overwrite: args.overwrite,
                force: args.delete.force,
                deletion,
                timeout,
            })
        })
    }

    async fn apply(&self, session: &Session, target: &FetchedObject) -> anyhow::Result<(Value, &'static str)> {
        match self {
            Self::Client(method) => Box::pin(method.apply(session, target)).await,
            Self::Server(method) => Ok((Box::pin(method.apply(session, target)).await?, "serverside-applied")),
        }
    }
}

/// Runs `kubectl apply`.
///
/// # Errors
/// Returns errors worded as in kubectl. Every object is attempted, even if an earlier one fails, but nothing is pruned
/// then.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    if let Some(action) = &args.action {
        return Box::pin(configuration::run(session, action)).await;
    }

    let dry_run = args.dry_run.parse()?;
    args.check(dry_run)?;
    let report = Report::new(&args.output, dry_run)?;
    let deletion = args.delete.deletion(dry_run)?;
    let method = Method::new(&args, deletion)?;

    let (mut targets, mut failures) = Box::pin(load(session, &args)).await?;
    let discovery = session.discovery().await?;
    let mut apply_set = None;
    let mut prunable = Vec::new();
    if let Some(parent) = args.parent() {
        let opened = ApplySet::begin(session, parent, &mut targets, dry_run, args.validate.parse()?);
        apply_set = Some(Box::pin(opened).await?);
    } else {
        prunable = args.pruning.resources(&discovery)?;
    }

    let mut kept = Kept::default();
    let mut applied = Vec::new();
    for target in targets {
        match method.apply(session, &target).await {
            Ok((object, operation)) => {
                warn_if_deleting(&object);
                kept.add(&target, &object);
                if report.shows_objects() {
                    applied.push(object);
                } else {
                    report.show(&object, operation)?;
                }
            }
            Err(error) => failures.push(error),
        }
    }
    match applied.len() {
        0 => {}
        1 => report.show(&applied[0], "")?,
        _ => report.show(&list_of(applied), "")?,
    }

    // An object whose file or request has failed would look like one that the user has removed.
    errors::aggregate(failures)?;
    let pruner = Pruner {
        session,
        report: &report,
        deletion,
        kept: &kept,
    };
    match apply_set {
        Some(apply_set) => Box::pin(apply_set.finish(&pruner)).await,
        None => Box::pin(pruner.prune_by_labels(&prunable, args.labels().as_ref())).await,
    }
}

/// Returns at least one object to apply, and the errors of the others.
async fn load(session: &Session, args: &Args) -> anyhow::Result<(Vec<FetchedObject>, Vec<anyhow::Error>)> {
    let (loaded, mut failures) = args.pruning.load(session, &args.files, args.labels().as_ref()).await?;
    let mut targets = Vec::new();
    for manifest in loaded {
        let discovery = session.discovery().await?;
        match target_of(&discovery, session, manifest) {
            Ok(mut target) => {
                args.record.stamp(&mut target.object);
                targets.push(target);
            }
            Err(error) => failures.push(error),
        }
    }

    if targets.is_empty() {
        errors::aggregate(failures)?;
        bail!("no objects passed to apply");
    }
    Ok((targets, failures))
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    #[test]
    fn pruning_needs_exactly_one_explicit_scope() {
        for (flags, is_valid) in [
            ("--all", true),
            ("--selector=a", true),
            ("--applyset=a --server-side", true),
            ("--selector=", false),
            ("--selector=\t", false),
            ("--selector=\t --all", false),
            ("--applyset=", false),
            ("--applyset=a --all", false),
            ("--applyset=a --prune-allowlist=core/v1/Pod", false),
            ("--all --force", false),
            ("--all --server-side", false),
        ] {
            let line = format!("apply -f a --prune {flags}");
            let command = Args::augment_args(clap::Command::new("apply"));
            let args = Args::from_arg_matches(&command.try_get_matches_from(line.split(' ')).unwrap()).unwrap();
            assert_eq!(args.check(DryRun::No).is_ok(), is_valid, "{line}");
        }
    }
}
