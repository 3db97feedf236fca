//! The metrics of starting, terminating and evicting pods. No label names a pod.

use std::time::Duration;

use k8s_openapi::api::core::v1::PodSpec;
use trierarch_metrics::{Counter, Histogram, LATENCY_SECONDS, Scrape};

use crate::pod::eviction_signal::Signal;
use crate::pod::observed::{EffectKey, Finished, PodFailure};

static STARTS: Histogram = Histogram::new(
    "kubelet_pod_start_duration_seconds",
    "Time from the arrival of a pod until all its containers had started.",
    &[],
    &[
        0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 120.0, 300.0, 600.0, 3600.0,
    ],
);
static STEPS: Histogram = Histogram::new(
    "kubelet_pod_worker_duration_seconds",
    "Duration of one step that a pod's worker performed.",
    &["operation_type"],
    LATENCY_SECONDS,
);
static TERMINATIONS: Counter = Counter::new(
    "kubelet_terminated_containers_total",
    "Containers that have exited.",
    &["container_type", "exit_code", "reason"],
);
static EVICTIONS: Counter = Counter::new(
    "kubelet_evictions",
    "Pods that this node has evicted.",
    &["eviction_signal"],
);
static USER_NAMESPACED_STARTS: Counter = Counter::new(
    "kubelet_started_user_namespaced_pods_total",
    "Attempts to start a pod that has a user namespace.",
    &[],
);
static USER_NAMESPACED_FAILURES: Counter = Counter::new(
    "kubelet_started_user_namespaced_pods_errors_total",
    "Attempts to start a pod that has a user namespace, in which the sandbox or a container could not be started.",
    &[],
);

pub(crate) fn user_namespaced_started() {
    USER_NAMESPACED_STARTS.add(&[], 1);
}

pub(crate) fn user_namespaced_failed() {
    USER_NAMESPACED_FAILURES.add(&[], 1);
}

pub(crate) fn started(duration: Duration) {
    STARTS.observe(&[], duration.as_secs_f64());
}

pub(crate) fn step_finished(effect: &EffectKey, duration: Duration) {
    let operation = match effect {
        EffectKey::Volumes | EffectKey::Sandbox | EffectKey::Start(_) => "create",
        EffectKey::Resize(_) => "update",
        // The pod's grace period determines this duration, and the node does not.
        EffectKey::Kill(_) => return,
        _ => "sync",
    };
    STEPS.observe(&[operation], duration.as_secs_f64());
}

pub(crate) fn container_exited(spec: &PodSpec, name: &str, exit: &Finished) {
    let container_type = if spec.containers.iter().any(|container| container.name == name) {
        "container"
    } else if spec.init_containers.iter().flatten().any(|init| init.name == name) {
        "init_container"
    } else {
        "ephemeral_container"
    };
    TERMINATIONS.add(&[container_type, &exit.exit_code.to_string(), &exit.reason], 1);
}

pub(crate) fn evicted(failure: &PodFailure) {
    if let Some(signal) = Signal::of(&failure.message) {
        EVICTIONS.add(&[signal.label()], 1);
    }
}

pub(crate) fn collect(scrape: &mut Scrape) {
    for signal in Signal::ALL {
        EVICTIONS.add(&[signal.label()], 0);
    }
    for counter in [&USER_NAMESPACED_STARTS, &USER_NAMESPACED_FAILURES] {
        counter.add(&[], 0);
        counter.collect(scrape);
    }
    STARTS.collect(scrape);
    STEPS.collect(scrape);
    TERMINATIONS.collect(scrape);
    EVICTIONS.collect(scrape);
}
