//! Carries out [`super::plan`] for every container that runs on the node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::Pod;
use trierarch_runtime::{ContainerState, ContainerStatus, Runtime, RuntimeConfig};

use super::plan;
use crate::kubelet::decide::pod_actions::time_after_signal;
use crate::kubelet::decide::probe::Outcome;
use crate::kubelet::effects::hooks::HookRunner;
use crate::kubelet::effects::{handler, leftovers};
use crate::pod::containers::find_container;
use crate::pod::observed::SandboxRecord;
use crate::pod::runs;
use crate::{clock, threads};

/// Stops the pods of one node.
pub(super) struct Stopper<'a> {
    pub(super) hooks: HookRunner,
    pub(super) data_dir: &'a Path,
    /// The upper limit on every pod's grace period.
    pub(super) limit: Option<Duration>,
}

/// A pod with running containers.
struct RunningPod {
    pod: Pod,
    sandbox: SandboxRecord,
    containers: Vec<ContainerStatus>,
}

impl RunningPod {
    fn display_name(&self) -> String {
        let meta = &self.pod.metadata;
        match meta.namespace.as_ref().zip(meta.name.as_ref()) {
            Some((namespace, name)) => format!("{namespace}/{name}"),
            None => meta.uid.clone().unwrap_or_default(),
        }
    }
}

/// Stops the pods of a node whose agent is not running. At each change, `progress` receives the pods that have not
/// stopped yet.
///
/// # Errors
/// Returns an error if the node's containers cannot be read. No container has been stopped then.
pub async fn stop_without_agent_at(
    data_dir: &Path,
    cgroup_parent: String,
    node_ip: IpAddr,
    limit: Option<Duration>,
    progress: impl FnMut(Vec<String>),
) -> anyhow::Result<()> {
    let config = RuntimeConfig {
        root_dir: data_dir.join("runtime"),
        cgroup_parent,
        sys: trierarch_runtime::sys::linux(),
    };
    let runtime = Arc::new(threads::run(move || Runtime::new(config)).await??);
    Stopper {
        hooks: HookRunner {
            runtime,
            http: handler::http_client()?,
            node_ip,
        },
        data_dir,
        limit,
    }
    .run(progress)
    .await;
    Ok(())
}

/// Returns the path of the interruption marker: an empty file next to the container's writable layer, which is removed
/// with the container.
fn marker_path(data_dir: &Path, container_id: &str) -> PathBuf {
    data_dir.join("containers").join(container_id).join("interrupted")
}

/// Whether a shutdown stopped this run of a container.
pub(crate) fn was_interrupted(data_dir: &Path, container_id: &str) -> bool {
    marker_path(data_dir, container_id).exists()
}

fn container_name(run: &ContainerStatus) -> &str {
    run.spec.labels.get(runs::CONTAINER_NAME).map_or("", String::as_str)
}

impl Stopper<'_> {
    /// Returns when every container has exited, or could not be killed.
    pub(super) async fn run(&self, mut progress: impl FnMut(Vec<String>)) {
        let pods = self.running_pods();
        let mut remaining_pods: BTreeSet<String> = pods.iter().map(RunningPod::display_name).collect();
        progress(remaining_pods.iter().cloned().collect());
        for is_critical in [false, true] {
            let group = pods
                .iter()
                .filter(|running| plan::is_critical(&running.pod) == is_critical);
            let mut stopping: FuturesUnordered<_> = group.map(|running| self.stop_pod(running)).collect();
            while let Some(display_name) = stopping.next().await {
                remaining_pods.remove(&display_name);
                progress(remaining_pods.iter().cloned().collect());
            }
        }
    }

    fn running_pods(&self) -> Vec<RunningPod> {
        let mut by_pod: BTreeMap<String, Vec<ContainerStatus>> = BTreeMap::new();
        for run in self.hooks.runtime.list_containers() {
            if matches!(run.state, ContainerState::Starting | ContainerState::Running) {
                by_pod
                    .entry(run.spec.labels.get(runs::POD_UID).cloned().unwrap_or_default())
                    .or_default()
                    .push(run);
            }
        }
        let mut saved = leftovers::read(self.data_dir);
        let pods = by_pod.into_iter().map(|(uid, containers)| {
            let (pod, record) = saved.remove(&uid).map(|saved| (saved.pod, saved.record)).unzip();
            RunningPod {
                pod: pod.unwrap_or_else(|| leftovers::placeholder_pod(self.data_dir, &uid)),
                sandbox: record.flatten().and_then(|record| record.sandbox).unwrap_or_default(),
                containers,
            }
        });
        pods.collect()
    }

    /// Stops the pod's containers stage by stage, and returns the pod's display name.
    async fn stop_pod(&self, running: &RunningPod) -> String {
        let (grace, began) = (plan::grace(&running.pod, self.limit), clock::instant_now());
        let mut stages: BTreeMap<usize, Vec<&ContainerStatus>> = BTreeMap::new();
        for run in &running.containers {
            stages
                .entry(plan::stage(&running.pod, container_name(run)))
                .or_default()
                .push(run);
        }
        for stage in stages.into_values() {
            let time_left = grace.saturating_sub(began.elapsed());
            join_all(
                stage
                    .into_iter()
                    .map(|run| self.stop_container(running, run, time_left)),
            )
            .await;
        }
        running.display_name()
    }

    async fn stop_container(
        &self,
        RunningPod { pod, sandbox, .. }: &RunningPod,
        run: &ContainerStatus,
        grace: Duration,
    ) {
        let (runtime, id, began) = (Arc::clone(&self.hooks.runtime), run.id.clone(), clock::instant_now());
        if runtime
            .container(&id)
            .is_ok_and(|status| status.state == ContainerState::Exited)
        {
            return;
        }
        if let Err(error) = std::fs::write(marker_path(self.data_dir, &id), "") {
            tracing::warn!(pod = pod.metadata.name, container = container_name(run), %error, "Could not mark a container as interrupted");
        }
        if let Some(container) = pod
            .spec
            .as_ref()
            .and_then(|spec| find_container(spec, container_name(run)))
            && let Some(hook) = container
                .lifecycle
                .as_ref()
                .and_then(|lifecycle| lifecycle.pre_stop.as_ref())
            && !grace.is_zero()
        {
            let hook_result =
                tokio::time::timeout(grace, self.hooks.run(pod, &container, &id, hook, sandbox, Some(grace))).await;
            if !matches!(hook_result, Ok(Outcome::Success | Outcome::Warning(_))) {
                tracing::warn!(
                    pod = pod.metadata.name,
                    container = container_name(run),
                    "A preStop hook failed"
                );
            }
        }
        let time_left = time_after_signal(grace, began.elapsed());
        let stopped = async { anyhow::Ok(threads::run(move || runtime.stop_container(&id, None, time_left)).await??) };
        if let Err(error) = stopped.await {
            tracing::warn!(pod = pod.metadata.name, container = container_name(run), %error, "Could not stop a container");
        }
    }
}
