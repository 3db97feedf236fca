//! The actor that runs the scheduler core: it passes changes to the core, and performs the resulting effects
//! concurrently.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, SpawnHandle, StreamHandler, WrapFuture};
use futures::StreamExt as _;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tracing::Instrument as _;
use trierarch_api::ApiError;
use trierarch_api::json::items;
use trierarch_api::status::Reason;
use trierarch_supervision::{Child, Scope, hold_restart, panic_text};

use crate::cluster::{Notice, SchedulerCluster};
use crate::core::{Config, Core, Effect, isolate};
pub use crate::deprecated::actor::*;
use crate::metrics::Metrics;
use crate::pod::PodInfo;
use crate::standby::Standby;
use crate::writers::Writers;

/// A function that returns the current time.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// The maximum number of consecutive decisions before the actor handles changes and write results again.
const DECISION_BATCH_MAX: usize = 64;
const NOTICE_BATCH_MAX: usize = 256;
/// The number of victims of one pod that are evicted concurrently. Each takes three writes, and a node may have a
/// hundred victims.
const CONCURRENT_EVICTIONS_MAX: usize = 8;

/// The delay after a panic that cannot be attributed to a pod.
const PANIC_PAUSE: Duration = Duration::from_secs(1);
/// The time after which a pod whose scheduling panicked is tried again. The cause may have been another object.
const SET_ASIDE_TIME: Duration = Duration::from_secs(60);

/// The latest result of [`Core::live_objects`], for other threads.
type LiveObjects = Arc<Mutex<[(&'static str, usize); 4]>>;

/// The scheduler of a leading master.
pub struct Scheduler {
    core: Core,
    /// Replaces `core` when the actor starts.
    standby: Option<Standby>,
    cluster: Arc<dyn SchedulerCluster>,
    clock: Clock,
    writers: Writers,
    in_flight: usize,
    timer: Option<(Timestamp, SpawnHandle)>,
    is_drive_scheduled: bool,
    event_serial: u64,
    live_objects: LiveObjects,
    metrics: Arc<Metrics>,
    ready_pods: Arc<AtomicUsize>,
    scope: Scope,
}

/// Internal: the scheduler of one term, with what outlives its restarts.
#[doc(hidden)]
#[derive(Clone)]
pub struct SchedulerGroup {
    cluster: Arc<dyn SchedulerCluster>,
    clock: Clock,
    config: Config,
    /// Only the first run gets it. Later ones read a whole snapshot.
    standby: Arc<Mutex<Option<Standby>>>,
    live_objects: LiveObjects,
    metrics: Arc<Metrics>,
}

impl SchedulerGroup {
    /// `standby` is what this master has prepared as a follower, with the same `config`.
    pub fn new(cluster: Arc<dyn SchedulerCluster>, clock: Clock, config: Config, standby: Option<Standby>) -> Self {
        let empty = Core::without_label_copies(config.clone());
        Self {
            cluster,
            clock,
            config,
            standby: Arc::new(Mutex::new(standby)),
            live_objects: Arc::new(Mutex::new(empty.live_objects())),
            metrics: Arc::new(Metrics::new()),
        }
    }

    /// Declares the scheduler's thread. Start it on the leader.
    pub fn child(&self) -> Child {
        let group = self.clone();
        Child::thread("scheduling", move || group.children())
    }

    pub(crate) fn children(&self) -> Vec<Child> {
        let group = self.clone();
        vec![Child::actor("scheduler", move |scope, _| Scheduler::new(&group, scope))]
    }

    /// Returns a function that counts what the scheduler holds, by the label `kind` of the gauge
    /// `trierarch_live_objects`.
    pub fn live_objects(&self) -> impl Fn() -> Vec<(&'static str, usize)> + Send + Sync + use<> {
        let counts = Arc::clone(&self.live_objects);
        move || counts.lock().to_vec()
    }

    /// Returns the source of the scheduler's Prometheus metrics.
    pub fn metrics(&self) -> Arc<trierarch_metrics::Source> {
        let metrics = Arc::clone(&self.metrics);
        Arc::new(move |scrape| metrics.collect(scrape))
    }
}

impl Scheduler {
    fn new(group: &SchedulerGroup, scope: Scope) -> Self {
        Self {
            core: Core::without_label_copies(group.config.clone()),
            standby: group.standby.lock().take(),
            cluster: Arc::clone(&group.cluster),
            clock: Arc::clone(&group.clock),
            writers: Writers::start(std::thread::available_parallelism().map_or(1, usize::from)),
            in_flight: 0,
            timer: None,
            is_drive_scheduled: false,
            event_serial: 0,
            live_objects: Arc::clone(&group.live_objects),
            metrics: Arc::clone(&group.metrics),
            ready_pods: Arc::default(),
            scope,
        }
    }

    fn drive(&mut self, ctx: &mut Context<Self>) {
        self.decide_batch(ctx);
        self.ready_pods.store(self.core.ready_pods(), Ordering::Relaxed);
        self.scope.succeeded();
    }

    fn decide_batch(&mut self, ctx: &mut Context<Self>) {
        for _ in 0..DECISION_BATCH_MAX {
            if self.in_flight >= self.core.config().in_flight_max {
                return;
            }
            let now = (self.clock)();
            let decided = catch_unwind(AssertUnwindSafe(|| self.core.next(now)));
            let effect = match decided {
                Ok(Some(effect)) => effect,
                Ok(None) => {
                    *self.live_objects.lock() = self.core.live_objects();
                    self.set_timer(ctx);
                    return;
                }
                Err(panic) => return self.recover(panic_text(&*panic), now, ctx),
            };
            let _span = self.core.attempt_span().entered();
            self.perform(effect, now, ctx);
        }
        self.schedule_drive(Duration::ZERO, ctx);
    }

    /// Continues after a decision has panicked, without the pod that it was about.
    fn recover(&mut self, error: &str, now: Timestamp, ctx: &mut Context<Self>) {
        let pod = self.core.set_aside_last();
        // The state may be inconsistent, so rebuild it from a snapshot.
        self.core.resync(&*self.cluster.snapshot(), now);
        let Some(pod) = pod else {
            tracing::error!("Scheduling decision panicked");
            self.scope.note_error(&format!("a decision panicked: {error}"));
            return self.schedule_drive(PANIC_PAUSE, ctx);
        };
        tracing::error!(
            namespace = pod.id.namespace,
            pod = pod.id.name,
            "Scheduling decision panicked"
        );
        let problem = format!("scheduling pod {}/{} panicked: {error}", pod.id.namespace, pod.id.name);
        self.scope.set_problem(Some(&problem));

        let refusal = Effect::Refuse {
            pod,
            message: "The scheduler encountered an internal error with this pod: see the leader's log.".to_owned(),
            nominate: None,
            victims: Vec::new(),
        };
        self.perform(refusal, now, ctx);
        self.schedule_drive(Duration::ZERO, ctx);
        ctx.run_later(SET_ASIDE_TIME, |actor, ctx| {
            if actor.core.readmit() {
                actor.scope.set_problem(None);
                actor.core.resync(&*actor.cluster.snapshot(), (actor.clock)());
                actor.drive(ctx);
            }
        });
    }

    /// Schedules the next call of `drive`, so that changes and write results are handled first.
    fn schedule_drive(&mut self, delay: Duration, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.is_drive_scheduled, true) {
            ctx.run_later(delay, |actor, ctx| {
                actor.is_drive_scheduled = false;
                actor.drive(ctx);
            });
        }
    }

    /// Starts the writes for a decision, on which the core has worked since `began`.
    fn perform(&mut self, effect: Effect, began: Timestamp, ctx: &mut Context<Self>) {
        self.event_serial = self.event_serial.wrapping_add(1);
        let (cluster, now, serial) = (Arc::clone(&self.cluster), (self.clock)(), self.event_serial);
        if !matches!(effect, Effect::Gate { .. }) {
            self.metrics.decided(began, now);
        }
        match effect {
            Effect::Bind { pod, node } => {
                let bound = Arc::clone(&pod);
                let (metrics, attempts) = (Arc::clone(&self.metrics), self.core.attempts(&pod));
                let work = async move { bind(&*cluster, &pod, &node, now, serial).await };
                self.spawn(ctx, work, move |core, succeeded, now| {
                    metrics.attempted(if succeeded { "scheduled" } else { "error" }, began, now);
                    if let Some(attempts) = attempts.filter(|_| succeeded) {
                        metrics.scheduled(attempts, now);
                    }
                    core.bound(&bound, succeeded, now)
                });
            }
            Effect::Refuse {
                pod,
                message,
                nominate,
                victims,
            } => {
                self.metrics.attempted("unschedulable", began, now);
                // The amounts change with every pod that comes or goes, so they stay out of the pod's condition.
                let detailed = match self.core.shortfall() {
                    Some(shortfall) => format!("{message} {shortfall}"),
                    None => message.clone(),
                };
                let work = async move {
                    futures::stream::iter(&victims)
                        .for_each_concurrent(CONCURRENT_EVICTIONS_MAX, |victim| {
                            evict(&*cluster, &pod, victim, now, serial)
                        })
                        .await;
                    mark_unscheduled(&*cluster, &pod, "Unschedulable", &message, nominate.as_deref(), now).await;
                    record_failure(&*cluster, &pod, &detailed, now).await;
                };
                self.spawn(ctx, work, |_, (), _| {});
            }
            Effect::SelectNode { claims, node } => {
                let work = async move {
                    futures::future::join_all(claims.iter().map(|claim| cluster.select_node(claim, &node))).await
                };
                self.spawn(ctx, work, |core, outcomes, now| {
                    if outcomes.iter().any(Result::is_err) {
                        core.selection_failed(now);
                    }
                });
            }
            Effect::Gate { pod } => {
                let work = async move {
                    mark_unscheduled(
                        &*cluster,
                        &pod,
                        "SchedulingGated",
                        "Scheduling is blocked due to non-empty scheduling gates",
                        None,
                        now,
                    )
                    .await;
                };
                self.spawn(ctx, work, |_, (), _| {});
            }
        }
    }

    /// Starts the writes of an effect. `report` passes their result to the core.
    fn spawn<T: Send + 'static>(
        &mut self,
        ctx: &mut Context<Self>,
        work: impl Future<Output = T> + Send + 'static,
        report: impl FnOnce(&mut Core, T, Timestamp) + 'static,
    ) {
        self.in_flight += 1;
        let work = self.writers.run(self.in_flight, work.in_current_span());

        // The writes outlive a crash, and the next scheduler waits for them. It could otherwise give away the room that
        // a binding in flight takes, or preempt a second time.
        let hold = hold_restart();
        let task = actix::spawn(futures::FutureExt::inspect(work, move |_| drop(hold)));
        ctx.spawn(task.into_actor(self).map(|outcome, actor, ctx| match outcome {
            Ok(outcome) => {
                actor.in_flight -= 1;
                report(&mut actor.core, outcome, (actor.clock)());
                actor.drive(ctx);
            }
            Err(error) => actor.scope.exit(&error),
        }));
    }

    fn set_timer(&mut self, ctx: &mut Context<Self>) {
        let Some(due) = self.core.next_due() else { return };
        if let Some((timer_due, handle)) = &self.timer {
            if *timer_due <= due {
                return;
            }
            ctx.cancel_future(*handle);
        }
        let delay = Duration::try_from(due.duration_since((self.clock)()))
            .unwrap_or_default()
            .max(Duration::from_millis(1));
        let handle = ctx.run_later(delay, |actor, ctx| {
            actor.timer = None;
            actor.drive(ctx);
        });
        self.timer = Some((due, handle));
    }
}

impl Actor for Scheduler {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let ready_pods = Arc::clone(&self.ready_pods);
        self.scope.measure_queue(move || ready_pods.load(Ordering::Relaxed));

        // Subscribe first, so that no change is missed between the initial snapshot and the start of the stream.
        let changes = self.cluster.subscribe();
        // Receive changes in batches. An actor handles only a few stream items per poll, and would otherwise fall
        // behind its own writes.
        let stream = futures::stream::unfold(changes, |mut changes| async move {
            let mut notices = Vec::new();
            (changes.recv_many(&mut notices, NOTICE_BATCH_MAX).await > 0).then_some((notices, changes))
        });
        ctx.add_stream(stream);
        let (snapshot, now) = (self.cluster.snapshot(), (self.clock)());
        match self
            .standby
            .take()
            .and_then(|standby| standby.into_core(&*snapshot, now))
        {
            Some(core) => self.core = core,
            None => self.core.resync(&*snapshot, now),
        }
        self.drive(ctx);
    }
}

impl StreamHandler<Vec<Notice>> for Scheduler {
    fn handle(&mut self, notices: Vec<Notice>, ctx: &mut Self::Context) {
        let now = (self.clock)();
        for notice in notices {
            match notice {
                Notice::Changed(change) => {
                    let object = change.new.as_ref().or(change.old.as_ref());
                    if object.is_some_and(|object| !isolate(object, || self.core.changed(&change, now))) {
                        self.core.resync(&*self.cluster.snapshot(), now);
                    }
                }
                Notice::Resync => self.core.resync(&*self.cluster.snapshot(), now),
            }
        }
        *self.live_objects.lock() = self.core.live_objects();
        if self.core.is_ready() {
            self.schedule_drive(Duration::ZERO, ctx);
        } else {
            self.set_timer(ctx);
        }
    }

    fn finished(&mut self, ctx: &mut Self::Context) {
        ctx.stop();
    }
}

async fn bind(cluster: &dyn SchedulerCluster, pod: &PodInfo, node: &str, now: Timestamp, serial: u64) -> bool {
    match cluster.bind(&pod.id, node).await {
        Ok(()) => {
            let message = format!("Successfully assigned {}/{} to {node}", pod.id.namespace, pod.id.name);
            record_event(cluster, pod, "Scheduled", &message, now, serial).await;
            true
        }
        Err(error) => {
            if !matches!(error.reason, Reason::Conflict | Reason::NotFound) {
                tracing::warn!(namespace = pod.id.namespace, pod = pod.id.name, node, error = %error, "Bind failed and will be retried");
                let message = format!("binding rejected: {error}");
                record_failure(cluster, pod, &message, now).await;
            }
            false
        }
    }
}

async fn evict(cluster: &dyn SchedulerCluster, pod: &PodInfo, victim: &PodInfo, now: Timestamp, serial: u64) {
    if victim.deleting {
        return;
    }
    let message = format!(
        "Preempted by pod {} on node {}",
        pod.id.uid,
        victim.node.as_deref().unwrap_or_default()
    );
    let condition = json!({"status": {"conditions": [{
        "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler", "lastTransitionTime": seconds(now),
        "message": format!("{}: preempting to accommodate a higher priority pod", pod.scheduler),
    }]}});
    log_failure(victim, cluster.patch_pod_status(&victim.id, condition).await);
    log_failure(victim, cluster.delete_pod(&victim.id).await);
    record_event(cluster, victim, "Preempted", &message, now, serial).await;
}

/// Returns the time at which a pod's `PodScheduled` condition became false. A new reason or message does not change it.
fn unscheduled_since(status: &Value) -> Option<&str> {
    let condition =
        items(status, "conditions").find(|one| one["type"] == "PodScheduled" && one["status"] == "False")?;
    condition["lastTransitionTime"].as_str()
}

async fn mark_unscheduled(
    cluster: &dyn SchedulerCluster,
    pod: &PodInfo,
    reason: &str,
    message: &str,
    nominate: Option<&str>,
    now: Timestamp,
) {
    let mut status = json!({"conditions": [{
        "type": "PodScheduled", "status": "False", "reason": reason, "message": message, "lastTransitionTime": seconds(now),
    }]});
    let pods = trierarch_api::GroupResource::new("", "pods");
    if let Some(stored) = cluster.snapshot().get(&pods, &pod.id.namespace, &pod.id.name) {
        status["conditions"][0]["observedGeneration"] = stored.generation.into();
        if let Some(since) = unscheduled_since(&stored.spec_and_status()["status"]) {
            status["conditions"][0]["lastTransitionTime"] = since.into();
        }
    }
    if let Some(node) = nominate {
        status["nominatedNodeName"] = json!(node);
    }
    log_failure(pod, cluster.patch_pod_status(&pod.id, json!({"status": status})).await);
}

async fn record_event(
    cluster: &dyn SchedulerCluster,
    pod: &PodInfo,
    reason: &str,
    message: &str,
    now: Timestamp,
    serial: u64,
) {
    let name = event_name(pod, now.as_nanosecond().wrapping_add(i128::from(serial)));
    let event = event(pod, &name, "Normal", reason, message, now);
    log_failure(pod, cluster.create_event(&pod.id.namespace, event).await);
}

/// Records a `FailedScheduling` Event, or increments the count of the one with the same message.
async fn record_failure(cluster: &dyn SchedulerCluster, pod: &PodInfo, message: &str, now: Timestamp) {
    // The name depends only on the pod and the message, so the next leader finds the Event too. Its suffix is a time
    // just before the pod's creation, which lists it before the pod's other Events.
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((&pod.id.uid, message));
    let name = event_name(
        pod,
        pod.created.unwrap_or(Timestamp::MAX).as_nanosecond() - i128::from(hash >> 32),
    );
    let events = trierarch_api::GroupResource::new("", "events");
    let stored = cluster.snapshot().get(&events, &pod.id.namespace, &name);
    let result = match stored {
        Some(stored) => {
            let count = trierarch_api::json::number(&stored.value(), "count").saturating_add(1);
            let patch = json!({"count": count, "lastTimestamp": seconds(now)});
            cluster.patch_event(&stored, patch).await
        }
        None => {
            let event = event(pod, &name, "Warning", "FailedScheduling", message, now);
            cluster.create_event(&pod.id.namespace, event).await
        }
    };
    log_failure(pod, result);
}

fn event_name(pod: &PodInfo, nanoseconds: i128) -> String {
    format!("{}.{nanoseconds:x}", pod.id.name)
}

fn event(pod: &PodInfo, name: &str, kind: &str, reason: &str, message: &str, now: Timestamp) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {"name": name, "namespace": pod.id.namespace},
        "involvedObject": {"apiVersion": "v1", "kind": "Pod", "namespace": pod.id.namespace, "name": pod.id.name, "uid": pod.id.uid},
        "reason": reason, "message": message, "type": kind, "source": {"component": pod.scheduler}, "count": 1,
        "reportingComponent": pod.scheduler, "reportingInstance": "", "firstTimestamp": seconds(now), "lastTimestamp": seconds(now),
    })
}

/// Formats a timestamp as a `metav1.Time`, which has a precision of one second.
fn seconds(time: Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Logs a failed write. Conditions and Events are best effort, because the next attempt writes them again.
fn log_failure(pod: &PodInfo, result: Result<(), ApiError>) {
    if let Err(error) = result {
        tracing::debug!(namespace = pod.id.namespace, pod = pod.id.name, error = %error, "Failed to update, delete or record an event for a pod");
    }
}
