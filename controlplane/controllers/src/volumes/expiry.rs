//! Decides when a kept volume expires. Its time counts only if users could have restored the data during it.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use trierarch_api::json::has;
use trierarch_api::kept::{self, POSTPONED, UNTIL};
use trierarch_api::volumes::built_in_node;
use trierarch_api::{Object, Snapshot};

use crate::action::{Action, Plan, Report};
use crate::pod_facts::{is_ready, ready_since};
use crate::resources::NODES;

/// An expiry that is noticed later than this was missed: the node or the cluster was off, the clock has jumped, or the
/// store has been restored.
const LATENESS_MAX: SignedDuration = SignedDuration::from_mins(5);
const POSTPONEMENT_MAX: SignedDuration = SignedDuration::from_hours(24);
/// How often a node that is not ready is checked, because its return does not wake this controller.
const NODE_PERIOD: Duration = Duration::from_secs(30);

/// Returns the write after which the node removes a kept volume's data.
pub(super) fn remove(volume: &Object) -> Plan {
    Action::merge(volume, json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}})).into()
}

/// Plans the next step of an intact kept volume.
pub(super) fn plan(volume: &Object, view: &dyn Snapshot, now: Timestamp) -> Plan {
    let value = volume.value();
    let mut waiting = Plan::nothing();
    let Some(until) = kept::expiry(&value).filter(|until| waiting.has_passed(Some(*until), 0, now)) else {
        return waiting;
    };

    // If the Node has been deleted, only the object expires, and the directory stays on the machine.
    let node = built_in_node(&value).and_then(|name| view.get(&NODES, "", name));
    let node = node.map(|node| node.value());
    if node.as_deref().is_some_and(|node| !is_ready(node)) {
        waiting.requeue_in(NODE_PERIOD);
        return waiting;
    }

    let Some(later) = postponed(volume, node.as_deref(), until, now) else {
        return remove(volume);
    };
    let annotations = json!({UNTIL: format!("{later:.0}"), POSTPONED: "true"});
    let message = format!(
        "The data is kept until {later:.0}, because its node was unavailable or its expiry at {until:.0} was missed. \
         To delete it now, run trierarch kept purge {}",
        volume.name
    );
    vec![
        Action::merge(volume, json!({"metadata": {"annotations": annotations}})),
        Action::Record(Report::normal(volume, "ExpiryPostponed", message)),
    ]
    .into()
}

/// Returns the new expiry of a volume whose time has passed, if that time starts again.
fn postponed(volume: &Object, node: Option<&Value>, until: Timestamp, now: Timestamp) -> Option<Timestamp> {
    let created = volume.creation_timestamp.unwrap_or(now);
    let start = if now.duration_since(until) > LATENESS_MAX {
        now
    } else if has(&volume.value()["metadata"]["annotations"], POSTPONED) {
        // Otherwise nothing would expire on a node that restarts every day.
        return None;
    } else {
        ready_since(node?).filter(|since| *since > created)?.min(now)
    };

    // A volume that was saved from an earlier cluster can be created after its expiry.
    let time = until.duration_since(created).abs().min(POSTPONEMENT_MAX);
    start.checked_add(time).ok().filter(|later| *later > now)
}
