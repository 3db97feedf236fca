//! One node in the scheduler's cache, with the pods that are placed on it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use serde_json::Value;
use trierarch_api::Object;

use crate::cluster::PodId;
use crate::pod::{HostPort, PodInfo};
use crate::resources::Resources;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taint {
    pub key: String,
    pub value: String,
    /// NoSchedule, PreferNoSchedule or NoExecute.
    pub effect: String,
}

/// A node, the pods on it and their resource totals. It corresponds to kube-scheduler's `NodeInfo`. Its position in
/// [`crate::snapshot::Nodes::rows`] is the node's *row index*.
#[derive(Clone, Debug, Default)]
pub struct NodeRow {
    pub name: String,
    /// Whether the Node object exists. Its pods may be observed before it.
    pub present: bool,
    pub labels: BTreeMap<String, String>,
    pub taints: Vec<Taint>,
    /// `spec.unschedulable`.
    pub unschedulable: bool,
    /// `status.allocatable`.
    pub allocatable: Resources,
    /// The sum of the requests of the node's pods.
    pub requested: Resources,
    /// The CPU millicores and memory bytes that the node's pods request, with defaults for missing requests (the sum of
    /// [`PodInfo::scored`]). This is an input to scoring, not a score.
    pub scored: (i64, i64),
    /// Host ports in use.
    pub ports: Vec<HostPort>,
    /// The images on the node, with their sizes in bytes.
    pub images: HashMap<String, i64>,
    pub pods: Vec<Arc<PodInfo>>,
}

impl NodeRow {
    pub(super) fn update_from(&mut self, node: &Object) {
        let value = node.spec_and_status();
        let (spec, status) = (&value["spec"], &value["status"]);
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        self.present = true;
        self.labels = node.labels.clone();
        self.unschedulable = spec["unschedulable"] == true;
        self.taints = spec["taints"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|taint| Taint {
                key: text(&taint["key"]),
                value: text(&taint["value"]),
                effect: text(&taint["effect"]),
            })
            .collect();
        let amounts = if status["allocatable"].is_object() {
            &status["allocatable"]
        } else {
            &status["capacity"]
        };
        self.allocatable = Resources::of(amounts);
        self.images = status["images"]
            .as_array()
            .into_iter()
            .flatten()
            .flat_map(|image| {
                let size = image["sizeBytes"].as_i64().unwrap_or(0);
                image["names"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .map(move |name| (text(name), size))
            })
            .collect();
    }

    /// Iterates over the node's pods. Tests count the calls of this function to find scans of the whole cluster.
    pub(crate) fn visit_pods(&self) -> std::slice::Iter<'_, Arc<PodInfo>> {
        crate::visits::count(self.pods.len());
        self.pods.iter()
    }

    /// Adds a pod, its requests and its host ports.
    pub fn add(&mut self, pod: Arc<PodInfo>) {
        self.requested.add(&pod.request);
        self.scored.0 += pod.scored.0;
        self.scored.1 += pod.scored.1;
        self.ports.extend(pod.ports.iter().cloned());
        self.pods.push(pod);
    }

    /// Removes a pod, its requests and its host ports, and returns the pod.
    pub fn remove(&mut self, id: &PodId) -> Option<Arc<PodInfo>> {
        let index = self.pods.iter().position(|pod| pod.id.uid == id.uid)?;
        let pod = self.pods.swap_remove(index);
        self.requested.remove(&pod.request);
        self.scored.0 -= pod.scored.0;
        self.scored.1 -= pod.scored.1;
        for port in &pod.ports {
            if let Some(index) = self.ports.iter().position(|used| used == port) {
                self.ports.swap_remove(index);
            }
        }
        Some(pod)
    }
}
