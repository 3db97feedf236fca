//! A ReadWriteOnce disk is attached to one node at a time.

use serde_json::{Value, json};
use trierarch_api::merge::json::merge;

use super::*;
use crate::framework::locked::Locked;
use crate::world::{World, template};

const DISK: &str = "kubernetes.io/csi/example.org^disk";

/// Creates a claim and its volume. All volumes refer to the same disk.
fn bound_claim(world: &World, name: &str, mode: &str) {
    let claim = world.put(
        &format!("v1 PersistentVolumeClaim {name}"),
        json!({"spec": {"volumeName": name}}),
    );
    let reference = json!({"namespace": "default", "name": name, "uid": world.object(&claim).uid.0});
    let source = json!({"driver": "example.org", "volumeHandle": "disk"});
    world.put(
        &format!("v1 PersistentVolume {name}"),
        json!({"spec": {"accessModes": [mode], "csi": source, "claimRef": reference}}),
    );
}

fn ready(status: &str) -> Value {
    json!({"status": {"conditions": [{"type": "Ready", "status": status}]}})
}

/// Creates a node and a pod on it that uses a claim, and returns the keys of pod and node.
fn add_pod_and_node(world: &World, node: &str, claim: &str) -> [ObjectKey; 2] {
    let mut pod = template("Always");
    merge(
        &mut pod["spec"],
        &json!({"nodeName": node, "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]}),
    );
    [
        world.put(&format!("v1 Pod on-{node}"), pod),
        world.put(&format!("v1 Node {node}"), ready("True")),
    ]
}

fn attached_nodes(world: &World) -> Vec<String> {
    let mut nodes: Vec<_> = world
        .cluster
        .list(&ATTACHMENTS)
        .iter()
        .map(|attachment| node_key(attachment).name)
        .collect();
    nodes.sort();
    nodes
}

/// Sets up a disk that is still mounted on n1, whose pod is gone, and a pod on n2 that waits for the disk. Returns the
/// key of n1.
fn set_up_stale_mount(world: &World, node_is_ready: &str) -> ObjectKey {
    bound_claim(world, "a", "ReadWriteOnce");
    let [[pod, node], _] = ["n1", "n2"].map(|node| add_pod_and_node(world, node, "a"));
    world.edit(&node, json!({"status": {"volumesInUse": [DISK]}}));
    world.edit(&node, ready(node_is_ready));
    world.remove(&pod);
    assert!(attached_nodes(world) == ["n1"] && world.take_events().contains("Multi-Attach error"));
    node
}

#[test]
fn a_disk_is_detached_from_a_ready_node_only_after_it_is_unmounted() {
    let world = World::new(Locked::new(Attachments::default()));
    let node = set_up_stale_mount(&world, "True");
    world.wait(3600);
    assert_eq!(attached_nodes(&world), ["n1"]);
    world.edit(&node, json!({"status": {"volumesInUse": null}}));
    assert_eq!(attached_nodes(&world), ["n2"]);
}

#[test]
fn a_disk_is_detached_from_an_unreachable_or_deleted_node_after_six_minutes() {
    for is_deleted in [false, true] {
        let world = World::new(Locked::new(Attachments::default()));
        let node = set_up_stale_mount(&world, "Unknown");
        if is_deleted {
            world.remove(&node);
        }
        world.wait(359);
        assert_eq!(attached_nodes(&world), ["n1"]);
        world.wait(1);
        assert_eq!(attached_nodes(&world), ["n2"]);
    }
}

#[test]
fn a_disk_is_detached_from_an_out_of_service_node_immediately() {
    let world = World::new(Locked::new(Attachments::default()));
    let node = set_up_stale_mount(&world, "Unknown");
    world.edit(
        &node,
        json!({"spec": {"taints": [{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]}}),
    );
    assert_eq!(attached_nodes(&world), ["n2"]);
}

#[test]
fn two_volumes_with_one_handle_are_one_disk() {
    for (modes, nodes) in [
        (["ReadWriteOnce"; 2], 1),
        (["ReadWriteOnce", "ReadWriteMany"], 1),
        (["ReadWriteMany"; 2], 2),
    ] {
        let world = World::new(Locked::new(Attachments::default()));
        bound_claim(&world, "a", modes[0]);
        bound_claim(&world, "b", modes[1]);
        add_pod_and_node(&world, "n1", "a");
        add_pod_and_node(&world, "n2", "b");
        assert_eq!(attached_nodes(&world).len(), nodes, "{modes:?}");
    }
}

#[test]
fn a_node_lists_its_attached_disks() {
    let world = World::new(Locked::new(Attachments::default()));
    bound_claim(&world, "a", "ReadWriteOnce");
    let [pod, node] = add_pod_and_node(&world, "n1", "a");
    assert_eq!(world.status(&node)["volumesAttached"], Value::Null);
    world.edit(
        &world.cluster.list(&ATTACHMENTS)[0].key(),
        json!({"status": {"attached": true}}),
    );
    assert_eq!(
        world.status(&node)["volumesAttached"],
        json!([{"name": DISK, "devicePath": ""}])
    );
    world.remove(&pod);
    assert_eq!(world.status(&node)["volumesAttached"], Value::Null);
}
