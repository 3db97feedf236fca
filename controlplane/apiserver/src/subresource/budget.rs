//! An eviction takes one disruption from its pod's PodDisruptionBudget. That is a write with the version that was seen: of two that race for the
//! last one, one looks again.

use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::json::{items, number};
use trierarch_api::status::Cause;
use trierarch_api::{ApiError, GroupResource, LabelSelector, Object, Reason, Snapshot};

const BUDGETS: GroupResource = GroupResource::new("policy", "poddisruptionbudgets");

/// The budget that pays for a pod's eviction and the patch of its status, if one has to.
///
/// # Errors
/// 429 when it has nothing left, 500 when there are several.
pub(super) fn charge(snapshot: &dyn Snapshot, pod: &Object, now: jiff::Timestamp) -> Result<Option<(Arc<Object>, Value)>, ApiError> {
    let state = &pod.value()["status"];
    let mut budgets = snapshot.list(&BUDGETS, Some(&pod.namespace));
    budgets
        .retain(|budget| LabelSelector::from_json(&budget.value()["spec"]["selector"]).is_ok_and(|selector| selector.matches(&pod.labels)));
    let budget = match &budgets[..] {
        _ if pod.deletion_timestamp.is_some() || matches!(state["phase"].as_str(), Some("Pending" | "Succeeded" | "Failed")) => {
            return Ok(None);
        }
        [] => return Ok(None),
        [budget] => budget,
        _ => {
            return Err(ApiError::new(
                Reason::InternalError,
                "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
            ));
        }
    };
    let value = budget.value();
    let [healthy, desired, allowed, observed] =
        ["currentHealthy", "desiredHealthy", "disruptionsAllowed", "observedGeneration"].map(|field| number(&value["status"], field));
    let is_ready = items(state, "conditions").any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    let why = if !is_ready && (value["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow" || (1..=healthy).contains(&desired)) {
        return Ok(None);
    } else if observed < budget.generation {
        "is still being processed by the server.".to_owned()
    } else if allowed <= 0 {
        format!("needs {desired} healthy pods and has {healthy} currently")
    } else {
        let status = json!({"disruptionsAllowed": allowed - 1, "disruptedPods": {&pod.name: format!("{now:.0}")}});
        return Ok(Some((
            Arc::clone(budget),
            json!({"metadata": {"resourceVersion": budget.resource_version.to_string()}, "status": status}),
        )));
    };
    let cause = Cause {
        reason: "DisruptionBudget".to_owned(),
        message: format!("The disruption budget {} {why}", budget.name),
        field: String::new(),
    };
    Err(ApiError {
        causes: vec![cause],
        ..ApiError::new(Reason::TooManyRequests, "Cannot evict pod as it would violate the pod's disruption budget.")
    })
}
