//! The reclaim policy `Recycle`: a pod deletes the files of a released volume, which then becomes available again.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::json::{at, has};
use trierarch_api::volumes::claim_names;
use trierarch_api::{Object, Snapshot, placement};

use super::claim::BOUND_BY_CONTROLLER;
use crate::action::{Action, Plan, Report, StatusWrite, controller_reference};
use crate::children;
use crate::pod_facts::is_active;
use crate::resources::{NODES, PODS};

/// The `status.reason` of a volume whose policy was `Recycle` when it was released. Earlier releases ignored the
/// policy, and an upgrade must not delete the data that they have kept.
pub(super) const REASON: &str = "Recycling";
/// Tenants cannot create pods here, so they cannot pretend that a volume has been emptied.
pub(super) const NAMESPACE: &str = "kube-system";
/// The image that Kubernetes uses, so that mirrors have it. It only has to provide GNU `find`.
const IMAGE: &str = "registry.k8s.io/build-image/debian-base:bookworm-v1.0.6";
const RETRY_SECONDS: u8 = 30;

pub(super) fn is_wanted(volume: &Value) -> bool {
    volume["spec"]["persistentVolumeReclaimPolicy"] == "Recycle" && !has(&volume["metadata"], "deletionTimestamp")
}

fn pod_name(volume: &Object) -> String {
    format!("recycler-for-{}", volume.uid.0)
}

/// Returns the volume's recycler pod. The volume is not bound while there is one.
pub(super) fn pod(volume: &Object, view: &dyn Snapshot) -> Option<Arc<Object>> {
    view.get(&PODS, NAMESPACE, &pod_name(volume))
}

pub(super) fn remove_pod(pod: &Object) -> Plan {
    Vec::from_iter(pod.deletion_timestamp.is_none().then(|| Action::delete(pod))).into()
}

/// Plans the next step for a released volume that is to be recycled.
pub(super) fn plan(volume: &Object, view: &dyn Snapshot, now: Timestamp) -> Plan {
    let Some(pod) = pod(volume, view) else {
        return start(volume, view);
    };
    let mut plan = Plan::nothing();
    match at(&pod.value(), "/status/phase") {
        "Succeeded" => unbind(volume),
        "Failed" if plan.has_passed(pod.creation_timestamp, RETRY_SECONDS.into(), now) => remove_pod(&pod),
        _ => plan,
    }
}

fn start(volume: &Object, view: &dyn Snapshot) -> Plan {
    let spec = &volume.value()["spec"];
    let why = match pod_spec(spec, view) {
        Ok(_) if is_in_use(&spec["claimRef"], view) => "a pod still uses the volume's claim",
        Ok(_)
            if view.has_unreadable(&NODES, None)
                || view.has_unreadable(&PODS, Some(at(spec, "/claimRef/namespace"))) =>
        {
            "a Node or a pod that may have the volume cannot be read: see the master's log"
        }
        Ok(pod_spec) => {
            let owners = [controller_reference(volume)];
            let metadata = json!({"name": pod_name(volume), "namespace": NAMESPACE, "ownerReferences": owners});
            let mut action = children::create(volume, PODS, json!({"metadata": metadata, "spec": pod_spec}));
            if let Action::Create { namespace, .. } = &mut action {
                NAMESPACE.clone_into(namespace);
            }
            return action.into();
        }
        Err(why) => why,
    };
    let status = StatusWrite::with(volume, json!({"phase": "Failed", "message": why}));
    let report = Action::Record(Report::warning(volume, "VolumeFailedRecycle", why.to_owned()));
    Plan {
        actions: Vec::from_iter(status.is_some().then_some(report)),
        status,
        requeue_after: Some(Duration::from_secs(RETRY_SECONDS.into())),
    }
}

/// A pod can outlive its claim if someone has removed the claim's finalizer.
fn is_in_use(claim: &Value, view: &dyn Snapshot) -> bool {
    let pods = view.list(&PODS, Some(at(claim, "/namespace")));
    pods.iter()
        .filter(|pod| pod.pod().has_claims && !pod.pod().node.is_empty())
        .filter(|pod| is_active(pod) || pod.deletion_timestamp.is_some())
        .any(|pod| claim_names(&pod.value()).any(|name| claim["name"] == name))
}

/// Returns the spec of the recycler pod, or the reason why the volume cannot be recycled.
fn pod_spec(volume_spec: &Value, view: &dyn Snapshot) -> Result<Value, &'static str> {
    let source = ["hostPath", "nfs"].into_iter().find(|source| has(volume_spec, source));
    let source = source.ok_or("No recycler plugin found for the volume!")?;
    let required = &volume_spec["nodeAffinity"]["required"];
    let mut spec = json!({
        "restartPolicy": "OnFailure",
        "automountServiceAccountToken": false,
        "volumes": [{"name": "data", source: volume_spec[source]}],
        "containers": [{
            "name": "recycler",
            "image": IMAGE,
            "command": ["find", "/data", "-xdev", "-mindepth", "1", "-delete"],
            "securityContext": {"runAsUser": 0},
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        }],
    });
    if source == "hostPath" {
        if at(volume_spec, "/hostPath/path")
            .split('/')
            .all(|part| ["", ".", ".."].contains(&part))
        {
            return Err("the root directory of a node is never recycled");
        }
        let mut nodes = view.list(&NODES, None);
        nodes.retain(|node| placement::selects(required, node));
        let [node] = nodes.as_slice() else {
            return Err("it is unknown which node has the data: give the volume a nodeAffinity that selects one node");
        };
        spec["nodeName"] = node.name.clone().into();
    } else if !required.is_null() {
        spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] = required.clone();
    }
    Ok(spec)
}

/// Frees the emptied volume. One that a user has reserved stays reserved for a claim of the same name.
fn unbind(volume: &Object) -> Plan {
    let is_reserved = !has(&volume.value()["metadata"]["annotations"], BOUND_BY_CONTROLLER);
    let reference = is_reserved.then(|| json!({"uid": null}));
    let patch = json!({"metadata": {"annotations": {BOUND_BY_CONTROLLER: null}}, "spec": {"claimRef": reference}});
    let report = Report::normal(volume, "VolumeRecycled", "Volume recycled".to_owned());
    vec![Action::merge(volume, patch), Action::Record(report)].into()
}
