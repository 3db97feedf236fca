//! Runs all controllers together, and checks what they delete after a failed read, a clock jump or a restore. A restore
//! and a clock jump look alike to them: new controllers meet old objects (`docs/decisions/deletions.md`).

use std::collections::BTreeSet;

use jiff::SignedDuration;

use super::*;
use crate::action::Action;
use crate::events::seconds;
use crate::world::{owner, template};
use crate::{Cluster, Config};

const YEAR: SignedDuration = SignedDuration::from_hours(365 * 24);

/// Creates an object with its defaults and its status. `title` has the form `API_VERSION KIND NAME`.
fn put(cluster: &FakeCluster, title: &str, mut object: Value, owner: Option<&ObjectKey>) -> ObjectKey {
    let words = Vec::from_iter(title.split(' '));
    object["apiVersion"] = words[0].into();
    object["kind"] = words[1].into();
    object["metadata"]["name"] = words[2].into();
    if let Some(key) = owner {
        let owner = cluster.get(&key.resource, &key.namespace, &key.name).unwrap();
        object["metadata"]["ownerReferences"] = json!([{
            "apiVersion": owner.kind.api_version(), "kind": owner.kind.kind, "name": owner.name, "uid": owner.uid.0,
            "controller": true,
        }]);
    }
    cluster
        .registry()
        .by_kind(words[0], words[1])
        .unwrap()
        .fill(&mut object);

    let status = object.get("status").cloned();
    let key = cluster.add(object).key();
    if let Some(status) = status {
        cluster.set_status(&key, status);
    }
    key
}

/// Returns a cluster in which nothing is due, and the objects whose absence would make a deletion due.
fn populated() -> (Arc<FakeCluster>, [ObjectKey; 4]) {
    let cluster = FakeCluster::new();
    let now = json!(seconds(cluster.now()));
    put(&cluster, "v1 Namespace default", json!({}), None);
    put(&cluster, "v1 Event event", json!({}), None);

    let taint = json!({"key": "node.kubernetes.io/unreachable", "effect": "NoExecute", "timeAdded": now});
    let node = put(&cluster, "v1 Node node", json!({"spec": {"taints": [taint]}}), None);
    let mut pod = json!({"spec": template("Always")["spec"]});
    pod["spec"]["nodeName"] = "node".into();
    pod["spec"]["tolerations"] = json!([{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}]);
    put(&cluster, "v1 Pod pod", pod, None);

    let job = |ttl: Option<u32>, finished_at: &Value| {
        let mut job = owner("Never", json!({"ttlSecondsAfterFinished": ttl}));
        job["status"] =
            json!({"conditions": [{"type": "Complete", "status": "True", "lastTransitionTime": finished_at}]});
        job
    };
    put(&cluster, "batch/v1 Job job-with-ttl", job(Some(3600), &now), None);
    put(
        &cluster,
        "batch/v1 Job job-without-time",
        job(Some(3600), &Value::Null),
        None,
    );
    let spec = json!({"schedule": "@daily", "jobTemplate": owner("Never", json!({}))});
    let cron = put(&cluster, "batch/v1 CronJob cron", json!({"spec": spec}), None);
    put(&cluster, "batch/v1 Job old-job", job(None, &now), Some(&cron));

    let mut idle = owner("Always", json!({"replicas": 0}));
    idle["metadata"] = json!({"labels": {"app": "a"}});
    let deployment = put(&cluster, "apps/v1 Deployment deployment", idle.clone(), None);
    let set = put(&cluster, "apps/v1 StatefulSet set", idle.clone(), None);
    let revision = json!({"metadata": idle["metadata"], "revision": 1, "data": {}});
    put(
        &cluster,
        "apps/v1 ControllerRevision old-revision",
        revision,
        Some(&set),
    );
    idle["spec"]["template"]["metadata"]["labels"]["version"] = "old".into();
    put(&cluster, "apps/v1 ReplicaSet old-set", idle, Some(&deployment));

    (cluster, [node, cron, deployment, set])
}

/// Starts the controllers with a clock that is off by `jump`, and returns what they delete in their first seconds.
fn deleted(cluster: &Arc<FakeCluster>, jump: SignedDuration) -> String {
    let elected_at = cluster.now() + jump;
    let clock: crate::Clock = Arc::new(move || elected_at);
    let as_cluster = Arc::clone(cluster) as Arc<dyn Cluster>;
    let controllers = crate::all_with_clock(&as_cluster, &clock, &Config::default(), elected_at);

    let mut names = BTreeSet::new();
    for second in 0..5 {
        for controller in &controllers {
            for key in controller.all(&cluster.view()) {
                let view = cluster.snapshot();
                let now = elected_at + Duration::from_secs(second);
                let plan = controller.decide(
                    &key,
                    &Context {
                        view: &*view,
                        now,
                        failure: None,
                    },
                );
                // The runner discards such a plan too.
                if view.has_failed_read() {
                    continue;
                }

                for action in &plan.actions {
                    if let Action::Delete { key, options, .. } = action {
                        assert!(options.uid.is_some(), "the deletion could hit a later {}", key.name);
                        names.insert(key.name.clone());
                    }
                }
                let _the_next_round_retries = cluster.apply(plan);
            }
        }
    }
    Vec::from_iter(names).join(" ")
}

#[actix::test]
async fn a_clock_jump_or_an_old_backup_expires_only_objects_with_a_time_to_live() {
    assert_eq!(deleted(&FakeCluster::new(), YEAR), "");
    assert_eq!(deleted(&populated().0, SignedDuration::ZERO), "");
    assert_eq!(deleted(&populated().0, -YEAR), "");
    assert_eq!(deleted(&populated().0, YEAR), "event job-with-ttl");
}

#[actix::test]
async fn an_unreadable_owner_or_node_does_not_count_as_deleted() {
    let (cluster, needed) = populated();
    needed.iter().for_each(|key| cluster.make_unreadable(key));
    assert_eq!(deleted(&cluster, SignedDuration::ZERO), "");

    let (cluster, needed) = populated();
    needed.iter().for_each(|key| cluster.remove(key));
    assert_eq!(
        deleted(&cluster, SignedDuration::ZERO),
        "old-job old-revision old-set pod"
    );
}

#[actix::test]
async fn a_definition_with_the_name_of_a_built_in_resource_deletes_none_of_its_objects() {
    let (cluster, _) = populated();
    let definition = cluster.add(json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "jobs.batch", "finalizers": ["customresourcecleanup.apiextensions.k8s.io"]},
    }));
    cluster.apply(Action::delete(&definition).into()).unwrap();

    assert_eq!(deleted(&cluster, SignedDuration::ZERO), "");
}

#[actix::test]
async fn only_a_readable_namespace_that_was_deleted_loses_its_content() {
    let outcome = |jump, change: fn(&FakeCluster, &ObjectKey)| {
        let cluster = FakeCluster::new();
        let [shop, _] = ["shop", "shop-2"].map(|name| {
            let namespace = json!({"metadata": {"finalizers": ["example.com/hold"]}});
            let key = put(&cluster, &format!("v1 Namespace {name}"), namespace, None);
            put(
                &cluster,
                &format!("v1 Secret in-{name}"),
                json!({"metadata": {"namespace": name}}),
                None,
            );
            key
        });

        change(&cluster, &shop);
        let names = deleted(&cluster, jump);
        Vec::from_iter(names.split(' ').filter(|name| name.starts_with("in-"))).join(" ")
    };
    let delete = |cluster: &FakeCluster, key: &ObjectKey| {
        let namespace = cluster.get(&key.resource, "", &key.name).unwrap();
        cluster.apply(Action::delete(&namespace).into()).unwrap();
    };

    assert_eq!(outcome(YEAR, |_, _| {}), "");
    assert_eq!(outcome(YEAR, FakeCluster::remove), "");
    assert_eq!(outcome(YEAR, FakeCluster::make_unreadable), "");
    assert_eq!(outcome(-YEAR, |_, _| {}), "");
    assert_eq!(outcome(YEAR, delete), "in-shop");
}
