//! The process of a simulated node. It registers the node, renews its Lease and reports its pods as running. It executes
//! nothing.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::MissedTickBehavior;
use trierarch_api::conditions::HasConditions;
use trierarch_api::release::kubernetes_version;
use trierarch_client::rotation::{APPLIED_ANNOTATION, WANTED_ANNOTATION};
use trierarch_client::{Client, Error, PatchKind, Reflector};
use trierarch_controlplane::envtest::nodes::{next_status, node};

use crate::cluster::forwarding::admin_client;
use crate::cluster::topology::Topology;

/// The interval of Lease renewals and of retries. A node is lost after 2.5 seconds without a renewal.
const INTERVAL: Duration = Duration::from_millis(700);
/// With this prefix, the masters expect renewals as often as from a real agent.
pub(crate) const RUNTIME: &str = "trierarch://simulated";
const APPLY_OPTIONS: &str = "fieldManager=kubelet&force=true";

/// Simulates a node of the cluster in `data_dir` until the process is killed.
pub(crate) async fn run(data_dir: &Path, name: &str) -> anyhow::Result<()> {
    let topology =
        crate::cluster::load(data_dir)?.with_context(|| format!("no cluster found in {}", data_dir.display()))?;
    let kubeconfig = topology.kubeconfig();
    loop {
        let (client, credentials_changed) = admin_client::connect(&kubeconfig, "kubelet").await;
        tokio::select! {
            () = stay_ready(&client, &topology, name) => {}
            () = follow_pods(&client, name) => {}
            () = credentials_changed => {}
        }
    }
}

fn node_object(topology: &Topology, name: &str, now: Timestamp) -> Value {
    let mut node = node(name, now);
    node["metadata"]["labels"]["node-role.kubernetes.io/simulated"] = json!("");
    node["status"]["nodeInfo"] = json!({"kubeletVersion": kubernetes_version(), "containerRuntimeVersion": RUNTIME});
    node["status"]["conditions"][0]["reason"] = json!("KubeletReady");
    node["status"]["conditions"][0]["message"] = json!("the node is simulated");
    for list in ["capacity", "allocatable"] {
        node["status"][list]["cpu"] = json!(format!("{}m", topology.node_cpu_millis));
        node["status"][list]["memory"] = json!(format!("{}Ki", topology.node_memory_bytes >> 10));
    }
    node
}

/// Renews the Lease, and registers the node at the start and whenever it is missing or not ready. It never returns.
async fn stay_ready(client: &Client, topology: &Topology, name: &str) {
    let path = format!("/api/v1/nodes?fieldSelector=metadata.name%3D{name}");
    let nodes = Reflector::<Value>::start(client.clone(), path);
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut has_registered = false;
    loop {
        ticks.tick().await;
        let update = async {
            renew_lease(client, name).await?;
            match nodes.get("", name) {
                Some(node) if has_registered && node.is_ready() => confirm_rotation(client, name, &node).await,
                _ => {
                    register(client, name, &node_object(topology, name, Timestamp::now())).await?;
                    has_registered = true;
                    Ok(())
                }
            }
        };
        if let Err(error) = update.await {
            tracing::warn!(%error, "Could not report the node as ready, retrying");
        }
    }
}

async fn renew_lease(client: &Client, name: &str) -> Result<Value, Error> {
    let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{name}?{APPLY_OPTIONS}");
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": name},
        "spec": {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": format!("{:.6}", Timestamp::now())},
    });
    client.patch(&path, PatchKind::Apply, &lease).await
}

/// Lets a rotation of the cluster's credentials continue. This node and its pods have none of their own.
async fn confirm_rotation(client: &Client, name: &str, node: &Value) -> Result<(), Error> {
    let annotations = &node["metadata"]["annotations"];
    if annotations[APPLIED_ANNOTATION] != annotations[WANTED_ANNOTATION] {
        let path = format!("/api/v1/nodes/{name}");
        let patch = json!({"metadata": {"annotations": {APPLIED_ANNOTATION: annotations[WANTED_ANNOTATION]}}});
        let _updated: Value = client.patch(&path, PatchKind::Merge, &patch).await?;
    }
    Ok(())
}

async fn register(client: &Client, name: &str, node: &Value) -> Result<Value, Error> {
    let path = format!("/api/v1/nodes/{name}/status");
    match client
        .patch(&path, PatchKind::Merge, &json!({"status": node["status"]}))
        .await
    {
        Err(error) if error.is_not_found() => client.create("/api/v1/nodes", node).await,
        outcome => outcome,
    }
}

/// Updates each of the node's pods when it changes, and retries those that failed. It never returns.
async fn follow_pods(client: &Client, name: &str) {
    let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{name}");
    let reflector = Reflector::<Value>::start(client.clone(), path);
    let mut changes = reflector.changes();
    let mut failed = Vec::new();
    loop {
        let (mut keys, pods) = reflector.take_changes();
        keys.extend(std::mem::take(&mut failed));
        for key in keys {
            let Some(pod) = pods.get(&key) else { continue };
            let path = format!("/api/v1/namespaces/{}/pods/{}", key.0, key.1);
            // After a conflict or a deletion, the watch delivers the change.
            if let Err(error) = update_pod(client, &path, pod).await
                && !error.is_conflict()
                && !error.is_not_found()
            {
                tracing::warn!(path, %error, "Could not update a pod, retrying");
                failed.push(key);
            }
        }

        if failed.is_empty() {
            let _always_open = changes.changed().await;
        } else {
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

async fn update_pod(client: &Client, path: &str, pod: &Value) -> Result<(), Error> {
    let metadata = &pod["metadata"];
    if let Some(status) = status_patch(pod, Timestamp::now()) {
        let patch = json!({"metadata": {"resourceVersion": metadata["resourceVersion"]}, "status": status});
        let _updated: Value = client
            .patch(&format!("{path}/status"), PatchKind::Strategic, &patch)
            .await?;
    } else if metadata["deletionGracePeriodSeconds"].as_i64() > Some(0) {
        let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}});
        client.delete(path, Some(&options)).await?;
    }
    Ok(())
}

/// Returns the change that a pod's status needs. `kubectl get pods` shows the reason in place of the phase.
fn status_patch(pod: &Value, now: Timestamp) -> Option<Value> {
    let revision = pod["metadata"]["resourceVersion"].as_str()?.parse().ok()?;
    if let Some(mut status) = next_status(pod, revision, now) {
        status["reason"] = json!("Simulated");
        status["message"] = json!("The pod is on a simulated node, so its containers do not run.");
        return Some(status);
    }

    // The masters mark the pods of a lost node as not ready. `next_status` corrects that only for pods with gates.
    let has_gates = pod["spec"]["readinessGates"][0].is_object();
    let was_lost = pod["status"]["phase"] == "Running" && !has_gates && !pod.is_ready();
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": format!("{now:.0}")});
    was_lost.then(|| json!({"conditions": [ready]}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_marked_once_and_becomes_ready_again_after_its_node_was_lost() {
        let patch = |pod: &Value| status_patch(pod, Timestamp::UNIX_EPOCH);
        let mut pod = json!({"metadata": {"resourceVersion": "7"}, "spec": {"containers": [{"name": "a"}]}});

        pod["status"] = patch(&pod).unwrap();
        assert_eq!(pod["status"]["reason"], "Simulated");
        assert_eq!(patch(&pod), None);

        pod["status"]["conditions"] = json!([{"type": "Ready", "status": "False"}]);
        assert!(json!({"status": patch(&pod)}).is_ready());

        pod["status"]["phase"] = json!("Succeeded");
        assert_eq!(patch(&pod), None);
    }
}
