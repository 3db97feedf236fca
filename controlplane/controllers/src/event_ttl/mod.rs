//! Deletes Events whose last occurrence is older than a time to live. `Spec:` kube-apiserver `--event-ttl`.

use std::time::Duration;

use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Snapshot};

use crate::action::{Action, Plan};
use crate::resources::EVENTS;
use crate::runner::{Context, Controller};

/// The name of the controller's only key.
const OLD_EVENTS: &str = "old-events";
/// The interval between checks. Expired Events are deleted in batches rather than individually.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of deletes in one plan, unless there are very many Events.
const DELETE_BATCH_MAX: usize = 500;
/// A plan may delete one in this many Events. Each plan lists all Events, so a fixed size would take quadratic time.
const EVENTS_PER_DELETE: usize = 20;

/// The controller that deletes expired Events.
pub struct EventTtl {
    ttl: Duration,
}

impl EventTtl {
    /// Creates a controller that keeps each Event for `ttl` after its last occurrence.
    pub fn new(ttl: Duration) -> Self {
        Self { ttl }
    }
}

/// Returns the time of the Event's last occurrence, or its creation time if that is later.
fn last_seen(event: &Object) -> Option<Timestamp> {
    let value = event.value_without_caching();
    let time = |value: &Value| value.as_str().and_then(|text| text.parse().ok());
    let occurrence_times = [
        &value["lastTimestamp"],
        &value["eventTime"],
        &value["series"]["lastObservedTime"],
    ]
    .into_iter()
    .filter_map(time);
    occurrence_times.chain(event.creation_timestamp).max()
}

impl Controller for EventTtl {
    fn name(&self) -> &'static str {
        "event-ttl-controller"
    }

    fn all(&self, _: &dyn Snapshot) -> Vec<ObjectKey> {
        vec![ObjectKey::new(EVENTS, "", OLD_EVENTS)]
    }

    fn wake(&self, _: &Change, _: &dyn Snapshot, _: &mut Vec<ObjectKey>) {}

    fn decide(&self, _: &ObjectKey, context: &Context<'_>) -> Plan {
        let is_older_than_ttl =
            |time: Timestamp| Duration::try_from(context.now.duration_since(time)).is_ok_and(|age| age >= self.ttl);
        // Check the creation time first, so that recent Events need not be parsed.
        let is_expired = |event: &Object| {
            event.creation_timestamp.is_none_or(is_older_than_ttl) && last_seen(event).is_some_and(is_older_than_ttl)
        };
        let events = context.view.list(&EVENTS, None);
        let batch_max = DELETE_BATCH_MAX.max(events.len() / EVENTS_PER_DELETE);
        // Skip Events that a finalizer holds. They would be deleted repeatedly and could fill every batch.
        let old = events
            .into_iter()
            .filter(|event| event.deletion_timestamp.is_none() && is_expired(event));
        let actions: Vec<Action> = old.take(batch_max).map(|event| Action::delete_now(&event)).collect();
        let requeue_after = Some(if actions.len() < batch_max {
            CHECK_INTERVAL.min(self.ttl)
        } else {
            Duration::ZERO
        });
        Plan {
            actions,
            requeue_after,
            ..Plan::nothing()
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::events::seconds;
    use crate::fake::FakeCluster;

    fn add(cluster: &FakeCluster, name: &str) -> ObjectKey {
        let event = json!({
            "apiVersion": "v1", "kind": "Event", "metadata": {"name": name, "namespace": "default"},
            "involvedObject": {"kind": "Pod", "name": "p", "namespace": "default"}, "reason": "Tested",
            "firstTimestamp": seconds(cluster.now()), "lastTimestamp": seconds(cluster.now()),
        });
        cluster.add(event).key()
    }

    fn run(cluster: &FakeCluster) -> Plan {
        let view = cluster.view();
        let controller = EventTtl::new(Duration::from_secs(3600));
        let key = controller.all(&view).remove(0);
        controller.decide(
            &key,
            &Context {
                view: &view,
                now: cluster.now(),
                failure: None,
            },
        )
    }

    #[test]
    fn events_are_deleted_an_hour_after_their_last_occurrence() {
        let cluster = FakeCluster::new();
        add(&cluster, "old");
        let repeated_event = add(&cluster, "again");
        cluster.advance(Duration::from_secs(3000));
        let now = seconds(cluster.now());
        cluster.change(&repeated_event, |event| event["lastTimestamp"] = now.into());
        assert!(run(&cluster).is_empty());
        cluster.advance(Duration::from_secs(600));
        let plan = run(&cluster);
        assert_eq!(plan.requeue_after, Some(CHECK_INTERVAL));
        cluster.apply(plan).unwrap();
        let left: Vec<_> = cluster
            .list(&EVENTS)
            .into_iter()
            .map(|event| event.name.to_string())
            .collect();
        assert_eq!(left, ["again"]);
        assert!(run(&cluster).is_empty());
        cluster.advance(Duration::from_secs(3000));
        cluster.apply(run(&cluster)).unwrap();
        assert!(cluster.list(&EVENTS).is_empty());
    }

    #[test]
    fn an_event_that_a_finalizer_holds_is_deleted_once() {
        let cluster = FakeCluster::new();
        cluster.change(&add(&cluster, "held"), |event| {
            event["metadata"]["finalizers"] = json!(["example.test/hold"])
        });
        cluster.advance(Duration::from_secs(3600));
        cluster.apply(run(&cluster)).unwrap();
        assert_eq!(cluster.list(&EVENTS).len(), 1);
        assert!(run(&cluster).is_empty());
    }
}
