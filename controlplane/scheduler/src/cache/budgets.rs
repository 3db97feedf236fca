//! The PodDisruptionBudgets, which preemption violates only if it has no other choice.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use trierarch_api::json::members;
pub(crate) use trierarch_api::resources::BUDGETS;
use trierarch_api::{LabelSelector, Object};

use crate::placed_labels::PlacedLabels;
use crate::pod::PodInfo;

/// The budgets, by namespace and name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budgets(HashMap<String, HashMap<String, Budget>>);

#[derive(Clone, Debug)]
struct Budget {
    selector: LabelSelector,
    disruptions_allowed: i64,
    /// The names of the pods that have already been subtracted from `disruptions_allowed`.
    disrupted_pods: HashSet<String>,
}

/// A pod that may be preempted.
pub(crate) struct Candidate {
    pub(crate) pod: Arc<PodInfo>,
    pub(crate) violates_budget: bool,
}

impl Budgets {
    pub(crate) fn set(&mut self, object: &Object) {
        let value = object.spec_and_status();
        let budget = Budget {
            selector: LabelSelector::from_json(&value["spec"]["selector"]).unwrap_or_else(|_| LabelSelector::nothing()),
            disruptions_allowed: value["status"]["disruptionsAllowed"].as_i64().unwrap_or(0),
            disrupted_pods: members(&value["status"], "disruptedPods")
                .map(|(name, _)| name.to_owned())
                .collect(),
        };
        self.0
            .entry(object.namespace.clone())
            .or_default()
            .insert(object.name.clone(), budget);
    }

    pub(crate) fn remove(&mut self, object: &Object) {
        let Some(in_namespace) = self.0.get_mut(&object.namespace) else {
            return;
        };
        in_namespace.remove(&object.name);
        if in_namespace.is_empty() {
            self.0.remove(&object.namespace);
        }
    }

    /// Marks the pods that would exceed a budget if all of `pods` were preempted in this order.
    pub(crate) fn mark_violations(&self, pods: &[&Arc<PodInfo>], labels: &PlacedLabels) -> Vec<Candidate> {
        let mut disruptions: HashMap<(&str, &str), i64> = HashMap::new();
        let mut candidates = Vec::with_capacity(pods.len());
        for pod in pods {
            let mut violates_budget = false;
            for (name, budget) in self.0.get(&pod.id.namespace).into_iter().flatten() {
                if budget.selector.matches(labels.for_pod(pod)) && !budget.disrupted_pods.contains(&pod.id.name) {
                    let count = disruptions.entry((&pod.id.namespace, name)).or_default();
                    *count += 1;
                    violates_budget |= *count > budget.disruptions_allowed;
                }
            }
            candidates.push(Candidate {
                pod: Arc::clone(pod),
                violates_budget,
            });
        }
        candidates
    }
}
