//! Runs the decisions of transfers against a fake cluster and a model of the nodes' directories.

use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::backups::{LAST_BACKUP, LastBackup};
use trierarch_api::json::{at, unset};
use trierarch_api::merge::json::merge;
use trierarch_api::transfer::{self, ANNOTATION, COMPLETED, Phase, Transfer};
use trierarch_api::volumes::{BUILT_IN, CLAIMS, DIRECTORY_STATE, SELECTED_NODE, VOLUMES, built_in_node};
use trierarch_api::{GroupResource, ObjectKey, Problems, kept};
use trierarch_controllers::fake::FakeCluster;
use trierarch_controllers::resources::{NODES, PODS};

use super::plan::{self, Reached, Step, Work};
use super::{choose_node, nodes, users, volume_key};

const NAMES: [&str; 2] = ["a", "b"];

/// Two nodes, and the claims `a` and `b` on `n1`, which have volumes of the same names and share the pod `db`.
struct World {
    cluster: Arc<FakeCluster>,
    reached: Reached,
    is_sealed: bool,
    has_incoming: bool,
    /// Whether the new directories have the last changes.
    is_complete: bool,
}

fn mounts(claims: &[&str]) -> Value {
    claims
        .iter()
        .map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}))
        .collect()
}

fn source() -> Value {
    json!({"target": "t", "backup": "monday", "claim": "a", "snapshot": "1", "backupTime": "2030-01-01T00:00:00Z"})
}

impl World {
    fn new() -> Self {
        let world = Self {
            cluster: FakeCluster::new(),
            reached: Reached::Nothing,
            is_sealed: false,
            has_incoming: false,
            is_complete: false,
        };
        world.add_node("n1", "1Gi");
        world.add_node("n2", "1Gi");
        for name in NAMES {
            world.add_claim(name);
        }
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "1", "controller": true});
        world.cluster.add(json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db", "ownerReferences": [owner]},
            "spec": {"nodeName": "n1", "volumes": mounts(&NAMES)}, "status": {"phase": "Running"},
        }));
        world
    }

    fn add_node(&self, name: &str, memory: &str) {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}], "allocatable": {"memory": memory}});
        self.cluster
            .add(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status}));
    }

    fn add_claim(&self, name: &str) {
        let claim = self.cluster.add(json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": name, "annotations": {SELECTED_NODE: "n1"}}, "spec": {"volumeName": name},
        }));
        let mut spec = json!({"claimRef": {"namespace": "default", "name": name, "uid": claim.uid.0}, "csi": {"driver": BUILT_IN}});
        spec["persistentVolumeReclaimPolicy"] = "Delete".into();
        transfer::relocate(&mut spec, "n1", name);
        self.cluster
            .add(json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}));
    }

    fn edit(&self, resource: GroupResource, name: &str, patch: &Value) {
        let namespace = if resource == PODS || resource == CLAIMS {
            "default"
        } else {
            ""
        };
        self.cluster
            .change(&ObjectKey::new(resource, namespace, name), |object| {
                merge(object, patch)
            });
    }

    fn request(&self, name: &str, mut transfer: Value) {
        transfer["id"] = "t".into();
        self.edit(
            VOLUMES,
            name,
            &json!({"metadata": {"annotations": {ANNOTATION: transfer.to_string()}}}),
        );
    }

    fn request_overwrite(&self) {
        for name in NAMES {
            self.request(name, json!({"volumes": NAMES, "source": source()}));
        }
    }

    fn volume(&self, name: &str) -> Arc<Value> {
        self.cluster.get(&VOLUMES, "", name).unwrap().value()
    }

    fn is_valid(&self, key: &ObjectKey, patch: &Value) -> bool {
        let old = self.cluster.get(&key.resource, &key.namespace, &key.name).unwrap();
        let (mut new, mut problems) = (Value::clone(&old.value()), Problems::default());
        merge(&mut new, patch);
        (old.kind.rules.validate_update)(&new, &old.value(), &mut problems);
        problems.is_empty()
    }

    fn switched(&self) -> usize {
        NAMES
            .iter()
            .filter(|name| at(&self.volume(name), "/spec/csi/volumeHandle") != **name)
            .count()
    }

    /// Performs one step, and checks that it keeps one copy authoritative. Returns whether there was a step.
    fn step(&mut self) -> bool {
        match plan::next(&self.cluster.view(), "t", &self.reached, self.cluster.now()) {
            Step::Idle => return false,
            Step::Write(mut write) => {
                unset(&mut write.patch["metadata"], "resourceVersion");
                assert!(
                    write.key.resource == CLAIMS || self.is_valid(&write.key, &write.patch),
                    "{}",
                    write.patch
                );
                self.cluster.change(&write.key, |object| merge(object, &write.patch));
            }
            Step::Keep(mut volume) => {
                assert_eq!(self.switched(), NAMES.len());
                merge(&mut volume, &json!({"apiVersion": "v1", "kind": "PersistentVolume"}));
                self.cluster.add(volume);
            }
            Step::Evict(pods) => {
                for pod in pods {
                    self.cluster.remove(&pod.key());
                }
                self.reached = Reached::Evicted;
            }
            Step::Run(Work::Fill(name), _) => self.reached = Reached::Filled(name),
            Step::Run(Work::Copy, job) => {
                assert_eq!((self.switched(), job.new.len()), (0, NAMES.len()));
                (self.has_incoming, self.is_complete, self.reached) = (true, false, Reached::Copied);
            }
            Step::Run(Work::Seal, job) => {
                assert!(NAMES.iter().all(|name| transfer::holds_pods(&self.volume(name))));
                for pod in &job.pods {
                    self.cluster.remove(&pod.key());
                }
                (self.is_sealed, self.is_complete, self.reached) = (true, self.has_incoming, Reached::Sealed);
            }
            Step::Run(Work::Abort, job) => {
                assert_eq!(self.switched(), 0);
                self.is_sealed &= job.old_node.is_empty();
                self.has_incoming &= job.new_node.is_empty();
                (self.is_complete, self.reached) = (false, Reached::Undone);
            }
        }
        assert!(self.switched() == 0 || (self.is_sealed && self.is_complete));
        true
    }

    /// Runs the transfer to its end. Returns the cause if it has failed.
    fn finish(&mut self) -> Option<String> {
        assert!((0..50).any(|_| !self.step()), "the transfer does not end");
        let failure = Transfer::of(&self.volume("a"));
        if let Some(failure) = &failure {
            assert_eq!(failure.phase, Phase::Failed);
            assert_eq!((self.switched(), self.is_sealed, self.has_incoming), (0, false, false));
            assert_eq!(Transfer::active(&self.volume("b")), None);
        } else {
            for name in NAMES {
                assert_eq!(self.volume(name)["metadata"]["annotations"][COMPLETED], "t");
                let former = self.volume(&transfer::kept_name(name, "t"));
                assert!(kept::is_intact(&former) && Transfer::of(&former).is_none());
                assert_eq!(
                    (built_in_node(&former), at(&former, "/spec/csi/volumeHandle")),
                    (Some("n1"), name)
                );
            }
        }
        failure.map(|failure| failure.message)
    }
}

#[test]
fn a_move_takes_along_the_claims_of_the_same_pod() {
    let mut world = World::new();
    world.request("b", json!({}));
    assert_eq!(world.finish(), None);
    for name in NAMES {
        assert_eq!(built_in_node(&world.volume(name)), Some("n2"));
        let claim = world.cluster.get(&CLAIMS, "default", name).unwrap().value();
        assert_eq!(claim["metadata"]["annotations"][SELECTED_NODE], "n2");
    }
    assert!(world.cluster.list(&PODS).is_empty());
}

#[test]
fn one_copy_is_authoritative_after_an_interruption_at_any_step() {
    let interruptions: [fn(&mut World); 4] = [
        |world| world.reached = Reached::Nothing,
        |world| world.reached = Reached::Failed("a node failed".to_owned()),
        |world| world.cluster.remove(&ObjectKey::new(CLAIMS, "default", "b")),
        |world| {
            let running = Transfer::active(&world.volume("b")).filter(|transfer| transfer.phase != Phase::Switched);
            if let Some(mut transfer) = running {
                transfer.phase = Phase::Aborting;
                world.request("b", json!(transfer));
            }
        },
    ];
    for (index, interrupt) in interruptions.into_iter().enumerate() {
        for is_move in [true, false] {
            let failed = (0..20).map(|steps| {
                let mut world = World::new();
                if is_move {
                    world.request("b", json!({}));
                    world.step();
                    world.step();
                } else {
                    world.request_overwrite();
                }
                for _ in 0..steps {
                    world.step();
                }
                interrupt(&mut world);
                world.finish().is_some()
            });
            let failed = Vec::from_iter(failed);
            // Only an overwrite survives a change of leader at every step.
            assert_eq!(failed.contains(&true), is_move || index > 0);
            assert!(!failed[19]);
        }
    }
}

#[test]
fn an_impossible_move_is_refused_before_anything_is_stopped() {
    let taint = json!({"spec": {"taints": [{"key": "gpu", "effect": "NoSchedule"}]}});
    let pinned = json!({"metadata": {"managedFields": [{"fieldsV1": {"f:spec": {"f:nodeName": {}}}}]}});
    let daemon = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "d", "uid": "1", "controller": true});
    for (resource, name, patch, expected) in [
        (NODES, "n1", json!({"status": {"conditions": []}}), "is not ready"),
        (NODES, "n2", json!({"spec": {"unschedulable": true}}), "n2 is cordoned"),
        (NODES, "n2", taint, "untolerated taint gpu"),
        (
            PODS,
            "db",
            json!({"spec": {"nodeSelector": {"disk": "ssd"}}}),
            "affinity of Pod db",
        ),
        (
            PODS,
            "db",
            json!({"metadata": {"ownerReferences": null}}),
            "has no controller",
        ),
        (
            PODS,
            "db",
            json!({"metadata": {"ownerReferences": [daemon]}}),
            "DaemonSets",
        ),
        (PODS, "db", pinned, "remove nodeName"),
        (
            VOLUMES,
            "a",
            json!({"spec": {"csi": {"driver": "example.org"}}}),
            "built-in",
        ),
        (
            VOLUMES,
            "b",
            json!({"spec": {"csi": {"driver": "example.org"}}}),
            "cannot use the claim b",
        ),
    ] {
        let mut world = World::new();
        world.edit(resource, name, &patch);
        world.request("a", json!({}));
        let why = world.finish().unwrap();
        assert!(why.contains(expected), "{why}");
        assert_eq!(world.cluster.list(&PODS).len(), 1);
    }
}

#[test]
fn a_budget_stops_a_move_unless_it_is_forced() {
    let mut world = World::new();
    let budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "all"}, "spec": {"selector": {}}});
    world.cluster.add(budget);
    world.request("a", json!({}));
    assert!(world.finish().unwrap().contains("budget all"));
    world.request("a", json!({"force": true}));
    assert_eq!(world.finish(), None);
}

#[test]
fn an_overwrite_leaves_an_unreachable_node_only_if_it_is_out_of_service() {
    let mut world = World::new();
    world.edit(NODES, "n1", &json!({"status": {"conditions": []}}));
    world.request_overwrite();
    assert!(world.finish().unwrap().contains(nodes::OUT_OF_SERVICE));
    world.edit(
        NODES,
        "n1",
        &json!({"spec": {"taints": [{"key": nodes::OUT_OF_SERVICE, "effect": "NoExecute"}]}}),
    );
    world.request_overwrite();
    assert_eq!(world.finish(), None);
    assert_eq!(built_in_node(&world.volume("a")), Some("n2"));
}

#[test]
fn an_overwrite_waits_for_all_volumes_stays_on_its_node_and_keeps_the_old_data() {
    let mut world = World::new();
    world.edit(
        VOLUMES,
        "a",
        &json!({"metadata": {"annotations": {kept::TIME_ANNOTATION: "0"}}}),
    );
    world.request("a", json!({"volumes": NAMES, "source": source()}));
    assert!(!world.step());
    world.request_overwrite();
    assert_eq!(world.finish(), None);
    assert_eq!(built_in_node(&world.volume("a")), Some("n1"));
    let expiry = kept::expiry(&world.volume(&transfer::kept_name("a", "t"))).unwrap();
    assert!(expiry.duration_since(world.cluster.now()).as_hours() >= 23);
}

#[test]
fn a_fill_survives_failures_and_keeps_its_directory() {
    let mut world = World::new();
    world.edit(
        VOLUMES,
        "a",
        &json!({"metadata": {"annotations": {DIRECTORY_STATE: "Restoring"}}}),
    );
    world.request("a", json!({"volumes": ["a"], "node": "n1", "source": source()}));
    world.reached = Reached::Failed("the target is unreachable".to_owned());
    assert!((0..5).any(|_| !world.step()));
    let last = LastBackup::of_volume(&world.volume("a")).unwrap();
    assert_eq!((last.name.as_str(), last.time.is_some()), ("monday", true));
    assert_eq!(
        world.volume("a")["metadata"]["annotations"],
        json!({DIRECTORY_STATE: "Created", COMPLETED: "t", LAST_BACKUP: json!(last).to_string()})
    );
    assert_eq!((world.switched(), world.cluster.list(&PODS).len()), (0, 1));
}

#[test]
fn only_the_switch_may_change_the_location_and_a_running_transfer_cannot_be_removed() {
    let world = World::new();
    let switch = |node: &str, handle: &str| {
        let transfer = json!({"id": "t", "phase": "Switched", "node": node, "formerNode": "n1", "formerHandle": "a"});
        let mut patch = json!({"metadata": {"annotations": {ANNOTATION: transfer.to_string()}}});
        transfer::relocate(&mut patch["spec"], node, handle);
        world.is_valid(&volume_key("a"), &patch)
    };
    assert!(!switch("n2", "a-t"));
    world.request("a", json!({"phase": "Copying", "node": "n2"}));
    assert!(!switch("n2", "a-t"));
    world.request("a", json!({"phase": "Stopping", "node": "n2"}));
    assert_eq!(
        [switch("n2", "a-t"), switch("n3", "a-t"), switch("n2", "b")],
        [true, false, false]
    );
    assert!(!world.is_valid(
        &volume_key("a"),
        &json!({"metadata": {"annotations": {ANNOTATION: null}}})
    ));
}

#[test]
fn workloads_without_pods_join_claims_and_the_emptiest_node_is_chosen() {
    let world = World::new();
    for name in ["data-web-0", "logs-web-0", "data-web-1"] {
        world.add_claim(name);
    }
    let templates = ["data", "logs"].map(|name| json!({"metadata": {"name": name}}));
    let spec = json!({"replicas": 0, "volumeClaimTemplates": templates});
    world
        .cluster
        .add(json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "web"}, "spec": spec}));
    world.add_node("n3", "2Gi");
    let view = world.cluster.view();
    let claims = users::group(&view, "default", &["data-web-0".to_owned()], "n1");
    assert_eq!(claims, ["data-web-0", "logs-web-0"]);
    let choose = |preferred, excluded| choose_node(&view, "default", &claims, preferred, excluded).unwrap();
    assert_eq!(
        [choose("", "n1"), choose("n2", ""), choose("n1", "n1")],
        ["n3", "n2", "n3"]
    );
}

#[test]
fn passes_end_when_the_changes_are_small_or_stop_shrinking() {
    let again = |mebibytes: &[u64]| plan::needs_another_pass(&Vec::from_iter(mebibytes.iter().map(|size| size << 20)));
    assert!(again(&[]) && again(&[1000]) && again(&[1000, 100]));
    assert!(!again(&[1]) && !again(&[1000, 10]) && !again(&[1000, 900]));
    assert!(!again(&[3200, 1600, 800, 400, 200, 100]));
}

#[test]
fn a_volume_that_gets_the_id_after_the_copy_is_never_switched() {
    let mut world = World::new();
    world.add_claim("c");
    world.request("a", json!({}));
    assert!((0..10).any(|_| world.step() && world.reached == Reached::Copied));
    world.request("c", json!({}));
    assert!(world.finish().unwrap().contains("the volume c got the ID"));

    world.edit(VOLUMES, "c", &json!({"metadata": {"annotations": {ANNOTATION: null}}}));
    world.reached = Reached::Nothing;
    world.request("a", json!({}));
    world.edit(VOLUMES, "b", &json!({"metadata": {"annotations": {ANNOTATION: null}}}));
    assert!((0..20).any(|_| world.step() && world.switched() == 1));
    world.request("c", json!({"phase": "Aborting"}));
    assert_eq!(world.finish(), None);
    assert_eq!(built_in_node(&world.volume("c")), Some("n1"));
}

#[test]
fn a_move_that_was_completed_before_the_store_was_restored_is_not_undone() {
    for stopping in [1, 2] {
        let mut world = World::new();
        world.request("a", json!({}));
        let held = |world: &World| {
            NAMES
                .iter()
                .filter(|name| transfer::holds_pods(&world.volume(name)))
                .count()
        };
        assert!((0..20).any(|_| world.step() && held(&world) == stopping));
        (world.is_sealed, world.is_complete, world.reached) = (true, true, Reached::Nothing);
        assert!(world.step() && world.step());
        world.reached = Reached::InPlace;
        assert!((0..20).any(|_| !world.step()));
        assert!(world.is_sealed);
        if stopping == NAMES.len() {
            assert_eq!(world.finish(), None);
        } else {
            let failed = Transfer::of(&world.volume("a")).unwrap();
            assert!(failed.message.contains("a-t on node n2") && failed.former_node.is_empty());
        }
    }
}

#[test]
fn entries_that_were_not_copied_are_reported_on_their_claim() {
    let world = World::new();
    for name in NAMES {
        world.request(name, json!({}));
    }
    let reports = plan::not_copied(&world.cluster.view(), "t", &["not copied from b: null".to_owned()]);
    assert_eq!(reports.len(), 1);
    assert!(reports[0].warning && reports[0].about["name"] == "b");
    assert_eq!(reports[0].message, "The move t did not copy these entries: null");
}

#[test]
fn overwritten_data_of_a_retained_volume_neither_expires_nor_yields_to_disk_pressure() {
    for is_move in [true, false] {
        let mut world = World::new();
        world.edit(
            VOLUMES,
            "a",
            &json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}),
        );
        if is_move {
            world.request("a", json!({}));
        } else {
            world.request_overwrite();
        }
        assert_eq!(world.finish(), None);

        let name = transfer::kept_name("a", "t");
        world.edit(VOLUMES, &name, &json!({"status": {"phase": "Released"}}));
        assert_eq!(kept::expiry(&world.volume(&name)).is_some(), is_move);
        assert_eq!(kept::keeper(&world.volume(&name)).is_some(), is_move);
    }
}

#[test]
fn a_transfer_is_not_undone_while_one_of_its_volumes_cannot_be_read() {
    let mut world = World::new();
    world.request("a", json!({}));
    assert!((0..20).any(|_| world.step() && world.switched() == 1));

    world.request("a", json!({"phase": "OfALaterRelease"}));
    world.reached = Reached::Nothing;
    assert!(!world.step());
    assert!(transfer::holds_pods(&world.volume("a")) && transfer::is_under_way(&world.volume("a")));
}

#[test]
fn a_move_does_not_take_along_a_volume_that_cannot_be_read() {
    let mut world = World::new();
    world.request("b", json!({"phase": "OfALaterRelease"}));
    world.request("a", json!({}));
    assert!(world.finish().unwrap().contains("of the volume b cannot be read"));
}

#[test]
fn unreadable_annotations_are_refused_and_stored_ones_can_be_removed() {
    let world = World::new();
    let accepts = |key: &str, value: Option<&str>| {
        world.is_valid(&volume_key("a"), &json!({"metadata": {"annotations": {key: value}}}))
    };
    for key in [ANNOTATION, DIRECTORY_STATE, LAST_BACKUP] {
        assert!(!accepts(key, Some("")) && !accepts(key, Some("{broken")), "{key}");
    }
    assert!(!accepts(ANNOTATION, Some(r#"{"id": "t", "phase": "OfALaterRelease"}"#)));

    world.request("a", json!({"phase": "OfALaterRelease"}));
    assert!(accepts("other", Some("value")) && accepts(ANNOTATION, None));
    assert!(!accepts(ANNOTATION, Some(r#"{"id": "new"}"#)));
}

#[test]
fn overwritten_data_is_kept_although_the_clock_jumps_before_each_step() {
    let mut world = World::new();
    assert!(!world.step(), "a transfer without volumes does nothing");

    world.request_overwrite();
    let name = transfer::kept_name("a", "t");
    while world.cluster.get(&VOLUMES, "", &name).is_none() {
        world.cluster.advance(std::time::Duration::from_secs(365 * 86_400));
        assert!(world.step());
    }

    assert!(kept::expiry(&world.volume(&name)).unwrap() > world.cluster.now());
    assert_eq!(world.finish(), None);
}
