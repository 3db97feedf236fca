//! The full pass, in which every controller reconciles every key once: on a new leader, and after changes were dropped.
//!
//! In a large cluster the pass takes many seconds, and few of its keys need a write. It shares one thread with the
//! handling of changes, where a single write passes through a dozen tasks, each of which waits for the running one. The
//! controllers therefore take short turns at the pass, one at a time, and every other task runs between two turns.
//! A long pass also pauses between its early turns, because a new leader needs the CPU for the nodes that reconnect.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::Notify;
use trierarch_api::snapshot::Change;
use trierarch_api::volumes::{CLAIMS, VOLUMES};
use trierarch_api::{GroupResource, Snapshot};

use crate::clock::Clock;
use crate::cluster::Cluster;
use crate::resources::{DAEMON_SETS, DEPLOYMENTS, JOBS, PODS, REPLICA_SETS, SERVICES, STATEFUL_SETS};
use crate::runner::{ContinueFullPass, Running};

/// The length of a turn while the thread has little else to do.
const TURN_MIN: Duration = Duration::from_millis(1);
const TURN_MAX: Duration = Duration::from_millis(50);
/// A turn lasts this fraction of the time that other tasks took before it, so that the pass ends under any load.
const TURN_DIVISOR: u32 = 4;
/// A pass pauses while the total time of its turns is in this range. The time before it is enough for a small cluster,
/// and for the newest objects of a large one.
const PAUSING: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(5);
/// Other tasks and a pause together take this many times as long as the turn before them.
const PAUSE_FACTOR: u32 = 3;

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

/// The signals between the tasks of the pass.
#[derive(Clone, Default)]
pub(super) struct FullPass {
    /// Notified when keys were added to a backlog, and when a plan of the pass has completed.
    pub(super) may_continue: Arc<Notify>,
    must_scan: Arc<Notify>,
}

impl FullPass {
    /// Queues the keys of all controllers. Those that need a scan follow later.
    pub(super) fn begin(&self, view: &dyn Snapshot, running: &[Running]) {
        let recent = recent_changes(view);
        running.iter().for_each(|running| running.resync(view, &recent));
        self.may_continue.notify_one();
        self.must_scan.notify_one();
    }

    /// Whenever a pass begins, finds the keys of the controllers that [scan](crate::Controller::scans_for_keys) for
    /// them. Another thread does that, so that changes are handled meanwhile.
    pub(super) async fn scan(self, cluster: Arc<dyn Cluster>, running: Vec<Running>) {
        loop {
            self.must_scan.notified().await;
            for one in running.iter().filter(|one| one.controller.scans_for_keys()) {
                let (controller, snapshot) = (Arc::clone(&one.controller), cluster.snapshot());
                match tokio::task::spawn_blocking(move || controller.all(&*snapshot)).await {
                    Ok(keys) => one.queue.0.lock().add_to_backlog(keys),
                    Err(error) => tracing::error!(
                        controller = one.controller.name(),
                        %error,
                        "Could not find the objects to reconcile"
                    ),
                }
                self.may_continue.notify_one();
            }
        }
    }

    /// Gives turns to the controllers that have a backlog, until they stop.
    pub(super) async fn run(self, running: Vec<Running>, clock: Clock) {
        let since = |start: Timestamp| Duration::try_from(clock().duration_since(start)).unwrap_or_default();
        let (mut used, mut last_turn) = (Duration::ZERO, Duration::ZERO);
        loop {
            if !running.iter().any(|one| one.queue.0.lock().has_backlog()) {
                used = Duration::ZERO;
            }
            self.may_continue.notified().await;
            let mut has_progressed = true;
            while std::mem::take(&mut has_progressed) {
                for one in running.iter().filter(|one| one.queue.0.lock().has_backlog()) {
                    let yielded_at = clock();
                    tokio::task::yield_now().await;
                    let waited = since(yielded_at);
                    if let Some(pause) = pause_after(used, last_turn, waited) {
                        tokio::time::sleep(pause).await;
                    }
                    let (turn, began_at) = (turn_after(waited), clock());
                    match one.runner.send(ContinueFullPass(turn)).await {
                        Ok(has_started_any) => has_progressed |= has_started_any,
                        Err(_stopped) => return,
                    }
                    last_turn = since(began_at).min(TURN_MAX);
                    used += last_turn;
                }
            }
        }
    }
}

fn turn_after(waited: Duration) -> Duration {
    (waited / TURN_DIVISOR).clamp(TURN_MIN, TURN_MAX)
}

/// Returns the pause before the next turn, of a pass that has `used` this much time. Other tasks have already taken
/// `waited` since the last turn.
fn pause_after(used: Duration, last_turn: Duration, waited: Duration) -> Option<Duration> {
    Some((last_turn * PAUSE_FACTOR).saturating_sub(waited)).filter(|pause| PAUSING.contains(&used) && !pause.is_zero())
}

/// Returns the most recently written objects as if they had just been created, newest first. The previous leader has
/// probably not finished with them.
fn recent_changes(view: &dyn Snapshot) -> Vec<Change> {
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
    use std::sync::mpsc;

    use parking_lot::Mutex;
    use serde_json::json;
    use tokio::sync::watch;
    use trierarch_api::ObjectKey;

    use super::*;
    use crate::action::{Action, Plan};
    use crate::fake::FakeCluster;
    use crate::runner::{Context, Controller};
    use crate::{Manager, keys};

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

    /// A controller whose scan ends only after it has reconciled a change.
    struct Scanning {
        logging: Logging,
        may_end_scan: (mpsc::Sender<()>, Mutex<mpsc::Receiver<()>>),
    }

    impl Controller for Scanning {
        fn name(&self) -> &'static str {
            "scanning"
        }

        fn scans_for_keys(&self) -> bool {
            true
        }

        fn all(&self, _: &dyn Snapshot) -> Vec<ObjectKey> {
            add(&self.logging.cluster, "new");
            self.may_end_scan
                .1
                .lock()
                .recv_timeout(Duration::from_secs(60))
                .unwrap();
            vec![ObjectKey::new(SERVICES, "default", "scanned")]
        }

        fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
            self.logging.wake(change, view, keys);
        }

        fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
            self.may_end_scan.0.send(()).unwrap();
            self.logging.decide(key, context)
        }
    }

    #[actix::test]
    async fn changes_are_handled_while_a_controller_scans_for_its_keys() {
        let (cluster, (log, mut entries)) = (FakeCluster::new(), watch::channel(Log::new()));
        let (sender, receiver) = mpsc::channel();
        let scanning = Scanning {
            logging: Logging {
                cluster: Arc::clone(&cluster),
                log,
                decide: |_, _, _| Plan::nothing(),
            },
            may_end_scan: (sender, Mutex::new(receiver)),
        };
        let handle = Manager::start_these(cluster, crate::clock::system(), vec![Arc::new(scanning)]).await;
        let waiting = tokio::time::timeout(Duration::from_secs(120), entries.wait_for(|log| log.len() == 2));
        let log = Log::clone(&waiting.await.unwrap().unwrap());
        assert_eq!([&log[0].0, &log[1].0], ["new", "scanned"]);
        handle.stop().await;
    }

    #[test]
    fn a_long_pass_pauses_for_a_while_and_other_work_shortens_the_pause() {
        let pauses = [[999, 2, 0], [1000, 2, 0], [1000, 2, 5], [1000, 2, 8], [5000, 2, 0]].map(|millis| {
            let [used, last_turn, waited] = millis.map(Duration::from_millis);
            pause_after(used, last_turn, waited).map(|pause| pause.as_millis())
        });
        assert_eq!(pauses, [None, Some(6), Some(1), None, None]);
    }

    #[test]
    fn a_turn_grows_with_the_other_work() {
        let turns = [0, 4, 40, 4000].map(|millis| turn_after(Duration::from_millis(millis)).as_millis());
        assert_eq!(turns, [1, 1, 10, 50]);
    }
}
