//! `label` and `annotate`: sets, changes and removes labels and annotations.

use std::collections::BTreeMap;

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_client::PatchKind;
use trierarch_console::output::emit;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use crate::mutate::{self, DryRun, DryRunArgs, LocalArgs, ManagerArgs, RecordArgs, Report};
use crate::print::OutputArgs;
use crate::select::{DEFAULT_PAGE_SIZE, FetchedObject, ListFilter, Selector, Targets};
use crate::{errors, three_way};

/// Arguments of `label` and `annotate`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl label pod a tier=web            set a label
  kubectl label pod a tier=db --overwrite change it
  kubectl label pod a tier-               remove it
  kubectl label nodes --all disk=ssd      on every object of a type
  kubectl annotate deploy/shop note='kept for the audit'")]
pub struct Args {
    /// Objects (TYPE NAME... or TYPE/NAME...), followed by KEY=VALUE to set a key or KEY- to remove it
    #[arg(value_name = "WHAT", allow_hyphen_values = false)]
    pub words: Vec<String>,
    #[command(flatten)]
    pub files: FileArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub dry_run: DryRunArgs,
    /// Allow existing values to be overwritten
    #[arg(long, bool_flag(false))]
    pub overwrite: bool,
    /// Print the labels or annotations of the objects
    #[arg(long, bool_flag(false))]
    pub list: bool,
    /// Label selector to filter on, such as app=shop
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    /// Field selector to filter on, such as status.phase=Running
    #[arg(long)]
    pub field_selector: Option<String>,
    /// Select all objects of the given type
    #[arg(long, bool_flag(false))]
    pub all: bool,
    /// Select objects in all namespaces
    #[arg(short = 'A', long, bool_flag(false))]
    pub all_namespaces: bool,
    /// Update the object only if it still has this resource version
    #[arg(long)]
    pub resource_version: Option<String>,
    #[command(flatten)]
    pub manager: ManagerArgs,
    #[command(flatten)]
    pub local: LocalArgs,
    #[command(flatten)]
    pub record: RecordArgs,
}

impl Args {
    fn version(&self) -> Option<&str> {
        self.resource_version.as_deref().filter(|version| !version.is_empty())
    }
}

/// The metadata map that the command modifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetadataMap {
    /// `metadata.labels`.
    Labels,
    /// `metadata.annotations`.
    Annotations,
}

impl MetadataMap {
    const fn field(self) -> &'static str {
        match self {
            Self::Labels => "labels",
            Self::Annotations => "annotations",
        }
    }

    const fn noun(self) -> &'static str {
        match self {
            Self::Labels => "label",
            Self::Annotations => "annotation",
        }
    }

    const fn manager(self) -> &'static str {
        match self {
            Self::Labels => "kubectl-label",
            Self::Annotations => "kubectl-annotate",
        }
    }
}

/// The changes specified on the command line.
#[derive(Debug, Default, PartialEq)]
struct Changes {
    set: BTreeMap<String, String>,
    remove: Vec<String>,
}

/// Splits the arguments into objects and changes. The changes start at the first argument that sets or removes a key.
fn split_arguments(words: &[String], map: MetadataMap) -> anyhow::Result<(Vec<String>, Changes)> {
    let is_change =
        |word: &str| !word.is_empty() && (word.contains('=') && !word.starts_with('=') || word.ends_with('-'));
    let first = words.iter().position(|word| is_change(word)).unwrap_or(words.len());
    let mut changes = Changes::default();
    for word in &words[first..] {
        match word.split_once('=') {
            Some((key, value)) if !key.is_empty() => {
                let problems = trierarch_api::names::label_value(value);
                if map == MetadataMap::Labels && !problems.is_empty() {
                    bail!("invalid label value: {word:?}: {}", problems.join(";"));
                }
                changes.set.insert(key.to_owned(), value.to_owned());
            }
            None if word.ends_with('-') && word.len() > 1 => changes.remove.push(word[..word.len() - 1].to_owned()),
            _ => bail!("all resources must be specified before {} changes: {word}", map.noun()),
        }
    }

    let conflicts: Vec<&str> = changes
        .remove
        .iter()
        .map(String::as_str)
        .filter(|key| changes.set.contains_key(*key))
        .collect();
    match map {
        _ if conflicts.is_empty() => {}
        MetadataMap::Labels => bail!("can not both modify and remove a label in the same command"),
        MetadataMap::Annotations => bail!(
            "can not both modify and remove the following annotation(s) in the same command: {}",
            conflicts.join(", ")
        ),
    }
    Ok((words[..first].to_vec(), changes))
}

/// Runs `kubectl label` or `kubectl annotate`.
///
/// # Errors
/// Returns the errors for all objects, worded as in kubectl. One failure does not stop the remaining objects.
pub async fn run(session: &Session, args: Args, map: MetadataMap) -> anyhow::Result<()> {
    let dry_run = args.dry_run.parse()?;
    let report = Report::new(&args.output, dry_run)?;
    let (resource_args, changes) = split_arguments(&args.words, map)?;
    if resource_args.is_empty() && args.files.is_empty() {
        bail!("one or more resources must be specified as <resource> <name> or <resource>/<name>");
    }
    if changes == Changes::default() && !args.list {
        bail!("at least one {} update is required", map.noun());
    }
    if args.list && args.output.output.as_ref().is_some_and(|format| !format.is_empty()) {
        bail!("--list and --output may not be specified together");
    }
    args.local.check(dry_run)?;
    if args.local.local && !resource_args.is_empty() {
        bail!("can only use local files by -f pod.yaml or --filename=pod.json when --local=true is set");
    }

    let filter = ListFilter {
        labels: args.selector.as_deref().and_then(Selector::labels),
        fields: args.field_selector.as_deref().and_then(Selector::fields),
        all_namespaces: args.all_namespaces,
        all: args.all,
        chunk: DEFAULT_PAGE_SIZE,
    };
    let (found, mut failures) = Targets::new(&resource_args, &args.files, &filter)
        .local(args.local.local)
        .find(session)
        .await?;
    let has_several = filter.replaces_names() || found.len() + failures.len() > 1;
    if args.version().is_some() && has_several {
        bail!("--resource-version may only be used with a single resource");
    }

    let mode = if args.list || args.local.local {
        DryRun::Client
    } else {
        dry_run
    };
    for target in found {
        match Box::pin(update(session, &args, map, &changes, mode, &target)).await {
            Ok((object, _)) if args.list => list(&target, &object, map, has_several)?,
            Ok((object, operation)) => report.show(&object, &operation)?,
            Err(error) => failures.push(error),
        }
    }
    errors::aggregate(failures)
}

/// Changes one object, and returns the result and the operation to report.
async fn update(
    session: &Session,
    args: &Args,
    map: MetadataMap,
    changes: &Changes,
    dry_run: DryRun,
    target: &FetchedObject,
) -> anyhow::Result<(Value, String)> {
    let present = target.object["metadata"][map.field()]
        .as_object()
        .cloned()
        .unwrap_or_default();
    if !args.overwrite {
        reject_overwrites(&present, changes, map)?;
    }

    let (change, operation) = build_patch(&present, changes, map);
    let mut object = target.object.clone();
    if let Some(change) = &change {
        if dry_run != DryRun::Client {
            args.record.stamp(&mut object);
        }
        trierarch_api::merge::json::merge(&mut object, change);
    }
    if dry_run == DryRun::Client {
        return Ok((object, operation));
    }

    if map == MetadataMap::Labels {
        for key in changes.remove.iter().filter(|key| !present.contains_key(*key)) {
            emit(&format!("label {key:?} not found.\n"))?;
        }
    }
    if change.is_some() {
        let mut patch = three_way::patch(None, &target.object, &object, &target.object);
        if let Some(version) = args.version() {
            patch["metadata"]["resourceVersion"] = json!(version);
        }
        let query = mutate::query(dry_run, args.manager.or(map.manager()), "");
        object = mutate::patch(session, &target.path(), &query, PatchKind::Merge, &patch).await?;
    }
    Ok((object, operation))
}

/// Implements `--list`.
fn list(target: &FetchedObject, object: &Value, map: MetadataMap, has_heading: bool) -> anyhow::Result<()> {
    if has_heading {
        let resource = &target.resource;
        emit(&format!(
            "Listing {} for {}.{}/{}:\n",
            map.field(),
            resource.kind,
            resource.group,
            target.name
        ))?;
    }

    let indent = if has_heading { " " } else { "" };
    for (key, value) in object["metadata"][map.field()].as_object().into_iter().flatten() {
        emit(&format!("{indent}{key}={}\n", value.as_str().unwrap_or_default()))?;
    }
    Ok(())
}

fn reject_overwrites(
    present: &serde_json::Map<String, Value>,
    changes: &Changes,
    map: MetadataMap,
) -> anyhow::Result<()> {
    let mut conflicts = Vec::new();
    for (key, value) in &changes.set {
        if map == MetadataMap::Annotations && key == mutate::CHANGE_CAUSE_ANNOTATION {
            continue;
        }
        if let Some(old) = present.get(key).filter(|old| *old != value) {
            conflicts.push(match map {
                MetadataMap::Labels => format!(
                    "'{key}' already has a value ({}), and --overwrite is false",
                    old.as_str().unwrap_or_default()
                ),
                MetadataMap::Annotations => {
                    format!("'{key}' already has a value ({})", old.as_str().unwrap_or_default())
                }
            });
        }
    }
    match (conflicts.len(), map) {
        (0, _) => Ok(()),
        (_, MetadataMap::Annotations) => bail!(
            "--overwrite is false but found the following declared annotation(s): {}",
            conflicts.join("; ")
        ),
        (1, MetadataMap::Labels) => bail!("{}", conflicts[0]),
        (_, MetadataMap::Labels) => bail!("[{}]", conflicts.join(", ")),
    }
}

/// Returns the patch, if one is needed, and the operation to report, such as "labeled".
fn build_patch(
    present: &serde_json::Map<String, Value>,
    changes: &Changes,
    map: MetadataMap,
) -> (Option<Value>, String) {
    let mut members = serde_json::Map::new();
    for (key, value) in &changes.set {
        if present.get(key).and_then(Value::as_str) != Some(value) {
            members.insert(key.clone(), json!(value));
        }
    }
    let sets = !members.is_empty();
    for key in changes.remove.iter().filter(|key| present.contains_key(*key)) {
        members.insert(key.clone(), Value::Null);
    }
    let removes = members.values().any(Value::is_null);
    let operation = match (map, sets, removes) {
        (MetadataMap::Annotations, ..) => "annotated",
        (MetadataMap::Labels, true, true) => "modified",
        (MetadataMap::Labels, true, false) => "labeled",
        (MetadataMap::Labels, false, true) => "unlabeled",
        (MetadataMap::Labels, false, false) => "not labeled",
    };
    (
        (!members.is_empty()).then(|| json!({"metadata": {map.field(): members}})),
        operation.to_owned(),
    )
}

/// Parses `a=b,c=d` into a JSON object.
///
/// # Errors
/// Returns an error if a pair has no key or no `=`. Empty text is an error too, because as a selector it would match
/// everything.
pub fn parse_pairs(text: &str) -> anyhow::Result<Value> {
    let mut map = serde_json::Map::new();
    for pair in text.split(',') {
        let Some((key, value)) = pair.split_once('=').filter(|(key, _)| !key.is_empty()) else {
            bail!("unexpected label spec: {pair}")
        };
        map.insert(key.trim().to_owned(), json!(value.trim_start_matches('=').trim()));
    }
    Ok(Value::Object(map))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn arguments_are_split_into_objects_and_changes() {
        let (what, changes) = split_arguments(&words("pod a b x=1 y- z="), MetadataMap::Labels).expect("it is clear");
        assert_eq!(what, ["pod", "a", "b"]);
        assert_eq!(
            (
                changes.set.get("x").map(String::as_str),
                changes.set.get("z").map(String::as_str),
                changes.remove
            ),
            (Some("1"), Some(""), vec!["y".to_owned()])
        );
        assert!(
            split_arguments(&words("pod a x=1 b"), MetadataMap::Labels).is_err()
                && split_arguments(&words("pod a x=1 x-"), MetadataMap::Labels).is_err()
        );
    }

    #[test]
    fn patch_contains_only_changed_keys() {
        let present = json!({"x": "1", "y": "2"});
        let present = present.as_object().expect("a map");
        let parse_changes = |text: &str| split_arguments(&words(text), MetadataMap::Labels).expect("clear").1;
        assert_eq!(
            build_patch(present, &parse_changes("x=1"), MetadataMap::Labels),
            (None, "not labeled".to_owned())
        );
        assert_eq!(
            build_patch(present, &parse_changes("x=3"), MetadataMap::Labels),
            (Some(json!({"metadata": {"labels": {"x": "3"}}})), "labeled".to_owned())
        );
        assert_eq!(
            build_patch(present, &parse_changes("y-"), MetadataMap::Labels),
            (
                Some(json!({"metadata": {"labels": {"y": null}}})),
                "unlabeled".to_owned()
            )
        );
        let error = reject_overwrites(present, &parse_changes("x=3"), MetadataMap::Labels)
            .expect_err("it would change")
            .to_string();
        assert_eq!(error, "'x' already has a value (1), and --overwrite is false");
        assert_eq!(parse_pairs("a=b,c==d").expect("pairs"), json!({"a": "b", "c": "d"}));
    }
}
