//! Runs a container's probes for as long as the container runs.

use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction, Pod, Probe};

use super::{cold_start, handler};
use crate::kubelet::context::Context;
use crate::kubelet::decide::probe::{Outcome, ProbeKind, Series};
use crate::kubelet::messages::WorkerEvent;
use crate::kubelet::pod_task;
use crate::kubelet::worker::PodWorker;
use crate::network::scale_to_zero::TargetPort;
use crate::pod::containers::container_id;
use crate::pod::probe_responses::ResponseFile;
use crate::pod::stop_reasons;
pub use crate::task::Task;

/// The number of attempts for a probe that cannot be run, before an error is reported.
const ATTEMPTS: usize = 3;
/// How long the result of a failed HTTP probe waits for the body of the response.
const BODY_TIMEOUT: Duration = Duration::from_millis(100);

/// The container to probe, and the worker that receives the results.
#[derive(Clone)]
pub struct Target {
    /// Shared parts of the agent.
    pub context: Arc<Context>,
    pub pod: Arc<Pod>,
    pub container: Arc<Container>,
    /// The container's ID in the runtime.
    pub id: String,
    pub pod_ip: String,
    /// The container's start time. Initial delays count from this time, even after a restart of the agent.
    pub started_at: Option<Timestamp>,
    /// The worker that is notified when a probe's result changes.
    pub worker: Addr<PodWorker>,
}

/// Starts the probes of a running container: only the startup probe until it has succeeded (`started`), then the
/// liveness and readiness probes.
pub fn start(target: &Target, started: bool) -> Vec<(ProbeKind, Task)> {
    let probes = |kind| match kind {
        ProbeKind::Startup => target.container.startup_probe.clone(),
        ProbeKind::Liveness => target.container.liveness_probe.clone(),
        ProbeKind::Readiness => target.container.readiness_probe.clone(),
    };
    let kinds: &[ProbeKind] = if !started && target.container.startup_probe.is_some() {
        &[ProbeKind::Startup]
    } else {
        &[ProbeKind::Liveness, ProbeKind::Readiness]
    };
    kinds
        .iter()
        .filter_map(|kind| {
            Some((
                *kind,
                pod_task::spawn(probe_periodically(target.clone(), *kind, probes(*kind)?)),
            ))
        })
        .collect()
}

/// Returns the ports for which requests may be waiting, if the container is new and its pod scales to zero or
/// belongs to `trierarch dev`.
fn awaited_ports(target: &Target) -> Vec<TargetPort> {
    if target
        .started_at
        .is_some_and(|at| crate::clock::now().duration_since(at).unsigned_abs() > cold_start::DURATION)
    {
        return Vec::new();
    }
    let (services, slices) = (target.context.services.objects(), target.context.slices.objects());
    crate::network::scale_to_zero::target_ports(&target.pod, &services, &slices)
}

/// Starts a substitute for the readiness probe of a pod that scales to zero and has none. It runs for the pod's first
/// container.
pub(crate) fn await_listening(target: &Target) -> Option<(ProbeKind, Task)> {
    let containers = &target.pod.spec.as_ref()?.containers;
    if containers.first()?.name != target.container.name || containers.iter().any(|one| one.readiness_probe.is_some()) {
        return None;
    }
    let ports = Some(awaited_ports(target)).filter(|ports| !ports.is_empty())?;
    let (target, kind) = (target.clone(), ProbeKind::Readiness);
    let task = pod_task::spawn(async move {
        let pid = target
            .context
            .runtime
            .container(&target.id)
            .ok()
            .and_then(|status| status.pid);
        cold_start::wait_for_ports(&target.pod_ip, pid, ports).await;
        let event = WorkerEvent::Probed {
            container: target.container.name.clone(),
            id: target.id,
            kind,
            success: true,
        };
        let _the_pod_is_gone = target.worker.send(event).await;
    });
    Some((kind, task))
}

async fn probe_periodically(target: Target, kind: ProbeKind, probe: Probe) {
    let _counted = crate::live::PROBES.count();
    let seconds = |value: Option<i32>, default: u64| {
        Duration::from_secs(
            value
                .and_then(|v| u64::try_from(v).ok())
                .filter(|v| *v > 0)
                .unwrap_or(default),
        )
    };
    let delay = Duration::from_secs(
        probe
            .initial_delay_seconds
            .and_then(|v| u64::try_from(v).ok())
            .unwrap_or(0),
    );
    let age = target
        .started_at
        .and_then(|at| Duration::try_from(crate::clock::now().duration_since(at)).ok())
        .unwrap_or_default();
    let delay = delay.saturating_sub(age);
    let mut series = Series::new(&probe);
    // The first probe runs right after the initial delay, and later ones at the configured period.
    let mut ticks = tokio::time::interval_at(
        tokio::time::Instant::from_std(crate::clock::instant_now() + delay),
        seconds(probe.period_seconds, 10),
    );
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut reported = None;
    let pod_dir = target.context.pod_dir(&super::uid(&target.pod));
    let mut response_file = ResponseFile::new(&pod_dir, &target.container.name, kind.name());
    let is_awaited = kind != ProbeKind::Liveness && !awaited_ports(&target).is_empty();
    let mut cold_since = is_awaited.then(|| tokio::time::Instant::now() + delay);
    loop {
        // Until its first success, an awaited container gets extra attempts, whose failures do not count.
        let pause = cold_since
            .filter(|since| since.elapsed() < cold_start::DURATION)
            .map(|since| tokio::time::sleep_until(since.max(tokio::time::Instant::now()) + cold_start::pause(since)));
        let is_extra = tokio::select! {
            biased;
            _ = ticks.tick() => false,
            Some(()) = futures::future::OptionFuture::from(pause) => true,
        };
        let began = crate::clock::instant_now();
        let freeze_mark = target.context.runtime.freeze_mark();
        let mut outcome = run_probe(&target, &probe, seconds(probe.timeout_seconds, 1), &mut response_file).await;
        for _ in 1..ATTEMPTS {
            if matches!(outcome, Outcome::Error(_)) {
                outcome = run_probe(&target, &probe, seconds(probe.timeout_seconds, 1), &mut response_file).await;
            }
        }
        if matches!(outcome, Outcome::Success | Outcome::Warning(_)) {
            cold_since = None;
        } else if is_extra || target.context.runtime.was_frozen_since(&target.id, freeze_mark) {
            continue;
        }
        let name = &target.container.name;
        crate::metrics::probes::finished(&target.pod, name, kind.name(), result_label(&outcome), began.elapsed());
        let message = record_event(&target, kind, &outcome);
        // An error says nothing about the container's state, so it is not counted.
        if matches!(outcome, Outcome::Error(_)) {
            continue;
        }
        let Some(success) = series.observe(matches!(outcome, Outcome::Success | Outcome::Warning(_))) else {
            continue;
        };
        if reported == Some(success) {
            continue;
        }
        if let Some(failure) = message.filter(|_| !success && kind != ProbeKind::Readiness) {
            stop_reasons::write_probe_failure(&pod_dir, name, &container_id(&target.id), &failure).await;
        }
        let event = WorkerEvent::Probed {
            container: name.clone(),
            id: target.id.clone(),
            kind,
            success,
        };
        if target.worker.send(event).await.is_err() {
            return;
        }
        reported = Some(success);
        if kind == ProbeKind::Startup && success {
            return;
        }
    }
}

/// Records a warning event for every outcome other than a success, and returns its message.
fn record_event(target: &Target, kind: ProbeKind, outcome: &Outcome) -> Option<String> {
    let (reason, summary, text) = match outcome {
        Outcome::Success => return None,
        Outcome::Warning(text) => ("ProbeWarning", "warning", text),
        Outcome::Failure(text) => ("Unhealthy", "failed", text),
        Outcome::Error(text) => ("Unhealthy", "errored and resulted in unknown state", text),
    };
    let message = format!("{} probe {summary}: {text}", kind.name());
    let events = &target.context.events;
    events.pod(&target.pod, Some(&target.container.name), true, reason, &message);
    Some(message)
}

fn result_label(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Success | Outcome::Warning(_) => "successful",
        Outcome::Failure(_) => "failed",
        Outcome::Error(_) => "unknown",
    }
}

async fn run_probe(target: &Target, probe: &Probe, timeout: Duration, response_file: &mut ResponseFile) -> Outcome {
    let container = &target.container;
    if let Some(exec) = &probe.exec {
        return handler::exec(
            &target.context,
            &target.id,
            exec.command.clone().unwrap_or_default(),
            Some(timeout),
        )
        .await;
    }
    if let Some(get) = &probe.http_get {
        return run_http_probe(target, get, timeout, response_file).await;
    }
    if let Some(tcp) = &probe.tcp_socket {
        return handler::tcp(tcp, container, &target.pod_ip, timeout).await;
    }
    if let Some(grpc) = &probe.grpc {
        return handler::grpc(grpc, &target.pod_ip, timeout).await;
    }
    Outcome::Error("missing probe handler".to_owned())
}

async fn run_http_probe(
    target: &Target,
    get: &HTTPGetAction,
    timeout: Duration,
    response_file: &mut ResponseFile,
) -> Outcome {
    let (client, pod_ip) = (&target.context.http, target.pod_ip.as_str());
    let (outcome, failed) =
        handler::http_exchange(client, get, &target.container, pod_ip, timeout, "kube-probe/1.37").await;
    // A probe can name any host that the node reaches. Its author may read only what the pod itself has sent.
    let has_own_address = target.pod.spec.iter().all(|spec| spec.host_network != Some(true));
    match failed.filter(|response| {
        has_own_address
            && response
                .url()
                .host_str()
                .map(trierarch_primitives::ip::without_brackets)
                == Some(pod_ip)
    }) {
        Some(response) => {
            response_file
                .set(&handler::read_body_prefix(response, BODY_TIMEOUT).await)
                .await
        }
        None => response_file.set("").await,
    }
    outcome
}
