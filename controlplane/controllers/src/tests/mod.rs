//! Tests of what the controllers do differently in a large cluster.

mod crashes;
mod deletions;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use trierarch_api::{ObjectKey, Registry};

use crate::action::Plan;
use crate::autoscaler::{Autoscalers, Readings};
use crate::cached_snapshot::CachedSnapshot;
use crate::event_ttl::EventTtl;
use crate::fake::{CountingView, FakeCluster};
use crate::index::Index;
use crate::node_lifecycle::{EvictionsStop, evictions_stop};
use crate::pod_gc::PodGc;
use crate::resources::NODES;
use crate::runner::{Context, Controller};

fn add(cluster: &FakeCluster, count: usize, mut object: Value) -> Vec<ObjectKey> {
    Vec::from_iter((0..count).map(|number| {
        object["metadata"]["name"] = json!(format!("o{number}"));
        cluster.add(object.clone()).key()
    }))
}

fn decide_last_key(controller: &impl Controller, cluster: &FakeCluster) -> Plan {
    let view = cluster.view();
    let index = Index::build(&view);
    let context = Context {
        view: &CachedSnapshot::new(&view).with_index(&index),
        now: cluster.now(),
        failure: None,
    };
    controller.decide(&controller.all(&view).pop().unwrap(), &context)
}

#[test]
fn the_batch_of_expired_events_grows_with_their_number() {
    let (cluster, ttl) = (FakeCluster::new(), Duration::from_secs(60));
    add(&cluster, 10_100, json!({"apiVersion": "v1", "kind": "Event"}));
    cluster.advance(ttl);
    let plan = decide_last_key(&EventTtl::new(ttl), &cluster);
    assert_eq!((plan.actions.len(), plan.requeue_after), (505, Some(Duration::ZERO)));
}

#[test]
fn scans_for_finished_pods_are_spaced_out_but_not_lost() {
    let (cluster, collector, pause) = (FakeCluster::new(), PodGc::new(0), Duration::from_secs(1));
    let pods = add(&cluster, 10_000, json!({"apiVersion": "v1", "kind": "Pod"}));
    cluster.set_status(&pods[0], json!({"phase": "Failed"}));
    assert_eq!(decide_last_key(&collector, &cluster).actions.len(), 1);
    let plan = decide_last_key(&collector, &cluster);
    assert_eq!((plan.actions.len(), plan.requeue_after), (0, Some(pause)));
    cluster.advance(pause);
    assert_eq!(decide_last_key(&collector, &cluster).actions.len(), 1);
}

#[test]
fn evictions_stop_at_the_threshold_without_a_recount_for_each_lost_node() {
    let (cluster, mut cache, mut read) = (FakeCluster::new(), EvictionsStop::default(), 0);
    for node in add(&cluster, 150, json!({"apiVersion": "v1", "kind": "Node"})) {
        cluster.set_status(&node, json!({"conditions": [{"type": "Ready", "status": "Unknown"}]}));
        let view = CountingView::new(cluster.view());
        assert_eq!(cache.get(&view), evictions_stop(&cluster.list(&NODES)));
        read += view.objects_read();
    }
    assert!(read <= 150 * 15, "{read}");
}

#[test]
fn an_autoscaler_queries_only_its_own_pods_if_that_contacts_fewer_nodes() {
    for (nodes, autoscalers, expected) in [(100, 1, None), (101, 1, Some("app=a")), (101, 11, None)] {
        let (cluster, mut pod) = (FakeCluster::new(), crate::world::template("Always"));
        add(&cluster, nodes, json!({"apiVersion": "v1", "kind": "Node"}));
        let spec = crate::world::owner("Always", json!({"replicas": 10}))["spec"].take();
        cluster.add(json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}, "spec": spec}));
        (pod["apiVersion"], pod["kind"]) = (json!("v1"), json!("Pod"));
        add(&cluster, 10, pod);
        let autoscaler = json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "spec": {
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}, "maxReplicas": 20,
        }});
        add(&cluster, autoscalers, autoscaler);

        let selectors = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&selectors);
        let readings: Readings = Box::new(move |_, query| {
            recorded.lock().push(query.first().map(|(_, value)| value.clone()));
            None
        });
        decide_last_key(
            &Autoscalers::new(Arc::new(Registry::with_builtins()), readings),
            &cluster,
        );
        assert_eq!(*selectors.lock(), [expected.map(str::to_owned)]);
    }
}
