//! Matches node selectors against a node.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, NodeSelector, NodeSelectorRequirement};
use trierarch_api::placement::term_matches;

/// Returns whether any of the selector's terms matches the node.
pub(crate) fn selects(selector: &NodeSelector, node: &Node) -> bool {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    selector.node_selector_terms.iter().any(|term| {
        let expressions = term.match_expressions.iter().flatten().map(parts);
        let fields = term.match_fields.iter().flatten().map(parts);
        term_matches(expressions, fields, name, labels(node))
    })
}

/// Returns the node's labels.
pub(crate) fn labels(node: &Node) -> &BTreeMap<String, String> {
    static NONE: BTreeMap<String, String> = BTreeMap::new();
    node.metadata.labels.as_ref().unwrap_or(&NONE)
}

fn parts(requirement: &NodeSelectorRequirement) -> (&str, &str, impl Iterator<Item = &str>) {
    (
        &requirement.key,
        &requirement.operator,
        requirement.values.iter().flatten().map(String::as_str),
    )
}
