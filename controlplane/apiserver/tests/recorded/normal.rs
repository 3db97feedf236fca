//! Replaces the parts of a response that differ between runs: UIDs, timestamps, resource versions and random names.

use std::collections::BTreeMap;

use serde_json::Value;

use super::sequence::RecordedResponse;

/// Normalizes the responses of one sequence, and remembers the values seen so far.
#[derive(Clone)]
pub(crate) struct Normalizer {
    managed_fields: bool,
    uids: Vec<String>,
    known: BTreeMap<String, Value>,
    sent_bodies: String,
}

impl Normalizer {
    pub(crate) fn new(managed_fields: bool) -> Self {
        Self {
            managed_fields,
            uids: Vec::new(),
            known: BTreeMap::new(),
            sent_bodies: String::new(),
        }
    }

    /// Records a request body. UIDs and timestamps that the client sent are not normalized.
    pub(crate) fn record_request_body(&mut self, body: &str) {
        self.sent_bodies.push_str(body);
    }

    /// Registers a value that is replaced by its variable name from now on.
    pub(crate) fn register_variable(&mut self, name: &str, value: &Value) {
        self.known.insert(name.to_owned(), value.clone());
    }

    /// Normalizes a response for comparison.
    pub(crate) fn apply(&mut self, response: &mut RecordedResponse) {
        let mut body = std::mem::take(&mut response.body);
        self.normalize_value("", &mut body);
        response.body = body;
        for warning in &mut response.warnings {
            *warning = self.normalize_text(warning);
        }
    }

    fn normalize_value(&mut self, key: &str, value: &mut Value) {
        if let Some((name, _)) = self
            .known
            .iter()
            .find(|(_, known)| known.is_number() && *known == value)
        {
            *value = Value::from(format!("${{{name}}}"));
            return;
        }
        match value {
            Value::Object(map) => {
                if !self.managed_fields {
                    map.remove("managedFields");
                }
                if key == "columnDefinitions" {
                    // Column descriptions differ between servers.
                    map.remove("description");
                }
                for (key, value) in map {
                    self.normalize_value(key, value);
                }
            }
            Value::Array(items) => {
                if key == "managedFields" {
                    // Their order depends on the second in which each entry was written.
                    items.sort_by_key(|entry| {
                        ["manager", "operation", "apiVersion", "subresource"].map(|name| entry[name].to_string())
                    });
                }
                for item in items {
                    // An item is normalized under the key of its list.
                    self.normalize_value(key, item);
                }
            }
            Value::String(text) => *text = self.normalize_field(key, text),
            _ => {}
        }
    }

    fn normalize_field(&mut self, key: &str, text: &str) -> String {
        if key == "resourceVersion" && !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) && text != "0"
        {
            return "RV".to_owned();
        }
        if key == "continue" && !text.is_empty() {
            return "CONTINUE".to_owned();
        }
        if key == "cells" && is_age(text) {
            return "AGE".to_owned();
        }
        if text.starts_with("eyJ") {
            return "JWT".to_owned();
        }
        if !self.sent_bodies.contains(text) && text.parse::<jiff::Timestamp>().is_ok() {
            return if text.contains('.') { "MICROTIME" } else { "TIME" }.to_owned();
        }
        self.normalize_text(text)
    }

    fn normalize_text(&mut self, text: &str) -> String {
        let mut out = self.without_uids(text);
        for (name, value) in &self.known {
            if let Some(value) = value.as_str().filter(|value| value.len() > 3) {
                out = replace_whole(&out, value, &format!("${{{name}}}"));
            }
        }
        if let Some(at) = out.find("kube-api-access-") {
            let end = at + "kube-api-access-".len();
            let rest = out.get(end + 5..).unwrap_or_default().to_owned();
            out.truncate(end);
            out.push_str("SUFFIX");
            out.push_str(&rest);
        }
        out
    }

    /// Replaces each UID with a number, in order of first appearance.
    fn without_uids(&mut self, text: &str) -> String {
        let mut out = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(character) = rest.chars().next() {
            match rest
                .get(..36)
                .filter(|candidate| is_uid(candidate) && !self.sent_bodies.contains(*candidate))
            {
                Some(uid) => {
                    let at = self.uids.iter().position(|known| known == uid).unwrap_or_else(|| {
                        self.uids.push(uid.to_owned());
                        self.uids.len() - 1
                    });
                    out.push_str(&format!("UID-{at}"));
                    rest = &rest[36..];
                }
                None => {
                    out.push(character);
                    rest = &rest[character.len_utf8()..];
                }
            }
        }
        out
    }
}

fn is_uid(text: &str) -> bool {
    text.bytes().enumerate().all(|(at, byte)| {
        if matches!(at, 8 | 13 | 18 | 23) {
            byte == b'-'
        } else {
            byte.is_ascii_hexdigit()
        }
    })
}

fn is_age(text: &str) -> bool {
    text.ends_with('s')
        && text.len() > 1
        && text[..text.len() - 1]
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'm')
}

/// Replaces `value`, except where its last number goes on, as the address `10.96.200.1` does in `10.96.200.10`.
fn replace_whole(text: &str, value: &str, replacement: &str) -> String {
    let is_digit = |letter: char| letter.is_ascii_digit();
    let mut parts = text.split(value);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for rest in parts {
        let goes_on = value.ends_with(is_digit) && rest.starts_with(is_digit);
        out.push_str(if goes_on { value } else { replacement });
        out.push_str(rest);
    }
    out
}

#[test]
fn a_value_is_not_replaced_inside_a_longer_number() {
    let replaced = replace_whole("10.0.0.1, 10.0.0.10 and 10.0.0.1", "10.0.0.1", "IP");
    assert_eq!(replaced, "IP, 10.0.0.10 and IP");
}
