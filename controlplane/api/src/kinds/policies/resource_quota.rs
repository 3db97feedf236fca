//! Validation and table columns for ResourceQuota.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::kinds::resource_names::{self, is_standard_for_quota};
use crate::model::rules::{AGE_COLUMN, Column, NAME_COLUMN, Rules};
use crate::values::age;
use crate::values::json::{has, items, members, str_field};
use crate::values::problem::{Path, Problems};
use crate::values::quantity::Quantity;

/// The rules for ResourceQuota.
pub const RULES: Rules = Rules {
    default: |quota| {
        resource_names::round_up(quota, "spec", &["hard"]);
        resource_names::round_up(quota, "status", &["hard", "used"]);
    },
    warnings,
    validate,
    validate_update,
    validate_status: |new, _, problems| {
        for field in ["hard", "used"] {
            validate_quantities(&new["status"], &Path::new("status").child(field), field, problems);
        }
    },
    columns: &[
        NAME_COLUMN,
        Column::new(
            "Request",
            "string",
            "The used amount and the quota for resource requests and object counts.",
        ),
        Column::new("Limit", "string", "The used amount and the quota for resource limits."),
        AGE_COLUMN,
    ],
    cells: |object, now| {
        let [request, limit] = cells(&object["status"]);
        vec![
            crate::kinds::text(object, &["metadata", "name"]).into(),
            request.into(),
            limit.into(),
            age::age(object, now).into(),
        ]
    },
    ..Rules::PLAIN
};

/// The standard resources that a quota with a scope for pods can limit, besides `pods`.
const COMPUTE_RESOURCES: [&str; 6] = [
    "cpu",
    "limits.cpu",
    "limits.memory",
    "memory",
    "requests.cpu",
    "requests.memory",
];
const CONFLICTING_SCOPES: [[&str; 2]; 2] = [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]];

fn validate(quota: &Value, problems: &mut Problems) {
    let (spec, path) = (&quota["spec"], Path::new("spec"));
    validate_quantities(spec, &path.child("hard"), "hard", problems);
    let scopes = path.child("scopes");
    let limits = standard_limits(spec);
    let mut found = BTreeSet::new();
    for scope in items(spec, "scopes").filter_map(Value::as_str) {
        if problems.is_full() {
            return;
        }
        if !is_scope(scope) {
            problems.invalid(&scopes, spec["scopes"].clone(), "unsupported scope");
        }
        report_unsupported_limits(scope, &limits, &scopes, &spec["scopes"], problems);
        found.insert(scope);
    }
    if has_conflict(&found) {
        problems.invalid(&scopes, spec["scopes"].clone(), "conflicting scopes");
    }
    if has(spec, "scopeSelector") {
        validate_scope_selector(spec, &path.child("scopeSelector").child("matchExpressions"), problems);
    }
}

/// Returns the standard resources in `spec.hard`. Only these are checked against scopes.
fn standard_limits(spec: &Value) -> Vec<&str> {
    members(spec, "hard")
        .map(|(name, _)| name.as_str())
        .filter(|name| is_standard_for_quota(name))
        .collect()
}

/// Reports one error for each limit that `scope` does not support. Each error shows all of `bad_value` as the invalid
/// value.
fn report_unsupported_limits(scope: &str, limits: &[&str], path: &Path, bad_value: &Value, problems: &mut Problems) {
    for _ in limits.iter().filter(|name| !scope_supports(scope, name)) {
        if problems.is_full() {
            return;
        }
        problems.invalid(path, bad_value.clone(), "unsupported scope applied to resource");
    }
}

fn validate_scope_selector(spec: &Value, path: &Path, problems: &mut Problems) {
    let limits = standard_limits(spec);
    let mut found = BTreeSet::new();
    for requirement in items(&spec["scopeSelector"], "matchExpressions") {
        if problems.is_full() {
            return;
        }
        let (scope, operator) = (str_field(requirement, "scopeName"), str_field(requirement, "operator"));
        if !is_scope(scope) {
            problems.invalid(&path.child("scopeName"), scope, "unsupported scope");
        }
        report_unsupported_limits(scope, &limits, path, &spec["scopeSelector"], problems);
        if is_scope(scope) && !matches!(scope, "PriorityClass" | "VolumeAttributesClass") && operator != "Exists" {
            problems.invalid(
                &path.child("operator"),
                operator,
                "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, \
                 ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity",
            );
        }
        let values = items(requirement, "values").count();
        match operator {
            "In" | "NotIn" if values == 0 => problems.required(
                &path.child("values"),
                "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
            ),
            "Exists" | "DoesNotExist" if values > 0 => problems.invalid(
                &path.child("values"),
                requirement["values"].clone(),
                "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector",
            ),
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            _ => problems.invalid(&path.child("operator"), operator, "not a valid selector operator"),
        }
        found.insert(scope);
    }
    if has_conflict(&found) {
        problems.invalid(path, spec["scopes"].clone(), "conflicting scopes");
    }
}

fn is_scope(scope: &str) -> bool {
    matches!(
        scope,
        "Terminating"
            | "NotTerminating"
            | "BestEffort"
            | "NotBestEffort"
            | "PriorityClass"
            | "CrossNamespacePodAffinity"
            | "VolumeAttributesClass"
    )
}

/// Returns whether `scope` can be applied to the resource `name`.
fn scope_supports(scope: &str, name: &str) -> bool {
    match scope {
        "BestEffort" => name == "pods",
        "VolumeAttributesClass" => matches!(name, "persistentvolumeclaims" | "requests.storage"),
        _ if is_scope(scope) => name == "pods" || COMPUTE_RESOURCES.contains(&name),
        _ => true,
    }
}

fn has_conflict(scopes: &BTreeSet<&str>) -> bool {
    CONFLICTING_SCOPES
        .iter()
        .any(|pair| pair.iter().all(|scope| scopes.contains(scope)))
}

fn validate_quantities(holder: &Value, path: &Path, field: &str, problems: &mut Problems) {
    for (name, amount) in members(holder, field) {
        let path = path.key(name);
        for message in resource_names::any(name) {
            problems.invalid(&path, name.as_str(), message);
        }
        if !name.contains('/') && !is_standard_for_quota(name) {
            problems.invalid(&path, name.as_str(), "must be a standard resource for quota");
        }
        let Some(amount) = amount.as_str().and_then(|text| text.parse::<Quantity>().ok()) else {
            continue;
        };
        resource_names::validate_amount(name, amount, &path, problems);
    }
}

fn validate_update(new: &Value, old: &Value, problems: &mut Problems) {
    let scopes = |quota: &Value| {
        items(&quota["spec"], "scopes")
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect::<BTreeSet<_>>()
    };
    if scopes(new) != scopes(old) {
        problems.invalid(
            &Path::new("spec").child("scopes"),
            new["spec"]["scopes"].clone(),
            "field is immutable",
        );
    }
}

/// Formats `used/hard` for each resource. The second cell has the `limits.*` resources, and the first has all others.
fn cells(status: &Value) -> [String; 2] {
    let mut columns = [Vec::new(), Vec::new()];
    for (name, hard) in members(status, "hard") {
        let used = status["used"][name].as_str().unwrap_or("0");
        columns[usize::from(name.starts_with("limits."))]
            .push(format!("{name}: {used}/{}", hard.as_str().unwrap_or("0")));
    }
    columns.map(|column| column.join(", "))
}

/// Warns about quotas for requests that the quotas for limits make unreachable.
fn warnings(quota: &Value) -> Vec<String> {
    let hard = crate::admission::quota::amounts(&quota["spec"]["hard"]);
    let warning = |resource: &str| {
        let short_form = hard.get_key_value(resource).filter(|_| resource != "ephemeral-storage");
        let (name, request) = hard.get_key_value(&format!("requests.{resource}")).or(short_form)?;
        let limit = hard
            .get(&format!("limits.{resource}"))
            .filter(|limit| request > *limit)?;
        Some(format!(
            "ResourceQuota {name} ({request}) should be less than limits.{resource} ({limit})"
        ))
    };
    ["cpu", "memory", "ephemeral-storage"]
        .into_iter()
        .filter_map(warning)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn validation_errors_match_upstream() {
        let check = |spec: Value, expected: &[&str]| {
            let mut problems = Problems::default();
            validate(&json!({ "spec": spec }), &mut problems);
            assert_eq!(
                problems.0.iter().map(ToString::to_string).collect::<Vec<_>>(),
                expected,
                "{spec}"
            );
        };
        check(
            json!({"hard": {"pods": "2", "requests.cpu": "1500m", "count/deployments.apps": "1", "hugepages-2Mi": "4Mi"}}),
            &[],
        );
        check(
            json!({"hard": {"pods": "2500m", "potatoes": "1", "cpu": "-1"}}),
            &[
                "spec.hard[cpu]: Invalid value: \"-1\": must be greater than or equal to 0",
                "spec.hard[pods]: Invalid value: \"2500m\": must be an integer",
                "spec.hard[potatoes]: Invalid value: \"potatoes\": must be a standard resource type or fully qualified",
                "spec.hard[potatoes]: Invalid value: \"potatoes\": must be a standard resource for quota",
            ],
        );
        check(
            json!({"hard": {"cpu": "1"}, "scopes": ["BestEffort"]}),
            &["spec.scopes: Invalid value: [\"BestEffort\"]: unsupported scope applied to resource"],
        );
        check(
            json!({"hard": {"pods": "1"}, "scopes": ["Terminating", "NotTerminating"]}),
            &["spec.scopes: Invalid value: [\"Terminating\",\"NotTerminating\"]: conflicting scopes"],
        );
        check(
            json!({"hard": {"pods": "1"}, "scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": "In"}]}}),
            &[
                "spec.scopeSelector.matchExpressions.values: Required value: must be at least one value when `operator` is 'In' or 'NotIn' \
               for scope selector",
            ],
        );
    }

    #[test]
    fn table_shows_used_and_hard_amounts() {
        let status = json!({"hard": {"limits.cpu": "2", "pods": "3", "cpu": "1"}, "used": {"pods": "2", "cpu": "500m", "limits.cpu": "1"}});
        assert_eq!(
            cells(&status),
            ["cpu: 500m/1, pods: 2/3".to_owned(), "limits.cpu: 1/2".to_owned()]
        );
    }
}
