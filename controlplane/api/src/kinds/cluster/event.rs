//! Event, in both groups: stored as core/v1, served as events.k8s.io/v1 by renaming fields.

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::kinds::field::Field;
use crate::model::kind::Kind;
use crate::model::rules::{Column, Rules, as_given, as_given_update};
use crate::values::json::{has, number, or, set, str_field, unset};
use crate::values::problem::{Path, Problems};
use crate::values::{age, names};

const COLUMNS: &[Column] = &[
    Column::new("Last Seen", "string", "When the event was last seen."),
    Column::new("Type", "string", "Normal or Warning."),
    Column::new("Reason", "string", "A short, machine-readable reason for the event."),
    Column::new("Object", "string", "The object that the event is about."),
    Column::wide("Subobject", "string", "The part of the object that the event is about."),
    Column::wide("Source", "string", "The component that reported the event."),
    Column::new("Message", "string", "A human-readable description of the event."),
    Column::wide("First Seen", "string", "When the event was first seen."),
    Column::wide("Count", "string", "The number of times that the event occurred."),
    Column {
        name: "Name",
        kind: "string",
        format: "name",
        priority: 1,
        description: "Name of the event.",
    },
];

/// The rules for Events in core/v1.
pub const RULES: Rules = Rules {
    prepare_create: as_given,
    prepare_update: as_given_update,
    validate: |event, problems| validate(event, "reportingComponent", problems),
    // Events are named after their objects, and the name of a role can hold colons.
    name: crate::model::rules::NameRule::PathSegment,
    columns: COLUMNS,
    cells,
    field,
    own_fields: true,
    create_on_update: true,
    volatile: |_, _| true,
    ..Rules::PLAIN
};

/// The rules for Events in events.k8s.io/v1.
pub const EVENTS_RULES: Rules = Rules {
    validate: |event, problems| validate(&as_core(event), "reportingController", problems),
    name: crate::model::rules::NameRule::DnsSubdomain,
    validate_create: validate_new_event,
    validate_update: validate_events_update,
    cells: |event, now| cells(&as_core(event), now),
    field: |event, name| match name.strip_prefix("regarding.") {
        Some(part) => is_selectable_reference_field(part).then(|| str_field(&event["regarding"], part).to_owned()),
        None => matches!(name, "reason" | "type" | "reportingController").then(|| str_field(event, name).to_owned()),
    },
    ..RULES
};

/// The fields whose names differ, as pairs of the events.k8s.io/v1 name and the core/v1 name.
const RENAMED: [(&str, &str); 6] = [
    ("regarding", "involvedObject"),
    ("note", "message"),
    ("deprecatedSource", "source"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedCount", "count"),
];

/// Converts an Event to the group of `to`.
pub fn convert(to: &Kind, event: &mut Value) {
    if to.group.is_empty() {
        to_core(event)
    } else {
        to_events(event)
    }
}

/// Converts an Event from events.k8s.io/v1 to core/v1.
pub fn to_core(event: &mut Value) {
    for (events, core) in RENAMED {
        if let Some(value) = unset(event, events) {
            set(event, core, value);
        }
    }
    if let Some(controller) = unset(event, "reportingController") {
        set(event, "reportingComponent", controller);
    }
    set(event, "apiVersion", "v1");
    // core/v1 writes these even when they are empty
    for (key, empty) in [
        ("involvedObject", json!({})),
        ("source", json!({})),
        ("eventTime", Value::Null),
    ] {
        if event.get(key).is_none() {
            set(event, key, empty);
        }
    }
    for key in ["firstTimestamp", "lastTimestamp"] {
        if event.get(key).is_none() {
            set(event, key, Value::Null);
        }
    }
    for key in ["reportingComponent", "reportingInstance"] {
        if event.get(key).is_none() {
            set(event, key, "");
        }
    }
}

/// Converts an Event from core/v1 to events.k8s.io/v1.
pub fn to_events(event: &mut Value) {
    for (events, core) in RENAMED {
        if let Some(value) = unset(event, core) {
            set(event, events, value);
        }
    }
    if let Some(component) = unset(event, "reportingComponent")
        && component != ""
    {
        set(event, "reportingController", component);
    }
    if str_field(event, "reportingInstance").is_empty() {
        unset(event, "reportingInstance");
    }
    set(event, "apiVersion", "events.k8s.io/v1");
}

/// Returns whether field selectors support this field of the involved object.
fn is_selectable_reference_field(part: &str) -> bool {
    matches!(
        part,
        "kind" | "namespace" | "name" | "uid" | "apiVersion" | "resourceVersion" | "fieldPath"
    )
}

fn field(event: &Value, name: &str) -> Option<String> {
    if let Some(part) = name.strip_prefix("involvedObject.") {
        return is_selectable_reference_field(part).then(|| str_field(&event["involvedObject"], part).to_owned());
    }
    match name {
        "reason" | "type" | "reportingComponent" => Some(str_field(event, name).to_owned()),
        "source" => Some(
            or(
                str_field(&event["source"], "component"),
                str_field(event, "reportingComponent"),
            )
            .to_owned(),
        ),
        _ => None,
    }
}

fn cells(event: &Value, now: Timestamp) -> Vec<Value> {
    let since = |key: &str| {
        if has(event, key) {
            Some(age::since(str_field(event, key), now))
        } else {
            None
        }
    };
    let first = since("firstTimestamp")
        .or_else(|| since("eventTime"))
        .unwrap_or_else(|| "<unknown>".to_owned());
    let mut last = since("lastTimestamp").unwrap_or_else(|| first.clone());
    let mut count = number(event, "count").max(1);
    if has(event, "series") {
        last = age::since(str_field(&event["series"], "lastObservedTime"), now);
        count = number(&event["series"], "count");
    }
    let object = &event["involvedObject"];
    let kind = str_field(object, "kind").to_lowercase();
    let object_name = if str_field(object, "name").is_empty() {
        kind
    } else {
        format!("{kind}/{}", str_field(object, "name"))
    };
    let component = or(
        str_field(&event["source"], "component"),
        str_field(event, "reportingComponent"),
    );
    let host = or(
        str_field(&event["source"], "host"),
        str_field(event, "reportingInstance"),
    );
    let source = if host.is_empty() {
        component.to_owned()
    } else {
        format!("{component}, {host}")
    };
    vec![
        last.into(),
        str_field(event, "type").into(),
        str_field(event, "reason").into(),
        object_name.into(),
        str_field(object, "fieldPath").into(),
        source.into(),
        str_field(event, "message").trim().into(),
        first.into(),
        count.into(),
        crate::kinds::text(event, &["metadata", "name"]).into(),
    ]
}

fn as_core(event: &Value) -> Value {
    let mut core = event.clone();
    to_core(&mut core);
    core
}

/// Validates an Event in its core form. `controller_field` is the name of `reportingComponent` in the requested group.
fn validate(event: &Value, controller_field: &str, problems: &mut Problems) {
    let (namespace, of_object) = (
        str_field(&event["metadata"], "namespace"),
        Field::of(event, "involvedObject.namespace"),
    );
    let is_new_style = has(event, "eventTime");
    let is_in_place = match of_object.text() {
        "" => matches!(namespace, "" | "default") || (is_new_style && namespace == "kube-system"),
        other => is_new_style || other == namespace,
    };
    if !is_in_place {
        problems.invalid(&of_object.path(), of_object.text(), "does not match event.namespace");
    }
    if !is_new_style {
        return;
    }
    let (controller, path) = (str_field(event, "reportingComponent"), Path::new(controller_field));
    if controller.is_empty() {
        problems.required(&path, "");
    }
    problems.all_invalid(&path, controller, names::qualified_name(controller));
    for (key, max) in [
        ("reportingInstance", 128),
        ("action", 128),
        ("reason", 128),
        ("message", 1024),
    ] {
        match str_field(event, key).len() {
            0 if key != "message" => problems.required(&Path::new(key), ""),
            length if length > max => {
                problems.invalid(&Path::new(key), "", format!("can have at most {max} characters"))
            }
            _ => {}
        }
    }
}

fn validate_series(event: &Value, problems: &mut Problems) {
    let series = Field::of(event, "series");
    if series.is_set() && series.get("count").number() < 2 {
        problems.invalid(&series.get("count").path(), "", "should be at least 2");
    }
    if series.is_set() && !series.has("lastObservedTime") {
        series.get("lastObservedTime").required("", problems);
    }
}

/// Validates a new events.k8s.io/v1 Event. The deprecated fields must be unset, because they exist only for Events
/// converted from core/v1.
fn validate_new_event(event: &Value, problems: &mut Problems) {
    let event = as_core(event);
    validate_series(&event, problems);
    if !has(&event, "eventTime") {
        problems.required(&Path::new("eventTime"), "");
    }
    let kind = str_field(&event, "type");
    if !matches!(kind, "Normal" | "Warning") {
        problems.invalid(&Path::new("type"), "", format!("has invalid value: {kind}"));
    }
    for key in ["firstTimestamp", "lastTimestamp", "count", "source"] {
        if has(&event, key) && event[key] != json!({}) {
            problems.invalid(&Path::new(key), "", "needs to be unset");
        }
    }
}

/// Validates an update through events.k8s.io/v1, which may change only the series and the metadata.
fn validate_events_update(new: &Value, old: &Value, problems: &mut Problems) {
    if new["series"] != old["series"] {
        validate_series(new, problems);
    }
    let core_fields = [
        "involvedObject",
        "reason",
        "message",
        "source",
        "firstTimestamp",
        "lastTimestamp",
        "count",
        "type",
        "eventTime",
        "action",
        "related",
    ];
    Field::root(&as_core(new)).check_unchanged(&as_core(old), &core_fields, problems);
    Field::root(new).check_unchanged(old, &["reportingController", "reportingInstance"], problems);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversion_between_groups_round_trips() {
        let core = json!({
            "apiVersion": "v1", "kind": "Event", "metadata": {"name": "e", "namespace": "d"}, "involvedObject": {"kind": "Pod", "name": "p"},
            "message": "m", "source": {"component": "c"}, "firstTimestamp": "2026-01-01T00:00:00Z", "lastTimestamp": "2026-01-01T00:01:00Z",
            "count": 3, "reportingComponent": "x", "reportingInstance": "y", "eventTime": null, "type": "Normal", "reason": "R",
        });
        let mut event = core.clone();
        to_events(&mut event);
        assert_eq!(event["apiVersion"], "events.k8s.io/v1");
        assert_eq!(
            (&event["regarding"]["name"], &event["note"], &event["deprecatedCount"]),
            (&json!("p"), &json!("m"), &json!(3))
        );
        assert_eq!(event["reportingController"], "x");
        to_core(&mut event);
        assert_eq!(event, core);
        let now: Timestamp = "2026-01-01T00:02:00Z".parse().unwrap();
        assert_eq!(
            cells(&core, now),
            [
                json!("60s"),
                json!("Normal"),
                json!("R"),
                json!("pod/p"),
                json!(""),
                json!("c, y"),
                json!("m"),
                json!("2m"),
                json!(3),
                json!("e")
            ]
        );
    }
}
