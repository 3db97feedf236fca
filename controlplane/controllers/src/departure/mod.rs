//! Endpoint draining: notifies an agent once no node sends new connections to a terminating pod
//! ([`trierarch_api::departure`]).

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use serde_json::json;
use trierarch_api::departure::{APPLIED, LEFT};
use trierarch_api::json::{items, str_field};
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Snapshot, Uid};

use crate::action::{Action, Plan};
pub use crate::deprecated::departure::*;
use crate::endpoint_slice::{MANAGED_BY, MANAGER};
use crate::framework::decision::Decision;
use crate::framework::reconciler::Reconciler;
use crate::index;
use crate::node_facts::NodeFacts;
use crate::resources::{ENDPOINT_SLICES, LEASES, NODES, PODS};
use crate::runner::Context;

const LEASE_NAMESPACE: &str = "kube-node-lease";

/// The endpoint draining controller. Its keys are pods.
#[derive(Default)]
pub(crate) struct Drainer {
    /// The terminating pods that some nodes may still route to.
    draining: HashMap<ObjectKey, Draining>,
}

struct Draining {
    uid: Uid,
    /// The revision that all nodes must apply.
    revision: u64,
    /// One of the nodes that have not applied it. Reports of other nodes cannot end the wait.
    awaited_node: String,
}

impl Drainer {
    fn waiting_for(&self, node: &str) -> Vec<ObjectKey> {
        let draining = &self.draining;
        let waiting = draining.iter().filter(|(_, pod)| pod.awaited_node == node);
        waiting.map(|(key, _)| key.clone()).collect()
    }
}

impl Reconciler for Drainer {
    fn name(&self) -> &'static str {
        "departure-controller"
    }

    fn scans_for_keys(&self) -> bool {
        true
    }

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        view.list(&PODS, None)
            .iter()
            .filter(|pod| pod.deletion_timestamp.is_some())
            .map(|pod| pod.key())
            .collect()
    }

    fn remembered(&self) -> usize {
        self.draining.len()
    }

    fn wake(&mut self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        let (old, new) = (change.old.as_ref(), change.new.as_ref());
        if change.resource == ENDPOINT_SLICES {
            let draining = &self.draining;
            keys.extend(
                new.into_iter()
                    .flat_map(terminating_pods)
                    .filter(|pod| !draining.contains_key(pod)),
            );
        } else if change.resource == LEASES {
            if let Some(lease) = new.filter(|lease| lease.namespace == LEASE_NAMESPACE)
                && old.is_none_or(|old| applied_revision(old) != applied_revision(lease))
            {
                keys.extend(self.waiting_for(&lease.name));
            }
        } else if let Some(node) = crate::keys::changed(change, &NODES) {
            keys.extend(self.waiting_for(&node.name));
        } else if change.resource == PODS
            && let (Some(pod), None) = (old, new)
        {
            self.draining.remove(&pod.key());
        }
    }

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        let mut plan = Plan::nothing();
        let draining = &mut self.draining;
        let pod = context.view.get(&PODS, &key.namespace, &key.name).filter(|pod| {
            pod.deletion_timestamp.is_some()
                && !pod.pod().node.is_empty()
                && pod.value()["metadata"]["annotations"][LEFT].is_null()
        });
        let Some(pod) = pod else {
            draining.remove(key);
            return plan.into();
        };
        let Some(terminating_revision) = terminating_since_revision(&pod, context.view) else {
            draining.remove(key);
            return plan.into();
        };
        // Keep the first revision, because later changes of the slices do not concern this pod.
        let known = draining.get(key).filter(|known| known.uid == pod.uid);
        let revision = known.map_or(terminating_revision, |known| known.revision);
        let lagging_at = |node: &Object| {
            // Do not wait for a node that has never reported an applied revision.
            let applied = applied_revision(&*context.view.get(&LEASES, LEASE_NAMESPACE, &node.name)?)?;
            (applied < revision && NodeFacts::of(node).is_ready).then_some(applied)
        };
        // Nodes report at fixed intervals, so the one that has reported most recently is likely to catch up last.
        let awaited = if let Some(totals) = index::node_totals(context.view) {
            let mut behind = totals
                .nodes_behind(revision)
                .filter_map(|name| context.view.get(&NODES, "", name));
            behind.find(|node| lagging_at(node).is_some())
        } else {
            let nodes = context.view.list(&NODES, None).into_iter();
            let lagging = nodes.filter_map(|node| Some((lagging_at(&node)?, node)));
            lagging
                .min_by_key(|(applied, _)| Reverse(*applied))
                .map(|(_, node)| node)
        };
        if let Some(node) = awaited {
            draining.insert(
                key.clone(),
                Draining {
                    uid: pod.uid.clone(),
                    revision,
                    awaited_node: node.name.clone(),
                },
            );
        } else {
            draining.remove(key);
            plan.actions.push(Action::merge(
                &pod,
                json!({"metadata": {"annotations": {LEFT: "true"}}}),
            ));
        }
        plan.into()
    }
}

pub(crate) fn applied_revision(lease: &Object) -> Option<u64> {
    struct Applied(Option<u64>);
    let read = || lease.value()["metadata"]["annotations"][APPLIED].as_str()?.parse().ok();
    lease.derived(|| Applied(read())).0
}

fn is_ours(slice: &Object) -> bool {
    slice.labels.get(MANAGED_BY).is_some_and(|manager| manager == MANAGER)
}

/// Returns the pods that a slice marks as terminating.
fn terminating_pods(slice: &Arc<Object>) -> Vec<ObjectKey> {
    if !is_ours(slice) {
        return Vec::new();
    }
    let value = slice.value();
    let endpoints = value["endpoints"].as_array().into_iter().flatten();
    endpoints
        .filter(|endpoint| endpoint["conditions"]["terminating"] == true && endpoint["targetRef"]["kind"] == "Pod")
        .filter_map(|endpoint| {
            Some(ObjectKey::new(
                PODS,
                &slice.namespace,
                endpoint["targetRef"]["name"].as_str()?,
            ))
        })
        .collect()
}

/// Whether a slice marks each of its pods as terminating, by UID.
struct SlicePods(HashMap<String, bool>);

impl SlicePods {
    fn of(slice: &Object) -> Arc<Self> {
        slice.derived(|| {
            let mut pods = HashMap::new();
            for endpoint in items(&slice.value_without_caching(), "endpoints") {
                let uid = str_field(&endpoint["targetRef"], "uid").to_owned();
                *pods.entry(uid).or_insert(true) &= endpoint["conditions"]["terminating"] == true;
            }
            Self(pods)
        })
    }
}

/// Returns the revision from which every slice that contains the pod marks it as terminating. Returns `None` if a slice
/// does not do so yet, or if no slice contains the pod.
fn terminating_since_revision(pod: &Object, view: &dyn Snapshot) -> Option<u64> {
    let mut latest = None;
    for slice in view
        .list(&ENDPOINT_SLICES, Some(&pod.namespace))
        .into_iter()
        .filter(|slice| is_ours(slice))
    {
        match SlicePods::of(&slice).0.get(&pod.uid.0) {
            None => continue,
            Some(false) => return None,
            Some(true) => {}
        }
        latest = latest.max(Some(slice.resource_version));
    }
    latest
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::fake::FakeCluster;
    use crate::runner::Controller as _;

    struct World {
        cluster: Arc<FakeCluster>,
        departures: Departures,
        pod: Arc<Object>,
        slice: Arc<Object>,
    }

    impl World {
        fn new() -> Self {
            let cluster = FakeCluster::new();
            for node in ["n1", "n2"] {
                cluster.add(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": node},
                    "status": {"conditions": [{"type": "Ready", "status": "True"}]}}));
                cluster.add(
                    json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": {},
                    "metadata": {"name": node, "namespace": LEASE_NAMESPACE, "annotations": {APPLIED: "0"}}}),
                );
            }
            let pod = cluster.add(
                json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "namespace": "n"},
                "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]}}),
            );
            cluster
                .apply(Plan {
                    actions: vec![Action::delete(&pod)],
                    ..Plan::nothing()
                })
                .unwrap();
            let slice = cluster.add(
                json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
                "metadata": {"name": "s", "namespace": "n", "labels": {MANAGED_BY: MANAGER}}, "ports": [],
                "endpoints": [{"addresses": ["10.0.0.1"], "conditions": {"ready": true},
                    "targetRef": {"kind": "Pod", "name": "p", "uid": pod.uid.0}}]}),
            );
            Self {
                cluster,
                departures: Departures::default(),
                pod,
                slice,
            }
        }

        fn reconcile_once(&self) -> bool {
            let view = self.cluster.view();
            let plan = self.departures.decide(
                &self.pod.key(),
                &Context {
                    view: &view,
                    now: self.cluster.now(),
                    failure: None,
                },
            );
            let empty = plan.is_empty();
            self.cluster.apply(plan).unwrap();
            !empty
        }

        fn mark_terminating(&self) -> u64 {
            self.cluster
                .change(&self.slice.key(), |slice| {
                    slice["endpoints"][0]["conditions"] = json!({"ready": false, "terminating": true})
                })
                .resource_version
        }

        fn node_applies(&self, node: &str, revision: u64) {
            let key = ObjectKey::new(LEASES, LEASE_NAMESPACE, node);
            self.cluster.change(&key, |lease| {
                lease["metadata"]["annotations"][APPLIED] = json!(revision.to_string())
            });
        }

        fn drained_annotation(&self) -> Value {
            self.cluster.get(&PODS, "n", "p").unwrap().value()["metadata"]["annotations"][LEFT].clone()
        }
    }

    #[test]
    fn a_pod_is_drained_once_every_node_has_applied_the_revision() {
        let world = World::new();
        world.node_applies("n1", 1_000);
        world.node_applies("n2", 1_000);
        assert!(!world.reconcile_once(), "the slices still send requests there");
        world.node_applies("n1", 0);
        world.node_applies("n2", 0);
        let revision = world.mark_terminating();
        assert!(!world.reconcile_once());
        world.node_applies("n1", revision);
        assert!(!world.reconcile_once(), "one node has not applied the revision");
        world.node_applies("n2", revision + 5);
        assert!(world.reconcile_once());
        assert_eq!(world.drained_annotation(), "true");
        assert!(!world.reconcile_once(), "once is enough");
    }

    #[test]
    fn unreachable_nodes_are_not_waited_for() {
        let world = World::new();
        let revision = world.mark_terminating();
        world.node_applies("n1", revision);
        assert!(!world.reconcile_once());
        let node = ObjectKey::new(NODES, "", "n2");
        world
            .cluster
            .set_status(&node, json!({"conditions": [{"type": "Ready", "status": "Unknown"}]}));
        assert!(world.reconcile_once());
    }

    #[test]
    fn later_changes_of_a_slice_do_not_prolong_the_wait() {
        let world = World::new();
        let revision = world.mark_terminating();
        assert!(!world.reconcile_once());
        world.cluster.change(&world.slice.key(), |slice| {
            slice["metadata"]["labels"]["later"] = json!("yes")
        });
        world.node_applies("n1", revision);
        world.node_applies("n2", revision);
        assert!(world.reconcile_once());
    }

    #[test]
    fn a_lease_change_requeues_only_draining_pods() {
        let world = World::new();
        let lease = world.cluster.get(&LEASES, LEASE_NAMESPACE, "n1").unwrap();
        let woken = || {
            let change = Change {
                resource: LEASES,
                revision: 1,
                old: None,
                new: Some(Arc::clone(&lease)),
            };
            let mut keys = Vec::new();
            world.departures.wake(&change, &world.cluster.view(), &mut keys);
            keys.len()
        };
        assert_eq!(woken(), 0);
        world.mark_terminating();
        world.reconcile_once();
        assert_eq!(woken(), 1);
    }
}
