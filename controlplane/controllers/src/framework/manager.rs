//! Declares the controllers' part of the leader's supervision tree.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use trierarch_supervision::Child;

use super::dispatcher::Dispatcher;
use super::factory::Factory;
use super::full_pass::FullPass;
use super::slot::{Gauges, Shared, Slot};
use super::standby::Standby;
use crate::clock::Clock;
use crate::cluster::Cluster;
pub use crate::deprecated::manager::*;
use crate::events::{EventQueue, EventWriter};
use crate::runner::Runner;

/// The settings of the controllers.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster's pod CIDR, such as `10.244.0.0/16`.
    pub cluster_cidr: String,
    /// The prefix length of each node's pod CIDR.
    pub node_mask: u8,
    /// The PEM bundle with which clients verify the API server. It is published as `kube-root-ca.crt`.
    pub root_ca_pem: String,
    /// The time without a heartbeat after which a node is considered unreachable.
    pub node_grace: Duration,
    /// The maximum number of finished pods to keep. The oldest are deleted first.
    pub terminated_pods_max: usize,
    /// The time after its last occurrence at which an Event is deleted.
    pub event_ttl: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            cluster_cidr: "10.244.0.0/16".to_owned(),
            node_mask: 24,
            root_ca_pem: String::new(),
            node_grace: Duration::from_millis(2500),
            terminated_pods_max: 12_500,
            event_ttl: Duration::from_secs(3600),
        }
    }
}

/// Internal: the controllers of one term, with what outlives their restarts.
#[doc(hidden)]
#[derive(Clone)]
pub struct ControllerGroup {
    cluster: Arc<dyn Cluster>,
    clock: Clock,
    controllers: Vec<(Factory, Arc<Gauges>)>,
    events: EventQueue,
    standby: Arc<Mutex<Option<Standby>>>,
}

impl ControllerGroup {
    /// `standby` is what this master has prepared as a follower.
    pub fn new(cluster: Arc<dyn Cluster>, clock: Clock, factories: Vec<Factory>, standby: Option<Standby>) -> Self {
        Self {
            events: EventQueue::new(Arc::clone(&cluster), Arc::clone(&clock)),
            cluster,
            clock,
            controllers: factories.into_iter().map(|factory| (factory, Arc::default())).collect(),
            standby: Arc::new(Mutex::new(standby)),
        }
    }

    /// Declares the controllers' thread. Start it on the leader, after a linearizable read in the leader's own term.
    pub fn child(&self) -> Child {
        let group = self.clone();
        Child::thread("controllers", move || group.children())
    }

    pub(crate) fn children(&self) -> Vec<Child> {
        let controllers = self.controllers.iter().cloned();
        let slots = controllers.map(|(factory, gauges)| Rc::new(Slot::new(factory, gauges, Arc::clone(&self.clock))));
        let shared = Rc::new(Shared {
            cluster: Arc::clone(&self.cluster),
            slots: slots.collect(),
            index: RefCell::default(),
            is_dispatching: Cell::new(false),
            full_pass: watch::Sender::new(()),
        });

        // The runners decide only while the dispatcher runs, so they all begin and stop together.
        let mut children = vec![Child::new::<EventWriter>("event-writer", self.events.clone())];
        children.extend(
            shared
                .slots
                .iter()
                .map(|slot| self.runner(Rc::clone(slot), Rc::clone(&shared))),
        );
        children.extend([
            Child::new::<Dispatcher>("dispatcher", (Rc::clone(&shared), Arc::clone(&self.standby))),
            Child::new::<FullPass>("full-pass", shared),
        ]);
        children
    }

    fn runner(&self, slot: Rc<Slot>, shared: Rc<Shared>) -> Child {
        let name = slot.factory.name();
        let recorder = self.events.recorder(name);
        Child::actor(name, move |scope, _| {
            Runner::new(Rc::clone(&slot), Rc::clone(&shared), recorder.clone(), scope)
        })
    }

    /// Returns a function that counts what the controllers hold, by the label `kind` of the gauge
    /// `trierarch_live_objects`.
    pub fn live_objects(&self) -> impl Fn() -> Vec<(&'static str, usize)> + Send + Sync + use<> {
        let all = self.controllers.clone();
        move || {
            let sum = |count: fn(&Gauges) -> usize| all.iter().map(|(_, gauges)| count(gauges)).sum::<usize>();
            vec![
                ("controller_timer", sum(|one| one.queue.lock().timers())),
                ("controller_queue_entry", sum(|one| one.queue.lock().entries())),
                (
                    "controller_cache_entry",
                    sum(|one| one.remembered.load(Ordering::Relaxed)),
                ),
            ]
        }
    }

    /// Returns the source of the Prometheus metrics of the controllers' queues.
    pub fn metrics(&self) -> Arc<trierarch_metrics::Source> {
        let all = self.controllers.clone();
        Arc::new(move |scrape| {
            for (factory, gauges) in &all {
                gauges.queue.lock().collect(factory.name(), scrape);
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use trierarch_api::ObjectKey;

    use super::*;
    use crate::fake::FakeCluster;
    use crate::resources::{CONFIG_MAPS, DEPLOYMENTS, ENDPOINT_SLICES, EVENTS, PODS, SERVICE_ACCOUNTS};
    use crate::runner::Controller;

    /// Waits until `condition` returns true, checking after each change.
    async fn wait_until(cluster: &FakeCluster, what: &str, condition: impl Fn(&FakeCluster) -> bool) {
        let mut changes = cluster.subscribe();
        let waiting = async {
            while !condition(cluster) {
                changes.recv().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), waiting)
            .await
            .unwrap_or_else(|_| panic!("timed out waiting until {what}"));
    }

    #[actix::test]
    async fn dependents_of_a_deployment_are_created_and_garbage_collected() {
        let cluster = FakeCluster::new();
        let handle = Manager::start(
            Arc::clone(&cluster) as Arc<dyn Cluster>,
            crate::clock::system(),
            Config::default(),
        )
        .await;
        cluster.add(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}}));
        cluster.add(
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}}),
        );
        let deployment = cluster.add(json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}},
                "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}},
        }));
        wait_until(&cluster, "there are pods", |cluster| cluster.list(&PODS).len() == 3).await;
        wait_until(
            &cluster,
            "the namespace has its ServiceAccount and root CA",
            |cluster| {
                cluster.get(&SERVICE_ACCOUNTS, "default", "default").is_some()
                    && cluster.get(&CONFIG_MAPS, "default", "kube-root-ca.crt").is_some()
            },
        )
        .await;
        wait_until(&cluster, "there is a slice", |cluster| {
            cluster.list(&ENDPOINT_SLICES).len() == 1
        })
        .await;
        wait_until(&cluster, "an Event is recorded", |cluster| {
            cluster
                .list(&EVENTS)
                .iter()
                .any(|event| event.value()["reason"] == "SuccessfulCreate")
        })
        .await;
        cluster
            .delete(&deployment.key(), crate::cluster::DeleteOptions::default())
            .await
            .expect("the deployment can be deleted");
        wait_until(&cluster, "dependents are gone", |cluster| {
            cluster.list(&PODS).is_empty()
        })
        .await;
        handle.stop().await;
        cluster.add(json!({
            "apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "late"},
            "spec": {"replicas": 1, "selector": {"matchLabels": {"app": "late"}},
                "template": {"metadata": {"labels": {"app": "late"}}, "spec": {}}},
        }));
        tokio::task::yield_now().await;
        assert!(
            cluster.list(&PODS).is_empty() && cluster.list(&DEPLOYMENTS).is_empty(),
            "no controller acts after the stop"
        );
    }

    struct PanickingController(std::sync::atomic::AtomicUsize);

    impl Controller for PanickingController {
        fn name(&self) -> &'static str {
            "poisoned"
        }

        fn all(&self, view: &dyn trierarch_api::Snapshot) -> Vec<trierarch_api::ObjectKey> {
            view.list(&CONFIG_MAPS, None).iter().map(|map| map.key()).collect()
        }

        fn wake(
            &self,
            change: &trierarch_api::snapshot::Change,
            _: &dyn trierarch_api::Snapshot,
            keys: &mut Vec<trierarch_api::ObjectKey>,
        ) {
            keys.extend(change.new.as_ref().map(|map| map.key()));
            assert!(keys.iter().all(|key| key.name != "poison"), "poison");
        }

        fn decide(&self, key: &trierarch_api::ObjectKey, context: &crate::runner::Context<'_>) -> crate::action::Plan {
            let tries = self.0.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
            assert!(key.name != "poison" || tries > 3, "poison");
            let mut plan = crate::action::Plan::nothing();
            if let Some(map) = context.view.get(&CONFIG_MAPS, &key.namespace, &key.name)
                && map.labels.is_empty()
            {
                plan.actions.push(crate::action::Action::merge(
                    &map,
                    json!({"metadata": {"labels": {"seen": "yes"}}}),
                ));
            }
            plan
        }
    }

    #[actix::test]
    async fn a_panic_affects_only_its_key_and_is_retried() {
        let cluster = FakeCluster::new();
        for name in ["other", "poison"] {
            cluster.add(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}));
        }
        let controllers: Vec<Arc<dyn Controller>> =
            vec![Arc::new(PanickingController(std::sync::atomic::AtomicUsize::new(0)))];
        let as_cluster = Arc::clone(&cluster) as Arc<dyn Cluster>;
        let handle = Manager::start_these(as_cluster, crate::clock::system(), controllers).await;
        wait_until(&cluster, "both are labelled", |cluster| {
            cluster.list(&CONFIG_MAPS).iter().all(|map| !map.labels.is_empty())
        })
        .await;
        // The dispatcher meets the change of "poison" first.
        cluster.add(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "later"}}));
        wait_until(&cluster, "a later change is dispatched", |cluster| {
            cluster.list(&CONFIG_MAPS).iter().all(|map| !map.labels.is_empty())
        })
        .await;
        handle.stop().await;
    }

    #[actix::test]
    async fn the_dependents_of_an_unreadable_owner_are_kept() {
        let cluster = FakeCluster::new();
        let owner = cluster.add(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "owner"}}));
        let add_dependent = |name: &str, owner_name: &str| {
            let reference = json!({"apiVersion": "v1", "kind": "Secret", "name": owner_name, "uid": owner.uid.0});
            let metadata = json!({"name": name, "ownerReferences": [reference]});
            cluster.add(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}));
        };
        add_dependent("kept", "owner");
        add_dependent("orphan", "deleted");
        cluster.make_unreadable(&owner.key());
        let as_cluster = Arc::clone(&cluster) as Arc<dyn Cluster>;
        let handle = Manager::start(as_cluster, crate::clock::system(), Config::default()).await;
        // The garbage collector takes its keys in order.
        let exists = |cluster: &FakeCluster, name| cluster.get(&CONFIG_MAPS, "default", name).is_some();
        wait_until(&cluster, "the orphan is deleted", |cluster| !exists(cluster, "orphan")).await;
        handle.stop().await;
        assert!(exists(&cluster, "kept"));
    }

    /// A controller that requeues each ConfigMap after a fixed delay, and ignores all changes.
    struct Requeuing {
        delay: Duration,
        decisions: tokio::sync::watch::Sender<usize>,
    }

    impl Controller for Requeuing {
        fn name(&self) -> &'static str {
            "requeuing"
        }

        fn all(&self, view: &dyn trierarch_api::Snapshot) -> Vec<ObjectKey> {
            view.list(&CONFIG_MAPS, None).iter().map(|map| map.key()).collect()
        }

        fn wake(&self, _: &trierarch_api::snapshot::Change, _: &dyn trierarch_api::Snapshot, _: &mut Vec<ObjectKey>) {}

        fn decide(&self, key: &ObjectKey, context: &crate::runner::Context<'_>) -> crate::action::Plan {
            self.decisions.send_modify(|count| *count += 1);
            crate::action::Plan {
                requeue_after: context.get(key).map(|_| self.delay),
                ..crate::action::Plan::nothing()
            }
        }
    }

    /// Starts [`Requeuing`] on one ConfigMap, and returns after `count` reconciliations.
    async fn requeuing(cluster: &Arc<FakeCluster>, delay: Duration, count: usize) -> (Handle, ObjectKey) {
        let key = cluster
            .add(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}}))
            .key();
        let (decisions, mut reconcile_count) = tokio::sync::watch::channel(0);
        let controllers: Vec<Arc<dyn Controller>> = vec![Arc::new(Requeuing { delay, decisions })];
        let handle = Manager::start_these(
            Arc::clone(cluster) as Arc<dyn Cluster>,
            crate::clock::system(),
            controllers,
        )
        .await;
        tokio::time::timeout(
            Duration::from_secs(20),
            reconcile_count.wait_for(|reconciled| *reconciled >= count),
        )
        .await
        .unwrap()
        .unwrap();
        (handle, key)
    }

    #[actix::test]
    async fn a_plan_that_requeues_at_once_causes_no_busy_loop() {
        let started_at = tokio::time::Instant::now();
        let (handle, _) = requeuing(&FakeCluster::new(), Duration::ZERO, 9).await;
        assert!(started_at.elapsed() >= Duration::from_millis(250));
        handle.stop().await;
    }

    #[actix::test]
    async fn a_timer_is_cancelled_when_its_object_is_deleted() {
        let cluster = FakeCluster::new();
        let (handle, key) = requeuing(&cluster, Duration::from_secs(86_400), 1).await;
        let counts = handle.live_objects();
        let until_timers = async |count: usize| {
            let mut poll_interval = tokio::time::interval(Duration::from_millis(5));
            while !counts().contains(&("controller_timer", count)) {
                poll_interval.tick().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), until_timers(1))
            .await
            .unwrap();
        cluster
            .delete(&key, crate::cluster::DeleteOptions::default())
            .await
            .unwrap();
        tokio::time::timeout(Duration::from_secs(20), until_timers(0))
            .await
            .unwrap();
        handle.stop().await;
    }
}
