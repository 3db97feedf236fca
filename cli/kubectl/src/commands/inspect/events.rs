//! `events`: lists events in the order of their last occurrence, or follows them.

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_console::clock;
use trierarch_console::output::{emit, note};
use trierarch_console::terminal::escaped;
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::discovery::Resource;

use crate::describe::parts::{about, event_age, kind_and_name, text};
use crate::print::table::{TableOptions, TablePrinter};
use crate::print::{OutputArgs, Printer};
use crate::select::{self, DEFAULT_PAGE_SIZE, ListFilter, Selector};

/// Arguments of `events`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl events -A --types=Warning         the warnings of the whole cluster
  kubectl events --for pod/web-1 --watch    follow the events of one pod")]
pub struct Args {
    /// Object whose events to show
    #[arg(long = "for", value_name = "TYPE/NAME")]
    object: Option<String>,
    /// Event types to show, separated by commas: Normal, Warning [default: all]
    #[arg(long, value_delimiter = ',')]
    types: Vec<String>,
    /// Show the events of all namespaces
    #[arg(short = 'A', long, bool_flag(false))]
    all_namespaces: bool,
    /// Keep running and print new events
    #[arg(short, long, bool_flag(false))]
    watch: bool,
    /// Omit the header line of the table
    #[arg(long, bool_flag(false))]
    no_headers: bool,
    /// Maximum number of events to fetch per list request
    #[arg(long, default_value_t = DEFAULT_PAGE_SIZE)]
    chunk_size: u32,
    #[command(flatten)]
    output: OutputArgs,
}

impl Args {
    fn shows(&self, event: &Value) -> bool {
        self.types.is_empty()
            || self
                .types
                .iter()
                .any(|kind| kind.eq_ignore_ascii_case(text(&event["type"])))
    }
}

/// Formats batches of events under one header.
struct EventTable(TablePrinter);

impl EventTable {
    fn new(with_namespace: bool, no_headers: bool) -> Self {
        Self(TablePrinter::new(TableOptions {
            with_namespace,
            no_headers,
            ..TableOptions::default()
        }))
    }

    fn format(&mut self, events: &[Value], now: Timestamp) -> String {
        let columns = ["Last Seen", "Type", "Reason", "Object", "Message"].map(|name| json!({"name": name}));
        let row = |event: &Value| {
            let object = kind_and_name(&event["involvedObject"]);
            json!({"cells": [event_age(event, now), event["type"], event["reason"], object, ""],
                "object": {"metadata": {"namespace": event["metadata"]["namespace"]}}})
        };
        let rows: Vec<Value> = events.iter().map(row).collect();
        let aligned = self
            .0
            .print(&[&json!({"columnDefinitions": columns, "rows": rows})], None);

        // A cell is cut after its first line, so the messages are appended to the aligned rows.
        let mut lines: Vec<String> = aligned.lines().map(str::to_owned).collect();
        for (line, event) in lines.iter_mut().rev().zip(events.iter().rev()) {
            line.push_str(&escaped(text(&event["message"]).trim()));
        }
        lines.join("\n") + "\n"
    }
}

/// Runs `kubectl events`.
///
/// # Errors
/// Returns an error if a flag is invalid or the events cannot be read.
pub async fn run(session: &Session, mut args: Args) -> anyhow::Result<()> {
    args.types.retain(|kind| !kind.is_empty());
    let is_known = |kind: &String| kind.eq_ignore_ascii_case("Normal") || kind.eq_ignore_ascii_case("Warning");
    ensure!(args.types.iter().all(is_known), "valid --types are Normal or Warning");
    let printer = args.output.printer()?;

    let fields = match args.object.as_deref() {
        None | Some("") => None,
        Some(object) => Selector::fields(&Box::pin(object_selector(session, object)).await?),
    };
    let filter = ListFilter {
        fields,
        chunk: args.chunk_size,
        ..ListFilter::default()
    };
    let resource = Resource {
        version: "v1".to_owned(),
        kind: "Event".to_owned(),
        plural: "events".to_owned(),
        namespaced: true,
        ..Resource::default()
    };
    let namespace = (!args.all_namespaces).then_some(session.namespace.as_str());
    let path = resource.collection_path(namespace);

    if args.watch {
        let selector = select::query(&filter, 0, "").replacen('?', "&", 1);
        let url = format!("{path}?watch=true{selector}");
        return Box::pin(follow(session, url, &args, printer.as_ref())).await;
    }

    let mut list = Box::pin(select::list(session, &path, &filter, None, "")).await?;
    let mut events = select::items_of(&resource, &mut list);
    events.retain(|event| args.shows(event));
    events.sort_by_cached_key(last_seen);

    if events.is_empty() {
        match namespace {
            Some(namespace) => note(format!("No events found in {namespace} namespace.")),
            None => note("No events found."),
        }
        return Ok(());
    }
    let Some(printer) = printer else {
        return emit(&EventTable::new(args.all_namespaces, args.no_headers).format(&events, clock::now()));
    };
    let list = json!({"apiVersion": "v1", "kind": "EventList", "metadata": {}, "items": events});
    emit(&printer.text(&list, args.output.show_managed_fields, !args.no_headers)?)
}

/// Returns the field selector for the events of `TYPE/NAME`.
async fn object_selector(session: &Session, object: &str) -> anyhow::Result<String> {
    let (kind, name) = object
        .split_once('/')
        .filter(|(_, name)| !name.is_empty())
        .context("--for must be in resource/name form")?;
    ensure!(
        !name.contains('/'),
        "arguments in resource/name form may not have more than one slash"
    );

    let resource = session.discovery().await?.resource(&kind.to_lowercase())?;
    let terms = [
        about("kind", &resource.kind),
        about("apiVersion", &resource.api_version()),
        about("name", name),
    ];
    Ok(terms.join(","))
}

/// Prints the existing events and then new ones, until the server or `--request-timeout` ends the watch.
async fn follow(session: &Session, url: String, args: &Args, printer: Option<&Printer>) -> anyhow::Result<()> {
    let mut table = EventTable::new(args.all_namespaces, args.no_headers);
    let mut is_first = true;
    select::follow(session, url, None, |change, event| {
        if change == "DELETED" || !args.shows(event) {
            return Ok(());
        }

        if !is_first && matches!(printer, Some(Printer::Yaml)) {
            emit("---\n")?;
        }
        emit(&match printer {
            Some(printer) => printer.text(event, args.output.show_managed_fields, is_first && !args.no_headers)?,
            None => table.format(std::slice::from_ref(event), clock::now()),
        })?;
        is_first = false;
        Ok(())
    })
    .await
}

fn last_seen(event: &Value) -> Option<Timestamp> {
    [
        &event["series"]["lastObservedTime"],
        &event["lastTimestamp"],
        &event["eventTime"],
    ]
    .into_iter()
    .find_map(|time| text(time).parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_share_a_header_and_keep_whole_messages() {
        let events = [json!({"type": "Normal", "reason": "Up", "message": "a\nb\n",
            "involvedObject": {"kind": "Pod", "name": "web"}})];
        let header = "LAST SEEN   TYPE     REASON   OBJECT    MESSAGE\n";
        let row = "<unknown>   Normal   Up       Pod/web   a\nb\n";
        let mut table = EventTable::new(false, false);

        assert_eq!(table.format(&events, Timestamp::UNIX_EPOCH), [header, row].concat());
        assert_eq!(table.format(&events, Timestamp::UNIX_EPOCH), row);
    }

    #[test]
    fn times_of_different_precision_are_ordered() {
        let earlier = json!({"lastTimestamp": "2026-01-01T00:00:01Z"});
        let later = json!({"eventTime": "2026-01-01T00:00:01.500000Z"});

        assert!(last_seen(&earlier) < last_seen(&later));
    }
}
