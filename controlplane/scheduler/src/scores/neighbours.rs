//! Scores preferred pod affinity and anti-affinity, both of the incoming pod and of placed pods (InterPodAffinity).

use std::collections::HashMap;

use crate::pod::{PodInfo, PodTerm};
use crate::snapshot::{NodeRow, Nodes};
use crate::topology::PodGroup;

/// The weight of a placed pod's required affinity term that matches the incoming pod.
const REQUIRED_WEIGHT: i64 = 1;

/// Fills `raw` with the sum of the matching terms' weights for each candidate. Returns `false` if no pod has such
/// terms.
pub(super) fn prepare(pod: &PodInfo, nodes: &Nodes, candidates: &[usize], raw: &mut Vec<i64>) -> bool {
    raw.clear();
    if pod.prefers.is_empty() && !nodes.has_scored_affinity() {
        return false;
    }
    raw.resize(candidates.len(), 0);
    let mut domains = Domains::new();
    for (weight, term) in &pod.prefers {
        if let Some(counts) = nodes.members(&PodGroup::term(term)) {
            for (sum, index) in raw.iter_mut().zip(candidates) {
                *sum += weight * counts.at(*index).unwrap_or(0);
            }
            continue;
        }
        for row in nodes.rows() {
            let selected = row.visit_pods().filter(|other| term.selects(other, nodes.labels()));
            add(&mut domains, row, term, selected.map(|_| weight).sum());
        }
    }
    for other in nodes.pods_with_scored_affinity(&pod.id.namespace) {
        let preferred = other.prefers.iter().map(|(weight, term)| (*weight, term));
        for (weight, term) in preferred.chain(other.near.iter().map(|term| (REQUIRED_WEIGHT, term))) {
            if term.selects(pod, nodes.labels())
                && let Some(row) = nodes.row_of(other)
            {
                add(&mut domains, row, term, weight);
            }
        }
    }
    for (key, weights) in domains {
        for (sum, index) in raw.iter_mut().zip(candidates) {
            let value = nodes.rows()[*index].labels.get(key);
            *sum += value.and_then(|value| weights.get(value)).unwrap_or(&0);
        }
    }
    true
}

/// The sum of the weights for each topology key and value.
type Domains<'a> = HashMap<&'a String, HashMap<&'a String, i64>>;

fn add<'a>(domains: &mut Domains<'a>, row: &'a NodeRow, term: &PodTerm, weight: i64) {
    if let Some((key, value)) = row.labels.get_key_value(&term.topology_key) {
        *domains.entry(key).or_default().entry(value).or_default() += weight;
    }
}
