//! The PodDisruptionBudget controller, which computes how many of a budget's pods may be evicted now. For each
//! eviction, the API server decrements that number and records the pod in `status.disruptedPods`.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use trierarch_api::json::items;
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Registry, Snapshot};

use crate::action::{Plan, StatusWrite};
use crate::children::{as_count, int_or_percent, selector};
use crate::pod_facts::time;
use crate::resources::{BUDGETS, PODS};
use crate::runner::{Context, Controller};
use crate::scalable::Scalable;
use crate::{conditions, keys};

/// A pod that is still not deleted this long after its eviction was granted is counted again, as in Kubernetes.
const DELETION_SECONDS_MAX: i64 = 120;

/// Every change of a pod is compared with the selectors of all budgets in its namespace.
struct CachedSelector(trierarch_api::LabelSelector);

pub(crate) struct Budgets(pub(crate) Arc<Registry>);

impl Controller for Budgets {
    fn name(&self) -> &'static str {
        "disruption-controller"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        keys::all(view, &BUDGETS, None)
    }

    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        keys.extend(keys::changed(change, &BUDGETS));
        for pod in keys::versions(change, &PODS) {
            keys.extend(
                view.list(&BUDGETS, Some(&pod.namespace))
                    .iter()
                    .filter(|budget| {
                        budget
                            .derived(|| CachedSelector(selector(budget)))
                            .0
                            .matches(&pod.labels)
                    })
                    .map(|budget| budget.key()),
            );
        }
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let Some(budget) = context.get(key) else { return plan };
        let (value, selector) = (budget.value(), selector(&budget));
        let mut pods = crate::index::pods_matching(context.view, &key.namespace, &selector);
        pods.retain(|pod| selector.matches(&pod.labels));
        let (spec, mut disrupted, mut healthy) = (&value["spec"], BTreeMap::new(), 0_usize);
        for pod in pods.iter().filter(|pod| pod.deletion_timestamp.is_none()) {
            let eviction_time = &value["status"]["disruptedPods"][&pod.name];
            // A pod that was created after the eviction is a replacement with the same name.
            if pod.creation_timestamp > time(eviction_time)
                || plan.has_passed(time(eviction_time), DELETION_SECONDS_MAX, context.now)
            {
                healthy += usize::from(pod.pod().is_ready);
            } else {
                disrupted.insert(&pod.name, eviction_time);
            }
        }
        let expected_result = if as_count(&spec["minAvailable"]).is_some() {
            Ok(pods.len())
        } else {
            self.expected_pod_count(&pods, context.view)
        };
        let expected = *expected_result.as_ref().unwrap_or(&0);
        let desired = int_or_percent(&spec["maxUnavailable"], expected)
            .map(|max_unavailable| expected.saturating_sub(max_unavailable))
            .or(int_or_percent(&spec["minAvailable"], expected))
            .unwrap_or(0);
        let allowed = if expected == 0 {
            0
        } else {
            healthy.saturating_sub(desired)
        };
        let mut status = json!({
            "observedGeneration": budget.generation, "expectedPods": expected, "desiredHealthy": desired, "currentHealthy": healthy,
            "disruptionsAllowed": allowed, "disruptedPods": disrupted, "conditions": value["status"]["conditions"],
        });
        let reason_and_message = match &expected_result {
            Err(error) => ("SyncFailed", error.as_str()),
            Ok(_) => (
                if allowed > 0 {
                    "SufficientPods"
                } else {
                    "InsufficientPods"
                },
                "",
            ),
        };
        conditions::set(
            &mut status,
            "DisruptionAllowed",
            allowed > 0,
            reason_and_message,
            context.now,
        )["observedGeneration"] = budget.generation.into();
        plan.status = StatusWrite::with(&budget, status);
        plan
    }
}

impl Budgets {
    /// Returns the total desired replica count of the controllers of `pods`.
    fn expected_pod_count(&self, pods: &[Arc<Object>], view: &dyn Snapshot) -> Result<usize, String> {
        let owner_of = |child: &Object| {
            Scalable::find(
                items(&child.value()["metadata"], "ownerReferences").find(|owner| owner["controller"] == true)?,
                &child.namespace,
                view,
                &self.0,
            )
        };
        let pod_by_controller: BTreeMap<_, _> = pods
            .iter()
            .filter_map(|pod| Some((&pod.controller()?.uid, pod)))
            .collect();
        let mut replicas_by_owner = BTreeMap::new();
        for pod in pod_by_controller.values() {
            let owner = owner_of(pod).ok_or_else(|| format!("found no controllers for pod {:?}", pod.name))?;
            let owner = owner_of(&owner.object)
                .filter(|parent| parent.object.kind.kind == "Deployment")
                .unwrap_or(owner);
            replicas_by_owner.insert(owner.object.uid.clone(), owner.replicas);
        }
        Ok(replicas_by_owner.values().sum())
    }
}
