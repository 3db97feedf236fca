//! Formats JSON as Go does: indented by four spaces, with `<`, `>` and `&` escaped.

use serde::Serialize as _;
use serde_json::Value;
use serde_json::ser::{PrettyFormatter, Serializer};

use crate::terminal::is_unsafe;

/// Internal: parses a response. The parser is compiled here because the crates of the commands are not optimised.
///
/// # Errors
/// Returns an error if the body is not JSON.
#[doc(hidden)]
pub fn parse(body: &[u8]) -> anyhow::Result<Value> {
    serde_json::from_slice(body).map_err(|error| anyhow::anyhow!("cannot decode the response: {error}"))
}

/// Returns indented JSON with a trailing newline.
pub fn pretty(value: &Value) -> String {
    let mut out = Vec::new();
    let mut writer = Serializer::with_formatter(&mut out, PrettyFormatter::with_indent(b"    "));
    // Serializing a `Value` to memory cannot fail.
    let _infallible = value.serialize(&mut writer);
    let mut text = escape_like_go(&String::from_utf8_lossy(&out));
    text.push('\n');
    text
}

/// Returns JSON on one line.
pub fn compact(value: &Value) -> String {
    escape_like_go(&value.to_string())
}

/// Escapes the characters of a JSON text that a terminal would interpret. JSON itself escapes only those below U+0020.
pub fn for_terminal(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for letter in json.chars() {
        match letter {
            _ if letter != '\n' && is_unsafe(letter) => out += &format!("\\u{:04x}", u32::from(letter)),
            _ => out.push(letter),
        }
    }
    out
}

fn escape_like_go(text: &str) -> String {
    if !text.contains(['<', '>', '&', '\u{2028}', '\u{2029}', '\u{8}', '\u{c}'])
        && !text.contains("\\b")
        && !text.contains("\\f")
    {
        return text.to_owned();
    }
    text.replace('<', "\\u003c")
        .replace('>', "\\u003e")
        .replace('&', "\\u0026")
        .replace('\u{2028}', "\\u2028")
        .replace('\u{2029}', "\\u2029")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_is_formatted_as_in_go() {
        assert_eq!(
            pretty(&json!({"b": [], "a": {"x": "<&>"}, "c": {}})),
            "{\n    \"a\": {\n        \"x\": \"\\u003c\\u0026\\u003e\"\n    },\n    \"b\": [],\n    \"c\": {}\n}\n"
        );
        assert_eq!(compact(&json!({"a": 1})), "{\"a\":1}");
    }

    #[test]
    fn json_for_a_terminal_has_no_control_characters() {
        assert_eq!(
            for_terminal(&pretty(&json!("ä\u{9b}\u{202e}"))),
            "\"ä\\u009b\\u202e\"\n"
        );
    }
}
