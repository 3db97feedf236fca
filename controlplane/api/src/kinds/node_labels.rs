//! Warnings about deprecated labels of nodes, which pods and volumes may select.

use super::field::Field;

/// Deprecated node labels: the label, the version that deprecated it, and its replacement.
pub(super) const DEPRECATED_LABELS: [(&str, &str, &str); 5] = [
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
pub(super) fn node_label_successor(label: &str) -> Option<&'static str> {
    DEPRECATED_LABELS
        .iter()
        .find(|(old, ..)| *old == label)
        .map(|(.., new)| *new)
}

/// Warns about deprecated node labels in the `matchExpressions` of a selector.
pub(super) fn warn_about_label_keys(selector: Field<'_, '_>, warnings: &mut Vec<String>) {
    for expression in selector.items("matchExpressions") {
        warn_about_node_label(expression.get("key"), warnings);
    }
}

pub(super) fn warn_about_node_label(key: Field<'_, '_>, warnings: &mut Vec<String>) {
    warnings.extend(node_label_deprecation(key.text()).map(|why| format!("{}: {} is {why}", key.path(), key.text())));
}
