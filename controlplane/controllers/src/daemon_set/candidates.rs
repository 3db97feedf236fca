//! Finds the nodes that matter to a DaemonSet, so that one for a few nodes does not visit all the others.

use std::sync::Arc;

use serde_json::Value;
use trierarch_api::json::{items, members, str_field, texts};
use trierarch_api::{Object, Snapshot};

use crate::index::{self, Tag};
use crate::resources::NODES;

pub(super) const REQUIRED_AFFINITY: &str = "requiredDuringSchedulingIgnoredDuringExecution";

/// Returns the nodes named in `occupied` and those that the pod `spec` of `set` may select, in key order.
pub(super) fn nodes<'a>(
    set: &Object,
    spec: &Value,
    occupied: impl Iterator<Item = &'a str>,
    view: &dyn Snapshot,
) -> Vec<Arc<Object>> {
    let count = |tags: &Vec<Tag<'_>>| -> usize { tags.iter().filter_map(|tag| index::count(view, &NODES, *tag)).sum() };
    // Each option is a list of labels, of which every selected node has at least one.
    let by_selector =
        members(spec, "nodeSelector").map(|(key, value)| vec![Tag::NodeLabel(key, value.as_str().unwrap_or_default())]);
    let by_terms: Option<Vec<_>> = items(
        &spec["affinity"]["nodeAffinity"][REQUIRED_AFFINITY],
        "nodeSelectorTerms",
    )
    .map(|term| {
        items(term, "matchExpressions")
            .filter_map(accepted_labels)
            .min_by_key(count)
    })
    .collect();
    let by_affinity = by_terms.filter(|terms| !terms.is_empty()).map(|terms| terms.concat());
    match by_selector.chain(by_affinity).min_by_key(count) {
        // A list is faster than a lookup of most nodes.
        Some(tags) if index::has_seen(view, set) && 2 * count(&tags) <= count(&vec![Tag::Node]) => {
            index::tagged_any(view, &NODES, &tags, occupied)
        }
        _ => view.list(&NODES, None),
    }
}

/// Returns the labels that satisfy an expression, if its operator is `In`.
fn accepted_labels(expression: &Value) -> Option<Vec<Tag<'_>>> {
    let labels = texts(expression, "values").map(|value| Tag::NodeLabel(str_field(expression, "key"), value));
    (expression["operator"] == "In").then(|| labels.collect())
}
