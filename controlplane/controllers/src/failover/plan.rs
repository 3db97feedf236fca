//! Decides the takeover of the guarded pods of a node whose permit has expired.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::json;
use trierarch_api::failover::{CONDITION, is_majority};
use trierarch_api::json::{at, texts};
use trierarch_api::placement::selects;
use trierarch_api::volumes::{CLAIMS, VOLUMES, claim_names};
use trierarch_api::{IndexTerm, Object, Snapshot, Subresource};

use crate::action::{Action, Report, Reports};
use crate::attachments::disk_name;
use crate::cluster::{DeleteOptions, PatchKind};
use crate::pod_facts::is_true;
use crate::resources::{NODES, PODS};

/// A node that has not renewed its Lease for the whole waiting time.
pub(super) struct ExpiredNode<'a> {
    pub(super) node: &'a Object,
    /// How many peers its Lease lists.
    pub(super) peers: usize,
    /// How many of them responded to the leader throughout that time, and so cannot have extended the node's permit.
    pub(super) reachable: usize,
}

/// The next step of a takeover.
#[derive(Default)]
pub(super) struct Takeover {
    pub(super) actions: Vec<Action>,
    /// The Events that explain why pods cannot be taken over yet.
    pub(super) blocked: Vec<Report>,
}

/// Returns the next step. A takeover has three: delete the pod, release its disks from the node, remove the pod.
pub(super) fn takeover(expired: &ExpiredNode<'_>, view: &dyn Snapshot) -> Takeover {
    let node = expired.node;
    let mut pods = view.by_term(&PODS, None, &IndexTerm::Node(node.name.clone()));
    pods.retain(|pod| !pod.pod().is_finished());
    let (guarded, unguarded): (Vec<_>, Vec<_>) = pods.into_iter().partition(|pod| is_true(&pod.value(), CONDITION));
    let still_mounted: BTreeSet<String> = unguarded
        .iter()
        .flat_map(|pod| volumes(pod, view))
        .filter_map(|volume| disk_name(&volume))
        .collect();
    let (mut takeover, mut released_disks, mut removals) = (Takeover::default(), BTreeSet::new(), Vec::new());
    for pod in &guarded {
        let volumes = volumes(pod, view);
        if let Some(reason) = blocking_reason(expired, &pod.namespace, &volumes, &still_mounted, view) {
            let message = format!("The pod stays on the unresponsive node {}, because {reason}", node.name);
            takeover.blocked.push(Report::warning(pod, "FailoverBlocked", message));
        } else if pod.deletion_timestamp.is_none() {
            takeover.actions.push(begin_deletion(pod, node));
        } else {
            released_disks.extend(
                volumes
                    .iter()
                    .filter_map(|volume| disk_name(volume))
                    .filter(|disk| !still_mounted.contains(disk)),
            );
            // The holder of a finalizer, such as a Job, waits for a final phase.
            removals
                .extend((!pod.finalizers.is_empty()).then(|| Action::merge_status(pod, json!({"phase": "Failed"}))));
            removals.push(Action::delete_now(pod));
        }
    }
    let status = &node.value()["status"];
    if texts(status, "volumesInUse").any(|disk| released_disks.contains(disk)) {
        let in_use: Vec<&str> = texts(status, "volumesInUse")
            .filter(|disk| !released_disks.contains(*disk))
            .collect();
        let metadata = json!({"uid": node.uid.0, "resourceVersion": node.resource_version.to_string()});
        let patch = json!({"metadata": metadata, "status": {"volumesInUse": in_use}});
        takeover.actions.push(Action::Patch {
            key: node.key(),
            kind: PatchKind::Merge,
            patch,
            subresource: Some(Subresource::Status),
        });
    }
    takeover.actions.extend(removals);
    takeover
}

/// Deletes exactly this version of the pod. An agent that has reconnected updates the pod before restarting it, and
/// never starts a pod that is being deleted.
fn begin_deletion(pod: &Object, node: &Object) -> Action {
    let options = DeleteOptions {
        uid: Some(pod.uid.0.clone()),
        resource_version: Some(pod.resource_version),
        // With the pod's own grace period of zero, the object would be gone before its disks are released.
        grace_period_seconds: Some(1),
        ..DeleteOptions::default()
    };
    let message = format!(
        "Node {} has stopped the pod and unmounted its volumes, or has been reset, so the pod is replaced",
        node.name
    );
    Action::Delete {
        key: pod.key(),
        options,
        reports: Reports {
            success: Some(Report::warning(pod, "Failover", message)),
            failure: None,
        },
    }
}

fn volumes(pod: &Object, view: &dyn Snapshot) -> Vec<Arc<Object>> {
    let value = pod.value();
    let claims = claim_names(&value).filter_map(|name| view.get(&CLAIMS, &pod.namespace, &name));
    claims
        .filter_map(|claim| view.get(&VOLUMES, "", at(&claim.value(), "/spec/volumeName")))
        .collect()
}

/// Returns why a pod with these volumes cannot be taken over.
fn blocking_reason(
    expired: &ExpiredNode<'_>,
    namespace: &str,
    volumes: &[Arc<Object>],
    still_mounted: &BTreeSet<String>,
    view: &dyn Snapshot,
) -> Option<String> {
    const ADVICE: &str = "If the node is switched off, give it the taint node.kubernetes.io/out-of-service:NoExecute";
    let ExpiredNode { node, peers, reachable } = *expired;
    if !is_majority(peers, peers) {
        return Some(format!(
            "automatic failover needs at least three nodes that can reach each other. {ADVICE}"
        ));
    }
    if !is_majority(reachable, peers) {
        return Some(format!(
            "the leader reaches only {reachable} of the node's {peers} peers, so the pod may still be running. {ADVICE}"
        ));
    }
    volumes.iter().find_map(|volume| {
        let spec = &volume.value()["spec"];
        let is_exclusive = !texts(spec, "accessModes").any(|mode| mode.ends_with("Many"));
        if is_exclusive && disk_name(volume).is_some_and(|disk| still_mounted.contains(&disk)) {
            return Some(format!(
                "a pod without automatic failover uses its volume {} too. {ADVICE}",
                volume.name
            ));
        }
        if is_exclusive && view.has_unreadable(&PODS, Some(namespace)) {
            return Some(format!(
                "a pod that cannot be read may use its volume {} too. {ADVICE}",
                volume.name
            ));
        }
        let can_move = view
            .list(&NODES, None)
            .iter()
            .any(|other| other.name != node.name && selects(&spec["nodeAffinity"]["required"], other));
        (!can_move).then(|| format!("no other node can reach its volume {}", volume.name))
    })
}
