//! Taints and tolerations (TaintToleration, NodeUnschedulable).

use trierarch_api::placement;

use crate::pod::{PodInfo, Toleration};
use crate::snapshot::{NodeRow, Taint};

const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// Returns whether one of the tolerations matches the taint.
pub fn tolerates(tolerations: &[Toleration], key: &str, value: &str, effect: &str) -> bool {
    tolerations.iter().any(|toleration| {
        let operator = if toleration.exists { "Exists" } else { "Equal" };
        placement::Toleration::new(&toleration.key, operator, &toleration.value, &toleration.effect)
            .tolerates(key, value, effect)
    })
}

pub(super) fn tolerates_unschedulable(tolerations: &[Toleration]) -> bool {
    tolerates(tolerations, UNSCHEDULABLE, "", "NoSchedule")
}

/// Returns whether the node has a NoSchedule or NoExecute taint that the pod does not tolerate.
pub fn untolerated(pod: &PodInfo, row: &NodeRow) -> bool {
    row.taints.iter().any(|taint: &Taint| {
        matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute")
            && !tolerates(&pod.tolerations, &taint.key, &taint.value, &taint.effect)
    })
}
