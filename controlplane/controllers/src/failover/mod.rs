//! The leader's side of [`trierarch_api::failover`]: removes the guarded pods of an unresponsive node once the node
//! must have fenced them.

mod plan;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::time::Duration;

use jiff::Timestamp;
use trierarch_api::failover::{PEERS, TAKE_OVER_AFTER};
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Snapshot};

use crate::action::{Action, Plan};
use crate::framework::decision::Decision;
use crate::framework::reconciler::Reconciler;
use crate::keys;
use crate::node_lifecycle::{LEASE_NAMESPACE, NodeLiveness};
use crate::resources::{LEASES, NODES};
use crate::runner::Context;

/// The interval at which a blocked or unfinished takeover is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The interval at which the reason for a blocked takeover is reported again, so that its Event does not expire.
const REPORT_EVERY: Duration = Duration::from_secs(600);

/// The failover controller. Its keys are the Leases of nodes that have guarded pods.
pub(crate) struct Failover {
    liveness: NodeLiveness,
    renewals: HashMap<String, Renewal>,
}

/// The last version of a node's Lease.
struct Renewal {
    version: u64,
    /// The time at which this leader first saw the version, which is after the node sent it.
    seen_at: Timestamp,
    /// When the reasons for a blocked takeover were last reported.
    reported_at: Option<Timestamp>,
}

/// Returns the peers that a Lease lists, or `None` if its node has no guarded pods.
fn peers(lease: &Object) -> Option<Vec<String>> {
    let value = (lease.namespace == LEASE_NAMESPACE).then(|| lease.value())?;
    Some(
        value["metadata"]["annotations"][PEERS]
            .as_str()?
            .split_terminator(',')
            .map(str::to_owned)
            .collect(),
    )
}

impl Failover {
    pub(crate) fn new(node_liveness: NodeLiveness) -> Self {
        Self {
            liveness: node_liveness,
            renewals: HashMap::new(),
        }
    }
}

impl Reconciler for Failover {
    fn name(&self) -> &'static str {
        "failover-controller"
    }

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        view.list(&LEASES, Some(LEASE_NAMESPACE))
            .iter()
            .filter(|lease| peers(lease).is_some())
            .map(|lease| lease.key())
            .collect()
    }

    fn wake(&mut self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        keys.extend(
            keys::versions(change, &LEASES)
                .find(|lease| peers(lease).is_some())
                .map(|lease| lease.key()),
        );
    }

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        let mut plan = Plan::nothing();
        let renewals = &mut self.renewals;
        let Some((version, peers)) = context
            .get(key)
            .and_then(|lease| Some((lease.resource_version, peers(&lease)?)))
        else {
            renewals.remove(&key.name);
            return plan.into();
        };
        // The time is read after the snapshot was taken. `context.now` was read before, and a pause between the two
        // would shorten the wait.
        let new_renewal = || Renewal {
            version,
            seen_at: self.liveness.now(),
            reported_at: None,
        };
        let renewal = renewals.entry(key.name.clone()).or_insert_with(new_renewal);
        if renewal.version != version {
            *renewal = new_renewal();
        }
        if plan.has_passed(
            Some(renewal.seen_at),
            TAKE_OVER_AFTER.as_secs().cast_signed(),
            context.now,
        ) && let Some(node) = context.view.get(&NODES, "", &key.name)
        {
            let reachable = peers
                .iter()
                .filter(|peer| self.liveness.was_reachable_for(peer, TAKE_OVER_AFTER, context.now))
                .count();
            let takeover = plan::takeover(
                &plan::ExpiredNode {
                    node: &node,
                    peers: peers.len(),
                    reachable,
                },
                context.view,
            );
            if !takeover.actions.is_empty() || !takeover.blocked.is_empty() {
                plan.requeue_in(RETRY_INTERVAL);
            }
            plan.actions = takeover.actions;
            if !takeover.blocked.is_empty() && renewal.reported_at.is_none_or(|at| context.now >= at + REPORT_EVERY) {
                renewal.reported_at = Some(context.now);
                plan.actions.extend(takeover.blocked.into_iter().map(Action::Record));
            }
        }
        plan.into()
    }
}
