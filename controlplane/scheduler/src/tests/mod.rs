//! Tests of placement, messages, queueing and preemption, partly against a brute-force implementation of the same
//! rules.

mod budgets;
mod indexes;
mod large_clusters;
mod namespaces;
mod standby;
mod transfers;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use proptest::prelude::*;
use serde_json::{Value, json};
use trierarch_api::snapshot::Change;
use trierarch_api::{GroupResource, IndexTerm, Object, Registry, Snapshot};

use crate::core::{Config, Core, Effect};
use crate::pod::PodInfo;

const PODS: GroupResource = GroupResource::new("", "pods");
const NODES: GroupResource = GroupResource::new("", "nodes");

struct World {
    registry: Registry,
    core: Core,
    now: Timestamp,
    revision: u64,
}

impl World {
    fn new() -> Self {
        let now = Timestamp::from_second(1_800_000_000).unwrap();
        Self {
            registry: Registry::with_builtins(),
            core: Core::without_label_copies(Config::default()),
            now,
            revision: 0,
        }
    }

    fn object(&mut self, resource: &GroupResource, value: &Value) -> Arc<Object> {
        self.revision += 1;
        let kind = self.registry.by_storage(resource).unwrap();
        Arc::new(Object::from_value(kind, value, self.revision).unwrap())
    }

    fn notify(&mut self, resource: GroupResource, old: Option<Arc<Object>>, new: Option<Arc<Object>>) {
        self.core.changed(
            &Change {
                resource,
                revision: self.revision,
                old,
                new,
            },
            self.now,
        );
    }

    fn add_node(&mut self, node: &Value) {
        let node = self.object(&NODES, node);
        self.notify(NODES, None, Some(node));
    }

    fn add_pod(&mut self, pod: &Value) -> Arc<Object> {
        let pod = self.object(&PODS, pod);
        self.notify(PODS, None, Some(Arc::clone(&pod)));
        pod
    }

    fn remove_pod(&mut self, pod: &Arc<Object>) {
        self.notify(PODS, Some(Arc::clone(pod)), None);
    }

    /// Delivers the change that confirms a pod's binding.
    fn confirm(&mut self, pod: &Arc<Object>, node: &str) -> Arc<Object> {
        let mut value = Value::clone(&pod.value());
        value["spec"]["nodeName"] = json!(node);
        let bound = self.object(&PODS, &value);
        self.notify(PODS, Some(Arc::clone(pod)), Some(Arc::clone(&bound)));
        bound
    }

    fn next(&mut self) -> Option<Effect> {
        self.core.next(self.now)
    }

    fn bound_to(&mut self) -> String {
        match self.next() {
            Some(Effect::Bind { node, .. }) => node,
            other => panic!("expected a bind, got {other:?}"),
        }
    }

    fn message(&mut self) -> String {
        match self.next() {
            Some(Effect::Refuse { message, .. }) => message,
            other => panic!("expected a refusal, got {other:?}"),
        }
    }
}

fn node(name: &str, cpu: &str) -> Value {
    json!({
        "metadata": {"name": name, "uid": format!("node-{name}"), "labels": {"kubernetes.io/hostname": name}},
        "status": {"allocatable": {"cpu": cpu, "memory": "4Gi", "pods": "10"}},
    })
}

fn pod(name: &str, spec: Value) -> Value {
    let mut spec = spec;
    if spec["containers"].is_null() {
        spec["containers"] = json!([{"name": "c", "image": "i", "resources": {"requests": {"cpu": "500m"}}}]);
    }
    json!({"metadata": {"name": name, "namespace": "default", "uid": format!("pod-{name}"), "labels": {"app": "web"}}, "spec": spec})
}

#[test]
fn pods_are_spread_by_free_capacity_and_rejected_with_kubernetes_messages() {
    let mut world = World::new();
    world.add_pod(&pod("early", json!({})));
    assert_eq!(world.message(), "no nodes available to schedule pods");
    world.now = world.now.checked_add(jiff::SignedDuration::from_secs(5)).unwrap();
    world.add_node(&node("a", "1"));
    world.add_node(&node("b", "1"));
    world.bound_to();
    for name in ["p1", "p2", "p3"] {
        world.add_pod(&pod(name, json!({})));
    }
    let mut nodes = [world.bound_to(), world.bound_to(), world.bound_to()];
    nodes.sort();
    assert!(nodes == ["a", "a", "b"] || nodes == ["a", "b", "b"], "{nodes:?}");
    world.add_pod(&pod("p4", json!({})));
    assert_eq!(
        world.message(),
        "0/2 nodes are available: 2 Insufficient cpu. preemption: 0/2 nodes are available: \
         2 No preemption victims found for incoming pod."
    );
    assert_eq!(
        world.core.shortfall(),
        Some("Closest node a is short of cpu by 500m (requested 500m, free 0).")
    );
}

#[test]
fn the_shortfall_is_that_of_the_closest_node_that_the_pod_may_use() {
    let mut world = World::new();
    let mut cordoned = node("cordoned", "3900m");
    cordoned["spec"]["unschedulable"] = json!(true);
    for node in [node("a", "1"), node("b", "3"), cordoned] {
        world.add_node(&node);
    }
    world.add_pod(&pod("placed", json!({"nodeName": "b"})));
    let requests = json!({"cpu": "4", "memory": "4608Mi", "example.com/gpu": "2"});
    world.add_pod(&pod(
        "large",
        json!({"containers": [{"resources": {"requests": requests}}]}),
    ));
    assert!(!world.message().contains("Closest"));
    assert_eq!(
        world.core.shortfall().unwrap(),
        "Closest node b is short of cpu by 1500m (requested 4, free 2500m), \
         memory by 512Mi (requested 4608Mi, free 4Gi), example.com/gpu by 2 (requested 2, free 0)."
    );
    world.add_pod(&pod("selective", json!({"nodeSelector": {"disk": "ssd"}})));
    world.message();
    assert_eq!(world.core.shortfall(), None);
}

#[test]
fn each_filter_has_its_reason() {
    let taint = |effect: &str| json!([{"key": "k", "value": "v", "effect": effect}]);
    let unhelpful = "preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling.";
    let check = |edit: &dyn Fn(&mut Value), spec: Value, reason: &str| {
        let mut world = World::new();
        let mut node_json = node("a", "1");
        edit(&mut node_json);
        world.add_node(&node_json);
        world.add_pod(&pod("p", spec));
        if reason.is_empty() {
            world.bound_to();
        } else {
            assert_eq!(
                world.message(),
                format!("0/1 nodes are available: 1 {reason}. {unhelpful}")
            );
        }
    };
    let plain = |_: &mut Value| {};
    check(
        &|node| node["spec"]["unschedulable"] = json!(true),
        json!({}),
        "node(s) were unschedulable",
    );
    check(
        &|node| node["spec"]["taints"] = taint("NoSchedule"),
        json!({}),
        "node(s) had untolerated taint(s)",
    );
    check(
        &|node| node["spec"]["taints"] = taint("NoExecute"),
        json!({"tolerations": [{"key": "k", "value": "v"}]}),
        "",
    );
    check(
        &|node| node["spec"]["taints"] = taint("PreferNoSchedule"),
        json!({}),
        "",
    );
    check(
        &plain,
        json!({"nodeSelector": {"disk": "ssd"}}),
        "node(s) didn't match Pod's node affinity/selector",
    );
    check(&plain, json!({"nodeSelector": {"kubernetes.io/hostname": "a"}}), "");
    let affinity = |operator: &str, values: Value| {
        json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [
            {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": operator, "values": values}]}]}}}})
    };
    check(&plain, affinity("In", json!(["a", "b"])), "");
    check(
        &plain,
        affinity("NotIn", json!(["a"])),
        "node(s) didn't match Pod's node affinity/selector",
    );
    check(
        &plain,
        json!({"topologySpreadConstraints": [{"topologyKey": "zone", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app": "web"}}}]}),
        "node(s) didn't match pod topology spread constraints (missing required label)",
    );
    let near = json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
        {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "db"}}}]}}});
    check(&plain, near, "node(s) didn't match pod affinity rules");
}

#[test]
fn host_ports_and_anti_affinity_keep_pods_apart() {
    for spec in [
        json!({"containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": 8080}]}]}),
        json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
            {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "web"}}}]}}}),
        json!({"topologySpreadConstraints": [{"topologyKey": "kubernetes.io/hostname", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app": "web"}}}]}),
    ] {
        let mut world = World::new();
        world.add_node(&node("a", "4"));
        world.add_node(&node("b", "4"));
        world.add_pod(&pod("p1", spec.clone()));
        world.add_pod(&pod("p2", spec.clone()));
        let mut nodes = [world.bound_to(), world.bound_to()];
        nodes.sort();
        assert_eq!(nodes, ["a", "b"], "{spec}");
    }
}

#[test]
fn an_unschedulable_pod_is_retried_when_capacity_is_freed() {
    let mut world = World::new();
    world.add_node(&node("a", "500m"));
    let first = world.add_pod(&pod("p1", json!({})));
    assert_eq!(world.bound_to(), "a");
    let first = world.confirm(&first, "a");
    world.add_pod(&pod("p2", json!({})));
    world.message();
    assert!(world.next().is_none(), "nothing has changed");
    world.now = world.now.checked_add(jiff::SignedDuration::from_secs(2)).unwrap();
    world.remove_pod(&first);
    assert_eq!(world.bound_to(), "a");
}

#[test]
fn higher_priority_pods_are_scheduled_first_and_gated_pods_wait() {
    let mut world = World::new();
    world.add_node(&node("a", "4"));
    world.add_pod(&pod("low", json!({"priority": 1})));
    world.add_pod(&pod("high", json!({"priority": 10})));
    let gated = world.add_pod(&pod(
        "gated",
        json!({"priority": 100, "schedulingGates": [{"name": "g"}]}),
    ));
    assert!(matches!(world.next(), Some(Effect::Gate { .. })));
    let mut order = Vec::new();
    while let Some(Effect::Bind { pod, .. }) = world.next() {
        order.push(pod.id.name.clone());
    }
    assert_eq!(order, ["high", "low"]);
    let mut value = Value::clone(&gated.value());
    value["spec"]["schedulingGates"] = json!([]);
    let ungated = world.object(&PODS, &value);
    world.notify(PODS, Some(gated), Some(ungated));
    assert_eq!(world.bound_to(), "a");
}

#[test]
fn a_pod_is_bound_as_soon_as_its_victims_have_left_and_its_status_names_the_node() {
    for order in [["v1", "v2", "status"], ["v1", "status", "v2"], ["status", "v2", "v1"]] {
        let mut world = World::new();
        world.add_node(&node("a", "1"));
        let victims = ["v1", "v2"].map(|name| world.add_pod(&pod(name, json!({"nodeName": "a"}))));
        let mut wanted = pod(
            "important",
            json!({"priority": 100, "containers": [{"resources": {"requests": {"cpu": "1"}}}]}),
        );
        let waiting = world.add_pod(&wanted);
        world.message();
        wanted["status"] = json!({"nominatedNodeName": "a"});
        let nominated = world.object(&PODS, &wanted);
        for step in order {
            assert!(world.next().is_none(), "before {step} of {order:?}");
            match victims.iter().find(|victim| victim.name == step) {
                Some(victim) => world.remove_pod(victim),
                None => world.notify(PODS, Some(Arc::clone(&waiting)), Some(Arc::clone(&nominated))),
            }
        }
        assert_eq!(world.bound_to(), "a", "{order:?}");
    }
}

#[test]
fn a_placed_pod_counts_by_its_newest_labels_and_only_its_newest_object_is_kept() {
    for mut world in [
        World::new(),
        World {
            core: Core::new(Config::default()),
            ..World::new()
        },
    ] {
        world.add_node(&node("a", "4"));
        let mut value = pod("there", json!({"nodeName": "a"}));
        let mut placed_pod = world.add_pod(&value);
        let term = json!({"labelSelector": {"matchLabels": {"app": "web"}}, "topologyKey": "kubernetes.io/hostname"});
        world.add_pod(&pod(
            "shy",
            json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}),
        ));
        assert!(world.message().contains("anti-affinity"));
        for (member, new_value) in [
            ("status", json!({"phase": "Running"})),
            ("metadata", json!({"namespace": "default", "uid": "pod-there"})),
        ] {
            value[member] = new_value;
            let changed = world.object(&PODS, &value);
            world.notify(PODS, Some(Arc::clone(&placed_pod)), Some(Arc::clone(&changed)));
            assert_eq!(
                Arc::strong_count(&std::mem::replace(&mut placed_pod, changed)),
                1,
                "{member}"
            );
        }
        world.add_node(&node("too-small", "0"));
        world.now = world.now.checked_add(jiff::SignedDuration::from_secs(2)).unwrap();
        assert_eq!(world.bound_to(), "a");
        world.remove_pod(&placed_pod);
        assert_eq!(Arc::strong_count(&placed_pod), 1);
    }
}

#[test]
fn callers_see_the_labels_of_placed_pods() {
    let mut world = World {
        core: Core::new(Config::default()),
        ..World::new()
    };
    let placed = world.add_pod(&pod("there", json!({"nodeName": "a"})));
    assert_eq!(world.core.nodes().rows()[0].pods[0].labels, placed.labels);
}

#[test]
fn preemption_selects_the_lowest_priority_victims_and_reserves_capacity() {
    let mut world = World::new();
    world.add_node(&node("a", "1"));
    let mut victims = Vec::new();
    for (name, priority) in [("v1", 1), ("v2", 2)] {
        let pod = world.add_pod(&pod(name, json!({"priority": priority})));
        world.bound_to();
        victims.push(world.confirm(&pod, "a"));
    }
    world.add_pod(&pod("important", json!({"priority": 100})));
    let Some(Effect::Refuse {
        nominate,
        victims: chosen,
        message,
        ..
    }) = world.next()
    else {
        panic!("expected a refusal")
    };
    assert_eq!(nominate.as_deref(), Some("a"));
    assert_eq!(
        chosen.iter().map(|victim| victim.id.name.as_str()).collect::<Vec<_>>(),
        ["v1"]
    );
    assert!(
        message.starts_with("0/1 nodes are available: 1 Insufficient cpu."),
        "{message}"
    );
    world.now = world.now.checked_add(jiff::SignedDuration::from_secs(2)).unwrap();
    world.remove_pod(&victims[0]);
    // A pod of lower priority must not take the reserved capacity.
    world.add_pod(&pod("thief", json!({"priority": 5})));
    let Some(Effect::Bind { pod: bound, .. }) = world.next() else {
        panic!("expected a bind")
    };
    assert_eq!(bound.id.name, "important");
    world.message();
    // A pod with `preemptionPolicy: Never` must not preempt any pod.
    world.add_pod(&pod("meek", json!({"priority": 200, "preemptionPolicy": "Never"})));
    assert!(
        world
            .message()
            .ends_with("preemption: not eligible due to preemptionPolicy=Never.")
    );
}

#[test]
fn a_failed_bind_releases_its_capacity_and_is_retried() {
    let mut world = World::new();
    world.add_node(&node("a", "500m"));
    world.add_pod(&pod("p", json!({})));
    let Some(Effect::Bind { pod, .. }) = world.next() else {
        panic!("expected a bind")
    };
    assert_eq!(world.core.nodes().rows()[0].requested.cpu_millis, 500);
    world.core.bound(&pod, false, world.now);
    assert_eq!(world.core.nodes().rows()[0].requested.cpu_millis, 0);
    let due = world.core.next_due().unwrap();
    assert!(due <= world.now.checked_add(Duration::from_secs(1)).unwrap());
    world.now = due;
    assert_eq!(world.bound_to(), "a");
}

#[test]
fn pods_of_other_schedulers_are_not_scheduled_but_use_capacity() {
    let mut world = World::new();
    world.add_node(&node("a", "500m"));
    world.add_pod(&pod("theirs", json!({"schedulerName": "other"})));
    assert!(world.next().is_none());
    world.add_pod(&pod("placed", json!({"nodeName": "a", "schedulerName": "other"})));
    world.add_pod(&pod("ours", json!({})));
    world.message();
}

#[derive(Clone, Debug)]
struct PodParams {
    cpu: i64,
    memory: i64,
    port: Option<i64>,
    zone: Option<u8>,
    anti_affinity: bool,
    tolerates: bool,
}

fn pod_params() -> impl Strategy<Value = Vec<PodParams>> {
    let fields = (
        1..1500_i64,
        1..2048_i64,
        proptest::option::of(1..3_i64),
        proptest::option::of(0..3_u8),
        any::<bool>(),
        any::<bool>(),
    );
    let params = fields.prop_map(|(cpu, memory, port, zone, apart, tolerates)| PodParams {
        cpu,
        memory,
        port,
        zone,
        anti_affinity: apart,
        tolerates,
    });
    proptest::collection::vec(params, 1..40)
}

/// Returns whether a node can run a pod, computed naively from the JSON of both and of all placed pods.
fn brute_force(wanted: &Value, node: &Value, placed: &[(Value, String)]) -> bool {
    let name = node["metadata"]["name"].as_str().unwrap();
    let node_pods: Vec<&Value> = placed.iter().filter(|(_, on)| on == name).map(|(pod, _)| pod).collect();
    let cpu = |pod: &Value| {
        pod["spec"]["containers"][0]["resources"]["requests"]["cpu"]
            .as_str()
            .unwrap()
            .trim_end_matches('m')
            .parse::<i64>()
            .unwrap()
    };
    let memory = |pod: &Value| {
        pod["spec"]["containers"][0]["resources"]["requests"]["memory"]
            .as_str()
            .unwrap()
            .trim_end_matches("Mi")
            .parse::<i64>()
            .unwrap()
    };
    let port = |pod: &Value| pod["spec"]["containers"][0]["ports"][0]["hostPort"].as_i64();
    let has_anti_affinity = |pod: &Value| pod["spec"]["affinity"].is_object();
    let fits = node_pods.len() < 10
        && node_pods.iter().map(|pod| cpu(pod)).sum::<i64>() + cpu(wanted) <= 4000
        && node_pods.iter().map(|pod| memory(pod)).sum::<i64>() + memory(wanted) <= 4096;
    let ports = port(wanted).is_none() || node_pods.iter().all(|pod| port(pod) != port(wanted));
    let zone = &wanted["spec"]["nodeSelector"]["zone"];
    let selected = zone.is_null() || node["metadata"]["labels"]["zone"] == *zone;
    let tainted = node["spec"]["taints"].is_array() && !wanted["spec"]["tolerations"].is_array();
    // Pods with anti-affinity must not share a node with each other.
    let anti_affinity_ok = !has_anti_affinity(wanted) || !node_pods.iter().any(|pod| has_anti_affinity(pod));
    fits && ports && selected && !tainted && anti_affinity_ok
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn nothing_is_overcommitted_and_the_filters_agree_with_brute_force(all_params in pod_params(), nodes in 1..6_usize) {
        let mut world = World::new();
        let mut rows = Vec::new();
        for index in 0..nodes {
            let mut row = node(&format!("n{index}"), "4");
            row["metadata"]["labels"]["zone"] = json!(format!("z{}", index % 3));
            if index == 1 {
                row["spec"]["taints"] = json!([{"key": "k", "effect": "NoSchedule"}]);
            }
            world.add_node(&row);
            rows.push(row);
        }
        let mut placed: Vec<(Value, String)> = Vec::new();
        for (index, params) in all_params.iter().enumerate() {
            let mut container = json!({"name": "c", "image": "i",
                "resources": {"requests": {"cpu": format!("{}m", params.cpu), "memory": format!("{}Mi", params.memory)}}});
            if let Some(port) = params.port {
                container["ports"] = json!([{"containerPort": 80, "hostPort": port}]);
            }
            let mut wanted = pod(&format!("p{index}"), json!({"containers": [container]}));
            if let Some(zone) = params.zone {
                wanted["spec"]["nodeSelector"]["zone"] = json!(format!("z{zone}"));
            }
            if params.tolerates {
                wanted["spec"]["tolerations"] = json!([{"operator": "Exists"}]);
            }
            if params.anti_affinity {
                wanted["metadata"]["labels"]["apart"] = json!("yes");
                wanted["spec"]["affinity"] = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
                    {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"apart": "yes"}}}]}});
            }
            let allowed: Vec<&str> = rows
                .iter()
                .filter(|row| brute_force(&wanted, row, &placed))
                .map(|row| row["metadata"]["name"].as_str().unwrap())
                .collect();
            world.add_pod(&wanted);
            match world.next() {
                Some(Effect::Bind { node, .. }) => {
                    prop_assert!(allowed.contains(&node.as_str()), "{node} is not among {allowed:?}");
                    placed.push((wanted, node));
                }
                Some(Effect::Refuse { .. }) => prop_assert!(allowed.is_empty(), "refused, though {allowed:?} would do"),
                other => prop_assert!(false, "{other:?}"),
            }
        }
        for row in world.core.nodes().rows() {
            prop_assert!(row.requested.cpu_millis <= row.allocatable.cpu_millis);
            prop_assert!(row.requested.memory_bytes <= row.allocatable.memory_bytes);
        }
    }

    /// The incremental counts agree with the placed pods as pods are added and removed: a new pod always goes to a zone
    /// with the fewest pods.
    #[test]
    fn spreading_and_separation_hold_while_pods_come_and_go(steps in proptest::collection::vec((any::<bool>(), 0..20_usize, any::<bool>()), 1..60)) {
        let mut world = World::new();
        for index in 0..6 {
            let mut row = node(&format!("n{index}"), "64");
            row["status"]["allocatable"]["pods"] = json!("100");
            row["metadata"]["labels"]["zone"] = json!(format!("z{}", index % 3));
            world.add_node(&row);
        }
        let zone = |node: &str| node.trim_start_matches('n').parse::<usize>().unwrap() % 3;
        let mut placed: Vec<(Arc<Object>, String, bool)> = Vec::new();
        for (serial, (add, index, lonely)) in steps.into_iter().enumerate() {
            if !add && !placed.is_empty() {
                let (gone, _, _) = placed.remove(index % placed.len());
                world.remove_pod(&gone);
                continue;
            }
            let app = if lonely { "lonely" } else { "web" };
            let mut wanted = pod(&format!("p{serial}"), if lonely {
                json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
                    {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "lonely"}}}]}}})
            } else {
                json!({"topologySpreadConstraints": [{"topologyKey": "zone", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule",
                    "labelSelector": {"matchLabels": {"app": "web"}}}]})
            });
            wanted["metadata"]["labels"]["app"] = json!(app);
            let object = world.add_pod(&wanted);
            let anti_affinity_pods = placed.iter().filter(|(_, _, lonely)| *lonely).count();
            match world.next() {
                Some(Effect::Bind { node, .. }) => {
                    if lonely {
                        prop_assert!(!placed.iter().any(|(_, on, lonely)| *lonely && *on == node));
                    } else {
                        let mut pods_per_zone = [0; 3];
                        placed.iter().filter(|(_, _, lonely)| !lonely).for_each(|(_, on, _)| pods_per_zone[zone(on)] += 1);
                        prop_assert_eq!(pods_per_zone[zone(&node)], pods_per_zone.into_iter().min().unwrap());
                    }
                    let bound = world.confirm(&object, &node);
                    placed.push((bound, node, lonely));
                }
                Some(Effect::Refuse { .. }) => {
                    prop_assert!(lonely && anti_affinity_pods == 6, "the pod was rejected although a node was feasible");
                    world.remove_pod(&object);
                }
                other => prop_assert!(false, "{other:?}"),
            }
        }
    }

    #[test]
    fn the_same_seed_gives_the_same_placements(count in 1..30_usize) {
        let run = || {
            let mut world = World::new();
            for index in 0..5 {
                world.add_node(&node(&format!("n{index}"), "8"));
            }
            (0..count).map(|index| { world.add_pod(&pod(&format!("p{index}"), json!({}))); world.bound_to() }).collect::<Vec<_>>()
        };
        prop_assert_eq!(run(), run());
    }
}

#[test]
fn removing_a_pod_releases_its_resources() {
    let mut world = World::new();
    world.add_node(&node("a", "4"));
    let wanted = pod(
        "p",
        json!({"containers": [{"name": "c", "ports": [{"hostPort": 80}], "resources": {"requests": {"cpu": "1", "memory": "1Gi"}}}]}),
    );
    let before = format!("{:?}", world.core.nodes().rows());
    let info = PodInfo::of(&world.object(&PODS, &wanted));
    assert_eq!(info.ports.len(), 1);
    let first = world.add_pod(&wanted);
    world.bound_to();
    let bound = world.confirm(&first, "a");
    world.remove_pod(&bound);
    assert_eq!(format!("{:?}", world.core.nodes().rows()), before);
    assert_eq!(world.core.waiting(), 0);
}

#[test]
fn a_claim_selects_the_node_of_its_volume_and_admits_only_one_pod() {
    use trierarch_api::volumes::{CLAIMS, CLASSES, NO_PROVISIONER, VOLUMES};
    let mut world = World::new();
    let put = |world: &mut World, resource: GroupResource, value: &Value| {
        let object = world.object(&resource, value);
        world.notify(resource, None, Some(object));
    };
    let pod_with_claim = |name: &str| json!({"metadata": {"namespace": "a", "name": name, "uid": name}, "spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "c"}}]}});
    for name in ["n1", "n2", "n3"] {
        world.add_node(
            &json!({"metadata": {"name": name, "uid": name, "labels": {"disk": name}}, "status": {"allocatable": {"pods": "9"}}}),
        );
    }
    world.add_pod(&pod_with_claim("first"));
    assert!(
        matches!(world.next(), Some(Effect::Refuse { message, .. }) if message.contains(r#"persistentvolumeclaim "c" not found"#))
    );

    let mut spec = json!({"storageClassName": "s", "accessModes": ["ReadWriteOncePod"]});
    let mut claim = json!({"metadata": {"namespace": "a", "name": "c", "uid": "c"}, "spec": spec});
    spec["nodeAffinity"]["required"]["nodeSelectorTerms"] =
        json!([{"matchExpressions": [{"key": "disk", "operator": "In", "values": ["n2"]}]}]);
    put(
        &mut world,
        CLASSES,
        &json!({"metadata": {"name": "s", "uid": "s"}, "provisioner": NO_PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer"}),
    );
    put(
        &mut world,
        VOLUMES,
        &json!({"metadata": {"name": "v", "uid": "v"}, "spec": spec}),
    );
    put(&mut world, CLAIMS, &claim);
    assert!(matches!(world.next(), Some(Effect::SelectNode { node, claims }) if node == "n2" && claims.len() == 1));

    claim["spec"]["volumeName"] = "v".into();
    claim["metadata"]["annotations"]["pv.kubernetes.io/bind-completed"] = "yes".into();
    put(&mut world, CLAIMS, &claim);
    assert_eq!(world.bound_to(), "n2");
    world.add_pod(&pod_with_claim("second"));
    assert!(matches!(world.next(), Some(Effect::Refuse { message, .. }) if message.contains("ReadWriteOncePod")));
}

#[test]
fn a_node_takes_no_more_volumes_than_its_driver_can_attach() {
    use trierarch_api::volumes::{ATTACHMENTS, CLAIMS, CSI_NODES, DRIVERS, VOLUMES};
    let mut world = World::new();
    let put = |world: &mut World, resource: GroupResource, name: &str, spec: Value| {
        let namespace = if resource == CLAIMS || resource == PODS {
            "a"
        } else {
            ""
        };
        let annotations = json!({"pv.kubernetes.io/bind-completed": "yes"});
        let metadata = json!({"namespace": namespace, "name": name, "uid": name, "annotations": annotations});
        let object = world.object(&resource, &json!({"metadata": metadata, "spec": spec}));
        world.now += jiff::SignedDuration::from_secs(11);
        world.notify(resource, None, Some(Arc::clone(&object)));
        object
    };
    let using = |claim: &str| json!({"volumes": [{"persistentVolumeClaim": {"claimName": claim}}]});
    world.add_node(&node("n1", "4"));
    put(&mut world, DRIVERS, "d", json!({"preventPodSchedulingIfMissing": true}));
    for name in ["one", "two"] {
        put(&mut world, VOLUMES, name, json!({"csi": {"driver": "d"}}));
        put(&mut world, CLAIMS, name, json!({"volumeName": name}));
    }
    put(&mut world, PODS, "first", using("one"));
    assert!(world.message().contains("CSI driver installed"));
    put(
        &mut world,
        CSI_NODES,
        "n1",
        json!({"drivers": [{"name": "d", "allocatable": {"count": 2}}]}),
    );
    assert_eq!(world.bound_to(), "n1");

    let spec = json!({"attacher": "d", "nodeName": "n1", "source": {"persistentVolumeName": "left"}});
    let attachment = put(&mut world, ATTACHMENTS, "left", spec);
    put(&mut world, PODS, "second", using("two"));
    assert!(world.message().contains("1 node(s) exceed max volume count"));
    put(&mut world, PODS, "sharing", using("one"));
    assert_eq!(world.bound_to(), "n1");
    world.notify(ATTACHMENTS, Some(attachment), None);
    assert_eq!(world.bound_to(), "n1");
}

#[test]
fn nothing_is_kept_of_deleted_pods_with_anti_affinity() {
    let mut world = World::new();
    world.add_node(&node("a", "4"));
    let before = world.core.live_objects();
    for name in ["p1", "p2", "p3"] {
        let term =
            json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"release": name}}});
        let pod = world.add_pod(&pod(
            name,
            json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}),
        ));
        let node = world.bound_to();
        let pod = world.confirm(&pod, &node);
        assert_eq!(world.core.nodes().anti_affinity_terms(), 1);
        world.remove_pod(&pod);
    }
    assert_eq!(world.core.live_objects(), before);
}

#[test]
fn each_claim_of_a_pod_needs_a_local_volume_of_its_own() {
    use trierarch_api::volumes::{CLAIMS, CLASSES, NO_PROVISIONER, VOLUMES};
    let mut world = World::new();
    let put = |world: &mut World, resource: GroupResource, value: Value| {
        let object = world.object(&resource, &value);
        world.notify(resource, None, Some(object));
    };
    let class = json!({"metadata": {"name": "s", "uid": "s"}, "provisioner": NO_PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer"});
    put(&mut world, CLASSES, class);
    let mut preferences = Vec::new();
    for (node, volumes, weight) in [("n1", 1, 100), ("n2", 3, 50), ("n3", 2, 1)] {
        world.add_node(
            &json!({"metadata": {"name": node, "uid": node, "labels": {"disk": node}}, "status": {"allocatable": {"pods": "9"}}}),
        );
        let term = json!({"matchExpressions": [{"key": "disk", "operator": "In", "values": [node]}]});
        for name in (0..volumes).map(|number| format!("{node}-{number}")) {
            let spec = json!({"storageClassName": "s", "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
            put(
                &mut world,
                VOLUMES,
                json!({"metadata": {"name": name, "uid": name}, "spec": spec}),
            );
        }
        preferences.push(json!({"weight": weight, "preference": term}));
    }
    let pods = ["first", "second", "third"];
    let claims = |pod: &str| ["data", "log"].map(|claim| format!("{pod}-{claim}"));
    for name in pods.into_iter().flat_map(claims) {
        put(
            &mut world,
            CLAIMS,
            json!({"metadata": {"namespace": "a", "name": name, "uid": name}, "spec": {"storageClassName": "s"}}),
        );
    }
    // The claims do not have their selected-node annotation yet when the next pod is scheduled.
    let selected = pods.map(|pod| {
        let volumes = claims(pod).map(|claim| json!({"persistentVolumeClaim": {"claimName": claim}}));
        let affinity = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferences}});
        world
            .add_pod(&json!({"metadata": {"namespace": "a", "name": pod, "uid": pod}, "spec": {"volumes": volumes, "affinity": affinity}}));
        match world.next() {
            Some(Effect::SelectNode { node, .. }) => node,
            Some(Effect::Refuse { message, .. }) if message.contains("3 node(s) didn't find available persistent volumes") => {
                "none".to_owned()
            }
            _ => panic!("pod {pod} was neither placed nor refused for its volumes"),
        }
    });
    assert_eq!(selected, ["n2", "n3", "none"]);
}

/// A snapshot with these objects, which supports only lists.
struct Listed(Vec<Arc<Object>>);

impl Snapshot for Listed {
    fn revision(&self) -> u64 {
        0
    }

    fn get(&self, _: &GroupResource, _: &str, _: &str) -> Option<Arc<Object>> {
        None
    }

    fn list(&self, resource: &GroupResource, _: Option<&str>) -> Vec<Arc<Object>> {
        let matching = self.0.iter().filter(|object| object.kind.is(resource));
        matching.cloned().collect()
    }

    fn by_term(&self, _: &GroupResource, _: Option<&str>, _: &IndexTerm) -> Vec<Arc<Object>> {
        Vec::new()
    }
}

#[test]
fn a_pod_that_is_set_aside_after_a_panic_does_not_come_before_the_others_again() {
    let mut world = World::new();
    let pods = ["first", "second"].map(|name| world.object(&PODS, &pod(name, json!({}))));
    let view = Listed(pods.into());
    let tried = |core: &mut Core, now| match core.next(now)? {
        Effect::Refuse { pod, .. } => Some(pod.id.name.clone()),
        other => panic!("there is no node, but got {other:?}"),
    };
    let (core, now) = (&mut world.core, world.now);
    core.resync(&view, now);
    assert_eq!(tried(core, now).unwrap(), core.set_aside_last().unwrap().id.name);
    core.resync(&view, now);
    assert_eq!([tried(core, now), tried(core, now)], [Some("second".into()), None]);
    assert!(core.readmit());
    core.resync(&view, now);
    assert_eq!(tried(core, now).unwrap(), "first");
}
