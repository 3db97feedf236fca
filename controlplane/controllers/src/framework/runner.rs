//! The reconcile loop that runs each controller: takes a key from the queue, gets a plan from the controller, performs
//! it, and retries with backoff.

use std::cell::RefCell;
use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{
    Actor, ActorFutureExt, AsyncContext, Context as ActorShell, Handler, Message, SpawnHandle, StreamHandler,
    WrapFuture,
};
use jiff::Timestamp;
use tracing::Instrument as _;
use trierarch_api::ObjectKey;
use trierarch_supervision::{Scope, hold_restart, linked, panic_text};

pub use super::controller::{Context, Controller};
use super::decision::{Decision, Delivery, FollowUp};
use super::full_pass;
use super::panics::Panics;
use super::slot::{ContinueFullPass, ControllerCell, Kick, Running, Shared, Slot};
use crate::action::Plan;
use crate::cached_snapshot::CachedSnapshot;
use crate::events::Recorder;
use crate::perform::{Failure, Outcome, perform};
use crate::throttle::Throttle;

/// The capacity of the actor's mailbox. A [`Kick`] carries no data, so one pending message is enough.
const MAILBOX_CAPACITY: usize = 4;
/// The maximum number of plans that one controller performs concurrently for changes and timers.
const IN_FLIGHT_MAX: usize = 32;
/// The same for the full pass. The limits are separate, so that neither kind of work can block the other.
const FULL_PASS_IN_FLIGHT_MAX: usize = 16;
/// How long a controller reconciles before it yields the thread to the dispatcher and the other controllers.
const TIME_SLICE: Duration = Duration::from_millis(5);
/// A controller counts as stalled if one plan takes longer. A plan may have hundreds of writes through slow webhooks.
const PLAN_TIME_LIMIT: Duration = Duration::from_secs(1800);

/// Sent once by each job that the controller has started.
#[derive(Message)]
#[rtype(result = "()")]
struct JobEnded(Delivery);

/// Why a key is reconciled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    ChangeOrTimer,
    FullPass,
}

/// The actor of one controller.
pub(super) struct Runner {
    controller: ControllerCell,
    slot: Rc<Slot>,
    shared: Rc<Shared>,
    recorder: Recorder,
    scope: Scope,
    panics: Panics,
    is_yielding: bool,
    failures: HashMap<ObjectKey, Failure>,
    throttle: Throttle,
    in_flight: usize,
    full_pass_in_flight: usize,
    timer: Option<(Timestamp, SpawnHandle)>,
}

impl Runner {
    pub(super) fn new(slot: Rc<Slot>, shared: Rc<Shared>, recorder: Recorder, scope: Scope) -> Self {
        Self {
            controller: Rc::new(RefCell::new(slot.factory.create())),
            slot,
            shared,
            recorder,
            scope,
            panics: Panics::default(),
            is_yielding: false,
            failures: HashMap::new(),
            throttle: Throttle::default(),
            in_flight: 0,
            full_pass_in_flight: 0,
            timer: None,
        }
    }

    fn drive(&mut self, ctx: &mut ActorShell<Self>) {
        if self.is_yielding || !self.shared.is_dispatching.get() {
            return;
        }

        self.reconcile_ready_keys(ctx);
        self.slot.count_remembered();
        self.scope.succeeded();
    }

    fn reconcile_ready_keys(&mut self, ctx: &mut ActorShell<Self>) {
        let slice_end = self.slot.now() + TIME_SLICE;
        while self.in_flight < IN_FLIGHT_MAX {
            let now = self.slot.now();
            if now > slice_end {
                self.is_yielding = true;
                ctx.run_later(Duration::ZERO, |runner, ctx| {
                    runner.is_yielding = false;
                    runner.drive(ctx);
                });
                return;
            }
            let Some(key) = self.slot.queue().take(now) else {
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
        let _span = tracing::debug_span!("reconcile", namespace = key.namespace, name = key.name).entered();
        let shared = Rc::clone(&self.shared);
        let snapshot = shared.cluster.snapshot();
        let index = shared.index.borrow();
        let view = CachedSnapshot::new(&*snapshot).with_index(&index);
        let context = Context {
            view: &view,
            now,
            failure: self.failures.get(&key),
        };

        let decided = catch_unwind(AssertUnwindSafe(|| self.controller.borrow_mut().decide(&key, &context)));
        // The controller has noted its jobs as started, so they start even if the plan is discarded.
        let planned = decided.map(|Decision { plan, follow_ups }| {
            self.follow_up(follow_ups, ctx);
            plan
        });

        match planned {
            // The plan takes an object that cannot be read for deleted. The reader has reported that object.
            Ok(_) if snapshot.has_failed_read() => self.retry_later(key, now),
            Ok(plan) => {
                if plan.is_empty() && plan.requeue_after.is_none() {
                    self.cancel_timer_if_deleted(&key, &context);
                }
                let throttled_until = match cause {
                    Cause::ChangeOrTimer => self.throttle.record(now, self.slot.now()),
                    // The full pass would use up the budget, and every changed key would then be delayed.
                    Cause::FullPass => None,
                };
                self.start(key, plan, cause, throttled_until, ctx);
            }
            Err(panic) => self.retry_after_panic(key, panic_text(&*panic)),
        }
    }

    fn retry_after_panic(&mut self, key: ObjectKey, error: &str) {
        tracing::error!(
            controller = self.slot.factory.name(),
            namespace = key.namespace,
            name = key.name,
            error,
            "Reconciliation panicked"
        );
        self.panics.record(&key, error, &self.scope);
        self.retry_later(key, self.slot.now());
    }

    fn follow_up(&self, follow_ups: Vec<FollowUp>, ctx: &ActorShell<Self>) {
        for follow_up in follow_ups {
            match follow_up {
                FollowUp::Reconcile(key) => self.slot.wake(vec![key]),
                FollowUp::Start(job) => {
                    let runner = ctx.address();
                    let running = job.run(self.recorder.clone(), self.scope.clone());
                    // The link lets the job take holds of its own.
                    spawn_holding_restart(linked(Box::pin(async move {
                        if let Some(delivery) = running.await {
                            let _the_runner_may_have_ended = runner.send(JobEnded(delivery)).await;
                        }
                    })));
                }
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
        let mut queue = self.slot.queue();
        queue.add_backed_off(key.clone(), now);
        queue.done(&key);
    }

    /// Cancels the timer of a deleted object. The timer could otherwise remain for days.
    fn cancel_timer_if_deleted(&self, key: &ObjectKey, context: &Context<'_>) {
        let mut queue = self.slot.queue();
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
            controller = self.slot.factory.name(),
            namespace = key.namespace,
            name = key.name,
            actions = plan.actions.len(),
            status = plan.status.is_some(),
            "Performing a plan"
        );
        *self.in_flight_for(cause) += 1;

        // A cancelled write could still be committed after the next runner has planned it again.
        let cluster = Arc::clone(&self.shared.cluster);
        let recorder = self.recorder.clone();
        let work = spawn_holding_restart(async move { perform(&cluster, &recorder, plan).await });
        let working = self.scope.working(PLAN_TIME_LIMIT);
        ctx.spawn(work.into_actor(self).map(move |outcome, runner, ctx| {
            drop(working);
            *runner.in_flight_for(cause) -= 1;
            if cause == Cause::FullPass {
                runner.shared.full_pass.send_replace(());
            }
            match outcome {
                Ok(outcome) => {
                    runner.finish(&key, requeue_after, outcome);
                    runner.release(key, throttled_until, ctx);
                }
                Err(error) => runner.retry_after_panic(key, &error.to_string()),
            }
            runner.drive(ctx);
        }));
    }

    fn finish(&mut self, key: &ObjectKey, requeue_after: Option<Duration>, outcome: Outcome) {
        self.panics.forget(key, &self.scope);

        let now = self.slot.now();
        let mut queue = self.slot.queue();
        match outcome {
            Outcome::Done | Outcome::Pointless => {
                queue.succeeded(key);
                self.failures.remove(key);
            }
            Outcome::Stale => queue.add_backed_off(key.clone(), now),
            Outcome::Failed(failure) => {
                tracing::warn!(
                    controller = self.slot.factory.name(),
                    namespace = key.namespace,
                    name = key.name,
                    attempt = queue.failures(key),
                    error = failure.message,
                    "Plan failed and will be retried"
                );
                self.scope.note_error(&failure.message);
                self.failures.insert(key.clone(), failure);
                queue.add_backed_off(key.clone(), now);
            }
        }
        queue.requeue(key, requeue_after, now);
    }

    /// Allows a key to be taken from the queue again, after its throttling delay if it has one.
    fn release(&self, key: ObjectKey, throttled_until: Option<Timestamp>, ctx: &mut ActorShell<Self>) {
        let remaining =
            throttled_until.and_then(|until| Duration::try_from(until.duration_since(self.slot.now())).ok());
        let Some(delay) = remaining else {
            return self.slot.queue().done(&key);
        };
        ctx.run_later(delay, move |runner, ctx| {
            runner.slot.queue().done(&key);
            runner.drive(ctx);
        });
    }

    fn set_timer(&mut self, ctx: &mut ActorShell<Self>) {
        let Some(due) = self.slot.queue().next_due() else {
            return;
        };
        if let Some((timer_due, handle)) = &self.timer {
            if *timer_due <= due {
                return;
            }
            ctx.cancel_future(*handle);
        }
        let now = self.slot.now();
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

/// Starts work that outlives a crash of the runner. The next runner waits for its end.
fn spawn_holding_restart<T: 'static>(work: impl Future<Output = T> + 'static) -> tokio::task::JoinHandle<T> {
    let hold = hold_restart();
    actix::spawn(futures::FutureExt::inspect(work, move |_| drop(hold)).in_current_span())
}

impl Actor for Runner {
    type Context = ActorShell<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(MAILBOX_CAPACITY);
        let gauges = Arc::clone(&self.slot.gauges);
        self.scope.measure_queue(move || gauges.queue.lock().ready_len());

        if let Some(mut alarms) = self.controller.borrow().alarms() {
            ctx.add_stream(futures::stream::poll_fn(move |task| alarms.poll_recv(task)));
        }
        self.slot.occupy(Running {
            controller: Rc::clone(&self.controller),
            kicks: ctx.address().recipient(),
            turns: ctx.address().recipient(),
        });

        // Otherwise the dispatcher does this when it starts.
        if self.shared.is_dispatching.get() {
            self.slot.resume();
            full_pass::begin(
                &self.shared,
                &*self.shared.cluster.snapshot(),
                std::slice::from_ref(&self.slot),
            );
        }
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
        if !self.shared.is_dispatching.get() {
            return false;
        }

        let mut now = self.slot.now();
        let mut has_progressed = false;
        let slice_end = now + slice;
        while now < slice_end && self.full_pass_in_flight < FULL_PASS_IN_FLIGHT_MAX {
            let Some(key) = self.slot.queue().take_from_backlog(now) else {
                break;
            };
            self.reconcile(key, Cause::FullPass, now, ctx);
            (now, has_progressed) = (self.slot.now(), true);
        }
        // The plans may have asked for timers.
        self.drive(ctx);
        has_progressed
    }
}

impl Handler<JobEnded> for Runner {
    type Result = ();

    fn handle(&mut self, JobEnded(deliver): JobEnded, ctx: &mut Self::Context) {
        let follow_ups = deliver(&mut **self.controller.borrow_mut());
        self.follow_up(follow_ups, ctx);
        self.drive(ctx);
    }
}

/// Receives the controller's [alarms](Controller::alarms).
impl StreamHandler<ObjectKey> for Runner {
    fn handle(&mut self, key: ObjectKey, _: &mut Self::Context) {
        self.slot.wake(vec![key]);
    }

    fn finished(&mut self, _: &mut Self::Context) {}
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.slot.vacate();
    }
}
