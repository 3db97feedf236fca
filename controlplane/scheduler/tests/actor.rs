//! Tests of the actor with an in-memory cluster: pods are bound, Events are recorded, and nothing is written after the
//! stop.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use trierarch_api::snapshot::Change;
use trierarch_api::{ApiError, GroupResource, IndexTerm, Object, ObjectKey, Registry, Snapshot};
use trierarch_scheduler::{Config, Handle, Notice, PodId, Scheduler, SchedulerCluster, SchedulerGroup};
use trierarch_supervision::Components;

const PODS: GroupResource = GroupResource::new("", "pods");
const EVENTS: GroupResource = GroupResource::new("", "events");
const NODES: GroupResource = GroupResource::new("", "nodes");

#[derive(Clone, Default)]
struct View(BTreeMap<ObjectKey, Arc<Object>>);

impl Snapshot for View {
    fn revision(&self) -> u64 {
        0
    }

    fn get(&self, resource: &GroupResource, namespace: &str, name: &str) -> Option<Arc<Object>> {
        self.0.get(&ObjectKey::new(resource.clone(), namespace, name)).cloned()
    }

    fn list(&self, resource: &GroupResource, _: Option<&str>) -> Vec<Arc<Object>> {
        self.0
            .iter()
            .filter(|(key, _)| key.resource == *resource)
            .map(|(_, object)| Arc::clone(object))
            .collect()
    }

    fn by_term(&self, _: &GroupResource, _: Option<&str>, _: &IndexTerm) -> Vec<Arc<Object>> {
        Vec::new()
    }
}

#[derive(Default)]
struct Fake {
    view: Mutex<View>,
    subscribers: Mutex<Vec<mpsc::Sender<Notice>>>,
    events: Mutex<Vec<Value>>,
    statuses: Mutex<Vec<Value>>,
    refuse_next_bind: Mutex<bool>,
    /// Holding the write lock blocks bindings and deletions before they complete.
    write_gate: tokio::sync::RwLock<()>,
    /// The thread on which each binding or deletion started.
    write_threads: Mutex<Vec<ThreadId>>,
    write_signal: tokio::sync::Notify,
}

impl Fake {
    fn put(&self, resource: GroupResource, value: &Value) -> Arc<Object> {
        let kind = Registry::with_builtins().by_storage(&resource).unwrap();
        let new = Arc::new(Object::from_value(kind, value, 1).unwrap());
        let old = self.view.lock().0.insert(new.key(), Arc::clone(&new));
        let change = Arc::new(Change {
            resource,
            revision: 1,
            old,
            new: Some(Arc::clone(&new)),
        });
        self.subscribers
            .lock()
            .retain(|subscriber| subscriber.try_send(Notice::Changed(Arc::clone(&change))).is_ok());
        new
    }

    async fn begin(&self) {
        self.write_threads.lock().push(thread::current().id());
        self.write_signal.notify_waiters();
        drop(self.write_gate.read().await);
    }

    async fn start(self: &Arc<Self>) -> Handle {
        Scheduler::start(
            Arc::clone(self) as Arc<dyn SchedulerCluster>,
            Arc::new(jiff::Timestamp::now),
            Config::default(),
        )
        .await
    }

    fn node_of(&self, pod: &str) -> Option<String> {
        let pod = self.view.lock().get(&PODS, "default", pod)?;
        pod.value()["spec"]["nodeName"].as_str().map(str::to_owned)
    }

    async fn wait_until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        let waiting = async {
            loop {
                let wrote = self.write_signal.notified();
                if condition(self) {
                    return;
                }
                wrote.await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), waiting)
            .await
            .unwrap_or_else(|_| panic!("timed out waiting until {what}"));
    }
}

#[async_trait]
impl SchedulerCluster for Fake {
    fn snapshot(&self) -> Arc<dyn Snapshot> {
        Arc::new(self.view.lock().clone())
    }

    fn subscribe(&self) -> mpsc::Receiver<Notice> {
        let (sender, receiver) = mpsc::channel(1024);
        self.subscribers.lock().push(sender);
        receiver
    }

    async fn bind(&self, pod: &PodId, node: &str) -> Result<(), ApiError> {
        if std::mem::take(&mut *self.refuse_next_bind.lock()) {
            return Err(ApiError::unavailable("not now"));
        }
        self.begin().await;
        let before = self.view.lock().get(&PODS, &pod.namespace, &pod.name).unwrap();
        assert_eq!(before.uid.0, pod.uid);
        let mut value = Value::clone(&before.value());
        assert!(value["spec"]["nodeName"].is_null(), "bound twice");
        value["spec"]["nodeName"] = json!(node);
        self.put(PODS, &value);
        self.write_signal.notify_waiters();
        Ok(())
    }

    async fn patch_pod_status(&self, _: &PodId, patch: Value) -> Result<(), ApiError> {
        self.statuses.lock().push(patch);
        self.write_signal.notify_waiters();
        Ok(())
    }

    async fn delete_pod(&self, _: &PodId) -> Result<(), ApiError> {
        self.begin().await;
        Ok(())
    }

    async fn create_event(&self, _: &str, event: Value) -> Result<(), ApiError> {
        if event["reason"] == "FailedScheduling" {
            self.put(EVENTS, &event);
        }
        self.events.lock().push(event);
        self.write_signal.notify_waiters();
        Ok(())
    }

    async fn patch_event(&self, event: &Object, patch: Value) -> Result<(), ApiError> {
        let mut value = Value::clone(&event.value());
        value["count"] = patch["count"].clone();
        self.put(EVENTS, &value);
        self.write_signal.notify_waiters();
        Ok(())
    }
}

fn pod(name: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "default", "uid": name}, "spec": {"containers": [{"name": "c", "image": "i",
        "resources": {"requests": {"cpu": "1"}}}]}})
}

fn node(name: &str) -> Value {
    json!({"metadata": {"name": name, "uid": name}, "status": {"allocatable": {"cpu": "2", "memory": "1Gi", "pods": "110"}}})
}

#[actix::test]
async fn pods_are_bound_and_events_are_recorded() {
    let cluster = Arc::new(Fake::default());
    cluster.put(PODS, &pod("before"));
    *cluster.refuse_next_bind.lock() = true;
    let handle = cluster.start().await;
    cluster
        .wait_until("the pod is marked unschedulable", |cluster| {
            !cluster.statuses.lock().is_empty()
        })
        .await;
    let condition = cluster.statuses.lock()[0]["status"]["conditions"][0].clone();
    assert_eq!(
        (condition["type"].as_str(), condition["reason"].as_str()),
        (Some("PodScheduled"), Some("Unschedulable"))
    );
    cluster.put(NODES, &node("n1"));
    cluster.put(PODS, &pod("after"));
    cluster
        .wait_until("both are placed", |cluster| {
            cluster.node_of("before").is_some() && cluster.node_of("after").is_some()
        })
        .await;
    cluster
        .wait_until("the Scheduled event is recorded", |cluster| {
            cluster
                .events
                .lock()
                .iter()
                .any(|event| event["message"] == "Successfully assigned default/after to n1")
        })
        .await;
    cluster.put(PODS, &pod("full"));
    cluster
        .wait_until("the last is refused", |cluster| {
            cluster.events.lock().iter().any(|event| {
                event["reason"] == "FailedScheduling"
                    && event["message"]
                        .as_str()
                        .unwrap()
                        .starts_with("0/1 nodes are available: 1 Insufficient cpu.")
            })
        })
        .await;
    handle.stop().await;
    cluster.put(NODES, &node("n2"));
    tokio::task::yield_now().await;
    assert!(cluster.node_of("full").is_none(), "nothing is bound after the stop");
}

#[actix::test]
async fn a_repeated_failure_is_counted_in_one_event_across_leaders() {
    let cluster = Arc::new(Fake::default());
    cluster.put(PODS, &pod("pending"));
    for count in 1..=3 {
        let handle = cluster.start().await;
        let is_counted = |cluster: &Fake| {
            let events = cluster.view.lock().list(&EVENTS, None);
            events
                .iter()
                .any(|event| event.value()["count"].as_i64() >= Some(count))
        };
        cluster.wait_until("the failure is counted", is_counted).await;
        handle.stop().await;
    }
    assert_eq!(cluster.view.lock().list(&EVENTS, None).len(), 1);
}

#[actix::test]
async fn a_repeated_failure_keeps_the_time_of_the_first() {
    let (cluster, mut pending) = (Arc::new(Fake::default()), pod("pending"));
    let first = "2020-01-01T00:00:00Z";
    pending["status"] =
        json!({"conditions": [{"type": "PodScheduled", "status": "False", "lastTransitionTime": first}]});
    cluster.put(PODS, &pending);
    let _running = cluster.start().await;
    let is_marked = |cluster: &Fake| !cluster.statuses.lock().is_empty();
    cluster.wait_until("the pod is marked unschedulable", is_marked).await;
    let condition = cluster.statuses.lock()[0]["status"]["conditions"][0].clone();
    assert_eq!(condition["reason"], "Unschedulable");
    assert_eq!(condition["lastTransitionTime"], first);
}

#[actix::test]
async fn a_burst_is_bound_on_several_threads() {
    let (cluster, max_in_flight) = (Arc::new(Fake::default()), Config::default().in_flight_max);
    let names: Vec<String> = (0..max_in_flight + 20).map(|number| number.to_string()).collect();
    for name in &names {
        cluster.put(NODES, &node(name));
        cluster.put(PODS, &pod(name));
    }
    let held = cluster.write_gate.write().await;
    let _running = cluster.start().await;
    cluster
        .wait_until("the maximum number of binds has started", |cluster| {
            cluster.write_threads.lock().len() == max_in_flight
        })
        .await;
    let threads: HashSet<ThreadId> = cluster.write_threads.lock().iter().copied().collect();
    assert_eq!(threads.len() > 1, thread::available_parallelism().unwrap().get() > 1);
    drop(held);
    cluster
        .wait_until("every pod has an event", |cluster| {
            cluster.events.lock().len() == names.len()
        })
        .await;
    assert!(names.iter().all(|name| cluster.node_of(name).is_some()));
}

#[actix::test]
async fn victims_are_deleted_concurrently_before_the_node_is_nominated() {
    let cluster = Arc::new(Fake::default());
    cluster.put(NODES, &node("n1"));
    for name in ["a", "b"] {
        let mut victim = pod(name);
        victim["spec"]["nodeName"] = json!("n1");
        cluster.put(PODS, &victim);
    }
    let mut important = pod("important");
    important["spec"]["priority"] = json!(10);
    important["spec"]["containers"][0]["resources"]["requests"]["cpu"] = json!("2");
    cluster.put(PODS, &important);
    let is_nominated = |cluster: &Fake| {
        cluster
            .statuses
            .lock()
            .iter()
            .any(|patch| patch["status"]["nominatedNodeName"] == "n1")
    };
    let held = cluster.write_gate.write().await;
    let _running = cluster.start().await;
    cluster
        .wait_until("both are being deleted", |cluster| {
            cluster.write_threads.lock().len() == 2
        })
        .await;
    assert!(!is_nominated(&cluster));
    drop(held);
    cluster.wait_until("the node is named", is_nominated).await;
}

#[actix::test]
async fn a_binding_in_flight_at_a_crash_completes_and_is_not_repeated() {
    let cluster = Arc::new(Fake::default());
    cluster.put(NODES, &node("n1"));
    cluster.put(PODS, &pod("before"));
    let held = cluster.write_gate.write().await;

    let group = SchedulerGroup::new(cluster.clone(), Arc::new(jiff::Timestamp::now), Config::default(), None);
    let components = Components::default();
    let _tree = components.start(vec![group.child()]);
    cluster
        .wait_until("the binding has begun", |cluster| {
            cluster.write_threads.lock().len() == 1
        })
        .await;

    let mut crashes = components.crashes();
    assert!(components.crash("scheduler"));
    crashes.changed().await.unwrap();
    cluster.put(PODS, &pod("after"));
    drop(held);

    cluster
        .wait_until("both have an Event", |cluster| cluster.events.lock().len() == 2)
        .await;
    assert!(cluster.node_of("before").is_some() && cluster.node_of("after").is_some());
    assert_eq!(cluster.write_threads.lock().len(), 2);
}
