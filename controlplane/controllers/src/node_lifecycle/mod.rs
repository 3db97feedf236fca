//! The node lifecycle controller. It detects nodes that are silent, which means that they have stopped sending
//! heartbeats, and updates their conditions, their taints and the readiness of their pods.

mod liveness;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
pub use liveness::NodeLiveness;
pub(crate) use liveness::RECONNECT_WITHIN;
pub(crate) use plan::{NOT_READY, UNREACHABLE, is_in_blackout};
pub use plan::{Watched, evictions_stop, plan};
use trierarch_api::json::{at, items};
use trierarch_api::snapshot::Change;
use trierarch_api::{IndexTerm, Object, ObjectKey, Snapshot};

use crate::action::Plan;
pub use crate::deprecated::node_lifecycle::*;
use crate::framework::decision::Decision;
use crate::framework::reconciler::Reconciler;
use crate::index::{self, Tag};
use crate::pod_facts::{condition, is_ready};
use crate::resources::{LEASES, NODES, PODS};
use crate::runner::Context;

pub(crate) const LEASE_NAMESPACE: &str = "kube-node-lease";
/// Kubernetes' `--node-monitor-grace-period`, for nodes that another program runs, and for agents that respond but
/// cannot use the API.
const KUBERNETES_GRACE: Duration = Duration::from_secs(50);
/// The time that an agent has for its restart after the cluster has added an IP family.
const RESTART_WITHIN: Duration = Duration::from_secs(30);

/// The controller that monitors the health of nodes.
pub(crate) struct NodeMonitor {
    grace: Duration,
    elected_at: Timestamp,
    liveness: NodeLiveness,
    silent_nodes: HashMap<String, ()>,
    evictions_stop: EvictionsStop,
    /// When all nodes were last found silent together.
    blackout_at: Option<Timestamp>,
    /// When the controller resumed after a crash, during which Lease renewals were not recorded.
    resumed_at: Option<Timestamp>,
}

impl NodeMonitor {
    /// Creates a controller that considers a node unreachable after `grace` without a heartbeat. Time before
    /// `elected_at` does not count.
    pub(crate) fn new(node_liveness: NodeLiveness, grace: Duration, elected_at: Timestamp) -> Self {
        Self {
            grace,
            elected_at,
            liveness: node_liveness,
            silent_nodes: HashMap::new(),
            evictions_stop: EvictionsStop::default(),
            blackout_at: None,
            resumed_at: None,
        }
    }

    /// Returns how long a node may be silent. A node that another program runs renews its Lease far less often than our
    /// agent does.
    fn grace_of(&self, node: &Object, view: &dyn Snapshot) -> Duration {
        if self.runs_our_agent(node) {
            return self.grace.max(fallback_interval(view) * 5 / 2);
        }
        let lease = view.get(&LEASES, LEASE_NAMESPACE, &node.name);
        let declared = lease
            .and_then(|lease| lease.value()["spec"]["leaseDurationSeconds"].as_u64())
            .unwrap_or(0);
        self.grace.max(KUBERNETES_GRACE).max(Duration::from_secs(declared))
    }

    fn runs_our_agent(&self, node: &Object) -> bool {
        self.liveness.responds_to_pings(&node.name)
            || at(&node.value(), "/status/nodeInfo/containerRuntimeVersion").starts_with("trierarch://")
    }

    /// Returns whether a silent node became silent together with all others, or had too little time to reconnect since
    /// they began to return.
    fn is_in_blackout(&mut self, node: &Object, context: &Context<'_>) -> bool {
        let value = node.value();
        let was_lost_before =
            condition(&value, "Ready").is_some_and(|ready| ready["status"] == "Unknown") && !is_in_blackout(&value);
        if was_lost_before || !self.runs_our_agent(node) {
            return false;
        }
        if self.liveness.runs_without_api(&node.name, self.grace, context.now) {
            return !self.liveness.does_api_work(context.now);
        }
        let node_count =
            || index::count(context.view, &NODES, Tag::Node).unwrap_or_else(|| context.view.list(&NODES, None).len());
        let blackout_at = &mut self.blackout_at;
        if self
            .liveness
            .are_all_silent(self.grace / 2, context.now)
            .unwrap_or_else(|| node_count() > 1)
        {
            *blackout_at = Some(context.now);
        }

        // The blackout may have lasted until the controller resumed.
        let latest = self.resumed_at.filter(|_| is_in_blackout(&value)).max(*blackout_at);
        latest.is_some_and(|at| context.now < at + RECONNECT_WITHIN + fallback_interval(context.view))
    }
}

/// The result of [`evictions_stop`], and the revision from which it must be recomputed.
#[derive(Default)]
pub(crate) struct EvictionsStop((bool, u64));

impl EvictionsStop {
    /// Returns the cached result of [`evictions_stop`]. It is reused, so that an outage of thousands of nodes does not
    /// list all nodes for each of them.
    pub(crate) fn get(&mut self, view: &dyn Snapshot) -> bool {
        let cache = &mut self.0;
        if view.revision() >= cache.1 {
            let nodes = view.list(&NODES, None);
            *cache = (
                evictions_stop(&nodes),
                view.revision() + plan::changes_before_recount(&nodes) as u64,
            );
        }
        cache.0
    }
}

/// Returns how long the agents of a cluster of this size may wait between renewals while they are not pinged.
pub(crate) fn fallback_interval(view: &dyn Snapshot) -> Duration {
    trierarch_api::ping::fallback_interval(index::count(view, &NODES, Tag::Node).unwrap_or(0))
}

/// Returns whether the node itself wrote this update, that is, whether the `lastHeartbeatTime` of its `Ready` condition
/// changed.
fn is_heartbeat(old: &Object, new: &Object) -> bool {
    let heartbeat_time = |node: &Object| {
        let value = node.value();
        condition(&value, "Ready")
            .filter(|ready| ready["status"] != "Unknown")
            .map(|ready| ready["lastHeartbeatTime"].clone())
    };
    let after = heartbeat_time(new);
    after.is_some() && after != heartbeat_time(old)
}

/// Returns whether the node has reported its state, and has not been marked as lost since.
fn is_reported(node: &Object) -> bool {
    condition(&node.value(), "Ready").is_some_and(|ready| ready["status"] != "Unknown")
}

/// Returns whether the node has got a pod range of a second family, which makes its agent restart.
fn has_added_family(old: &Object, new: &Object) -> bool {
    let ranges = |node: &Object| items(&node.value()["spec"], "podCIDRs").count();
    ranges(new) == 2 && ranges(old) == 1
}

impl Reconciler for NodeMonitor {
    fn name(&self) -> &'static str {
        "node-controller"
    }

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        view.list(&NODES, None).iter().map(|node| node.key()).collect()
    }

    fn wake(&mut self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        let (old, new) = (change.old.as_ref(), change.new.as_ref());
        if change.resource == LEASES {
            if let Some(lease) = new.filter(|lease| lease.namespace == LEASE_NAMESPACE)
                && old.is_none_or(|old| old.value()["spec"]["renewTime"] != lease.value()["spec"]["renewTime"])
            {
                self.liveness.record_heartbeat(&lease.name);
                // A node that is not silent is reconciled by its own timer.
                if self.silent_nodes.contains_key(&lease.name) {
                    keys.push(ObjectKey::new(NODES, "", &lease.name));
                }
            }
        } else if change.resource == NODES {
            match (old, new) {
                (_, Some(node)) => {
                    if old.is_none_or(|old| is_heartbeat(old, node)) {
                        self.liveness.record_heartbeat(&node.name);
                    }
                    if old.is_some_and(|old| has_added_family(old, node)) && is_reported(node) {
                        let deadline = self.liveness.now() + RESTART_WITHIN;
                        self.liveness.expect_restart(&node.name, deadline);
                    }
                    keys.push(node.key());
                }
                (Some(node), None) => {
                    self.liveness.remove(&node.name);
                    self.silent_nodes.remove(&node.name);
                    // With fewer nodes, the fraction of silent ones has changed.
                    keys.extend(self.silent_nodes.keys().map(|name| ObjectKey::new(NODES, "", name)));
                }
                (None, None) => {}
            }
        } else if change.resource == PODS
            && let Some(pod) = new
            && pod.pod().is_ready
            && self.silent_nodes.contains_key(&pod.pod().node)
        {
            keys.push(ObjectKey::new(NODES, "", &pod.pod().node));
        }
    }

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        let Some(node) = context.view.get(&NODES, "", &key.name) else {
            return Decision::default();
        };
        let since = self.liveness.silent_since(&key.name, self.elected_at);
        let silent_for = since.map(|since| Duration::try_from(context.now.duration_since(since)).unwrap_or_default());
        let grace = self.grace_of(&node, context.view);
        let silent = silent_for >= Some(grace);
        let runs_without_api = self.liveness.runs_without_api(&key.name, self.grace, context.now);
        let may_be_leader_fault = self.liveness.was_leader_stalled(context.now)
            || self.resumed_at.is_some_and(|at| context.now < at + grace)
            || self
                .liveness
                .was_leader_stalled(context.now - fallback_interval(context.view))
            || self.liveness.is_reconnecting(&key.name, context.now);
        let must_wait = may_be_leader_fault || self.liveness.may_be_restarting(&key.name, context.now);
        if silent && (must_wait || (runs_without_api && silent_for < Some(KUBERNETES_GRACE))) {
            let is_cut_off = !must_wait
                && silent_for >= Some(RECONNECT_WITHIN)
                && is_reported(&node)
                && self.liveness.does_api_work(context.now);
            let mut plan = if is_cut_off {
                plan::plan_cut_off(&node, context.now)
            } else {
                Plan::nothing()
            };
            plan.requeue_in(self.grace);
            return plan.into();
        }
        if silent {
            self.silent_nodes.insert(key.name.clone(), ());
        } else {
            self.silent_nodes.remove(&key.name);
        }
        if silent && self.is_in_blackout(&node, context) {
            return Plan {
                requeue_after: Some(self.grace),
                ..plan::plan_in_blackout(&node, context.now)
            }
            .into();
        }
        let is_unhealthy = silent || !is_ready(&node.value());
        let evictions_stop =
            is_unhealthy && ((!silent && is_in_blackout(&node.value())) || self.evictions_stop.get(context.view));
        let pods: Vec<Arc<Object>> = if silent {
            context.view.by_term(&PODS, None, &IndexTerm::Node(key.name.clone()))
        } else {
            Vec::new()
        };
        let mut plan = plan(
            &Watched {
                node: &node,
                silent,
                pods: &pods,
                evictions_stop,
            },
            context.now,
        );
        match silent_for {
            Some(silent_for) if !silent => plan.requeue_in(grace - silent_for),
            // The other nodes may recover, which allows evictions to start.
            _ if is_unhealthy => plan.requeue_in(self.grace),
            _ => {}
        }
        plan.into()
    }

    fn resume(&mut self) {
        self.resumed_at = Some(self.liveness.now());
    }

    fn alarms(&self) -> Option<tokio::sync::mpsc::UnboundedReceiver<ObjectKey>> {
        Some(self.liveness.alarms())
    }
}
