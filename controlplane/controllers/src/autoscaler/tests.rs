//! Tests of the replica counts that result from metrics.

use parking_lot::Mutex;

use super::*;
use crate::world::{World, owner, template};

/// A Deployment with four ready pods that request 100m of CPU each.
struct Fixture {
    world: World,
    target: ObjectKey,
    items: Arc<Mutex<Value>>,
}

impl Fixture {
    fn new(mut spec: Value) -> Self {
        let items = Arc::new(Mutex::new(Value::Null));
        let (shared_items, mut pod) = (Arc::clone(&items), template("Always"));
        // Each call of `replicas_after` provides one response.
        let readings: Readings = Box::new(move |_, _| {
            Some(shared_items.lock().take())
                .filter(Value::is_array)
                .map(|items| Ok(Arc::new(json!({"items": items}))))
        });
        let world = World::new(Autoscalers::new(Arc::new(Registry::with_builtins()), readings));
        let target = world.put("apps/v1 Deployment d", owner("Always", json!({"replicas": 4})));
        pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "100m"}});
        (0..4).for_each(|number| drop(world.put(&format!("v1 Pod p{number}"), pod.clone())));
        world.run_pods();
        spec["scaleTargetRef"] = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
        spec["maxReplicas"] = 12.into();
        world.put("autoscaling/v2 HorizontalPodAutoscaler h", json!({"spec": spec}));
        Self { world, target, items }
    }

    fn replicas_after(&self, seconds: u64, used: &[&str]) -> Value {
        let item = |(number, used)| json!({"metadata": {"name": format!("p{number}")}, "value": used});
        *self.items.lock() = used.iter().enumerate().map(item).collect();
        self.world.wait(seconds);
        self.world.object(&self.target).value()["spec"]["replicas"].clone()
    }
}

#[test]
fn each_metric_type_yields_the_replica_count_that_meets_its_target() {
    let (half, average) = (
        json!({"type": "Utilization", "averageUtilization": 50}),
        json!({"type": "AverageValue", "averageValue": "10"}),
    );
    let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": half}});
    let object = json!({"metric": {"name": "m"}, "describedObject": {"kind": "Service", "name": "s"}, "target": {"type": "Value", "value": "10"}});
    for (metric, used, replicas) in [
        (cpu.clone(), &["75m"; 4][..], 6),
        (cpu.clone(), &["55m"; 4], 4),
        (cpu.clone(), &["10m"; 4], 1),
        // Pods without metrics dampen a change in either direction.
        (cpu.clone(), &["90m"; 2], 4),
        (cpu.clone(), &["10m"; 3], 3),
        (cpu, &[], 4),
        (
            json!({"type": "ContainerResource", "containerResource": {"name": "cpu", "container": "c", "target": half}}),
            &["75m"; 4],
            6,
        ),
        (
            json!({"type": "Pods", "pods": {"metric": {"name": "m"}, "target": average}}),
            &["15"; 4],
            6,
        ),
        (
            json!({"type": "External", "external": {"metric": {"name": "m"}, "target": average}}),
            &["30", "31"],
            7,
        ),
        (json!({"type": "Object", "object": object}), &["5"], 2),
    ] {
        let fixture =
            Fixture::new(json!({"metrics": [metric], "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}}}));
        assert_eq!(fixture.replicas_after(5, used), replicas, "{metric} {used:?}");
    }
}

#[test]
fn scales_up_in_steps_down_after_the_window_and_back_up_from_zero() {
    let queue = json!({"type": "External", "external": {"metric": {"name": "m"}, "target": {"type": "AverageValue", "averageValue": "1"}}});
    let fixture = Fixture::new(json!({"metrics": [queue], "minReplicas": 0}));
    let steps = [
        (5, "99"),
        (5, "99"),
        (15, "99"),
        (290, "0"),
        (10, "0"),
        (5, "0"),
        (60, "2"),
        (5, "2"),
    ];
    assert_eq!(
        steps.map(|(seconds, length)| fixture.replicas_after(seconds, &[length])),
        [8, 8, 12, 12, 12, 0, 2, 2]
    );
    fixture.world.edit(&fixture.target, json!({"spec": {"replicas": 0}}));
    assert_eq!(fixture.replicas_after(60, &["99"]), 0);
}

fn half_of_the_cpu() -> Value {
    let target = json!({"type": "Utilization", "averageUtilization": 50});
    json!({"metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": target}}]})
}

#[test]
fn pods_that_became_unready_under_load_cause_a_scale_up() {
    let fixture = Fixture::new(half_of_the_cpu());
    let (world, started) = (&fixture.world, seconds(fixture.world.cluster.now()));
    world.wait(480);
    let unready = json!({"type": "Ready", "status": "False", "lastTransitionTime": seconds(world.cluster.now())});
    for pod in world.cluster.list(&crate::resources::PODS) {
        world.edit(
            &pod.key(),
            json!({"status": {"startTime": started, "conditions": [unready]}}),
        );
    }
    assert_eq!(fixture.replicas_after(5, &["300m"; 4]), 8);
}

#[test]
fn two_autoscalers_of_the_same_pods_do_nothing_until_one_is_deleted() {
    let fixture = Fixture::new(half_of_the_cpu());
    let world = &fixture.world;
    let spec = world.cluster.list(&AUTOSCALERS)[0].value()["spec"].clone();
    let second = world.put("autoscaling/v2 HorizontalPodAutoscaler second", json!({"spec": spec}));
    assert_eq!(fixture.replicas_after(5, &["75m"; 4]), 4);
    assert_eq!(world.take_events().matches("AmbiguousSelector").count(), 2);
    world.remove(&second);
    assert_eq!(fixture.replicas_after(5, &["75m"; 4]), 6);
}

#[test]
fn custom_metrics_are_read_in_the_newest_registered_version() {
    let cluster = crate::fake::FakeCluster::new();
    for version in ["v1beta1", "v1beta2"] {
        let metadata = json!({"name": format!("{version}.custom.metrics.k8s.io")});
        cluster.add(json!({"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": metadata}));
        assert_eq!(metric::custom_metrics_version(&cluster.view()), version);
    }
}

#[test]
fn a_target_with_an_empty_selector_overlaps_with_no_other() {
    let fixture = Fixture::new(half_of_the_cpu());
    let world = &fixture.world;
    let mut spec = world.cluster.list(&AUTOSCALERS)[0].value()["spec"].clone();
    spec["scaleTargetRef"] = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "any"});
    world.put(
        "apps/v1 ReplicaSet any",
        json!({"spec": {"replicas": 4, "selector": {}}}),
    );
    world.put("autoscaling/v2 HorizontalPodAutoscaler second", json!({"spec": spec}));
    assert!(!world.take_events().contains("AmbiguousSelector"));
}
