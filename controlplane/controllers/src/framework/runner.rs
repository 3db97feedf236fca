//! The reconcile loop that runs each controller: takes a key from the queue, gets a plan from the controller, performs
//! it, and retries with backoff.

use std::collections::{HashMap, HashSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, Addr, AsyncContext, Context as ActorShell, Handler, Message, SpawnHandle,
    WrapFuture,
};
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Snapshot};

use crate::action::Plan;
use crate::cached_snapshot::CachedSnapshot;
use crate::clock::Clock;
use crate::cluster::Cluster;
use crate::events::Recorder;
use crate::index::Index;
use crate::perform::{Failure, Outcome, perform};
use crate::throttle::Throttle;
use crate::work_queue::WorkQueue;

/// The capacity of the actor's mailbox. A [`Kick`] carries no data, so one pending message is enough.
const MAILBOX_CAPACITY: usize = 4;
/// The maximum number of plans that one controller performs concurrently for changes and timers.
const IN_FLIGHT_MAX: usize = 32;
/// The same for the full pass. The limits are separate, so that neither kind of work can block the other.
const FULL_PASS_IN_FLIGHT_MAX: usize = 16;
/// How long a controller reconciles before it yields the thread to the dispatcher and the other controllers.
const TIME_SLICE: Duration = Duration::from_millis(5);

/// The inputs of a reconciliation.
pub struct Context<'a> {
    /// All objects at one revision.
    pub view: &'a dyn Snapshot,
    /// The current time.
    pub now: Timestamp,
    /// The failure of the last plan for this key, if it failed.
    pub failure: Option<&'a Failure>,
}

impl Context<'_> {
    pub(crate) fn get(&self, key: &ObjectKey) -> Option<Arc<Object>> {
        self.view.get(&key.resource, &key.namespace, &key.name)
    }
}

/// A controller, which lists its keys, maps changes to keys, and computes a plan for one key.
pub trait Controller: Send + Sync + 'static {
    /// Returns the controller's name, as Kubernetes uses it in Events.
    fn name(&self) -> &'static str;
    /// Returns the keys of all objects that this controller reconciles, for the initial sync and for resyncs.
    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey>;
    /// Returns whether [`Controller::all`] visits a great many objects, such as all pods. It is then called on another
    /// thread while the controller already handles changes, so it must have no side effects.
    fn scans_for_keys(&self) -> bool {
        false
    }
    /// Maps a change to the objects that it may affect, and appends their keys to `keys`. The caller queues them for
    /// reconciliation. An extra key only costs time, but a missing key is a bug.
    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>);
    /// Reconciles the object with this key: computes the writes that it needs and returns them as a plan, which the
    /// caller executes. It has no side effects, except on the controller's own record of earlier observations.
    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan;
    /// Returns a channel of keys to reconcile because of events outside the API. It is called once, before the first
    /// reconciliation.
    fn alarms(&self) -> Option<mpsc::UnboundedReceiver<ObjectKey>> {
        None
    }
    /// Returns how many entries the controller keeps about objects between decisions, for the gauge
    /// `trierarch_live_objects`.
    fn remembered(&self) -> usize {
        0
    }
}

/// The queue that the dispatcher fills and the runner empties.
#[derive(Clone, Default)]
pub(crate) struct SharedQueue(pub(crate) Arc<Mutex<WorkQueue>>);

/// Wakes the runner. The dispatcher sends it after adding keys to the queue. At most [`MAILBOX_CAPACITY`] messages are
/// pending.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Kick;

/// Lets the runner reconcile keys of the [full pass](super::full_pass) for this long. The result is false if the runner
/// could not start any. At most one such message is pending for all runners together.
#[derive(Message)]
#[rtype(result = "bool")]
pub(crate) struct ContinueFullPass(pub(crate) Duration);

/// Sent by the manager when leadership ends.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Stop;

/// Why a key is reconciled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    ChangeOrTimer,
    FullPass,
}

/// The actor of one controller.
pub(crate) struct Runner {
    controller: Arc<dyn Controller>,
    cluster: Arc<dyn Cluster>,
    clock: Clock,
    recorder: Recorder,
    queue: SharedQueue,
    index: Arc<Mutex<Index>>,
    is_yielding: bool,
    failures: HashMap<ObjectKey, Failure>,
    throttle: Throttle,
    in_flight: usize,
    full_pass_in_flight: usize,
    /// Notified when the full pass may be able to continue.
    full_pass: Arc<Notify>,
    timer: Option<(Timestamp, SpawnHandle)>,
}

impl Runner {
    pub(crate) fn new(
        controller: Arc<dyn Controller>,
        cluster: Arc<dyn Cluster>,
        clock: Clock,
        recorder: Recorder,
        queue: SharedQueue,
        index: Arc<Mutex<Index>>,
        full_pass: Arc<Notify>,
    ) -> Self {
        Self {
            controller,
            cluster,
            clock,
            recorder,
            queue,
            index,
            is_yielding: false,
            failures: HashMap::new(),
            throttle: Throttle::default(),
            in_flight: 0,
            full_pass_in_flight: 0,
            full_pass,
            timer: None,
        }
    }

    fn drive(&mut self, ctx: &mut ActorShell<Self>) {
        if self.is_yielding {
            return;
        }
        let slice_end = (self.clock)() + TIME_SLICE;
        while self.in_flight < IN_FLIGHT_MAX {
            let now = (self.clock)();
            if now > slice_end {
                self.is_yielding = true;
                ctx.run_later(Duration::ZERO, |runner, ctx| {
                    runner.is_yielding = false;
                    runner.drive(ctx);
                });
                return;
            }
            let Some(key) = self.queue.0.lock().take(now) else {
                break;
            };
            self.reconcile(key, Cause::ChangeOrTimer, now, ctx);
        }
        // While no plan can start, a timer that is due would fire in a loop. This function is called again when the
        // next plan completes.
        if self.in_flight < IN_FLIGHT_MAX {
            self.set_timer(ctx);
        }
    }

    fn reconcile(&mut self, key: ObjectKey, cause: Cause, now: Timestamp, ctx: &mut ActorShell<Self>) {
        let index = Arc::clone(&self.index);
        let (snapshot, index) = (self.cluster.snapshot(), index.lock());
        let view = CachedSnapshot::new(&*snapshot).with_index(&index);
        let context = Context {
            view: &view,
            now,
            failure: self.failures.get(&key),
        };
        match catch_unwind(AssertUnwindSafe(|| self.controller.decide(&key, &context))) {
            // The plan takes an object that cannot be read for deleted. The reader has reported that object.
            Ok(_) if snapshot.has_failed_read() => self.retry_later(key, now),
            Ok(plan) => {
                if plan.is_empty() && plan.requeue_after.is_none() {
                    self.cancel_timer_if_deleted(&key, &context);
                }
                let throttled_until = match cause {
                    Cause::ChangeOrTimer => self.throttle.record(now, (self.clock)()),
                    // The full pass would use up the budget, and every changed key would then be delayed.
                    Cause::FullPass => None,
                };
                self.start(key, plan, cause, throttled_until, ctx);
            }
            Err(panic) => {
                tracing::error!(
                    controller = self.controller.name(),
                    namespace = key.namespace,
                    name = key.name,
                    error = panic_text(&*panic),
                    "Reconciliation panicked"
                );
                self.retry_later(key, now);
            }
        }
    }

    fn in_flight_for(&mut self, cause: Cause) -> &mut usize {
        match cause {
            Cause::ChangeOrTimer => &mut self.in_flight,
            Cause::FullPass => &mut self.full_pass_in_flight,
        }
    }

    fn retry_later(&self, key: ObjectKey, now: Timestamp) {
        let mut queue = self.queue.0.lock();
        queue.add_backed_off(key.clone(), now);
        queue.done(&key);
    }

    /// Cancels the timer of a deleted object. The timer could otherwise remain for days.
    fn cancel_timer_if_deleted(&self, key: &ObjectKey, context: &Context<'_>) {
        let mut queue = self.queue.0.lock();
        if queue.is_delayed(key) && context.get(key).is_none() {
            queue.cancel(key);
        }
    }

    fn start(
        &mut self,
        key: ObjectKey,
        plan: Plan,
        cause: Cause,
        throttled_until: Option<Timestamp>,
        ctx: &mut ActorShell<Self>,
    ) {
        let requeue_after = plan.requeue_after;
        if plan.is_empty() {
            self.finish(&key, requeue_after, Outcome::Done);
            return self.release(key, throttled_until, ctx);
        }
        tracing::debug!(
            controller = self.controller.name(),
            namespace = key.namespace,
            name = key.name,
            actions = plan.actions.len(),
            status = plan.status.is_some(),
            "Performing a plan"
        );
        *self.in_flight_for(cause) += 1;
        let (cluster, recorder) = (Arc::clone(&self.cluster), self.recorder.clone());
        let work = async move { perform(&cluster, &recorder, plan).await };
        ctx.spawn(work.into_actor(self).map(move |outcome, runner, ctx| {
            *runner.in_flight_for(cause) -= 1;
            if cause == Cause::FullPass {
                runner.full_pass.notify_one();
            }
            runner.finish(&key, requeue_after, outcome);
            runner.release(key, throttled_until, ctx);
            runner.drive(ctx);
        }));
    }

    fn finish(&mut self, key: &ObjectKey, requeue_after: Option<Duration>, outcome: Outcome) {
        let now = (self.clock)();
        let mut queue = self.queue.0.lock();
        match outcome {
            Outcome::Done | Outcome::Pointless => {
                queue.succeeded(key);
                self.failures.remove(key);
            }
            Outcome::Stale => queue.add_backed_off(key.clone(), now),
            Outcome::Failed(failure) => {
                tracing::warn!(
                    controller = self.controller.name(),
                    namespace = key.namespace,
                    name = key.name,
                    attempt = queue.failures(key),
                    error = failure.message,
                    "Plan failed and will be retried"
                );
                self.failures.insert(key.clone(), failure);
                queue.add_backed_off(key.clone(), now);
            }
        }
        queue.requeue(key, requeue_after, now);
    }

    /// Allows a key to be taken from the queue again, after its throttling delay if it has one.
    fn release(&self, key: ObjectKey, throttled_until: Option<Timestamp>, ctx: &mut ActorShell<Self>) {
        let remaining = throttled_until.and_then(|until| Duration::try_from(until.duration_since((self.clock)())).ok());
        let Some(delay) = remaining else {
            return self.queue.0.lock().done(&key);
        };
        ctx.run_later(delay, move |runner, ctx| {
            runner.queue.0.lock().done(&key);
            runner.drive(ctx);
        });
    }

    fn set_timer(&mut self, ctx: &mut ActorShell<Self>) {
        let Some(due) = self.queue.0.lock().next_due() else {
            return;
        };
        if let Some((timer_due, handle)) = &self.timer {
            if *timer_due <= due {
                return;
            }
            ctx.cancel_future(*handle);
        }
        let now = (self.clock)();
        let delay = Duration::try_from(due.duration_since(now))
            .unwrap_or_default()
            .max(Duration::from_millis(1));
        let handle = ctx.run_later(delay, |runner, ctx| {
            runner.timer = None;
            runner.drive(ctx);
        });
        self.timer = Some((due, handle));
    }
}

impl Actor for Runner {
    type Context = ActorShell<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(MAILBOX_CAPACITY);
        self.drive(ctx);
    }
}

impl Handler<Kick> for Runner {
    type Result = ();

    fn handle(&mut self, _: Kick, ctx: &mut Self::Context) {
        self.drive(ctx);
    }
}

impl Handler<ContinueFullPass> for Runner {
    type Result = bool;

    fn handle(&mut self, ContinueFullPass(slice): ContinueFullPass, ctx: &mut Self::Context) -> bool {
        let (mut now, mut has_progressed) = ((self.clock)(), false);
        let slice_end = now + slice;
        while now < slice_end && self.full_pass_in_flight < FULL_PASS_IN_FLIGHT_MAX {
            let Some(key) = self.queue.0.lock().take_from_backlog(now) else {
                break;
            };
            self.reconcile(key, Cause::FullPass, now, ctx);
            (now, has_progressed) = ((self.clock)(), true);
        }
        // The plans may have asked for timers.
        self.drive(ctx);
        has_progressed
    }
}

impl Handler<Stop> for Runner {
    type Result = ();

    fn handle(&mut self, _: Stop, ctx: &mut Self::Context) {
        ctx.stop();
    }
}

/// Runs a step of the dispatcher, which all controllers share, and logs its panic instead of passing it on.
pub(crate) fn isolate(controller: &str, object: Option<&Object>, step: impl FnOnce()) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(step)) {
        tracing::error!(
            controller,
            kind = object.map(|object| &*object.kind.kind),
            namespace = object.map(|object| &*object.namespace),
            name = object.map(|object| &*object.name),
            error = panic_text(&*panic),
            "Finding the objects to reconcile panicked"
        );
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    let owned = panic.downcast_ref::<String>().map(String::as_str);
    owned.or_else(|| panic.downcast_ref().copied()).unwrap_or("unknown")
}

/// The dispatcher's handle to a running controller.
#[derive(Clone)]
pub(crate) struct Running {
    pub(crate) controller: Arc<dyn Controller>,
    pub(crate) queue: SharedQueue,
    pub(crate) runner: Addr<Runner>,
    pub(crate) clock: Clock,
}

impl Running {
    /// Queues keys and wakes the runner. If the mailbox is full, a [`Kick`] is already pending.
    pub(crate) fn wake(&self, keys: Vec<ObjectKey>) {
        if keys.is_empty() {
            return;
        }
        {
            let now = (self.clock)();
            let mut queue = self.queue.0.lock();
            for key in keys {
                queue.add_since(key, Some(now));
            }
        }
        self.kick();
    }

    /// Queues keys for the full pass: first those that the `recent` changes affect, and then all others unless finding
    /// them needs a scan.
    pub(crate) fn resync(&self, view: &dyn Snapshot, recent: &[Change]) {
        let (name, mut affected, mut all) = (self.controller.name(), Vec::new(), Vec::new());
        let (mut keys, mut seen) = (Vec::new(), HashSet::new());
        for change in recent {
            isolate(name, change.new.as_deref(), || {
                self.controller.wake(change, view, &mut affected)
            });
            keys.extend(affected.drain(..).filter(|key| seen.insert(key.clone())));
        }
        if !self.controller.scans_for_keys() {
            isolate(name, None, || all = self.controller.all(view));
        }
        keys.extend(all.into_iter().filter(|key| !seen.contains(key)));
        let mut queue = self.queue.0.lock();
        // The deletions of these objects may be among the dropped changes.
        keys.extend(queue.keys_with_timers());
        queue.add_to_backlog(keys);
    }

    fn kick(&self) {
        if let Err(error) = self.runner.try_send(Kick) {
            tracing::trace!(controller = self.controller.name(), error = %error, "Skipped waking the runner because its mailbox is full or closed");
        }
    }
}
