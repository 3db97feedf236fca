//! `NodeRestriction`: a node may write only its own Node object, Lease and pods (`Spec:` Kubernetes admission
//! controllers, "NodeRestriction").

use base64::Engine as _;
use serde_json::Value;
use trierarch_api::kept::keeper;
use trierarch_api::resources::{NODES, PODS, SERVICE_ACCOUNTS};
use trierarch_api::volumes::{DIRECTORY_CREATED, DIRECTORY_STATE, remover};
use trierarch_api::{ApiError, Kind, Object, SigningRequest, Snapshot, Subresource};

use crate::authorize::node_storage;
use crate::authorize::references::references;
pub use crate::deprecated::pipeline_node_restriction::*;
use crate::pipeline::pod_admission::{MIRROR, is_mirror};
use crate::pipeline::{Ctx, metadata};
use crate::storage::view::StoreSnapshot;

/// The signers whose certificates name a node.
const NODE_SIGNERS: [&str; 2] = [
    "kubernetes.io/kube-apiserver-client-kubelet",
    "kubernetes.io/kubelet-serving",
];

fn forbidden_error(kind: &Kind, name: &str, why: &str) -> ApiError {
    ApiError::forbidden(&kind.group_resource(), name, why)
}

fn group_and_resource(kind: &Kind) -> (&str, &str) {
    (kind.group.as_ref(), kind.plural.as_ref())
}

/// Checks a create request from a node. Requests from other users always pass.
///
/// # Errors
/// Returns 403 if the node may not create the object.
pub fn create(snapshot: &StoreSnapshot, ctx: &Ctx, kind: &Kind, object: &Value) -> Result<(), ApiError> {
    let Some(node) = ctx.user.node_name() else {
        return Ok(());
    };
    let name = metadata::text(object, "name");
    let checked = match group_and_resource(kind) {
        ("", "nodes") => check_new_node(node, object),
        ("storage.k8s.io", "csinodes") if name != node => {
            Err("can only access CSINode with the same name as the requesting node".to_owned())
        }
        ("", "pods") => check_mirror_pod(node, &uid_of(snapshot, node), object),
        ("coordination.k8s.io", "leases") => check_lease(node, metadata::text(object, "namespace"), name),
        ("certificates.k8s.io", "certificatesigningrequests") => check_signing_request(node, object),
        _ => return Ok(()),
    };
    checked.map_err(|why| forbidden_error(kind, name, &why))
}

fn uid_of(snapshot: &dyn Snapshot, node: &str) -> String {
    snapshot
        .get(&NODES, "", node)
        .map(|object| object.uid.0.clone())
        .unwrap_or_default()
}

fn check_new_node(node: &str, object: &Value) -> Result<(), String> {
    let name = metadata::text(object, "name");
    if name != node {
        return Err(format!("node {node:?} is not allowed to modify node {name:?}"));
    }
    if !object["spec"]["configSource"].is_null() {
        return Err(format!(
            "node {node:?} is not allowed to create pods with a non-nil configSource"
        ));
    }
    check_pod_cidrs(node, object, &Value::Null)?;
    let forbidden = forbidden_labels(object, &Value::Null);
    if forbidden.is_empty() {
        return Ok(());
    }
    Err(format!(
        "node {node:?} is not allowed to set the following labels: {}",
        forbidden.join(", ")
    ))
}

/// Checks that a node does not set its pod CIDRs. Masters assign them, and a node that took another node's range would
/// receive its traffic.
fn check_pod_cidrs(node: &str, new: &Value, old: &Value) -> Result<(), String> {
    if ["podCIDR", "podCIDRs"]
        .iter()
        .all(|field| new["spec"][*field] == old["spec"][*field])
    {
        return Ok(());
    }
    Err(format!("node {node:?} is not allowed to modify podCIDRs"))
}

/// Checks that a pod created by a node is a valid mirror pod of that node.
fn check_mirror_pod(node: &str, uid: &str, pod: &Value) -> Result<(), String> {
    if !is_mirror(pod) {
        return Err(format!(
            "pod does not have {MIRROR:?} annotation, node {node:?} can only create mirror pods"
        ));
    }
    if pod["spec"]["nodeName"] != node {
        return Err(format!(
            "node {node:?} can only create pods with spec.nodeName set to itself"
        ));
    }
    let owners = pod["metadata"]["ownerReferences"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    let owner = match owners {
        [] => {
            return Err(format!(
                "node {node:?} can only create pods with an owner reference set to itself"
            ));
        }
        [owner] => owner,
        _ => {
            return Err(format!(
                "node {node:?} can only create pods with a single owner reference set to itself"
            ));
        }
    };
    if owner["apiVersion"] != "v1" || owner["kind"] != "Node" || owner["name"] != node {
        return Err(format!(
            "node {node:?} can only create pods with an owner reference set to itself"
        ));
    }
    if owner["controller"] != true {
        return Err(format!(
            "node {node:?} can only create pods with a controller owner reference set to itself"
        ));
    }
    if owner["blockOwnerDeletion"] == true {
        return Err(format!(
            "node {node:?} must not set blockOwnerDeletion on an owner reference"
        ));
    }
    if owner["uid"] != uid {
        return Err(format!(
            "node {node} UID mismatch: expected {} got {uid}",
            owner["uid"].as_str().unwrap_or_default()
        ));
    }
    match references(pod).first() {
        Some(found) => Err(format!(
            "node {node:?} can not create pods that reference {}",
            found.resource
        )),
        None => Ok(()),
    }
}

fn check_only_status_changed(node: &str, fields: &[&str], new: &Value, old: &Value) -> Result<(), String> {
    let [after, before] = [new, old].map(|object| {
        let status: Vec<_> = trierarch_api::json::members(object, "status")
            .filter(|(field, _)| !fields.contains(&field.as_str()))
            .collect();
        (
            status,
            ["labels", "annotations", "finalizers", "ownerReferences"].map(|field| &object["metadata"][field]),
        )
    });
    if after == before {
        Ok(())
    } else {
        Err(format!(
            "node {node:?} is not allowed to update fields other than status.{}",
            fields.join(", status.")
        ))
    }
}

fn check_lease(node: &str, namespace: &str, name: &str) -> Result<(), String> {
    if namespace != "kube-node-lease" {
        return Err("can only access leases in the \"kube-node-lease\" system namespace".to_owned());
    }
    if name != node {
        return Err("can only access node lease with the same name as the requesting node".to_owned());
    }
    Ok(())
}

fn check_signing_request(node: &str, object: &Value) -> Result<(), String> {
    let text = |field: &str| object["spec"][field].as_str().unwrap_or_default();
    if !NODE_SIGNERS.contains(&text("signerName")) {
        return Ok(());
    }
    let pem = base64::engine::general_purpose::STANDARD
        .decode(text("request"))
        .unwrap_or_default();
    let content =
        SigningRequest::read(&String::from_utf8_lossy(&pem)).map_err(|why| format!("unable to parse csr: {why}"))?;
    if content.subject.common_name != format!("system:node:{node}") {
        return Err(format!("can only create a node CSR with CN=system:node:{node}"));
    }
    Ok(())
}

/// Checks an update from a node. Requests from other users always pass.
///
/// # Errors
/// Returns 403 if the node may not make the change.
pub fn update(ctx: &Ctx, kind: &Kind, sub: Option<Subresource>, new: &Value, old: &Value) -> Result<(), ApiError> {
    let Some(node) = ctx.user.node_name() else {
        return Ok(());
    };
    let name = metadata::text(old, "name");
    let checked = match group_and_resource(kind) {
        ("", "nodes") => check_node_update(node, new, old),
        ("", "persistentvolumeclaims") => {
            check_only_status_changed(node, &["capacity", "conditions", "allocatedResourceStatuses"], new, old)
        }
        ("", "persistentvolumes") => check_volume_update(node, new, old),
        ("", "pods") => check_pod_update(node, sub, new, old),
        ("coordination.k8s.io", "leases") => check_lease(node, metadata::text(old, "namespace"), name),
        _ => return Ok(()),
    };
    checked.map_err(|why| forbidden_error(kind, name, &why))
}

/// A node may confirm that it has created a volume's directory, and report the removal of a released or kept one.
fn check_volume_update(node: &str, new: &Value, old: &Value) -> Result<(), String> {
    let mut confirmed = old.clone();
    confirmed["metadata"]["annotations"][DIRECTORY_STATE] = DIRECTORY_CREATED.into();
    if remover(old).or(keeper(old)) == Some(node) {
        check_only_status_changed(node, &["reason"], new, &confirmed)
            .or_else(|_| check_only_status_changed(node, &["reason"], new, old))
    } else {
        check_only_status_changed(node, &[], new, &confirmed).map_err(|_other_changes| {
            format!("node {node:?} may only set the annotation {DIRECTORY_STATE} to {DIRECTORY_CREATED}")
        })
    }
}

fn check_node_update(node: &str, new: &Value, old: &Value) -> Result<(), String> {
    let name = metadata::text(old, "name");
    if name != node {
        return Err(format!("node {node:?} is not allowed to modify node {name:?}"));
    }
    if new["spec"]["taints"] != old["spec"]["taints"] {
        return Err(format!("node {node:?} is not allowed to modify taints"));
    }
    if new["metadata"]["ownerReferences"] != old["metadata"]["ownerReferences"] {
        return Err(format!("node {node:?} is not allowed to modify ownerReferences"));
    }
    check_pod_cidrs(node, new, old)?;
    let forbidden = forbidden_labels(new, old);
    if forbidden.is_empty() {
        return Ok(());
    }
    Err(format!("is not allowed to modify labels: {}", forbidden.join(", ")))
}

fn check_pod_update(node: &str, sub: Option<Subresource>, new: &Value, old: &Value) -> Result<(), String> {
    if sub != Some(Subresource::Status) {
        return Err(format!("node {node:?} can only update pod status"));
    }
    if old["spec"]["nodeName"] != node {
        return Err(format!(
            "node {node:?} can only update pod status for pods with spec.nodeName set to itself"
        ));
    }
    if new["metadata"]["labels"] != old["metadata"]["labels"] {
        return Err(format!("node {node:?} cannot update labels through pod status"));
    }
    if new["status"]["resourceClaimStatuses"] != old["status"]["resourceClaimStatuses"] {
        return Err(format!("node {node:?} cannot update resource claim statues"));
    }
    Ok(())
}

/// Checks a deletion or eviction by a node. Requests from other users always pass.
///
/// # Errors
/// Returns 403 if the node may not delete the object.
pub fn delete(ctx: &Ctx, kind: &Kind, object: &Object) -> Result<(), ApiError> {
    let Some(node) = ctx.user.node_name() else {
        return Ok(());
    };
    let checked = match group_and_resource(kind) {
        ("", "nodes") if object.name != node => {
            Err(format!("node {node:?} is not allowed to modify node {:?}", object.name))
        }
        ("", "pods") if object.value()["spec"]["nodeName"] != node => {
            // An eviction arrives with the verb `create`.
            let action = if ctx.verb == "create" { "evict" } else { "delete" };
            Err(format!(
                "node {node:?} can only {action} pods with spec.nodeName set to itself"
            ))
        }
        ("coordination.k8s.io", "leases") => check_lease(node, &object.namespace, &object.name),
        _ => return Ok(()),
    };
    checked.map_err(|why| forbidden_error(kind, &object.name, &why))
}

/// A node's request for a service account token.
pub struct NodeTokenRequest<'a> {
    /// The namespace of the service account.
    pub namespace: &'a str,
    pub account: &'a str,
    /// `spec.boundObjectRef`.
    pub bound: &'a Value,
    /// `spec.audiences`.
    pub audiences: &'a [String],
}

/// Rejects a request for a token that no pod on the node needs. An audience that the pod does not name is accepted if
/// `allows` returns true for it.
///
/// # Errors
/// Returns 403 if the node may not request the token, and 404 if the bound pod does not exist.
pub fn token(
    snapshot: &dyn Snapshot,
    node: &str,
    request: &NodeTokenRequest<'_>,
    api_audiences: &[String],
    allows: impl Fn(&str) -> bool,
) -> Result<(), ApiError> {
    let refuse = |why: &str| Err(ApiError::forbidden(&SERVICE_ACCOUNTS, request.account, why));
    let text = |field: &str| request.bound[field].as_str().unwrap_or_default();
    if text("apiVersion") != "v1" || text("kind") != "Pod" || text("name").is_empty() {
        return refuse("node requested token not bound to a pod");
    }
    if text("uid").is_empty() {
        return refuse("node requested token with a pod binding without a uid");
    }
    let pod = snapshot
        .get(&PODS, request.namespace, text("name"))
        .ok_or_else(|| ApiError::not_found(&PODS, text("name")))?;
    if pod.uid.0 != text("uid") {
        let uid = text("uid");
        return refuse(&format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
        ));
    }
    let pod = pod.value();
    if pod["spec"]["nodeName"] != node {
        return refuse("node requested token bound to a pod scheduled on a different node");
    }
    let audience = match request.audiences {
        [] => "",
        [one] => one.as_str(),
        _ => return refuse("node may only request 0 or 1 audiences"),
    };
    // An empty audience means the audiences of the API server.
    let is_same_audience = |wanted: &str| {
        let is_api_audience = |audience: &str| audience.is_empty() || api_audiences.iter().any(|own| own == audience);
        wanted == audience || (is_api_audience(wanted) && is_api_audience(audience))
    };
    let volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    let mut tokens = volumes
        .flat_map(|volume| volume["projected"]["sources"].as_array().into_iter().flatten())
        .map(|source| &source["serviceAccountToken"])
        .filter(|source| !source.is_null());
    if tokens.any(|source| is_same_audience(source["audience"].as_str().unwrap_or_default()))
        || node_storage::driver_audiences(snapshot, &pod)
            .iter()
            .any(|wanted| is_same_audience(wanted))
        || (!audience.is_empty() && allows(audience))
    {
        return Ok(());
    }
    refuse(&format!(
        "audience {audience:?} not found in pod spec volume, system:node:{node} is not authorized to request tokens for this audience"
    ))
}

/// Returns the changed labels that a node may not set, because scheduling decisions rely on them.
fn forbidden_labels(new: &Value, old: &Value) -> Vec<String> {
    let map = |value: &Value| value["metadata"]["labels"].as_object().cloned().unwrap_or_default();
    let (new, old) = (map(new), map(old));
    let changed = new
        .iter()
        .filter(|(key, value)| old.get(*key) != Some(value))
        .map(|(key, _)| key)
        .chain(old.keys().filter(|key| !new.contains_key(*key)));
    let mut forbidden: Vec<String> = changed.filter(|key| !node_may_set(key)).cloned().collect();
    forbidden.sort_unstable();
    forbidden
}

fn node_may_set(key: &str) -> bool {
    const KNOWN: [&str; 11] = [
        "kubernetes.io/hostname",
        "kubernetes.io/os",
        "kubernetes.io/arch",
        "beta.kubernetes.io/os",
        "beta.kubernetes.io/arch",
        "beta.kubernetes.io/instance-type",
        "node.kubernetes.io/instance-type",
        "topology.kubernetes.io/zone",
        "topology.kubernetes.io/region",
        "failure-domain.beta.kubernetes.io/zone",
        "failure-domain.beta.kubernetes.io/region",
    ];
    let Some((prefix, _)) = key.split_once('/') else {
        return true;
    };
    let is_in_domain =
        |domain: &str| prefix == domain || prefix.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'));
    if is_in_domain("node-restriction.kubernetes.io") {
        return false;
    }
    if !is_in_domain("kubernetes.io") && !is_in_domain("k8s.io") {
        return true;
    }
    KNOWN.contains(&key) || is_in_domain("kubelet.kubernetes.io") || is_in_domain("node.kubernetes.io")
}

#[cfg(test)]
mod tests;
