//! `trierarch changes`: lists the recent changes by people and tools, grouped into the commands that made them.

use std::fmt::Write as _;

use serde_json::{Value, json};
use trierarch_console::output::{emit, note};
use trierarch_console::{clock, tabs};
use trierarch_history::{ChangeFilter, ChangedObject, Group};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::globals::Globals;
use trierarch_session::history::kubectl_error;
use trierarch_session::output::{cell, print, time_cell};

use crate::flags::{cluster_flags, past_time};

/// The number of objects that are listed of each command, unless the user asks for all.
const OBJECTS_MAX: usize = 10;

/// Arguments of `changes`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  trierarch changes                             list the recent commands, the newest last
  trierarch changes -n shop --author ann --since 10m
  trierarch undo 812-840                        take one of them back")]
pub struct Args {
    /// List only the changes by this user
    #[arg(long, value_name = "USER", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    author: Option<String>,
    /// List only the changes since a duration ago, such as 10m, or since an RFC 3339 time [default: the whole history]
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// List the changes in all namespaces [default: if you may list Deployments in all of them]
    #[arg(short = 'A', long, bool_flag(false))]
    all_namespaces: bool,
    /// Output format: wide lists more than ten objects of a command
    #[arg(short, long, value_name = "FORMAT", value_parser = ["wide", "json", "yaml"])]
    output: Option<String>,
    #[command(flatten)]
    globals: Globals,
}

/// Runs `changes`.
///
/// # Errors
/// Fails if the arguments are invalid or the history cannot be read.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(Box::pin(list(args)))
}

async fn list(args: &Args) -> anyhow::Result<()> {
    let mut filter = ChangeFilter::default();
    filter.author.clone_from(&args.author);
    filter.since = args
        .since
        .as_deref()
        .map(|text| past_time(text, clock::now()))
        .transpose()?;
    let session = Session::open(&args.globals)?;
    if !args.all_namespaces && (session.namespace_given || !Box::pin(may_list_everywhere(&session)).await?) {
        filter.namespace = Some(session.namespace.clone());
    }
    let changes = Box::pin(trierarch_history::changes(&session.client, &filter))
        .await
        .map_err(kubectl_error)?;
    match args.output.as_deref() {
        Some(format @ ("json" | "yaml")) => {
            print(
                &json!({"items": Value::from_iter(changes.groups.iter().rev().map(item))}),
                format,
            )?;
        }
        _ if changes.groups.is_empty() => note("No changes found."),
        format => {
            emit(&table(
                &changes.groups,
                if format.is_some() { usize::MAX } else { OBJECTS_MAX },
            ))?;
            let flags = cluster_flags(&args.globals);
            note(format!("\nTake a command back with `trierarch undo ID{flags}`."));
        }
    }
    if !changes.unreadable.is_empty() {
        note(format!(
            "Changes of {} resources are omitted, because you may not list them or they have no history.",
            changes.unreadable.len()
        ));
    }
    // The reach is unknown if no resource could be read.
    if !changes.reach.retention.is_zero() {
        note(changes.reach.sentence());
    }
    Ok(())
}

async fn may_list_everywhere(session: &Session) -> anyhow::Result<bool> {
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": {"verb": "list", "group": "apps", "resource": "deployments"}},
    });
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let response: Value = session.client.create(path, &review).await?;
    Ok(response["status"]["allowed"] == true)
}

fn item(group: &Group) -> Value {
    let object = |ChangedObject { target, change, .. }: &ChangedObject| {
        json!({
            "apiVersion": target.api_version, "kind": target.kind, "namespace": target.namespace,
            "name": target.name, "change": change.to_string(),
        })
    };
    json!({
        "id": group.id.to_string(), "time": group.time, "author": group.author, "program": group.program,
        "objects": Value::from_iter(group.objects.iter().map(object)),
    })
}

/// Formats the groups with the newest last, where it stays on the screen.
fn table(groups: &[Group], objects_max: usize) -> String {
    let mut text = "ID\tTIME\tAUTHOR\tPROGRAM\tNAMESPACE\tCHANGE\n".to_owned();
    for group in groups.iter().rev() {
        let (author, program) = (cell(Some(&group.author)), cell(Some(&group.program)));
        let mut start = format!("{}\t{}\t{author}\t{program}", group.id, time_cell(group.time));
        for ChangedObject { target, change, .. } in group.objects.iter().take(objects_max) {
            let namespace = cell(Some(target.namespace.as_deref().unwrap_or_default()));
            let _infallible = writeln!(text, "{start}\t{namespace}\t{change} {target}");
            "\t\t\t".clone_into(&mut start);
        }
        if group.objects.len() > objects_max {
            let _infallible = writeln!(
                text,
                "{start}\t\tand {} more (-o wide)",
                group.objects.len() - objects_max
            );
        }
    }
    tabs::align(&text, 6, 3)
}
