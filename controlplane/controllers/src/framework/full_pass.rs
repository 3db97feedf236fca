//! The full pass, in which every controller reconciles every key once: on a new leader, and after changes were dropped.
//!
//! In a large cluster the pass takes many seconds, and few of its keys need a write. It shares one thread with the
//! handling of changes, where a single write passes through a dozen tasks, each of which waits for the running one. The
//! controllers therefore take short turns at the pass, one at a time, and every other task runs between two turns.
//! A long pass also pauses between its early turns, because a new leader needs the CPU for the nodes that reconnect.

use std::cmp::Reverse;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::task::JoinError;
use trierarch_api::snapshot::Change;
use trierarch_api::volumes::{CLAIMS, VOLUMES};
use trierarch_api::{GroupResource, ObjectKey, Snapshot};
use trierarch_supervision::{Component, Context, StartError, spawn_blocking};

use super::slot::{Shared, Slot};
use crate::cached_snapshot::CachedSnapshot;
use crate::resources::{DAEMON_SETS, DEPLOYMENTS, JOBS, PODS, REPLICA_SETS, SERVICES, STATEFUL_SETS};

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

/// The component that gives turns to the controllers that have a backlog. The work that remains is in their slots, so
/// a restart continues the pass.
pub(super) struct FullPass {
    shared: Rc<Shared>,
    next_slot: usize,
    /// The number of slots to try before no runner is assumed to be able to continue.
    untried: usize,
    awaits_turn: bool,
    is_scanning: bool,
    /// The total time of this pass's turns.
    used: Duration,
    last_turn: Duration,
}

pub(super) enum Message {
    /// A pass has begun, or one of its plans has completed.
    MayContinue,
    /// The other tasks have run, which took `waited`.
    TurnDue { slot: usize, waited: Duration },
    /// A scan has ended, which serves this many `resyncs`.
    Scanned {
        slot: usize,
        resyncs: u64,
        keys: Result<Vec<ObjectKey>, JoinError>,
    },
}

/// Queues the keys of these controllers. Those that need a scan follow later.
pub(super) fn begin(shared: &Shared, snapshot: &dyn Snapshot, slots: &[Rc<Slot>]) {
    let index = shared.index.borrow();
    let view = CachedSnapshot::new(snapshot).with_index(&index);
    let recent = recent_changes(&view);

    slots.iter().for_each(|slot| slot.resync(&view, &recent));
    shared.full_pass.send_replace(());
}

impl Component for FullPass {
    type Input = Rc<Shared>;
    type Message = Message;

    async fn start(shared: Rc<Shared>, context: &Context<Message>) -> Result<Self, StartError> {
        context.on_change(shared.full_pass.subscribe(), || Message::MayContinue);
        context.notify(Message::MayContinue);

        Ok(Self {
            shared,
            next_slot: 0,
            untried: 0,
            awaits_turn: false,
            is_scanning: false,
            used: Duration::ZERO,
            last_turn: Duration::ZERO,
        })
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        let has_progressed = match message {
            Message::MayContinue => true,
            Message::TurnDue { slot, waited } => self.give_turn(slot, waited).await,
            Message::Scanned { slot, resyncs, keys } => {
                self.finish_scan(slot, resyncs, keys, context);
                true
            }
        };
        if has_progressed {
            self.untried = self.shared.slots.len();
        }

        if !self.is_scanning {
            self.start_scan(context);
        }
        if !self.awaits_turn {
            self.schedule_turn(context);
        }
    }
}

impl FullPass {
    /// Finds the keys of the next controller that [scans](crate::Controller::scans_for_keys) for them. Another thread
    /// does that, so that changes are handled meanwhile.
    fn start_scan(&mut self, context: &Context<Message>) {
        let wanted = self.shared.slots.iter().map(|slot| slot.scans_wanted.get()).enumerate();
        // The one that has waited longest comes first, so that frequent resyncs starve none.
        let longest = wanted
            .filter(|(_, resyncs)| *resyncs > 0)
            .min_by_key(|(_, resyncs)| Reverse(*resyncs));
        let Some((slot, resyncs)) = longest else { return };

        let factory = self.shared.slots[slot].factory.clone();
        let snapshot = self.shared.cluster.snapshot();
        let scan = spawn_blocking(move || factory.create().all(&*snapshot));
        context.start(async move {
            let keys = scan.await;
            Message::Scanned { slot, resyncs, keys }
        });
        self.is_scanning = true;
    }

    fn finish_scan(
        &mut self,
        slot: usize,
        resyncs: u64,
        keys: Result<Vec<ObjectKey>, JoinError>,
        context: &Context<Message>,
    ) {
        let slot = &self.shared.slots[slot];
        slot.scans_wanted.set(slot.scans_wanted.get() - resyncs);
        self.is_scanning = false;

        match keys {
            Ok(keys) => slot.queue().add_to_backlog(keys),
            Err(error) => {
                tracing::error!(controller = slot.factory.name(), %error, "Could not find the objects to reconcile");
                context.note_error(&error);
            }
        }
    }

    fn schedule_turn(&mut self, context: &Context<Message>) {
        let slots = &self.shared.slots;
        while self.untried > 0 {
            let slot = self.next_slot;
            self.next_slot = (slot + 1) % slots.len();
            self.untried -= 1;

            if slots[slot].queue().has_backlog() {
                let others = let_others_run(Rc::clone(&slots[slot]), self.used, self.last_turn);
                context.wait_for(async move {
                    let waited = others.await;
                    Message::TurnDue { slot, waited }
                });
                self.awaits_turn = true;
                return;
            }
        }

        if !slots.iter().any(|slot| slot.queue().has_backlog()) {
            self.used = Duration::ZERO;
            context.succeeded();
        }
    }

    async fn give_turn(&mut self, slot: usize, waited: Duration) -> bool {
        let slot = &self.shared.slots[slot];
        let began_at = slot.now();
        let has_started_any = slot.give_turn(turn_after(waited)).await;

        self.last_turn = since(began_at, slot).min(TURN_MAX);
        self.used += self.last_turn;
        self.awaits_turn = false;
        has_started_any
    }
}

/// Waits until the next turn is due, and returns the time that other tasks have taken.
async fn let_others_run(slot: Rc<Slot>, used: Duration, last_turn: Duration) -> Duration {
    let yielded_at = slot.now();
    tokio::task::yield_now().await;
    let waited = since(yielded_at, &slot);

    if let Some(pause) = pause_after(used, last_turn, waited) {
        tokio::time::sleep(pause).await;
    }
    waited
}

fn since(start: Timestamp, slot: &Slot) -> Duration {
    Duration::try_from(slot.now().duration_since(start)).unwrap_or_default()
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
    use std::sync::{Arc, mpsc};

    use parking_lot::Mutex;
    use serde_json::json;
    use tokio::sync::watch;

    use super::*;
    use crate::action::{Action, Plan};
    use crate::fake::FakeCluster;
    use crate::runner::{Context, Controller};
    use crate::{Clock, Cluster, Manager, keys};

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
