//! Roles and their bindings (`Spec:` Kubernetes "Using RBAC Authorization").

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::kinds::field::Field;
use crate::model::object::Object;
use crate::model::rules::{AGE_COLUMN, Column, NAME_COLUMN, NameRule, Rules, as_given, as_given_update};
use crate::values::age;
use crate::values::json::{count, fill, has, items, items_mut, str_field};
use crate::values::problem::{Path, Problems};
use crate::values::selector::LabelSelector;

const GROUP: &str = "rbac.authorization.k8s.io";

const PLAIN: Rules = Rules {
    prepare_create: as_given,
    prepare_update: as_given_update,
    name: NameRule::PathSegment,
    create_on_update: true,
    ..Rules::PLAIN
};

/// The rules for Role.
pub const ROLE: Rules = Rules {
    validate: |role, problems| validate_rules(role, true, problems),
    columns: &[
        NAME_COLUMN,
        Column::new("Created At", "date", "The time at which the role was created."),
    ],
    cells: created_cells,
    ..PLAIN
};

/// The rules for ClusterRole.
pub const CLUSTER_ROLE: Rules = Rules {
    validate: |role, problems| {
        validate_rules(role, false, problems);
        if has(role, "aggregationRule") && count(&role["aggregationRule"], "clusterRoleSelectors") == 0 {
            let at = Path::new("aggregationRule").child("clusterRoleSelectors");
            problems.required(
                &at,
                "at least one clusterRoleSelector required if aggregationRule is non-nil",
            );
        }
        for selector in Field::root(role).items("aggregationRule.clusterRoleSelectors") {
            crate::kinds::scheduling_validate::label_selector(selector.value, &selector.path(), problems);
            if LabelSelector::from_json(selector.value).is_err() {
                problems.invalid(&selector.path(), Value::Null, "invalid label selector.");
            }
        }
    },
    ..ROLE
};

/// The rules for RoleBinding and ClusterRoleBinding.
pub const BINDING: Rules = Rules {
    default: default_binding,
    validate: validate_binding,
    validate_update: |new, old, problems| {
        if new.get("roleRef") != old.get("roleRef") {
            problems.invalid(&Path::new("roleRef"), new["roleRef"].clone(), "field is immutable");
        }
    },
    columns: &[
        NAME_COLUMN,
        Column::new("Role", "string", "The role that is granted."),
        AGE_COLUMN,
        Column::wide("Users", "string", "Users that are granted the role."),
        Column::wide("Groups", "string", "Groups that are granted the role."),
        Column::wide(
            "ServiceAccounts",
            "string",
            "Service accounts that are granted the role.",
        ),
    ],
    cells: binding_cells,
    ..PLAIN
};

/// Returns the rules that a ClusterRole's `aggregationRule` selects, or `None` if it has no `aggregationRule` or
/// already has exactly these rules.
pub fn aggregated_rules(role: &Object, all: &[Arc<Object>]) -> Option<Vec<Value>> {
    let (role_json, mut rules, mut seen) = (role.value(), Vec::new(), BTreeSet::new());
    for selector in role_json["aggregationRule"]["clusterRoleSelectors"]
        .as_array()?
        .iter()
        .filter_map(|selector| LabelSelector::from_json(selector).ok())
    {
        for other in all
            .iter()
            .filter(|other| other.name != role.name && selector.matches(&other.labels))
        {
            rules.extend(
                items(&other.value(), "rules")
                    .filter(|rule| seen.insert(rule.to_string()))
                    .cloned(),
            );
        }
    }
    // Ignore the order, or roles that select each other would never converge.
    (items(&role_json, "rules")
        .map(Value::to_string)
        .collect::<BTreeSet<_>>()
        != seen)
        .then_some(rules)
}

fn created_cells(role: &Value, _: Timestamp) -> Vec<Value> {
    vec![
        crate::kinds::text(role, &["metadata", "name"]).into(),
        crate::kinds::text(role, &["metadata", "creationTimestamp"]).into(),
    ]
}

fn binding_cells(binding: &Value, now: Timestamp) -> Vec<Value> {
    let role = format!(
        "{}/{}",
        str_field(&binding["roleRef"], "kind"),
        str_field(&binding["roleRef"], "name")
    );
    let subjects = |kind: &str| {
        let subject_names = items(binding, "subjects")
            .filter(|subject| str_field(subject, "kind") == kind)
            .map(|subject| match kind {
                "ServiceAccount" => format!("{}/{}", str_field(subject, "namespace"), str_field(subject, "name")),
                _ => str_field(subject, "name").to_owned(),
            });
        Value::from(subject_names.collect::<Vec<_>>().join(", "))
    };
    vec![
        crate::kinds::text(binding, &["metadata", "name"]).into(),
        role.into(),
        age::age(binding, now).into(),
        subjects("User"),
        subjects("Group"),
        subjects("ServiceAccount"),
    ]
}

fn validate_rules(role: &Value, namespaced: bool, problems: &mut Problems) {
    for (index, rule) in items(role, "rules").enumerate() {
        let path = Path::new("rules").index(index);
        if count(rule, "verbs") == 0 {
            problems.required(&path.child("verbs"), "");
        }
        if count(rule, "nonResourceURLs") > 0 {
            if namespaced {
                problems.invalid(
                    &path.child("nonResourceURLs"),
                    rule["nonResourceURLs"].clone(),
                    "namespaced rules cannot apply to non-resource URLs",
                );
            }
            if count(rule, "apiGroups") + count(rule, "resources") + count(rule, "resourceNames") > 0 {
                problems.invalid(
                    &path.child("nonResourceURLs"),
                    rule["nonResourceURLs"].clone(),
                    "rules cannot apply to both regular resources and non-resource URLs",
                );
            }
            continue;
        }
        if count(rule, "apiGroups") == 0 {
            problems.required(
                &path.child("apiGroups"),
                "resource rules must supply at least one api group",
            );
        }
        if count(rule, "resources") == 0 {
            problems.required(
                &path.child("resources"),
                "resource rules must supply at least one resource",
            );
        }
    }
}

fn default_binding(binding: &mut Value) {
    if has(binding, "roleRef") {
        fill(&mut binding["roleRef"], "apiGroup", GROUP);
    }
    for subject in items_mut(binding, "subjects") {
        if matches!(str_field(subject, "kind"), "User" | "Group") {
            fill(subject, "apiGroup", GROUP);
        }
    }
}

fn validate_binding(binding: &Value, problems: &mut Problems) {
    let path = Path::new("roleRef");
    let reference = &binding["roleRef"];
    if str_field(reference, "apiGroup") != GROUP {
        problems.not_supported(&path.child("apiGroup"), str_field(reference, "apiGroup"), &[GROUP]);
    }
    let is_cluster_scoped = !has(&binding["metadata"], "namespace");
    let kinds: &[&str] = if is_cluster_scoped {
        &["ClusterRole"]
    } else {
        &["Role", "ClusterRole"]
    };
    if !kinds.contains(&str_field(reference, "kind")) {
        problems.not_supported(&path.child("kind"), str_field(reference, "kind"), kinds);
    }
    Field::of(binding, "roleRef.name").check_required(crate::values::names::path_segment, problems);
    for (index, subject) in items(binding, "subjects").enumerate() {
        let path = Path::new("subjects").index(index);
        if str_field(subject, "name").is_empty() {
            problems.required(&path.child("name"), "");
        }
        match str_field(subject, "kind") {
            "ServiceAccount" => {
                if !str_field(subject, "name").is_empty() {
                    problems.all_invalid(
                        &path.child("name"),
                        str_field(subject, "name"),
                        crate::values::names::dns_subdomain(str_field(subject, "name")),
                    );
                }
                if is_cluster_scoped && str_field(subject, "namespace").is_empty() {
                    problems.required(&path.child("namespace"), "");
                }
                if !str_field(subject, "apiGroup").is_empty() {
                    problems.not_supported(&path.child("apiGroup"), json!(str_field(subject, "apiGroup")), &[""]);
                }
            }
            "User" | "Group" => {
                if str_field(subject, "apiGroup") != GROUP {
                    problems.not_supported(&path.child("apiGroup"), str_field(subject, "apiGroup"), &[GROUP]);
                }
            }
            other => problems.not_supported(&path.child("kind"), other, &["ServiceAccount", "User", "Group"]),
        }
    }
}
