//! Tests of the indexes and shortcuts that keep a decision cheap in a large cluster.

use super::*;
use crate::queue::ALWAYS_RETRIED_MAX;
use crate::topology::PodGroup;

fn near_web() -> Value {
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "web"}}});
    let affinity = json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    pod("near", json!({"affinity": affinity}))
}

proptest! {
    /// The nodes have no Node objects, so a row is dropped with its last pod, and another row takes its index.
    #[test]
    fn the_label_index_follows_placed_relabelled_and_deleted_pods(
        steps in prop::collection::vec((0..12_usize, prop::option::of(prop::sample::select(&["web", "db"]))), 6..60),
        built_at in 0..6_usize,
    ) {
        let (mut world, mut pods) = (World::new(), vec![None; 12]);
        let group = PodGroup::term(&PodInfo::of(&world.object(&PODS, &near_web())).near[0]);
        for (step, (number, app)) in steps.into_iter().enumerate() {
            if step == built_at {
                world.add_pod(&near_web());
                world.message();
            }
            let mut value = pod(&format!("p{number}"), json!({"nodeName": format!("n{}", number % 7)}));
            value["metadata"]["labels"]["app"] = json!(app);
            let new = app.map(|_| world.object(&PODS, &value));
            world.notify(PODS, std::mem::replace(&mut pods[number], new.clone()), new);
        }
        let nodes = world.core.nodes();
        let web_pods = pods.iter().flatten().filter(|pod| pod.labels["app"] == "web");
        let expected = std::collections::BTreeSet::from_iter(web_pods.filter_map(|pod| nodes.index(&pod.pod().node)));
        prop_assert_eq!(nodes.rows_with(&group), Vec::from_iter(expected));
    }
}

#[test]
fn a_pod_that_names_its_node_goes_there_only_if_it_fits() {
    let mut world = World::new();
    world.add_node(&node("a", "8"));
    world.add_node(&node("b", "500m"));
    let terms = json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["b"]}]}]);
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});
    for name in ["first", "second"] {
        world.add_pod(&pod(name, json!({"affinity": {"nodeAffinity": required}})));
    }
    assert_eq!(world.bound_to(), "b");
    assert!(world.message().contains("1 Insufficient cpu"));
}

#[test]
fn a_node_keeps_its_images_when_another_node_is_deleted() {
    let mut world = World::new();
    let mut with_image = node("c", "4");
    with_image["status"]["images"] = json!([{"names": ["app:1"], "sizeBytes": 900 << 20}]);
    for node in [node("a", "8"), node("b", "8"), with_image] {
        world.add_node(&node);
    }
    let deleted = world.object(&NODES, &node("a", "8"));
    world.notify(NODES, Some(deleted), None);
    world.add_pod(&pod("p", json!({"containers": [{"name": "c", "image": "app:1"}]})));
    assert_eq!(world.bound_to(), "c");
}

#[test]
fn the_retry_of_an_unschedulable_pod_does_not_overtake_a_pod_that_was_waiting() {
    let mut world = World::new();
    for name in ["refused", "waiting"] {
        world.add_pod(&pod(name, json!({})));
    }
    world.message();
    world.now += Duration::from_secs(60);
    world.add_node(&node("a", "8"));
    assert!(matches!(world.next(), Some(Effect::Bind { pod, .. }) if pod.id.name == "waiting"));
}

#[test]
fn of_many_pods_that_lack_resources_only_those_are_retried_that_the_freed_room_can_help() {
    let sized = |name: &str, cpu: &str, priority: i32, node: &str| {
        let container = json!({"name": "c", "image": "i", "resources": {"requests": {"cpu": cpu}}});
        pod(
            name,
            json!({"containers": [container], "priority": priority, "nodeName": node}),
        )
    };
    let mut world = World::new();
    world.add_node(&node("a", "4"));
    let [first, second, victim] = [("first", "1", 9), ("second", "2", 9), ("victim", "1", 0)]
        .map(|(name, cpu, priority)| world.add_pod(&sized(name, cpu, priority, "a")));
    let large = (0..ALWAYS_RETRIED_MAX).map(|number| sized(&format!("large-{number}"), "4", 0, ""));
    for pod in large.chain([sized("small", "1", 0, ""), sized("urgent", "4", 5, "")]) {
        world.add_pod(&pod);
        assert!(world.message().contains("Insufficient cpu"));
    }
    let only_effect_after = |world: &mut World, leaving| {
        world.now += Duration::from_secs(20);
        world.remove_pod(leaving);
        let effect = world.next().unwrap();
        assert!(world.next().is_none());
        effect
    };
    assert!(matches!(only_effect_after(&mut world, &first), Effect::Bind { pod, .. } if pod.id.name == "small"));
    assert!(matches!(only_effect_after(&mut world, &second), Effect::Refuse { victims, .. } if victims.len() == 2));
    // The nominated pod is retried although its own request fills the node.
    assert!(matches!(only_effect_after(&mut world, &victim), Effect::Refuse { pod, .. } if pod.id.name == "urgent"));
}
