//! Fetches what `get` prints, as objects or as tables.

use anyhow::bail;
use serde_json::{Value, json};
use trierarch_api::json::at;
use trierarch_client::Request;
use trierarch_console::jsonpath::{JsonPath, SortKey};
use trierarch_session::Session;
use trierarch_session::path_segment::subresource_suffix;

use super::args::Args;
use crate::print::printer::remove_managed_fields;
use crate::print::table::{Table, sort_rows};
use crate::select::{self, ListFilter, ObjectSelection};

pub(super) const TABLE_ACCEPT: &str =
    "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";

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

pub(super) fn resource_of(wanted: &ObjectSelection) -> &trierarch_session::discovery::Resource {
    match wanted {
        ObjectSelection::One { resource, .. } | ObjectSelection::All { resource, .. } => resource,
    }
}

pub(super) async fn read(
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

/// Converts a response to a table with name and age columns, unless it already is a table.
pub(super) fn as_table(response: Value) -> Value {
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
pub(super) async fn read_table(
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
pub(super) async fn read_objects(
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
