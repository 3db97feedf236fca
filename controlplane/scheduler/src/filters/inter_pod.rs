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
    affinity_domains: Vec<HashMap<&'a str, i64>>,
    /// For each anti-affinity term, the number of matching pods in each domain.
    anti_affinity_counts: Vec<Counts<'a>>,
    /// Whether the pod matches its own affinity terms. If so, the first pod of a group may go to any domain.
    matches_own_terms: bool,
}

impl<'a> Neighbours<'a> {
    /// Collects the domains for a pod, or returns `None` if no affinity or anti-affinity applies. [`Nodes::prepare`]
    /// must have been called for the pod.
    pub fn of(pod: &PodInfo, nodes: &'a Nodes) -> Option<Self> {
        let existing_anti_affinity = nodes.anti_affinity_against(pod);
        if pod.near.is_empty() && pod.away.is_empty() && existing_anti_affinity.is_empty() {
            return None;
        }
        Some(Self {
            existing_anti_affinity,
            affinity_domains: find_affinity_domains(pod, nodes),
            anti_affinity_counts: pod
                .away
                .iter()
                .filter_map(|term| nodes.members(&PodGroup::term(term)))
                .collect(),
            matches_own_terms: pod.near.iter().all(|term| term.selects(pod, nodes.labels())),
        })
    }

    pub(super) fn rejection_reason(&self, pod: &PodInfo, row: &NodeRow, index: usize) -> Option<Refusal> {
        let has_no_matches = self.affinity_domains.iter().all(HashMap::is_empty);
        for (term, domains) in pod.near.iter().zip(&self.affinity_domains) {
            match row.labels.get(&term.topology_key) {
                None => return Some(Refusal::Affinity),
                Some(value) if !(domains.contains_key(value.as_str()) || has_no_matches && self.matches_own_terms) => {
                    return Some(Refusal::Affinity);
                }
                Some(_) => {}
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

fn find_affinity_domains<'a>(pod: &PodInfo, nodes: &'a Nodes) -> Vec<HashMap<&'a str, i64>> {
    let mut domains = vec![HashMap::new(); pod.near.len()];
    let rows_by_term = pod.near.iter().map(|term| nodes.rows_with(&PodGroup::term(term)));
    for index in rows_by_term.min_by_key(Vec::len).unwrap_or_default() {
        let row = &nodes.rows()[index];
        let matching_pods = row
            .pods
            .iter()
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
    domains
}
