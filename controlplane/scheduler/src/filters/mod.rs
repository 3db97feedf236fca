//! The filters that determine which nodes can run a pod. Each is a pure function, and the first one that rejects a node
//! gives the reason.

mod fit;
mod inter_pod;
mod node_affinity;
mod node_ports;
mod spread;
mod taints;

use std::borrow::Cow;

pub use fit::shortages;
pub(crate) use fit::{Shortages, fits};
pub use inter_pod::Neighbours;
pub use node_affinity::{matches_required, matches_term};
pub use spread::Domains;
pub(crate) use spread::count_matching_pods;
pub use taints::{tolerates, untolerated};

use crate::pod::PodInfo;
use crate::snapshot::{NodeRow, Nodes};

/// The reason why a node cannot run a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs, reason = "see `text`")]
pub enum Refusal {
    Unschedulable,
    NodeName,
    Taint,
    NodeAffinity,
    Ports,
    Resources,
    Spread,
    SpreadLabel,
    ExistingAntiAffinity,
    Affinity,
    AntiAffinity,
    VolumeAffinity,
    NoVolume,
    VolumeLimit,
    NoDriver,
}

impl Refusal {
    /// Returns the reason as Kubernetes words it. For `Resources`, [`shortages`] gives the details.
    pub fn text(self) -> Cow<'static, str> {
        Cow::Borrowed(match self {
            Self::Unschedulable => "node(s) were unschedulable",
            Self::NodeName => "node(s) didn't match the requested node name",
            Self::Taint => "node(s) had untolerated taint(s)",
            Self::NodeAffinity => "node(s) didn't match Pod's node affinity/selector",
            Self::Ports => "node(s) didn't have free ports for the requested pod ports",
            Self::Resources => "Insufficient resources",
            Self::Spread => "node(s) didn't match pod topology spread constraints",
            Self::SpreadLabel => "node(s) didn't match pod topology spread constraints (missing required label)",
            Self::ExistingAntiAffinity => "node(s) didn't satisfy existing pods anti-affinity rules",
            Self::Affinity => "node(s) didn't match pod affinity rules",
            Self::AntiAffinity => "node(s) didn't match pod anti-affinity rules",
            Self::VolumeAffinity => "node(s) didn't match PersistentVolume's node affinity",
            Self::NoVolume => "node(s) didn't find available persistent volumes to bind",
            Self::VolumeLimit => "node(s) exceed max volume count",
            Self::NoDriver => "node(s) didn't have the volume's CSI driver installed",
        })
    }

    /// Returns whether removing pods from the node could help.
    pub fn preemption_may_help(self) -> bool {
        matches!(
            self,
            Self::Ports | Self::Resources | Self::Spread | Self::ExistingAntiAffinity | Self::AntiAffinity
        )
    }
}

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
    if !matches_required(pod, row) {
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
