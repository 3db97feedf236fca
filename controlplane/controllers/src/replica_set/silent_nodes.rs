//! Decides which pods on silent nodes get replacements before they are evicted. `docs/decisions/lost-nodes.md` gives
//! the reasons.

use std::collections::HashSet;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::json::{has, items, texts};
use trierarch_api::placement::tolerates;
use trierarch_api::volumes::CLAIMS;
use trierarch_api::{Object, Snapshot, Uid};

use super::snapshot::Replicated;
use crate::node_facts::NodeFacts;
use crate::node_lifecycle::UNREACHABLE;
use crate::pod_facts::{condition, is_active, is_true, time};
use crate::resources::{DEPLOYMENTS, NODES};

/// How long a node has the NoExecute taint `unreachable` before its pods get replacements.
const REPLACE_AFTER: Duration = Duration::from_secs(5);
/// How long after its return a node may take to report that its pods are ready.
const REPORT_WITHIN: Duration = Duration::from_secs(10);

/// The effect of silent nodes on the pods of one owner.
#[derive(Default)]
pub(super) struct SilentNodePods {
    /// Active pods that get a replacement, although they may still be running.
    pub(super) stranded: HashSet<Uid>,
    /// A node has returned and not yet reported a pod's readiness. Choosing the surplus now could delete the only pod
    /// that works.
    pub(super) awaits_status: bool,
    /// The time until one of the other fields changes without any change in the cluster.
    pub(super) changes_in: Option<Duration>,
}

impl SilentNodePods {
    /// Returns whether `deadline` is in the future, and if so, records it in `changes_in`.
    fn is_before(&mut self, deadline: Timestamp, now: Timestamp) -> bool {
        let left = Duration::try_from(deadline.duration_since(now))
            .ok()
            .filter(|left| !left.is_zero());
        self.changes_in = self.changes_in.into_iter().chain(left).min();
        left.is_some()
    }
}

/// Returns when the node got the NoExecute taint `unreachable`. The node does not have that taint while most nodes are
/// silent.
pub(super) fn unreachable_since(node: &Object) -> Option<Timestamp> {
    let facts = NodeFacts::of(node);
    let taint = facts
        .taints
        .iter()
        .find(|taint| taint["key"] == UNREACHABLE && taint["effect"] == "NoExecute")?;
    time(&taint["timeAdded"])
}

/// Examines the owner's pods that are not ready. The node controller marks every pod of a silent node as not ready.
pub(super) fn classify_unready_pods(replicated: &Replicated, view: &dyn Snapshot, now: Timestamp) -> SilentNodePods {
    let mut silent_pods = SilentNodePods::default();
    for pod in replicated
        .pods
        .iter()
        .filter(|pod| is_active(pod) && !pod.pod().is_ready)
    {
        let Some(node) = view.get(&NODES, "", &pod.pod().node) else {
            continue;
        };
        match unreachable_since(&node) {
            // Do not replace a pod that was created after the node became silent. Otherwise replacements that are
            // scheduled to the same node would be replaced endlessly.
            Some(since)
                if pod.creation_timestamp <= Some(since) && is_interchangeable(pod, &replicated.owner, view) =>
            {
                if !silent_pods.is_before(since + REPLACE_AFTER, now) {
                    silent_pods.stranded.insert(pod.uid.clone());
                }
            }
            Some(_) => {}
            None => {
                // The node's clock wrote this time, and may be ahead of the leader's.
                let returned_at = NodeFacts::of(&node).ready_since.filter(|at| *at < now + REPORT_WITHIN);
                if returned_at.is_some_and(|at| now < at + REPORT_WITHIN) && was_marked_unready(&pod.value()) {
                    silent_pods.awaits_status |=
                        returned_at.is_some_and(|at| silent_pods.is_before(at + REPORT_WITHIN, now));
                }
            }
        }
    }
    silent_pods
}

/// Returns whether the node controller marked the pod as not ready. It changes only `Ready` and sets no reason, whereas
/// an agent sets one.
fn was_marked_unready(pod: &Value) -> bool {
    is_true(pod, "ContainersReady") && condition(pod, "Ready").is_some_and(|ready| !has(ready, "reason"))
}

/// Returns whether a second copy of the pod may run on another node while the first one might still be running.
fn is_interchangeable(pod: &Object, owner: &Object, view: &dyn Snapshot) -> bool {
    let spec = &pod.value()["spec"];
    let deployment = owner.controller().filter(|controller| controller.kind == "Deployment");
    let deployment = deployment.and_then(|controller| view.get(&DEPLOYMENTS, &owner.namespace, &controller.name));
    let uses_recreate_strategy =
        deployment.is_some_and(|deployment| deployment.value()["spec"]["strategy"]["type"] == "Recreate");
    let is_shared = |name: &str| {
        let claim = view.get(&CLAIMS, &pod.namespace, name);
        claim.is_some_and(|claim| texts(&claim.value()["spec"], "accessModes").all(|mode| mode.ends_with("Many")))
    };
    let taint = json!({"key": UNREACHABLE, "effect": "NoExecute"});
    let is_ever_evicted = || {
        let mut matching = items(spec, "tolerations")
            .filter(|toleration| tolerates(toleration, &taint))
            .peekable();
        matching.peek().is_none() || matching.any(|toleration| toleration["tolerationSeconds"].is_i64())
    };
    !uses_recreate_strategy
        && !has(&owner.value()["spec"]["template"]["spec"], "nodeName")
        && items(spec, "volumes")
            .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
            .all(is_shared)
        && is_ever_evicted()
}

#[cfg(test)]
mod tests {
    use trierarch_api::ObjectKey;
    use trierarch_api::merge::json::merge;

    use super::*;
    use crate::events::seconds;
    use crate::replica_set::{Flavour, ReplicaController};
    use crate::resources::PODS;
    use crate::world::{World, owner};

    struct Fixture {
        world: World,
        set: ObjectKey,
        node: ObjectKey,
        original: ObjectKey,
    }

    impl Fixture {
        /// Creates a ReplicaSet of one pod, whose node has just become unreachable.
        fn new(patch: &Value) -> Self {
            let world = World::new(ReplicaController::new(Flavour::ReplicaSet));
            for (name, mode) in [("once", "ReadWriteOnce"), ("many", "ReadWriteMany")] {
                world.put(
                    &format!("v1 PersistentVolumeClaim {name}"),
                    json!({"spec": {"accessModes": [mode]}}),
                );
            }
            world.put(
                "apps/v1 Deployment recreated",
                owner("Always", json!({"strategy": {"type": "Recreate"}})),
            );
            let mut set = owner("Always", json!({"replicas": 1}));
            merge(&mut set, patch);
            let set = world.put("apps/v1 ReplicaSet web", set);
            let original = world.cluster.list(&PODS)[0].key();
            let conditions =
                json!([{"type": "Ready", "status": "False"}, {"type": "ContainersReady", "status": "True"}]);
            world.edit(
                &original,
                json!({"spec": {"nodeName": "n1"}, "status": {"phase": "Running", "conditions": conditions}}),
            );
            let taint = json!({"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": seconds(world.cluster.now())});
            let node = world.put("v1 Node n1", json!({"spec": {"taints": [taint]}}));
            Self {
                world,
                set,
                node,
                original,
            }
        }

        fn active(&self) -> Vec<ObjectKey> {
            self.world
                .cluster
                .list(&PODS)
                .iter()
                .filter(|pod| is_active(pod))
                .map(|pod| pod.key())
                .collect()
        }

        fn node_returns(&self) {
            let ready =
                json!({"type": "Ready", "status": "True", "lastTransitionTime": seconds(self.world.cluster.now())});
            self.world.edit(
                &self.node,
                json!({"spec": {"taints": null}, "status": {"conditions": [ready]}}),
            );
        }
    }

    #[test]
    fn a_replacement_starts_beside_the_original_and_the_one_that_works_stays() {
        let fixture = Fixture::new(&json!({}));
        assert_eq!(fixture.world.decide(&fixture.set).requeue_after, Some(REPLACE_AFTER));
        fixture.world.wait(4);
        assert_eq!(fixture.active().len(), 1);
        fixture.world.wait(1);
        assert_eq!(
            (fixture.active().len(), &fixture.world.status(&fixture.set)["replicas"]),
            (2, &json!(1))
        );

        // The replacement runs, but is not ready, when the node returns.
        let replacement = fixture
            .active()
            .into_iter()
            .find(|key| *key != fixture.original)
            .unwrap();
        fixture.world.edit(
            &replacement,
            json!({"spec": {"nodeName": "n2"}, "status": {"phase": "Running"}}),
        );
        fixture.world.wait(60);
        fixture.node_returns();
        assert_eq!(fixture.active().len(), 2);
        fixture.world.edit(
            &fixture.original,
            json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}),
        );
        assert_eq!(fixture.active(), std::slice::from_ref(&fixture.original));
    }

    #[test]
    fn the_surplus_pod_is_deleted_even_if_the_node_never_reports_it() {
        let fixture = Fixture::new(&json!({}));
        fixture.world.wait(5);
        fixture.node_returns();
        fixture.world.wait(10);
        assert_eq!(fixture.active().len(), 1);
    }

    #[test]
    fn scaling_to_zero_deletes_stranded_pods_too() {
        let fixture = Fixture::new(&json!({}));
        fixture.world.wait(5);
        fixture.world.edit(&fixture.set, json!({"spec": {"replicas": 0}}));
        assert_eq!(fixture.active(), []);
    }

    #[test]
    fn a_replacement_that_lands_on_the_silent_node_is_not_replaced_again() {
        let fixture = Fixture::new(&json!({}));
        fixture.world.wait(5);
        fixture
            .active()
            .iter()
            .for_each(|pod| fixture.world.edit(pod, json!({"spec": {"nodeName": "n1"}})));
        fixture.world.wait(60);
        assert_eq!(fixture.active().len(), 2);
    }

    #[test]
    fn only_interchangeable_pods_are_replaced_early() {
        let template = |spec: Value| json!({"spec": {"template": {"spec": spec}}});
        let claim =
            |name: &str| template(json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}]}));
        let deployment =
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "recreated", "uid": "u", "controller": true});
        for (patch, pods) in [
            (claim("many"), 2),
            (claim("once"), 1),
            (claim("absent"), 1),
            (json!({"metadata": {"ownerReferences": [deployment]}}), 1),
            (template(json!({"nodeName": "n1"})), 1),
            (template(json!({"tolerations": [{"operator": "Exists"}]})), 1),
            (
                template(
                    json!({"tolerations": [{"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}]}),
                ),
                2,
            ),
        ] {
            let fixture = Fixture::new(&patch);
            fixture.world.wait(60);
            assert_eq!(fixture.active().len(), pods, "{patch}");
        }
    }
}
