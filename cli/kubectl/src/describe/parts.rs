//! Sections that many descriptions share: headers, labels, annotations, tolerations, conditions and events.

use std::collections::BTreeMap;

use base64::Engine as _;
use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::LabelSelector;
use trierarch_console::{duration, tabs};

use crate::last_applied;

/// The length above which an annotation's value starts on its own line.
pub(super) const ANNOTATION_MAX: usize = 140;

/// Returns the value if it is a string, and an empty string otherwise.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Formats a value for display: a string without quotes, and null as an empty string.
pub fn display_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Returns the value as an integer, or 0 if it is absent.
pub fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or(0)
}

/// Returns the items of an array, or none if it is absent.
pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Joins the strings of an array.
pub(super) fn join(value: &Value, separator: &str) -> String {
    list(value).iter().map(text).collect::<Vec<_>>().join(separator)
}

/// Formats an array of strings as `[a b]`.
pub(super) fn bracketed(value: &Value) -> String {
    format!("[{}]", join(value, " "))
}

/// Cuts a line after `length` characters, and marks the cut.
pub(super) fn shortened(line: &str, length: usize) -> String {
    match line.char_indices().nth(length) {
        Some((at, _)) => format!("{}...", &line[..at]),
        None => line.to_owned(),
    }
}

/// Decodes a base64 field.
pub(super) fn decoded(value: &Value) -> Vec<u8> {
    base64::engine::general_purpose::STANDARD
        .decode(text(value))
        .unwrap_or_default()
}

/// Formats a reference as `Kind/name`.
pub(crate) fn kind_and_name(reference: &Value) -> String {
    format!("{}/{}", text(&reference["kind"]), text(&reference["name"]))
}

/// Formats a `LabelSelector` in the syntax of `-l`.
pub(super) fn selector(value: &Value) -> String {
    match LabelSelector::from_json(value) {
        _ if value.is_null() => "<unset>".to_owned(),
        Ok(selector) if selector.is_everything() => "<none>".to_owned(),
        Ok(selector) => selector.to_string(),
        Err(_) => "<error>".to_owned(),
    }
}

/// Formats the `Name:` line, and the `Namespace:` line if the object has a namespace.
pub fn name_and_namespace(object: &Value) -> String {
    let mut out = format!("Name:\t{}\n", text(&object["metadata"]["name"]));
    if let Some(namespace) = object["metadata"]["namespace"].as_str() {
        out.push_str(&format!("Namespace:\t{namespace}\n"));
    }
    out
}

/// Formats a map with one line per entry.
pub fn map(title: &str, map: &Value) -> String {
    let members: BTreeMap<&String, &Value> = map.as_object().into_iter().flatten().collect();
    if members.is_empty() {
        return format!("{title}:\t<none>\n");
    }
    let lines: Vec<String> = members
        .into_iter()
        .map(|(key, value)| format!("{key}={}\n", display_text(value)))
        .collect();
    format!("{title}:\t{}", lines.join("\t"))
}

/// Formats an object's labels.
pub fn labels(object: &Value) -> String {
    map("Labels", &object["metadata"]["labels"])
}

/// Formats annotations, omitting the last applied configuration.
pub fn annotations(title: &str, annotations: &Value) -> String {
    let mut out = format!("{title}:\t");
    let members: BTreeMap<&String, &Value> = annotations
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(key, _)| key.as_str() != last_applied::ANNOTATION)
        .collect();
    if members.is_empty() {
        out.push_str("<none>\n");
        return out;
    }
    for (at, (key, value)) in members.into_iter().enumerate() {
        if at > 0 {
            out.push('\t');
        }
        let value = text(value).strip_suffix('\n').unwrap_or(text(value));
        if value.len() + key.len() + 2 > ANNOTATION_MAX || value.contains('\n') {
            out.push_str(&format!("{key}:\n"));
            for line in value.split('\n') {
                out.push_str(&format!("\t  {}\n", shortened(line, ANNOTATION_MAX - 2)));
            }
        } else {
            out.push_str(&format!("{key}: {value}\n"));
        }
    }
    out
}

/// Formats the `Controlled By:` line, if the object has a controller.
pub fn controller(object: &Value) -> String {
    let owners = object["metadata"]["ownerReferences"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    owners
        .iter()
        .find(|owner| owner["controller"] == true)
        .map(|owner| format!("Controlled By:\t{}/{}\n", text(&owner["kind"]), text(&owner["name"])))
        .unwrap_or_default()
}

/// Formats tolerations, one per line.
pub fn tolerations(title: &str, list: &Value) -> String {
    let mut list: Vec<&Value> = list.as_array().into_iter().flatten().collect();
    if list.is_empty() {
        return format!("{title}:\t<none>\n");
    }
    list.sort_by_key(|toleration| text(&toleration["key"]).to_owned());
    let mut out = format!("{title}:\t");
    for (at, toleration) in list.into_iter().enumerate() {
        if at > 0 {
            out.push('\t');
        }
        let part = |field: &str| text(&toleration[field]).to_owned();
        let (key, value, effect) = (part("key"), part("value"), part("effect"));
        out.push_str(&key);
        if !value.is_empty() {
            out.push_str(&format!("={value}"));
        }
        if !effect.is_empty() {
            out.push_str(&format!(":{effect}"));
        }
        if part("operator") == "Exists" && value.is_empty() {
            out.push_str(if key.is_empty() && effect.is_empty() {
                "op=Exists"
            } else {
                " op=Exists"
            });
        }
        if let Some(seconds) = toleration["tolerationSeconds"].as_i64() {
            out.push_str(&format!(" for {seconds}s"));
        }
        out.push('\n');
    }
    out
}

/// Formats a workload's conditions: type, status and reason.
pub fn conditions(object: &Value) -> String {
    let list = object["status"]["conditions"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    if list.is_empty() {
        return String::new();
    }
    let mut out = "Conditions:\n  Type\tStatus\tReason\n  ----\t------\t------\n".to_owned();
    for condition in list {
        out.push_str(&format!(
            "  {} \t{}\t{}\n",
            text(&condition["type"]),
            text(&condition["status"]),
            text(&condition["reason"])
        ));
    }
    out
}

/// Formats conditions with their transition times and messages.
pub(super) fn timed_conditions(object: &Value) -> String {
    let conditions = list(&object["status"]["conditions"]);
    if conditions.is_empty() {
        return String::new();
    }

    let mut out = "Conditions:\n  Type\tStatus\tLastTransitionTime\tReason\tMessage\n".to_owned();
    out.push_str("  ----\t------\t------------------\t------\t-------\n");
    for condition in conditions {
        let part = |field: &str| text(&condition[field]);
        let since = time(&condition["lastTransitionTime"]);
        let cells = [
            part("type"),
            part("status"),
            since.as_str(),
            part("reason"),
            part("message"),
        ];
        out.push_str(&format!("  {}\n", cells.join("\t")));
    }
    out
}

/// Formats conditions that also have the time of their last check, under `title` and from `probe_field`.
pub(super) fn probed_conditions(status: &Value, title: &str, probe_field: &str) -> String {
    let mut out = String::new();
    let conditions = status["conditions"].as_array().map(Vec::as_slice).unwrap_or_default();
    if !conditions.is_empty() {
        out.push_str(&format!(
            "Conditions:\n  Type\tStatus\t{title}\tLastTransitionTime\tReason\tMessage\n"
        ));
        out.push_str("  ----\t------\t-----------------\t------------------\t------\t-------\n");
        for condition in conditions {
            let part = |field: &str| text(&condition[field]).to_owned();
            out.push_str(&format!(
                "  {} \t{} \t{} \t{} \t{} \t{}\n",
                part("type"),
                part("status"),
                time(&condition[probe_field]),
                time(&condition["lastTransitionTime"]),
                part("reason"),
                part("message")
            ));
        }
    }
    out
}

/// Formats a timestamp for a description.
pub fn time(value: &Value) -> String {
    // A missing time is printed as Go's zero time.
    value
        .as_str()
        .map_or_else(|| "Mon, 01 Jan 0001 00:00:00 +0000".to_owned(), duration::rfc1123)
}

/// Returns the field selector term for events whose object has this value in a field.
pub(crate) fn about(field: &str, value: &str) -> String {
    let value = value.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=");
    format!("involvedObject.{field}={value}")
}

/// Formats when an event last occurred, and how often if it was repeated.
pub(crate) fn event_age(event: &Value, now: Timestamp) -> String {
    let first = if event["eventTime"].is_string() {
        &event["eventTime"]
    } else {
        &event["firstTimestamp"]
    };
    let first = duration::age(first, now);

    if event["series"].is_object() {
        format!(
            "{} (x{} over {first})",
            duration::age(&event["series"]["lastObservedTime"], now),
            number(&event["series"]["count"])
        )
    } else if number(&event["count"]) > 1 {
        format!(
            "{} (x{} over {first})",
            duration::age(&event["lastTimestamp"], now),
            number(&event["count"])
        )
    } else {
        first
    }
}

/// Formats the events about an object as a separately aligned table.
pub fn events(list: &Value, now: Timestamp) -> String {
    let mut events: Vec<&Value> = list["items"].as_array().into_iter().flatten().collect();
    events.sort_by_key(|&event| text(&event["lastTimestamp"]));
    let mut out = "Events:\n  Type\tReason\tAge\tFrom\tMessage\n  ----\t------\t----\t----\t-------\n".to_owned();
    for event in events {
        let interval = event_age(event, now);
        let source = event["source"]["component"]
            .as_str()
            .filter(|source| !source.is_empty())
            .unwrap_or(text(&event["reportingComponent"]));
        let mut message = text(&event["message"]).trim().to_owned();
        if let Some(path) = event["involvedObject"]["fieldPath"].as_str() {
            message = format!("{path}: {message}");
        }
        out.push_str(&format!(
            "  {}\t{}\t{interval}\t{source}\t{message}\n",
            text(&event["type"]),
            text(&event["reason"])
        ));
    }
    tabs::describe(&out)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn maps_and_annotations_are_lines() {
        assert_eq!(map("Labels", &json!({"b": "2", "a": "1"})), "Labels:\ta=1\n\tb=2\n");
        assert_eq!(map("Labels", &Value::Null), "Labels:\t<none>\n");
        let long = "x".repeat(200);
        let text = annotations(
            "Annotations",
            &json!({"a": "1", "long": long, last_applied::ANNOTATION: "{}"}),
        );
        assert_eq!(
            text,
            format!("Annotations:\ta: 1\n\tlong:\n\t  {}...\n", "x".repeat(138))
        );
    }

    #[test]
    fn tolerations_are_formatted_as_in_kubectl() {
        let list = json!([{"operator": "Exists"}, {"key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}, {"key": "b", "value": "c", "effect": "NoSchedule"}]);
        assert_eq!(
            tolerations("Tolerations", &list),
            "Tolerations:\top=Exists\n\ta:NoExecute op=Exists for 300s\n\tb=c:NoSchedule\n"
        );
    }

    #[test]
    fn events_show_their_count_and_age() {
        let now: Timestamp = "2026-01-01T00:10:00Z".parse().expect("a time");
        let list = json!({"items": [
            {"type": "Warning", "reason": "BackOff", "count": 3, "firstTimestamp": "2026-01-01T00:00:00Z", "lastTimestamp": "2026-01-01T00:09:00Z",
             "source": {"component": "kubelet"}, "message": "again\n", "involvedObject": {"fieldPath": "spec.containers{a}"}},
            {"type": "Normal", "reason": "Scheduled", "eventTime": "2026-01-01T00:05:00.000000Z", "reportingComponent": "scheduler", "message": "m"}]});
        let text = events(&list, now);
        assert_eq!(
            text.lines()
                .skip(3)
                .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
                .collect::<Vec<_>>(),
            [
                "Normal Scheduled 5m scheduler m",
                "Warning BackOff 60s (x3 over 10m) kubelet spec.containers{a}: again"
            ]
        );
    }
}
