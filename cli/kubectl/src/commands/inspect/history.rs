//! `kubectl history`: lists the versions of an object, or the recently deleted objects of a resource type.

use std::fmt::Write as _;

use anyhow::{bail, ensure};
use serde_json::{Value, json};
use trierarch_console::output::{emit, note};
use trierarch_console::tabs;
use trierarch_history::{Change, Deletions, Error, Reach, Version};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::history::{kubectl_error, resolve, target_of};
use trierarch_session::output::{cell, diff_text, print, time_cell};

/// Arguments of `history`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl history deployment/web                      show who changed what, and when
  kubectl history configmaps                          list the recently deleted ConfigMaps
  kubectl history cm/settings --revision 812 -o yaml  print one version")]
pub struct Args {
    /// Object as TYPE/NAME or TYPE NAME, or only TYPE, several types or all to list the recently deleted objects
    #[arg(required = true, num_args = 1..=2, value_name = "TYPE[/NAME]")]
    object: Vec<String>,
    /// Show only the version with this revision
    #[arg(long)]
    revision: Option<u64>,
    /// List the versions without their diffs
    #[arg(long, bool_flag(false))]
    no_diff: bool,
    /// Show the values of a Secret in diffs
    #[arg(long, bool_flag(false))]
    show_secrets: bool,
    /// List the deleted objects of all namespaces
    #[arg(short = 'A', long, bool_flag(false))]
    all_namespaces: bool,
    /// Print whole objects in this format, including the values of a Secret
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json", "yaml"])]
    output: Option<String>,
}

/// Runs `history`.
///
/// # Errors
/// Fails if the arguments are invalid or the history cannot be read.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    if let [types] = &args.object[..]
        && !types.contains('/')
    {
        return Box::pin(list_deleted(session, types, &args)).await;
    }
    let target = resolve(session, &args.object).await?;
    ensure!(
        !args.all_namespaces,
        "a resource cannot be retrieved by name across all namespaces"
    );
    let history = trierarch_history::fetch(&session.client, &target)
        .await
        .map_err(kubectl_error)?;
    if let Some(revision) = args.revision {
        let version = history.versions.iter().find(|version| version.revision == revision);
        match (version.map(|version| &version.object), &args.output) {
            (Some(Some(object)), Some(format)) => return print(object, format),
            (Some(_), None) => {}
            _ => bail!(Error::NoSuchRevision(target, revision)),
        }
    }
    if let Some(format) = &args.output {
        return print_items(history.versions, format);
    }
    emit(&versions_text(&history.versions, &args))?;
    note(format!("\n{}", history.reach()));
    Ok(())
}

async fn list_deleted(session: &Session, types: &str, args: &Args) -> anyhow::Result<()> {
    ensure!(args.revision.is_none(), "--revision needs the name of an object");
    let (discovery, mut resources) = (session.discovery().await?, Vec::new());
    for word in types.split(',') {
        ensure!(
            !word.is_empty(),
            "the resource type is empty: name one, such as configmaps"
        );
        resources.extend(discovery.category_or_resource(word)?);
    }
    let shows_namespace = args.all_namespaces && resources.iter().any(|resource| resource.namespaced);
    let mut deletions = Deletions {
        items: Vec::new(),
        reach: Reach::default(),
    };
    for resource in &resources {
        let mut collection = target_of(resource, &session.namespace, "");
        collection.namespace.take_if(|_| args.all_namespaces);
        let Deletions { items, mut reach } = trierarch_history::deletions(&session.client, &collection)
            .await
            .map_err(kubectl_error)?;
        reach.is_truncated |= deletions.reach.is_truncated;
        deletions.items.extend(items);
        deletions.reach = reach;
    }
    if let Some(format) = &args.output {
        let versions = deletions.items.into_iter().map(|deletion| Version {
            revision: deletion.revision,
            time: deletion.time,
            author: deletion.author,
            change: Change::Deleted,
            object: Some(deletion.object),
        });
        return print_items(versions.collect(), format);
    }
    let reach = deletions.reach.sentence();
    if deletions.items.is_empty() {
        let plurals = Vec::from_iter(resources.iter().map(|resource| resource.plural.as_str()));
        note(format!("No deleted {} found. {reach}", plurals.join(", ")));
        return Ok(());
    }
    let mut table = format!(
        "{}NAME\tDELETED\tAUTHOR\n",
        if shows_namespace { "NAMESPACE\t" } else { "" }
    );
    for deletion in &deletions.items {
        if shows_namespace {
            write!(
                table,
                "{}\t",
                cell(Some(deletion.target.namespace.as_deref().unwrap_or_default()))
            )?;
        }
        let name = if resources.len() > 1 {
            deletion.target.to_string()
        } else {
            cell(Some(&deletion.target.name))
        };
        let author = cell(deletion.author.as_deref());
        writeln!(table, "{name}\t{}\t{author}", time_cell(deletion.time))?;
    }
    emit(&tabs::align(&table, 6, 3))?;
    note(format!("\n{reach}"));
    Ok(())
}

/// Formats a table of the versions, followed by the diff of each that has an earlier object to compare with.
fn versions_text(versions: &[Version], args: &Args) -> String {
    let (mut table, mut diffs) = ("REVISION\tTIME\tAUTHOR\tCHANGE\n".to_owned(), String::new());
    let mut before = None;
    for Version {
        revision,
        time,
        author,
        change,
        object,
    } in versions
    {
        if args.revision.is_none_or(|wanted| wanted == *revision) {
            let author = cell(author.as_deref());
            let _infallible = writeln!(table, "{revision}\t{}\t{author}\t{change}", time_cell(*time));
            let is_comparable = before.is_some() && object.is_some() && *change != Change::DeletionRequested;
            let has_diff = !args.no_diff && (is_comparable || args.revision.is_some());
            let diff = has_diff.then(|| diff_text(before, object.as_ref(), args.show_secrets));
            if let Some(diff) = diff.filter(|diff| !diff.is_empty()) {
                let _infallible = write!(diffs, "\nRevision {revision} by {author}:\n{diff}");
            }
        }
        if *change != Change::DeletionRequested {
            before = object.as_ref().or(before);
        }
    }
    tabs::align(&table, 6, 3) + &diffs
}

fn print_items(versions: Vec<Version>, format: &str) -> anyhow::Result<()> {
    let item = |version: Version| {
        json!({
            "revision": version.revision, "time": version.time, "author": version.author,
            "change": version.change.to_string(), "object": version.object,
        })
    };
    print(
        &json!({"items": Value::from_iter(versions.into_iter().map(item))}),
        format,
    )
}
