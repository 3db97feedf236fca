//! Warnings about deprecated labels of nodes, which pods and volumes may select.

use crate::kinds::field::Field;

/// Deprecated node labels: the label, the version that deprecated it, and its replacement.
const DEPRECATED_LABELS: [(&str, &str, &str); 5] = [
    ("beta.kubernetes.io/arch", "1.14", "kubernetes.io/arch"),
    ("beta.kubernetes.io/os", "1.14", "kubernetes.io/os"),
    (
        "beta.kubernetes.io/instance-type",
        "1.17",
        "node.kubernetes.io/instance-type",
    ),
    (
        "failure-domain.beta.kubernetes.io/region",
        "1.17",
        "topology.kubernetes.io/region",
    ),
    (
        "failure-domain.beta.kubernetes.io/zone",
        "1.17",
        "topology.kubernetes.io/zone",
    ),
];

/// Returns the label that has replaced a beta label of nodes.
pub(crate) fn node_label_successor(label: &str) -> Option<&'static str> {
    DEPRECATED_LABELS
        .iter()
        .find(|(old, ..)| *old == label)
        .map(|(.., new)| *new)
}

/// Warns about deprecated node labels in the `matchExpressions` of a selector.
pub(crate) fn warn_about_label_keys(selector: Field<'_, '_>, warnings: &mut Vec<String>) {
    for expression in selector.items("matchExpressions") {
        warn_about_node_label(expression.get("key"), warnings);
    }
}

pub(crate) fn warn_about_node_label(key: Field<'_, '_>, warnings: &mut Vec<String>) {
    warnings.extend(node_label_deprecation(key.text()).map(|why| format!("{}: {} is {why}", key.path(), key.text())));
}

/// Returns what to tell a user who selects nodes by a deprecated label.
pub(crate) fn node_label_deprecation(label: &str) -> Option<String> {
    Some(match label {
        "app.kubernetes.io/created-by" => "deprecated since v1.9".to_owned(),
        "scheduler.alpha.kubernetes.io/preferAvoidPods" => {
            "deprecated since v1.22; use Taints and Tolerations instead".to_owned()
        }
        "node-role.kubernetes.io/master" => r#"use "node-role.kubernetes.io/control-plane" instead"#.to_owned(),
        _ => {
            let (_, since, new) = DEPRECATED_LABELS.iter().find(|(old, ..)| *old == label)?;
            format!("deprecated since v{since}; use {new:?} instead")
        }
    })
}
