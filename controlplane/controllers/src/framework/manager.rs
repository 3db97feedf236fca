//! Starts all controllers when this master becomes the leader, and stops them when it loses leadership.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Arbiter};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use trierarch_api::{ObjectKey, Snapshot};

use super::full_pass::FullPass;
use super::standby::{self, Standby};
use crate::cached_snapshot::CachedSnapshot;
use crate::clock::Clock;
use crate::cluster::{Cluster, Notice};
use crate::events::Recorders;
use crate::index::Index;
use crate::runner::{Controller, Runner, Running, SharedQueue, Stop, isolate};

/// The maximum number of changes that are dispatched with one snapshot.
const NOTICE_BATCH_MAX: usize = 2048;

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

/// Starts the controllers on the leading master.
pub struct Manager {}

/// A handle to the running controllers. Dropping it stops them.
pub struct Handle {
    arbiter: Arbiter,
    running: Vec<Running>,
    recorders: Arc<Recorders>,
    stop: Option<oneshot::Sender<()>>,
}

impl Manager {
    /// Starts all controllers on a dedicated thread. Call it on the leader, after a linearizable read in the leader's
    /// own term, inside an actix `System`.
    pub async fn start(cluster: Arc<dyn Cluster>, clock: Clock, config: Config) -> Handle {
        let controllers = crate::all_with_clock(&cluster, &clock, &config, clock());
        Self::start_these(cluster, clock, controllers).await
    }

    /// Starts the given controllers.
    pub async fn start_these(cluster: Arc<dyn Cluster>, clock: Clock, controllers: Vec<Arc<dyn Controller>>) -> Handle {
        Self::start_from(cluster, clock, controllers, None).await
    }

    /// Like [`Manager::start_these`], but reuses what this master has prepared as a follower.
    pub async fn start_from(
        cluster: Arc<dyn Cluster>,
        clock: Clock,
        controllers: Vec<Arc<dyn Controller>>,
        standby: Option<Standby>,
    ) -> Handle {
        let arbiter = Arbiter::new();
        let (ready, started) = oneshot::channel();
        let (stop, stopped) = oneshot::channel();
        arbiter.spawn(async move {
            // Subscribe first, so that no change is missed between the initial list and the start of the stream.
            let changes = cluster.subscribe();
            let index = Arc::<Mutex<Index>>::default();
            let full_pass = FullPass::default();
            let recorders = Arc::new(Recorders::start(Arc::clone(&cluster), clock.clone()));
            let running: Vec<Running> = controllers
                .into_iter()
                .map(|controller| {
                    let queue = SharedQueue::default();
                    let recorder = recorders.recorder(controller.name());
                    let runner = Runner::new(
                        Arc::clone(&controller),
                        Arc::clone(&cluster),
                        clock.clone(),
                        recorder,
                        queue.clone(),
                        Arc::clone(&index),
                        Arc::clone(&full_pass.may_continue),
                    )
                    .start();
                    Running {
                        controller,
                        queue,
                        runner,
                        clock: clock.clone(),
                    }
                })
                .collect();
            if ready.send((running.clone(), recorders)).is_err() {
                return;
            }
            // The tasks stop with the arbiter.
            actix::spawn(full_pass.clone().run(running.clone(), clock));
            actix::spawn(full_pass.clone().scan(Arc::clone(&cluster), running.clone()));
            // No other task has run on this thread yet, so no controller decides anything before the index is complete.
            {
                let snapshot = cluster.snapshot();
                *index.lock() = standby::index_of(&*snapshot, standby);
                full_pass.begin(&CachedSnapshot::new(&*snapshot).with_index(&index.lock()), &running);
            }
            dispatch(cluster, changes, running, index, full_pass, stopped).await;
        });
        let (running, recorders) = started
            .await
            .expect("the arbiter was just started and its first task sends before it can end");
        Handle {
            arbiter,
            running,
            recorders,
            stop: Some(stop),
        }
    }
}

async fn dispatch(
    cluster: Arc<dyn Cluster>,
    mut changes: tokio::sync::mpsc::Receiver<Notice>,
    running: Vec<Running>,
    index: Arc<Mutex<Index>>,
    full_pass: FullPass,
    mut stopped: oneshot::Receiver<()>,
) {
    for running in &running {
        if let Some(alarms) = running.controller.alarms() {
            // The task stops with the arbiter.
            actix::spawn(forward_alarms(alarms, running.clone()));
        }
    }
    let mut notices = Vec::new();
    loop {
        tokio::select! {
            _ = &mut stopped => return,
            count = changes.recv_many(&mut notices, NOTICE_BATCH_MAX) => if count == 0 {
                return;
            },
        }
        dispatch_batch(
            &*cluster.snapshot(),
            &mut index.lock(),
            &running,
            &full_pass,
            std::mem::take(&mut notices),
        );
        if !changes.is_empty() {
            // Let the runners make progress, however many changes arrive.
            tokio::task::yield_now().await;
        }
    }
}

async fn forward_alarms(mut alarms: tokio::sync::mpsc::UnboundedReceiver<ObjectKey>, running: Running) {
    while let Some(key) = alarms.recv().await {
        running.wake(vec![key]);
    }
}

fn dispatch_batch(
    snapshot: &dyn Snapshot,
    index: &mut Index,
    running: &[Running],
    full_pass: &FullPass,
    notices: Vec<Notice>,
) {
    let mut changes = Vec::with_capacity(notices.len());
    for notice in notices {
        match notice {
            Notice::Changed(change) => {
                index.apply(&change);
                changes.push(change);
            }
            Notice::Resync => {
                *index = Index::build(snapshot);
                full_pass.begin(&CachedSnapshot::new(snapshot).with_index(index), running);
            }
        }
    }
    let view = CachedSnapshot::new(snapshot).with_index(index);
    for change in changes {
        let deleted = change
            .old
            .as_ref()
            .filter(|_| change.new.is_none())
            .map(|old| old.key());
        for running in running {
            // Reconcile a deleted object once more, which cancels its timer.
            let mut keys = Vec::from_iter(
                deleted
                    .as_ref()
                    .filter(|key| running.queue.0.lock().may_have_timer(key))
                    .cloned(),
            );
            let object = change.new.as_deref().or(change.old.as_deref());
            isolate(running.controller.name(), object, || {
                running.controller.wake(&change, &view, &mut keys)
            });
            running.wake(keys);
        }
    }
}

impl Handle {
    /// Returns a function that counts what the controllers hold, by the label `kind` of the gauge
    /// `trierarch_live_objects`.
    pub fn live_objects(&self) -> impl Fn() -> Vec<(&'static str, usize)> + Send + Sync + use<> {
        let all: Vec<_> = self
            .running
            .iter()
            .map(|running| (Arc::clone(&running.controller), running.queue.clone()))
            .collect();
        move || {
            vec![
                (
                    "controller_timer",
                    all.iter().map(|(_, queue)| queue.0.lock().timers()).sum(),
                ),
                (
                    "controller_queue_entry",
                    all.iter().map(|(_, queue)| queue.0.lock().entries()).sum(),
                ),
                (
                    "controller_cache_entry",
                    all.iter().map(|(controller, _)| controller.remembered()).sum(),
                ),
            ]
        }
    }

    /// Returns the source of the Prometheus metrics of the controllers' queues.
    pub fn metrics(&self) -> Arc<trierarch_metrics::Source> {
        let named = |running: &Running| (running.controller.name(), running.queue.clone());
        let queues: Vec<_> = self.running.iter().map(named).collect();
        Arc::new(move |scrape| {
            for (name, queue) in &queues {
                queue.0.lock().collect(name, scrape);
            }
        })
    }

    /// Stops all controllers. Writes in flight complete or are rejected by leader fencing, and no new write starts.
    pub async fn stop(mut self) {
        if let Some(stop) = self.stop.take()
            && stop.send(()).is_err()
        {
            tracing::debug!("Dispatcher had already stopped");
        }
        self.recorders.stop();
        for Running { runner, .. } in &self.running {
            if let Err(error) = runner.send(Stop).await {
                tracing::debug!(error = %error, "Controller had already stopped");
            }
        }
        self.arbiter.stop();
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.recorders.stop();
        self.arbiter.stop();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fake::FakeCluster;
    use crate::resources::{CONFIG_MAPS, DEPLOYMENTS, ENDPOINT_SLICES, EVENTS, PODS, SERVICE_ACCOUNTS};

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
