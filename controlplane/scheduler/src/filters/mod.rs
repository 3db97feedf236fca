//! The filters that determine which nodes can run a pod. Each is a pure function, and the first one that rejects a node
//! gives the reason.

mod fit;
mod inter_pod;
mod node_affinity;
mod node_ports;
mod spread;
mod taints;

pub use fit::shortages;
pub(crate) use fit::{Shortages, fits};
pub use inter_pod::Neighbours;
pub use node_affinity::{matches_required, matches_term};
pub use spread::Domains;
pub(crate) use spread::count_matching_pods;
pub use taints::{tolerates, untolerated};

use crate::pod::PodInfo;
pub use crate::refusal::Refusal;
use crate::snapshot::{NodeRow, Nodes};

/// The state that is computed once per pod, before the nodes are filtered.
#[derive(Default)]
pub struct Prepared<'a> {
    /// The state for topology spreading, or `None` if the pod has no hard constraint.
    pub domains: Option<Domains<'a>>,
    /// The state for pod affinity, or `None` if the pod has no required terms and no placed pod has required
    /// anti-affinity to it.
    pub neighbours: Option<Neighbours<'a>>,
}

impl<'a> Prepared<'a> {
    /// Computes the state for a pod. [`Nodes::prepare`] must have been called for the pod.
    pub fn of(pod: &'a PodInfo, nodes: &'a Nodes) -> Self {
        Self {
            domains: Domains::of(pod, nodes),
            neighbours: Neighbours::of(pod, nodes),
        }
    }
}

/// Runs the filters and returns the first reason why the node cannot run the pod. `index` is the index of `row`.
pub fn refuse(pod: &PodInfo, row: &NodeRow, index: usize, prepared: &Prepared<'_>) -> Option<Refusal> {
    if let Some(name) = &pod.node
        && *name != row.name
    {
        return Some(Refusal::NodeName);
    }
    if row.unschedulable && !taints::tolerates_unschedulable(&pod.tolerations) {
        return Some(Refusal::Unschedulable);
    }
    if untolerated(pod, row) {
        return Some(Refusal::Taint);
    }
    // Most pods select no nodes, and this function runs for hundreds of nodes for each pod.
    if (!pod.node_selector.is_empty() || pod.node_required.is_some()) && !matches_required(pod, row) {
        return Some(Refusal::NodeAffinity);
    }
    if let Some((refusal, _)) = pod
        .volume_terms
        .iter()
        .find(|(_, terms)| !terms.iter().any(|term| matches_term(term, row)))
    {
        return Some(*refusal);
    }
    if node_ports::conflict(pod, row) {
        return Some(Refusal::Ports);
    }
    if !fits(&pod.request, &row.allocatable, &row.requested) {
        return Some(Refusal::Resources);
    }
    if let Some(refusal) = prepared
        .domains
        .as_ref()
        .and_then(|domains| domains.rejection_reason(row, index))
    {
        return Some(refusal);
    }
    prepared
        .neighbours
        .as_ref()
        .and_then(|neighbours| neighbours.rejection_reason(pod, row, index))
}
