//! `get`: prints objects as tables or in another output format, and optionally watches them.

mod args;
mod fetch;
mod watch;

use trierarch_api::Reason;
use trierarch_console::jsonpath::SortKey;
use trierarch_console::output::{emit, note};
use trierarch_session::Session;

pub use self::args::Args;
use self::fetch::{read_objects, read_table, resource_of};
use self::watch::watch_objects;
use crate::print::Printer;
use crate::print::printer::{list_of, remove_managed_fields};
use crate::print::table::{Table, TablePrinter};
use crate::select::{ListFilter, ObjectSelection, Targets};
use crate::{errors, raw};

/// Runs `kubectl get`.
///
/// # Errors
/// Returns an error, worded as in kubectl, if the arguments are invalid or a request fails.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    args.validate()?;
    if let Some(path) = &args.raw {
        return raw::get(session, path).await;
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

async fn print_tables(
    session: &Session,
    args: &Args,
    wanted: Vec<ObjectSelection>,
    filter: &ListFilter,
    mut failures: Vec<anyhow::Error>,
) -> anyhow::Result<()> {
    let sorter = args.sort_path()?;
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
        let text =
            TablePrinter::new(args.table_options(resource_of(&group[0].0), with_kind)).print_tables(tables, None);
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
    let sorter = args.sort_path()?;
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
