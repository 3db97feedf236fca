//! Tests of nodes that stop sending heartbeats and then recover.

use std::time::Duration;

use serde_json::{Value, json};

use super::*;
use crate::clock::Clock;
use crate::fake::FakeCluster;
use crate::pod_facts::{is_ready, is_true};
use crate::runner::Controller as _;

const GRACE: Duration = Duration::from_millis(2500);

struct World {
    cluster: Arc<FakeCluster>,
    lifecycle: NodeLifecycle,
    liveness: NodeLiveness,
}

impl World {
    fn new(nodes: &[&str]) -> Self {
        let cluster = FakeCluster::new();
        let clock: Clock = {
            let cluster = Arc::clone(&cluster);
            Arc::new(move || cluster.now())
        };
        let liveness = NodeLiveness::new(clock);
        let lifecycle = NodeLifecycle::with_liveness(liveness.clone(), GRACE, cluster.now());
        for name in nodes {
            cluster.add(json!({
                "apiVersion": "v1", "kind": "Node", "metadata": {"name": name},
                "status": {
                    "conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady", "lastHeartbeatTime": "2027-01-01T00:00:00Z"}],
                    "nodeInfo": {"containerRuntimeVersion": "trierarch://0.1.0"},
                },
            }));
            cluster.add(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("on-{name}")}, "spec": {"nodeName": name},
                "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}));
        }
        Self {
            cluster,
            lifecycle,
            liveness,
        }
    }

    /// Simulates a renewal of the node's Lease, and returns the keys that it queues.
    fn renew(&self, node: &str) -> Vec<ObjectKey> {
        let view = self.cluster.view();
        let kind = trierarch_api::Registry::with_builtins().by_storage(&LEASES).unwrap();
        let lease = json!({"metadata": {"name": node, "namespace": LEASE_NAMESPACE}, "spec": {"renewTime": self.cluster.now().to_string()}});
        let lease = Arc::new(Object::from_value(kind, &lease, 1).unwrap());
        let mut keys = Vec::new();
        self.lifecycle.wake(
            &Change {
                resource: LEASES,
                revision: 1,
                old: None,
                new: Some(lease),
            },
            &view,
            &mut keys,
        );
        keys
    }

    fn decide(&self, node: &str) -> Plan {
        let view = self.cluster.view();
        self.lifecycle.decide(
            &ObjectKey::new(NODES, "", node),
            &Context {
                view: &view,
                now: self.cluster.now(),
                failure: None,
            },
        )
    }

    /// Replaces the controller, as its runner does after a crash.
    fn restart(&self) {
        let mut monitor = self.lifecycle.0.lock();
        *monitor = NodeMonitor::new(self.liveness.clone(), GRACE, monitor.elected_at);
        monitor.resume();
    }

    fn settle(&self) {
        for _ in 0..10 {
            let mut quiet = true;
            for node in self.cluster.list(&NODES) {
                let plan = self.decide(&node.name);
                quiet &= plan.is_empty();
                self.cluster.apply(plan).unwrap();
            }
            if quiet {
                return;
            }
        }
        panic!("the controller does not converge");
    }

    fn node(&self, name: &str) -> Arc<Value> {
        self.cluster.get(&NODES, "", name).unwrap().value()
    }

    fn taints(&self, name: &str) -> Vec<String> {
        let node = self.node(name);
        let taints = node["spec"]["taints"].as_array().cloned().unwrap_or_default();
        taints
            .iter()
            .map(|taint| {
                format!(
                    "{}:{}",
                    taint["key"].as_str().unwrap(),
                    taint["effect"].as_str().unwrap()
                )
            })
            .collect()
    }

    fn pod_is_ready(&self, node: &str) -> bool {
        is_ready(
            &self
                .cluster
                .get(&PODS, "default", &format!("on-{node}"))
                .unwrap()
                .value(),
        )
    }
}

#[test]
fn only_a_node_that_adds_a_family_gets_time_to_restart() {
    let world = World::new(&["adds", "has-both", "is-new", "responds"]);
    let ranges = ["10.244.0.0/24", "fd00::/64"];
    for (name, count_before) in [("adds", 1), ("has-both", 2), ("is-new", 0)] {
        let [old, new] = [count_before, 2].map(|count| {
            let mut node = Value::clone(&world.node(name));
            node["spec"]["podCIDRs"] = json!(ranges[..count]);
            let kind = trierarch_api::Registry::with_builtins().by_storage(&NODES).unwrap();
            Some(Arc::new(Object::from_value(kind, &node, 1).unwrap()))
        });
        let change = Change {
            resource: NODES,
            revision: 1,
            old,
            new,
        };
        world.lifecycle.wake(&change, &world.cluster.view(), &mut Vec::new());
    }
    world.settle();
    for is_in_time in [true, false] {
        world.cluster.advance(RESTART_WITHIN / 2);
        world.renew("responds");
        world.settle();
        assert_eq!(
            ["adds", "has-both", "is-new"].map(|name| world.pod_is_ready(name)),
            [is_in_time, false, false]
        );
        assert_eq!(world.decide("adds").requeue_after, Some(GRACE));
    }
}

#[test]
fn a_silent_node_is_unknown_tainted_and_its_pods_are_not_ready() {
    let world = World::new(&["a", "b"]);
    world.settle();
    assert_eq!(world.decide("a").requeue_after, Some(GRACE));
    world.cluster.advance(Duration::from_millis(2000));
    world.renew("b");
    world.cluster.advance(Duration::from_millis(600));
    world.settle();
    let node = world.node("a");
    assert_eq!(
        crate::pod_facts::condition(&node, "Ready").unwrap()["status"],
        "Unknown"
    );
    assert_eq!(
        world.taints("a"),
        [
            "node.kubernetes.io/unreachable:NoSchedule",
            "node.kubernetes.io/unreachable:NoExecute"
        ]
    );
    assert!(!world.pod_is_ready("a"));
    assert!(is_ready(&world.node("b")) && world.taints("b").is_empty() && world.pod_is_ready("b"));

    // The node recovers: its Lease renewal queues it immediately, and the agent reports Ready again.
    assert_eq!(world.renew("a").len(), 1);
    let key = ObjectKey::new(NODES, "", "a");
    world
        .cluster
        .change(&key, |node| node["status"]["conditions"][0]["status"] = json!("True"));
    world.settle();
    assert!(world.taints("a").is_empty());
}

#[test]
fn no_pod_is_evicted_when_all_nodes_become_silent_together() {
    let world = World::new(&["a", "b"]);
    world.settle();
    world.cluster.advance(Duration::from_secs(3));
    // The second reconciliation sees that the first node is Unknown, and so that all nodes are.
    world.settle();
    assert!(evictions_stop(&world.cluster.list(&NODES)));
    assert!(
        !world
            .taints("b")
            .contains(&"node.kubernetes.io/unreachable:NoExecute".to_owned())
    );
    assert!(!is_true(&world.node("b"), "Ready"));
}

#[test]
fn a_new_leader_starts_the_grace_period_at_its_election() {
    let world = World::new(&["a"]);
    world.cluster.advance(Duration::from_secs(3600));
    let clock: Clock = {
        let cluster = Arc::clone(&world.cluster);
        Arc::new(move || cluster.now())
    };
    let new_leader = NodeLifecycle::new(clock, GRACE, world.cluster.now());
    let view = world.cluster.view();
    let plan = new_leader.decide(
        &ObjectKey::new(NODES, "", "a"),
        &Context {
            view: &view,
            now: world.cluster.now(),
            failure: None,
        },
    );
    assert!(plan.is_empty());
    assert_eq!(plan.requeue_after, Some(GRACE));
}

#[test]
fn conditions_and_cordon_become_taints() {
    let world = World::new(&["a"]);
    let key = ObjectKey::new(NODES, "", "a");
    world.cluster.change(&key, |node| {
        node["spec"]["unschedulable"] = json!(true);
        node["spec"]["taints"] = json!([{"key": "mine", "effect": "NoSchedule"}]);
        node["status"]["conditions"][0]["status"] = json!("False");
        node["status"]["conditions"]
            .as_array_mut()
            .unwrap()
            .push(json!({"type": "DiskPressure", "status": "True"}));
    });
    world.settle();
    let mut taints = world.taints("a");
    taints.sort();
    assert_eq!(
        taints,
        [
            "mine:NoSchedule",
            "node.kubernetes.io/disk-pressure:NoSchedule",
            "node.kubernetes.io/not-ready:NoExecute",
            "node.kubernetes.io/not-ready:NoSchedule",
            "node.kubernetes.io/unschedulable:NoSchedule",
        ]
    );
}

#[test]
fn a_pinged_node_needs_no_timer_and_is_silent_since_its_last_response() {
    let world = World::new(&["a", "b"]);
    let (liveness, mut alarms) = (&world.liveness, world.lifecycle.alarms().unwrap());
    world.cluster.advance(GRACE * 2);
    liveness.record_ping("a", Duration::from_secs(1));
    liveness.record_heartbeat("b");
    assert_eq!(
        (world.decide("a").requeue_after, world.decide("b").requeue_after),
        (None, Some(GRACE))
    );
    world.cluster.advance(Duration::from_secs(1));
    assert!(alarms.is_empty());
    liveness.record_missed_ping("a");
    liveness.record_missed_ping("a");
    assert_eq!((alarms.try_recv().unwrap().name.as_str(), alarms.len()), ("a", 0));
    assert_eq!(world.decide("a").requeue_after, Some(Duration::from_millis(500)));
    world.cluster.advance(Duration::from_millis(500));
    world.settle();
    assert!(!is_ready(&world.node("a")) && is_ready(&world.node("b")));
}

#[test]
fn a_node_without_our_agent_gets_the_kubernetes_grace_period() {
    for (lease_seconds, grace_seconds) in [(40, 50), (600, 600)] {
        let world = World::new(&["a"]);
        let key = ObjectKey::new(NODES, "", "a");
        world.cluster.change(&key, |node| {
            node["status"]["nodeInfo"]["containerRuntimeVersion"] = json!("containerd://2.1.0")
        });
        world.cluster.add(json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "a", "namespace": LEASE_NAMESPACE},
            "spec": {"leaseDurationSeconds": lease_seconds},
        }));
        world.renew("a");
        world.cluster.advance(Duration::from_secs(grace_seconds - 1));
        let plan = world.decide("a");
        assert!(plan.is_empty() && plan.requeue_after == Some(Duration::from_secs(1)));
        world.cluster.advance(Duration::from_secs(1));
        world.settle();
        assert!(!is_ready(&world.node("a")) && !world.pod_is_ready("a"));
    }
}

#[test]
fn pods_stay_ready_while_the_leader_reaches_no_node_and_until_the_nodes_could_reconnect() {
    let world = World::new(&["a", "b"]);
    ["a", "b"].into_iter().for_each(|node| drop(world.renew(node)));
    for seconds in [3, 3600] {
        world.cluster.advance(Duration::from_secs(seconds));
        world.settle();
        assert!(
            ["a", "b"]
                .into_iter()
                .all(|node| world.pod_is_ready(node) && !is_ready(&world.node(node)))
        );
        assert_eq!(world.taints("a"), ["node.kubernetes.io/unreachable:NoSchedule"]);
    }
    world.cluster.change(&ObjectKey::new(NODES, "", "b"), |node| {
        node["status"]["conditions"][0] = json!({"type": "Ready", "status": "True"})
    });
    for (seconds, is_ready) in [(9, true), (1, false)] {
        world.cluster.advance(Duration::from_secs(seconds));
        world.renew("b");
        world.settle();
        assert_eq!(
            (world.pod_is_ready("a"), world.taints("a").len()),
            (is_ready, if is_ready { 1 } else { 2 })
        );
    }
}

#[test]
fn silence_during_a_crash_of_the_controller_does_not_count() {
    let world = World::new(&["a"]);
    world.cluster.advance(Duration::from_secs(600));
    world.lifecycle.0.lock().resume();
    assert!(world.decide("a").is_empty());

    world.cluster.advance(GRACE);
    assert!(!world.decide("a").is_empty());
}

#[test]
fn a_crash_of_the_controller_does_not_shorten_the_time_to_reconnect_after_a_blackout() {
    let world = World::new(&["a", "b"]);
    world.cluster.advance(GRACE);
    world.settle();

    world.restart();
    for (seconds, is_ready) in [(9, true), (1, false)] {
        world.cluster.advance(Duration::from_secs(seconds));
        world.renew("b");
        world.settle();
        assert_eq!(world.pod_is_ready("a"), is_ready);
    }
}

#[test]
fn a_crash_of_the_controller_does_not_shorten_the_time_for_an_agent_to_restart() {
    let world = World::new(&["a"]);
    world.liveness.expect_restart("a", world.cluster.now() + RESTART_WITHIN);

    world.restart();
    for is_waiting in [true, false] {
        world.cluster.advance(RESTART_WITHIN / 2);
        assert_eq!(world.decide("a").is_empty(), is_waiting);
    }
}

#[test]
fn a_leader_that_was_paused_waits_for_nodes_to_reconnect() {
    let world = World::new(&["a"]);
    world.liveness.leader_is_running();
    world.cluster.advance(Duration::from_secs(600));
    for _ in 0..10 {
        assert!(world.decide("a").is_empty());
        world.liveness.leader_is_running();
        world.cluster.advance(Duration::from_secs(1));
    }
    assert!(!world.decide("a").is_empty());
}

#[test]
fn a_running_agent_gets_time_to_find_a_new_leader() {
    let world = World::new(&["a"]);
    world.liveness.connected("a");
    world.cluster.advance(Duration::from_secs(9));
    world.liveness.connected("a");
    assert!(world.decide("a").is_empty());
    world.cluster.advance(Duration::from_secs(1));
    assert!(!world.decide("a").is_empty());
}

#[test]
fn a_node_is_not_silent_while_its_first_connection_waits_for_those_of_others() {
    let world = World::new(&["new", "pinged"]);
    let liveness = &world.liveness;
    liveness.record_ping("pinged", Duration::ZERO);
    liveness.record_missed_ping("pinged");
    liveness.connection_queued("pinged");
    liveness.connection_queued("new");
    world.cluster.advance(RECONNECT_WITHIN);
    assert!(world.decide("new").is_empty() && !world.decide("pinged").is_empty());
    assert_eq!(world.decide("new").requeue_after, Some(GRACE));
    liveness.connection_queued("new");
    world.cluster.advance(GRACE);
    assert!(!world.decide("new").is_empty(), "a retry does not extend the wait");
}

#[test]
fn a_node_that_cannot_use_the_api_while_others_can_gets_no_pods_and_is_lost_late() {
    for do_others_renew in [true, false] {
        let world = World::new(&["a", "b"]);
        let liveness = &world.liveness;
        for second in 1..=50 {
            world.cluster.advance(Duration::from_secs(1));
            liveness.cannot_renew("a");
            if do_others_renew {
                liveness.record_ping("b", Duration::ZERO)
            } else {
                liveness.cannot_renew("b")
            }
            world.settle();
            // After 11 s, the other node has used the API for 10 s.
            let is_cut_off = do_others_renew && (11..50).contains(&second);
            assert_eq!(is_ready(&world.node("a")), second < 50 && !is_cut_off, "{second} s");
            if is_cut_off {
                assert_eq!(world.taints("a"), ["node.kubernetes.io/not-ready:NoSchedule"]);
                assert!(world.pod_is_ready("a"));
            }
        }
        assert_eq!(world.pod_is_ready("a"), !do_others_renew);
    }
}

#[test]
fn a_node_with_a_stale_view_gets_no_new_pods_but_keeps_its_own() {
    let world = World::new(&["a"]);
    let taints_after = |reason: &str| {
        world.cluster.change(&ObjectKey::new(NODES, "", "a"), |node| {
            node["status"]["conditions"] = json!([{"type": "Ready", "status": "False", "reason": reason}]);
        });
        world.settle();
        world.taints("a")
    };
    assert_eq!(taints_after("KubeletNotReady").len(), 2);
    assert_eq!(taints_after("StaleView"), ["node.kubernetes.io/not-ready:NoSchedule"]);
    assert!(world.pod_is_ready("a"));
}
