//! Node selectors and node affinity.

use trierarch_api::placement::{has_labels, term_matches};

use crate::pod::{NodeRequirement, NodeTerm, PodInfo};
use crate::snapshot::NodeRow;

/// Returns whether the node matches the pod's node selector and required node affinity.
pub fn matches_required(pod: &PodInfo, row: &NodeRow) -> bool {
    let wanted = pod
        .node_selector
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()));
    has_labels(wanted, &row.labels)
        && pod
            .node_required
            .as_ref()
            .is_none_or(|terms| terms.iter().any(|term| matches_term(term, row)))
}

/// Returns whether the node matches a term. An empty term matches no node.
pub fn matches_term(term: &NodeTerm, row: &NodeRow) -> bool {
    term_matches(
        term.labels.iter().map(parts),
        term.names.iter().map(parts),
        &row.name,
        &row.labels,
    )
}

fn parts(requirement: &NodeRequirement) -> (&str, &str, impl Iterator<Item = &str>) {
    (
        &requirement.key,
        &requirement.operator,
        requirement.values.iter().map(String::as_str),
    )
}
