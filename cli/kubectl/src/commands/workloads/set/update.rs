//! The loop of all `set` subcommands: select objects, change a copy of each, and send the difference.

use anyhow::{bail, ensure};
use serde_json::{Value, json};
use trierarch_client::PatchKind;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use crate::mutate::{self, DryRun, DryRunArgs, LocalArgs, ManagerArgs, RecordArgs, Report};
use crate::print::OutputArgs;
use crate::select::{DEFAULT_PAGE_SIZE, FetchedObject, ListFilter, Selector, Targets};
use crate::{errors, three_way};

/// The flags of all `set` subcommands.
#[derive(clap::Args, Debug)]
pub struct UpdateArgs {
    #[command(flatten)]
    pub files: FileArgs,
    /// Label selector to filter on, such as app=shop
    #[arg(short = 'l', long)]
    selector: Option<String>,
    /// Select all objects of the given type
    #[arg(long, bool_flag(false))]
    all: bool,
    #[command(flatten)]
    pub local: LocalArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub dry_run: DryRunArgs,
    #[command(flatten)]
    manager: ManagerArgs,
    #[command(flatten)]
    record: RecordArgs,
}

/// What a subcommand does to each object.
pub trait Change {
    /// The text after the name of a changed object.
    const OPERATION: &'static str;
    /// Whether an object that already has the new value is sent and reported too.
    const REPORTS_UNCHANGED: bool = false;

    /// Changes the object. After an error nothing is sent for it.
    fn apply(&self, object: &mut Value) -> anyhow::Result<()>;

    /// Returns the resource version that the object must have on the server.
    fn required_version(&self) -> Option<&str> {
        None
    }
}

impl UpdateArgs {
    /// Returns the selected objects, or an error if any of them cannot be read.
    pub async fn find(&self, session: &Session, words: &[String]) -> anyhow::Result<Vec<FetchedObject>> {
        ensure!(
            !words.is_empty() || !self.files.is_empty(),
            "one or more resources must be specified as <resource> <name> or <resource>/<name>"
        );

        let labels = self.selector.as_deref().and_then(Selector::labels);
        let filter = ListFilter {
            labels,
            all: self.all,
            chunk: DEFAULT_PAGE_SIZE,
            ..ListFilter::default()
        };
        let targets = Targets::new(words, &self.files, &filter).local(self.local.local);
        let (found, failures) = Box::pin(targets.find(session)).await?;
        errors::aggregate(failures)?;
        Ok(found)
    }

    /// Applies a change to all selected objects and prints the results.
    pub async fn run<C: Change>(&self, session: &Session, words: &[String], change: &C) -> anyhow::Result<()> {
        let dry_run = self.dry_run.parse()?;
        self.local.check(dry_run)?;
        let report = Report::new(&self.output, dry_run)?;

        let mut failures = Vec::new();
        for target in self.find(session, words).await? {
            match self.update(session, &target, change, dry_run).await {
                Ok(Some(object)) => report.show(&object, C::OPERATION)?,
                Ok(None) => {}
                Err(error) => failures.push(error),
            }
        }
        errors::aggregate(failures)
    }

    /// Changes one object, and returns it if it is to be reported.
    async fn update<C: Change>(
        &self,
        session: &Session,
        target: &FetchedObject,
        change: &C,
        dry_run: DryRun,
    ) -> anyhow::Result<Option<Value>> {
        let mut object = target.object.clone();
        change.apply(&mut object)?;
        self.record.stamp(&mut object);
        if object == target.object && !C::REPORTS_UNCHANGED {
            return Ok(None);
        }
        if self.local.local || dry_run == DryRun::Client {
            return Ok(Some(object));
        }

        let schema = three_way::schema_of(&target.resource.group, &target.resource.version, &target.resource.kind);
        let mut patch = three_way::patch(schema.as_deref(), &target.object, &object, &target.object);
        if let Some(version) = change.required_version() {
            patch["metadata"]["resourceVersion"] = json!(version);
        }

        let kind = if schema.is_some() {
            PatchKind::Strategic
        } else {
            PatchKind::Merge
        };
        let query = mutate::query(dry_run, self.manager.or("kubectl-set"), "");
        mutate::patch(session, &target.path(), &query, kind, &patch)
            .await
            .map(Some)
    }
}

/// Splits the arguments into objects and the changes that follow them.
pub fn split_arguments(words: &[String], is_change: fn(&str) -> bool) -> anyhow::Result<(&[String], &[String])> {
    let (objects, changes) = words.split_at(words.iter().position(|word| is_change(word)).unwrap_or(words.len()));
    if let Some(word) = changes.iter().find(|word| !is_change(word)) {
        bail!("all resources must be specified before the changes: {word}");
    }
    Ok((objects, changes))
}

/// Returns whether an argument has the form `NAME=VALUE`.
pub fn is_assignment(word: &str) -> bool {
    word.contains('=') && !word.starts_with('=')
}
