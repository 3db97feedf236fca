//! Tests of pod order, update limits and claim retention.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::world::{World, owner, version};

fn world(mut spec: Value) -> (World, ObjectKey) {
    spec["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}}}]);
    let world = World::new(StatefulSets);
    let key = world.put("apps/v1 StatefulSet s", owner("Always", spec));
    (world, key)
}

#[test]
fn pods_are_created_in_order_and_deleted_in_reverse_and_claims_are_kept() {
    let (world, set) = world(json!({"replicas": 2, "ordinals": {"start": 5}, "minReadySeconds": 3}));
    world.run_pods();
    assert_eq!(world.names(&PODS), "s-5");
    world.wait(3);
    world.run_pods();
    world.edit(&set, json!({"spec": {"replicas": 0}}));
    world.advance_one_pod(0);
    assert_eq!(world.names(&PODS), "s-5");
    assert_eq!(world.names(&CLAIMS), "data-s-5 data-s-6");
    assert!(
        world
            .cluster
            .list(&CLAIMS)
            .iter()
            .all(|claim| claim.owner_references.is_empty())
    );
}

#[test]
fn lost_pods_and_a_jump_of_the_clock_give_no_claim_to_the_garbage_collector() {
    for policy in [json!({}), json!({"whenScaled": "Delete"})] {
        let (world, _) = world(json!({"replicas": 2, "persistentVolumeClaimRetentionPolicy": policy}));
        world.run_pods();
        let claims = || Vec::from_iter(world.cluster.list(&CLAIMS).iter().map(|claim| claim.value()));
        let before = claims();

        world
            .cluster
            .list(&PODS)
            .iter()
            .for_each(|pod| world.remove(&pod.key()));
        world.wait(365 * 86_400);
        world.run_pods();

        assert_eq!(claims(), before);
        assert!(
            before
                .iter()
                .all(|claim| claim["metadata"]["ownerReferences"].is_null())
        );
    }
}

#[test]
fn a_percentage_of_unavailable_pods_is_rounded_down_to_at_least_one() {
    for (replicas, percent, serving) in [(3, "50%", 2), (5, "50%", 3), (3, "10%", 2)] {
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": percent}});
        let (world, set) =
            world(json!({"replicas": replicas, "podManagementPolicy": "Parallel", "updateStrategy": strategy}));
        world.run_pods();
        world.edit(&set, version("2"));
        assert_eq!(world.serving_versions().len(), serving, "{percent} of {replicas}");
    }
}

#[test]
fn a_partition_also_applies_to_a_recreated_pod() {
    let (world, set) =
        world(json!({"replicas": 3, "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 2}}}));
    world.run_pods();
    world.edit(&set, version("2"));
    world.delete(&ObjectKey::new(PODS, "default", "s-0"));
    world.run_pods();
    assert_eq!(world.serving_versions(), "112");
}

#[test]
fn on_delete_waits_and_an_earlier_template_reuses_its_revision() {
    let (world, set) = world(json!({"replicas": 2, "updateStrategy": {"type": "OnDelete"}}));
    world.run_pods();
    ["2", "3", "2"].iter().for_each(|name| world.edit(&set, version(name)));
    world.delete(&ObjectKey::new(PODS, "default", "s-0"));
    world.run_pods();
    assert_eq!(
        (world.serving_versions().as_str(), world.cluster.list(&REVISIONS).len()),
        ("21", 3)
    );
}

#[test]
fn a_claim_owned_by_a_deleted_pod_is_not_reused() {
    let (world, set) = world(
        json!({"replicas": 2, "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete", "whenDeleted": "Delete"}}),
    );
    for replicas in [1, 2] {
        world.run_pods();
        world.edit(&set, json!({"spec": {"replicas": replicas}}));
    }
    let claims = world.cluster.list(&CLAIMS);
    assert_eq!(
        [0, 1].map(|index| claims[index].controller().unwrap().name.as_str()),
        ["s", "s-1"]
    );
    assert_eq!(world.names(&PODS), "s-0");
    world.remove(&claims[1].key());
    assert_eq!(world.names(&PODS), "s-0 s-1");
}

#[test]
fn a_claim_names_its_set_as_the_controller_or_not_at_all() {
    let (world, set) = world(json!({"replicas": 1, "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}));
    let claim = world.cluster.list(&CLAIMS)[0].key();
    let controller = crate::action::controller_reference(&world.object(&set));
    let mut owner = controller.clone();
    owner["controller"] = false.into();
    let other = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "other", "uid": "1", "controller": true});
    for (written, expected) in [
        (json!([owner]), json!([controller])),
        (json!([owner, other]), json!([other])),
    ] {
        world.edit(&claim, json!({"metadata": {"ownerReferences": written}}));
        assert_eq!(world.object(&claim).value()["metadata"]["ownerReferences"], expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn an_update_keeps_its_bound_and_ends(bound in 1_usize..4, policy in "Parallel|OrderedReady", choices in prop::collection::vec(0_usize..5, 12)) {
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": bound}});
        let (world, set) = world(json!({"replicas": 5, "podManagementPolicy": policy, "updateStrategy": strategy, "revisionHistoryLimit": 0}));
        world.run_pods();
        world.edit(&set, version("2"));
        prop_assert_eq!(world.serving_versions().len(), 5 - bound);
        for choice in choices {
            world.advance_one_pod(choice);
            prop_assert!(world.serving_versions().len() >= 5 - bound);
        }
        prop_assert_eq!(world.serving_versions(), "22222");
        prop_assert_eq!(&world.status(&set)["currentRevision"], &world.names(&REVISIONS));
    }
}
