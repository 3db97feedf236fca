//! The actor for one pod. It collects the observed state, passes it to [`pod_actions`] and [`pod_status`], performs the
//! resulting actions and reports the status.

mod actions;
mod probes;
mod pulls;
mod refresh;
mod report;
mod resizes;
mod runtime_state;
pub(super) mod status_diff;

use std::collections::{BTreeMap, HashMap};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, ActorContext as _, AsyncContext, Context as ActorContext, Handler, Recipient, SpawnHandle};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use parking_lot::Mutex;
use tokio_util::task::TaskTracker;
use trierarch_api::departure;
use trierarch_primitives::atomic_file::{self, Durability, Mode};

use super::context::{Context, PodSources};
use super::decide::pacing::{self, Pacer};
use super::decide::pod_actions::{self, Action};
use super::decide::probe::ProbeKind;
use super::decide::{restart, restart_all};
use super::messages::{WorkerEvent, WorkerFinished};
use crate::pod::backoff::{Backoff, KUBELET, SETUP_FAILURE};
use crate::pod::observed::{EffectKey, Live, PodFailure, PodRecord, SandboxRecord};
use crate::task::{self, Task};
use crate::{clock, live, metrics, threads};

/// The mailbox capacity. A pod has only a few events at a time, and the kubelet resends events that did not fit.
const MAILBOX_CAPACITY: usize = 256;
/// The delay before a failed effect is retried.
const RETRY_DELAY: SignedDuration = SignedDuration::from_secs(1);
/// The longest time for which a deleted pod keeps running while Services still route traffic to it.
const HOLD_MAX: SignedDuration = SignedDuration::from_secs(departure::HOLD_MAX.as_secs().cast_signed());

/// How far a worker has come with removing a pod that no longer exists in the API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Removal {
    /// The pod's containers may be running.
    #[default]
    Pending,
    /// The containers have stopped, and the removal of the pod's files and mounts has been tried.
    Stopped,
    Finished,
}

pub struct PodWorker {
    context: Arc<Context>,
    pod: Arc<Pod>,
    vanished: bool,
    record: PodRecord,
    saved_record: PodRecord,
    /// The pod as last saved to disk.
    saved_pod: Option<Arc<Pod>>,
    live: Live,
    backoff: Backoff<String>,
    /// The back-off after setup failures, by container name. The empty name is used for the volumes and the sandbox.
    setup_backoff: Backoff<String>,
    /// Why a container's resize has failed, by container name.
    resize_errors: BTreeMap<String, String>,
    /// Whether the pod has a user namespace, and no failure has been counted since its sandbox was requested.
    counts_user_namespace_failure: bool,
    sources: Arc<PodSources>,
    source_watchers: Vec<Task>,
    /// Whether `sources` has been set since this worker started.
    watches_sources: bool,
    /// The task that owns the pod's trust bundles and certificates, and reports their changes.
    projections: Option<Task>,
    probes: HashMap<String, Vec<(ProbeKind, Task)>>,
    start_cancellers: HashMap<String, tokio::sync::oneshot::Sender<()>>,
    pulls: Vec<pulls::Pull>,
    status_in_flight: bool,
    status_retry_at: Option<Timestamp>,
    /// How many status writes in a row have failed.
    status_failures: u32,
    /// The time at which a status change that is not urgent is written, together with any other changes until then.
    status_due: Option<Timestamp>,
    /// The time since which the status may have differed from the stored one.
    status_since: Option<Timestamp>,
    /// A computed status and a stored status that are known to be equivalent.
    equivalent_statuses: Option<(PodStatus, Option<PodStatus>)>,
    renew_at: Option<Timestamp>,
    refreshing: bool,
    /// Whether a source has changed since the running refresh began.
    is_stale: bool,
    wake_timer: Option<SpawnHandle>,
    /// Sees the changes of the node's volumes since the last setup of the pod's volumes began.
    volume_changes: Option<tokio::sync::watch::Receiver<()>>,
    /// Ends the back-off after a failed setup when one of the node's volumes changes.
    volume_waiter: Option<SpawnHandle>,
    pacer: Pacer,
    /// When the pod arrived, until all its containers have started. It is `None` for a pod that ran before.
    starting_since: Option<std::time::Instant>,
    /// Set only for a worker that no kubelet has started.
    pub(crate) parent: Option<Recipient<WorkerFinished>>,
    /// The running effects. They continue if the worker panics, and its successor starts after them.
    pub(super) effects: TaskTracker,
    /// The kubelet reads this.
    pub(super) removal: Arc<Mutex<Removal>>,
    _counted: live::Counted,
}

impl PodWorker {
    /// Creates a worker that resumes from `record`.
    pub(crate) fn resume(context: Arc<Context>, pod: Arc<Pod>, vanished: bool, record: PodRecord) -> Self {
        let mut record = record;
        if record.start_time.is_none() {
            record.start_time = Some(
                pod.status
                    .as_ref()
                    .and_then(|s| s.start_time.as_ref())
                    .map_or_else(clock::now, |t| t.0),
            );
        }
        Self {
            context,
            pod,
            vanished,
            saved_record: PodRecord::default(),
            saved_pod: None,
            starting_since: record.containers.is_empty().then(clock::instant_now),
            record,
            live: Live::default(),
            backoff: Backoff::new(KUBELET),
            setup_backoff: Backoff::new(SETUP_FAILURE),
            resize_errors: BTreeMap::new(),
            counts_user_namespace_failure: false,
            sources: Arc::default(),
            source_watchers: Vec::new(),
            watches_sources: false,
            projections: None,
            probes: HashMap::new(),
            start_cancellers: HashMap::new(),
            pulls: Vec::new(),
            status_in_flight: false,
            status_retry_at: None,
            status_failures: 0,
            status_due: None,
            status_since: None,
            equivalent_statuses: None,
            renew_at: None,
            refreshing: false,
            is_stale: false,
            wake_timer: None,
            volume_changes: None,
            volume_waiter: None,
            pacer: Pacer::default(),
            parent: None,
            effects: TaskTracker::new(),
            removal: Arc::default(),
            _counted: live::POD_WORKERS.count(),
        }
    }

    fn uid(&self) -> String {
        self.pod.metadata.uid.clone().unwrap_or_default()
    }

    fn sandbox(&self) -> SandboxRecord {
        self.record.sandbox.clone().unwrap_or_default()
    }

    /// Decides on the next actions, starts them, reports the status and schedules the next wake-up.
    fn reconcile(&mut self, ctx: &mut ActorContext<Self>) {
        let meta = &self.pod.metadata;
        let span = tracing::info_span!(parent: None, "pod_sync", namespace = meta.namespace, pod = meta.name);
        let _entered = span.enter();

        if self.vanished && self.live.cleaned {
            *self.removal.lock() = Removal::Finished;
            return ctx.stop();
        }
        if !self.needs_sources() {
            self.release_sources();
        }
        self.retry_pulls();
        let is_terminating =
            self.vanished || self.pod.metadata.deletion_timestamp.is_some() || self.record.failure.is_some();
        if self.record.sandbox.is_none() && (is_terminating || self.is_complete()) {
            self.context.devices.release(&self.uid(), &self.context.runtime);
        }
        if let Some(spec) = self.pod.spec.as_ref().filter(|_| !is_terminating) {
            restart_all::begin_if_due(spec, &mut self.record, &self.live);
        }
        let now = clock::now();
        let is_shutting_down = self.context.shutdown.is_closed();
        if is_shutting_down {
            self.yield_to_shutdown();
        }
        let decided = catch_unwind(AssertUnwindSafe(|| {
            if is_shutting_down {
                return pod_actions::Plan::default();
            }
            pod_actions::decide(&pod_actions::Input {
                pod: &self.pod,
                record: &self.record,
                live: &self.live,
                vanished: self.vanished,
                now,
            })
        }));
        let mut wake_at = self.renew_at;
        match decided {
            Ok(plan) => {
                wake_at = wake_at.into_iter().chain(plan.wake_at).min();
                for action in plan.actions {
                    if let Action::Fail(failure) = action {
                        self.fail(failure);
                        ctx.address()
                            .try_send(WorkerEvent::Tick)
                            .unwrap_or_else(|_| wake_at = Some(now));
                        continue;
                    }
                    self.perform(action, ctx);
                }
            }
            Err(_) => {
                tracing::error!(
                    pod = self.pod.metadata.name,
                    uid = self.uid(),
                    "Caught a panic while computing a pod's next actions"
                );
                wake_at = Some(now + SignedDuration::from_secs(30));
            }
        }
        self.save();
        self.report_status(ctx, now);
        wake_at = wake_at
            .into_iter()
            .chain(self.status_due)
            .chain(self.status_retry_at)
            .min();
        if let Some(old) = self.wake_timer.take() {
            ctx.cancel_future(old);
        }
        if let Some(after) = self.pacer.sleep(wake_at, clock::now()) {
            self.wake_timer = Some(ctx.run_later(after, |act, ctx| {
                act.wake_timer = None;
                act.refresh_volumes(ctx);
                act.reconcile(ctx);
            }));
        }
    }

    /// Leaves the containers to the node's shutdown procedure, and takes the pod out of its Services.
    fn yield_to_shutdown(&mut self) {
        self.probes.clear();
        self.live.probed.values_mut().for_each(|probed| probed.ready = false);
        self.cancel_starts();
    }

    fn cancel_starts(&mut self) {
        for (_, cancel) in self.start_cancellers.drain() {
            // Sending fails only if the start has already finished.
            let _ = cancel.send(());
        }
    }

    /// Delays the next attempt of a failed effect.
    fn retry_later(&mut self, key: EffectKey, ctx: &mut ActorContext<Self>) {
        self.live.in_flight.insert(key.clone());
        ctx.run_later(RETRY_DELAY.unsigned_abs(), move |act, ctx| {
            act.live.in_flight.remove(&key);
            act.reconcile(ctx);
        });
    }

    fn is_complete(&self) -> bool {
        self.pod
            .spec
            .as_ref()
            .is_some_and(|spec| restart::is_complete(spec, |name| self.record.containers.get(name).cloned()))
    }

    fn fail(&mut self, failure: PodFailure) {
        self.context
            .events
            .pod(&self.pod, None, true, &failure.reason, failure.message.clone());
        self.record.failure = Some(failure);
    }

    /// Saves the record next to the pod's volumes if it has changed.
    fn save(&mut self) {
        if self.record == self.saved_record || self.live.cleaned || self.live.in_flight.contains(&EffectKey::CleanUp) {
            return;
        }
        let dir = self.context.pod_dir(&self.uid());
        let replace = |file: &str, text: Vec<u8>| {
            let new = dir.join(format!("{file}.new"));
            atomic_file::write_via(&new, &dir.join(file), &text, Mode::Umask, Durability::Unsynced)
        };
        // The saved pod is only read to terminate the pod after its object is deleted, so changes of its status do not
        // matter.
        let relevant_metadata = |pod: &Pod| (pod.metadata.generation, pod.metadata.deletion_grace_period_seconds);
        let is_pod_saved = self.saved_pod.as_ref().is_some_and(|saved| {
            relevant_metadata(saved) == relevant_metadata(&self.pod) && saved.spec == self.pod.spec
        });
        let write = || -> std::io::Result<()> {
            if !is_pod_saved {
                std::fs::create_dir_all(&dir)?;
                replace(crate::pod::saved::FILE, serde_json::to_vec(&*self.pod)?)?;
            }
            replace("record.json", serde_json::to_vec(&self.record)?)
        };
        match write() {
            Ok(()) => (self.saved_record, self.saved_pod) = (self.record.clone(), Some(Arc::clone(&self.pod))),
            Err(error) => tracing::warn!(pod = self.pod.metadata.name, %error, "Could not save a pod's record"),
        }
    }

    fn pod_changed(&mut self, pod: Arc<Pod>, ctx: &mut ActorContext<Self>) {
        let old = std::mem::replace(&mut self.pod, pod);
        if let Some(spec) = old.spec.as_ref().filter(|_| old.spec != self.pod.spec) {
            self.on_spec_changed(spec);
        }
        let (was_deleted, is_deleted) = (
            old.metadata.deletion_timestamp.is_some(),
            self.pod.metadata.deletion_timestamp.is_some(),
        );
        if is_deleted && !was_deleted {
            if self.context.serves(&self.pod) {
                self.live.serves_until = Some(clock::now() + HOLD_MAX);
            }
            self.live.condemned.clear();
            let probed: Vec<String> = self.probes.keys().cloned().collect();
            probed.iter().for_each(|name| self.probe_only_readiness(name));
            self.cancel_starts();
        }
        self.live.serves_until = pod_actions::serves_until(&self.pod, self.live.serves_until, clock::now());
        let (before, after) = (
            old.metadata.deletion_grace_period_seconds,
            self.pod.metadata.deletion_grace_period_seconds,
        );
        if let (true, true, Some(before), Some(after)) = (was_deleted, is_deleted, before, after)
            && after < before
        {
            self.shorten_grace_period(after);
        }
        if old.metadata.labels != self.pod.metadata.labels || old.metadata.annotations != self.pod.metadata.annotations
        {
            self.refresh_volumes(ctx);
        }
    }

    /// Applies a shorter grace period to the containers that are already being stopped.
    fn shorten_grace_period(&self, grace_seconds: i64) {
        for key in &self.live.in_flight {
            if let EffectKey::Kill(name) = key
                && let Some(attempt) = self.record.containers.get(name).and_then(|r| r.current.as_ref())
            {
                let (runtime, id) = (Arc::clone(&self.context.runtime), attempt.id.clone());
                let grace = pod_actions::time_after_signal(
                    Duration::from_secs(u64::try_from(grace_seconds).unwrap_or(0)),
                    Duration::ZERO,
                );
                threads::detach(move || {
                    if let Err(error) = runtime.stop_container(&id, None, grace) {
                        tracing::warn!(container = id, %error, "Could not stop a container within the shortened grace period");
                    }
                });
            }
        }
    }
}

impl Actor for PodWorker {
    type Context = ActorContext<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(MAILBOX_CAPACITY);
        if let Some(failure) = self.record.failure.as_ref().filter(|failure| failure.rejected) {
            self.context
                .events
                .pod(&self.pod, None, true, &failure.reason, failure.message.clone());
        }
        self.adopt(ctx);
        self.start_projections(ctx);
        if crate::devices::requested_by(&self.pod).next().is_some() {
            self.follow_devices(self.context.devices.changed.subscribe(), ctx);
        }
        self.reconcile(ctx);
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        let uid = self.uid();
        self.context.images.forget_pod(&uid);
        if self.live.cleaned {
            self.context.devices.release(&uid, &self.context.runtime);
        }
        self.context.events.forget(&uid);
        self.probes.clear();
        metrics::probes::forget_pod(&uid);

        // A pull or a postStart hook may never end, and the next worker waits for it.
        self.cancel_starts();

        if let Some(parent) = &self.parent {
            // `send` waits for free capacity in the mailbox, so the parent never keeps the entry of a stopped worker.
            let sent = parent.send(WorkerFinished { uid });
            task::spawn_unless_exiting(async move { _ = sent.await });
        }
    }
}

impl Handler<WorkerEvent> for PodWorker {
    type Result = ();

    fn handle(&mut self, event: WorkerEvent, ctx: &mut Self::Context) {
        match event {
            WorkerEvent::PodChanged(pod) => self.pod_changed(pod, ctx),
            WorkerEvent::PodVanished => {
                self.vanished = true;
                self.cancel_starts();
            }
            WorkerEvent::SourcesChanged => {
                self.live
                    .waiting
                    .values_mut()
                    .filter(|waiting| waiting.reason == "CreateContainerConfigError")
                    .for_each(|waiting| waiting.retry_at = None);
                if self.projections.is_some() && !self.record.volumes_ready {
                    self.live.blocked_until = None;
                }
                self.refresh_volumes(ctx);
            }
            WorkerEvent::RuntimeChanged => self.sync_with_runtime(),
            WorkerEvent::Probed {
                container,
                id,
                kind,
                success,
            } => self.on_probe_result(&container, &id, kind, success, ctx),
            WorkerEvent::Evicted(failure) => {
                failure
                    .grace_seconds
                    .into_iter()
                    .for_each(|grace_seconds| self.shorten_grace_period(grace_seconds));
                if self.record.failure.is_none() && !self.is_complete() {
                    metrics::pods::evicted(&failure);
                    self.fail(failure);
                }
            }
            WorkerEvent::Tick => {}
            WorkerEvent::Done { key, result } => return self.on_effect_done(key, result, ctx),
            WorkerEvent::StatusWritten { ok, gone } => {
                self.status_in_flight = false;
                self.status_failures = if ok { 0 } else { self.status_failures.saturating_add(1) };
                if !ok {
                    let pause = pacing::status_retry(self.status_failures);
                    self.status_retry_at = Some(clock::now() + if gone { pause.max(RETRY_DELAY) } else { pause });
                }
            }
        }
        self.reconcile(ctx);
    }
}

/// Whether `pod` was stored after `other`.
fn is_newer(pod: &Pod, other: &Pod) -> bool {
    let version = |pod: &Pod| pod.metadata.resource_version.as_ref()?.parse::<u64>().ok();
    version(pod) > version(other)
}
