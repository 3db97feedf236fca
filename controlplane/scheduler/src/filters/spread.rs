//! Checks hard topology spread constraints (PodTopologySpread).

use std::collections::HashMap;

use super::{Refusal, matches_required, untolerated};
use crate::pod::{PodInfo, Spread};
use crate::snapshot::{NodeRow, Nodes};
use crate::topology::{Counts, PodGroup};

/// The number of matching pods in each domain, for each hard constraint of a pod.
pub struct Domains<'a> {
    constraints: Vec<Constraint<'a>>,
}

struct Constraint<'a> {
    topology_key: &'a str,
    max_skew: i64,
    min_count: i64,
    self_match: i64,
    counts: Source<'a>,
}

enum Source<'a> {
    /// The counts that [`Nodes`] maintains incrementally.
    Incremental(Counts<'a>),
    /// Counts that were computed for this pod, because its constraints exclude some nodes.
    Recomputed(HashMap<&'a str, i64>),
}

impl<'a> Domains<'a> {
    /// Collects the counts for a pod's hard constraints, or returns `None` if it has none.
    pub fn of(pod: &'a PodInfo, nodes: &'a Nodes) -> Option<Self> {
        let hard: Vec<&Spread> = pod.spread.iter().filter(|spread| spread.hard).collect();
        if hard.is_empty() {
            return None;
        }
        let restricts_nodes = !pod.node_selector.is_empty() || pod.node_required.is_some();
        let incremental: Option<Vec<Counts<'a>>> = hard
            .iter()
            .map(|spread| {
                let includes_all_nodes = !(spread.honour_taints || restricts_nodes && spread.honour_affinity);
                nodes
                    .members(&PodGroup::spread(spread, pod))
                    .filter(|counts| includes_all_nodes && counts.is_complete())
            })
            .collect();
        let keys: Vec<&str> = hard.iter().map(|spread| spread.topology_key.as_str()).collect();
        let constraints = hard
            .iter()
            .enumerate()
            .map(|(index, spread)| {
                let (global_min, domains, counts) = match &incremental {
                    Some(maintained) => (
                        maintained[index].min_count(),
                        maintained[index].domains(),
                        Source::Incremental(maintained[index]),
                    ),
                    None => {
                        let counts = count(spread, pod, nodes, &keys);
                        let domains = i64::try_from(counts.len()).unwrap_or(i64::MAX);
                        (
                            counts.values().copied().min().unwrap_or(0),
                            domains,
                            Source::Recomputed(counts),
                        )
                    }
                };
                Constraint {
                    topology_key: &spread.topology_key,
                    max_skew: spread.max_skew,
                    min_count: if domains < spread.min_domains { 0 } else { global_min },
                    self_match: i64::from(spread.selector.matches(&pod.labels)),
                    counts,
                }
            })
            .collect();
        Some(Self { constraints })
    }

    pub(super) fn rejection_reason(&self, row: &NodeRow, index: usize) -> Option<Refusal> {
        for constraint in &self.constraints {
            let domain_count = match &constraint.counts {
                Source::Incremental(counts) => counts.at(index),
                Source::Recomputed(counts) => row
                    .labels
                    .get(constraint.topology_key)
                    .map(|domain| counts.get(domain.as_str()).copied().unwrap_or(0)),
            };
            let Some(pods_in_domain) = domain_count else {
                return Some(Refusal::SpreadLabel);
            };
            if pods_in_domain + constraint.self_match - constraint.min_count > constraint.max_skew {
                return Some(Refusal::Spread);
            }
        }
        None
    }
}

fn count<'a>(spread: &Spread, pod: &PodInfo, nodes: &'a Nodes, keys: &[&str]) -> HashMap<&'a str, i64> {
    let mut counts = HashMap::new();
    let rows_with_pods = nodes.rows_with(&PodGroup::spread(spread, pod));
    let has_keys = |row: &NodeRow| row.present && keys.iter().all(|key| row.labels.contains_key(*key));
    for (index, row) in nodes.rows().iter().enumerate().filter(|(_, row)| has_keys(row)) {
        if (spread.honour_affinity && !matches_required(pod, row)) || (spread.honour_taints && untolerated(pod, row)) {
            continue;
        }
        let count = counts.entry(row.labels[&spread.topology_key].as_str()).or_default();
        if rows_with_pods.binary_search(&index).is_ok() {
            *count += count_matching_pods(spread, pod, row, nodes);
        }
    }
    counts
}

/// Returns the number of pods on a node that a constraint counts.
pub(crate) fn count_matching_pods(spread: &Spread, pod: &PodInfo, row: &NodeRow, nodes: &Nodes) -> i64 {
    let count = row
        .visit_pods()
        .filter(|other| {
            !other.deleting
                && other.id.namespace == pod.id.namespace
                && spread.selector.matches(nodes.labels().for_pod(other))
        })
        .count();
    i64::try_from(count).unwrap_or(i64::MAX)
}
