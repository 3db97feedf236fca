//! `get`: prints objects as tables or in another output format, and optionally watches them.

use std::pin::pin;

use anyhow::bail;
use futures::StreamExt as _;
use serde_json::{Value, json};
use trierarch_api::json::at;
use trierarch_api::{ApiError, Reason};
use trierarch_client::{Request, watch};
use trierarch_console::jsonpath::{self, JsonPath, SortKey};
use trierarch_console::output::{emit, emit_bytes, note};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;
use trierarch_session::path_segment::subresource_suffix;

use crate::errors::{self, Usage};
use crate::print::printer::{list_of, remove_managed_fields};
use crate::print::table::{Table, TableOptions, TablePrinter, sort_rows};
use crate::print::{OutputArgs, Printer};
use crate::select::{self, DEFAULT_PAGE_SIZE, ListFilter, ObjectSelection, Selector, Targets};

const TABLE_ACCEPT: &str =
    "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";

/// Arguments of `get`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl get pods -o wide                                 pods in the namespace, with node names and IP addresses
  kubectl get deploy,svc -l app=shop                       several types, by label
  kubectl get pod/a svc/b                                  named objects of different types
  kubectl get pods -A --field-selector spec.nodeName=n1    the pods on one node
  kubectl get pods -w                                      list pods, then watch for changes
  kubectl get pods -o jsonpath='{.items[*].status.podIP}'
  kubectl get nodes -o custom-columns=NAME:.metadata.name,CPU:.status.capacity.cpu")]
pub struct Args {
    /// Objects to get: TYPE, TYPE NAME..., TYPE/NAME..., or a comma-separated list of types
    #[arg(value_name = "WHAT")]
    pub what: Vec<String>,
    #[command(flatten)]
    pub files: FileArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    /// Label selector to filter on, such as app=shop,tier!=db
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    /// Field selector to filter on, such as status.phase=Running
    #[arg(long)]
    pub field_selector: Option<String>,
    /// List objects in all namespaces
    #[arg(short = 'A', long, bool_flag(false))]
    pub all_namespaces: bool,
    /// Print the objects, then watch for changes
    #[arg(short, long, bool_flag(false))]
    pub watch: bool,
    /// Watch for changes without printing the objects first
    #[arg(long, bool_flag(false))]
    pub watch_only: bool,
    /// With --watch or --watch-only, print the event type of each change
    #[arg(long, bool_flag(false))]
    pub output_watch_events: bool,
    /// Do not fail if a requested object does not exist
    #[arg(long, bool_flag(false))]
    pub ignore_not_found: bool,
    /// Do not print column headers
    #[arg(long, bool_flag(false))]
    pub no_headers: bool,
    /// Show all labels in the last column
    #[arg(long, bool_flag(false))]
    pub show_labels: bool,
    /// Comma-separated label keys to show as additional columns
    #[arg(short = 'L', long, value_delimiter = ',')]
    pub label_columns: Vec<String>,
    /// Prefix each name with its resource type
    #[arg(long, bool_flag(false))]
    pub show_kind: bool,
    /// JSONPath expression to sort by, such as .metadata.creationTimestamp
    #[arg(long)]
    pub sort_by: Option<String>,
    /// Subresource to get, such as status or scale
    #[arg(long)]
    pub subresource: Option<String>,
    /// Send a GET request to this raw API path and print the response
    #[arg(long, value_name = "PATH", conflicts_with = "kustomize")]
    #[arg(conflicts_with_all = ["filename", "output", "template", "field_selector", "sort_by", "subresource"])]
    pub raw: Option<String>,
    /// Maximum number of objects to fetch per list request
    #[arg(long, default_value_t = DEFAULT_PAGE_SIZE)]
    pub chunk_size: u32,
    /// Use the table columns that the server provides
    #[arg(long, bool_flag(true))]
    pub server_print: bool,
}

impl Args {
    fn validate(&self) -> anyhow::Result<()> {
        if self.raw.is_some() {
            if self.watch || self.watch_only || !self.what.is_empty() || self.selector.is_some() {
                bail!("arguments may not be passed when --raw is specified");
            }
            return Ok(());
        }
        if self.what.is_empty() && self.files.is_empty() {
            note(
                "You must specify the type of resource to get. Use \"kubectl api-resources\" for a complete list of supported resources.\n",
            );
            let hint = "Use \"kubectl explain <resource>\" for a detailed description of that resource (e.g. kubectl explain pods).";
            return Err(Usage {
                verb: "get",
                message: format!("Required resource not specified.\n{hint}"),
            }
            .into());
        }
        if self.output_watch_events && !(self.watch || self.watch_only) {
            return Err(Usage {
                verb: "get",
                message: "--output-watch-events option can only be used with --watch or --watch-only".to_owned(),
            }
            .into());
        }
        if self.show_labels
            && self
                .output
                .output
                .as_deref()
                .is_some_and(|form| !form.is_empty() && form != "wide")
        {
            bail!(
                "--show-labels option cannot be used with {} printer",
                self.output.output.as_deref().unwrap_or_default()
            );
        }
        Ok(())
    }

    fn list_options(&self) -> ListFilter {
        ListFilter {
            labels: self.selector.as_deref().and_then(Selector::labels),
            fields: self.field_selector.as_deref().and_then(Selector::fields),
            all_namespaces: self.all_namespaces,
            all: false,
            chunk: if self.sort_by.is_some() { 0 } else { self.chunk_size },
        }
    }
}

/// Runs `kubectl get`.
///
/// # Errors
/// Returns an error, worded as in kubectl, if the arguments are invalid or a request fails.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    args.validate()?;
    if let Some(path) = &args.raw {
        return print_raw(session, path).await;
    }
    let printer = args.output.printer()?;

    let filter = args.list_options();
    let (wanted, failures) = Targets::new(&args.what, &args.files, &filter)
        .type_selects_all(true)
        .resolve_each(session)
        .await?;
    if args.watch || args.watch_only {
        errors::aggregate(failures)?;
        return watch_objects(session, &args, wanted, printer.as_ref(), &filter).await;
    }
    match printer {
        Some(printer) => print_objects(session, &args, wanted, &printer, &filter, failures).await,
        None => print_tables(session, &args, wanted, &filter, failures).await,
    }
}

/// Prints a response as it arrives, because that of a watch or a followed log may never end.
async fn print_raw(session: &Session, path: &str) -> anyhow::Result<()> {
    if !may_stream(path) {
        return emit_bytes(&session.send(Request::get(path)).await?.body);
    }
    let request = Request {
        timeout: session.request_timeout(),
        ..Request::get(path)
    };
    let mut body = session.stream(request).await?;
    while let Some(chunk) = body.next().await {
        emit_bytes(&chunk?)?;
    }
    Ok(())
}

/// Returns whether the response to a raw request may be a stream.
fn may_stream(target: &str) -> bool {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut parameters = query.split('&').filter_map(|parameter| parameter.split('=').next());
    path.starts_with("/raft/v1/events")
        || path.split('/').any(|segment| matches!(segment, "watch" | "proxy"))
        || parameters.any(|name| matches!(name, "watch" | "follow"))
}

fn api_path(args: &Args, wanted: &ObjectSelection) -> anyhow::Result<String> {
    let suffix = subresource_suffix(args.subresource.as_deref())?;
    match wanted {
        ObjectSelection::One {
            resource,
            namespace,
            name,
            ..
        } => Ok(resource.object_path(namespace.as_deref(), name) + &suffix),
        ObjectSelection::All { resource, namespace } if suffix.is_empty() => {
            Ok(resource.collection_path(namespace.as_deref()))
        }
        ObjectSelection::All { .. } => bail!("subresource cannot be used when bulk resources are specified"),
    }
}

fn resource_of(wanted: &ObjectSelection) -> &trierarch_session::discovery::Resource {
    match wanted {
        ObjectSelection::One { resource, .. } | ObjectSelection::All { resource, .. } => resource,
    }
}

async fn read(
    session: &Session,
    args: &Args,
    wanted: &ObjectSelection,
    filter: &ListFilter,
    accept: Option<&str>,
) -> anyhow::Result<Value> {
    let path = api_path(args, wanted)?;
    let extra_query = if args.sort_by.is_some() && accept.is_some() {
        "includeObject=Object"
    } else {
        ""
    };
    match wanted {
        ObjectSelection::All { resource, .. } => select::list(session, &path, filter, accept, extra_query)
            .await
            .map_err(|error| select::list_failure(resource, filter, error)),
        ObjectSelection::One { .. } => {
            let path = if extra_query.is_empty() {
                path
            } else {
                format!("{path}?{extra_query}")
            };
            session
                .json(Request {
                    accept: accept.map(str::to_owned),
                    ..Request::get(path)
                })
                .await
        }
    }
}

fn sort_path(args: &Args) -> anyhow::Result<Option<JsonPath>> {
    args.sort_by
        .as_deref()
        .filter(|path| !path.is_empty())
        .map(|path| JsonPath::parse_allowing_missing(&jsonpath::relaxed(path)?))
        .transpose()
}

fn table_options(args: &Args, wanted: &ObjectSelection, with_kind: bool) -> TableOptions {
    let resource = resource_of(wanted);
    TableOptions {
        wide: args.output.is_wide(),
        no_headers: args.no_headers,
        keep_header_case: false,
        with_namespace: args.all_namespaces && resource.namespaced,
        show_labels: args.show_labels,
        label_columns: args.label_columns.clone(),
        kind: with_kind.then(|| resource.kind_name()),
    }
}

/// Converts a response to a table with name and age columns, unless it already is a table.
fn as_table(response: Value) -> Value {
    if response["kind"] == "Table" {
        return response;
    }
    let now = trierarch_console::clock::now();
    let rows: Vec<Value> = crate::print::printer::items(&response)
        .into_iter()
        .map(|object| {
            let age = trierarch_console::duration::age(&object["metadata"]["creationTimestamp"], now);
            json!({"cells": [object["metadata"]["name"], age], "object": object})
        })
        .collect();
    json!({"kind": "Table", "rows": rows, "columnDefinitions": [
        {"name": "Name", "type": "string", "format": "name", "priority": 0}, {"name": "Age", "type": "string", "priority": 0}]})
}

/// Fetches a table. Unless it is to be sorted, only the parts that are printed are kept of each page.
async fn read_table(
    session: &Session,
    args: &Args,
    wanted: &ObjectSelection,
    filter: &ListFilter,
    sorter: Option<&JsonPath>,
) -> anyhow::Result<Table> {
    let accept = args.server_print.then_some(TABLE_ACCEPT);
    let (ObjectSelection::All { resource, .. }, None) = (wanted, sorter) else {
        let mut table = as_table(read(session, args, wanted, filter, accept).await?);
        if let Some(path) = sorter {
            sort_rows(&mut table, |object| SortKey::of(path, object));
        }
        return Ok(Table::from(&table));
    };

    let add = |table: &mut Table, body: &[u8]| -> anyhow::Result<String> {
        if let Some(token) = table.add_page(body, args.show_labels || !args.label_columns.is_empty()) {
            return Ok(token);
        }
        let page = trierarch_console::json::parse(body)?;
        let token = at(&page, "/metadata/continue").to_owned();
        table.add(&as_table(page));
        Ok(token)
    };
    select::fold_pages(session, &api_path(args, wanted)?, filter, accept, "", add)
        .await
        .map_err(|error| select::list_failure(resource, filter, error))
}

/// Fetches objects. Managed fields, which are often their largest part, can be dropped from each page as it arrives.
async fn read_objects(
    session: &Session,
    args: &Args,
    wanted: &ObjectSelection,
    filter: &ListFilter,
    keep_managed_fields: bool,
) -> anyhow::Result<Vec<Value>> {
    let trim = |mut object: Value| {
        if !keep_managed_fields {
            remove_managed_fields(&mut object);
        }
        object
    };
    let path = api_path(args, wanted)?;
    let ObjectSelection::All { resource, .. } = wanted else {
        return Ok(vec![trim(session.get(&path).await?)]);
    };

    let add = |objects: &mut Vec<Value>, body: &[u8]| -> anyhow::Result<String> {
        let mut page = trierarch_console::json::parse(body)?;
        objects.extend(select::items_of(resource, &mut page).into_iter().map(trim));
        Ok(at(&page, "/metadata/continue").to_owned())
    };
    select::fold_pages(session, &path, filter, None, "", add)
        .await
        .map_err(|error| select::list_failure(resource, filter, error))
}

async fn print_tables(
    session: &Session,
    args: &Args,
    wanted: Vec<ObjectSelection>,
    filter: &ListFilter,
    mut failures: Vec<anyhow::Error>,
) -> anyhow::Result<()> {
    let sorter = sort_path(args)?;
    let mut read_tables: Vec<(ObjectSelection, Table)> = Vec::new();
    for selection in wanted {
        match Box::pin(read_table(session, args, &selection, filter, sorter.as_ref())).await {
            Ok(table) => read_tables.push((selection, table)),
            Err(error) if args.ignore_not_found && errors::has_reason(&error, Reason::NotFound) => {}
            Err(error) => failures.push(error),
        }
    }
    let kinds: Vec<String> = read_tables
        .iter()
        .map(|(wanted, _)| resource_of(wanted).group_resource())
        .collect();
    let with_kind = args.show_kind || kinds.iter().any(|kind| *kind != kinds[0]);
    let all_namespaced = !args.all_namespaces && read_tables.iter().all(|(wanted, _)| resource_of(wanted).namespaced);
    let mut output = String::new();
    // Consecutive tables of the same kind share a header and column widths.
    for group in read_tables.chunk_by_mut(|left, right| resource_of(&left.0) == resource_of(&right.0)) {
        let tables = group.iter_mut().map(|(_, table)| std::mem::take(table)).collect();
        let text = TablePrinter::new(table_options(args, &group[0].0, with_kind)).print_tables(tables, None);
        if !text.is_empty() && !output.is_empty() && !args.no_headers {
            output.push('\n');
        }
        output.push_str(&text);
    }
    emit(&output)?;
    if output.is_empty() && !args.ignore_not_found && failures.is_empty() {
        if all_namespaced {
            note(format!("No resources found in {} namespace.", session.namespace));
        } else {
            note("No resources found");
        }
    }
    errors::aggregate(failures)
}

async fn print_objects(
    session: &Session,
    args: &Args,
    wanted: Vec<ObjectSelection>,
    printer: &Printer,
    filter: &ListFilter,
    mut failures: Vec<anyhow::Error>,
) -> anyhow::Result<()> {
    let sorter = sort_path(args)?;
    let single = failures.is_empty() && matches!(wanted.as_slice(), [ObjectSelection::One { .. }]);
    let keep_managed_fields = args.output.show_managed_fields || !printer.hides_managed_fields();
    let mut objects = Vec::new();
    for selection in wanted {
        match Box::pin(read_objects(
            session,
            args,
            &selection,
            filter,
            keep_managed_fields || sorter.is_some(),
        ))
        .await
        {
            Ok(found) => objects.extend(found),
            Err(error) if args.ignore_not_found && errors::has_reason(&error, Reason::NotFound) => {}
            Err(error) => failures.push(error),
        }
    }
    if (single && !failures.is_empty()) || (objects.is_empty() && args.ignore_not_found) {
        return errors::aggregate(failures);
    }
    if let Some(path) = &sorter {
        objects.sort_by_cached_key(|object| SortKey::of(path, object));
        if !keep_managed_fields {
            objects.iter_mut().for_each(remove_managed_fields);
        }
    }
    let object = match (single, objects.len()) {
        (true, 1) => objects.remove(0),
        _ => list_of(objects),
    };

    let text = printer.text(&object, true, !args.no_headers);
    if let (Err(error), Printer::GoTemplate(..)) = (&text, printer) {
        // The real kubectl reports this error on standard output too.
        emit(&format!(
            "Error executing template: {}\n",
            trierarch_console::terminal::escaped(&error.to_string())
        ))?;
    }
    emit(&text?)?;
    errors::aggregate(failures)
}

async fn watch_objects(
    session: &Session,
    args: &Args,
    wanted: Vec<ObjectSelection>,
    printer: Option<&Printer>,
    filter: &ListFilter,
) -> anyhow::Result<()> {
    let [target] = wanted.as_slice() else {
        bail!("you may only specify a single resource type");
    };
    let accept = if printer.is_none() && args.server_print {
        Some(TABLE_ACCEPT)
    } else {
        None
    };
    let mut initial = match read(session, args, target, filter, accept).await {
        Err(error) if args.ignore_not_found && errors::has_reason(&error, Reason::NotFound) => {
            return Ok(());
        }
        outcome => outcome?,
    };
    if let (ObjectSelection::All { resource, .. }, Some(_)) = (target, printer) {
        let items = select::items_of(resource, &mut initial);
        initial["items"] = Value::Array(items);
    }

    let mut watch_printer = WatchPrinter {
        args,
        printer,
        is_first: true,
        table: TablePrinter::new(table_options(args, target, args.show_kind)),
    };
    if !args.watch_only {
        watch_printer.show(&initial, "ADDED")?;
    }
    let (resource, namespace, selection, version) = match target {
        ObjectSelection::All { resource, namespace } => (
            resource,
            namespace,
            filter.clone(),
            initial["metadata"]["resourceVersion"]
                .as_str()
                .unwrap_or("0")
                .to_owned(),
        ),
        // A watch of a single object from version "0" starts with an event for its current state.
        ObjectSelection::One {
            resource,
            namespace,
            name,
            ..
        } => {
            let fields = Selector::fields(&format!("metadata.name={name}"));
            (
                resource,
                namespace,
                ListFilter {
                    fields,
                    ..ListFilter::default()
                },
                "0".to_owned(),
            )
        }
    };
    let query = select::query(&selection, 0, "");
    let separator = if query.is_empty() { "?" } else { "&" };
    let path = format!(
        "{}{query}{separator}resourceVersion={version}&watch=true",
        resource.collection_path(namespace.as_deref())
    );
    let request = Request {
        accept: accept.map(str::to_owned),
        timeout: session.request_timeout(),
        ..Request::get(path)
    };
    print_events(
        session,
        request,
        watch_printer,
        matches!(target, ObjectSelection::One { .. }),
    )
    .await
}

async fn print_events(
    session: &Session,
    request: Request,
    mut watch_printer: WatchPrinter<'_>,
    mut skip_first_event: bool,
) -> anyhow::Result<()> {
    let start = trierarch_console::clock::instant();
    let mut lines = pin!(watch::lines(session.stream(request).await?));
    while let Some(line) = lines.next().await {
        // Scripts use `--request-timeout` to watch for a fixed time, so reaching it is not an error.
        if line.is_err() && session.request_timeout().is_some_and(|limit| start.elapsed() >= limit) {
            if session.globals.verbosity >= 5 {
                note("Timeout: the watch reached --request-timeout");
            }
            break;
        }
        let event: Value = serde_json::from_slice(&line?)?;
        let kind = event["type"].as_str().unwrap_or_default();
        match kind {
            "BOOKMARK" => continue,
            "ERROR" => {
                let code = event["object"]["code"]
                    .as_u64()
                    .and_then(|code| u16::try_from(code).ok())
                    .unwrap_or(500);
                return Err(trierarch_client::Error::Api(ApiError::from_status(&event["object"], code)).into());
            }
            _ => {}
        }
        if std::mem::take(&mut skip_first_event) {
            // This event repeats the initial state.
            continue;
        }
        watch_printer.show(&event["object"], kind)?;
    }
    Ok(())
}

struct WatchPrinter<'a> {
    args: &'a Args,
    printer: Option<&'a Printer>,
    is_first: bool,
    table: TablePrinter,
}

impl WatchPrinter<'_> {
    fn show(&mut self, object: &Value, event: &str) -> anyhow::Result<()> {
        let with_events = self.args.output_watch_events;
        let Some(printer) = self.printer else {
            let table = as_table(object.clone());
            return emit(&self.table.print(&[&table], with_events.then_some(event)));
        };
        for item in crate::print::printer::items(object) {
            let document = if with_events && !matches!(printer, Printer::Name) {
                json!({"type": event, "object": item})
            } else {
                item.clone()
            };
            let is_first = std::mem::take(&mut self.is_first);
            let headers = is_first && !self.args.no_headers;
            let mut text = printer.text(&document, self.args.output.show_managed_fields, headers)?;
            if !is_first && matches!(printer, Printer::Yaml) {
                text.insert_str(0, "---\n");
            }
            emit(&text)?;
        }
        Ok(())
    }
}
