//! The kubelet actor: runs one worker for each pod that is or was bound to this node.

use std::collections::{HashMap, HashSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use actix::dev::SendError;
use actix::{
    Actor, ActorFutureExt as _, Addr, AsyncContext, Context as ActorContext, Handler, SpawnHandle, WrapFuture as _,
};
use k8s_openapi::api::core::v1::Pod;
use tokio_util::sync::CancellationToken;
use trierarch_client::Reflector;
use trierarch_client::freshness::Report;
use trierarch_supervision::{Reporter, Scope};

use super::context::Context;
use super::decide::admission::{self, NodeAllocation};
use super::effects::leftovers::{self, Leftover};
use super::handover::{Handover, KnownPods, Worker};
use super::messages::{EvictPod, PodsChanged, SandboxChanged, WorkerEvent, WorkerFinished};
use super::pod_task;
use super::worker::{PodWorker, Removal};
use crate::live;
use crate::pod::observed::{PodFailure, PodRecord};
use crate::pod::origin::is_static;
use crate::task::Task;

/// The mailbox capacity. There is one message per burst of changes and one per container exit. A full mailbox only
/// causes a delay, because the next sync checks all pods.
const MAILBOX_CAPACITY: usize = 1024;
/// The delay before resending a change that did not fit into a worker's mailbox.
const RESEND_DELAY: Duration = Duration::from_millis(100);
/// The interval at which a pod that waits for its predecessor is checked, and the time after which it gets an Event.
const PREDECESSOR_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a worker that has panicked is started again.
const RESTART_DELAY: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 30 });

pub struct Kubelet {
    context: Arc<Context>,
    pods: Reflector<Pod>,
    workers: HashMap<String, Worker>,
    // Pods of earlier agents, by uid, until their workers start.
    leftovers: HashMap<String, Leftover>,
    // Finished pods that are still listed because of a finalizer or a lagging watch. A new worker would lose their
    // final status.
    finished: HashSet<String>,
    // The pods that wait for an earlier pod of the same name, by uid, and whether an Event has said so.
    waiting: HashMap<String, bool>,
    resend: Option<SpawnHandle>,
    // The number of pods that wait for a predecessor, or whose change did not fit into their worker's mailbox.
    queue_length: Arc<AtomicUsize>,
    handover: Handover,
    reporter: Reporter,
    // Sends `PodsChanged`.
    pod_watch: Option<Task>,
}

impl Kubelet {
    /// Creates a kubelet for the pods in `pods`, which holds only static pods until it is ready. Until then, the
    /// kubelet leaves the other pods of an earlier agent alone.
    pub fn new(context: Arc<Context>, pods: Reflector<Pod>) -> Self {
        let recorded = leftovers::read(&context.config.data_dir);
        Self {
            context,
            pods,
            workers: HashMap::new(),
            leftovers: recorded,
            finished: HashSet::new(),
            waiting: HashMap::new(),
            resend: None,
            queue_length: Arc::default(),
            handover: Handover::default(),
            reporter: Reporter::default(),
            pod_watch: None,
        }
    }

    /// Returns the function with which a supervisor creates each run of the kubelet.
    pub(crate) fn factory(
        context: Arc<Context>,
        pods: Reflector<Pod>,
        handover: Handover,
    ) -> impl FnMut(Scope, &mut ActorContext<Self>) -> Self {
        move |scope, ctx| {
            handover.sandboxes.bind(ctx.address().recipient());
            handover.evictions.bind(ctx.address().recipient());

            let mut kubelet = Self::new(Arc::clone(&context), pods.clone());
            kubelet.reporter = Reporter::clone(&scope);
            kubelet.handover = handover.clone();
            kubelet.take_over(ctx);

            let queue_length = Arc::clone(&kubelet.queue_length);
            scope.measure_queue(move || queue_length.load(Ordering::Relaxed));
            kubelet
        }
    }

    /// Continues with the workers of the previous run.
    fn take_over(&mut self, ctx: &mut ActorContext<Self>) {
        let known = std::mem::take(&mut *self.handover.known.lock());
        self.workers = known.workers;
        self.finished = known.finished;
        self.waiting = known.waiting;
        self.leftovers.retain(|uid, _| !self.workers.contains_key(uid));

        for (uid, worker) in &self.workers {
            self.follow_worker(uid.clone(), worker.ended.clone(), ctx);
            // Exits were not passed on while no kubelet ran.
            notify_runtime_changed(worker);
        }

        for pod in self.pods.objects().values() {
            if let Some(uid) = pod.metadata.uid.as_ref().filter(|uid| self.waiting.contains_key(*uid)) {
                Self::check_later(uid.clone(), Arc::clone(pod), ctx);
            }
        }
    }

    fn sync(&mut self, ctx: &mut ActorContext<Self>) {
        // This is read first, so that the objects are at least as complete.
        let is_complete = *self.pods.changes().borrow() > 0;
        let objects = self.pods.objects();
        let mut present = HashSet::new();
        let mut new_pods: Vec<(String, Arc<Pod>)> = Vec::new();
        let mut undelivered = 0_usize;
        let mut deliver = |worker: &Worker, event| {
            let is_full = matches!(worker.address.try_send(event), Err(SendError::Full(_)));
            undelivered += usize::from(is_full);
            !is_full
        };
        for pod in objects.values() {
            let Some(uid) = pod.metadata.uid.clone() else { continue };
            present.insert(uid.clone());
            match self.workers.get_mut(&uid) {
                Some(worker) => {
                    if worker.version != pod.metadata.resource_version
                        && deliver(worker, WorkerEvent::PodChanged(Arc::clone(pod)))
                    {
                        worker.version = pod.metadata.resource_version.clone();
                    }
                }
                None if self.finished.contains(&uid) => {}
                None => {
                    let record = self.leftovers.get_mut(&uid).and_then(|leftover| leftover.record.take());
                    let is_terminal = matches!(
                        pod.status.as_ref().and_then(|s| s.phase.as_deref()),
                        Some("Succeeded" | "Failed")
                    );
                    match record {
                        Some(record) => self.start_worker(uid, Arc::clone(pod), false, record, ctx),
                        // The pod exists only because of a finalizer.
                        None if is_terminal && pod.metadata.deletion_grace_period_seconds == Some(0) => {}
                        None if pod.metadata.deletion_timestamp.is_some() => {
                            self.start_worker(uid, Arc::clone(pod), false, PodRecord::default(), ctx);
                        }
                        // The pod terminated earlier and was cleaned up. The node only has to handle its deletion.
                        None if is_terminal => {}
                        None => new_pods.push((uid, Arc::clone(pod))),
                    }
                }
            }
        }
        self.finished.retain(|uid| present.contains(uid));
        // Admit pods in the order of their creation.
        new_pods.sort_by_key(|(uid, pod)| (pod.metadata.creation_timestamp.as_ref().map(|time| time.0), uid.clone()));
        let mut waited = std::mem::take(&mut self.waiting);
        for (uid, pod) in new_pods {
            if self.has_predecessor(&pod, is_complete) {
                let is_reported = waited.remove(&uid).unwrap_or_else(|| {
                    Self::check_later(uid.clone(), Arc::clone(&pod), ctx);
                    false
                });
                self.waiting.insert(uid, is_reported);
                continue;
            }
            let failure = catch_unwind(AssertUnwindSafe(|| self.admission_failure(&pod))).unwrap_or_else(|_panic| {
                Some(PodFailure {
                    reason: "UnexpectedAdmissionError".to_owned(),
                    message: "The agent encountered an internal error with this pod: see its log".to_owned(),
                    rejected: true,
                    ..PodFailure::default()
                })
            });
            self.start_worker(
                uid,
                pod,
                false,
                PodRecord {
                    failure,
                    ..PodRecord::default()
                },
                ctx,
            );
        }
        for (uid, worker) in &mut self.workers {
            if !present.contains(uid) && !worker.vanished && deliver(worker, WorkerEvent::PodVanished) {
                worker.vanished = true;
            }
        }
        let freshness = self.context.client().freshness().subscribe();
        let is_orphan = |uid: &String, leftover: &mut Leftover| {
            !present.contains(uid)
                && (is_static(&leftover.pod) || (is_complete && !is_undecodable(&leftover.pod, &freshness.borrow())))
        };
        let orphans: Vec<_> = self.leftovers.extract_if(is_orphan).collect();
        for (uid, Leftover { pod, record }) in orphans {
            tracing::info!(
                uid,
                pod = pod.metadata.name,
                "Found a pod that was deleted while the agent was not running"
            );
            self.start_worker(uid, Arc::new(pod), true, record.unwrap_or_default(), ctx);
        }
        self.publish_queue(undelivered);
        if undelivered > 0 && self.resend.is_none() {
            self.resend = Some(ctx.run_later(RESEND_DELAY, |act, ctx| {
                act.resend = None;
                act.sync(ctx);
            }));
        }
        self.publish_count();
        self.reporter.succeeded();
    }

    /// Makes all workers refresh their volumes whenever a rotation has outdated some pod's token.
    fn refresh_outdated_tokens(&self, mut outdated: tokio::sync::watch::Receiver<()>, ctx: &mut ActorContext<Self>) {
        let changed = async move { outdated.changed().await.map(|()| outdated) };
        ctx.spawn(changed.into_actor(self).map(|changed, act, ctx| {
            let Ok(outdated) = changed else { return };
            for worker in act.workers.values() {
                // The notification is repeated until no outdated token is left.
                let _ignored = worker.address.try_send(WorkerEvent::SourcesChanged);
            }
            act.refresh_outdated_tokens(outdated, ctx);
        }));
    }

    /// Returns whether another pod with the same namespace and name may still run on the node. This follows a forced
    /// deletion, a restore of the store, or a change of a static pod. The two pods could write to the same volume.
    fn has_predecessor(&self, pod: &Pod, is_complete: bool) -> bool {
        let own = &pod.metadata;
        let is_namesake = |uid: &String, namespace: &Option<String>, name: &Option<String>| {
            own.uid.as_ref() != Some(uid) && *name == own.name && *namespace == own.namespace
        };
        // A static pod also waits for the files of its earlier version to be removed.
        let is_active = |worker: &Worker| worker.is_static || *worker.removal.lock() == Removal::Pending;
        let mut workers = self.workers.iter();
        workers.any(|(uid, worker)| is_namesake(uid, &worker.namespace, &worker.name) && is_active(worker))
            || self.leftovers.iter().any(|(uid, Leftover { pod, .. })| {
                // While the masters are away, only static pods are stopped, so a static pod waits for no other.
                is_namesake(uid, &pod.metadata.namespace, &pod.metadata.name) && (is_complete || is_static(pod))
            })
    }

    /// Checks a pod for as long as it waits for its predecessor, and says once why it waits.
    fn check_later(uid: String, pod: Arc<Pod>, ctx: &mut ActorContext<Self>) {
        ctx.run_later(PREDECESSOR_CHECK_INTERVAL, move |act, ctx| {
            if act.waiting.contains_key(&uid) {
                act.sync(ctx);
            }
            let Some(is_reported) = act.waiting.get_mut(&uid) else {
                return;
            };
            if !std::mem::replace(is_reported, true) {
                let message = "Waiting for an earlier pod with the same name to stop on this node";
                act.context
                    .events
                    .pod(&pod, None, false, "WaitingForPreviousPod", message);
            }
            Self::check_later(uid, pod, ctx);
        });
    }

    /// Runs a worker as a task of this thread, which outlives the kubelet. `ended` is cancelled when the pod may get
    /// another worker.
    fn spawn_worker(&self, uid: String, worker: PodWorker, ended: CancellationToken) -> Addr<PodWorker> {
        let context = Arc::clone(&self.context);
        let pods = self.pods.clone();
        let reporter = self.reporter.clone();
        let removal = Arc::clone(&worker.removal);
        let effects = worker.effects.clone();

        let running = Box::pin(ActorContext::<PodWorker>::new().into_future(worker));
        let address = running.address();
        actix::spawn(async move {
            let _ended = ended.drop_guard();
            pod_task::run_worker(running).await;
            if *removal.lock() == Removal::Finished {
                return;
            }

            report_panic(&context, &pods, &uid);
            reporter.note_error(&format!("the worker of the pod with the UID {uid} panicked"));
            tokio::time::sleep(RESTART_DELAY).await;

            effects.close();
            effects.wait().await;
        });
        address
    }

    fn follow_worker(&self, uid: String, ended: CancellationToken, ctx: &mut ActorContext<Self>) {
        let ended = ended.cancelled_owned().into_actor(self);
        ctx.spawn(ended.map(move |(), act, ctx| act.handle(WorkerFinished { uid }, ctx)));
    }

    /// Resumes from the saved record of a pod whose worker has panicked, as a new agent would.
    fn replace_worker(&mut self, uid: &str, ctx: &mut ActorContext<Self>) {
        self.workers.remove(uid);
        self.leftovers
            .extend(leftovers::read(&self.context.config.data_dir).remove_entry(uid));
        self.sync(ctx);
    }

    fn publish_queue(&self, undelivered: usize) {
        let length = self.waiting.len() + undelivered;
        self.queue_length.store(length, Ordering::Relaxed);
    }

    fn publish_count(&self) {
        live::POD_ENTRIES.set(self.workers.len() + self.leftovers.len() + self.finished.len() + self.waiting.len());
    }

    /// Returns the reason for rejecting a pod, or `None` if the node admits it.
    fn admission_failure(&self, pod: &Pod) -> Option<PodFailure> {
        let objects = self.pods.objects();
        let uses_resources = |pod: &&Pod| {
            let is_terminal = matches!(
                pod.status.as_ref().and_then(|status| status.phase.as_deref()),
                Some("Succeeded" | "Failed")
            );
            let worker = pod.metadata.uid.as_ref().and_then(|uid| self.workers.get(uid));
            !is_terminal && worker.is_some_and(|worker| !worker.rejected)
        };
        let pods: Vec<&Pod> = objects.values().map(|pod| &**pod).filter(uses_resources).collect();
        let node = self.context.nodes.get("", &self.context.config.node_name);
        admission::refusal_on_host(
            pod,
            &NodeAllocation {
                node: node.as_deref(),
                allocatable: &self.context.allocatable,
                pods: &pods,
            },
            trierarch_runtime::app_armor::is_enabled(),
        )
        .map(|mut failure| {
            if failure.reason == "AppArmor" && trierarch_runtime::privileges::in_user_namespace() {
                failure.message += " (a rootless node cannot use AppArmor)";
            }
            failure
        })
    }

    fn start_worker(
        &mut self,
        uid: String,
        pod: Arc<Pod>,
        vanished: bool,
        record: PodRecord,
        ctx: &mut ActorContext<Self>,
    ) {
        self.leftovers.remove(&uid);
        let version = pod.metadata.resource_version.clone();
        let refused = record.failure.as_ref().is_some_and(|failure| failure.rejected);
        let worker = PodWorker::resume(Arc::clone(&self.context), Arc::clone(&pod), vanished, record);
        let removal = Arc::clone(&worker.removal);
        let ended = CancellationToken::new();
        self.follow_worker(uid.clone(), ended.clone(), ctx);
        let address = self.spawn_worker(uid.clone(), worker, ended.clone());
        self.workers.insert(
            uid,
            Worker {
                address,
                version,
                vanished,
                rejected: refused,
                is_static: is_static(&pod),
                namespace: pod.metadata.namespace.clone(),
                name: pod.metadata.name.clone(),
                removal,
                ended,
            },
        );
    }
}

fn notify_runtime_changed(worker: &Worker) {
    if let Err(SendError::Full(event)) = worker.address.try_send(WorkerEvent::RuntimeChanged) {
        // The runtime reports an exit only once.
        tokio::spawn(worker.address.send(event));
    }
}

fn report_panic(context: &Context, pods: &Reflector<Pod>, uid: &str) {
    tracing::error!(uid, "A pod's worker panicked and will be restarted");

    let pods = pods.objects();
    if let Some(pod) = pods.values().find(|pod| pod.metadata.uid.as_deref() == Some(uid)) {
        let message = "The agent encountered an internal error with this pod and will try again: see its log";
        context.events.pod(pod, None, true, "FailedSync", message);
    }
}

/// Returns whether a pod is missing from the agent's list only because the agent or the master cannot decode it.
fn is_undecodable(pod: &Pod, report: &Report) -> bool {
    report.undecodable.iter().any(|object| {
        object.path.starts_with("/api/v1/pods")
            && pod.metadata.namespace.as_ref() == Some(&object.namespace)
            && pod.metadata.name.as_ref() == Some(&object.name)
    })
}

impl Actor for Kubelet {
    type Context = ActorContext<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(MAILBOX_CAPACITY);
        live::register_kubelet_runtime();
        // Subscribe before the first sync, so that no change is missed.
        let mut changes = self.pods.changes();
        self.sync(ctx);
        let context = Arc::clone(&self.context);
        ctx.spawn(
            async move { context.shutdown.closed().await }
                .into_actor(self)
                .map(|(), act, _| {
                    for worker in act.workers.values() {
                        // A worker with a full mailbox is about to act anyway.
                        let _ignored = worker.address.try_send(WorkerEvent::Tick);
                    }
                }),
        );
        if let Some(credentials) = &self.context.config.credentials {
            self.refresh_outdated_tokens(credentials.outdated_tokens.subscribe(), ctx);
        }
        let address = ctx.address();
        self.pod_watch = Some(Task::spawn(async move {
            while changes.changed().await.is_ok() {
                if address.send(PodsChanged).await.is_err() {
                    return;
                }
            }
        }));
    }
}

impl Drop for Kubelet {
    fn drop(&mut self) {
        drop(self.pod_watch.take());
        *self.handover.known.lock() = KnownPods {
            workers: std::mem::take(&mut self.workers),
            finished: std::mem::take(&mut self.finished),
            waiting: std::mem::take(&mut self.waiting),
        };
    }
}

impl Handler<PodsChanged> for Kubelet {
    type Result = ();

    fn handle(&mut self, _: PodsChanged, ctx: &mut Self::Context) {
        self.sync(ctx);
    }
}

impl Handler<SandboxChanged> for Kubelet {
    type Result = ();

    fn handle(&mut self, change: SandboxChanged, _: &mut Self::Context) {
        let uid = change.sandbox_id.split('.').next().unwrap_or_default();
        if let Some(worker) = self.workers.get(uid) {
            notify_runtime_changed(worker);
        }
    }
}

impl Handler<EvictPod> for Kubelet {
    type Result = ();

    fn handle(&mut self, eviction: EvictPod, _: &mut Self::Context) {
        if let Some(worker) = self.workers.get(&eviction.uid) {
            let _ = worker.address.try_send(WorkerEvent::Evicted(eviction.failure));
        }
    }
}

impl Handler<WorkerFinished> for Kubelet {
    type Result = ();

    fn handle(&mut self, finished: WorkerFinished, ctx: &mut Self::Context) {
        let is_unfinished = |worker: &Worker| *worker.removal.lock() != Removal::Finished;
        if self.workers.get(&finished.uid).is_some_and(is_unfinished) {
            return self.replace_worker(&finished.uid, ctx);
        }
        let had_vanished = self.workers.remove(&finished.uid).is_some_and(|worker| worker.vanished);
        let pods = self.pods.objects();
        let is_listed = pods
            .values()
            .any(|pod| pod.metadata.uid.as_ref() == Some(&finished.uid));
        // A restore of the store can bring back a pod that had vanished. It then starts again.
        let has_returned = is_listed && had_vanished;
        if is_listed && !has_returned {
            self.finished.insert(finished.uid);
        }
        if has_returned || !self.waiting.is_empty() {
            self.sync(ctx);
        }
        self.context.watched.prune();
        self.publish_count();
    }
}
