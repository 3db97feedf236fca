//! Keeps a follower of a large cluster ready to lead. A new leader would otherwise decode and index all objects before
//! its controllers and its scheduler could start.

use std::sync::Arc;
use std::time::Duration;

use trierarch_api::{ObjectKey, Snapshot};
use trierarch_apiserver::ApiServer;
use trierarch_controllers::resources::PODS;
use trierarch_supervision::{Component, Context, StartError};

use crate::short_periods::ShortPeriods;

/// The time between two updates. A new leader still has to read what was written since the last one.
const INTERVAL: Duration = Duration::from_secs(10);
/// With fewer pods, a new leader starts quickly anyway, so followers save the memory.
const PODS_MIN: usize = 2000;

/// What a follower has prepared for its controllers and its scheduler.
#[derive(Default)]
pub(crate) struct Standby {
    pub(crate) controllers: Option<trierarch_controllers::standby::Standby>,
    pub(crate) scheduler: Option<trierarch_scheduler::Standby>,
}

/// The lock is held during an update, so that a new leader waits for the result instead of starting from nothing.
pub(crate) type SharedStandby = Arc<tokio::sync::Mutex<Standby>>;

/// The component that updates the standby on a follower.
#[derive(Clone)]
pub(crate) struct Updater {
    pub server: Arc<ApiServer>,
    pub periods: ShortPeriods,
    pub standby: SharedStandby,
}

pub(crate) enum Message {
    /// The pause after the last update has ended.
    UpdateDue,
}

impl Component for Updater {
    type Input = Self;
    type Message = Message;

    async fn start(updater: Self, context: &Context<Message>) -> Result<Self, StartError> {
        context.after(updater.periods.shorten(INTERVAL), Message::UpdateDue);
        Ok(updater)
    }

    async fn handle(&mut self, Message::UpdateDue: Message, context: &Context<Message>) {
        let outcome = self.update().await;
        context.record(&outcome);
        if let Err(error) = outcome {
            tracing::warn!(%error, "Could not prepare the controllers in advance");
        }

        context.after(self.periods.shorten(INTERVAL), Message::UpdateDue);
    }
}

impl Updater {
    /// Catches up with the store, or frees everything if the cluster is small. With short periods, every cluster counts
    /// as large, so that the soak test covers this code.
    async fn update(&self) -> Result<(), tokio::task::JoinError> {
        let mut standby = Arc::clone(&self.standby).lock_owned().await;
        let earlier = std::mem::take(&mut *standby);
        let snapshot = self.server.snapshot();
        if self.periods.0.is_none() && !is_large(snapshot.view.range(&ObjectKey::prefix(&PODS, None), None)) {
            return Ok(());
        }

        trierarch_supervision::spawn_blocking(move || *standby = earlier.advance(Arc::new(snapshot))).await
    }
}

impl Standby {
    fn advance(self, snapshot: Arc<dyn Snapshot>) -> Self {
        let controllers = trierarch_controllers::standby::Standby::prepare(self.controllers, Arc::clone(&snapshot));
        let config = trierarch_scheduler::Config::default();
        Self {
            controllers: Some(controllers),
            scheduler: Some(trierarch_scheduler::Standby::prepare(self.scheduler, snapshot, config)),
        }
    }
}

fn is_large(mut pods: impl Iterator) -> bool {
    pods.nth(PODS_MIN - 1).is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use trierarch_controllers::resources::NODES;
    use trierarch_controllers::{Cluster, DeleteOptions, Manager};
    use trierarch_scheduler::Scheduler;

    use super::*;
    use crate::encryption::Config;
    use crate::encryption::tests::fixture::{Master, new_bundle};
    use crate::local::InProcess;

    /// Returns a pod that takes a whole node.
    fn pod(name: &str, node: &str) -> Value {
        let container = json!({"name": "c", "image": "i", "resources": {"requests": {"cpu": "1"}}});
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "n", "labels": {"app": name}},
            "spec": {"nodeName": node, "containers": [container], "tolerations": [{"operator": "Exists"}]}})
    }

    #[test]
    fn only_a_large_cluster_is_prepared() {
        assert!(is_large(0..PODS_MIN) && !is_large(1..PODS_MIN));
    }

    #[actix_rt::test]
    async fn a_new_leader_sees_what_was_written_after_the_last_update() {
        let (dir, bundle) = (tempfile::tempdir().unwrap(), new_bundle());
        let master = Master::alone(dir.path(), &bundle, Config::default()).await.unwrap();
        let cluster = Arc::new(InProcess::new(master.local()));
        for object in [
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "n"}}),
            json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default", "namespace": "n"}}),
            pod("deleted", "n1"),
        ] {
            cluster.ensure(object).await.unwrap();
        }
        let standby = Standby::default().advance(cluster.snapshot());
        for name in ["n1", "n2"] {
            let node = json!({"metadata": {"name": name}, "status": {"allocatable": {"cpu": "1", "pods": "9"}}});
            cluster.create(&NODES, "", node).await.unwrap();
        }
        let earlier = cluster.snapshot();
        let standby = standby.advance(Arc::clone(&earlier));

        let at_once = DeleteOptions {
            grace_period_seconds: Some(0),
            ..DeleteOptions::default()
        };
        cluster
            .delete(&ObjectKey::new(PODS, "n", "deleted"), at_once)
            .await
            .unwrap();
        let template = json!({"metadata": {"labels": {"app": "orphan"}}, "spec": pod("orphan", "n2")["spec"]});
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "r", "namespace": "n"},
            "spec": {"replicas": 1, "selector": {"matchLabels": {"app": "orphan"}}, "template": template}});
        for object in [pod("orphan", "n2"), pod("pending", ""), owner] {
            cluster.ensure(object).await.unwrap();
        }
        assert_eq!(cluster.snapshot().changes_since(&*earlier, &PODS).unwrap().len(), 3);

        let (clock, mut changes) = (trierarch_controllers::clock::system(), cluster.subscribe());
        let as_cluster = Arc::clone(&cluster) as Arc<dyn Cluster>;
        let mut controllers =
            trierarch_controllers::all(&as_cluster, &trierarch_controllers::Config::default(), clock());
        controllers.retain(|controller| controller.name() == "replicaset-controller");
        let _controllers = Manager::start_from(as_cluster, Arc::clone(&clock), controllers, standby.controllers).await;
        let config = trierarch_scheduler::Config::default();
        let _scheduler = Scheduler::start_from(Arc::clone(&cluster) as _, clock, config, standby.scheduler).await;
        let get = |name| cluster.snapshot().get(&PODS, "n", name).unwrap();
        let waiting = async {
            while get("pending").pod().node.is_empty() || get("orphan").controller().is_none() {
                changes.recv().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), waiting).await.unwrap();
        assert_eq!(get("pending").pod().node, "n1");
        assert_eq!(cluster.snapshot().list(&PODS, None).len(), 2);
    }
}
