//! Reads the objects that are needed to reconcile one Deployment.

use std::sync::Arc;

use serde_json::Value;
use trierarch_api::selector::LabelSelector;
use trierarch_api::{IndexTerm, Object, ObjectKey, Snapshot};

use crate::pod_facts::number;
use crate::resources::{DEPLOYMENTS, PODS, REPLICA_SETS};

/// A ReplicaSet of a Deployment.
#[derive(Clone)]
pub struct Set {
    pub object: Arc<Object>,
    /// `spec.replicas`.
    pub replicas: i64,
    /// `status.replicas`.
    pub actual: i64,
    /// `status.availableReplicas`.
    pub available: i64,
    /// The number of the ReplicaSet's pods that are not finished, including terminating pods.
    pub living_pods: usize,
}

impl Set {
    /// Returns the ReplicaSet's JSON.
    pub fn value(&self) -> Arc<Value> {
        self.object.value()
    }

    pub fn annotation(&self, name: &str) -> Option<String> {
        self.value()["metadata"]["annotations"][name]
            .as_str()
            .map(str::to_owned)
    }
}

/// A Deployment and its ReplicaSets.
pub struct Rollout {
    pub deployment: Arc<Object>,
    pub selector: LabelSelector,
    /// The ReplicaSets that the Deployment controls, and those that it selects and that have no controller, oldest
    /// first.
    pub sets: Vec<Set>,
    /// The names of all ReplicaSets in the namespace.
    pub taken_names: Vec<String>,
}

/// Reads a Deployment and its ReplicaSets. Returns `None` if the Deployment does not exist.
pub fn snapshot(key: &ObjectKey, view: &dyn Snapshot) -> Option<Rollout> {
    let deployment = view.get(&DEPLOYMENTS, &key.namespace, &key.name)?;
    Some(among(deployment, view.list(&REPLICA_SETS, Some(&key.namespace)), view))
}

/// Like [`snapshot`], but as if the namespace had only these ReplicaSets.
pub(super) fn among(deployment: Arc<Object>, all: Vec<Arc<Object>>, view: &dyn Snapshot) -> Rollout {
    let selector = super::selector(&deployment);
    let taken_names = all.iter().map(|set| set.name.clone()).collect();
    let mut sets: Vec<Set> = all
        .into_iter()
        .filter(|set| match set.controller() {
            Some(controller) => controller.uid == deployment.uid,
            None => selector.matches(&set.labels),
        })
        .map(|object| {
            let value = object.value();
            let pods = view.by_term(&PODS, Some(&object.namespace), &IndexTerm::Owner(object.uid.clone()));
            Set {
                replicas: value["spec"]["replicas"].as_i64().unwrap_or(1),
                actual: number(&value["status"]["replicas"]),
                available: number(&value["status"]["availableReplicas"]),
                living_pods: pods.iter().filter(|pod| !pod.pod().is_finished()).count(),
                object,
            }
        })
        .collect();
    sets.sort_by(|left, right| {
        (left.object.creation_timestamp, &left.object.name).cmp(&(right.object.creation_timestamp, &right.object.name))
    });
    Rollout {
        deployment,
        selector,
        sets,
        taken_names,
    }
}
