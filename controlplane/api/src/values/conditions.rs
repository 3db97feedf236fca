//! Internal: reads the `status.conditions` of an object of any kind.

use serde_json::Value;

use crate::values::json::items;

/// Named access to the conditions of a whole object.
pub trait HasConditions {
    /// Returns the first condition of type `name`.
    fn condition(&self, name: &str) -> Option<&Value>;

    /// Returns whether a condition of type `name` has the status `True`.
    fn is_condition_true(&self, name: &str) -> bool;

    /// Returns whether the condition `Ready` has the status `True`. An object without it is not ready.
    fn is_ready(&self) -> bool {
        self.is_condition_true("Ready")
    }
}

impl HasConditions for Value {
    fn condition(&self, name: &str) -> Option<&Value> {
        items(&self["status"], "conditions").find(|condition| condition["type"] == name)
    }

    fn is_condition_true(&self, name: &str) -> bool {
        is_condition_true(&self["status"]["conditions"], name)
    }
}

/// Returns whether a list of conditions has one of type `name` with the status `True`.
pub fn is_condition_true(conditions: &Value, name: &str) -> bool {
    conditions
        .as_array()
        .into_iter()
        .flatten()
        .any(|condition| condition["type"] == name && condition["status"] == "True")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_status_true_counts_as_ready() {
        for (status, expected) in [("True", true), ("False", false), ("Unknown", false)] {
            let ready = json!({"type": "Ready", "status": status});
            let node = json!({"status": {"conditions": [{"type": "DiskPressure", "status": "True"}, ready]}});

            assert_eq!(node.is_ready(), expected, "{status}");
            assert_eq!(node.condition("Ready"), Some(&ready));
        }
    }

    #[test]
    fn an_object_without_conditions_is_not_ready() {
        for node in [Value::Null, json!({}), json!({"status": {"conditions": []}})] {
            assert!(!node.is_ready());
            assert_eq!(node.condition("Ready"), None);
        }
    }
}
