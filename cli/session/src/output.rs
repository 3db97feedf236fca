//! Formats untrusted data for a terminal: table cells, diffs and whole objects.

use std::fmt::Write as _;

use jiff::Timestamp;
use serde_json::Value;
use trierarch_console::output::emit;
use trierarch_console::terminal::escaped;
use trierarch_console::yaml;
use trierarch_history::diff::{self, Secrets};

/// Formats untrusted text so that it stays in its cell.
pub fn cell(text: Option<&str>) -> String {
    escaped(text.unwrap_or("<unknown>"))
        .replace('\n', "\\n")
        .replace('\t', "\\t")
}

/// Formats a time in whole seconds.
pub fn time_cell(time: Option<Timestamp>) -> String {
    cell(time.map(|time| format!("{time:.0}")).as_deref())
}

/// Formats a diff for a terminal.
pub fn diff_text(before: Option<&Value>, after: Option<&Value>, show_secrets: bool) -> String {
    let secrets = if show_secrets { Secrets::Shown } else { Secrets::Hidden };
    let mut text = String::new();
    for line in diff::objects(before, after, secrets) {
        let _infallible = writeln!(text, "{}", escaped(&line.to_string()));
    }
    text
}

/// Prints a value as JSON if `format` is `json`, and otherwise as YAML.
pub fn print(value: &Value, format: &str) -> anyhow::Result<()> {
    emit(&if format == "json" {
        trierarch_console::json::for_terminal(&trierarch_console::json::pretty(value))
    } else {
        yaml::text(value)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn authors_and_values_cannot_control_the_terminal_or_forge_rows() {
        assert_eq!(cell(Some("eve\n7\tadmin\u{1b}[2J")), "eve\\n7\\tadmin^[[2J");
        let text = diff_text(None, Some(&json!({"data": {"\u{1b}a": "b\n\u{9b}2J\r"}})), false);
        assert!(
            text.lines()
                .all(|line| line.starts_with('+') && !line.contains(char::is_control)),
            "{text}"
        );
    }
}
