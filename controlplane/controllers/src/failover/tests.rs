//! Tests of when the leader takes over a pod, and of what blocks a takeover.

use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::failover::CONDITION;
use trierarch_api::merge::json::merge;

use super::*;
use crate::fake::FakeCluster;
use crate::framework::locked::Locked;
use crate::resources::PODS;
use crate::world::{World, template};

const DISK: &str = "kubernetes.io/csi/example.org^disk";

struct Fixture {
    world: World,
    liveness: NodeLiveness,
    lease: ObjectKey,
    node: ObjectKey,
}

impl Fixture {
    /// Creates the node n1 with these peers, and the guarded pod `db` with a disk.
    fn new(peers: &str, volume: &Value) -> Self {
        let cluster = FakeCluster::new();
        let clock = Arc::clone(&cluster);
        let node_liveness = NodeLiveness::new(Arc::new(move || clock.now()));
        let world = World::with_cluster(cluster, Locked::new(Failover::new(node_liveness.clone())));
        let node = world.put("v1 Node n1", json!({"status": {"volumesInUse": [DISK, "another"]}}));
        world.put("v1 Node n2", json!({}));
        let mut spec =
            json!({"accessModes": ["ReadWriteOnce"], "csi": {"driver": "example.org", "volumeHandle": "disk"}});
        merge(&mut spec, volume);
        world.put("v1 PersistentVolume disk", json!({"spec": spec}));
        world.put("v1 PersistentVolumeClaim disk", json!({"spec": {"volumeName": "disk"}}));
        let lease = json!({"metadata": {"namespace": LEASE_NAMESPACE, "annotations": {PEERS: peers}}});
        let fixture = Self {
            lease: world.put("coordination.k8s.io/v1 Lease n1", lease),
            world,
            liveness: node_liveness,
            node,
        };
        fixture.pod("db", CONDITION, true);
        fixture
    }

    fn pod(&self, name: &str, condition: &str, has_disk: bool) {
        let mut pod = template("Always");
        let volumes = has_disk.then(|| json!([{"name": "v", "persistentVolumeClaim": {"claimName": "disk"}}]));
        merge(
            &mut pod,
            &json!({"spec": {"nodeName": "n1", "volumes": volumes}, "status": {"conditions": [{"type": condition, "status": "True"}]}}),
        );
        self.world.put(&format!("v1 Pod {name}"), pod);
    }

    /// Advances the clock while the `reachable` nodes respond to pings, and returns the names of the pods.
    fn wait(&self, seconds: u64, reachable: &[&str]) -> String {
        for _ in 0..seconds {
            reachable
                .iter()
                .for_each(|node| self.liveness.record_ping(node, Duration::ZERO));
            self.world.wait(1);
        }
        self.world.names(&PODS)
    }
}

#[test]
fn only_guarded_pods_are_taken_over_and_only_after_the_full_timeout() {
    let fixture = Fixture::new("n2,n3", &json!({}));
    fixture.pod("fenced-by-an-earlier-agent", trierarch_api::fencing::CONDITION, false);
    fixture.wait(20, &["n2", "n3"]);
    fixture
        .world
        .edit(&fixture.lease, json!({"spec": {"holderIdentity": "n1"}}));
    assert_eq!(fixture.wait(32, &["n2", "n3"]), "db fenced-by-an-earlier-agent");
    assert_eq!(fixture.wait(1, &["n2", "n3"]), "fenced-by-an-earlier-agent");
    assert_eq!(fixture.world.status(&fixture.node)["volumesInUse"], json!(["another"]));
}

#[test]
fn a_majority_must_have_been_reachable_without_a_gap() {
    let fixture = Fixture::new("n2,n3", &json!({}));
    fixture.wait(20, &["n2", "n3"]);
    fixture.wait(3, &["n2"]);
    assert_eq!(fixture.wait(32, &["n2", "n3"]), "db");
    assert_eq!(
        fixture
            .world
            .take_events()
            .matches("reaches only 1 of the node's 2 peers")
            .count(),
        1
    );
    assert_eq!(fixture.wait(1, &["n2", "n3"]), "");
}

#[test]
fn a_pod_that_has_to_wait_gets_an_event_with_the_reason() {
    let only_n1 =
        json!({"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}]});
    for (peers, volume, has_neighbour, reason) in [
        ("n2", json!({}), false, "needs at least three nodes"),
        ("", json!({}), false, "needs at least three nodes"),
        (
            "n2,n3",
            json!({"nodeAffinity": {"required": only_n1}}),
            false,
            "no other node can reach its volume",
        ),
        (
            "n2,n3",
            json!({}),
            true,
            "a pod without automatic failover uses its volume",
        ),
    ] {
        let fixture = Fixture::new(peers, &volume);
        fixture.pod("neighbour", "Ready", has_neighbour);
        assert_eq!(fixture.wait(40, &["n2", "n3"]), "db neighbour");
        assert!(fixture.world.take_events().contains(reason), "{reason}");
    }
}

#[test]
fn a_jump_of_the_clock_does_not_shorten_the_timeout() {
    let fixture = Fixture::new("n2,n3", &json!({}));
    fixture.wait(30, &["n2", "n3"]);

    fixture.world.wait(86_400);
    assert_eq!(fixture.wait(30, &["n2", "n3"]), "db");
    assert_eq!(fixture.wait(10, &["n2", "n3"]), "");
}

#[test]
fn the_leader_of_a_restored_store_waits_the_full_timeout_for_an_old_lease() {
    let mut fixture = Fixture::new("n2,n3", &json!({}));
    fixture.wait(30, &["n2", "n3"]);

    let controller = Locked::new(Failover::new(fixture.liveness.clone()));
    fixture.world = World::with_cluster(Arc::clone(&fixture.world.cluster), controller);
    assert_eq!(fixture.wait(30, &["n2", "n3"]), "db");
    assert_eq!(fixture.wait(10, &["n2", "n3"]), "");
}

#[test]
fn an_unreadable_lease_node_or_neighbour_starts_no_takeover() {
    for (key, expected) in [
        (ObjectKey::new(LEASES, LEASE_NAMESPACE, "n1"), "db"),
        (ObjectKey::new(NODES, "", "n1"), "db"),
        (ObjectKey::new(PODS, "default", "neighbour"), "db"),
        (ObjectKey::new(LEASES, LEASE_NAMESPACE, "unrelated"), ""),
    ] {
        let fixture = Fixture::new("n2,n3", &json!({}));
        fixture.world.cluster.make_unreadable(&key);
        assert_eq!(fixture.wait(40, &["n2", "n3"]), expected);
    }
}
