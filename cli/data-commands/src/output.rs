//! Formats counts, ages, sizes and tables, and prints text from the server.

use std::fmt::Display;

use jiff::Timestamp;
use serde_json::json;
use trierarch_api::json::or;
use trierarch_console::output::line;
use trierarch_console::terminal::escaped;
use trierarch_console::{clock, duration, tabs};
use trierarch_session::output::cell;

pub(crate) fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

pub(crate) fn age(time: Option<Timestamp>) -> String {
    duration::age(&json!(time), clock::now())
}

pub(crate) fn size(bytes: u64) -> String {
    trierarch_console::progress::format_bytes(bytes, 1024)
}

/// Formats rows of untrusted text below a header whose columns are separated by tabs.
pub(crate) fn table<const N: usize>(header: &str, rows: impl Iterator<Item = [String; N]>) -> String {
    let mut text = format!("{header}\n");
    for row in rows {
        text.push_str(&row.map(|value| cell(Some(or(&value, "<none>")))).join("\t"));
        text.push('\n');
    }
    tabs::align(&text, 6, 3)
}

/// Prints a line that contains text from the server.
pub(crate) fn say(text: impl Display) -> anyhow::Result<()> {
    line(escaped(&text.to_string()))
}
