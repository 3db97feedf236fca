//! Runs the real controllers and the nodes' [`Usage`] in a seeded order, with requests that race the scale-down.

use std::collections::BTreeSet;

use serde_json::json;
use trierarch_api::json::items;
use trierarch_api::scale_to_zero::{REPORT, Report, Slices, Usage, WRITES_REPLICAS};

use super::*;
use crate::deployment::DeploymentController;
use crate::endpoint_slice::EndpointSliceController;
use crate::replica_set::{Flavour, ReplicaController};
use crate::resources::PODS;
use crate::world::{World, owner, version};

/// The number of different values for [`Simulation::step`].
const STEPS: usize = 11;

#[derive(Default)]
struct Node {
    usage: Usage,
    report: Report,
    /// The pod that gets new requests.
    route: Option<String>,
    is_holding: bool,
    /// The pod that serves a request.
    in_flight: Option<String>,
}

struct Simulation {
    controllers: [World; 3],
    deployment: ObjectKey,
    nodes: [Node; 2],
    now: Duration,
}

impl Simulation {
    fn new() -> Self {
        let world = World::new(DeploymentController);
        for name in 0..2 {
            world.put(&format!("v1 Node n{name}"), json!({"status": ready("True")}));
            world.put(
                &format!("coordination.k8s.io/v1 Lease n{name}"),
                json!({"metadata": {"namespace": LEASE_NAMESPACE}}),
            );
        }
        world.put(
            "v1 Service a",
            json!({"spec": {"selector": {"app": "a"}, "ports": [{"port": 80}]}}),
        );
        let deployment = world.put("apps/v1 Deployment a", owner("Always", json!({})));
        world.edit(&deployment, json!({"metadata": {"annotations": {AFTER: "1s"}}}));
        let sets = World::with_cluster(Arc::clone(&world.cluster), ReplicaController::new(Flavour::ReplicaSet));
        let slices = World::with_cluster(Arc::clone(&world.cluster), EndpointSliceController);
        Self {
            controllers: [world, sets, slices],
            deployment,
            nodes: Default::default(),
            now: Duration::ZERO,
        }
    }

    fn step(&mut self, step: usize) {
        let (cluster, node, now) = (&self.controllers[0].cluster, &mut self.nodes[step % 2], self.now);
        match step {
            0 => cluster.apply(self.controllers[0].decide(&self.deployment)).unwrap(),
            1 | 2 => self.controllers[step].settle(),
            3 => {
                for pod in cluster.list(&PODS).iter().filter(|pod| !pod.pod().is_ready) {
                    cluster.set_status(
                        &pod.key(),
                        json!({"podIP": "10.0.0.1", "conditions": ready("True")["conditions"]}),
                    );
                }
            }
            4 => {
                self.now += Duration::from_millis(400);
                cluster.advance(Duration::from_millis(400));
            }
            5 | 6 => {
                let Some(slice) = cluster.list(&ENDPOINT_SLICES).pop() else {
                    return;
                };
                let (Some(mark), value) = (slice.labels.get(AFTER), slice.value()) else {
                    return;
                };
                let mark = Mark::parse(mark).unwrap();
                let pod = items(&value, "endpoints")
                    .next()
                    .map(|one| str_field(&one["targetRef"], "uid").to_owned());
                node.usage.applied(
                    Slices {
                        mark,
                        revision: slice.resource_version,
                        has_endpoints: pod.is_some(),
                    },
                    now,
                );
                node.route = pod.filter(|_| !mark.is_closed);
            }
            7 | 8 => {
                if node.is_holding || node.in_flight.is_some() {
                    node.usage.used(Duration::ZERO, now);
                }
                node.usage.checked(now);
                node.report = Report::default();
                node.usage.report(&mut node.report, now);
            }
            _ => {
                let (key, report) = (lease(step % 2), json!(node.report).to_string());
                cluster.change(&key, |lease| lease["metadata"]["annotations"][REPORT] = report.into());
            }
        }
        for node in &mut self.nodes {
            if node.is_holding && node.route.is_some() {
                (node.is_holding, node.in_flight) = (false, node.route.clone());
            }
        }
    }

    /// Runs all steps but `skipped` in turn, and returns whether the Deployment reaches the state.
    fn reaches(&mut self, state: State, pods: usize, skipped: &[usize]) -> bool {
        (0..20).any(|_| {
            (0..STEPS)
                .filter(|step| !skipped.contains(step))
                .for_each(|step| self.step(step));
            self.reason() == state.0 && self.controllers[0].cluster.list(&PODS).len() == pods
        })
    }

    fn reason(&self) -> String {
        let value = self.controllers[0].object(&self.deployment).value();
        condition(&value, CONDITION)
            .map_or("", |one| str_field(one, "reason"))
            .to_owned()
    }
}

fn ready(status: &str) -> Value {
    json!({"conditions": [{"type": "Ready", "status": status}]})
}

fn lease(node: usize) -> ObjectKey {
    ObjectKey::new(LEASES, LEASE_NAMESPACE, &format!("n{node}"))
}

#[test]
fn no_request_is_lost_in_the_race_with_scaling_down() {
    let mut raced = BTreeSet::new();
    for seed in 0..12_u64 {
        let (mut simulation, mut state) = (Simulation::new(), seed);
        let mut below = |end: usize| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            usize::try_from(state >> 33).unwrap() % end
        };
        for _ in 0..1500 {
            simulation.step(below(STEPS));
            let (reason, pods) = (simulation.reason(), simulation.controllers[0].cluster.list(&PODS));
            for node in &mut simulation.nodes {
                let is_served = node
                    .in_flight
                    .iter()
                    .all(|uid| pods.iter().any(|pod| pod.uid.0 == *uid));
                assert!(is_served, "seed {seed}: a request has lost its pod");
                node.in_flight.take_if(|_| below(40) == 0);
                if below(if reason == ACTIVE.0 { 500 } else { 80 }) == 0 {
                    node.is_holding = true;
                    raced.insert((reason.clone(), pods.len()));
                }
            }
        }
        simulation.nodes.iter_mut().for_each(|node| node.is_holding = true);
        (0..STEPS * 10).for_each(|step| simulation.step(step % STEPS));
        assert!(
            simulation.nodes.iter().all(|node| !node.is_holding),
            "seed {seed}: a request is still held"
        );
    }
    for (state, pods) in [(DRAINING, 1), (IDLE, 1), (IDLE, 0)] {
        assert!(raced.contains(&(state.0.to_owned(), pods)), "{raced:?}");
    }
}

#[test]
fn a_silent_node_is_not_idle() {
    let mut simulation = Simulation::new();
    assert!(!simulation.reaches(DRAINING, 1, &[9]) && simulation.reason() == NODE_SILENT.0);
    assert!(simulation.reaches(DRAINING, 1, &[2]) && !simulation.reaches(IDLE, 0, &[9]));
    simulation.controllers[0].wait(15);
    assert_eq!(simulation.reason(), ACTIVE.0);
}

#[test]
fn changes_wake_a_deployment_unless_it_has_no_replicas() {
    let [deployment, service] = [DEPLOYMENTS, SERVICES].map(|resource| ObjectKey::new(resource, "default", "a"));
    let without = |annotation: &str| json!({"metadata": {"annotations": {annotation: null}}});
    for (key, patch, state, pods) in [
        (&deployment, version("2"), ACTIVE, 1),
        (&deployment, json!({"spec": {"replicas": 3}}), ACTIVE, 3),
        (&deployment, json!({"spec": {"replicas": 0}}), NO_REPLICAS, 0),
        (
            &deployment,
            json!({"spec": {"template": {"spec": {"hostNetwork": true}}}}),
            HOST_PORTS,
            1,
        ),
        (&deployment, without(AFTER), State("", ""), 1),
        (&service, json!({"spec": {"selector": {"app": "b"}}}), NO_SERVICE, 1),
        (&service, json!({"spec": {"clusterIP": "None"}}), UNSUPPORTED_SERVICE, 1),
        (&lease(0), without(REPORT), NODE_SILENT, 1),
        (
            &ObjectKey::new(NODES, "", "n0"),
            json!({"status": ready("Unknown")}),
            IDLE,
            0,
        ),
    ] {
        let mut simulation = Simulation::new();
        assert!(simulation.reaches(IDLE, 0, &[]));
        simulation.controllers[0].edit(key, patch);
        assert!(simulation.reaches(state, pods, &[5, 6, 9, 10]), "{state:?}");
    }
}

#[test]
fn a_service_or_a_report_wakes_only_the_selected_deployments() {
    let mut simulation = Simulation::new();
    assert!(simulation.reaches(IDLE, 0, &[]));
    let world = &simulation.controllers[0];
    let other = world.put(
        "v1 Service b",
        json!({"spec": {"selector": {"app": "b"}, "ports": [{"port": 80}]}}),
    );
    let (slice, old_lease) = (world.cluster.list(&ENDPOINT_SLICES).remove(0), world.object(&lease(0)));
    let report = json!({"wanted": [slice.resource_version]}).to_string();
    world.edit(&lease(0), json!({"metadata": {"annotations": {REPORT: report}}}));
    let own = ObjectKey::new(SERVICES, "default", "a");
    for (resource, old, new, woken) in [
        (SERVICES, None, world.object(&other), 0),
        (SERVICES, None, world.object(&own), 1),
        (ENDPOINT_SLICES, None, slice, 1),
        (LEASES, Some(old_lease), world.object(&lease(0)), 1),
    ] {
        let change = Change {
            resource,
            revision: new.resource_version,
            old,
            new: Some(new),
        };
        let mut keys = Vec::new();
        wake_deployments(&change, &world.cluster.view(), &mut keys);
        assert_eq!(keys.len(), woken);
    }
}

#[test]
fn a_request_waits_for_a_terminating_pod_only_with_the_recreate_strategy() {
    for (strategy, pods) in [("Recreate", 1), ("RollingUpdate", 2)] {
        let mut simulation = Simulation::new();
        let cluster = Arc::clone(&simulation.controllers[0].cluster);
        let patch = json!({"spec": {"strategy": {"type": strategy, "rollingUpdate": null}}});
        simulation.controllers[0].edit(&simulation.deployment, patch);
        assert!(simulation.reaches(ACTIVE, 1, &[]));
        // A pod on a node remains after its deletion.
        let old = cluster.list(&PODS)[0].key();
        cluster.change(&old, |pod| pod["spec"]["nodeName"] = "n0".into());
        assert!(simulation.reaches(IDLE, 1, &[]));
        (0..STEPS * 3).for_each(|step| simulation.step(step % STEPS));
        assert!(cluster.list(&PODS)[0].deletion_timestamp.is_some());

        simulation.nodes[0].is_holding = true;
        (0..STEPS * 50).for_each(|step| simulation.step(step % STEPS));
        assert_eq!(cluster.list(&PODS).len(), pods, "{strategy}");
        cluster.remove(&old);
        assert!(simulation.reaches(ACTIVE, 1, &[]), "{strategy}");
    }
}

#[test]
fn the_pods_run_while_helm_changes_their_release() {
    let mut simulation = Simulation::new();
    let annotations = json!({"meta.helm.sh/release-name": "shop", "meta.helm.sh/release-namespace": "default"});
    simulation.controllers[0].edit(
        &simulation.deployment,
        json!({"metadata": {"annotations": annotations}}),
    );
    let revision = |release: &str, status: &str| json!({"metadata": {"labels": {"owner": "helm", "name": release, "status": status}}});
    simulation.controllers[0].put("v1 Secret other", revision("other", "pending-upgrade"));
    assert!(simulation.reaches(IDLE, 0, &[]));

    let world = &simulation.controllers[0];
    let secret = world.put("v1 Secret second", revision("shop", "pending-upgrade"));
    let (new, mut keys) = (world.object(&secret), Vec::new());
    let change = Change {
        resource: SECRETS,
        revision: new.resource_version,
        old: None,
        new: Some(new),
    };
    wake_deployments(&change, &world.cluster.view(), &mut keys);
    assert_eq!(keys, std::slice::from_ref(&simulation.deployment));
    assert!(simulation.reaches(RELEASING, 1, &[]) && !simulation.reaches(IDLE, 0, &[]));
    simulation.controllers[0].edit(&secret, revision("shop", "deployed"));
    assert!(simulation.reaches(IDLE, 0, &[]));

    simulation.controllers[0].put("v1 Secret abandoned", revision("shop", "pending-rollback"));
    assert!(simulation.reaches(RELEASING, 1, &[]));
    simulation.controllers[0].wait(3600);
    assert!(simulation.reaches(IDLE, 0, &[]));
}

#[test]
fn written_replicas_are_restored_unless_the_user_has_chosen_others() {
    let without = |map: &str, key: &str| json!({"metadata": {map: {key: null}}});
    for (patch, state, pods) in [
        (None, ACTIVE, 2_u8),
        (Some(version("2")), ACTIVE, 2),
        (Some(json!({"spec": {"replicas": 3}})), ACTIVE, 3),
        (Some(without("annotations", AFTER)), State("", ""), 2),
        (Some(without("labels", "trierarch.io/idle-replicas")), NO_REPLICAS, 0),
    ] {
        let mut simulation = Simulation::new();
        let mode = json!({"metadata": {"annotations": {WRITES_REPLICAS: "true"}}, "spec": {"replicas": 2}});
        simulation.controllers[0].edit(&simulation.deployment, mode);
        assert!(simulation.reaches(IDLE, 0, &[]) && !simulation.reaches(ACTIVE, 2, &[]));
        let idle = simulation.controllers[0].object(&simulation.deployment);
        assert_eq!(idle.value()["spec"]["replicas"], 0);
        assert_eq!(idle.value()["status"]["observedGeneration"], idle.generation);

        match patch {
            Some(patch) => simulation.controllers[0].edit(&simulation.deployment, patch),
            None => simulation.nodes[0].is_holding = true,
        }
        assert!(simulation.reaches(state, pods.into(), &[]), "{state:?}");
        let awake = simulation.controllers[0].object(&simulation.deployment);
        assert_eq!(awake.value()["spec"]["replicas"], pods);
        assert!(replicas::saved(&awake).is_none());
    }
}

#[test]
fn pods_are_not_deleted_because_the_index_lacks_a_node() {
    let mut simulation = Simulation::new();
    assert!(simulation.reaches(DRAINING, 1, &[]));
    (0..3).flat_map(|_| 1..STEPS).for_each(|step| simulation.step(step));
    let cluster = &simulation.controllers[0].cluster;
    let (deployment, index) = (
        cluster.list(&DEPLOYMENTS).remove(0),
        index::Index::build(&cluster.view()),
    );
    let state = || {
        let view = cluster.view();
        let view = crate::cached_snapshot::CachedSnapshot::new(&view).with_index(&index);
        next(&deployment, false, &view, cluster.now()).unwrap().0
    };
    assert_eq!(state(), IDLE);
    cluster.add(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "new"}}));
    assert_eq!(state(), NODE_SILENT);
}
