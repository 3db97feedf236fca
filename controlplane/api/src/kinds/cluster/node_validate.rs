//! Validates Nodes, with upstream's messages.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::kinds::field::Field;
use crate::kinds::resource_names;
use crate::values::json::{count, items, str_field};
use crate::values::names;
use crate::values::problem::{Path, Problems};

const EFFECTS: &[&str] = &["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// Validates a Node.
pub(crate) fn validate(node: &Value, problems: &mut Problems) {
    let path = Path::new("metadata").child("taints");
    let mut seen = BTreeSet::new();
    for (index, taint) in items(&node["spec"], "taints").enumerate() {
        let at = path.index(index);
        let (key, effect) = (str_field(taint, "key"), str_field(taint, "effect"));
        for message in names::qualified_name(key) {
            problems.invalid(&at.child("key"), key, message);
        }
        for message in names::label_value(str_field(taint, "value")) {
            problems.invalid(&at.child("value"), str_field(taint, "value"), message);
        }
        if effect.is_empty() {
            problems.required(&at.child("effect"), "");
        } else if !EFFECTS.contains(&effect) {
            problems.not_supported(&at.child("effect"), effect, EFFECTS);
        }
        if !seen.insert((key.to_owned(), effect.to_owned())) {
            problems.duplicate_because(&at, taint.clone(), "taints must be unique by key and effect pair");
        }
    }
    let path = Path::new("spec").child("podCIDRs");
    for (index, range) in items(&node["spec"], "podCIDRs").enumerate() {
        let text = range.as_str().unwrap_or_default();
        problems.all_invalid(&path.index(index), text, names::cidr(text));
    }
    let ranges = Field::of(node, "spec.podCIDRs");
    let families: BTreeSet<bool> = crate::values::json::texts(&node["spec"], "podCIDRs")
        .map(|range| range.contains(':'))
        .collect();
    if ranges.count() > families.len() {
        ranges.invalid("may specify no more than one CIDR for each IP family", problems);
    }
}

/// Validates an update of a Node.
pub(crate) fn validate_update(new: &Value, old: &Value, problems: &mut Problems) {
    let (spec, before, after) = (Path::new("spec"), &old["spec"], &new["spec"]);
    if count(before, "podCIDRs") > 0 && before["podCIDRs"] != after["podCIDRs"] {
        problems.forbidden(
            &spec.child("podCIDRs"),
            "node updates may not change podCIDR except from \"\" to valid",
        );
    }
    if !str_field(before, "providerID").is_empty() && str_field(before, "providerID") != str_field(after, "providerID")
    {
        problems.invalid(
            &spec.child("providerID"),
            Value::Null,
            if str_field(after, "providerID").is_empty() {
                "field cannot be cleared once set"
            } else {
                "field cannot be modified once set"
            },
        );
    }
    if before["externalID"] != after["externalID"] {
        problems.forbidden(&spec.child("externalID"), "may not be updated");
    }
}

/// Validates a status update.
pub(crate) fn validate_status(new: &Value, _: &Value, problems: &mut Problems) {
    let (status, path) = (&new["status"], Path::new("status"));
    let mut seen = BTreeSet::new();
    for (index, address) in items(status, "addresses").enumerate() {
        if !seen.insert((str_field(address, "type"), str_field(address, "address"))) {
            problems.duplicate(&path.child("addresses").index(index), address.clone());
        }
    }
    validate_capabilities(new, problems);
}

/// Validates the status that a new Node comes with.
pub(crate) fn validate_create(node: &Value, problems: &mut Problems) {
    validate_capabilities(node, problems);
    if let Some(bytes @ ..=0) = node["status"]["nodeInfo"]["swap"]["capacity"].as_i64() {
        problems.invalid(
            &Path::new("metadata.nodeSwapStatus.capacity"),
            bytes,
            "must be greater than zero",
        );
    }
}

/// Validates the resources and the features that a node reports.
fn validate_capabilities(node: &Value, problems: &mut Problems) {
    let status = Field::of(node, "status");
    for list in ["capacity", "allocatable"] {
        for (name, amount) in status
            .entries(list)
            .filter_map(|(name, amount)| Some((name, amount.quantity()?)))
        {
            resource_names::validate_amount(name, amount, &status.get(list).path().child(name), problems);
        }
    }
    let mut previous = None;
    for feature in status.items("declaredFeatures") {
        if previous == Some(feature.text()) {
            problems.duplicate(&feature.path(), feature.text());
        } else if previous > Some(feature.text()) {
            feature.invalid("list must be sorted alphabetically", problems);
        }
        feature.check_format(feature_name, problems);
        previous = Some(feature.text());
    }
}

fn feature_name(name: &str) -> Vec<String> {
    const FORMAT: &str = "must start with an UpperCamelCase segment, with subsequent segments separated by '/' (e.g., \
        MyFeature or MyFeature/mySubFeature), and contain only alphanumeric characters and slashes";
    let is_word = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_alphabetic()) && part.chars().all(|c| c.is_ascii_alphanumeric())
    };
    let why = if name.len() > 253 {
        "must be no more than 253 characters"
    } else if name.starts_with(|c: char| c.is_ascii_uppercase()) && name.split('/').all(is_word) {
        return Vec::new();
    } else {
        FORMAT
    };
    vec![format!("invalid feature name {name:?}: {why}")]
}
