//! Starts the effects that [`pod_actions`] asks for, and records their results.

use std::sync::Arc;

use actix::{ActorContext as _, ActorFutureExt as _, AsyncContext as _, Context as ActorContext, WrapFuture as _};
use futures::future::LocalBoxFuture;
use tracing::Instrument as _;

use super::report::delete;
use super::{PodWorker, RETRY_DELAY};
use crate::clock;
use crate::kubelet::decide::pod_actions::Action;
use crate::kubelet::effects::{self, Started};
use crate::kubelet::messages::EffectResult;
use crate::metrics;
use crate::pod::observed::{ContainerRecord, EffectKey};

impl PodWorker {
    pub(super) fn perform(&mut self, action: Action, ctx: &mut ActorContext<Self>) {
        let Some(key) = action.key() else { return };
        // A status write must not be overtaken by the final one. Its completion leads to another decision.
        if self.status_in_flight && matches!(action, Action::DeleteObject) {
            return;
        }
        self.live.in_flight.insert(key.clone());
        let (context, pod) = (Arc::clone(&self.context), Arc::clone(&self.pod));
        match action {
            Action::SetUpVolumes => {
                if let Some(waiter) = self.volume_waiter.take() {
                    ctx.cancel_future(waiter);
                }
                self.volume_changes = Some(self.context.storage.volume_changes.subscribe());
                let old = Arc::clone(&self.sources);
                self.spawn_effect(ctx, key, async move {
                    EffectResult::Volumes(effects::set_up_volumes(&context, &pod, old).await)
                });
            }
            Action::CreateSandbox { attempt } => {
                self.record.sandbox_attempts = attempt + 1;
                self.counts_user_namespace_failure = pod.spec.iter().any(|spec| spec.host_users == Some(false));
                if self.counts_user_namespace_failure {
                    metrics::pods::user_namespaced_started();
                }
                self.spawn_effect(ctx, key, async move {
                    EffectResult::Sandbox(effects::create_sandbox(&context, &pod, attempt).await)
                });
            }
            Action::StartContainer { name, attempt } => {
                if attempt > 0 {
                    let finished_at = self
                        .record
                        .containers
                        .get(&name)
                        .and_then(|record| record.finished()?.finished_at);
                    self.backoff
                        .restarted(name.clone(), finished_at.unwrap_or_else(clock::now), clock::now());
                }
                self.live.restart_at.remove(&name);
                self.begin_pull(&name, ctx);
                let (sandbox, sources) = (self.sandbox(), Arc::clone(&self.sources));
                let (cancel, cancelled) = tokio::sync::oneshot::channel();
                self.start_cancellers.insert(name.clone(), cancel);
                self.spawn_effect(ctx, key, async move {
                    EffectResult::Start(
                        effects::start_container(&context, &pod, &name, attempt, &sandbox, &sources, cancelled).await,
                    )
                });
            }
            Action::KillContainer {
                name,
                id,
                message,
                grace_seconds,
            } => {
                self.context
                    .events
                    .pod(&self.pod, Some(&name), false, "Killing", message.clone());
                let sandbox = self.sandbox();
                self.probe_only_readiness(&name);
                self.note_resize_restart(&name);
                self.spawn_effect(ctx, key, async move {
                    effects::kill(&context, &pod, &name, &id, grace_seconds, &message, &sandbox).await;
                    EffectResult::Killed
                });
            }
            Action::ResizeContainer { name, id } => {
                let sandbox = self.sandbox().id;
                self.spawn_effect(ctx, key, async move {
                    EffectResult::Resized(effects::resize(&context, &pod, &name, &id, &sandbox).await)
                });
            }
            Action::StopSandbox { id } => {
                // A terminated pod may remain for a long time, and another pod may need its volumes.
                let is_terminated = self.is_complete() || self.record.failure.is_some();
                self.spawn_effect(ctx, key, async move {
                    EffectResult::SandboxStopped(match effects::stop_sandbox(&context, &id).await {
                        Ok(()) if is_terminated => crate::storage::release(&context.storage, &pod)
                            .await
                            .map_err(effects::EffectError::ReleaseVolumes),
                        stopped => stopped,
                    })
                });
            }
            Action::CleanUp => self.spawn_effect(ctx, key, async move {
                EffectResult::CleanedUp(effects::clean_up(&context, &pod).await)
            }),
            Action::DeleteObject => {
                // As in Kubernetes, watchers see a terminal phase before the pod disappears. The owner of a finalizer,
                // such as the Job controller, waits for the complete final status.
                let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
                let needs_status = pod.metadata.finalizers.is_some() || !matches!(phase, Some("Succeeded" | "Failed"));
                let final_status = needs_status.then(|| self.status(clock::now()));
                self.spawn_effect(ctx, key, async move {
                    EffectResult::Deleted(delete(&context, &pod, final_status).await)
                });
            }
            Action::Fail(_) => {}
        }
    }

    /// Runs an effect as a separate task. If it were dropped with a worker that has panicked, its blocking work would
    /// continue unnoticed.
    pub(super) fn spawn_effect(
        &mut self,
        ctx: &mut ActorContext<Self>,
        key: EffectKey,
        work: impl Future<Output = EffectResult> + 'static,
    ) {
        let began = clock::instant_now();
        let work: LocalBoxFuture<'static, EffectResult> = Box::pin(work);
        let running = actix::spawn(self.effects.track_future(work.in_current_span()));
        ctx.spawn(running.into_actor(self).map(move |result, act, ctx| {
            let Ok(result) = result else {
                // The effect has panicked. The kubelet replaces this worker.
                return ctx.stop();
            };

            metrics::pods::step_finished(&key, began.elapsed());
            let elapsed_ms = began.elapsed().as_millis();
            tracing::debug!(pod = act.pod.metadata.name, effect = ?key, elapsed_ms, "Finished an effect");
            act.on_effect_done(key, result, ctx);
        }));
    }

    /// Asks the runtime, because the pod's record may have been lost.
    fn has_running_container(&self) -> bool {
        let (prefix, containers) = (format!("{}.", self.uid()), self.context.runtime.list_containers());
        let mut own = containers
            .iter()
            .filter(|container| container.sandbox_id.starts_with(&prefix));
        own.any(|container| container.state == trierarch_runtime::ContainerState::Running)
    }

    pub(super) fn on_effect_done(&mut self, key: EffectKey, result: EffectResult, ctx: &mut ActorContext<Self>) {
        self.live.in_flight.remove(&key);
        if self.vanished && key == EffectKey::CleanUp && !self.has_running_container() {
            *self.removal.lock() = super::Removal::Stopped;
        }
        let now = clock::now();
        match result {
            EffectResult::Volumes(Ok(sources)) => {
                self.record.volumes_ready = true;
                self.watch_sources(sources, ctx);
            }
            EffectResult::Volumes(Err(problems)) => {
                for problem in problems {
                    match crate::storage::pod_failure(&problem) {
                        Some(failure) if self.record.failure.is_none() => self.fail(failure),
                        _ => self.context.events.pod(&self.pod, None, true, "FailedMount", problem),
                    }
                }
                self.live.blocked_until = Some(self.setup_backoff.failed(String::new(), now));
                self.retry_when_volumes_change(ctx);
            }
            EffectResult::Sandbox(Ok(sandbox)) => self.record.sandbox = Some(sandbox),
            EffectResult::Sandbox(Err(error)) => {
                self.count_start_failure();
                self.context.events.pod(
                    &self.pod,
                    None,
                    true,
                    "FailedCreatePodSandBox",
                    format!("Failed to create pod sandbox: {error}"),
                );
                self.live.blocked_until = Some(self.setup_backoff.failed(String::new(), now));
            }
            EffectResult::Start(started) => {
                if let EffectKey::Start(name) = &key {
                    self.start_cancellers.remove(name);
                    self.on_start_result(name, started, ctx);
                    self.finish_pull(name, ctx);
                }
                self.sync_with_runtime();
            }
            EffectResult::Killed => self.on_killed(key, ctx),
            EffectResult::Resized(result) => self.on_resized(key, result, ctx),
            EffectResult::SandboxStopped(Ok(())) => {
                self.sync_with_runtime();
                self.record.sandbox = None;
            }
            EffectResult::CleanedUp(Ok(())) => {
                self.live.cleaned = true;
                self.live.blocked_until = None;
                self.saved_record = self.record.clone();
            }
            EffectResult::SandboxStopped(Err(error)) | EffectResult::CleanedUp(Err(error)) => {
                tracing::warn!(pod = self.pod.metadata.name, %error, "Could not release a pod's resources");
                self.context.events.pod(
                    &self.pod,
                    None,
                    true,
                    "FailedKillPod",
                    format!("error killing pod: {error}"),
                );
                self.retry_later(key, ctx);
            }
            EffectResult::Deleted(Ok(())) => {
                self.vanished = true;
            }
            EffectResult::Deleted(Err(error)) => {
                tracing::info!(pod = self.pod.metadata.name, %error, "Could not delete a pod from the API; will retry");
                self.live.blocked_until = Some(now + RETRY_DELAY);
            }
            EffectResult::Refreshed(renew_at) => {
                self.refreshing = false;
                self.renew_at = renew_at;
                if self.is_stale {
                    self.refresh_volumes(ctx);
                }
            }
        }
        self.reconcile(ctx);
    }

    /// Lets a pod that waits for a restore or a move start as soon as that has ended.
    fn retry_when_volumes_change(&mut self, ctx: &mut ActorContext<Self>) {
        let Some(mut changes) = self.volume_changes.take() else {
            return;
        };
        let changed = async move { changes.changed().await.is_ok() };
        let waiter = changed.into_actor(self).map(|has_changed, act, ctx| {
            act.volume_waiter = None;
            if has_changed {
                act.live.blocked_until = None;
                act.reconcile(ctx);
            }
        });
        self.volume_waiter = Some(ctx.spawn(waiter));
    }

    /// Handles the end of a kill, which is repeated later if the container still runs.
    fn on_killed(&mut self, key: EffectKey, ctx: &mut ActorContext<Self>) {
        self.sync_with_runtime();
        if let EffectKey::Kill(name) = &key {
            self.live.condemned.remove(name);
            if self
                .record
                .containers
                .get(name)
                .is_some_and(ContainerRecord::is_running)
            {
                self.retry_later(key, ctx);
            }
        }
    }

    /// Records the duration of the pod's start if the last of its containers has now started.
    fn measure_pod_start(&mut self) {
        let mut containers = self.pod.spec.iter().flat_map(|spec| &spec.containers);
        let have_started = containers.all(|container| self.record.containers.contains_key(&container.name));
        if let Some(since) = self.starting_since.take_if(|_| have_started) {
            metrics::pods::started(since.elapsed());
        }
    }

    fn count_start_failure(&mut self) {
        if std::mem::take(&mut self.counts_user_namespace_failure) {
            metrics::pods::user_namespaced_failed();
        }
    }

    fn on_start_result(&mut self, name: &str, started: Started, ctx: &mut ActorContext<Self>) {
        self.live.condemned.remove(name);
        match started {
            Started::Yes(attempt) => {
                self.live.waiting.remove(name);
                let id = attempt.id.clone();
                self.record
                    .containers
                    .entry(name.to_owned())
                    .or_default()
                    .begin(*attempt);
                self.start_probes(name, &id, false, ctx);
                self.measure_pod_start();
            }
            Started::Failed(attempt, waiting) => {
                self.count_start_failure();
                self.record
                    .containers
                    .entry(name.to_owned())
                    .or_default()
                    .begin(*attempt);
                self.live.waiting.insert(name.to_owned(), waiting);
                self.on_container_exit(name);
            }
            Started::No(mut waiting) => {
                if waiting.reason.starts_with("CreateContainer") {
                    self.count_start_failure();
                    waiting.retry_at = Some(self.setup_backoff.failed(name.to_owned(), clock::now()));
                }
                // A failed pull is reported first as `ErrImagePull` and then as `ImagePullBackOff`.
                if waiting.reason == "ErrImagePull" && self.is_repeated_pull(name) {
                    let image = self.image_of(name);
                    let until = waiting.retry_at.unwrap_or_else(clock::now);
                    waiting = crate::images::manager::back_off(&image, &waiting.message, until);
                    self.context.events.pod(
                        &self.pod,
                        Some(name),
                        false,
                        "BackOff",
                        format!("Back-off pulling image {image:?}"),
                    );
                    self.context
                        .events
                        .pod(&self.pod, Some(name), true, "Failed", "Error: ImagePullBackOff");
                }
                self.live.waiting.insert(name.to_owned(), waiting);
            }
        }
    }
}
