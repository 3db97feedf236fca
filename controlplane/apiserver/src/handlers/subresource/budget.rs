//! Charges an eviction to the pod's PodDisruptionBudget. The write is conditional on the budget's resource version, so
//! if two evictions race for the last allowed disruption, one of them retries.

use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::conditions::is_condition_true;
use trierarch_api::json::number;
use trierarch_api::resources::BUDGETS;
use trierarch_api::status::Cause;
use trierarch_api::{ApiError, LabelSelector, Object, Reason, Snapshot};

/// Returns the budget to charge for a pod's eviction and the patch for its status, or `None` if no budget needs to be
/// charged.
///
/// # Errors
/// Returns 429 if the budget allows no disruption, and 500 if several budgets select the pod.
pub(super) fn charge(
    snapshot: &dyn Snapshot,
    pod: &Object,
    now: jiff::Timestamp,
) -> Result<Option<(Arc<Object>, Value)>, ApiError> {
    let pod_status = &pod.value()["status"];
    let mut budgets = snapshot.list(&BUDGETS, Some(&pod.namespace));
    budgets.retain(|budget| {
        LabelSelector::from_json(&budget.value()["spec"]["selector"])
            .is_ok_and(|selector| selector.matches(&pod.labels))
    });
    let budget = match &budgets[..] {
        _ if pod.deletion_timestamp.is_some()
            || matches!(pod_status["phase"].as_str(), Some("Pending" | "Succeeded" | "Failed")) =>
        {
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
    let [healthy, desired, allowed, observed] = [
        "currentHealthy",
        "desiredHealthy",
        "disruptionsAllowed",
        "observedGeneration",
    ]
    .map(|field| number(&value["status"], field));
    let is_ready = is_condition_true(&pod_status["conditions"], "Ready");
    let why = if !is_ready
        && (value["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow" || (1..=healthy).contains(&desired))
    {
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
        ..ApiError::new(
            Reason::TooManyRequests,
            "Cannot evict pod as it would violate the pod's disruption budget.",
        )
    })
}
