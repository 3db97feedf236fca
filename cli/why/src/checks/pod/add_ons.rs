//! Pods that need CNI plug-ins or another container runtime.

use trierarch_api::node_interfaces::{Need, unmet_needs};

use crate::finding::{Cause, Finding};
use crate::snapshot::item::Item;
use crate::view::View;

pub(super) fn unmet(workload: &Item, need: Need) -> Finding {
    let cause = match need {
        Need::Multus | Need::BandwidthLimit | Need::CniDirectory => Cause::NeedsCni,
        Need::RuntimeSocket => Cause::NeedsRuntimeSocket,
    };
    Finding::new(cause, workload.reference(), need.explanation())
}

/// Reports a ready pod that needs CNI. A socket is not reported, because the pod may use a runtime that the host has
/// for other purposes.
pub(super) fn check_ready<'a>(view: &View<'a>, pod: &'a Item) -> Option<Finding> {
    let (field, need) = unmet_needs(pod.json())
        .into_iter()
        .find(|(_, need)| *need != Need::RuntimeSocket)?;
    Some(unmet(view.workload(pod), need).because(format!("{pod} sets {field}.")))
}

/// Adds the pod's unmet needs to a failure that they may explain.
pub(super) fn add_evidence(pod: &Item, finding: Finding) -> Finding {
    if !matches!(
        finding.cause,
        Cause::Crashing | Cause::InitContainerFailing | Cause::ProbeFailing
    ) {
        return finding;
    }

    let needs = unmet_needs(pod.json()).into_iter();
    finding.because_all(needs.map(|(field, need)| format!("{pod} sets {field}, but {}.", need.explanation())))
}
