//! StorageVersionMigration: a request to store all objects of a resource in its current storage version.

use serde_json::Value;

use crate::kinds::field::{Field, validate_conditions};
use crate::kinds::row::{STATUS, cells, cluster, first_true_condition};
use crate::model::kind::Kind;
use crate::model::rules::{Column, NAME_COLUMN, Rules};
use crate::values::json::at;
use crate::values::names;
use crate::values::problem::{Path, Problems};

const RULES: Rules = Rules {
    validate_create: validate_resource,
    validate_update: |new, old, problems| {
        if new["spec"] != old["spec"] {
            validate_resource(new, problems);
            problems.invalid(&Path::new("spec"), new["spec"].clone(), "field is immutable");
        }
    },
    validate_status,
    unconditional_update: false,
    columns: &[
        Column {
            format: "",
            ..NAME_COLUMN
        },
        Column::text("Resource"),
        Column::text("Status"),
    ],
    cells: |migration, _| {
        let resource = resource_and_group(migration).join(".");
        let state = first_true_condition(migration, &["Failed", "Succeeded", "Running"]);
        cells![migration, resource.trim_end_matches('.'), state.unwrap_or("Unknown")]
    },
    ..Rules::DESCRIBED
};

pub(crate) fn kinds() -> Vec<Kind> {
    vec![Kind {
        subresources: STATUS,
        ..cluster("storagemigration.k8s.io/v1", "StorageVersionMigration", RULES)
    }]
}

fn resource_and_group(migration: &Value) -> [&str; 2] {
    ["/spec/resource/resource", "/spec/resource/group"].map(|pointer| at(migration, pointer))
}

fn validate_resource(migration: &Value, problems: &mut Problems) {
    let ([resource, group], path) = (resource_and_group(migration), Path::new("spec.resource"));
    if resource.is_empty() {
        problems.required(&path.child("resource"), "resource is required to be set");
    } else {
        problems.all_invalid(&path.child("resource"), resource, names::dns1035_label(resource));
    }
    if !group.is_empty() {
        problems.all_invalid(&path.child("group"), group, names::dns_subdomain(group));
    }
}

fn validate_status(new: &Value, old: &Value, problems: &mut Problems) {
    let [version, before] = [new, old].map(|migration| at(migration, "/status/resourceVersion"));
    if version != before {
        let path = Path::new("status.resourceVersion");
        if version.starts_with('0') || !version.bytes().all(|byte| byte.is_ascii_digit()) {
            problems.invalid(
                &path,
                version,
                format!("resource version is not well formed: {version}"),
            );
        }
        if !before.is_empty() {
            problems.invalid(&path, version, "field is immutable");
        }
    }
    if new["status"]["conditions"] != old["status"]["conditions"] {
        validate_conditions(Field::of(new, "status"), problems);
    }
    let outcome = |migration| ["Succeeded", "Failed"].map(|name| first_true_condition(migration, &[name]).is_some());
    let ([succeeded, failed], [had_succeeded, had_failed]) = (outcome(new), outcome(old));
    for (is_wrong, why) in [
        (
            succeeded && failed && !(had_succeeded && had_failed),
            "Both success and failed conditions cannot be true at the same time",
        ),
        (
            had_succeeded && !succeeded,
            "Success condition cannot be set to false once it is true",
        ),
        (
            had_failed && !failed,
            "Failed condition cannot be set to false once it is true",
        ),
    ] {
        if is_wrong {
            problems.invalid(
                &Path::new("status.conditions"),
                new["status"]["conditions"].clone(),
                why,
            );
        }
    }
}
