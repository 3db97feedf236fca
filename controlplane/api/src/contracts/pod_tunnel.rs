//! Keeps connections to a pod's address from reaching the next owner of that address.
//!
//! A finished pod keeps its address in its status, and an endpoint can name a pod that no longer exists, while the node
//! has given the address to another pod. Masters therefore use only the addresses of pods that have not finished. Their
//! view can be late, so they also name the pod when they open a tunnel, and the agent checks who owns the address.

use std::sync::Arc;

use serde_json::Value;

use crate::model::object::Object;
use crate::model::resources::PODS;
use crate::model::snapshot::Snapshot;
use crate::values::json::{items, or, str_field};

/// The pod for which a master opens a tunnel. It is sent in the `Proxy-Authorization` header of `CONNECT`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TunnelPod {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

/// An endpoint names a pod that is gone, has finished or has another address.
#[derive(Debug, thiserror::Error)]
#[error("the endpoint's pod does not have its address")]
#[non_exhaustive]
pub struct StaleEndpoint;

impl TunnelPod {
    pub fn of(pod: &Object) -> Self {
        Self {
            namespace: pod.namespace.clone(),
            name: pod.name.clone(),
            uid: pod.uid.0.clone(),
        }
    }

    /// Returns the value of the header.
    pub fn to_header(&self) -> String {
        format!("Pod {}/{}/{}", self.namespace, self.name, self.uid)
    }

    /// Parses the value of the header.
    pub fn from_header(value: &str) -> Option<Self> {
        let (namespace, rest) = value.strip_prefix("Pod ")?.split_once('/')?;
        let (name, uid) = rest.split_once('/')?;
        Some(Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid: uid.to_owned(),
        })
    }
}

/// Returns whether a pod reports `address` and has not finished.
pub fn has_address(pod: &Object, address: &str) -> bool {
    struct Addresses(Vec<String>);
    let addresses = pod.derived(|| {
        let status: Value = serde_json::from_slice(pod.status_json()).unwrap_or_default();
        let listed = items(&status, "podIPs").map(|entry| str_field(entry, "ip"));
        Addresses(listed.chain([str_field(&status, "podIP")]).map(str::to_owned).collect())
    });
    !pod.pod().is_finished() && addresses.0.iter().any(|own| own == address)
}

/// Returns the pod that the `targetRef` of an endpoint in `namespace` names, or `None` if it names no pod.
///
/// # Errors
/// Returns an error if that pod does not have the endpoint's `address` now.
pub fn referenced_pod(
    snapshot: &dyn Snapshot,
    namespace: &str,
    target: &Value,
    address: &str,
) -> Result<Option<Arc<Object>>, StaleEndpoint> {
    if target["kind"] != "Pod" {
        return Ok(None);
    }
    let (namespace, uid) = (or(str_field(target, "namespace"), namespace), str_field(target, "uid"));
    snapshot
        .get(&PODS, namespace, str_field(target, "name"))
        .filter(|pod| (uid.is_empty() || pod.uid.0 == uid) && has_address(pod, address))
        .map(Some)
        .ok_or(StaleEndpoint)
}
