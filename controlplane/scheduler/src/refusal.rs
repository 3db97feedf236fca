//! The reasons why a node cannot run a pod.

use std::borrow::Cow;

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
    /// Returns the reason as Kubernetes words it. For `Resources`, [`crate::filters::shortages`] gives the details.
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
