//! Monitors the pods' resource usage and tells the kubelet to evict the pods that [`crate::kubelet::decide::eviction`]
//! selects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use tokio::time::Instant;
use trierarch_client::Reflector;
use trierarch_runtime::SandboxState;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::reclaim::reclaim;
pub use crate::deprecated::kubelet_resource_watch::*;
use crate::kubelet::address::KubeletAddress;
use crate::kubelet::context::Context;
use crate::kubelet::decide::disk_pressure::{self, Claim, NodeDisk};
use crate::kubelet::decide::eviction::{PodUse, Shortage, to_evict};
use crate::kubelet::messages::EvictPod;
use crate::kubelet::spec::resources;
use crate::node::status::{Machine, is_low_on_disk, node_health, read_memory_and_disk};
use crate::pod::disk_usage::PodDiskUsage;
use crate::pod::observed::PodFailure;
use crate::pod::runs;
use crate::pod::saved;
use crate::pod::usage::Usage;
use crate::storage::usage::has_disk_pressure;
use crate::task;
use crate::{clock, storage};

/// The interval between two checks of the node (`Spec:` Kubernetes "Node-pressure Eviction", housekeeping interval).
const PERIOD: Duration = Duration::from_secs(10);
/// A claim without a quota can fill the disk within one [`PERIOD`], so the free space is read this often while the node
/// has such claims.
const CLAIMS_PERIOD: Duration = Duration::from_secs(1);
/// Under disk pressure, the pause between two measurements of the claims is this many times as long as a measurement,
/// up to a [`PERIOD`].
const CLAIMS_PAUSE_FACTOR: u32 = 10;

pub(crate) struct Eviction {
    context: Arc<Context>,
    pods: Reflector<Pod>,
    /// An eviction that a restarting kubelet misses is found again by a later check.
    kubelet: KubeletAddress<EvictPod>,
    baselines: Baselines,
    next_full_check: Instant,
}

pub(crate) enum Message {
    /// The pause after the previous check has ended.
    Check,
    /// The node may have got its first pods. A node without pods has no timer.
    PodsArrived,
}

impl Component for Eviction {
    type Input = (Arc<Context>, Reflector<Pod>, KubeletAddress<EvictPod>);
    type Message = Message;

    /// Measuring volumes with millions of files takes minutes.
    const TIME_LIMIT: Duration = Duration::from_secs(1800);

    async fn start(
        (context, pods, kubelet): Self::Input,
        actor: &supervision::Context<Message>,
    ) -> Result<Self, StartError> {
        pods.ready().await;
        actor.notify(Message::PodsArrived);
        Ok(Self {
            context,
            pods,
            kubelet,
            baselines: None,
            next_full_check: Instant::now(),
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        if matches!(message, Message::PodsArrived) {
            self.context.storage.kept_space.forbid();
        }

        let began = Instant::now();
        let is_full_check = began >= self.next_full_check;
        if is_full_check {
            self.next_full_check = began + PERIOD;
        }

        let mut changes = self.pods.changes();
        if self.pods.objects().is_empty() && self.context.runtime.list_sandboxes().is_empty() {
            self.baselines = None;
            self.context.storage.kept_space.allow(clock::instant_now());
            actor.wait_for(async move {
                let _the_component_keeps_the_sender = changes.changed().await;
                Message::PodsArrived
            });
            return actor.succeeded();
        }

        actor.record(&self.check(is_full_check).await);
        actor.at(self.next_check(began.elapsed()), Message::Check);
    }
}

impl Eviction {
    async fn check(&mut self, is_full_check: bool) -> Result<(), tokio::task::JoinError> {
        let context = Arc::clone(&self.context);
        let pods = self.pods.objects();
        let mut baselines = self.baselines.take();
        let measure = move || {
            let evictions = if is_full_check {
                find_evictions(&context, pods.values(), &mut baselines)
            } else {
                find_claim_evictions(&context, pods.values())
            };
            (evictions, baselines)
        };
        let (evictions, baselines) = task::spawn_blocking(measure).await?;
        self.baselines = baselines;

        for (uid, failure) in evictions {
            tracing::warn!(uid, reason = failure.message, "Evicted a pod");
            self.kubelet.send(EvictPod { uid, failure }).await;
        }
        Ok(())
    }

    fn next_check(&self, check_time: Duration) -> Instant {
        let uses_claims = self
            .pods
            .objects()
            .values()
            .any(|pod| !is_terminal(pod) && has_claims(pod));
        let pause = if uses_claims {
            CLAIMS_PERIOD.max(check_time * CLAIMS_PAUSE_FACTOR)
        } else {
            PERIOD
        };

        let now = Instant::now();
        self.next_full_check.min(now + pause).max(now + CLAIMS_PERIOD)
    }
}

pub(crate) fn is_terminal(pod: &Pod) -> bool {
    matches!(
        pod.status.as_ref().and_then(|s| s.phase.as_deref()),
        Some("Succeeded" | "Failed")
    )
}

fn has_claims(pod: &Pod) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.any(|volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some())
}

/// Returns the pods that can still use resources. A terminating pod can while it has a sandbox, even if its object was
/// deleted by force.
fn active_pods<'a>(context: &Context, objects: impl Iterator<Item = &'a Arc<Pod>>) -> Vec<Arc<Pod>> {
    let sandboxes = context
        .runtime
        .list_sandboxes()
        .into_iter()
        .filter(|sandbox| sandbox.state == SandboxState::Ready);
    let mut started: BTreeSet<String> = sandboxes
        .filter_map(|sandbox| sandbox.spec.labels.get(runs::POD_UID).cloned())
        .collect();
    let mut is_started = |pod: &Pod| pod.metadata.uid.as_ref().is_some_and(|uid| started.remove(uid));
    let mut pods: Vec<Arc<Pod>> = objects
        .filter(|pod| is_started(pod) || (!is_terminal(pod) && pod.metadata.deletion_timestamp.is_none()))
        .cloned()
        .collect();
    let read_saved_pod = |uid: &String| saved::read(&context.pod_dir(uid));
    pods.extend(started.iter().filter_map(read_saved_pod).map(Arc::new));
    pods
}

/// Returns whether the pod has a limit on its disk usage, which then has to be measured.
fn has_disk_limit(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let has_volume_limit = spec
        .volumes
        .iter()
        .flatten()
        .filter_map(|v| v.empty_dir.as_ref())
        .any(|e| e.size_limit.is_some());
    has_volume_limit || resources::disk_limit(spec).is_some()
}

/// The ephemeral storage of each pod when the disk pressure began, by uid; `None` without pressure.
type Baselines = Option<BTreeMap<String, i64>>;

/// Returns the pods to evict for any reason.
fn find_evictions<'a>(
    context: &Context,
    objects: impl Iterator<Item = &'a Arc<Pod>> + Clone,
    baselines: &mut Baselines,
) -> Vec<(String, PodFailure)> {
    if has_disk_pressure(&context.config) {
        let containers = context.runtime.list_containers();
        objects
            .clone()
            .filter(|pod| is_terminal(pod))
            .for_each(|pod| reclaim(context, pod, &containers));
    }
    let (machine, pods) = (
        read_memory_and_disk(&context.config.data_dir),
        active_pods(context, objects),
    );
    let health = node_health(context, &machine, true);
    if !health.disk_pressure {
        *baselines = None;
        context.storage.kept_space.forbid();
    }
    if !health.disk_pressure && !health.memory_pressure && !pods.iter().any(|pod| has_disk_limit(pod)) {
        return Vec::new();
    }
    let uses = measure_usage(context, &pods, health.disk_pressure);
    let mut found = to_evict(&uses, health.memory_pressure.then_some(Shortage::Memory));
    if health.disk_pressure {
        let claims = measure_claims(context, &pods);
        let baselines = baselines.get_or_insert_with(|| {
            uses.iter()
                .map(|used| (used.pod.metadata.uid.clone().unwrap_or_default(), used.disk_bytes))
                .collect()
        });
        found.extend(disk_pressure::writers_to_evict(node_disk(context, &machine), &claims));
        if found.is_empty() {
            found.extend(disk_pressure::pod_to_evict(
                node_disk(context, &machine),
                &claims,
                &uses,
                baselines,
            ));
        }

        if found.is_empty() {
            context.storage.kept_space.allow(clock::instant_now());
        } else {
            context.storage.kept_space.forbid();
        }
    }
    found
}

/// Returns the pods to evict for the growth of their claims.
fn find_claim_evictions<'a>(
    context: &Context,
    objects: impl Iterator<Item = &'a Arc<Pod>>,
) -> Vec<(String, PodFailure)> {
    if context.storage.volume_usage.is_empty() {
        return Vec::new();
    }
    let machine = read_memory_and_disk(&context.config.data_dir);
    if !is_low_on_disk(&context.config.reserves, &machine) {
        return Vec::new();
    }
    disk_pressure::writers_to_evict(
        node_disk(context, &machine),
        &measure_claims(context, &active_pods(context, objects)),
    )
}

fn node_disk(context: &Context, machine: &Machine) -> NodeDisk {
    NodeDisk {
        threshold_bytes: context
            .config
            .reserves
            .disk_threshold(machine.disk_bytes)
            .unsigned_abs(),
        available_bytes: machine.disk_free_bytes.unsigned_abs(),
    }
}

/// Measures the claims on the node's disk, and finds the pods that can write to each.
fn measure_claims(context: &Context, pods: &[Arc<Pod>]) -> Vec<Claim> {
    let writable: Vec<_> = pods
        .iter()
        .filter(|pod| has_claims(pod))
        .map(|pod| (pod, storage::writable_claims(&context.storage, pod)))
        .collect();
    let measured = context
        .storage
        .volume_usage
        .measure_on_disk(&context.config)
        .into_values();
    measured
        .map(|measurement| {
            let writers = writable
                .iter()
                .filter(|(_, claims)| claims.contains(&measurement.claim));
            Claim {
                writers: writers.filter_map(|(pod, _)| pod.metadata.uid.clone()).collect(),
                measurement,
            }
        })
        .collect()
}

fn measure_usage<'a>(context: &Context, pods: &'a [Arc<Pod>], has_pressure: bool) -> Vec<PodUse<'a>> {
    let containers = context.runtime.list_containers();
    let sandboxes = context.runtime.list_sandboxes();
    let usage = Usage::read(&context.runtime);
    pods.iter()
        .map(|pod| {
            let uid = pod.metadata.uid.as_deref().unwrap_or_default();
            let sandbox = sandboxes
                .iter()
                .find(|s| s.spec.labels.get(runs::POD_UID).is_some_and(|label| label == uid));
            let stats = sandbox.and_then(|s| usage.of_sandbox(&s.id)).unwrap_or_default();
            let measured = if has_pressure || has_disk_limit(pod) {
                PodDiskUsage::measure(context, pod, &containers)
            } else {
                PodDiskUsage::default()
            };
            PodUse {
                pod,
                memory_bytes: i64::try_from(stats.memory_working_set_bytes).unwrap_or(i64::MAX),
                disk_bytes: measured.bytes(),
                container_disk_bytes: measured.by_container(),
                over_limit: measured.over_limit,
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_pods_with_limits_are_measured() {
        let pod = |spec: serde_json::Value| -> Pod { serde_json::from_value(json!({ "spec": spec })).unwrap() };
        assert!(!has_disk_limit(&pod(
            json!({"containers": [{"name": "a"}], "volumes": [{"name": "v", "emptyDir": {}}]})
        )));
        assert!(has_disk_limit(&pod(
            json!({"containers": [{"name": "a"}], "volumes": [{"name": "v", "emptyDir": {"sizeLimit": "1Mi"}}]})
        )));
        assert!(has_disk_limit(&pod(
            json!({"containers": [{"name": "a", "resources": {"limits": {"ephemeral-storage": "1Gi"}}}]})
        )));
    }
}
