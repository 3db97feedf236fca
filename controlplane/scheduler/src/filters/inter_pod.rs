//! Checks required pod affinity and anti-affinity (InterPodAffinity).

use std::collections::HashMap;

use super::Refusal;
use crate::pod::PodInfo;
use crate::snapshot::{NodeRow, Nodes};
use crate::topology::{Counts, Excluded, PodGroup};

/// The topology domains that a pod's affinity requires, and those that anti-affinity excludes.
pub struct Neighbours<'a> {
    /// The domains with placed pods whose anti-affinity matches this pod.
    existing_anti_affinity: Vec<Excluded<'a>>,
    /// For each affinity term, the domains with pods that match all terms.
    affinity_domains: Vec<AffinityDomains<'a>>,
    /// For each anti-affinity term, the number of matching pods in each domain.
    anti_affinity_counts: Vec<Counts<'a>>,
    /// Whether the pod matches its own affinity terms, and no placed pod does. The first pod of a group may go to any
    /// domain.
    is_first_of_group: bool,
}

enum AffinityDomains<'a> {
    /// The counts that [`Nodes`] maintains incrementally.
    Incremental(Counts<'a>),
    /// Counts that were computed for this pod, because it has too many terms.
    Recomputed(HashMap<&'a str, i64>),
}

impl AffinityDomains<'_> {
    fn is_empty(&self) -> bool {
        match self {
            Self::Incremental(counts) => counts.max_count() == 0,
            Self::Recomputed(counts) => counts.is_empty(),
        }
    }

    /// Returns whether the node's domain has a matching pod, or `None` if the node is in no domain.
    fn has_match(&self, topology_key: &str, row: &NodeRow, index: usize) -> Option<bool> {
        Some(match self {
            Self::Incremental(counts) => counts.at(index)? > 0,
            Self::Recomputed(counts) => counts.contains_key(row.labels.get(topology_key)?.as_str()),
        })
    }
}

impl<'a> Neighbours<'a> {
    /// Collects the domains for a pod, or returns `None` if no affinity or anti-affinity applies. [`Nodes::prepare`]
    /// must have been called for the pod.
    pub fn of(pod: &PodInfo, nodes: &'a Nodes) -> Option<Self> {
        let existing_anti_affinity = nodes.anti_affinity_against(pod);
        if pod.near.is_empty() && pod.away.is_empty() && existing_anti_affinity.is_empty() {
            return None;
        }
        let incremental = |group: PodGroup| nodes.members(&group).map(AffinityDomains::Incremental);
        let affinity_domains: Vec<_> = PodGroup::affinity(pod)
            .and_then(|groups| groups.map(incremental).collect())
            .unwrap_or_else(|| find_affinity_domains(pod, nodes));
        Some(Self {
            existing_anti_affinity,
            anti_affinity_counts: pod
                .away
                .iter()
                .filter_map(|term| nodes.members(&PodGroup::term(term)))
                .collect(),
            is_first_of_group: pod.near.iter().all(|term| term.selects(pod, nodes.labels()))
                && affinity_domains.iter().all(AffinityDomains::is_empty),
            affinity_domains,
        })
    }

    pub(super) fn rejection_reason(&self, pod: &PodInfo, row: &NodeRow, index: usize) -> Option<Refusal> {
        for (term, domains) in pod.near.iter().zip(&self.affinity_domains) {
            let has_match = domains.has_match(&term.topology_key, row, index);
            if !has_match.is_some_and(|has_match| has_match || self.is_first_of_group) {
                return Some(Refusal::Affinity);
            }
        }
        let has_match = |counts: &Counts<'_>| counts.at(index).is_some_and(|count| count > 0);
        if self.anti_affinity_counts.iter().any(has_match) {
            return Some(Refusal::AntiAffinity);
        }
        self.existing_anti_affinity
            .iter()
            .any(|excluded| excluded.contains(index))
            .then_some(Refusal::ExistingAntiAffinity)
    }
}

fn find_affinity_domains<'a>(pod: &PodInfo, nodes: &'a Nodes) -> Vec<AffinityDomains<'a>> {
    let mut domains = vec![HashMap::new(); pod.near.len()];
    let rows_by_term = pod.near.iter().map(|term| nodes.rows_with(&PodGroup::term(term)));
    for index in rows_by_term.min_by_key(Vec::len).unwrap_or_default() {
        let row = &nodes.rows()[index];
        let matching_pods = row
            .visit_pods()
            .filter(|other| pod.near.iter().all(|term| term.selects(other, nodes.labels())))
            .count();
        if matching_pods == 0 {
            continue;
        }
        for (term, domains) in pod.near.iter().zip(&mut domains) {
            if let Some(value) = row.labels.get(&term.topology_key) {
                *domains.entry(value.as_str()).or_default() += i64::try_from(matching_pods).unwrap_or(i64::MAX);
            }
        }
    }
    domains.into_iter().map(AffinityDomains::Recomputed).collect()
}
