//! Evicts pods that do not tolerate a NoExecute taint of their node, or whose toleration has expired (`Spec:` "Taint
//! based Evictions").

mod first_seen;

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use trierarch_api::placement::tolerates;
use trierarch_api::snapshot::Change;
use trierarch_api::{IndexTerm, Object, ObjectKey, Snapshot, Subresource};

use self::first_seen::FirstSeen;
use crate::action::{Action, Plan, Report, Reports};
use crate::cluster::{DeleteOptions, PatchKind};
use crate::events::seconds;
use crate::framework::decision::Decision;
use crate::framework::reconciler::Reconciler;
use crate::node_facts::NodeFacts;
use crate::node_lifecycle::fallback_interval;
use crate::node_lifecycle::{EvictionsStop, NOT_READY, NodeLiveness, RECONNECT_WITHIN, UNREACHABLE};
use crate::pod_facts::{condition, is_ready, time};
use crate::resources::{NODES, PODS};
use crate::runner::{Context, Controller};

/// The interval at which an eviction that is due but suspended is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The taint eviction controller without any state. Its keys are pods. A toleration of a taint without `timeAdded` does
/// not expire here, so masters run `AfterReconnect`.
pub struct TaintEviction;

impl Controller for TaintEviction {
    fn name(&self) -> &'static str {
        "taint-eviction-controller"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        let tainted = view
            .list(&NODES, None)
            .into_iter()
            .filter(|node| !taints(node).is_empty());
        tainted
            .flat_map(|node| view.by_term(&PODS, None, &IndexTerm::Node(node.name.clone())))
            .map(|pod| pod.key())
            .collect()
    }

    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        if change.resource == NODES
            && let Some(node) = &change.new
        {
            let before = change.old.as_ref().map(taints).unwrap_or_default();
            let after = taints(node);
            if before != after && !after.is_empty() {
                keys.extend(
                    view.by_term(&PODS, None, &IndexTerm::Node(node.name.clone()))
                        .iter()
                        .map(|pod| pod.key()),
                );
            }
        } else if change.resource == PODS
            && let Some(pod) = &change.new
            && pod.deletion_timestamp.is_none()
            && change.old.as_ref().is_none_or(|old| !old.has_spec_of(pod))
        {
            let node = pod.pod().node.clone();
            if !node.is_empty()
                && view
                    .get(&NODES, "", &node)
                    .is_some_and(|node| !taints(&node).is_empty())
            {
                keys.push(pod.key());
            }
        }
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        plan(
            key,
            context,
            &mut EvictionsStop::default(),
            &mut FirstSeen::default(),
            false,
        )
    }
}

/// A [`TaintEviction`] that does not evict pods from unreachable or unready nodes until the nodes have had time to
/// reconnect to this leader. A taint from before an outage of the masters may not reflect the node's current state.
pub(crate) struct AfterReconnect {
    liveness: NodeLiveness,
    elected_at: Timestamp,
    evictions_stop: EvictionsStop,
    first_seen: FirstSeen,
}

impl AfterReconnect {
    pub(crate) fn new(liveness: NodeLiveness, elected_at: Timestamp) -> Self {
        Self {
            liveness,
            elected_at,
            evictions_stop: EvictionsStop::default(),
            first_seen: FirstSeen::default(),
        }
    }
}

impl Reconciler for AfterReconnect {
    fn name(&self) -> &'static str {
        TaintEviction.name()
    }

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        // `wake` may have missed changes.
        for name in self.first_seen.nodes() {
            let current = view.get(&NODES, "", &name).as_ref().map(taints).unwrap_or_default();
            self.first_seen.retain(&name, &current);
        }
        TaintEviction.all(view)
    }

    fn wake(&mut self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        if change.resource == NODES
            && let Some(old) = &change.old
        {
            let current = change.new.as_ref().map(taints).unwrap_or_default();
            self.first_seen.retain(&old.name, &current);
        }
        TaintEviction.wake(change, view, keys);
    }

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        plan(
            key,
            context,
            &mut self.evictions_stop,
            &mut self.first_seen,
            context.now < self.elected_at + RECONNECT_WITHIN + fallback_interval(context.view)
                || self.liveness.was_leader_stalled(context.now),
        )
        .into()
    }
}

fn plan(
    key: &ObjectKey,
    context: &Context<'_>,
    evictions_stop: &mut EvictionsStop,
    first_seen: &mut FirstSeen,
    are_nodes_reconnecting: bool,
) -> Plan {
    let mut plan = Plan::nothing();
    let Some(pod) = context
        .view
        .get(&PODS, &key.namespace, &key.name)
        .filter(|pod| pod.deletion_timestamp.is_none())
    else {
        return plan;
    };
    let Some(node) = context.view.get(&NODES, "", &pod.pod().node) else {
        return plan;
    };
    let (mut taints, spec_and_status) = (taints(&node), pod.spec_and_status());
    let tolerations = &spec_and_status["spec"]["tolerations"];
    first_seen.fill(&node.name, &mut taints, context.now);
    let scheduled = condition(&spec_and_status, "PodScheduled").and_then(|found| time(&found["lastTransitionTime"]));
    let arrived = scheduled.or(pod.creation_timestamp);
    match eviction_time(&taints, tolerations, arrived, context.now) {
        EvictionTime::Never => {}
        EvictionTime::In(left) => plan.requeue_in(left),
        EvictionTime::Now => {
            // The node controller is about to remove such a taint, or would if it could write.
            let is_outdated = are_nodes_reconnecting || is_ready(&node.value());
            taints.retain(|taint| match taint["key"].as_str() {
                Some(UNREACHABLE) => !is_outdated && !evictions_stop.get(context.view),
                Some(NOT_READY) => !is_outdated,
                _ => true,
            });
            match eviction_time(&taints, tolerations, arrived, context.now) {
                EvictionTime::Now => plan.actions = evict(&pod, context.now),
                _ => plan.requeue_in(RECHECK_INTERVAL),
            }
        }
    }
    plan
}

/// Returns the node's NoExecute taints.
fn taints(node: &Arc<Object>) -> Vec<Value> {
    NodeFacts::of(node)
        .taints
        .iter()
        .filter(|taint| taint["effect"] == "NoExecute")
        .cloned()
        .collect()
}

#[derive(Debug, PartialEq, Eq)]
enum EvictionTime {
    Never,
    In(Duration),
    Now,
}

/// Returns when a pod with these tolerations must be evicted. For a pod that `arrived` on a node that was already
/// tainted, the time counts from then.
fn eviction_time(taints: &[Value], tolerations: &Value, arrived: Option<Timestamp>, now: Timestamp) -> EvictionTime {
    let mut earliest: Option<Timestamp> = None;
    for taint in taints {
        let matching: Vec<&Value> = tolerations
            .as_array()
            .into_iter()
            .flatten()
            .filter(|toleration| tolerates(toleration, taint))
            .collect();
        if matching.is_empty() {
            return EvictionTime::Now;
        }
        // A toleration without `tolerationSeconds` does not override the limit of another one.
        if let Some(limit) = matching
            .iter()
            .filter_map(|toleration| toleration["tolerationSeconds"].as_i64())
            .min()
        {
            let since = time(&taint["timeAdded"])
                .unwrap_or(now)
                .max(arrived.unwrap_or(Timestamp::MIN));
            let until = since
                .saturating_add(SignedDuration::from_secs(limit.max(0)))
                .unwrap_or(since);
            earliest = Some(earliest.map_or(until, |before| before.min(until)));
        }
    }
    let Some(until) = earliest else {
        return EvictionTime::Never;
    };
    match Duration::try_from(until.duration_since(now)) {
        Ok(left) if !left.is_zero() => EvictionTime::In(left),
        _ => EvictionTime::Now,
    }
}

fn evict(pod: &Object, now: Timestamp) -> Vec<Action> {
    let condition = json!({"metadata": {"uid": pod.uid.0}, "status": {"conditions": [{
        "type": "DisruptionTarget", "status": "True", "reason": "DeletionByTaintManager", "lastTransitionTime": seconds(now),
        "message": "Taint manager: deleting due to NoExecute taint",
    }]}});
    vec![
        Action::Patch {
            key: pod.key(),
            kind: PatchKind::Strategic,
            patch: condition,
            subresource: Some(Subresource::Status),
        },
        Action::Delete {
            key: pod.key(),
            options: DeleteOptions {
                uid: Some(pod.uid.0.clone()),
                ..DeleteOptions::default()
            },
            reports: Reports {
                success: Some(Report::normal(
                    pod,
                    "TaintManagerEviction",
                    format!("Marking for deletion Pod {}/{}", pod.namespace, pod.name),
                )),
                failure: None,
            },
        },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::framework::locked::Locked;
    use crate::world::{World, template};

    fn new_leader() -> World {
        let elected_at = crate::fake::FakeCluster::new().now();
        let liveness = NodeLiveness::new(Arc::new(move || elected_at));
        World::new(Locked::new(AfterReconnect::new(liveness, elected_at)))
    }

    fn add_pod_that_tolerates_30_seconds(world: &World) -> ObjectKey {
        let mut pod = template("Always");
        pod["spec"]["nodeName"] = "n1".into();
        pod["spec"]["tolerations"] = json!([{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30}]);
        world.put("v1 Pod a", pod)
    }

    fn assert_evicted_after_30_seconds(world: &World, pod: &ObjectKey) {
        world.wait(29);
        assert!(world.object(pod).deletion_timestamp.is_none());
        world.wait(1);
        assert!(world.object(pod).deletion_timestamp.is_some());
    }

    #[test]
    fn a_taint_without_a_time_counts_from_when_it_was_last_added() {
        let world = new_leader();
        let tainted = json!({"spec": {"taints": [{"key": "a", "effect": "NoExecute"}]}});
        let node = world.put("v1 Node n1", tainted.clone());
        let pod = add_pod_that_tolerates_30_seconds(&world);
        world.wait(20);
        world.edit(&node, json!({"spec": {"taints": []}}));
        world.edit(&node, tainted);
        assert_evicted_after_30_seconds(&world, &pod);
    }

    #[test]
    fn a_pod_that_arrives_after_the_taint_gets_its_whole_time() {
        let world = new_leader();
        let taint = json!({"key": "a", "effect": "NoExecute", "timeAdded": seconds(world.cluster.now())});
        world.put("v1 Node n1", json!({"spec": {"taints": [taint]}}));
        world.wait(100);
        let pod = add_pod_that_tolerates_30_seconds(&world);
        assert_evicted_after_30_seconds(&world, &pod);
    }

    /// Creates a pod on a node that has been unreachable for an hour. Returns the keys of both.
    fn add_pod_on_unreachable_node(world: &World, others_are_ready: bool) -> (ObjectKey, ObjectKey) {
        let status = |ready: &str| json!({"conditions": [{"type": "Ready", "status": ready}]});
        world.put(
            "v1 Node n2",
            json!({"status": status(if others_are_ready { "True" } else { "Unknown" })}),
        );
        let taint = json!({"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": seconds(world.cluster.now() - SignedDuration::from_hours(1))});
        let node = world.put(
            "v1 Node n1",
            json!({"spec": {"taints": [taint]}, "status": status("Unknown")}),
        );
        let mut pod = template("Always");
        pod["spec"]["nodeName"] = "n1".into();
        (world.put("v1 Pod a", pod), node)
    }

    #[test]
    fn out_of_service_evicts_even_when_all_nodes_are_silent() {
        let world = World::new(TaintEviction);
        let (pod, node) = add_pod_on_unreachable_node(&world, false);
        assert!(world.object(&pod).deletion_timestamp.is_none());
        let mut taints = world.object(&node).value()["spec"].clone();
        trierarch_api::json::push(
            &mut taints,
            "taints",
            json!({"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}),
        );
        world.edit(&node, json!({"spec": taints}));
        assert!(world.object(&pod).deletion_timestamp.is_some());
    }

    #[test]
    fn a_new_leader_waits_for_the_node_before_it_acts_on_an_old_taint() {
        for (ready, is_evicted) in [("True", false), ("Unknown", true)] {
            let world = new_leader();
            let (pod, node) = add_pod_on_unreachable_node(&world, true);
            world.wait(9);
            assert!(world.object(&pod).deletion_timestamp.is_none());
            world.edit(
                &node,
                json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}}),
            );
            // The wait is 10 s and a few milliseconds for each node.
            world.wait(2);
            assert_eq!(world.object(&pod).deletion_timestamp.is_some(), is_evicted);
        }
    }

    #[test]
    fn the_shortest_matching_limit_counts() {
        let now = Timestamp::from_second(1000).unwrap();
        let taint = json!({"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": "1970-01-01T00:16:35Z"});
        let check = |tolerations: Value, expected: EvictionTime| {
            assert_eq!(
                eviction_time(std::slice::from_ref(&taint), &tolerations, None, now),
                expected
            )
        };
        check(json!([]), EvictionTime::Now);
        check(json!([{"operator": "Exists"}]), EvictionTime::Never);
        check(
            json!([{"key": UNREACHABLE, "operator": "Exists", "effect": "NoSchedule"}]),
            EvictionTime::Now,
        );
        check(
            json!([{"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30}]),
            EvictionTime::In(Duration::from_secs(25)),
        );
        check(
            json!([{"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": 5}, {"operator": "Exists"}]),
            EvictionTime::Now,
        );
        assert_eq!(eviction_time(&[], &json!([]), None, now), EvictionTime::Never);
    }
}
