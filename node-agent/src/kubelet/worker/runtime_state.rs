//! Keeps the pod's record in line with the container runtime, also after the agent restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::{ActorFutureExt as _, AsyncContext as _, Context as ActorContext, WrapFuture as _};
use trierarch_runtime::SandboxState;

use super::PodWorker;
use crate::clock;
use crate::kubelet::context::PodSources;
use crate::kubelet::effects::{self, sweep};
use crate::kubelet::messages::EffectResult;
use crate::kubelet::volumes;
use crate::pod::backoff::KUBELET;
use crate::pod::observed::{EffectKey, RestartWait};
use crate::pod::runs;

impl PodWorker {
    /// Handles the exit of a container's current run, and computes the back-off before its restart.
    pub(super) fn on_container_exit(&mut self, name: &str) {
        self.probes.remove(name);
        self.live.probed.remove(name);
        self.live.condemned.remove(name);
        let now = clock::now();
        let exit = self.record.containers.get(name).and_then(|r| r.finished());
        if let Some((spec, exit)) = self.pod.spec.as_ref().zip(exit) {
            crate::metrics::pods::container_exited(spec, name, exit);
        }
        let finished = exit.and_then(|f| f.finished_at).unwrap_or(now);
        let Some(wait) = self.backoff.get(&name.to_owned()) else {
            return;
        };
        let is_backoff_expired = finished.duration_since(wait.since) > KUBELET.most * 2;
        let at = finished + wait.length;
        if !is_backoff_expired && now < at {
            self.live.restart_at.insert(
                name.to_owned(),
                RestartWait {
                    at,
                    length: wait.length,
                },
            );
            let message = format!(
                "Back-off restarting failed container {name} in pod {}_{}({})",
                self.pod.metadata.name.as_deref().unwrap_or_default(),
                self.pod.metadata.namespace.as_deref().unwrap_or_default(),
                self.uid()
            );
            self.context.events.pod(&self.pod, Some(name), true, "BackOff", message);
        }
    }

    /// Updates the record from the runtime's current state.
    pub(super) fn sync_with_runtime(&mut self) {
        if self.context.shutdown.is_closed() {
            // The next agent reads these exits. Reporting them now could move the pod to a terminal phase.
            return;
        }
        if let Some(sandbox) = &mut self.record.sandbox {
            let ready = self
                .context
                .runtime
                .sandbox(&sandbox.id)
                .is_ok_and(|s| s.state == SandboxState::Ready);
            sandbox.ready &= ready;
        }
        let running: Vec<(String, String)> = self
            .record
            .containers
            .iter()
            .filter(|(_, record)| record.is_running())
            .filter_map(|(name, record)| Some((name.clone(), record.current.as_ref()?.id.clone())))
            .collect();
        for (name, id) in running {
            let finished = match self.context.runtime.container(&id) {
                Ok(status) => effects::finished(&self.context, &self.pod, &name, &status),
                // The runtime no longer has the container: the host rebooted, or it was removed manually.
                Err(_) => Some(crate::pod::observed::Finished {
                    id,
                    exit_code: 137,
                    reason: "ContainerStatusUnknown".to_owned(),
                    message: "The container could not be located when the pod was terminated".to_owned(),
                    finished_at: Some(clock::now()),
                    ..Default::default()
                }),
            };
            let Some(finished) = finished else { continue };
            if let Some(attempt) = self.record.containers.get_mut(&name).and_then(|r| r.current.as_mut()) {
                attempt.finished = Some(finished);
            }
            self.on_container_exit(&name);
        }
        self.give_up_disconnected_sandbox();
    }

    /// Begins to replace a sandbox that has lost its network, for example because the node got another pod CIDR.
    fn give_up_disconnected_sandbox(&mut self) {
        let network = self.context.network.borrow().clone();
        let Some(sandbox) = self.record.sandbox.as_mut().filter(|sandbox| sandbox.ready) else {
            return;
        };
        if !network.is_some_and(|network| network.is_disconnected(&sandbox.id)) {
            return;
        }
        sandbox.ready = false;
        let message = "Pod sandbox changed, it will be killed and re-created.";
        self.context
            .events
            .pod(&self.pod, None, false, "SandboxChanged", message);
        for (name, _) in self.record.containers.iter().filter(|(_, record)| record.is_running()) {
            let message = format!("Stopping container {name} because the pod has lost its address");
            self.live.condemned.insert(name.clone(), message);
        }
    }

    /// Kills the containers that an earlier agent started but did not record. No container of the same name starts
    /// until that is done.
    fn kill_unrecorded_runs(&mut self, ctx: &mut ActorContext<Self>) {
        let all = self.context.runtime.list_containers();
        for run in sweep::unrecorded_runs(&all, &self.uid(), &self.record) {
            let name = run.spec.labels.get(runs::CONTAINER_NAME).cloned().unwrap_or_default();
            tracing::info!(
                pod = self.pod.metadata.name,
                container = name,
                "Found a container that an earlier agent started but did not record"
            );
            let key = EffectKey::Kill(name.clone());
            self.live.in_flight.insert(key.clone());
            let (context, pod, run) = (Arc::clone(&self.context), Arc::clone(&self.pod), run.clone());
            self.spawn_effect(ctx, key, async move {
                let result = effects::blocking(move || effects::remove_run(&context, &pod, &name, &run))
                    .await
                    .and_then(|done| done);
                if let Err(error) = result {
                    tracing::warn!(%error, "Could not kill an unrecorded container");
                }
                EffectResult::Killed
            });
        }
    }

    /// Resumes after a restart of the agent: probes the running containers and watches the referenced objects again.
    pub(super) fn adopt(&mut self, ctx: &mut ActorContext<Self>) {
        self.sync_with_runtime();
        self.kill_unrecorded_runs(ctx);
        self.record.volumes_ready &= volumes::present(&self.context.volume_dirs(&self.uid()), &self.pod)
            && crate::storage::present(&self.context.storage, &self.pod);
        let reported: BTreeMap<String, (bool, bool)> = self
            .pod
            .status
            .iter()
            .flat_map(|s| {
                s.container_statuses
                    .iter()
                    .flatten()
                    .chain(s.init_container_statuses.iter().flatten())
            })
            .map(|c| (c.name.clone(), (c.started == Some(true), c.ready)))
            .collect();
        let running: Vec<(String, String)> = self
            .record
            .containers
            .iter()
            .filter(|(_, r)| r.is_running())
            .filter_map(|(n, r)| Some((n.clone(), r.current.as_ref()?.id.clone())))
            .collect();
        for (name, id) in running {
            let (started, ready) = reported.get(&name).copied().unwrap_or_default();
            self.start_probes(&name, &id, started, ctx);
            if let Some(probed) = self.live.probed.get_mut(&name) {
                // A container that was ready stays ready until its readiness probe fails.
                probed.ready |= ready;
            }
        }
        if self.record.volumes_ready && self.needs_sources() {
            let (context, pod) = (Arc::clone(&self.context), Arc::clone(&self.pod));
            let work = async move {
                let sources = PodSources::of(&context, &pod, &PodSources::default());
                sources.ready(&context).await;
                Arc::new(sources)
            };
            ctx.spawn(
                work.into_actor(self)
                    .map(|sources, act, ctx| act.watch_sources(sources, ctx)),
            );
        }
    }
}
