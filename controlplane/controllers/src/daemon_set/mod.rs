//! The DaemonSet controller, which runs one pod on each node that is eligible for the pod template.

mod candidates;
mod plan;
#[cfg(test)]
mod tests;

use trierarch_api::snapshot::Change;
use trierarch_api::{ObjectKey, Snapshot};

use crate::action::Plan;
use crate::keys;
use crate::resources::{DAEMON_SETS, NODES, PODS, REVISIONS};
use crate::runner::{Context, Controller};

pub(crate) struct DaemonSets;

impl Controller for DaemonSets {
    fn name(&self) -> &'static str {
        "daemonset-controller"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        keys::all(view, &DAEMON_SETS, None)
    }

    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        keys.extend(keys::owners(
            change,
            view,
            (&DAEMON_SETS, "DaemonSet"),
            &[PODS, REVISIONS],
        ));
        let old_and_new = change.old.as_ref().zip(change.new.as_ref());
        if change.resource == NODES
            && old_and_new.is_none_or(|(old, new)| old.labels != new.labels || !old.has_spec_of(new))
        {
            keys.extend(self.all(view));
        }
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        context
            .get(key)
            .map(|set| {
                plan::plan(&set, context.view, context.now).unwrap_or_else(|prerequisite_plan| *prerequisite_plan)
            })
            .unwrap_or_default()
    }
}
