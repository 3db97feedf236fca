//! Compares the indexes with scans of all pods, and counts the pods that decisions visit.

use super::*;
use crate::filters::{Prepared, Refusal, refuse};
use crate::placed_reader::PlacedReader;
use crate::pod::PodTerm;
use crate::preempt::{preempt, victims};
use crate::snapshot::{NodeRow, Nodes};
use crate::topology::PodGroup;
use crate::visits;

const NAMESPACES: GroupResource = GroupResource::new("", "namespaces");
const HOST: &str = "kubernetes.io/hostname";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const APPS: [Option<&str>; 3] = [Some("web"), Some("db"), None];

#[derive(Clone, Debug)]
enum Step {
    /// A node's number, and its zone unless it is deleted. Zone 0 stands for no label.
    Node(usize, Option<usize>),
    /// A pod's number, and its node, app, priority and anti-affinity unless it is deleted.
    Pod(usize, Option<(usize, usize, i32, Option<Value>)>),
    /// A namespace's number and its team.
    Namespace(usize, usize),
}

fn app(operator: &str, values: &[&str]) -> Value {
    json!({"matchExpressions": [{"key": "app", "operator": operator, "values": values}]})
}

fn term() -> impl Strategy<Value = Value> {
    let selectors = vec![
        json!({}),
        app("In", &["web"]),
        app("In", &["web", "db"]),
        app("NotIn", &["web"]),
        app("Exists", &[]),
        app("DoesNotExist", &[]),
    ];
    let namespaces = vec![Value::Null, json!({}), json!({"matchLabels": {"team": "0"}})];
    let select = prop::sample::select::<Value>;
    (select(vec![json!(HOST), json!("zone")]), select(selectors), select(namespaces)).prop_map(
        |(key, pods, namespaces)| json!({"topologyKey": key, "labelSelector": pods, "namespaceSelector": namespaces}),
    )
}

fn step() -> impl Strategy<Value = Step> {
    use prop::option::weighted;
    let pod = (0..5_usize, 0..3_usize, 0..3, weighted(0.2, term()));
    prop_oneof![
        4 => (0..5_usize, weighted(0.75, 0..4_usize)).prop_map(|(number, zone)| Step::Node(number, zone)),
        5 => (0..10_usize, weighted(0.75, pod)).prop_map(|(number, pod)| Step::Pod(number, pod)),
        1 => (0..2_usize, 0..2_usize).prop_map(|(number, team)| Step::Namespace(number, team)),
    ]
}

fn required(kind: &str, terms: &[Value]) -> Value {
    json!({"affinity": {kind: {REQUIRED: terms}}})
}

fn pod_in(namespace: &str, name: &str, app: Option<&str>, spec: Value) -> Value {
    let mut pod = pod(name, spec);
    pod["metadata"]["namespace"] = json!(namespace);
    pod["metadata"]["labels"] = app.map_or(json!({}), |app| json!({"app": app}));
    pod
}

impl Step {
    fn into_change(self) -> (GroupResource, usize, Option<Value>) {
        match self {
            Self::Node(number, zone) => {
                let in_zone = |zone: usize| {
                    let mut node = node(&format!("n{number}"), "2");
                    if zone > 0 {
                        node["metadata"]["labels"]["zone"] = json!(zone.to_string());
                    }
                    node
                };
                (NODES, number, zone.map(in_zone))
            }
            Self::Pod(number, pod) => {
                let pod = pod.map(|(node, app, priority, away)| {
                    let mut spec = required("podAntiAffinity", away.as_slice());
                    (spec["nodeName"], spec["priority"]) = (json!(format!("n{node}")), json!(priority));
                    pod_in(&format!("s{}", number % 2), &format!("p{number}"), APPS[app], spec)
                });
                (PODS, number, pod)
            }
            Self::Namespace(number, team) => {
                let metadata = json!({"name": format!("s{number}"), "labels": {"team": team.to_string()}});
                (NAMESPACES, number, Some(json!({"metadata": metadata})))
            }
        }
    }
}

/// Returns the pods in the domain of `row`.
fn neighbours<'a>(nodes: &'a Nodes, row: &NodeRow, term: &PodTerm) -> Vec<&'a Arc<PodInfo>> {
    let domain = row.labels.get(&term.topology_key);
    let is_in_domain = |other: &&NodeRow| domain.is_some() && other.labels.get(&term.topology_key) == domain;
    let rows = nodes.rows().iter().filter(is_in_domain);
    rows.flat_map(|row| &row.pods).collect()
}

/// Applies the rules of affinity and anti-affinity without any index.
fn refusal_by_scan(pod: &PodInfo, row: &NodeRow, nodes: &Nodes) -> Option<Refusal> {
    let selects = |term: &PodTerm, other: &PodInfo| term.selects(other, nodes.labels());
    let matches_all = |other: &PodInfo| pod.near.iter().all(|term| selects(term, other));
    let has_match = |row, term| neighbours(nodes, row, term).iter().any(|other| matches_all(other));
    let is_first = matches_all(pod)
        && !pod
            .near
            .iter()
            .any(|term| nodes.rows().iter().any(|row| has_match(row, term)));
    let is_near = pod
        .near
        .iter()
        .all(|term| row.labels.contains_key(&term.topology_key) && (is_first || has_match(row, term)));
    let avoids = |term: &PodTerm| neighbours(nodes, row, term).iter().any(|other| selects(term, other));
    let is_avoided_by = |other: &Arc<PodInfo>| {
        let is_neighbour = |term| neighbours(nodes, row, term).iter().any(|one| one.id == other.id);
        other.away.iter().any(|term| selects(term, pod) && is_neighbour(term))
    };
    if !is_near {
        Some(Refusal::Affinity)
    } else if pod.away.iter().any(avoids) {
        Some(Refusal::AntiAffinity)
    } else {
        let mut placed = nodes.rows().iter().flat_map(|row| &row.pods);
        placed.any(is_avoided_by).then_some(Refusal::ExistingAntiAffinity)
    }
}

fn check_against_scans(pod: &PodInfo, nodes: &mut Nodes) {
    nodes.prepare(pod);
    let present = Vec::from_iter(nodes.rows().iter().enumerate().filter(|(_, row)| row.present));
    for term in &pod.away {
        let counts = nodes.members(&PodGroup::term(term)).unwrap();
        let values = Vec::from_iter(present.iter().map(|(_, row)| row.labels.get(&term.topology_key)));
        let domains = std::collections::BTreeSet::from_iter(values.iter().flatten()).len();
        assert_eq!(counts.domains(), i64::try_from(domains).unwrap());
        assert_eq!(counts.is_complete(), !values.contains(&None));
        for ((index, row), value) in present.iter().zip(values) {
            let mut members = neighbours(nodes, row, term);
            members.retain(|other| term.selects(other, nodes.labels()));
            assert_eq!(counts.at(*index), value.map(|_| i64::try_from(members.len()).unwrap()));
        }
    }
    let (prepared, mut helpful) = (Prepared::of(pod, nodes), Vec::new());
    for (index, row) in present {
        let refusal = refuse(pod, row, index, &prepared);
        if !matches!(
            refusal,
            Some(Refusal::Resources | Refusal::Spread | Refusal::SpreadLabel)
        ) {
            assert_eq!(refusal, refusal_by_scan(pod, row, nodes));
        }
        helpful.extend(refusal.filter(|refusal| refusal.preemption_may_help()).map(|_| index));
    }
    helpful.retain(|index| victims(pod, *index, nodes).is_some());
    assert_eq!(preempt(pod, nodes).is_ok(), !helpful.is_empty());
}

proptest! {
    #[test]
    fn the_indexes_agree_with_scans_while_nodes_pods_and_namespaces_change(
        steps in prop::collection::vec(step(), 10..40),
        near in prop::collection::vec(term(), 0..3),
        copies_of_near in prop::sample::select(&[1, 1, 9][..]),
        away in prop::collection::vec(term(), 0..3),
        spread in prop::option::weighted(0.3, term()),
        built_at in 0..10_usize,
    ) {
        let (mut world, mut objects) = (World::new(), std::collections::HashMap::new());
        let near = Vec::from_iter(std::iter::repeat_n(near, copies_of_near).flatten());
        let spec = json!({"priority": 2, "topologySpreadConstraints": spread.as_slice(),
            "affinity": {"podAffinity": {REQUIRED: near}, "podAntiAffinity": {REQUIRED: away}}});
        let probe = PodInfo::of(&world.object(&PODS, &pod_in("s0", "probe", Some("web"), spec)));
        for (count, step) in steps.into_iter().enumerate() {
            let (resource, number, value) = step.into_change();
            let new = value.map(|value| world.object(&resource, &value));
            let old = objects.insert((resource.clone(), number), new.clone()).flatten();
            world.notify(resource, old, new);
            if count >= built_at {
                check_against_scans(&probe, world.core.nodes_mut());
            }
        }
    }
}

const NODE_COUNT: usize = 50;
const PODS_PER_NODE: usize = 8;

/// Returns a cluster whose nodes are full of pods in `default`. One more pod on `n0` is in the namespace `rare`.
fn full_cluster() -> World {
    let mut world = World::new();
    let rare = json!({"metadata": {"name": "rare", "labels": {"team": "rare"}}});
    let rare = world.object(&NAMESPACES, &rare);
    world.notify(NAMESPACES, None, Some(rare));
    for number in 0..NODE_COUNT {
        let mut node = node(&format!("n{number}"), "4");
        node["metadata"]["labels"]["zone"] = json!("z");
        world.add_node(&node);
    }
    for number in 0..NODE_COUNT * PODS_PER_NODE {
        let node = format!("n{}", number % NODE_COUNT);
        world.add_pod(&pod(&format!("p{number}"), json!({"nodeName": node})));
    }
    let spec = json!({"nodeName": "n0", "priority": 9, "containers": [{"name": "c"}]});
    let mut rare = pod_in("rare", "rare", Some("db"), spec);
    rare["metadata"]["labels"]["tier"] = json!("data");
    world.add_pod(&rare);
    // The first pod with a constraint builds the label index.
    let term = json!({"topologyKey": HOST, "labelSelector": app("In", &["none"])});
    let first = world.add_pod(&pod("first", required("podAffinity", &[term])));
    world.message();
    world.remove_pod(&first);
    visits::take();
    world
}

fn requesting(cpu: &str, mut spec: Value) -> Value {
    spec["containers"] = json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
    spec
}

#[test]
fn an_unschedulable_pod_visits_no_pods_that_it_cannot_preempt() {
    let mut world = full_cluster();
    let mut on_a_port = requesting("5", json!({"priority": 1}));
    on_a_port["containers"][0]["ports"] = json!([{"hostPort": 80}]);
    for (name, spec) in [
        ("equal", json!({})),
        ("large", requesting("5", json!({"priority": 1}))),
        ("port", on_a_port),
    ] {
        world.add_pod(&pod(name, spec));
        assert!(
            world
                .message()
                .ends_with("50 No preemption victims found for incoming pod.")
        );
        assert_eq!(visits::take(), 0, "{name}");
    }
    let term = json!({"topologyKey": "zone", "labelSelector": app("In", &["db"]), "namespaces": ["rare"]});
    let mut spec = requesting("0", required("podAntiAffinity", &[term]));
    spec["priority"] = json!(1);
    world.add_pod(&pod("away", spec));
    assert!(
        world
            .message()
            .ends_with("50 No preemption victims found for incoming pod.")
    );
    assert_eq!(
        visits::take(),
        2 * (PODS_PER_NODE + 1),
        "only n0, to count and to preempt"
    );
}

#[test]
fn required_affinity_visits_the_nodes_with_candidates_once() {
    let has_tier = json!({"matchExpressions": [{"key": "tier", "operator": "Exists"}]});
    for (namespaces, pods) in [
        (json!({"matchLabels": {"team": "rare"}}), app("NotIn", &["web"])),
        (json!({}), app("In", &["db", "cache"])),
        (json!({}), has_tier),
    ] {
        let mut world = full_cluster();
        let term = json!({"topologyKey": "zone", "labelSelector": pods, "namespaceSelector": namespaces});
        let spec = requesting("0", required("podAffinity", &[term]));
        for (name, expected) in [("a", PODS_PER_NODE + 1), ("b", 0)] {
            world.add_pod(&pod(name, spec.clone()));
            world.bound_to();
            assert_eq!(visits::take(), expected, "{spec}");
        }
    }
}

#[test]
fn a_change_of_a_node_visits_only_its_own_pods() {
    let mut world = full_cluster();
    let term = json!({"topologyKey": HOST, "labelSelector": app("In", &["web"])});
    let mut spec = requesting("0", required("podAntiAffinity", std::slice::from_ref(&term)));
    spec["topologySpreadConstraints"] = json!([term]);
    world.add_pod(&pod("before", spec.clone()));
    world.message();
    visits::take();
    world.add_node(&node("new", "4"));
    world.add_node(&node("n1", "4"));
    let deleted = world.object(&NODES, &node("n2", "4"));
    world.notify(NODES, Some(deleted), None);
    world.add_pod(&pod("after", spec));
    assert_eq!(world.bound_to(), "new");
    assert_eq!(
        visits::take(),
        4 * PODS_PER_NODE,
        "n1 and n2, before and after the change"
    );
}

fn replica(name: &str, mut spec: Value) -> Value {
    let token = format!("kube-api-access-{name}");
    spec = requesting(spec["cpu"].take().as_str().unwrap_or("100m"), spec);
    spec["containers"][0]["volumeMounts"] = json!([{"mountPath": "/token", "name": token}]);
    spec["nodeName"] = json!(format!("node-{name}"));
    if spec["volumes"].is_null() {
        spec["volumes"] = json!([{"name": token, "projected": {}}]);
    }
    pod(name, spec)
}

#[test]
fn a_new_leader_parses_one_pod_of_each_set_of_replicas() {
    let mut world = World::new();
    let mut objects = vec![world.object(&NODES, &node("a", "4"))];
    for number in 0..90 {
        let spec = json!({"cpu": (number / 30).to_string()});
        objects.push(world.object(&PODS, &replica(&format!("p{number}"), spec)));
    }
    objects.push(world.object(&PODS, &pod("pending", json!({}))));
    visits::take();
    world.core.resync(&Listed(objects), world.now);
    assert_eq!((world.bound_to().as_str(), visits::take()), ("a", 3));
}

#[test]
fn a_placed_pod_reads_the_same_after_any_other_pod() {
    let term = json!({"topologyKey": HOST, "labelSelector": {}, "matchLabelKeys": ["app"]});
    let specs = [
        json!({}),
        json!({"cpu": "2"}),
        json!({"priority": 3, "preemptionPolicy": "Never", "schedulerName": "other", "nodeSelector": {"a": "b"}}),
        json!({"initContainers": [{"restartPolicy": "Always", "ports": [{"hostPort": 80}]}], "overhead": {"cpu": "1"}}),
        json!({"volumes": [{"name": "data", "ephemeral": {}}]}),
        required("podAffinity", std::slice::from_ref(&term)),
        required("podAntiAffinity", &[term]),
    ];
    let (mut world, mut pods) = (World::new(), Vec::new());
    for spec in specs {
        for metadata in [
            json!({}),
            json!({"namespace": "other"}),
            json!({"labels": {"app": "db"}}),
            json!({"deletionTimestamp": "2030-01-02T00:00:00Z", "creationTimestamp": "2030-01-01T00:00:00Z",
                "ownerReferences": [{"uid": "owner", "controller": true}]}),
        ] {
            let mut pod = replica(&format!("p{}", pods.len()), spec.clone());
            let fields = pod["metadata"].as_object_mut().unwrap();
            fields.extend(metadata.as_object().unwrap().clone());
            pods.push(world.object(&PODS, &pod));
        }
    }
    for (first, second) in pods.iter().flat_map(|first| pods.iter().map(move |pod| (first, pod))) {
        let mut reader = PlacedReader::default();
        reader.read(first, true);
        let (read, expected) = (reader.read(second, true), PodInfo::of(second).into_placed());
        assert_eq!(format!("{read:?}"), format!("{expected:?}"));
    }
}
