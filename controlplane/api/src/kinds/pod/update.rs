//! The changes that are allowed to the spec of an existing pod, directly and through `ephemeralcontainers`.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::annotations;
use crate::kinds::field::{Field, whole_object};
use crate::model::rules::copy_field;
use crate::values::json::{by_name, count, ensure_object, has, items, items_mut, members, number, str_field, unset};
use crate::values::names;
use crate::values::problem::{Path, Problems};

const MUTABLE_FIELDS_MESSAGE: &str = "pod updates may not change fields other than `spec.containers[*].image`,\
    `spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing \
    tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";
/// How many of the fields that must not change an error names.
const NAMED_FIELDS_MAX: usize = 8;

pub(super) fn validate(new: &Value, old: &Value, problems: &mut Problems) {
    let (spec, before) = (Field::of(new, "spec"), &old["spec"]);
    // Each allowed change is undone in this copy, which must then equal the old spec.
    let mut undone = spec.value.clone();
    for list in ["containers", "initContainers"] {
        if count(spec.value, list) != count(before, list) {
            return spec
                .get(list)
                .forbidden("pod updates may not add or remove containers", problems);
        }
        for (container, earlier) in items_mut(&mut undone, list).zip(items(before, list)) {
            copy_field(container, earlier, "image");
        }
    }
    let (deadline, max) = (spec.get("activeDeadlineSeconds"), i64::from(i32::MAX));
    match (deadline.value.as_i64(), before["activeDeadlineSeconds"].as_i64()) {
        (Some(now), _) if !(0..=max).contains(&now) => return deadline.invalid(&names::range_error(0, max), problems),
        (Some(now), Some(then)) if now > then => {
            return deadline.invalid("must be less than or equal to previous value", problems);
        }
        (None, Some(_)) => deadline.invalid("must not update from a positive integer to nil value", problems),
        _ => {}
    }
    validate_tolerations(spec, before, problems);
    let gates = by_name(before, "schedulingGates");
    for gate in spec.items("schedulingGates") {
        let name = gate.get("name");
        if !gates.contains_key(name.text()) {
            let why = format!(
                "only deletion is allowed, but found new scheduling gate '{}'",
                name.text()
            );
            name.forbidden(&why, problems);
        }
    }
    for field in ["activeDeadlineSeconds", "tolerations", "schedulingGates"] {
        copy_field(&mut undone, before, field);
    }
    if !gates.is_empty() {
        validate_narrowed_selection(spec, before, problems);
        restore_node_selection(&mut undone, before);
    }
    if number(before, "terminationGracePeriodSeconds") < 0 && number(&undone, "terminationGracePeriodSeconds") == 1 {
        copy_field(&mut undone, before, "terminationGracePeriodSeconds");
    }
    if undone != *before {
        let mut changed = Vec::new();
        collect_changed_fields("spec", &undone, before, &mut changed);
        let why = format!("{MUTABLE_FIELDS_MESSAGE}; this update changes {}", changed.join(", "));
        spec.forbidden(&why, problems);
    }
}

fn collect_changed_fields(path: &str, new: &Value, old: &Value, changed: &mut Vec<String>) {
    if changed.len() == NAMED_FIELDS_MAX || new == old {
        return;
    }

    match (new, old) {
        (Value::Object(new_fields), Value::Object(old_fields)) => {
            for name in BTreeSet::from_iter(new_fields.keys().chain(old_fields.keys())) {
                collect_changed_fields(
                    &format!("{path}.{}", name.escape_debug()),
                    &new[name],
                    &old[name],
                    changed,
                );
            }
        }
        (Value::Array(new), Value::Array(old)) if new.len() == old.len() => {
            for (index, (new, old)) in new.iter().zip(old).enumerate() {
                collect_changed_fields(&format!("{path}[{index}]"), new, old, changed);
            }
        }
        _ => changed.push(path.to_owned()),
    }
}

/// Copies the node selector and the node affinity from the pod spec `before`.
pub(crate) fn restore_node_selection(spec: &mut Value, before: &Value) {
    copy_field(spec, before, "nodeSelector");
    copy_field(ensure_object(spec, "affinity"), &before["affinity"], "nodeAffinity");
    if !has(before, "affinity") && spec["affinity"] == json!({}) {
        unset(spec, "affinity");
    }
}

/// Checks that tolerations are only added, and that existing ones change only in `tolerationSeconds`.
fn validate_tolerations(spec: Field<'_, '_>, before: &Value, problems: &mut Problems) {
    let identity = |toleration| ["key", "operator", "value", "effect"].map(|name| str_field(toleration, name));
    let kept: BTreeSet<_> = items(spec.value, "tolerations").map(identity).collect();
    if items(before, "tolerations").any(|old| !kept.contains(&identity(old))) {
        spec.get("tolerations").forbidden(
            "existing toleration can not be modified except its tolerationSeconds",
            problems,
        );
    }
}

/// Checks that a pod with scheduling gates selects no node that it did not select before.
fn validate_narrowed_selection(spec: Field<'_, '_>, before: &Value, problems: &mut Problems) {
    const TERMS: &str = "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
    let selector = spec.get("nodeSelector");
    if members(before, "nodeSelector").any(|(key, value)| selector.value[key] != *value) {
        selector.invalid(
            "only additions to spec.nodeSelector are allowed (no mutations or deletions)",
            problems,
        );
    }
    let Some(old_terms) = Field::of(before, TERMS).value.as_array() else {
        return;
    };
    if old_terms.len() != spec.get(TERMS).count() {
        return spec.get(TERMS).invalid(
            "no additions/deletions to non-empty NodeSelectorTerms list are allowed",
            problems,
        );
    }
    for (term, old_term) in spec.items(TERMS).zip(old_terms) {
        let is_extended = |list| {
            items(term.value, list)
                .take(count(old_term, list))
                .eq(items(old_term, list))
        };
        // An empty term selects no node, so any addition would widen it.
        let is_narrowed = *old_term != json!({}) && is_extended("matchExpressions") && is_extended("matchFields");
        if term.value != old_term && !is_narrowed {
            term.invalid("only additions are allowed (no mutations or deletions)", problems);
        }
    }
}

pub(super) fn validate_ephemeral_containers(new: &Value, old: &Value, problems: &mut Problems) {
    if annotations::is_mirror(old) {
        return problems.forbidden(&whole_object(), "static pods do not support ephemeral containers");
    }
    let containers = by_name(&new["spec"], "ephemeralContainers");
    for before in items(&old["spec"], "ephemeralContainers") {
        let change = match containers.get(str_field(before, "name")) {
            Some(after) if *after == before => continue,
            Some(_) => "changed",
            None => "removed",
        };
        let why = format!("existing ephemeral containers {} may not be {change}\n", before["name"]);
        problems.forbidden(&Path::new("spec.ephemeralContainers"), why);
    }
}
