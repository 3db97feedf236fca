//! Rewrites a pod's volumes when a ConfigMap or Secret changes or a token is due.

use std::sync::Arc;

use actix::{ActorFutureExt as _, AsyncContext as _, Context as ActorContext, WrapFuture as _};
use jiff::{SignedDuration, Timestamp};

use super::PodWorker;
use crate::clock;
use crate::kubelet::context::PodSources;
use crate::kubelet::effects;
use crate::kubelet::messages::{EffectResult, WorkerEvent};
use crate::kubelet::pod_task;
use crate::pod::observed::EffectKey;

/// The delay before a failed token request is retried.
const REFRESH_RETRY: SignedDuration = SignedDuration::from_secs(10);

impl PodWorker {
    /// Whether a container runs or may still start, and so needs current tokens, ConfigMaps and Secrets.
    pub(super) fn needs_sources(&self) -> bool {
        let is_terminating = self.pod.metadata.deletion_timestamp.is_some() || self.record.failure.is_some();
        !self.vanished && (self.record.sandbox.is_some() || !(is_terminating || self.is_complete()))
    }

    /// Stops the watches and the token renewal. A finished pod may stay in the API for weeks.
    pub(super) fn release_sources(&mut self) {
        self.source_watchers.clear();
        self.projections = None;
        self.sources = Arc::default();
        self.renew_at = None;
    }

    /// Starts to obtain the pod's trust bundles and certificates. This continues between attempts to set up the
    /// volumes, because a signer may take minutes.
    pub(super) fn start_projections(&mut self, ctx: &mut ActorContext<Self>) {
        if self.needs_sources()
            && let Some(projections) = self.context.projections.start(&self.context.node, &self.pod)
        {
            let address = ctx.address();
            let notify = move || address.send(WorkerEvent::SourcesChanged);
            self.projections = Some(pod_task::spawn(projections.follow(notify)));
        }
    }

    /// Watches the pod's sources. A change to any of them refreshes the pod's volumes.
    pub(super) fn watch_sources(&mut self, sources: Arc<PodSources>, ctx: &mut ActorContext<Self>) {
        if !self.needs_sources() {
            return;
        }
        self.source_watchers.clear();
        for watched in sources.followed.values() {
            let mut changes = watched.changes();
            let address = ctx.address();
            changes.mark_unchanged();
            self.source_watchers.push(pod_task::spawn(async move {
                while changes.changed().await.is_ok() {
                    if address.send(WorkerEvent::SourcesChanged).await.is_err() {
                        return;
                    }
                }
            }));
        }
        (self.sources, self.watches_sources) = (sources, true);
        self.refresh_volumes(ctx);
    }

    /// Renews tokens and rewrites the files that come from the API.
    pub(super) fn refresh_volumes(&mut self, ctx: &mut ActorContext<Self>) {
        let has_files = self.pod.spec.as_ref().is_some_and(|s| {
            s.volumes.iter().flatten().any(|v| {
                v.config_map.is_some() || v.secret.is_some() || v.projected.is_some() || v.downward_api.is_some()
            })
        });
        // A restarted agent must not write before it watches the sources: optional ones would count as missing.
        if !self.watches_sources {
            return;
        }
        self.is_stale = self.refreshing;
        if !has_files || self.refreshing || !self.record.volumes_ready || !self.needs_sources() {
            return;
        }
        (self.refreshing, self.renew_at) = (true, None);
        let (context, pod, sources) = (
            Arc::clone(&self.context),
            Arc::clone(&self.pod),
            Arc::clone(&self.sources),
        );
        let tokens = async move {
            sources.renew_tokens(&context, &pod).await.unwrap_or_else(|error| {
                tracing::warn!(pod = pod.metadata.name, %error, "Could not renew a token");
                Some(clock::now() + REFRESH_RETRY)
            })
        };
        ctx.spawn(
            tokens
                .into_actor(self)
                .map(|next, act, ctx| act.rewrite_volumes(next, ctx)),
        );
    }

    /// Writes the volumes' files as an effect, so that the clean-up waits for it and no file is written after the
    /// clean-up.
    fn rewrite_volumes(&mut self, renew_at: Option<Timestamp>, ctx: &mut ActorContext<Self>) {
        if !self.needs_sources() {
            self.refreshing = false;
            return;
        }
        self.live.in_flight.insert(EffectKey::Volumes);
        let (context, pod, sources) = (
            Arc::clone(&self.context),
            Arc::clone(&self.pod),
            Arc::clone(&self.sources),
        );
        self.spawn_effect(ctx, EffectKey::Volumes, async move {
            if let Err(problems) = effects::write_volumes(&context, &pod, &sources, false).await {
                tracing::warn!(
                    pod = pod.metadata.name,
                    error = problems.join(", "),
                    "Could not refresh volumes"
                );
            }
            EffectResult::Refreshed(renew_at)
        });
    }
}
