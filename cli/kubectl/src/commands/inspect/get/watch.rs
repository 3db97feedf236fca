//! `get --watch`: prints objects and then their changes.

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_api::Reason;
use trierarch_console::output::emit;
use trierarch_session::Session;

use super::args::Args;
use super::fetch::{TABLE_ACCEPT, as_table, read, resource_of};
use crate::errors;
use crate::print::Printer;
use crate::print::table::TablePrinter;
use crate::select::{self, ListFilter, ObjectSelection, Selector};

pub(super) async fn watch_objects(
    session: &Session,
    args: &Args,
    wanted: Vec<ObjectSelection>,
    printer: Option<&Printer>,
    filter: &ListFilter,
) -> anyhow::Result<()> {
    let [target] = wanted.as_slice() else {
        if args.files.is_empty()
            && wanted
                .windows(2)
                .any(|pair| resource_of(&pair[0]) != resource_of(&pair[1]))
        {
            bail!("you may only specify a single resource type");
        }
        bail!(
            "watch is only supported on individual resources and resource collections - {} resources were found",
            wanted.len()
        );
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
        table: TablePrinter::new(args.table_options(resource_of(target), args.show_kind)),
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

    let mut repeats_initial_state = matches!(target, ObjectSelection::One { .. });
    select::follow(session, path, accept, |event, object| {
        if std::mem::take(&mut repeats_initial_state) {
            return Ok(());
        }
        watch_printer.show(object, event)
    })
    .await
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
