//! Namespace.

use serde_json::{Value, json};

use crate::model::rules::{
    AGE_COLUMN, Column, NAME_COLUMN, NameRule, RequestFacts, Rules, copy_field, keep_all_but_status, keep_status,
};
use crate::values::age;
use crate::values::json::{ensure_object, object_field_mut, set, str_field};
use crate::values::problem::{Path, Problems};

/// The rules for Namespaces.
pub const RULES: Rules = Rules {
    default,
    prepare_create,
    prepare_update,
    prepare_status: keep_all_but_status,

    // Upstream gives the index of an invalid finalizer only when the `finalize` subresource adds it.
    validate_create: |new, problems| validate_finalizers(new, |list, _| list.clone(), problems),
    validate_update: |new, _, problems| validate_finalizers(new, Path::index, problems),
    validate_status,
    columns: &[
        NAME_COLUMN,
        Column::new("Status", "string", "The status of the namespace"),
        AGE_COLUMN,
    ],
    cells: |object, now| {
        vec![
            crate::kinds::text(object, &["metadata", "name"]).into(),
            str_field(&object["status"], "phase").into(),
            age::age(object, now).into(),
        ]
    },
    own_fields: true,
    field: |object, name| (name == "status.phase").then(|| str_field(&object["status"], "phase").to_owned()),
    name: NameRule::DnsLabel,
    ..Rules::PLAIN
};

fn default(namespace: &mut Value) {
    let name = crate::kinds::text(namespace, &["metadata", "name"]).to_owned();
    if !name.is_empty() {
        set(
            ensure_object(ensure_object(namespace, "metadata"), "labels"),
            "kubernetes.io/metadata.name",
            name,
        );
    }
    if let Some(status) = object_field_mut(namespace, "status") {
        crate::values::json::fill(status, "phase", "Active");
    }
}

fn prepare_create(namespace: &mut Value, _: &RequestFacts) {
    set(namespace, "status", json!({"phase": "Active"}));
    let spec = ensure_object(namespace, "spec");
    match spec.get_mut("finalizers").and_then(Value::as_array_mut) {
        Some(finalizers) if finalizers.iter().any(|f| f == "kubernetes") => {}
        Some(finalizers) => finalizers.push(Value::from("kubernetes")),
        None => set(spec, "finalizers", json!(["kubernetes"])),
    }
}

fn prepare_update(new: &mut Value, old: &Value, facts: &RequestFacts) {
    keep_status(new, old, facts);
    let spec = ensure_object(new, "spec");
    copy_field(spec, &old["spec"], "finalizers");
}

/// Prepares an update of the `finalize` subresource, which takes only `spec.finalizers` from the new object.
pub fn take_finalizers(new: &mut Value, old: &Value) {
    let finalizers = new["spec"].get("finalizers").cloned();
    *new = old.clone();
    set(
        ensure_object(new, "spec"),
        "finalizers",
        finalizers.unwrap_or_else(|| json!([])),
    );
}

fn validate_finalizers(namespace: &Value, item_path: fn(&Path, usize) -> Path, problems: &mut Problems) {
    let path = Path::new("spec").child("finalizers");
    for (index, finalizer) in crate::values::json::items(&namespace["spec"], "finalizers").enumerate() {
        let (text, at) = (finalizer.as_str().unwrap_or_default(), item_path(&path, index));
        problems.all_invalid(&at, text, crate::values::names::qualified_name(text));
        if !text.contains('/') && !matches!(text, "kubernetes" | "orphan" | "foregroundDeletion") {
            problems.invalid(
                &at,
                text,
                "name is neither a standard finalizer name nor is it fully qualified",
            );
        }
    }
}

fn validate_status(new: &Value, _: &Value, problems: &mut Problems) {
    let (phase, path) = (str_field(&new["status"], "phase"), Path::new("status").child("Phase"));
    if crate::values::json::has(&new["metadata"], "deletionTimestamp") {
        if phase != "Terminating" {
            problems.invalid(
                &path,
                phase,
                "may only be 'Terminating' if `deletionTimestamp` is not empty",
            );
        }
    } else if phase != "Active" {
        problems.invalid(&path, phase, "may only be 'Active' if `deletionTimestamp` is empty");
    }
}
