//! Tests that lookups agree with scans, visit few objects, and are safe while the index lags.

use proptest::prelude::*;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use trierarch_api::ObjectKey;
use trierarch_api::departure::APPLIED;
use trierarch_api::kinds::service::TOPOLOGY_MODE;
use trierarch_api::merge::json::merge;
use trierarch_api::scale_to_zero::REPORT;
use trierarch_api::volumes::{BUILT_IN, CLAIM_PROTECTION, SELECTED_NODE};

use super::*;
use crate::action::{Action, Plan};
use crate::attachments::Attachments;
use crate::cached_snapshot::CachedSnapshot;
use crate::cluster::{Cluster, Notice};
use crate::daemon_set::DaemonSets;
use crate::departure::Departures;
use crate::deployment::DeploymentController;
use crate::endpoint_slice::{EndpointSliceController, MANAGED_BY, MANAGER, SERVICE_NAME, ZoneWeights};
use crate::fake::{CountingView, FakeCluster};
use crate::framework::locked::Locked;
use crate::resources::{DAEMON_SETS, LEASES};
use crate::runner::{Context, Controller};
use crate::scale_to_zero::reports::{LEASE_NAMESPACE, Nodes};
use crate::standby::{self, Standby};
use crate::volumes::Volumes;
use crate::world::{owner, template};

const ZONE: &str = "topology.kubernetes.io/zone";

/// A cluster with an index that lags until [`Indexed::catch_up`] is called.
struct Indexed {
    cluster: Arc<FakeCluster>,
    changes: mpsc::Receiver<Notice>,
    index: Index,
}

impl Indexed {
    fn new() -> Self {
        let cluster = FakeCluster::new();
        Self {
            changes: cluster.subscribe(),
            index: Index::default(),
            cluster,
        }
    }

    fn catch_up(&mut self) -> Vec<Arc<Change>> {
        let mut changes = Vec::new();
        while let Ok(Notice::Changed(change)) = self.changes.try_recv() {
            self.index.apply(&change);
            changes.push(change);
        }
        changes
    }

    /// Creates or replaces an object. `title` has the form `API_VERSION KIND NAME`.
    fn put(&self, title: &str, mut object: Value) -> Arc<Object> {
        let words: Vec<&str> = title.split(' ').collect();
        merge(
            &mut object,
            &json!({"apiVersion": words[0], "kind": words[1], "metadata": {"name": words[2]}}),
        );
        let resource = self.cluster.registry().by_kind(words[0], words[1]).unwrap().storage();
        self.remove(&resource, words[2]);
        self.cluster.add(object)
    }

    fn remove(&self, resource: &GroupResource, name: &str) {
        for object in self.cluster.list(resource).iter().filter(|object| object.name == name) {
            self.cluster.remove(&object.key());
        }
    }

    fn node(&self, name: &str, zone: &str, is_ready: bool) -> Arc<Object> {
        let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }});
        let status = json!({"conditions": [ready], "allocatable": {"cpu": "2"}});
        self.put(
            &format!("v1 Node {name}"),
            json!({"metadata": {"labels": {ZONE: zone}}, "status": status}),
        )
    }

    fn lease(&self, name: &str, report: &Value) {
        let metadata = json!({"namespace": LEASE_NAMESPACE, "annotations": {REPORT: report.to_string()}});
        self.put(
            &format!("coordination.k8s.io/v1 Lease {name}"),
            json!({"metadata": metadata}),
        );
    }

    fn claim(&self, name: &str, class: &str) -> Arc<Object> {
        let spec = json!({"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        self.put(&format!("v1 PersistentVolumeClaim {name}"), json!({"spec": spec}))
    }

    fn volume(&self, name: &str, class: &str, claim: Option<&Object>) -> Arc<Object> {
        let reference = claim.map(|claim| json!({"namespace": "default", "name": claim.name, "uid": claim.uid.0}));
        let spec = json!({
            "storageClassName": class, "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
            "csi": {"driver": "example.org", "volumeHandle": name}, "claimRef": reference,
        });
        self.put(&format!("v1 PersistentVolume {name}"), json!({"spec": spec}))
    }

    fn pod(&self, node: &str, claim: &str) -> Arc<Object> {
        let mut pod = template("Always");
        pod["spec"]["nodeName"] = json!(node);
        pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]);
        self.put(&format!("v1 Pod on-{node}"), pod)
    }

    fn daemon_set(&self, placement: &Value) -> Arc<Object> {
        let mut set = owner("Always", json!({}));
        merge(&mut set["spec"]["template"]["spec"], placement);
        self.put("apps/v1 DaemonSet d", set)
    }

    /// Creates a Service in the topology mode `Auto` and its slice.
    fn service(&self) -> [Arc<Object>; 2] {
        let spec = json!({"selector": {"app": "a"}, "ports": [{"port": 80}]});
        let labels = json!({SERVICE_NAME: "s", MANAGED_BY: MANAGER, AFTER: "1s"});
        [
            self.put(
                "v1 Service s",
                json!({"metadata": {"annotations": {TOPOLOGY_MODE: "Auto"}}, "spec": spec}),
            ),
            self.put(
                "discovery.k8s.io/v1 EndpointSlice s",
                json!({"metadata": {"labels": labels}, "addressType": "IPv4"}),
            ),
        ]
    }

    /// Runs `read` on a snapshot with the index, and also returns the number of objects that it visited.
    fn read<T>(&self, read: impl FnOnce(&dyn Snapshot) -> T) -> (T, usize) {
        let view = CountingView::new(self.cluster.view());
        let result = read(&CachedSnapshot::new(&view).with_index(&self.index));
        (result, view.objects_read())
    }

    fn decide_on(&self, controller: &dyn Controller, key: &ObjectKey, view: &dyn Snapshot) -> Plan {
        let now = self.cluster.now();
        controller.decide(
            key,
            &Context {
                view,
                now,
                failure: None,
            },
        )
    }

    fn decide(&self, controller: &dyn Controller, key: &ObjectKey) -> (Plan, usize) {
        self.read(|view| self.decide_on(controller, key, view))
    }
}

fn woken(controller: &dyn Controller, change: &Change, view: &dyn Snapshot) -> Vec<ObjectKey> {
    let mut keys = Vec::new();
    controller.wake(change, view, &mut keys);
    keys
}

fn disk_key(volume: &Object) -> ObjectKey {
    ObjectKey::new(ATTACHMENTS, "", &attachments::disk_name(volume).unwrap())
}

fn affinity(operator: &str, zones_by_term: &[&[&str]]) -> Value {
    let term = |zones| json!({"matchExpressions": [{"key": ZONE, "operator": operator, "values": zones}]});
    let terms = Vec::from_iter(zones_by_term.iter().map(term));
    json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}})
}

#[test]
fn an_owner_that_is_newer_than_the_index_finds_its_orphans() {
    let cluster = FakeCluster::new();
    let index = Index::build(&cluster.view());
    let [orphan, owner] = ["orphan", "owner"].map(|name| {
        cluster.add(json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "namespace": "n"},
            "spec": {"containers": [{"name": "c", "image": "i"}]}}))
    });
    let view = cluster.view();
    let found = claimable(&CachedSnapshot::new(&view).with_index(&index), &PODS, &owner);
    assert!(found.iter().any(|pod| pod.uid == orphan.uid));
}

#[test]
fn lookups_follow_changes_and_nothing_remains() {
    let cluster = FakeCluster::new();
    let [first, second] = ["a", "b"].map(|name| {
        cluster.add(json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "namespace": "n", "labels": {"app": name, "tier": "web"}},
            "spec": {"containers": [{"name": "c", "image": "i"}]}}))
    });
    let mut index = Index::build(&cluster.view());
    let matching = |index: &Index, selector| {
        let view = cluster.view();
        pods_matching(
            &CachedSnapshot::new(&view).with_index(index),
            "n",
            &LabelSelector::parse(selector).unwrap(),
        )
        .len()
    };
    assert_eq!(
        ["app=a,tier=web", "tier=web", "app=c", "app!=c"].map(|one| matching(&index, one)),
        [1, 2, 0, 2]
    );

    let change = |revision, old: &Arc<Object>, new| Change {
        resource: PODS,
        revision,
        old: Some(Arc::clone(old)),
        new,
    };
    index.apply(&change(first.resource_version, &first, None));
    assert_eq!(matching(&index, "app=a"), 1, "the snapshot is newer than that change");
    let relabelled = cluster.change(&second.key(), |pod| pod["metadata"]["labels"]["app"] = json!("a"));
    index.apply(&change(
        relabelled.resource_version,
        &second,
        Some(Arc::clone(&relabelled)),
    ));
    assert_eq!(["app=a", "app=b"].map(|one| matching(&index, one)), [2, 0]);
    for pod in [first, relabelled] {
        index.apply(&change(u64::MAX, &pod, None));
    }
    assert!(index.names.is_empty());
}

/// Makes one of several changes to the objects with this number.
fn mutate(indexed: &Indexed, (kind, number, variant): (u8, u8, usize), revision: u64) {
    let [node, claim, volume] = ["n", "c", "v"].map(|prefix| format!("{prefix}{number}"));
    let (class, zone) = (["x", "y"][variant % 2], ["a", "b", "c", ""][variant]);
    match kind {
        0 => drop(indexed.node(&node, zone, variant > 0 || number > 0)),
        1 => indexed.lease(
            &node,
            &[
                json!(null),
                json!({"idle": [revision]}),
                json!({"idle": [revision, revision]}),
                json!({"wanted": [revision]}),
            ][variant],
        ),
        2 => drop(indexed.claim(&claim, class)),
        3 => {
            let claim = indexed.cluster.get(&CLAIMS, "default", &claim).filter(|_| variant > 1);
            indexed.volume(&volume, class, claim.as_deref());
        }
        4 => drop(indexed.pod(&node, &format!("c{variant}"))),
        5 => drop(indexed.daemon_set(
            &[
                json!({"nodeSelector": {ZONE: "a"}}),
                affinity("In", &[&["a"], &["b", "d"]]),
                affinity("NotIn", &[&["a"]]),
                json!({}),
            ][variant],
        )),
        _ => {
            let (resource, name) = &[(NODES, &node), (LEASES, &node), (CLAIMS, &claim), (VOLUMES, &volume)][variant];
            indexed.remove(resource, name);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn controllers_decide_the_same_with_the_index_as_with_scans(
        steps in prop::collection::vec((0_u8..7, 0_u8..4, 0_usize..4), 30),
        rebuilt_at in 0_usize..30,
        promoted_at in 0_usize..30,
    ) {
        let mut indexed = Indexed::new();
        let [service, slice] = indexed.service();
        let (services, attachments) = ([service], Locked::new(Attachments::default()));
        let controllers: [&dyn Controller; 3] = [&Volumes, &attachments, &DaemonSets];
        let mut standby = None;
        for (number, step) in steps.into_iter().enumerate() {
            if number % 7 == 0 {
                standby = Some(Standby::prepare(standby, indexed.cluster.snapshot()));
            }
            mutate(&indexed, step, slice.resource_version);
            if number == promoted_at {
                indexed.index = standby::index_of(&indexed.cluster.view(), standby.take());
            }
            if number == rebuilt_at {
                indexed.index = Index::build(&indexed.cluster.view());
            }
            let (changes, plain) = (indexed.catch_up(), indexed.cluster.view());
            prop_assert_eq!(indexed.read(|view| Nodes::read(&services, view)).0, Nodes::scan(&services, &plain));
            prop_assert_eq!(indexed.read(ZoneWeights::read).0, ZoneWeights::read(&plain));
            let mut plans = Vec::new();
            for controller in controllers {
                for change in &changes {
                    prop_assert_eq!(indexed.read(|view| woken(controller, change, view)).0, woken(controller, change, &plain));
                }
                for key in controller.all(&plain) {
                    let plan = indexed.decide(controller, &key).0;
                    prop_assert_eq!(&plan, &indexed.decide_on(controller, &key, &plain));
                    plans.push(plan);
                }
            }
            for plan in plans {
                let _may_conflict_with_an_earlier_plan = indexed.cluster.apply(plan);
            }
        }
        for resource in RESOURCES.iter().chain([&LEASES]) {
            indexed.cluster.list(resource).iter().for_each(|object| indexed.cluster.remove(&object.key()));
        }
        indexed.catch_up();
        prop_assert!(indexed.index.names.is_empty() && indexed.index.node_totals.is_empty());
    }
}

/// Returns how many objects several reconciliations and changes visit, among this many other nodes and volumes.
fn visits_among(others: usize) -> Vec<usize> {
    let mut indexed = Indexed::new();
    let [service, slice] = indexed.service();
    for name in (0..others).map(|number| format!("other-{number}")) {
        indexed.node(&name, "b", true);
        indexed.lease(&name, &json!({}));
        let claim = indexed.claim(&name, "x");
        for object in [indexed.volume(&name, "x", Some(&claim)), claim] {
            indexed.cluster.set_status(&object.key(), json!({"phase": "Bound"}));
        }
        let spec = json!({"attacher": "example.org", "nodeName": name, "source": {"persistentVolumeName": name}});
        indexed.put(
            &format!("storage.k8s.io/v1 VolumeAttachment {name}"),
            json!({"spec": spec}),
        );
        indexed.put(
            &format!("discovery.k8s.io/v1 EndpointSlice {name}"),
            json!({"addressType": "IPv4"}),
        );
    }
    let (node, claim, volume) = (
        indexed.node("n", "a", true),
        indexed.claim("c", "x"),
        indexed.volume("v", "x", None),
    );
    indexed.lease("n", &json!({}));
    let mut deployment = owner("Always", json!({}));
    deployment["metadata"] = json!({"annotations": {AFTER: "1s"}});
    let deployment = indexed.put("apps/v1 Deployment a", deployment);
    let attachments = Locked::new(Attachments::default());
    let mut visits = Vec::new();
    for placement in [json!({"nodeSelector": {ZONE: "a"}}), affinity("In", &[&["a"], &["c"]])] {
        let key = indexed.daemon_set(&placement).key();
        // The first plan creates the revision.
        indexed.cluster.apply(indexed.decide(&DaemonSets, &key).0).unwrap();
        indexed.catch_up();
        let (plan, count) = indexed.decide(&DaemonSets, &key);
        assert_eq!(plan.status.unwrap().object["status"]["desiredNumberScheduled"], 1);
        visits.push(count);
    }
    let decisions: [(&dyn Controller, ObjectKey); 5] = [
        (&EndpointSliceController, service.key()),
        (&DeploymentController, deployment.key()),
        (&Volumes, claim.key()),
        (&attachments, disk_key(&volume)),
        (&attachments, node.key()),
    ];
    visits.extend(
        decisions
            .iter()
            .map(|(controller, key)| indexed.decide(*controller, key).1),
    );

    let report = json!({"wanted": [slice.resource_version]}).to_string();
    let lease = ObjectKey::new(LEASES, LEASE_NAMESPACE, "n");
    indexed
        .cluster
        .change(&lease, |lease| lease["metadata"]["annotations"][REPORT] = json!(report));
    let change = indexed.catch_up().remove(0);
    let (keys, count) = indexed.read(|view| woken(&DeploymentController, &change, view));
    assert_eq!(keys, [deployment.key()]);
    visits.push(count);

    for object in [claim, volume, node] {
        indexed.cluster.remove(&object.key());
    }
    for change in indexed.catch_up() {
        visits.extend(
            [&Volumes as &dyn Controller, &attachments].map(|one| indexed.read(|view| woken(one, &change, view)).1),
        );
    }
    visits
}

#[test]
fn the_visited_objects_do_not_grow_with_the_nodes_and_volumes() {
    assert_eq!(visits_among(3), visits_among(20));
}

#[test]
fn a_disk_is_not_attached_to_a_second_node_while_the_index_lacks_the_first_attachment() {
    let (mut indexed, controller) = (Indexed::new(), Locked::new(Attachments::default()));
    let key = disk_key(&indexed.volume("v", "x", Some(&indexed.claim("c", "x"))));
    indexed.pod("n2", "c");
    indexed.pod("n1", "c");
    indexed.catch_up();
    // The index keeps this name, so it finds the pod when it is created again.
    indexed.remove(&PODS, "on-n1");
    for _ in 0..3 {
        indexed.cluster.apply(indexed.decide(&controller, &key).0).unwrap();
        indexed.pod("n1", "c");
    }
    assert_eq!(indexed.cluster.list(&ATTACHMENTS).len(), 1);
}

#[test]
fn a_claim_keeps_to_its_volume_while_the_index_lacks_the_binding() {
    for is_provisioned in [false, true] {
        let mut indexed = Indexed::new();
        indexed.node("n", "a", true);
        indexed.put("storage.k8s.io/v1 StorageClass x", json!({"provisioner": BUILT_IN}));
        let key = indexed.claim("c", "x").key();
        indexed.cluster.change(&key, |claim| {
            claim["metadata"]["annotations"] = json!({SELECTED_NODE: "n"})
        });
        if !is_provisioned {
            indexed.volume("v", "x", None);
        }
        indexed.catch_up();
        indexed.cluster.apply(indexed.decide(&Volumes, &key).0).unwrap();
        let (plan, _) = indexed.decide(&Volumes, &key);
        assert!(
            matches!(&plan.actions[..], [Action::Patch { key: patched, .. }] if *patched == key),
            "{plan:?}"
        );
    }
}

#[test]
fn a_claim_that_is_newer_than_the_index_finds_its_volume() {
    let indexed = Indexed::new();
    let volume = indexed.volume("v", "x", None).key();
    let (plan, _) = indexed.decide(&Volumes, &indexed.claim("c", "x").key());
    assert!(
        matches!(&plan.actions[..], [Action::Patch { key, .. }] if *key == volume),
        "{plan:?}"
    );
}

#[test]
fn binding_and_attaching_a_claim_does_not_visit_the_pods_of_other_claims() {
    let visits = |others: usize| {
        let (mut indexed, attachments) = (Indexed::new(), Locked::new(Attachments::default()));
        for number in 0..others {
            indexed.pod(&format!("other-{number}"), &format!("other-{number}"));
        }
        let [volume, _] = ["v", "w"].map(|name| indexed.volume(name, "x", None));
        let keys = [
            (&Volumes as &dyn Controller, indexed.claim("c", "x").key()),
            (&attachments, disk_key(&volume)),
        ];
        indexed.pod("n", "c");
        let mut total = 0;
        for (controller, key) in keys.iter().cycle().take(10) {
            indexed.catch_up();
            let (plan, count) = indexed.decide(*controller, key);
            indexed.cluster.apply(plan).unwrap();
            total += count;
        }
        assert_eq!(
            indexed.cluster.list(&CLAIMS)[0].value()["status"]["conditions"][0]["reason"],
            "PodUsingPVC"
        );
        assert_eq!(indexed.cluster.list(&ATTACHMENTS).len(), 1);
        total
    };
    assert_eq!(visits(3), visits(20));
}

#[test]
fn a_deleted_claim_is_protected_by_a_pod_that_the_index_lacks() {
    let mut indexed = Indexed::new();
    let key = indexed.claim("c", "x").key();
    indexed.cluster.change(&key, |claim| {
        claim["metadata"]["finalizers"] = json!([CLAIM_PROTECTION])
    });
    indexed
        .cluster
        .apply(Action::delete(&indexed.cluster.list(&CLAIMS)[0]).into())
        .unwrap();
    indexed.catch_up();
    assert_eq!(indexed.decide(&Volumes, &key).0.actions.len(), 1);
    indexed.pod("n", "c");
    assert!(indexed.decide(&Volumes, &key).0.is_empty());
}

#[test]
fn many_claims_spread_over_the_smallest_volumes() {
    let mut indexed = Indexed::new();
    let claims = Vec::from_iter((0..40).map(|number| {
        indexed.volume(&format!("small-{number}"), "x", None);
        let large = indexed.volume(&format!("large-{number}"), "x", None).key();
        indexed
            .cluster
            .change(&large, |volume| volume["spec"]["capacity"]["storage"] = json!("2Gi"));
        indexed.claim(&format!("c-{number}"), "x").key()
    }));
    indexed.catch_up();
    let chosen = BTreeSet::from_iter(
        claims
            .iter()
            .map(|claim| match &indexed.decide(&Volumes, claim).0.actions[..] {
                [Action::Patch { key, .. }] => key.name.clone(),
                other => panic!("{other:?}"),
            }),
    );
    assert!(
        chosen.len() > 10 && chosen.iter().all(|name| name.starts_with("small")),
        "{chosen:?}"
    );
}

#[test]
fn draining_a_pod_awaits_every_ready_node_without_visiting_all() {
    let visits = |nodes: usize| {
        let (mut indexed, departures) = (Indexed::new(), Departures::default());
        let report = |indexed: &Indexed, node: &str, revision: u64| {
            let metadata = json!({"namespace": LEASE_NAMESPACE, "annotations": {APPLIED: revision.to_string()}});
            indexed.put(
                &format!("coordination.k8s.io/v1 Lease {node}"),
                json!({"metadata": metadata}),
            );
        };
        let names =
            Vec::from_iter((0..nodes).map(|number| indexed.node(&format!("n{number}"), "a", number > 0).name.clone()));
        names.iter().for_each(|name| report(&indexed, name, 0));
        let pod = indexed.pod("n1", "c");
        indexed.cluster.apply(Action::delete(&pod).into()).unwrap();
        let endpoint =
            json!({"addresses": ["10.0.0.1"], "conditions": {"terminating": true}, "targetRef": {"uid": pod.uid.0}});
        let slice = indexed.cluster.change(&indexed.service()[1].key(), |slice| {
            slice["endpoints"] = json!([endpoint])
        });
        let mut most = 0;
        for name in &names[1..] {
            indexed.catch_up();
            let (plan, count) = indexed.decide(&departures, &pod.key());
            assert!(plan.is_empty(), "{name} has not applied the slice");
            most = most.max(count);
            report(&indexed, name, slice.resource_version);
        }
        // The index lacks the last report.
        let (plan, count) = indexed.decide(&departures, &pod.key());
        assert_eq!(plan.actions.len(), 1);
        most.max(count)
    };
    assert_eq!(visits(3), visits(20));
}

#[test]
fn an_owner_ignores_the_orphans_that_it_does_not_select() {
    let mut indexed = Indexed::new();
    let set = indexed.daemon_set(&json!({}));
    indexed.catch_up();
    for number in 0..5 {
        indexed.put(
            &format!("v1 Pod other-{number}"),
            json!({"spec": template("Always")["spec"]}),
        );
    }
    let selected = indexed.put("v1 Pod selected", template("Always"));
    let changes = indexed.catch_up();
    let wakes = changes
        .iter()
        .map(|change| indexed.read(|view| woken(&DaemonSets, change, view)).0.len());
    assert_eq!(Vec::from_iter(wakes), [0, 0, 0, 0, 0, 1]);
    let (found, _) = indexed.read(|view| claimable(view, &PODS, &set));
    assert_eq!(Vec::from_iter(found.iter().map(|pod| pod.key())), [selected.key()]);
}

#[test]
fn a_daemon_pod_stays_on_a_node_that_the_index_lacks() {
    let mut indexed = Indexed::new();
    let set = indexed.daemon_set(&json!({"nodeSelector": {ZONE: "a"}})).key();
    indexed.catch_up();
    indexed.node("n", "a", true);
    for _ in 0..2 {
        indexed
            .cluster
            .apply(indexed.decide_on(&DaemonSets, &set, &indexed.cluster.view()))
            .unwrap();
    }
    indexed.index.applied = indexed.cluster.list(&DAEMON_SETS)[0].resource_version;
    assert_eq!(indexed.cluster.list(&PODS).len(), 1);
    assert!(indexed.decide(&DaemonSets, &set).0.actions.is_empty());
}

#[test]
fn an_index_that_was_built_with_a_failed_read_is_not_used() {
    let indexed = Indexed::new();
    let [unreadable, _] = ["a", "b"].map(|name| indexed.volume(name, "x", None));
    indexed.cluster.make_unreadable(&unreadable.key());
    let view = indexed.cluster.view();
    view.get(&VOLUMES, "", "a");
    let index = Index::build(&view);
    let view = CachedSnapshot::new(&view).with_index(&index);
    assert!(lookup(&view, &VOLUMES, Tag::Free("x")).is_none() && node_totals(&view).is_none());
}

#[test]
fn an_index_that_was_prepared_with_a_failed_read_is_built_again() {
    let indexed = Indexed::new();
    let unreadable = indexed.volume("a", "x", None);
    indexed.cluster.make_unreadable(&unreadable.key());
    let earlier = indexed.cluster.view();
    earlier.get(&VOLUMES, "", "a");
    let readable = Indexed::new();
    readable.volume("a", "x", None);
    let view = readable.cluster.view();
    let index = Index::build(&earlier).advance(&earlier, &view);
    let view = CachedSnapshot::new(&view).with_index(&index);
    assert_eq!(lookup(&view, &VOLUMES, Tag::Free("x")).map(|free| free.len()), Some(1));
}
