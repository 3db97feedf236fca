//! Deletes the pods that no agent will remove: pods on deleted or out-of-service nodes, terminating pods that were
//! never scheduled, and the oldest finished pods.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use trierarch_api::snapshot::Change;
use trierarch_api::{IndexTerm, Object, ObjectKey, Snapshot};

use crate::action::{Action, Plan};
pub use crate::deprecated::pod_gc::*;
use crate::framework::decision::Decision;
use crate::framework::reconciler::Reconciler;
use crate::index::{self, Tag};
use crate::node_facts::NodeFacts;
use crate::pod_facts;
use crate::resources::{NODES, PODS};
use crate::runner::Context;

const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// How long a node must be missing before its pods are deleted, because it may be about to register again.
const QUARANTINE: Duration = Duration::from_secs(2);
/// The key under which finished pods are counted.
const FINISHED_PODS_KEY: &str = "finished-pods";
/// Finding the oldest finished pods lists all pods. The pause after each scan keeps the average below this rate.
const SCANNED_PODS_PER_SECOND: u64 = 10_000;

/// The pod garbage collector. Its keys are nodes, terminating pods that were never scheduled, and one key for all
/// finished pods.
pub(crate) struct PodCollector {
    finished_max: usize,
    next_scan: jiff::Timestamp,
    missing_since: std::collections::HashMap<String, jiff::Timestamp>,
}

impl PodCollector {
    /// Creates a collector that keeps at most `finished_max` finished pods.
    pub(crate) fn new(finished_max: usize) -> Self {
        Self {
            finished_max,
            next_scan: Default::default(),
            missing_since: Default::default(),
        }
    }
}

fn node_key(name: &str) -> ObjectKey {
    ObjectKey::new(NODES, "", name)
}

pub(crate) fn is_out_of_service(node: &Value) -> bool {
    node["spec"]["taints"]
        .as_array()
        .is_some_and(|taints| taints.iter().any(|taint| taint["key"] == OUT_OF_SERVICE))
}

/// Force-deletes a pod whose status no agent will report again. A pod with finalizers is first marked `Failed`, so that
/// the controllers that hold them see it as finished.
fn force_delete(pod: &Object, now: jiff::Timestamp) -> Vec<Action> {
    let (value, has_finalizers) = (pod.value(), !pod.finalizers.is_empty());
    let mut status = json!({"phase": "Failed"});
    if !pod_facts::node(&value).is_empty() {
        crate::conditions::set(
            &mut status,
            "DisruptionTarget",
            true,
            ("DeletionByPodGC", "PodGC: node no longer exists"),
            now,
        );
    }
    let mark_failed = (has_finalizers && !pod_facts::is_finished(&value)).then(|| Action::merge_status(pod, status));
    mark_failed
        .into_iter()
        .chain(
            (!has_finalizers || value["metadata"]["deletionGracePeriodSeconds"] != 0).then(|| Action::delete_now(pod)),
        )
        .collect()
}

impl Reconciler for PodCollector {
    fn name(&self) -> &'static str {
        "pod-garbage-collector"
    }

    fn scans_for_keys(&self) -> bool {
        true
    }

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        let mut keys: Vec<ObjectKey> = view.list(&NODES, None).iter().map(|node| node.key()).collect();
        let (pods, mut nodes) = (view.list(&PODS, None), BTreeSet::new());
        for pod in &pods {
            match pod.pod().node.as_str() {
                "" if pod.deletion_timestamp.is_some() => keys.push(pod.key()),
                node if !node.is_empty() && nodes.insert(node) => keys.push(node_key(node)),
                _ => {}
            }
        }
        keys.push(ObjectKey::new(PODS, "", FINISHED_PODS_KEY));
        keys
    }

    fn wake(&mut self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        if change.resource == NODES {
            keys.extend(change.new.as_ref().or(change.old.as_ref()).map(|node| node.key()));
        } else if change.resource == PODS
            && let Some(pod) = &change.new
        {
            match pod.pod().node.as_str() {
                "" if pod.deletion_timestamp.is_some() => keys.push(pod.key()),
                "" => {}
                node if view
                    .get(&NODES, "", node)
                    .is_none_or(|node| NodeFacts::of(&node).is_out_of_service) =>
                {
                    keys.push(node_key(node))
                }
                _ => {}
            }
            if pod.pod().is_finished() && change.old.as_ref().is_none_or(|old| !old.pod().is_finished()) {
                keys.push(ObjectKey::new(PODS, "", FINISHED_PODS_KEY));
            }
        }
    }

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        let mut plan = Plan::nothing();
        if key.resource == PODS && key.namespace.is_empty() {
            if index::count(context.view, &PODS, Tag::FinishedPod).is_some_and(|count| count <= self.finished_max) {
                return plan.into();
            }
            let next_scan = &mut self.next_scan;
            if context.now < *next_scan {
                plan.requeue_in(next_scan.duration_since(context.now).unsigned_abs());
                return plan.into();
            }
            let pods = context.view.list(&PODS, None);
            *next_scan = context.now + Duration::from_secs(pods.len() as u64 / SCANNED_PODS_PER_SECOND);
            let mut finished = Vec::from_iter(pods.iter().filter(|pod| pod.pod().is_finished()));
            let surplus = finished.len().saturating_sub(self.finished_max);
            finished.sort_by_key(|pod| pod.creation_timestamp);
            plan.actions = finished[..surplus].iter().map(|pod| Action::delete_now(pod)).collect();
        } else if key.resource == PODS {
            if let Some(pod) = context.view.get(&PODS, &key.namespace, &key.name)
                && pod.deletion_timestamp.is_some()
                && pod.pod().node.is_empty()
            {
                plan.actions = force_delete(&pod, context.now);
            }
        } else {
            self.decide_node(key, context, &mut plan);
        }
        plan.into()
    }
}

impl PodCollector {
    fn decide_node(&mut self, key: &ObjectKey, context: &Context<'_>, plan: &mut Plan) {
        let missing = &mut self.missing_since;
        let pods = || context.view.by_term(&PODS, None, &IndexTerm::Node(key.name.clone()));
        match context.view.get(&NODES, "", &key.name) {
            Some(node) => {
                missing.remove(&key.name);
                if NodeFacts::of(&node).is_out_of_service && !pod_facts::is_true(&node.value(), "Ready") {
                    let terminating = pods().into_iter().filter(|pod| pod.deletion_timestamp.is_some());
                    plan.actions = terminating.flat_map(|pod| force_delete(&pod, context.now)).collect();
                }
            }
            None => {
                let pods = pods();
                if pods.is_empty() {
                    missing.remove(&key.name);
                    return;
                }
                let since = *missing.entry(key.name.clone()).or_insert(context.now);
                let age = Duration::try_from(context.now.duration_since(since)).unwrap_or_default();
                if age < QUARANTINE {
                    plan.requeue_in(QUARANTINE - age);
                    return;
                }
                plan.actions = pods.iter().flat_map(|pod| force_delete(pod, context.now)).collect();
            }
        }
    }
}
