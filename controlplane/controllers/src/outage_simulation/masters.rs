//! One term of a leader: the real controllers with their queues, and models of the scheduler and the attacher.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::json;
use tokio::sync::mpsc::{Receiver, UnboundedReceiver};
use trierarch_api::ObjectKey;
use trierarch_api::json::{flag, has};
use trierarch_api::volumes::ATTACHMENTS;

use super::faults::Rng;
use crate::cluster::{Cluster as _, Notice};
use crate::fake::FakeCluster;
use crate::framework::locked::Locked;
use crate::node_lifecycle::{NodeLifecycle, NodeLiveness};
use crate::pod_facts::is_ready;
use crate::replica_set::{Flavour, ReplicaController};
use crate::resources::{NODES, PODS};
use crate::runner::{Context, Controller};

pub(super) struct Leader {
    pub(super) liveness: NodeLiveness,
    /// Each controller with its keys and when they are due.
    controllers: Vec<(Box<dyn Controller>, BTreeMap<ObjectKey, Timestamp>)>,
    changes: Receiver<Notice>,
    alarms: UnboundedReceiver<ObjectKey>,
}

impl Leader {
    /// Starts a new leader. If `failover_liveness` is set, the failover controller uses it instead of the leader's own
    /// liveness data.
    pub(super) fn elect(cluster: &Arc<FakeCluster>, failover_liveness: Option<NodeLiveness>) -> Self {
        let (clock, elected_at) = (Arc::clone(cluster), cluster.now());
        let node_liveness = NodeLiveness::new(Arc::new(move || clock.now()));
        let lifecycle = NodeLifecycle::with_liveness(node_liveness.clone(), Duration::from_millis(2500), elected_at);
        let alarms = lifecycle.alarms().unwrap();
        let controllers: [Box<dyn Controller>; 7] = [
            Box::new(lifecycle),
            Box::new(Locked::new(crate::taint_eviction::AfterReconnect::new(
                node_liveness.clone(),
                elected_at,
            ))),
            Box::new(Locked::new(crate::failover::Failover::new(
                failover_liveness.unwrap_or_else(|| node_liveness.clone()),
            ))),
            Box::new(Locked::new(crate::attachments::Attachments::default())),
            Box::new(crate::pod_gc::PodGc::new(100)),
            Box::new(crate::stateful_set::StatefulSets),
            Box::new(ReplicaController::new(Flavour::ReplicaSet)),
        ];
        let with_keys = |controller: Box<dyn Controller>| {
            let keys = controller
                .all(&cluster.view())
                .into_iter()
                .map(|key| (key, elected_at))
                .collect();
            (controller, keys)
        };
        Self {
            liveness: node_liveness,
            controllers: controllers.map(with_keys).into(),
            changes: cluster.subscribe(),
            alarms,
        }
    }

    /// Runs the controllers until none has a key that is due. A plan that cannot be written is retried in the next
    /// step.
    pub(super) fn step(&mut self, cluster: &FakeCluster, can_write: bool, rng: &mut Rng) {
        let now = cluster.now();
        while let Ok(key) = self.alarms.try_recv() {
            self.controllers[0].1.insert(key, now);
        }
        for _ in 0..1000 {
            let view = cluster.view();
            while let Ok(Notice::Changed(change)) = self.changes.try_recv() {
                for (controller, due) in &mut self.controllers {
                    let mut keys = Vec::new();
                    controller.wake(&change, &view, &mut keys);
                    due.extend(keys.into_iter().map(|key| (key, now)));
                }
            }
            let mut ready: Vec<(usize, ObjectKey)> = Vec::new();
            for (index, (_, due)) in self.controllers.iter().enumerate() {
                ready.extend(
                    due.iter()
                        .filter(|(_, at)| **at <= now)
                        .map(|(key, _)| (index, key.clone())),
                );
            }
            if ready.is_empty() {
                return;
            }
            let (index, key) = ready.swap_remove(usize::try_from(rng.below(ready.len() as u64)).unwrap());
            let (controller, due) = &mut self.controllers[index];
            let plan = controller.decide(
                &key,
                &Context {
                    view: &view,
                    now,
                    failure: None,
                },
            );
            let mut delay = plan.requeue_after;
            if !plan.is_empty() && (!can_write || cluster.apply(plan).is_err()) {
                delay = Some(Duration::from_secs(1));
            }
            due.remove(&key);
            due.extend(delay.map(|delay| (key, now + delay)));
        }
        panic!("the controllers do not converge");
    }
}

/// Binds pods to nodes without taints, and grants every attachment.
pub(super) fn schedule_and_attach(cluster: &FakeCluster, rng: &mut Rng) {
    for pod in cluster.list(&PODS).iter().filter(|pod| pod.pod().node.is_empty()) {
        let nodes = cluster.list(&NODES);
        let eligible_nodes: Vec<&String> = nodes
            .iter()
            .filter(|node| is_ready(&node.value()) && !has(&node.value()["spec"], "taints"))
            .map(|node| &node.name)
            .collect();
        if !eligible_nodes.is_empty() {
            cluster.change(&pod.key(), |pod| {
                pod["spec"]["nodeName"] = json!(rng.pick(&eligible_nodes))
            });
        }
    }
    for attachment in cluster
        .list(&ATTACHMENTS)
        .iter()
        .filter(|attachment| !flag(&attachment.value()["status"], "attached"))
    {
        cluster.set_status(&attachment.key(), json!({"attached": true}));
    }
}
