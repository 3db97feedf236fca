//! Runs lifecycle hooks, stops a container, and reports how it terminated.

use std::fs;
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, LifecycleHandler, Pod};
use trierarch_runtime::{ContainerState, ContainerStatus};

use super::{EffectError, uid};
use crate::kubelet::context::Context;
use crate::kubelet::decide::pod_actions;
use crate::kubelet::decide::probe::Outcome as Probed;
use crate::kubelet::effects::hooks::HookRunner;
use crate::metrics::runtime::measure;
use crate::pod::containers::{container_id, find_container};
use crate::pod::observed::{Finished, SandboxRecord};
use crate::pod::stop_reasons;
use crate::{clock, shutdown, threads};

/// The size at which a termination message is truncated.
const MESSAGE_BYTES_MAX: u64 = 4096;

/// The maximum amount of log output that replaces a missing termination message.
const LOG_MESSAGE_BYTES_MAX: usize = 2048;

const LOG_MESSAGE_LINES_MAX: usize = 80;

/// Why a lifecycle hook did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum HookError {
    #[error("{output}")]
    Failed { output: String },
    #[error("{reason}")]
    NotRun { reason: String },
}

/// Runs a lifecycle hook.
///
/// # Errors
/// Returns a [`HookError`], meant for the log, if the hook fails or cannot be run.
pub async fn run_hook(
    context: &Context,
    pod: &Pod,
    container: &Container,
    id: &str,
    hook: &LifecycleHandler,
    sandbox: &SandboxRecord,
    limit: Option<Duration>,
) -> Result<(), HookError> {
    match HookRunner::from_context(context)
        .run(pod, container, id, hook, sandbox, limit)
        .await
    {
        Probed::Success | Probed::Warning(_) => Ok(()),
        Probed::Failure(output) => Err(HookError::Failed { output }),
        Probed::Error(reason) => Err(HookError::NotRun { reason }),
    }
}

/// Stops a container: runs the preStop hook, sends the stop signal, waits for the rest of the grace period, and then
/// kills it.
pub async fn kill(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    name: &str,
    id: &str,
    grace_seconds: i64,
    reason: &str,
    sandbox: &SandboxRecord,
) {
    let grace = Duration::from_secs(u64::try_from(grace_seconds).unwrap_or(0));
    let began = clock::instant_now();
    if pod.metadata.deletion_timestamp.is_none() {
        stop_reasons::write(&context.pod_dir(&uid(pod)), name, &container_id(id), reason).await;
    }
    let container = pod.spec.as_ref().and_then(|s| find_container(s, name));
    if let Some(container) = &container
        && let Some(hook) = container.lifecycle.as_ref().and_then(|l| l.pre_stop.as_ref())
        && !grace.is_zero()
    {
        let hook_result =
            tokio::time::timeout(grace, run_hook(context, pod, container, id, hook, sandbox, Some(grace))).await;
        if !matches!(hook_result, Ok(Ok(()))) {
            context
                .events
                .pod(pod, Some(name), true, "FailedPreStopHook", "PreStopHook failed");
        }
    }
    let time_left = pod_actions::time_after_signal(grace, began.elapsed());
    let runtime = Arc::clone(&context.runtime);
    let target = id.to_owned();
    let result = threads::run(move || {
        measure("stop_container", || runtime.stop_container(&target, None, time_left))
            .map_err(EffectError::StopContainer)
    })
    .await;
    if let Err(error) = result.map_err(EffectError::Thread).and_then(|stopped| stopped) {
        tracing::warn!(container = name, reason, %error, "Could not stop a container");
    }
}

/// Returns how a container exited. Returns `None` if it has not exited, or the runtime has no exit status.
pub fn finished(context: &Context, pod: &Pod, name: &str, status: &ContainerStatus) -> Option<Finished> {
    if status.state != ContainerState::Exited {
        return None;
    }
    let exit = status.exit?;
    let container = pod.spec.as_ref().and_then(|s| find_container(s, name));
    let reason = match (exit.oom_killed, exit.lost, exit.code) {
        (true, _, _) => "OOMKilled",
        (_, true, _) => "ContainerStatusUnknown",
        (_, _, 0) => "Completed",
        _ => "Error",
    };
    let finished = Finished {
        id: status.id.clone(),
        exit_code: exit.code,
        signal: exit.signal,
        reason: reason.to_owned(),
        message: termination_message(context, pod, name, container.as_ref(), status, exit.code),
        started_at: status.started_at.map(clock::timestamp),
        finished_at: Some(clock::timestamp(exit.finished_at)),
    };
    Some(match &pod.spec {
        Some(spec) if shutdown::was_interrupted(&context.config.data_dir, &status.id) => {
            shutdown::after_interruption(spec, name, finished)
        }
        _ => finished,
    })
}

fn termination_message(
    context: &Context,
    pod: &Pod,
    name: &str,
    container: Option<&Container>,
    status: &ContainerStatus,
    code: i32,
) -> String {
    let file = context
        .pod_dir(&uid(pod))
        .join("containers")
        .join(name)
        .join(&status.id);
    // The container controls the size of this file, so limit the read.
    let mut bytes = Vec::new();
    if let Ok(file) = fs::File::open(file) {
        let _ = file.take(MESSAGE_BYTES_MAX).read_to_end(&mut bytes);
    }
    if !bytes.is_empty()
        || code == 0
        || container.and_then(|c| c.termination_message_policy.as_deref()) != Some("FallbackToLogsOnError")
    {
        return String::from_utf8_lossy(&bytes).into_owned();
    }
    let Some(mut log) = status.log_path.as_ref().and_then(|path| fs::File::open(path).ok()) else {
        return String::new();
    };
    crate::streaming::logs::last_text(&mut log, LOG_MESSAGE_LINES_MAX, LOG_MESSAGE_BYTES_MAX).unwrap_or_default()
}
