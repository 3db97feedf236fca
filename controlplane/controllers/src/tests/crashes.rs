//! Crashes the components of the controllers' thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::json;
use trierarch_api::snapshot::Change;
use trierarch_api::{ApiError, ObjectKey, Snapshot};
use trierarch_supervision::{ComponentStatus, Components, State, Tree};

use crate::fake::FakeCluster;
use crate::resources::{CONFIG_MAPS, SERVICE_ACCOUNTS};
use crate::{Action, Context, ControllerGroup, Decision, Factory, FollowUp, Job, Reconciler, keys};

const NAME: &str = "accounts";

/// Creates a ServiceAccount for each ConfigMap, once a job has approved its key.
struct Accounts {
    approved: Vec<ObjectKey>,
    creates: Arc<AtomicUsize>,
}

impl Reconciler for Accounts {
    fn name(&self) -> &'static str {
        NAME
    }

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        keys::all(view, &CONFIG_MAPS, None)
    }

    fn wake(&mut self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        keys.extend(keys::changed(change, &CONFIG_MAPS));
    }

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        let mut decision = Decision::default();
        if context.get(key).is_none() || context.view.get(&SERVICE_ACCOUNTS, "default", &key.name).is_some() {
            return decision;
        }
        assert_ne!(key.name, "poison");

        if self.approved.contains(key) {
            self.creates.fetch_add(1, Ordering::SeqCst);
            let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": key.name}});
            return Action::create(SERVICE_ACCOUNTS, "default", account).into();
        }

        let approval = std::future::ready(key.clone());
        let ended = |this: &mut Self, key: Option<ObjectKey>| {
            this.approved.extend(key.clone());
            Vec::from_iter(key.map(FollowUp::Reconcile))
        };
        decision.follow_ups.push(FollowUp::Start(Job::new(|_| approval, ended)));
        decision
    }
}

struct Fixture {
    cluster: Arc<FakeCluster>,
    components: Components,
    creates: Arc<AtomicUsize>,
    _tree: Tree,
}

impl Fixture {
    async fn start() -> Self {
        Self::start_in(FakeCluster::new()).await
    }

    async fn start_in(cluster: Arc<FakeCluster>) -> Self {
        let creates = Arc::<AtomicUsize>::default();
        let counter = Arc::clone(&creates);
        let factory = Factory::new(move || Accounts {
            approved: Vec::new(),
            creates: Arc::clone(&counter),
        });
        let group = ControllerGroup::new(cluster.clone(), crate::clock::system(), vec![factory], None);

        let components = Components::default();
        let tree = components.start(vec![group.child()]);
        tree.started().await;
        Self {
            cluster,
            components,
            creates,
            _tree: tree,
        }
    }

    fn add(&self, name: &str) -> ObjectKey {
        self.cluster
            .add(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}))
            .key()
    }

    fn has_account(&self, name: &str) -> bool {
        self.cluster.get(&SERVICE_ACCOUNTS, "default", name).is_some()
    }

    fn status(&self, name: &str) -> ComponentStatus {
        self.components.list().into_iter().find(|one| one.name == name).unwrap()
    }

    async fn crash(&self, name: &str) {
        assert!(self.components.crash(name));
        until(|| self.status(name).restarts == 1).await;
    }
}

async fn until(condition: impl Fn() -> bool) {
    let mut interval = tokio::time::interval(Duration::from_millis(5));
    let waiting = async {
        while !condition() {
            interval.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), waiting).await.unwrap();
}

#[actix::test]
async fn a_change_during_the_restart_of_any_component_is_reconciled_once() {
    let fixture = Fixture::start().await;
    let components = fixture.components.list();
    for ComponentStatus { name, .. } in &components {
        fixture.crash(name).await;
        fixture.add(name);
        until(|| fixture.has_account(name) && fixture.status(name).state == State::Running).await;
    }
    assert_eq!(fixture.creates.load(Ordering::SeqCst), components.len());
}

#[actix::test]
async fn a_write_in_flight_at_a_crash_completes_and_is_not_planned_again() {
    for name in [NAME, "controllers"] {
        let cluster = FakeCluster::new();
        cluster.add(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "slow"}}));
        // The retries take far longer than the backoff of the restart.
        cluster.refuse_creates((0..10).map(|_| ApiError::unavailable("not now")).collect());
        let fixture = Fixture::start_in(cluster).await;
        until(|| fixture.creates.load(Ordering::SeqCst) == 1).await;

        fixture.crash(name).await;
        until(|| fixture.status(name).state == State::Running).await;
        assert!(fixture.has_account("slow"));
        assert_eq!(fixture.creates.load(Ordering::SeqCst), 1);
    }
}

#[actix::test]
async fn a_controller_is_failing_while_one_object_keeps_panicking_and_serves_the_others() {
    let fixture = Fixture::start().await;
    let poison = fixture.add("poison");
    until(|| fixture.status(NAME).state == State::Failing).await;

    fixture.add("other");
    until(|| fixture.has_account("other")).await;
    let status = fixture.status(NAME);
    assert_eq!((status.state, status.restarts), (State::Failing, 0));
    assert!(status.last_error.unwrap().message.contains("default/poison"));

    fixture.cluster.remove(&poison);
    until(|| fixture.status(NAME).state == State::Running).await;
}
