//! Internal: formats KYAML, the subset of YAML that has brackets around all collections and quotes around all strings.

use serde_json::Value;

use crate::yaml::{double_quoted, parses_as_non_string};

/// Formats a value as a document, including its leading `---`.
pub fn text(value: &Value) -> String {
    let mut out = "---\n".to_owned();
    write_value(value, 0, &mut out);
    out + "\n"
}

fn new_line(depth: usize, out: &mut String) {
    out.push('\n');
    out.extend(std::iter::repeat_n("  ", depth));
}

fn write_value(value: &Value, depth: usize, out: &mut String) {
    match value {
        Value::String(text) => write_string(text, depth + 1, out),
        Value::Array(items) if items.iter().all(|item| item.is_object() || item.is_array()) => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                out.push_str(if index == 0 { "" } else { ", " });
                write_value(item, depth, out);
            }
            out.push(']');
        }
        Value::Array(items) => write_block(['[', ']'], items.iter().map(|item| (String::new(), item)), depth, out),
        Value::Object(map) if !map.is_empty() => {
            write_block(
                ['{', '}'],
                map.iter().map(|(key, item)| (key_text(key) + ": ", item)),
                depth,
                out,
            );
        }
        other => out.push_str(&other.to_string()),
    }
}

/// Writes each value on its own line, after its prefix.
fn write_block<'a>(
    [open, close]: [char; 2],
    entries: impl Iterator<Item = (String, &'a Value)>,
    depth: usize,
    out: &mut String,
) {
    out.push(open);
    for (prefix, value) in entries {
        new_line(depth + 1, out);
        out.push_str(&prefix);
        write_value(value, depth + 1, out);
        out.push(',');
    }
    new_line(depth, out);
    out.push(close);
}

fn key_text(key: &str) -> String {
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let is_plain = key.starts_with(is_word)
        && key.ends_with(is_word)
        && key.chars().all(|letter| is_word(letter) || "-./".contains(letter))
        && !parses_as_non_string(&key.to_lowercase())
        && trierarch_primitives::boolean::parse(key).is_none();
    if is_plain { key.to_owned() } else { double_quoted(key) }
}

fn write_string(text: &str, depth: usize, out: &mut String) {
    out.push('"');
    if text.contains('\n') {
        for line in text.split_inclusive('\n') {
            out.push('\\');
            new_line(depth, out);
            // A parser drops the white space at the start of a continued line unless it is escaped.
            out.push(if line.starts_with([' ', '\t']) { '\\' } else { ' ' });
            write_escaped(line, out);
        }
        out.push('\\');
        new_line(depth, out);
    } else {
        write_escaped(text, out);
    }
    out.push('"');
}

/// Writes the content of a quoted string. Tabs are not escaped.
fn write_escaped(text: &str, out: &mut String) {
    for (index, part) in text.split('\t').enumerate() {
        let quoted = double_quoted(part);
        out.push_str(if index == 0 { "" } else { "\t" });
        out.push_str(&quoted[1..quoted.len() - 1]);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn brackets_of_nested_collections_share_lines() {
        assert_eq!(
            text(&json!({"a/b": [{"no": "x"}, {}], "c": [1]})),
            "---\n{\n  a/b: [{\n    \"no\": \"x\",\n  }, {}],\n  c: [\n    1,\n  ],\n}\n"
        );
    }

    #[test]
    fn every_short_string_round_trips() {
        let pieces = ["", "a", "1", " ", "\t", "\n", "\r", "\\", "\"", ":"];
        for number in 0..1000_usize {
            let string = [1, 10, 100].map(|unit| pieces[number / unit % 10]).concat();
            let value = json!({string.as_str(): string});
            assert_eq!(serde_yaml::from_str::<Value>(&text(&value)).unwrap(), value);
        }
    }
}
