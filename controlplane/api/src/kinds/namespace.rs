//! Namespace.

use serde_json::{Value, json};

use super::age;
use super::json::{inner, made, members, set, word};
use crate::problem::{Path, Problems};
use crate::rules::{AGE_COLUMN, Column, NAME_COLUMN, NameRule, RequestFacts, Rules, copy_field, keep_all_but_status, keep_status};

/// What labels of the Pod Security Standards begin with.
const POD_SECURITY: &str = "pod-security.kubernetes.io/";

/// Namespace's decisions.
pub const RULES: Rules = Rules {
    default,
    prepare_create,
    prepare_update,
    prepare_status: keep_all_but_status,
    validate,
    validate_status,
    warnings,
    columns: &[NAME_COLUMN, Column::new("Status", "string", "The status of the namespace"), AGE_COLUMN],
    cells: |object, now| {
        vec![super::text(object, &["metadata", "name"]).into(), word(&object["status"], "phase").into(), age::age(object, now).into()]
    },
    own_fields: true,
    field: |object, name| (name == "status.phase").then(|| word(&object["status"], "phase").to_owned()),
    name: NameRule::DnsLabel,
    ..Rules::PLAIN
};

fn default(namespace: &mut Value) {
    let name = super::text(namespace, &["metadata", "name"]).to_owned();
    if !name.is_empty() {
        set(made(made(namespace, "metadata"), "labels"), "kubernetes.io/metadata.name", name);
    }
    if let Some(status) = inner(namespace, "status") {
        super::json::fill(status, "phase", "Active");
    }
}

/// A user who sets such a label relies on it.
fn warnings(namespace: &Value) -> Vec<String> {
    let labels = members(&namespace["metadata"], "labels").map(|(key, _)| key.as_str());
    let found: Vec<&str> = labels.filter(|key| key.starts_with(POD_SECURITY)).collect();
    if found.is_empty() {
        return Vec::new();
    }
    vec![format!("{}: this cluster does not enforce Pod Security Standards yet, no pod is refused, warned of or audited", found.join(", "))]
}

fn prepare_create(namespace: &mut Value, _: &RequestFacts) {
    set(namespace, "status", json!({"phase": "Active"}));
    let spec = made(namespace, "spec");
    match spec.get_mut("finalizers").and_then(Value::as_array_mut) {
        Some(finalizers) if finalizers.iter().any(|f| f == "kubernetes") => {}
        Some(finalizers) => finalizers.push(Value::from("kubernetes")),
        None => set(spec, "finalizers", json!(["kubernetes"])),
    }
}

fn prepare_update(new: &mut Value, old: &Value, facts: &RequestFacts) {
    keep_status(new, old, facts);
    let spec = made(new, "spec");
    copy_field(spec, &old["spec"], "finalizers");
}

/// What the `finalize` subresource takes from a new object: the finalizers of its spec.
pub fn take_finalizers(new: &mut Value, old: &Value) {
    let finalizers = new["spec"].get("finalizers").cloned();
    *new = old.clone();
    set(made(new, "spec"), "finalizers", finalizers.unwrap_or_else(|| json!([])));
}

fn validate(namespace: &Value, problems: &mut Problems) {
    let path = Path::new("spec").child("finalizers");
    for (index, finalizer) in super::json::items(&namespace["spec"], "finalizers").enumerate() {
        let (text, at) = (finalizer.as_str().unwrap_or_default(), path.index(index));
        problems.all_invalid(&at, text, crate::names::qualified_name(text));
        if !text.contains('/') && text != "kubernetes" {
            problems.invalid(&at, text, "name is neither a standard finalizer name nor is it fully qualified");
        }
    }
}

fn validate_status(new: &Value, _: &Value, problems: &mut Problems) {
    let (phase, path) = (word(&new["status"], "phase"), Path::new("status").child("Phase"));
    if super::json::has(&new["metadata"], "deletionTimestamp") {
        if phase != "Terminating" {
            problems.invalid(&path, phase, "may only be 'Terminating' if `deletionTimestamp` is not empty");
        }
    } else if phase != "Active" {
        problems.invalid(&path, phase, "may only be 'Active' if `deletionTimestamp` is empty");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_that_nobody_enforces_is_warned_of() {
        let labelled = |labels: Value| warnings(&json!({"metadata": {"name": "a", "labels": labels}}));
        assert_eq!(labelled(json!({"kubernetes.io/metadata.name": "a", "pod-security": "x"})), Vec::<String>::new());
        assert_eq!(warnings(&json!({"metadata": {"name": "a"}})), Vec::<String>::new());
        for label in ["enforce", "warn", "audit", "enforce-version"] {
            let found = labelled(json!({(format!("pod-security.kubernetes.io/{label}")): "restricted"}));
            assert!(found.len() == 1 && found[0].contains(label) && found[0].contains("does not enforce"), "{found:?}");
        }
    }
}
