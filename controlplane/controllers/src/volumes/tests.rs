//! Tests of the whole life cycle of claims and volumes.

use serde_json::{Value, json};
use trierarch_api::kept::{APPROVED, NAMESPACE_UID, TIME_ANNOTATION, UNTIL, WAS_RETAINED, name_for};
use trierarch_api::merge::json::merge;
use trierarch_api::volumes::{BUILT_IN, CLAIM_PROTECTION, DATA_REMOVED, DIRECTORY_STATE, remover};

use super::*;
use crate::resources::NAMESPACES;
use crate::world::{World, template};

fn claim(world: &World, name: &str, spec_patch: Value) -> ObjectKey {
    let mut spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}});
    merge(&mut spec, &spec_patch);
    world.put(
        &format!("v1 PersistentVolumeClaim {name}"),
        json!({"metadata": {"finalizers": [CLAIM_PROTECTION]}, "spec": spec}),
    )
}

fn volume(world: &World, name: &str, size: &str) -> ObjectKey {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": size}, "csi": {"driver": "example.org", "volumeHandle": name}});
    world.put(&format!("v1 PersistentVolume {name}"), json!({"spec": spec}))
}

/// Creates a pod that uses the claim `a`, and its node.
fn add_pod_and_node(world: &World, node: &str) -> [ObjectKey; 2] {
    let mut pod = template("Always");
    merge(
        &mut pod["spec"],
        &json!({"nodeName": node, "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "a"}}]}),
    );
    [
        world.put(&format!("v1 Pod on-{node}"), pod),
        world.put(
            &format!("v1 Node {node}"),
            json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}),
        ),
    ]
}

#[test]
fn the_smallest_matching_volume_is_bound_and_never_rebound() {
    let world = World::new(Volumes);
    let volumes = [("large", "9Gi"), ("right", "3Gi"), ("small", "1Gi")].map(|(name, size)| volume(&world, name, size));
    let bound = |claim: &ObjectKey| at(&world.object(claim).value(), "/spec/volumeName").to_owned();
    let claims = ["a", "b", "c"].map(|name| claim(&world, name, json!({})));
    assert_eq!(claims.each_ref().map(bound), ["right", "large", ""]);
    world.delete(&claims[0]);
    assert_eq!(bound(&claim(&world, "a", json!({}))), "");
    assert_eq!(
        volumes.each_ref().map(|volume| world.status(volume)["phase"].clone()),
        ["Bound", "Released", "Available"]
    );
    world.remove(&volumes[0]);
    assert_eq!(world.status(&claims[1])["phase"], "Lost");
}

/// Creates a node, a built-in class, and the claim `a` with the Restore `r` as its source. Returns the namespace's UID.
fn restored_claim(world: &World) -> (ObjectKey, String) {
    world.cluster.define(trierarch_api::backups::installation().remove(2));
    let namespace = world.put("v1 Namespace default", json!({}));
    world.put("v1 Node n1", json!({}));
    world.put(
        "storage.k8s.io/v1 StorageClass c",
        json!({"provisioner": BUILT_IN, "reclaimPolicy": "Delete"}),
    );
    let source = json!({"apiGroup": trierarch_api::backups::GROUP, "kind": "Restore", "name": "r"});
    let key = claim(
        world,
        "a",
        json!({"storageClassName": "c", "dataSource": source, "dataSourceRef": source}),
    );
    (key, world.object(&namespace).uid.0.clone())
}

fn grant_restore(world: &World, namespace_uid: &str, claim: &str) -> ObjectKey {
    let claims = json!([{"claim": claim, "snapshot": "s1", "node": "n1"}]);
    world.put(
        "backup.trierarch.io/v1 Restore r",
        json!({"spec": {"namespaceUid": namespace_uid, "claims": claims}}),
    )
}

#[test]
fn a_restored_claim_gets_no_volume_unless_its_restore_lists_it() {
    let world = World::new(Volumes);
    let (key, uid) = restored_claim(&world);
    let free = volume(&world, "free", "9Gi");
    world.edit(&free, json!({"spec": {"storageClassName": "c"}}));
    world.edit(
        &key,
        json!({"metadata": {"annotations": {(trierarch_api::volumes::SELECTED_NODE): "n1"}}}),
    );
    for (namespace_uid, listed) in [("other", "a"), (uid.as_str(), "b")] {
        let restore = grant_restore(&world, namespace_uid, listed);
        assert_eq!(at(&world.object(&key).value(), "/spec/volumeName"), "");
        assert_eq!(world.cluster.list(&VOLUMES).len(), 1);
        world.remove(&restore);
    }
    assert!(world.take_events().contains("ProvisioningFailed"));
}

#[test]
fn a_restored_volume_has_its_transfer_and_is_kept_only_when_complete() {
    for is_complete in [false, true] {
        let world = World::new(Volumes);
        let (key, uid) = restored_claim(&world);
        world.remove(&grant_restore(&world, &uid, "a"));
        let volume = world.cluster.list(&VOLUMES).remove(0);
        let fill = trierarch_api::transfer::Transfer::of(&volume.value()).unwrap();
        assert_eq!(
            (fill.node.as_str(), fill.source.unwrap().snapshot.as_str()),
            ("n1", "s1")
        );
        assert_eq!(volume.value()["metadata"]["annotations"][DIRECTORY_STATE], "Restoring");
        assert_eq!(trierarch_api::volumes::creator(&volume.value()), None);
        if is_complete {
            let annotations = json!({DIRECTORY_STATE: "Created", (trierarch_api::transfer::ANNOTATION): null});
            world.edit(&volume.key(), json!({"metadata": {"annotations": annotations}}));
        }
        let mut spec = world.object(&key).value()["spec"].clone();
        world.delete(&key);
        if is_complete {
            spec["volumeName"] = name_for(&volume.name).into();
            assert_eq!(world.status(&claim(&world, "a", spec))["phase"], "Bound");
        } else {
            assert_eq!(remover(&world.object(&volume.key()).value()), Some("n1"));
            assert_eq!(world.cluster.list(&VOLUMES).len(), 1);
        }
    }
}

#[test]
fn a_new_volume_has_the_mount_options_of_its_class_and_no_directory_yet() {
    let world = World::new(Volumes);
    world.put(
        "storage.k8s.io/v1 StorageClass c",
        json!({"provisioner": BUILT_IN, "reclaimPolicy": "Delete", "mountOptions": ["noexec"]}),
    );
    claim(&world, "a", json!({"storageClassName": "c"}));
    add_pod_and_node(&world, "n1");
    let volume = world.cluster.list(&VOLUMES)[0].value();
    assert_eq!(volume["spec"]["mountOptions"], json!(["noexec"]));
    assert_eq!(volume["metadata"]["annotations"][DIRECTORY_STATE], "Pending");
}

#[test]
fn a_directory_is_provisioned_for_the_first_pod_and_reclaimed_by_policy() {
    for (policy, node) in [("Delete", Some("n1")), ("Retain", None)] {
        let world = World::new(Volumes);
        world.put(
            "storage.k8s.io/v1 StorageClass c",
            json!({"provisioner": BUILT_IN, "reclaimPolicy": policy}),
        );
        let claim_key = claim(&world, "a", json!({"storageClassName": "c"}));
        assert_eq!(world.names(&VOLUMES), "");
        let [pod, _] = add_pod_and_node(&world, "n1");
        let volume = world.cluster.list(&VOLUMES)[0].key();
        world.delete(&claim_key);
        assert_eq!(world.status(&volume)["phase"], "Bound");
        world.remove(&pod);
        assert_eq!(remover(&world.object(&volume).value()), node);
        world.edit(&volume, json!({"status": {"reason": node.map(|_| DATA_REMOVED)}}));
        assert_eq!(world.names(&VOLUMES).is_empty(), node.is_some());
    }
}

/// Creates a `hostPath` volume with the policy `Recycle` in a cluster with these nodes, and releases it.
fn released_for_recycling(world: &World, nodes: &[&str]) -> ObjectKey {
    for node in nodes {
        world.put(&format!("v1 Node {node}"), json!({}));
    }
    let volume = volume(world, "v", "2Gi");
    let spec = json!({"csi": null, "hostPath": {"path": "/data"}, "persistentVolumeReclaimPolicy": "Recycle"});
    world.edit(&volume, json!({"spec": spec}));
    world.delete(&claim(world, "a", json!({})));
    volume
}

#[test]
fn a_recycled_volume_is_bound_again_only_after_it_has_been_emptied() {
    let world = World::new(Volumes);
    released_for_recycling(&world, &["n1"]);
    let (next, recycler) = (claim(&world, "b", json!({})), world.cluster.list(&PODS)[0].key());
    assert_eq!(world.object(&recycler).pod().node, "n1");
    assert_ne!(world.status(&next)["phase"], "Bound");
    world.edit(
        &recycler,
        json!({"metadata": {"finalizers": ["a/b"]}, "status": {"phase": "Succeeded"}}),
    );
    assert_ne!(world.status(&next)["phase"], "Bound");
    world.remove(&recycler);
    assert_eq!(world.status(&next)["phase"], "Bound");
}

#[test]
fn nothing_is_recycled_on_a_guessed_node_or_because_of_an_upgrade() {
    let world = World::new(Volumes);
    let volume = released_for_recycling(&world, &["n1", "n2"]);
    assert_eq!(world.status(&volume)["phase"], "Failed");
    // This is how an earlier release has left such a volume.
    world.edit(&volume, json!({"status": {"phase": "Released", "reason": null}}));
    world.remove(&ObjectKey::new(NODES, "", "n2"));
    assert_eq!(world.names(&PODS), "");
    for phase in ["Failed", "Pending"] {
        world.edit(&volume, json!({"status": {"phase": phase}}));
        assert_eq!(world.status(&volume)["phase"], "Released");
        assert_eq!(world.names(&PODS), "", "{phase}");
    }
}

#[test]
fn a_bound_claim_shows_whether_a_pod_uses_it() {
    let world = World::new(Volumes);
    volume(&world, "v", "2Gi");
    let claim = claim(&world, "a", json!({}));
    let unused = || world.status(&claim)["conditions"][0]["status"].clone();
    assert_eq!(unused(), "True");
    let [pod, _] = add_pod_and_node(&world, "n1");
    assert_eq!(unused(), "False");
    world.edit(&pod, json!({"status": {"phase": "Succeeded"}}));
    assert_eq!(unused(), "True");
}

#[test]
fn an_attributes_class_stays_while_a_claim_names_it() {
    let world = World::new(Volumes);
    let metadata = json!({"finalizers": [trierarch_api::volumes::ATTRIBUTES_CLASS_PROTECTION]});
    let class = world.put(
        "storage.k8s.io/v1 VolumeAttributesClass fast",
        json!({"metadata": metadata, "driverName": "example.org", "parameters": {"iops": "9"}}),
    );
    let claim = claim(&world, "a", json!({"volumeAttributesClassName": "fast"}));
    world.delete(&class);
    assert_eq!(world.names(&ATTRIBUTES_CLASSES), "fast");
    world.delete(&claim);
    assert_eq!(world.names(&ATTRIBUTES_CLASSES), "");
}

/// Uses and deletes the claim `a` of a built-in class with these further fields. Returns the keys of its former volume
/// and of the kept volume, which may not exist.
fn use_and_delete(world: &World, mut class: Value) -> [ObjectKey; 2] {
    merge(&mut class, &json!({"provisioner": BUILT_IN, "reclaimPolicy": "Delete"}));
    world.put("storage.k8s.io/v1 StorageClass c", class);
    if world.cluster.get(&NAMESPACES, "", "default").is_none() {
        world.put("v1 Namespace default", json!({}));
    }
    let claim = claim(world, "a", json!({"storageClassName": "c"}));
    let [pod, _] = add_pod_and_node(world, "n1");
    let volume = world.cluster.list(&VOLUMES)[0].key();
    world.edit(
        &volume,
        json!({"metadata": {"annotations": {DIRECTORY_STATE: "Created"}}}),
    );
    world.remove(&pod);
    world.delete(&claim);
    let kept = ObjectKey::new(VOLUMES, "", name_for(&volume.name).as_str());
    [volume, kept]
}

fn restore(world: &World, name: &str, volume: &ObjectKey) -> ObjectKey {
    claim(world, name, json!({"storageClassName": "c", "volumeName": volume.name}))
}

#[test]
fn a_directory_is_kept_for_the_time_of_its_class() {
    let parameter = json!({"parameters": {"keepDeletedFor": "1h"}});
    let mut overridden = parameter.clone();
    overridden["metadata"] = json!({"annotations": {TIME_ANNOTATION: "2h"}});
    for (class, hours) in [(json!({}), 24), (parameter, 1), (overridden, 2)] {
        let world = World::new(Volumes);
        let [_, kept] = use_and_delete(&world, class);
        assert_eq!(world.names(&VOLUMES), kept.name);
        world.wait(hours * 3600 - 2);
        assert_eq!(remover(&world.object(&kept).value()), None);
        world.wait(2);
        assert_eq!(remover(&world.object(&kept).value()), Some("n1"));
        world.edit(&kept, json!({"status": {"reason": DATA_REMOVED}}));
        assert_eq!(world.names(&VOLUMES), "");
    }
    let world = World::new(Volumes);
    let [volume, _] = use_and_delete(&world, json!({"parameters": {"keepDeletedFor": "0"}}));
    assert_eq!(world.names(&VOLUMES), volume.name);
    assert_eq!(remover(&world.object(&volume).value()), Some("n1"));
}

#[test]
fn only_a_claim_of_the_former_name_that_names_a_kept_volume_gets_it() {
    let world = World::new(Volumes);
    let [_, kept] = use_and_delete(&world, json!({}));
    for other in [
        claim(&world, "a", json!({"storageClassName": "c"})),
        restore(&world, "b", &kept),
    ] {
        assert_ne!(world.status(&other)["phase"], "Bound");
        world.delete(&other);
    }
    let restored = restore(&world, "a", &kept);
    world.wait(2 * 86_400);
    assert_eq!(world.status(&restored)["phase"], "Bound");
    assert_eq!(remover(&world.object(&kept).value()), None);
    world.delete(&restored);
    assert_eq!(world.names(&VOLUMES), name_for(&kept.name));
}

#[test]
fn a_later_namespace_gets_a_kept_volume_only_with_approval() {
    let world = World::new(Volumes);
    let [_, kept] = use_and_delete(&world, json!({}));
    world.edit(&kept, json!({"metadata": {"annotations": {NAMESPACE_UID: "earlier"}}}));
    let claim = restore(&world, "a", &kept);
    world.edit(&claim, json!({"metadata": {"annotations": {APPROVED: "true"}}}));
    assert_ne!(world.status(&claim)["phase"], "Bound");
    assert!(world.take_events().contains("an earlier namespace"));
    world.edit(&kept, json!({"metadata": {"annotations": {APPROVED: "true"}}}));
    assert_eq!(world.status(&claim)["phase"], "Bound");
}

#[test]
fn a_kept_volume_is_not_restored_once_its_removal_has_begun() {
    for patch in [
        json!({"status": {"reason": "RemovingData"}}),
        json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}}),
    ] {
        let world = World::new(Volumes);
        let [_, kept] = use_and_delete(&world, json!({}));
        world.edit(&kept, patch);
        let claim = restore(&world, "a", &kept);
        assert_ne!(world.status(&claim)["phase"], "Bound");
        assert!(world.take_events().contains("RestoreFailed"));
        assert_eq!(remover(&world.object(&kept).value()), Some("n1"));
    }
}

#[test]
fn a_kept_volume_that_an_administrator_makes_available_stays_retained() {
    let world = World::new(Volumes);
    let [_, kept] = use_and_delete(&world, json!({}));
    world.edit(&kept, json!({"spec": {"claimRef": null}}));
    restore(&world, "b", &kept);
    let volume = world.object(&kept).value();
    assert_eq!(volume["status"]["phase"], "Bound");
    assert_eq!(volume["spec"]["persistentVolumeReclaimPolicy"], "Retain");
}

/// Creates the claim `a` with a directory that a pod has used. Returns the claim and its volume.
fn used_directory(world: &World) -> [ObjectKey; 2] {
    world.put(
        "storage.k8s.io/v1 StorageClass c",
        json!({"provisioner": BUILT_IN, "reclaimPolicy": "Delete"}),
    );
    let claim_key = claim(world, "a", json!({"storageClassName": "c"}));
    let [pod, _] = add_pod_and_node(world, "n1");
    world.remove(&pod);
    let volume = world.cluster.list(&VOLUMES)[0].key();
    world.edit(
        &volume,
        json!({"metadata": {"annotations": {DIRECTORY_STATE: "Created"}}}),
    );
    [claim_key, volume]
}

#[test]
fn the_former_directory_of_a_bound_claim_is_released_and_expires() {
    let world = World::new(Volumes);
    let [claim_key, volume] = used_directory(&world);
    let mut former = trierarch_api::kept::successor(&world.object(&volume).value(), world.cluster.now());
    former["metadata"]["name"] = "former".into();
    former["metadata"]["annotations"][super::claim::BOUND_BY_CONTROLLER] = "yes".into();
    former["spec"]["csi"]["volumeHandle"] = "former".into();
    let former = world.put("v1 PersistentVolume former", former);
    assert_eq!(remover(&world.object(&former).value()), Some("n1"));
    assert_eq!(world.status(&volume)["phase"], "Bound");
    assert_eq!(world.object(&claim_key).value()["spec"]["volumeName"], volume.name);
}

#[test]
fn a_volume_is_released_only_after_its_transfer_has_been_undone() {
    use trierarch_api::transfer::ANNOTATION;
    let world = World::new(Volumes);
    let [claim_key, volume] = used_directory(&world);
    let enter = |phase: &str| {
        let transfer = json!({"id": "t", "phase": phase}).to_string();
        world.edit(&volume, json!({"metadata": {"annotations": {ANNOTATION: transfer}}}));
    };
    enter("Aborting");
    world.delete(&claim_key);
    assert_eq!(world.names(&VOLUMES), volume.name);
    enter("OfALaterRelease");
    assert_eq!(world.names(&VOLUMES), volume.name);
    assert!(world.take_events().contains("TransferUnreadable"));
    enter("Failed");
    let kept = world
        .object(&ObjectKey::new(VOLUMES, "", &name_for(&volume.name)))
        .value();
    assert!(!has(&kept["metadata"]["annotations"], ANNOTATION));
}

const HOUR: u64 = 3600;

fn set_node_ready(world: &World, status: &str) {
    let time = crate::events::seconds(world.cluster.now());
    let conditions = json!([{"type": "Ready", "status": status, "lastTransitionTime": time}]);
    world.edit(
        &ObjectKey::new(NODES, "", "n1"),
        json!({"status": {"conditions": conditions}}),
    );
}

/// Lets the hours pass one by one. Returns after how many the data is removed, if that happens within 100.
fn hours_until_removal(world: &World, kept: &ObjectKey) -> Option<u64> {
    (0..100).find(|_| {
        let is_removed = remover(&world.object(kept).value()).is_some();
        world.wait(HOUR);
        is_removed
    })
}

#[test]
fn the_time_of_a_kept_volume_counts_from_the_return_of_its_node() {
    for hours_away in [1, 23, 24, 72] {
        let world = World::new(Volumes);
        let [_, kept] = use_and_delete(&world, json!({}));

        set_node_ready(&world, "Unknown");
        (0..hours_away).for_each(|_| world.wait(HOUR));
        set_node_ready(&world, "True");

        assert_eq!(hours_until_removal(&world, &kept), Some(24), "{hours_away}");
        assert!(world.take_events().contains("ExpiryPostponed"));
    }
}

#[test]
fn kept_data_expires_on_a_node_that_keeps_restarting() {
    let world = World::new(Volumes);
    let [_, kept] = use_and_delete(&world, json!({}));

    for _ in 0..48 {
        world.wait(HOUR);
        set_node_ready(&world, "True");
    }
    assert_eq!(hours_until_removal(&world, &kept), Some(0));
}

/// The controller sees the same after a restore of an old backup of the store.
#[test]
fn a_jump_of_the_clock_starts_the_time_of_a_kept_volume_again() {
    let world = World::new(Volumes);
    let [_, kept] = use_and_delete(&world, json!({}));

    world.wait(1000 * HOUR);
    world.wait(1000 * HOUR);
    assert_eq!(hours_until_removal(&world, &kept), Some(24));
}

#[test]
fn data_with_an_unreadable_time_does_not_expire() {
    let world = World::new(Volumes);
    let [_, kept] = use_and_delete(
        &world,
        json!({"metadata": {"annotations": {TIME_ANNOTATION: "a month"}}}),
    );
    assert_eq!(hours_until_removal(&world, &kept), None);

    for until in ["", "tomorrow"] {
        world.edit(&kept, json!({"metadata": {"annotations": {UNTIL: until}}}));
        assert_eq!(hours_until_removal(&world, &kept), None);
    }
}

#[test]
fn a_restored_directory_of_a_retained_volume_is_retained_again() {
    let world = World::new(Volumes);
    let [_, kept] = use_and_delete(&world, json!({}));
    world.edit(&kept, json!({"metadata": {"annotations": {WAS_RETAINED: "true"}}}));

    world.delete(&restore(&world, "a", &kept));
    assert_eq!(hours_until_removal(&world, &kept), None);
}

#[test]
fn an_ephemeral_volume_does_not_take_over_an_existing_claim_of_its_name() {
    let world = World::new(Volumes);
    let existing = claim(&world, "p-v", json!({}));

    let mut pod = template("Always");
    let source = json!({"volumeClaimTemplate": {"spec": world.object(&existing).value()["spec"]}});
    pod["spec"]["volumes"] = json!([{"name": "v", "ephemeral": source}]);
    world.put("v1 Pod p", pod);

    assert!(world.object(&existing).owner_references.is_empty());
}

#[test]
fn the_directory_of_a_bound_claim_survives_a_missing_node_and_class_and_any_time() {
    let world = World::new(Volumes);
    let [_, volume] = used_directory(&world);

    world.remove(&ObjectKey::new(NODES, "", "n1"));
    world.remove(&ObjectKey::new(CLASSES, "", "c"));
    world.wait(10_000 * HOUR);
    assert_eq!(world.status(&volume)["phase"], "Bound");
}

#[test]
fn nothing_is_recycled_without_a_node_or_a_path() {
    let world = World::new(Volumes);
    let volume = released_for_recycling(&world, &[]);
    assert_eq!(world.names(&PODS), "");

    world
        .cluster
        .add(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}));
    for (path, is_recycled) in [("", false), ("/", false), ("//.", false), ("/data", true)] {
        world
            .cluster
            .change(&volume, |volume| volume["spec"]["hostPath"]["path"] = path.into());
        let plan = world.decide(&volume);
        assert_eq!(
            matches!(plan.actions[..], [crate::Action::Create { .. }]),
            is_recycled,
            "{path}"
        );
    }
}

#[test]
fn a_recycler_does_not_run_again_after_a_jump_of_the_clock() {
    let world = World::new(Volumes);
    released_for_recycling(&world, &["n1"]);
    let recycler = world.cluster.list(&PODS)[0].key();
    world.edit(
        &recycler,
        json!({"metadata": {"finalizers": ["a/b"]}, "status": {"phase": "Succeeded"}}),
    );
    world.remove(&recycler);
    let next = claim(&world, "b", json!({}));

    world.wait(10_000 * HOUR);
    assert_eq!(world.names(&PODS), "");

    world.delete(&next);
    assert_eq!(world.names(&PODS), recycler.name);
}

/// The runner discards the plan after a failed read. This comes before every reclaim policy.
#[test]
fn an_unreadable_claim_is_a_failed_read_for_its_volume() {
    let world = World::new(Volumes);
    let [claim, volume] = used_directory(&world);
    assert!(!world.cluster.view().has_failed_read());

    world.cluster.make_unreadable(&claim);
    let _discarded = world.decide(&volume);
    assert!(world.cluster.view().has_failed_read());
}

#[test]
fn nothing_is_recycled_while_a_node_or_a_pod_is_unreadable() {
    for (resource, namespace, recyclers) in [(NODES, "", 0), (PODS, "default", 0), (PODS, "other", 1)] {
        let world = World::new(Volumes);
        world
            .cluster
            .make_unreadable(&ObjectKey::new(resource, namespace, "damaged"));

        released_for_recycling(&world, &["n1"]);
        assert_eq!(world.cluster.list(&PODS).len(), recyclers, "{namespace}");
    }
}

/// A backup may have been taken during the recycling, and a later claim may have used the volume since then.
#[test]
fn a_restored_store_continues_to_recycle_until_the_policy_is_changed() {
    let before = World::new(Volumes);
    let volume = released_for_recycling(&before, &["n1"]);
    let world = World::with_cluster(before.cluster, Volumes);
    world.wait(HOUR);
    let recycler = world.cluster.list(&PODS)[0].key();
    assert!(world.object(&recycler).deletion_timestamp.is_none());

    world.edit(&volume, json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}));
    assert!(
        world
            .cluster
            .list(&PODS)
            .iter()
            .all(|pod| pod.deletion_timestamp.is_some())
    );
}
