//! Lets the agent mount volumes and start containers of a pod that has opted in to failover only while the watchdog
//! guards the pod.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use trierarch_api::failover::{ANNOTATION, AUTOMATIC, CONDITION};
use trierarch_client::PatchKind;
use trierarch_runtime::privileges::in_user_namespace;
use trierarch_runtime::probe::CgroupMode;

use super::directory::{Fence, State};
use crate::clock;
use crate::kubelet::context::Context;
use crate::storage::movable;

/// The interval and the maximum number of checks for whether the watchdog has armed a pod.
const ARM_POLL: (Duration, u32) = (Duration::from_millis(50), 100);

/// Held during a mount or a start. If the permit expires meanwhile, the watchdog kills the agent, so that the operation
/// cannot complete later.
pub(crate) struct Guard(File);

impl Drop for Guard {
    fn drop(&mut self) {
        // A child that is being started may hold a copy of the descriptor, so closing is not enough.
        drop(self.0.unlock());
    }
}

pub(super) fn has_condition(pod: &Pod, name: &str) -> bool {
    pod.status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten())
        .any(|condition| condition.type_ == name && condition.status == "True")
}

fn annotation(pod: &Pod) -> Option<&str> {
    pod.metadata.annotations.as_ref()?.get(ANNOTATION).map(String::as_str)
}

/// Returns why a pod cannot fail over, as far as the pod itself shows it.
fn unsuitable_reason(pod: &Pod) -> Option<String> {
    let owner = pod
        .metadata
        .owner_references
        .iter()
        .flatten()
        .find(|owner| owner.controller == Some(true));
    match (annotation(pod), owner) {
        (Some(AUTOMATIC), Some(owner)) if owner.kind != "DaemonSet" => None,
        (Some(AUTOMATIC), _) => Some("no controller would recreate it on another node".to_owned()),
        _ => Some(format!(
            "the annotation {ANNOTATION} does not have the value {AUTOMATIC:?}"
        )),
    }
}

/// Returns why this node cannot fence a pod. The watchdog finds a pod's processes by their cgroup.
fn unsuitable_node_reason(context: &Context) -> Option<String> {
    (in_user_namespace() && context.runtime.features().cgroup == CgroupMode::None)
        .then(|| "the node is rootless and has no cgroups, so it cannot make sure that the pod has stopped".to_owned())
}

/// Returns a guard if the pod is guarded, and `None` if it runs without failover. Only the first call after the node
/// has started, or after the pod was fenced, needs the masters.
///
/// # Errors
/// Returns an error if the pod must not run yet. The caller retries.
pub(crate) async fn admit(context: &Arc<Context>, pod: &Pod) -> anyhow::Result<Option<Guard>> {
    if annotation(pod).is_none() && !has_condition(pod, CONDITION) {
        return Ok(None);
    }
    let (fence, uid) = (
        Fence::of(&context.config.data_dir),
        pod.metadata.uid.as_deref().unwrap_or_default(),
    );
    match fence.state(uid)? {
        Some(State::Running) => return acquire_guard(&fence, uid).map(Some),
        Some(State::Stopping) => bail!("the pod is being fenced, because the node lost contact with the masters"),
        Some(State::Fenced) => drop(fence.transition(uid, State::Fenced, State::Pending)?),
        Some(State::Pending | State::Armed | State::Declined) => {}
        None => match if let Some(reason) = unsuitable_reason(pod).or_else(|| unsuitable_node_reason(context)) {
            Some(reason)
        } else {
            movable::failover_obstacle(&context.storage, pod).await?
        } {
            Some(reason) => fence.add(uid, State::Declined, &reason)?,
            None => fence.add(uid, State::Pending, "")?,
        },
    }
    if fence.state(uid)? != Some(State::Declined) {
        arm(context, &fence, uid).await?;
    }
    if fence.state(uid)? == Some(State::Declined) {
        return report_declined(context, &fence, pod).await.map(|()| None);
    }
    // This write changes the pod, so a takeover that the leader has decided but not yet written fails with a conflict.
    // A takeover that was already written is visible in the response.
    let message = format!("The node's watchdog has guarded the pod since {:.6}", clock::now());
    let stored = set_condition(context, pod, CONDITION, ("True", "WatchdogArmed", &message)).await?;
    ensure!(
        stored["metadata"]["deletionTimestamp"].is_null(),
        "the pod is being deleted"
    );
    fence.transition(uid, State::Armed, State::Running)?;
    acquire_guard(&fence, uid).map(Some)
}

/// Like [`admit`], for work on a pod that was admitted before. It never arms the watchdog.
///
/// # Errors
/// Returns an error if the pod is guarded and may not run at present.
pub(crate) fn guard_admitted(data_dir: &std::path::Path, uid: &str) -> anyhow::Result<Option<Guard>> {
    let fence = Fence::of(data_dir);
    match fence.state(uid)? {
        None | Some(State::Declined) => Ok(None),
        Some(_) => acquire_guard(&fence, uid).map(Some),
    }
}

/// Renews the Lease, which restarts the leader's wait, and then waits for the watchdog's decision.
async fn arm(context: &Context, fence: &Fence, uid: &str) -> anyhow::Result<()> {
    context.pings.permit.needed.notify_one();
    ensure!(
        context.pings.renew().await,
        "the node cannot renew its Lease, so the pod may be running on another node"
    );
    let mut polls = tokio::time::interval(ARM_POLL.0);
    for _ in 0..ARM_POLL.1 {
        polls.tick().await;
        if fence.state(uid)? != Some(State::Pending) {
            return Ok(());
        }
    }
    bail!("the failover watchdog is not responding")
}

fn acquire_guard(fence: &Fence, uid: &str) -> anyhow::Result<Guard> {
    const FENCED: &str = "the pod is being fenced, because the node lost contact with the masters";
    let path = fence.file(uid, State::Running);
    let file = OpenOptions::new().write(true).open(&path).context(FENCED)?;
    // A fixed width overwrites the process id of an earlier agent in one write.
    file.write_all_at(format!("{:10}", std::process::id()).as_bytes(), 0)?;
    file.try_lock_shared().context(FENCED)?;
    let guard = Guard(file);
    // The watchdog renames the file before it tests the lock, so one of the two sees the other.
    ensure!(path.try_exists()?, FENCED);
    Ok(guard)
}

/// Sets the condition to false and records an event, once. An empty file means that both are done.
async fn report_declined(context: &Context, fence: &Fence, pod: &Pod) -> anyhow::Result<()> {
    let path = fence.file(pod.metadata.uid.as_deref().unwrap_or_default(), State::Declined);
    let reason = fs::read_to_string(&path)?;
    if !reason.is_empty() {
        let message = format!("The pod runs without automatic failover, because {reason}");
        set_condition(context, pod, CONDITION, ("False", "FailoverUnavailable", &message)).await?;
        context.events.pod(pod, None, true, "FailoverUnavailable", message);
        fs::write(path, "")?;
    }
    Ok(())
}

/// Returns the pod as it is stored.
pub(super) async fn set_condition(
    context: &Context,
    pod: &Pod,
    name: &str,
    (status, reason, message): (&str, &str, &str),
) -> anyhow::Result<Value> {
    let metadata = &pod.metadata;
    let [namespace, pod_name] = [&metadata.namespace, &metadata.name].map(|text| text.as_deref().unwrap_or_default());
    let now = format!("{:.0}", clock::now());
    let condition =
        json!({"type": name, "status": status, "reason": reason, "message": message, "lastTransitionTime": now});
    let patch = json!({"metadata": {"uid": metadata.uid}, "status": {"conditions": [condition]}});
    Ok(context
        .client()
        .patch(
            &format!("/api/v1/namespaces/{namespace}/pods/{pod_name}/status"),
            PatchKind::Strategic,
            &patch,
        )
        .await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_annotated_pod_that_a_controller_would_replace_is_suitable() {
        let is_suitable = |value: &str, kind: Option<&str>| {
            let owners = Vec::from_iter(
                kind.map(|kind| json!({"apiVersion": "v1", "kind": kind, "name": "a", "uid": "u", "controller": true})),
            );
            let pod = json!({"metadata": {"annotations": {ANNOTATION: value}, "ownerReferences": owners}});
            unsuitable_reason(&serde_json::from_value(pod).unwrap()).is_none()
        };
        assert!(is_suitable(AUTOMATIC, Some("StatefulSet")) && is_suitable(AUTOMATIC, Some("ReplicaSet")));
        assert!(
            !is_suitable("true", Some("StatefulSet"))
                && !is_suitable(AUTOMATIC, Some("DaemonSet"))
                && !is_suitable(AUTOMATIC, None)
        );
    }

    #[test]
    fn a_guard_shows_the_watchdog_that_the_agent_is_busy_and_none_is_given_after_fencing_began() {
        let directory = tempfile::tempdir().unwrap();
        let fence = Fence::of(directory.path());
        fence.add("uid", State::Running, "").unwrap();
        let guard = acquire_guard(&fence, "uid").unwrap();
        fence.transition("uid", State::Running, State::Stopping).unwrap();
        let stopping = fence.file("uid", State::Stopping);
        assert_eq!(
            fs::read_to_string(&stopping).unwrap().trim(),
            std::process::id().to_string()
        );
        assert!(File::open(&stopping).unwrap().try_lock().is_err());
        drop(guard);
        assert!(File::open(&stopping).unwrap().try_lock().is_ok() && acquire_guard(&fence, "uid").is_err());
    }
}
