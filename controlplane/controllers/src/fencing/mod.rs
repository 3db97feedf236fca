//! The leader's half of [`trierarch_api::fencing`]: a fenced pod that is being deleted goes without its agent's word once the node's Lease has run out.

use std::collections::HashMap;

use jiff::Timestamp;
use parking_lot::Mutex;
use trierarch_api::fencing::{CONDITION, DEAD_AFTER};
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Snapshot};

use crate::action::{Action, Plan, Report};
use crate::keys;
use crate::pod_facts::is_true;
use crate::resources::{LEASES, PODS};
use crate::runner::{Context, Controller};

const LEASE_NAMESPACE: &str = "kube-node-lease";

/// Keys are such pods, and the Leases of nodes.
#[derive(Default)]
pub(crate) struct Fencing {
    /// By node: the version of its Lease, and since when this leader knows it.
    renewed: Mutex<HashMap<String, (Option<u64>, Timestamp)>>,
}

fn waits(pod: &Object) -> bool {
    pod.deletion_timestamp.is_some() && is_true(&pod.value(), CONDITION) && pod.value()["metadata"]["deletionGracePeriodSeconds"] != 0
}

impl Fencing {
    fn renewed_at(&self, node: &str, context: &Context<'_>) -> Timestamp {
        let version = context.view.get(&LEASES, LEASE_NAMESPACE, node).map(|lease| lease.resource_version);
        let mut renewed = self.renewed.lock();
        let known = renewed.entry(node.to_owned()).or_insert((version, context.now));
        if known.0 != version {
            *known = (version, context.now);
        }
        known.1
    }
}

impl Controller for Fencing {
    fn name(&self) -> &'static str {
        "fencing-controller"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        view.list(&PODS, None)
            .iter()
            .filter(|pod| waits(pod))
            .map(|pod| pod.key())
            .chain(keys::all(view, &LEASES, Some(LEASE_NAMESPACE)))
            .collect()
    }

    fn wake(&self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        keys.extend(keys::changed(change, &LEASES).filter(|lease| lease.namespace == LEASE_NAMESPACE));
        keys.extend(keys::versions(change, &PODS).filter(|pod| waits(pod)).map(|pod| pod.key()));
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let mut plan = Plan::nothing();
        if key.resource == LEASES {
            self.renewed_at(&key.name, context);
        } else if let Some(pod) = context.get(key).filter(|pod| waits(pod))
            && plan.has_passed(Some(self.renewed_at(&pod.pod().node, context)), DEAD_AFTER.as_secs().cast_signed(), context.now)
        {
            let why = "The lease of its node has run out, so the pod no longer runs there".to_owned();
            plan.actions = vec![Action::delete_now(&pod), Action::Record(Report::warning(&pod, "Fenced", why))];
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::world::{World, template};

    #[test]
    fn only_a_fenced_pod_goes_and_only_a_full_time_after_the_last_renewal() {
        let world = World::new(Fencing::default());
        let lease = world.put("coordination.k8s.io/v1 Lease n1", json!({"metadata": {"namespace": LEASE_NAMESPACE}}));
        for (name, condition) in [("fenced", CONDITION), ("plain", "Ready")] {
            let pod = world.put(&format!("v1 Pod {name}"), template("Always"));
            world.edit(&pod, json!({"spec": {"nodeName": "n1"}, "status": {"conditions": [{"type": condition, "status": "True"}]}}));
            world.delete(&pod);
        }
        world.wait(20);
        world.edit(&lease, json!({"spec": {"holderIdentity": "n1"}}));
        world.wait(25);
        assert_eq!(world.names(&PODS), "fenced plain");
        world.wait(1);
        assert_eq!(world.names(&PODS), "plain");
    }
}
