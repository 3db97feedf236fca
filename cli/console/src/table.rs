//! Internal: prints server-side tables (`meta.k8s.io/v1` Table): selects the columns and aligns them.

use serde::Deserialize;
use serde_json::Value;

use crate::terminal::escaped;

/// The parts of a table that can be printed. Most bytes of a response are other metadata, which is never allocated.
#[derive(Debug, Default)]
pub struct Table {
    columns: Vec<Value>,
    rows: Vec<Row>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Page {
    kind: String,
    metadata: Value,
    column_definitions: Vec<Value>,
    rows: Vec<Row>,
}

#[derive(Debug, Deserialize)]
struct Row {
    cells: Box<[Value]>,
    object: RowObject,
}

#[derive(Debug, Deserialize)]
struct RowObject {
    metadata: RowMetadata,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RowMetadata {
    namespace: String,
    labels: Value,
}

impl Table {
    /// Adds the rows of a response, and returns its continue token. Returns `None` and adds nothing unless the response
    /// is a table with metadata in each row.
    pub fn add_page(&mut self, body: &[u8], keep_labels: bool) -> Option<String> {
        let mut page = serde_json::from_slice::<Page>(body)
            .ok()
            .filter(|page| page.kind == "Table")?;
        if !keep_labels {
            for row in &mut page.rows {
                row.object.metadata.labels = Value::Null;
            }
        }

        if self.columns.is_empty() {
            self.columns = page.column_definitions;
        }
        self.rows.append(&mut page.rows);
        Some(page.metadata["continue"].as_str().unwrap_or_default().to_owned())
    }

    /// Adds the rows of a parsed table, in which any part may be absent.
    pub fn add(&mut self, table: &Value) {
        if self.columns.is_empty() {
            self.columns = table["columnDefinitions"].as_array().cloned().unwrap_or_default();
        }

        for row in table["rows"].as_array().into_iter().flatten() {
            let metadata = &row["object"]["metadata"];
            let metadata = RowMetadata {
                namespace: metadata["namespace"].as_str().unwrap_or_default().to_owned(),
                labels: metadata["labels"].clone(),
            };
            self.rows.push(Row {
                cells: row["cells"].as_array().into_iter().flatten().cloned().collect(),
                object: RowObject { metadata },
            });
        }
    }
}

impl From<&Value> for Table {
    fn from(value: &Value) -> Self {
        let mut table = Self::default();
        table.add(value);
        table
    }
}

/// The options for printing a table.
#[derive(Clone, Debug, Default)]
pub struct TableOptions {
    /// Whether to include the columns of lower priority.
    pub wide: bool,
    /// Whether to omit the header line.
    pub no_headers: bool,
    /// Print the column names as they are, instead of in upper case.
    pub keep_header_case: bool,
    /// Whether to add the namespace as the first column.
    pub with_namespace: bool,
    /// Whether to add all labels as the last column.
    pub show_labels: bool,
    /// The labels to add as separate columns.
    pub label_columns: Vec<String>,
    /// The kind to prefix to each name, such as `deployment.apps`.
    pub kind: Option<String>,
}

/// Prints consecutive tables under one header. Column widths never shrink between tables.
#[derive(Debug, Default)]
pub struct TablePrinter {
    options: TableOptions,
    columns: Vec<Value>,
    printed_header: bool,
    widths: Vec<usize>,
}

const WIDTH_MIN: usize = 6;
const PADDING: usize = 3;

impl TablePrinter {
    /// Creates a printer that has not printed its header yet.
    pub fn new(options: TableOptions) -> Self {
        Self {
            options,
            ..Self::default()
        }
    }

    /// Formats several tables with common column widths. `event` is a watch event's type, if it is to be shown as a
    /// column.
    pub fn print(&mut self, tables: &[&Value], event: Option<&str>) -> String {
        self.print_tables(tables.iter().map(|table| Table::from(*table)).collect(), event)
    }

    /// Works like [`TablePrinter::print`], and frees each row once it is formatted.
    pub fn print_tables(&mut self, tables: Vec<Table>, event: Option<&str>) -> String {
        let mut lines = Vec::new();
        for table in tables {
            self.lines(table, event, &mut lines);
        }
        self.align(&lines)
    }

    fn lines(&mut self, table: Table, event: Option<&str>, lines: &mut Vec<Vec<String>>) {
        let Table { columns, rows } = table;
        if !columns.is_empty() && columns != self.columns {
            self.columns = columns;
            self.printed_header = false;
        }
        if rows.is_empty() {
            return;
        }
        if !self.printed_header && !self.options.no_headers {
            lines.push(self.header(event.is_some()));
        }
        self.printed_header = true;
        lines.extend(rows.into_iter().map(|row| self.row(&row, event)));
    }

    fn visible_columns(&self) -> impl Iterator<Item = (usize, &Value)> {
        self.columns
            .iter()
            .enumerate()
            .filter(|(_, column)| self.options.wide || column["priority"].as_i64().unwrap_or(0) == 0)
    }

    fn header(&self, with_event: bool) -> Vec<String> {
        let mut cells = Vec::new();
        if with_event {
            cells.push("EVENT".to_owned());
        }
        if self.options.with_namespace {
            cells.push("NAMESPACE".to_owned());
        }
        cells.extend(
            self.visible_columns()
                .map(|(_, column)| column["name"].as_str().unwrap_or_default())
                .map(|name| {
                    if self.options.keep_header_case {
                        name.to_owned()
                    } else {
                        name.to_uppercase()
                    }
                }),
        );
        for label in &self.options.label_columns {
            cells.push(label.rsplit('/').next().unwrap_or_default().to_uppercase());
        }
        if self.options.show_labels {
            cells.push("LABELS".to_owned());
        }
        cells.into_iter().map(one_line).collect()
    }

    fn row(&self, row: &Row, event: Option<&str>) -> Vec<String> {
        let metadata = &row.object.metadata;
        let mut cells = Vec::new();
        if let Some(event) = event {
            cells.push(format!("{event:<8}"));
        }
        if self.options.with_namespace {
            cells.push(metadata.namespace.clone());
        }
        for (at, column) in self.visible_columns() {
            let mut cell = row.cells.get(at).map(cell_text).unwrap_or_default();
            if let Some(kind) = &self.options.kind
                && column["format"] == "name"
                && column["type"] == "string"
            {
                cell = format!("{kind}/{cell}");
            }
            cells.push(cell);
        }
        let labels = &metadata.labels;
        for label in &self.options.label_columns {
            cells.push(labels[label].as_str().unwrap_or("").to_owned());
        }
        if self.options.show_labels {
            cells.push(labels_text(labels));
        }
        cells.into_iter().map(one_line).collect()
    }

    fn align(&mut self, lines: &[Vec<String>]) -> String {
        for line in lines {
            for (column, cell) in line.iter().enumerate() {
                let width = WIDTH_MIN.max(cell.chars().count() + PADDING);
                match self.widths.get_mut(column) {
                    Some(known) => *known = width.max(*known),
                    None => self.widths.push(width),
                }
            }
        }
        let mut out = String::new();
        for line in lines {
            for (column, cell) in line.iter().enumerate() {
                out.push_str(cell);
                if column + 1 < line.len() {
                    out.extend(std::iter::repeat_n(
                        ' ',
                        self.widths[column].saturating_sub(cell.chars().count()),
                    ));
                }
            }
            out.push('\n');
        }
        out
    }
}

/// Formats labels as one cell.
pub fn labels_text(labels: &Value) -> String {
    let pairs: Vec<String> = labels
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
        .collect();
    if pairs.is_empty() {
        "<none>".to_owned()
    } else {
        pairs.join(",")
    }
}

fn cell_text(cell: &Value) -> String {
    match cell {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Truncates a cell to its first line and escapes control characters.
fn one_line(text: String) -> String {
    match text.find(['\n', '\r', '\u{c}']) {
        Some(at) => format!("{}...", escaped(&text[..at])),
        None => escaped(&text).into_owned(),
    }
}

/// Orders the rows of a table by the given key of each row's object.
pub fn sort_rows(table: &mut Value, key: impl Fn(&Value) -> crate::jsonpath::SortKey) {
    if let Some(rows) = table["rows"].as_array_mut() {
        rows.sort_by_cached_key(|row| key(&row["object"]));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pods() -> Value {
        json!({"columnDefinitions": [
            {"name": "Name", "type": "string", "format": "name", "priority": 0}, {"name": "Restarts", "type": "integer"}, {"name": "IP", "priority": 1}],
            "rows": [{"cells": ["shop-1", 3, "10.0.0.1"], "object": {"metadata": {"name": "shop-1", "namespace": "web", "labels": {"app": "shop", "b": "c"}}}},
                     {"cells": ["x\nsecond line", null, null], "object": {"metadata": {"name": "x", "namespace": "default"}}}]})
    }

    #[test]
    fn a_response_prints_like_its_parsed_form() {
        let mut page = pods();
        page["kind"] = json!("Table");
        page["metadata"] = json!({"continue": "next"});
        let options = TableOptions {
            show_labels: true,
            ..TableOptions::default()
        };

        let mut table = Table::default();
        assert_eq!(table.add_page(b"{}", true), None);
        assert_eq!(table.add_page(page.to_string().as_bytes(), true).unwrap(), "next");
        assert_eq!(
            TablePrinter::new(options.clone()).print_tables(vec![table], None),
            TablePrinter::new(options).print(&[&page], None)
        );
    }

    #[test]
    fn columns_of_lower_priority_need_wide() {
        let mut narrow = TablePrinter::new(TableOptions::default());
        assert_eq!(
            narrow.print(&[&pods()], None),
            "NAME     RESTARTS\nshop-1   3\nx...     \n"
        );
        let mut wide = TablePrinter::new(TableOptions {
            wide: true,
            no_headers: true,
            ..TableOptions::default()
        });
        assert_eq!(
            wide.print(&[&pods()], None),
            "shop-1   3     10.0.0.1\nx...           \n"
        );
    }

    #[test]
    fn namespaces_kinds_and_labels_are_added() {
        let options = TableOptions {
            with_namespace: true,
            show_labels: true,
            label_columns: vec!["example.com/app".to_owned(), "app".to_owned()],
            kind: Some("pod".to_owned()),
            ..TableOptions::default()
        };
        let text = TablePrinter::new(options).print(&[&pods()], None);
        assert_eq!(
            text.lines()
                .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
                .collect::<Vec<_>>(),
            [
                "NAMESPACE NAME RESTARTS APP APP LABELS",
                "web pod/shop-1 3 shop app=shop,b=c",
                "default pod/x... <none>"
            ]
        );
    }

    #[test]
    fn control_characters_in_cells_and_headers_are_escaped() {
        let table = json!({"columnDefinitions": [{"name": "Na\u{1b}me"}, {"name": "Note"}],
            "rows": [{"cells": ["a\u{1b}[2J", "x\ry"], "object": {"metadata": {"namespace": "n\u{1b}", "labels": {"k": "\u{7}"}}}}]});
        let options = TableOptions {
            with_namespace: true,
            show_labels: true,
            ..TableOptions::default()
        };
        let text = TablePrinter::new(options).print(&[&table], None);
        assert_eq!(
            text.lines()
                .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
                .collect::<Vec<_>>(),
            ["NAMESPACE NA^[ME NOTE LABELS", "n^[ a^[[2J x... k=^G"]
        );
    }

    #[test]
    fn consecutive_tables_share_header_and_widths() {
        let mut printer = TablePrinter::new(TableOptions::default());
        let first = printer.print(&[&pods()], None);
        let mut next = pods();
        next["columnDefinitions"] = json!([]);
        next["rows"] = json!([{"cells": ["y", 0]}]);
        assert_eq!(printer.print(&[&next], None), "y        0\n");
        assert!(first.starts_with("NAME"));
        let mut empty = pods();
        empty["rows"] = json!([]);
        assert_eq!(TablePrinter::new(TableOptions::default()).print(&[&empty], None), "");
    }
}
