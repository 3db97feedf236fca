//! Which Ingresses the nodes serve themselves.

use serde_json::Value;

use crate::json::{or, word};
use crate::kind::GroupResource;

pub const INGRESSES: GroupResource = GroupResource::new("networking.k8s.io", "ingresses");
pub const CLASS: &str = "trierarch";
/// Plain, and with TLS.
pub const PORTS: [u16; 2] = [80, 443];

pub fn is_ours(ingress: &Value) -> bool {
    or(word(&ingress["spec"], "ingressClassName"), word(&ingress["metadata"]["annotations"], "kubernetes.io/ingress.class")) == CLASS
}
