//! Decides how a role or binding must change to satisfy its manifest.

use std::collections::HashSet;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use trierarch_api::admission::policy_rule::{PolicyRule, uncovered};
use trierarch_api::json::{has, items, members, or, str_field, texts, unset};

pub(super) const GROUP: &str = "rbac.authorization.k8s.io";
const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
const AGGREGATION: &str = "aggregationRule";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Keep,
    Create,
    Update,
    /// The binding must refer to another role, and that field is immutable.
    Recreate,
}

pub(super) struct Plan {
    pub(super) operation: Operation,
    pub(super) object: Value,
    /// Whether the live object's annotation forbids the operation.
    pub(super) is_protected: bool,
    /// The change of the rules or subjects.
    pub(super) change: Change,
}

#[derive(Default)]
pub(super) struct Change {
    added: Vec<Value>,
    removed: Vec<Value>,
}

/// A list that is reconciled item by item.
#[derive(Clone, Copy)]
enum List {
    Rules,
    Subjects,
    Selectors,
}

pub(super) fn is_binding(object: &Value) -> bool {
    str_field(object, "kind").ends_with("Binding")
}

impl Plan {
    /// Compares the objects. `live` is null if the object does not exist.
    pub(super) fn new(live: &Value, wanted: &Value, removes_extra: bool) -> anyhow::Result<Self> {
        let list = List::of(wanted);
        let mut plan = Self {
            operation: Operation::Create,
            object: wanted.clone(),
            is_protected: live["metadata"]["annotations"][AUTO_UPDATE] == "false",
            change: Change::default(),
        };
        if live.is_null() {
            plan.change.added.extend(items(wanted, list.field()).cloned());
            return Ok(plan);
        }
        if is_binding(wanted) && reference(&live["roleRef"]) != reference(&wanted["roleRef"]) {
            plan.operation = Operation::Recreate;
            return Ok(plan);
        }

        plan.object.clone_from(live);
        for field in ["labels", "annotations"] {
            for (key, value) in members(&wanted["metadata"], field) {
                if !has(&live["metadata"][field], key) {
                    plan.object["metadata"][field][key] = value.clone();
                }
            }
        }

        // A controller fills in the rules of an aggregated role, so they are not extra.
        let is_aggregated = has(live, AGGREGATION) && has(wanted, AGGREGATION);
        plan.change = list.merge(&mut plan.object, wanted, removes_extra && !is_aggregated)?;
        if has(wanted, AGGREGATION) {
            List::Selectors.merge(&mut plan.object[AGGREGATION], &wanted[AGGREGATION], removes_extra)?;
        } else {
            unset(&mut plan.object, AGGREGATION);
        }

        plan.operation = if plan.object == *live {
            Operation::Keep
        } else {
            Operation::Update
        };
        Ok(plan)
    }

    /// Returns the lines that describe the plan, worded as in kubectl.
    pub(super) fn explanation(&self) -> Vec<String> {
        let verb = match self.operation {
            Operation::Keep => return Vec::new(),
            Operation::Create => "create",
            Operation::Update => "update",
            Operation::Recreate => "recreate",
        };
        let mut heading = format!("\treconciliation required {verb}");
        if self.is_protected {
            heading.push_str(&format!(", but object opted out ({AUTO_UPDATE}: false)"));
        }

        let list = List::of(&self.object);
        let mut lines = vec![heading];
        for (state, action, entries) in [
            ("missing", "added", &self.change.added),
            ("extra", "removed", &self.change.removed),
        ] {
            if !entries.is_empty() {
                lines.push(format!("\t{state} {} {action}:", list.field()));
                lines.extend(entries.iter().map(|entry| format!("\t\t{}", list.text(entry))));
            }
        }
        lines
    }
}

impl List {
    fn of(object: &Value) -> Self {
        if is_binding(object) {
            Self::Subjects
        } else {
            Self::Rules
        }
    }

    fn field(self) -> &'static str {
        match self {
            Self::Rules => "rules",
            Self::Subjects => "subjects",
            Self::Selectors => "clusterRoleSelectors",
        }
    }

    fn merge(self, object: &mut Value, wanted: &Value, removes_extra: bool) -> anyhow::Result<Change> {
        let field = self.field();
        ensure!(
            wanted[field].is_array() || wanted[field].is_null(),
            "{field} must be a list"
        );

        let added = self.missing(object, wanted)?;
        let removed = if removes_extra {
            self.missing(wanted, object)?
        } else {
            Vec::new()
        };
        if !added.is_empty() || !removed.is_empty() {
            object[field] = if removes_extra {
                wanted[field].clone()
            } else {
                items(object, field).chain(&added).cloned().collect()
            };
        }
        Ok(Change { added, removed })
    }

    /// Returns what the list of `wanted` has and that of `present` lacks.
    fn missing(self, present: &Value, wanted: &Value) -> anyhow::Result<Vec<Value>> {
        if matches!(self, Self::Rules) {
            return Ok(uncovered(&rules(present)?, &rules(wanted)?)
                .iter()
                .map(|rule| json!(rule))
                .collect());
        }

        let mut seen: HashSet<String> = items(present, self.field()).map(|entry| self.text(entry)).collect();
        Ok(items(wanted, self.field())
            .filter(|entry| seen.insert(self.text(entry)))
            .cloned()
            .collect())
    }

    fn text(self, entry: &Value) -> String {
        let words = |field: &str| texts(entry, field).collect::<Vec<_>>().join(" ");
        match self {
            Self::Selectors => entry.to_string(),
            Self::Subjects => reference(entry),
            Self::Rules => format!(
                "{{Verbs:[{}] APIGroups:[{}] Resources:[{}] ResourceNames:[{}] NonResourceURLs:[{}]}}",
                words("verbs"),
                words("apiGroups"),
                words("resources"),
                words("resourceNames"),
                words("nonResourceURLs")
            ),
        }
    }
}

fn rules(role: &Value) -> anyhow::Result<Vec<PolicyRule>> {
    let parse = |mut rule: Value| {
        if let Some(fields) = rule.as_object_mut() {
            fields.retain(|_, value| !value.is_null());
        }
        serde_json::from_value::<PolicyRule>(rule).context("invalid rule")
    };
    items(role, "rules").cloned().map(parse).collect()
}

/// Formats a subject or a role reference, with the API group that the server would fill in.
fn reference(entry: &Value) -> String {
    let [kind, group, name, namespace] = ["kind", "apiGroup", "name", "namespace"].map(|field| str_field(entry, field));
    let group = if kind == "ServiceAccount" {
        group
    } else {
        or(group, GROUP)
    };
    format!("{{Kind:{kind} APIGroup:{group} Name:{name} Namespace:{namespace}}}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(verbs: &[&str]) -> Value {
        json!({"kind": "Role", "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": verbs}]})
    }

    fn operation(live: &Value, wanted: &Value) -> Operation {
        Plan::new(live, wanted, false).unwrap().operation
    }

    #[test]
    fn permissions_are_removed_only_on_request() {
        let live = role(&["get", "delete"]);
        let wanted = role(&["get", "list"]);
        let merged = Plan::new(&live, &wanted, false).unwrap().object;

        assert_eq!(merged["rules"], json!([live["rules"][0], role(&["list"])["rules"][0]]));
        assert_eq!(operation(&merged, &wanted), Operation::Keep);
        assert_eq!(operation(&role(&["*"]), &wanted), Operation::Keep);
        assert_eq!(Plan::new(&live, &wanted, true).unwrap().object, wanted);
    }

    #[test]
    fn only_another_role_recreates_a_binding() {
        let binding =
            |name: &str, group: &str| json!({"kind": "RoleBinding", "roleRef": {"name": name, "apiGroup": group}});

        assert_eq!(
            operation(&binding("view", GROUP), &binding("view", "")),
            Operation::Keep
        );
        assert_eq!(
            operation(&binding("view", GROUP), &binding("edit", "")),
            Operation::Recreate
        );
    }
}
