//! The full pass, in which every controller reconciles every key once: on a new leader, and after changes were dropped.
//!
//! In a large cluster the pass takes many seconds, and few of its keys need a write. It shares one thread with the
//! handling of changes, where a single write passes through a dozen tasks, each of which waits for the running one. The
//! controllers therefore take short turns at the pass, one at a time, and every other task runs between two turns.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use trierarch_api::snapshot::Change;
use trierarch_api::volumes::{CLAIMS, VOLUMES};
use trierarch_api::{GroupResource, Snapshot};

use crate::clock::Clock;
use crate::resources::{DAEMON_SETS, DEPLOYMENTS, JOBS, PODS, REPLICA_SETS, SERVICES, STATEFUL_SETS};
use crate::runner::{ContinueFullPass, Running};

/// The length of a turn while the thread has little else to do.
const TURN_MIN: Duration = Duration::from_millis(1);
const TURN_MAX: Duration = Duration::from_millis(50);
/// A turn lasts this fraction of the time that other tasks took before it, so that the pass ends under any load.
const TURN_DIVISOR: u32 = 4;

/// The resources whose newest objects come first. Nodes and Leases must not be here: their changes count as heartbeats.
const RECENT_RESOURCES: [GroupResource; 9] = [
    PODS,
    REPLICA_SETS,
    DEPLOYMENTS,
    STATEFUL_SETS,
    DAEMON_SETS,
    JOBS,
    SERVICES,
    CLAIMS,
    VOLUMES,
];
/// The number of objects of each such resource that come first.
const RECENT_MAX: usize = 250;

/// Gives turns to the controllers that have a backlog, until they stop. `may_continue` is notified when keys were added
/// to a backlog, and when a plan of the pass has completed.
pub(super) async fn run(running: Vec<Running>, clock: Clock, may_continue: Arc<Notify>) {
    loop {
        may_continue.notified().await;
        let mut has_progressed = true;
        while std::mem::take(&mut has_progressed) {
            for one in running.iter().filter(|one| one.queue.0.lock().has_backlog()) {
                let yielded_at = clock();
                tokio::task::yield_now().await;
                let waited = Duration::try_from(clock().duration_since(yielded_at)).unwrap_or_default();
                match one.runner.send(ContinueFullPass(turn_after(waited))).await {
                    Ok(has_started_any) => has_progressed |= has_started_any,
                    Err(_stopped) => return,
                }
            }
        }
    }
}

fn turn_after(waited: Duration) -> Duration {
    (waited / TURN_DIVISOR).clamp(TURN_MIN, TURN_MAX)
}

/// Returns the most recently written objects as if they had just been created, newest first. The previous leader has
/// probably not finished with them.
pub(super) fn recent_changes(view: &dyn Snapshot) -> Vec<Change> {
    let mut changes = Vec::new();
    for resource in &RECENT_RESOURCES {
        let mut objects = view.list(resource, None);
        if objects.len() > RECENT_MAX {
            objects.select_nth_unstable_by_key(RECENT_MAX, |object| Reverse(object.resource_version));
        }
        changes.extend(objects.into_iter().take(RECENT_MAX).map(|object| Change {
            resource: resource.clone(),
            revision: object.resource_version,
            old: None,
            new: Some(object),
        }));
    }
    changes.sort_by_key(|change| Reverse(change.revision));
    changes
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::json;
    use tokio::sync::watch;
    use trierarch_api::ObjectKey;

    use super::*;
    use crate::action::{Action, Plan};
    use crate::fake::FakeCluster;
    use crate::runner::{Context, Controller};
    use crate::{Cluster, Manager, keys};

    /// The name of the key and the time on the fake clock, for each reconciliation.
    type Log = Vec<(String, Timestamp)>;
    type Decide = fn(&FakeCluster, &ObjectKey, &Log) -> Plan;

    /// A controller of Services that logs its reconciliations.
    struct Logging {
        cluster: Arc<FakeCluster>,
        log: watch::Sender<Log>,
        decide: Decide,
    }

    impl Controller for Logging {
        fn name(&self) -> &'static str {
            "logging"
        }

        fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
            keys::all(view, &SERVICES, None)
        }

        fn wake(&self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
            keys.extend(keys::changed(change, &SERVICES));
        }

        fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
            self.log.send_modify(|log| log.push((key.name.clone(), context.now)));
            (self.decide)(&self.cluster, key, &self.log.borrow())
        }
    }

    fn add(cluster: &FakeCluster, name: &str) {
        cluster.add(json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}}));
    }

    fn count(log: &[(String, Timestamp)], prefix: &str) -> usize {
        log.iter().filter(|(name, _)| name.starts_with(prefix)).count()
    }

    /// Starts controllers on the Services `old-000` and so on, and returns their shared log once `is_done` accepts it.
    async fn run_until(services: usize, controllers: usize, decide: Decide, is_done: impl FnMut(&Log) -> bool) -> Log {
        let (cluster, (log, mut entries)) = (FakeCluster::new(), watch::channel(Log::new()));
        (0..services).for_each(|number| add(&cluster, &format!("old-{number:03}")));
        let controllers = (0..controllers).map(|_| {
            let (cluster, log) = (Arc::clone(&cluster), log.clone());
            Arc::new(Logging { cluster, log, decide }) as Arc<dyn Controller>
        });
        let timed = Arc::clone(&cluster);
        let clock: Clock = Arc::new(move || timed.now());
        let handle = Manager::start_these(Arc::clone(&cluster) as Arc<dyn Cluster>, clock, controllers.collect()).await;
        let waiting = tokio::time::timeout(Duration::from_secs(120), entries.wait_for(is_done));
        let result = Log::clone(&waiting.await.unwrap().unwrap());
        handle.stop().await;
        result
    }

    #[actix::test]
    async fn a_change_waits_for_a_few_turns_however_many_controllers_have_a_backlog() {
        let decide: Decide = |cluster, key, log| {
            if key.name != "new" {
                cluster.advance(TURN_MIN);
            }
            if log.len() == 100 {
                add(cluster, "new");
            }
            Plan::nothing()
        };
        let log = run_until(30, 20, decide, |log| count(log, "new") == 20).await;
        let last = log.iter().rposition(|(name, _)| name == "new").unwrap();
        let waited = log[last].1.duration_since(log[99].1).unsigned_abs();
        assert!(waited <= 3 * TURN_MIN, "{waited:?}");
    }

    #[actix::test]
    async fn the_pass_ends_while_changes_keep_the_controller_busy() {
        let decide: Decide = |cluster, key, log| {
            cluster.advance(TURN_MIN);
            if log.len() == 1 {
                (0..10).for_each(|number| add(cluster, &format!("new-first-{number}")));
            }
            // Each new object causes the next, and every key needs a write.
            if key.name.starts_with("new") {
                add(cluster, &format!("new-{}", log.len()));
            }
            let object = cluster.get(&SERVICES, &key.namespace, &key.name).unwrap();
            Action::merge(&object, json!({})).into()
        };
        let log = run_until(60, 1, decide, |log| log.iter().any(|(name, _)| name == "old-000")).await;
        let end = log.iter().position(|(name, _)| name == "old-000").unwrap();
        assert!(count(&log[..end], "new") > 10, "changes were handled meanwhile");
    }

    #[actix::test]
    async fn the_pass_starts_with_the_newest_objects_and_visits_each_once() {
        let total = RECENT_MAX + 3;
        let log = run_until(total, 1, |_, _, _| Plan::nothing(), |log| log.len() >= total).await;
        let expected = (3..total).rev().chain(0..3).map(|number| format!("old-{number:03}"));
        assert_eq!(
            Vec::from_iter(log.into_iter().map(|(name, _)| name)),
            Vec::from_iter(expected)
        );
    }

    #[test]
    fn a_turn_grows_with_the_other_work() {
        let turns = [0, 4, 40, 4000].map(|millis| turn_after(Duration::from_millis(millis)).as_millis());
        assert_eq!(turns, [1, 1, 10, 50]);
    }
}
