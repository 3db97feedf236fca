//! Scores a pod's soft topology spread constraints. If the pod has no constraints, spreads its controller's replicas
//! over nodes and zones.

use std::collections::{BTreeMap, HashMap};

use crate::filters::count_matching_pods;
use crate::pod::{PodInfo, Spread};
use crate::snapshot::Nodes;
use crate::topology::PodGroup;

/// Kubernetes' default constraints have a `maxSkew` of 3 for nodes and 5 for zones, so a node has more weight than a
/// zone.
const NODE_WEIGHT: i64 = 5;
const ZONE_WEIGHT: i64 = 3;

/// Fills `raw` with the number of matching pods in each candidate's domains, where lower is better. Returns `false` if
/// there is nothing to spread.
pub(super) fn prepare(pod: &PodInfo, nodes: &Nodes, candidates: &[usize], raw: &mut Vec<i64>) -> bool {
    raw.clear();
    if pod.spread.is_empty() {
        return by_owner(pod, nodes, candidates, raw);
    }
    let soft: Vec<&Spread> = pod.spread.iter().filter(|spread| !spread.hard).collect();
    if soft.is_empty() {
        return false;
    }
    raw.resize(candidates.len(), 0);
    for spread in soft {
        if let Some(counts) = nodes.members(&PodGroup::spread(spread, pod)) {
            let worst = counts.max_count() + 1;
            for (pod_count, index) in raw.iter_mut().zip(candidates) {
                *pod_count += counts.at(*index).unwrap_or(worst);
            }
            continue;
        }
        let mut domains: HashMap<&str, i64> = HashMap::new();
        for row in nodes.rows() {
            if let Some(domain) = row.labels.get(&spread.topology_key) {
                *domains.entry(domain).or_default() += count_matching_pods(spread, pod, row, nodes);
            }
        }
        // A node without the topology label scores worse than the domain with the most pods.
        let worst = domains.values().copied().max().unwrap_or(0) + 1;
        for (pod_count, index) in raw.iter_mut().zip(candidates) {
            let domain = nodes.rows()[*index].labels.get(&spread.topology_key);
            *pod_count += domain
                .and_then(|domain| domains.get(domain.as_str()))
                .copied()
                .unwrap_or(worst);
        }
    }
    true
}

fn by_owner(pod: &PodInfo, nodes: &Nodes, candidates: &[usize], raw: &mut Vec<i64>) -> bool {
    let Some(owner) = &pod.owner else { return false };
    let by_row = nodes.replicas(owner);
    let zone = |index: &usize| nodes.fingerprints(*index).zone;
    let mut zones = BTreeMap::<u64, i64>::new();
    for index in candidates {
        let replicas = by_row.and_then(|rows| rows.get(index)).copied().unwrap_or(0);
        raw.push(NODE_WEIGHT * replicas);
        if replicas > 0
            && let Some(zone) = zone(index)
        {
            *zones.entry(zone).or_default() += replicas;
        }
    }
    if !zones.is_empty() {
        for (weighted_count, index) in raw.iter_mut().zip(candidates) {
            *weighted_count += ZONE_WEIGHT * zone(index).and_then(|zone| zones.get(&zone)).copied().unwrap_or(0);
        }
    }
    true
}
