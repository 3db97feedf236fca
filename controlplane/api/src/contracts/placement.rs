//! Matches node selectors, node affinity and tolerations.
//!
//! [`term_matches`], [`has_labels`] and [`Toleration`] hold the rules, and work on borrowed strings so that the
//! scheduler and the agent can use them with their own types. The other functions apply them to JSON.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::model::object::Object;
use crate::values::json::{items, members, str_field, texts};
use crate::values::selector::Operator;

/// Returns whether a node matches a node selector term. An empty term matches no node.
///
/// Each requirement of `matchExpressions` and `matchFields` is given as its key, its operator and its values.
#[inline]
pub fn term_matches<'a, Values: Iterator<Item = &'a str>>(
    expressions: impl Iterator<Item = (&'a str, &'a str, Values)>,
    fields: impl Iterator<Item = (&'a str, &'a str, Values)>,
    node_name: &str,
    node_labels: &BTreeMap<String, String>,
) -> bool {
    let mut is_empty = true;
    for (key, operator, values) in expressions {
        is_empty = false;
        let label = node_labels.get(key).map(String::as_str);
        if !operator_named(operator).is_some_and(|operator| operator.holds(label, values)) {
            return false;
        }
    }
    for (key, operator, values) in fields {
        is_empty = false;
        let field = (key == "metadata.name").then_some(node_name);
        let operator = operator_named(operator).filter(|operator| matches!(operator, Operator::In | Operator::NotIn));
        if !operator.is_some_and(|operator| operator.holds(field, values)) {
            return false;
        }
    }
    !is_empty
}

#[inline]
fn operator_named(name: &str) -> Option<Operator> {
    match name {
        "In" => Some(Operator::In),
        "NotIn" => Some(Operator::NotIn),
        "Exists" => Some(Operator::Exists),
        "DoesNotExist" => Some(Operator::DoesNotExist),
        "Gt" => Some(Operator::GreaterThan),
        "Lt" => Some(Operator::LessThan),
        _ => None,
    }
}

/// Returns whether a node has all the keys and values of a pod's `nodeSelector`.
#[inline]
pub fn has_labels<'a>(
    mut wanted: impl Iterator<Item = (&'a str, &'a str)>,
    node_labels: &BTreeMap<String, String>,
) -> bool {
    wanted.all(|(key, value)| node_labels.get(key).is_some_and(|label| label == value))
}

/// The fields of a toleration that decide which taints it matches. A missing field is an empty string.
#[derive(Clone, Copy, Debug)]
pub struct Toleration<'a> {
    key: &'a str,
    operator: &'a str,
    value: &'a str,
    effect: &'a str,
}

impl<'a> Toleration<'a> {
    /// Creates a toleration from its fields.
    #[inline]
    pub fn new(key: &'a str, operator: &'a str, value: &'a str, effect: &'a str) -> Self {
        Self {
            key,
            operator,
            value,
            effect,
        }
    }

    /// Returns whether a toleration with this operator can match any taint. `Lt` and `Gt` cannot, because their
    /// feature is off by default in Kubernetes.
    #[inline]
    pub fn supports(operator: &str) -> bool {
        matches!(operator, "" | "Equal" | "Exists")
    }

    /// Returns whether the toleration matches the taint with this key, value and effect.
    #[inline]
    pub fn tolerates(&self, key: &str, value: &str, effect: &str) -> bool {
        (self.effect.is_empty() || self.effect == effect)
            && (self.key.is_empty() || self.key == key)
            && Self::supports(self.operator)
            && (self.operator == "Exists" || (!self.key.is_empty() && self.value == value))
    }
}

/// Returns whether a `NodeSelector` matches the node. A missing selector matches every node.
pub fn selects(selector: &Value, node: &Object) -> bool {
    selects_node(selector, &node.name, &node.labels)
}

/// Like [`selects`], for a node that is given by its name and labels.
pub fn selects_node(selector: &Value, name: &str, labels: &BTreeMap<String, String>) -> bool {
    selector.is_null()
        || items(selector, "nodeSelectorTerms").any(|term| {
            let expressions = items(term, "matchExpressions").map(requirement);
            let fields = items(term, "matchFields").map(requirement);
            term_matches(expressions, fields, name, labels)
        })
}

fn requirement(json: &Value) -> (&str, &str, impl Iterator<Item = &str>) {
    (
        str_field(json, "key"),
        str_field(json, "operator"),
        texts(json, "values"),
    )
}

/// Returns whether a node satisfies the `nodeSelector` and the required node affinity of a pod's spec.
pub fn meets_affinity(spec: &Value, name: &str, labels: &BTreeMap<String, String>) -> bool {
    let wanted = members(spec, "nodeSelector").map(|(key, value)| (key.as_str(), value.as_str().unwrap_or_default()));
    let required = &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    has_labels(wanted, labels) && selects_node(required, name, labels)
}

/// Returns whether the node satisfies the `nodeName`, `nodeSelector` and required node affinity of a pod's spec.
pub fn admits(spec: &Value, node: &Object) -> bool {
    ["", &node.name].contains(&str_field(spec, "nodeName")) && meets_affinity(spec, &node.name, &node.labels)
}

/// Returns whether a toleration matches a taint.
pub fn tolerates(toleration: &Value, taint: &Value) -> bool {
    let toleration = Toleration::new(
        str_field(toleration, "key"),
        str_field(toleration, "operator"),
        str_field(toleration, "value"),
        str_field(toleration, "effect"),
    );
    toleration.tolerates(
        str_field(taint, "key"),
        str_field(taint, "value"),
        str_field(taint, "effect"),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn matches(term: &Value) -> bool {
        let labels = BTreeMap::from([("cores".to_owned(), "4".to_owned())]);
        selects_node(&json!({"nodeSelectorTerms": [term]}), "n1", &labels)
    }

    #[test]
    fn expressions_are_compared_with_labels() {
        for (key, operator, value, expected) in [
            ("cores", "In", "4", true),
            ("cores", "NotIn", "4", false),
            ("disk", "NotIn", "ssd", true),
            ("cores", "Exists", "", true),
            ("disk", "DoesNotExist", "", true),
            ("cores", "Gt", "3", true),
            ("cores", "Gt", "4", false),
            ("cores", "Lt", "10", true),
            ("cores", "Lt", "many", false),
            ("disk", "Unknown", "", false),
        ] {
            let term = json!({"matchExpressions": [{"key": key, "operator": operator, "values": [value]}]});
            assert_eq!(matches(&term), expected, "{term}");
        }
        assert!(!matches(&json!({})));
    }

    #[test]
    fn the_only_field_is_the_name() {
        for (key, operator, expected) in [
            ("metadata.name", "In", true),
            ("metadata.name", "NotIn", false),
            ("metadata.name", "Exists", false),
            ("metadata.uid", "In", false),
            ("metadata.uid", "NotIn", true),
        ] {
            let term = json!({"matchFields": [{"key": key, "operator": operator, "values": ["n1"]}]});
            assert_eq!(matches(&term), expected, "{term}");
        }
    }

    #[test]
    fn a_toleration_matches_by_key_value_and_effect() {
        let taint = json!({"key": "k", "value": "1", "effect": "NoExecute"});
        for (toleration, expected) in [
            (json!({"operator": "Exists"}), true),
            (json!({"key": "k", "value": "1"}), true),
            (json!({"key": "k", "operator": "Equal", "value": "2"}), false),
            (json!({"key": "other", "operator": "Exists"}), false),
            (json!({"operator": "Exists", "effect": "NoSchedule"}), false),
            (json!({"key": "k", "operator": "Gt", "value": "1"}), false),
        ] {
            assert_eq!(tolerates(&toleration, &taint), expected, "{toleration}");
        }
    }
}
