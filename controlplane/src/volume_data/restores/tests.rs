//! Tests of restores, from the request to the deletion of the Restore.

use std::cell::Cell;

use serde_json::Value;
use trierarch_api::backups::installation;
use trierarch_api::transfer::{ANNOTATION, COMPLETED};
use trierarch_api::volumes::{BUILT_IN, SELECTED_NODE};
use trierarch_controllers::fake::FakeCluster;

use super::*;

struct World {
    cluster: Arc<FakeCluster>,
    last_id: Cell<u32>,
}

fn template(claims: &[&str]) -> Value {
    let volume = |claim: &&str| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}});
    json!({"spec": {"volumes": Vec::from_iter(claims.iter().map(volume))}})
}

impl World {
    fn new() -> Self {
        let world = Self {
            cluster: FakeCluster::new(),
            last_id: Cell::new(0),
        };
        world.cluster.define(installation().remove(2));
        world.add("Namespace", "default", json!({}));
        world.add(
            "Node",
            "n1",
            json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}),
        );
        world
    }

    fn add(&self, kind: &str, name: &str, mut object: Value) -> String {
        object["apiVersion"] = "v1".into();
        object["kind"] = kind.into();
        object["metadata"] = json!({"name": name});
        if kind.starts_with("PersistentVolume") {
            object["spec"]["accessModes"] = json!(["ReadWriteOnce"]);
        }
        if kind == "PersistentVolumeClaim" {
            object["spec"]["resources"] = json!({"requests": {"storage": "1Gi"}});
        }
        self.cluster.add(object).uid.0.clone()
    }

    /// Adds a claim and a volume of the same name.
    fn bind(&self, claim: &str, node: &str) {
        let uid = self.add("PersistentVolumeClaim", claim, json!({"spec": {"volumeName": claim}}));
        let reference = json!({"namespace": "default", "name": claim, "uid": uid});
        let csi = json!({"driver": BUILT_IN, "volumeHandle": claim, "volumeAttributes": {"node": node}});
        self.add(
            "PersistentVolume",
            claim,
            json!({"spec": {"claimRef": reference, "csi": csi, "capacity": {"storage": "1Gi"}}}),
        );
    }

    /// Decides a request for a backup in which one workload uses the claims `a` and `b`.
    fn decide(&self, backup: &str, mut request: Value) -> anyhow::Result<request::Decision> {
        let claims = ["a", "b"].map(|claim| json!({"claim": claim, "node": "n1", "snapshot": claim}));
        let objects = [json!({"spec": {"template": template(&["a", "b"])}})];
        let contents = json!({"backup": {"name": backup, "target": "t"}, "claims": claims, "objects": objects});
        request["namespace"] = "default".into();
        let new_id = || format!("id{}", self.last_id.replace(self.last_id.get() + 1));
        let (contents, request): (Contents, RestoreRequest) =
            (serde_json::from_value(contents)?, serde_json::from_value(request)?);
        request::decide(&self.cluster.view(), &contents, &request, self.cluster.now(), &new_id)
    }

    fn request(&self, backup: &str, request: Value) -> String {
        let decision = self.decide(backup, request).unwrap();
        let name = restore_name("t", backup, &decision.spec.namespace_uid);
        let object = json!({"apiVersion": "backup.trierarch.io/v1", "kind": "Restore", "metadata": {"name": name}, "spec": decision.spec});
        match &decision.earlier {
            Some(earlier) => self
                .cluster
                .change(&earlier.key(), |earlier| earlier["spec"] = object["spec"].clone()),
            None => self.cluster.add(object),
        };
        name
    }

    fn settle(&self) {
        for _ in 0..3 {
            for restore in self.cluster.list(&RESTORES) {
                let plan = plan::plan(
                    &restore,
                    &self.cluster.view(),
                    self.cluster.now(),
                    &|_, _, preferred| Ok(preferred.to_owned()),
                );
                self.cluster.apply(plan).unwrap();
            }
        }
    }

    fn wait(&self, seconds: u64) {
        self.cluster.advance(Duration::from_secs(seconds));
        self.settle();
    }

    fn transfer(&self, volume: &str) -> Option<Transfer> {
        Transfer::of(&self.cluster.get(&VOLUMES, "", volume)?.value())
    }

    fn annotate(&self, volume: &str, annotations: Value) {
        let volume = self.cluster.get(&VOLUMES, "", volume).unwrap();
        let mut patch = json!({});
        patch["metadata"]["annotations"] = annotations;
        self.cluster
            .apply(trierarch_controllers::Action::merge(&volume, patch).into())
            .unwrap();
    }

    /// Returns for each claim whether it is complete and whether it has failed.
    fn outcomes(&self, name: &str) -> Vec<(bool, bool)> {
        let status = status_in(&self.cluster.view(), "default", name).unwrap();
        status
            .claims
            .iter()
            .map(|claim| (claim.is_complete, claim.has_failed))
            .collect()
    }
}

#[test]
fn a_repeated_request_continues_an_overwrite_and_a_later_one_runs_again() {
    let world = World::new();
    world.bind("a", "n1");
    let overwrite = || {
        let name = world.request("b1", json!({"overwrite": ["a"]}));
        world.settle();
        (name, world.transfer("a").unwrap().id)
    };
    let (name, id) = overwrite();
    assert_eq!(overwrite().1, id);
    world.annotate("a", json!({ANNOTATION: null, COMPLETED: id}));
    world.settle();
    world.annotate("a", json!({COMPLETED: "latermove"}));
    world.settle();
    assert_eq!(
        (world.outcomes(&name), world.transfer("a")),
        (vec![(true, false)], None)
    );
    assert_ne!(overwrite().1, id);

    world.annotate("a", json!({ANNOTATION: null}));
    world.settle();
    assert_eq!(
        (world.outcomes(&name), world.transfer("a")),
        (vec![(false, true)], None)
    );
}

#[test]
fn claims_of_one_pod_share_a_transfer_and_fail_together() {
    let world = World::new();
    world.bind("a", "n1");
    world.bind("b", "n1");
    world.add("Pod", "p", template(&["a", "b"]));
    let name = world.request("b1", json!({"overwrite": ["a", "b"]}));
    world.settle();
    let [first, second] = ["a", "b"].map(|volume| world.transfer(volume).unwrap());
    assert_eq!((&first.id, first.volumes.join(",").as_str()), (&second.id, "a,b"));
    assert_eq!(second.source.unwrap().snapshot, "b");
    world.annotate("b", json!({ANNOTATION: null}));
    world.settle();
    assert_eq!(world.transfer("a").unwrap().phase, Phase::Failed);
    assert_eq!(world.outcomes(&name), [(false, true); 2]);
}

#[test]
fn claims_of_a_workload_without_pods_share_a_transfer() {
    let world = World::new();
    world.bind("a", "n1");
    world.bind("b", "n1");
    world.add(
        "ReplicationController",
        "r",
        json!({"spec": {"template": template(&["a", "b"])}}),
    );
    world.request("b1", json!({"overwrite": ["a", "b"]}));
    world.settle();
    assert_eq!(world.transfer("a").unwrap().volumes, ["a", "b"]);
}

#[test]
fn invalid_requests_are_refused_and_claims_on_a_lost_node_are_named() {
    let world = World::new();
    world.bind("a", "lost");
    world.bind("c", "lost");
    world.add("Pod", "p", template(&["a", "c"]));
    for (request, error) in [
        (json!({"claims": ["x"]}), "has no data"),
        (json!({"claims": ["a"]}), "not created from this backup"),
        (json!({"overwrite": ["b"]}), "not bound"),
        (json!({"overwrite": ["c"]}), "has no data"),
        (json!({"node": "lost"}), "not ready"),
    ] {
        let found = world.decide("b1", request).err().unwrap().to_string();
        assert!(found.contains(error), "{found}");
    }
    let warnings = world.decide("b1", json!({"overwrite": ["a"]})).unwrap().warnings;
    assert!(warnings[0].starts_with("the claim c stays on the node lost"));
    world.annotate("a", json!({ANNOTATION: r#"{"id":"move"}"#}));
    assert!(world.decide("b1", json!({"overwrite": ["a"]})).is_err());
}

#[test]
fn the_leader_places_only_claims_without_pods() {
    for (has_pod, node) in [(false, "n1"), (true, "")] {
        let world = World::new();
        let name = world.request("b1", json!({"claims": ["a", "b"]}));
        let source = json!({"apiGroup": "backup.trierarch.io", "kind": "Restore", "name": name});
        for claim in ["a", "b"] {
            world.add(
                "PersistentVolumeClaim",
                claim,
                json!({"spec": {"dataSourceRef": source}}),
            );
        }
        if has_pod {
            world.add("Pod", "p", template(&["a"]));
        }
        let nodes = || {
            let claims = world.cluster.list(&CLAIMS);
            Vec::from_iter(
                claims
                    .iter()
                    .map(|claim| state::annotation(&claim.value(), SELECTED_NODE).to_owned()),
            )
        };
        world.wait(9);
        assert_eq!(nodes(), [""; 2]);
        world.wait(1);
        assert_eq!(nodes(), [node; 2]);
        world.wait(7200);
        assert_eq!(world.outcomes(&name), [(false, false); 2]);
    }
}

#[test]
fn restores_are_private_limited_and_deleted_when_abandoned() {
    let world = World::new();
    let request = || json!({"claims": ["a"]});
    let names = Vec::from_iter((0..request::RESTORES_MAX).map(|number| world.request(&number.to_string(), request())));
    assert!(world.decide("more", request()).is_err() && world.decide("0", request()).is_ok());
    world.add("Namespace", "other", json!({}));
    assert!(status_in(&world.cluster.view(), "other", &names[0]).is_err());
    world.settle();
    world.wait(3599);
    world.request("0", request());
    world.wait(1);
    assert_eq!(world.cluster.list(&RESTORES).len(), 1);
    world.cluster.remove(&ObjectKey::new(NAMESPACES, "", "default"));
    world.settle();
    assert!(world.cluster.list(&RESTORES).is_empty());
}

#[test]
fn the_claims_of_each_pod_of_a_stateful_set_are_a_group() {
    let templates = ["data", "wal"].map(|name| json!({"metadata": {"name": name}}));
    let set = json!({"metadata": {"name": "db"}, "spec": {"volumeClaimTemplates": templates}});
    let claims = ["data-db-0", "data-db-1", "other", "wal-db-0", "wal-db-1"].map(str::to_owned);
    let groups = groups::of(&BTreeSet::from(claims), std::iter::once(&set));
    let names = Vec::from_iter(groups.into_iter().map(|group| Vec::from_iter(group).join(",")));
    assert_eq!(names, ["data-db-0,wal-db-0", "data-db-1,wal-db-1", "other"]);
}

#[test]
fn an_unreadable_transfer_is_not_replaced_and_keeps_its_backup() {
    let world = World::new();
    world.bind("a", "n1");
    let name = world.request("monday", json!({"overwrite": ["a"]}));

    let newer = json!({"phase": "OfALaterRelease", "source": {"backup": "sunday"}});
    world.cluster.change(&ObjectKey::new(VOLUMES, "", "a"), |volume| {
        volume["metadata"]["annotations"][ANNOTATION] = newer.to_string().into();
    });
    world.wait(7200);

    assert_eq!(world.transfer("a"), None);
    assert_eq!(world.outcomes(&name), [(false, false)]);
    assert!(needed_in(&world.cluster.view()).contains("sunday"));
    let refusal = world.decide("tuesday", json!({"overwrite": ["a"]})).err().unwrap();
    assert!(refusal.to_string().contains("cannot be read"), "{refusal}");
}

#[test]
fn an_unreadable_restore_stays_and_keeps_its_backup() {
    let world = World::new();
    let key = ObjectKey::new(RESTORES, "", world.request("monday", json!({"claims": ["a"]})).as_str());
    world
        .cluster
        .change(&key, |restore| restore["spec"]["requestTime"] = "noon".into());

    world.settle();
    world.wait(7200);
    assert!(needed_in(&world.cluster.view()).contains("monday"));
}

#[test]
fn a_request_without_names_overwrites_nothing() {
    let world = World::new();
    world.bind("a", "n1");

    assert!(world.decide("monday", json!({"overwrite": [""]})).is_err());
    assert_eq!(world.decide("monday", json!({})).unwrap().spec.claims, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_backup_may_be_deleted_while_a_restore_or_volume_is_damaged() {
    use crate::encryption::tests::fixture::{Master, new_bundle};

    for resource in [RESTORES, VOLUMES] {
        let dir = tempfile::tempdir().unwrap();
        let master = Master::alone(dir.path(), &new_bundle(), Default::default())
            .await
            .unwrap();
        assert!(checked_needed_backups(&master.server.snapshot()).unwrap().is_empty());

        crate::internal_record::put_undecodable(&master.store, &ObjectKey::bytes_of(&resource, "", "a")).await;
        checked_needed_backups(&master.server.snapshot()).unwrap_err();
        master.stop().await;
    }
}

#[test]
fn a_jump_of_the_clock_does_not_release_the_backup_of_a_running_overwrite() {
    let world = World::new();
    world.bind("a", "n1");
    world.request("monday", json!({"overwrite": ["a"]}));
    world.request("abandoned", json!({"claims": ["b"]}));
    world.settle();

    world.wait(365 * 86_400);
    assert_eq!(world.cluster.list(&RESTORES).len(), 1);
    assert_eq!(Vec::from_iter(needed_in(&world.cluster.view())), ["monday"]);
}
