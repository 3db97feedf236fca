//! The node authorizer: a node may read its own Node object, its own pods and the objects that they reference, and
//! little else (`Spec:` Kubernetes "Using Node Authorization").
//! `pipeline::node_restriction` checks what the request path does not contain, such as the name of a new object.

use std::sync::Arc;

use trierarch_api::json::items;
use trierarch_api::kinds::certificates::POD_CERTIFICATE_REQUESTS;
use trierarch_api::resources::PODS;
use trierarch_api::{IndexTerm, Object, Snapshot, ingress};

use crate::authenticate::identity::User;
use crate::authorize::references::references;
use crate::authorize::{Decision, node_gateways, node_storage, policy};
use crate::message::request_info::RequestInfo;
use crate::pipeline::pod_admission::is_mirror;

/// Returns the node authorizer's decision, or `None` if the caller is not a node or the request is not for a resource.
/// RBAC alone decides those requests.
pub fn decide(snapshot: &dyn Snapshot, user: &User, info: &RequestInfo, _now: jiff::Timestamp) -> Option<Decision> {
    if !info.is_resource {
        return None;
    }
    let node = user.node_name()?;
    if node.is_empty() {
        return Some(Decision::NoOpinion(format!("unknown node for user {:?}", user.name)));
    }
    Some(match authorize_node(snapshot, node, info) {
        Ok(()) => Decision::Allow(String::new()),
        Err(why) => Decision::NoOpinion(why),
    })
}

/// Checks whether `node` may make the request. The error is the reason for the denial.
fn authorize_node(snapshot: &dyn Snapshot, node: &str, info: &RequestInfo) -> Result<(), String> {
    let verb = info.verb.as_str();
    let is_read = matches!(verb, "get" | "list" | "watch");
    let deny = |why: &str| Err(why.to_owned());
    let check_related = |resource: &str| {
        if info.name.is_empty() {
            return deny("No Object name found");
        }
        // Nodes create mirror pods themselves, so a mirror pod grants no access.
        let mut regular_pods = pods(snapshot, node, &info.namespace)
            .into_iter()
            .filter(|pod| !is_mirror(&pod.value()));
        let is_referenced = regular_pods.any(|pod| {
            references(&pod.value())
                .iter()
                .any(|found| found.resource == resource && found.name == info.name)
        });
        if is_referenced {
            Ok(())
        } else {
            Err(format!("no relationship found between node '{node}' and this object"))
        }
    };
    match (info.group.as_str(), info.resource.as_str(), info.subresource.as_str()) {
        ("", "secrets" | "configmaps", "") if !is_read => deny("can only read resources of this type"),
        ("", "secrets" | "configmaps", "") if info.namespace.is_empty() => {
            deny("can only read namespaced object of this type")
        }
        ("", "secrets", "") => check_related("secrets").or_else(|why| {
            (is_for_ingress(snapshot, info)
                || node_storage::may_access(snapshot, node, info)
                || node_gateways::is_in_use(snapshot, info))
            .then_some(())
            .ok_or(why)
        }),
        ("", "persistentvolumes" | "persistentvolumeclaims", _)
        | ("storage.k8s.io", "csinodes" | "volumeattachments", _)
            if node_storage::may_access(snapshot, node, info) =>
        {
            Ok(())
        }
        ("", "configmaps", "") => {
            check_related("configmaps").or_else(|why| node_gateways::is_in_use(snapshot, info).then_some(()).ok_or(why))
        }
        ("", "secrets" | "configmaps", _) => deny("cannot read subresource"),
        ("", "persistentvolumeclaims", "") | ("resource.k8s.io", "resourceclaims", "") if verb == "get" => {
            check_related(&info.resource)
        }
        ("", "persistentvolumes" | "persistentvolumeclaims", _)
        | ("resource.k8s.io", _, _)
        | ("storage.k8s.io", "csinodes" | "volumeattachments", _) => {
            deny("can only get individual resources of this type")
        }
        ("", "serviceaccounts", "token") if verb == "create" => check_related("serviceaccounts"),
        ("", "serviceaccounts", "") if verb == "get" => check_related("serviceaccounts"),
        ("", "serviceaccounts", _) => {
            deny("can only get service accounts and create tokens for individual service accounts")
        }
        ("coordination.k8s.io", "leases", "") => check_lease(node, info),
        ("certificates.k8s.io", "podcertificaterequests", _) => check_certificate_request(snapshot, node, info),
        ("", "nodes", "") if is_read => match info.name.as_str() {
            // A node also requests its Node object before that exists.
            name if name == node => Ok(()),
            "" => Err(format!("node '{node}' cannot read all nodes, only its own Node object")),
            other => Err(format!("node '{node}' cannot read '{other}', only its own Node object")),
        },
        ("", "nodes", "") if matches!(verb, "create" | "update" | "patch") => Ok(()),
        ("", "nodes", "status") if matches!(verb, "update" | "patch") => Ok(()),
        ("", "pods", "") if matches!(verb, "create" | "delete") => Ok(()),
        ("", "pods", "status") if matches!(verb, "update" | "patch") => Ok(()),
        ("", "pods", "eviction") if verb == "create" => Ok(()),
        ("", "pods", "") if verb != "get" && is_read && info.fields.exact("spec.nodeName") == Some(node) => Ok(()),
        ("", "pods", "") if is_read && !info.name.is_empty() => {
            let is_own_pod = pods(snapshot, node, &info.namespace)
                .iter()
                .any(|pod| pod.name == info.name);
            if is_own_pod {
                Ok(())
            } else {
                Err(format!("no relationship found between node '{node}' and this object"))
            }
        }
        ("", "pods", "") if is_read => deny("can only list/watch pods with spec.nodeName field selector"),
        ("", "nodes" | "pods", _) => deny(""),
        _ if node_gateways::is_routing_watch(info) => Ok(()),
        // Everything else is decided by a fixed list of rules, which RBAC does not bind to the nodes' group.
        _ if policy::node_rules().iter().any(|rule| super::rbac::allows(rule, info)) => Ok(()),
        _ => deny(""),
    }
}

/// Returns whether the requested Secret holds the certificate, users or CAs of an Ingress that every node serves.
fn is_for_ingress(snapshot: &dyn Snapshot, info: &RequestInfo) -> bool {
    let references_secret = |object: &serde_json::Value| {
        ingress::is_ours(object)
            && (items(&object["spec"], "tls").any(|tls| tls["secretName"] == info.name)
                || ingress::Settings::read(object)
                    .secrets()
                    .any(|secret| secret.name == info.name))
    };
    !info.name.is_empty()
        && snapshot
            .list(&ingress::INGRESSES, Some(&info.namespace))
            .iter()
            .any(|object| references_secret(&object.value()))
}

/// Checks that the request is for the node's own Lease.
fn check_lease(node: &str, info: &RequestInfo) -> Result<(), String> {
    let why = if !matches!(info.verb.as_str(), "get" | "create" | "update" | "patch" | "delete") {
        "can only get, create, update, patch, or delete a node lease"
    } else if info.namespace != "kube-node-lease" {
        "can only access leases in the \"kube-node-lease\" system namespace"
    } else if info.verb != "create" && info.name != node {
        // The path of a create request does not contain the name.
        "can only access node lease with the same name as the requesting node"
    } else {
        return Ok(());
    };
    Err(why.to_owned())
}

/// Checks that a node creates a PodCertificateRequest or reads its own.
fn check_certificate_request(snapshot: &dyn Snapshot, node: &str, info: &RequestInfo) -> Result<(), String> {
    if !info.subresource.is_empty() {
        return Err("nodes may not access the status subresource of PodCertificateRequests".to_owned());
    }
    let is_own = || {
        let request = snapshot.get(&POD_CERTIFICATE_REQUESTS, &info.namespace, &info.name);
        request.is_some_and(|request| request.value()["spec"]["nodeName"] == node)
    };
    match info.verb.as_str() {
        "create" => Ok(()),
        "get" if is_own() => Ok(()),
        "get" => Err(format!("no relationship found between node '{node}' and this object")),
        "list" | "watch" if info.fields.exact("spec.nodeName") == Some(node) => Ok(()),
        "list" | "watch" => Err("can only list/watch podcertificaterequests with nodeName field selector".to_owned()),
        verb => Err(format!("nodes may not {verb} podcertificaterequests")),
    }
}

/// Returns the pods of a node in one namespace.
fn pods(snapshot: &dyn Snapshot, node: &str, namespace: &str) -> Vec<Arc<Object>> {
    snapshot.by_term(&PODS, Some(namespace), &IndexTerm::Node(node.to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use trierarch_api::{GroupResource, Registry};

    use super::*;
    use crate::message::request_info::Options;
    use crate::pipeline::pod_admission::MIRROR;

    /// A snapshot that contains only pods.
    struct Pods(Vec<Arc<Object>>);

    impl Pods {
        fn new(pods: &[Value]) -> Self {
            let kind = Registry::with_builtins()
                .by_resource("", "v1", "pods")
                .expect("a registered kind");
            let object = |pod| Arc::new(Object::from_value(Arc::clone(&kind), pod, 1).expect("an object"));
            Self(pods.iter().map(object).collect())
        }
    }

    impl Snapshot for Pods {
        fn revision(&self) -> u64 {
            1
        }

        fn get(&self, _: &GroupResource, namespace: &str, name: &str) -> Option<Arc<Object>> {
            self.0
                .iter()
                .find(|pod| pod.namespace == namespace && pod.name == name)
                .cloned()
        }

        fn list(&self, _: &GroupResource, namespace: Option<&str>) -> Vec<Arc<Object>> {
            self.0
                .iter()
                .filter(|pod| namespace.is_none_or(|namespace| pod.namespace == namespace))
                .cloned()
                .collect()
        }

        fn by_term(&self, resource: &GroupResource, namespace: Option<&str>, term: &IndexTerm) -> Vec<Arc<Object>> {
            let IndexTerm::Node(node) = term else { return Vec::new() };
            self.list(resource, namespace)
                .into_iter()
                .filter(|pod| pod.value()["spec"]["nodeName"] == node.as_str())
                .collect()
        }
    }

    fn pod(name: &str, node: &str, annotations: &Value) -> Value {
        json!({
            "metadata": {"name": name, "namespace": "shop", "annotations": annotations},
            "spec": {"nodeName": node, "serviceAccountName": format!("{name}-account"),
                "volumes": [{"name": "a", "secret": {"secretName": format!("{name}-secret")}}]},
        })
    }

    /// Asserts whether node n1 may make each request, in a cluster that also has a node n2.
    fn check(requests: &[(&str, &str)], expected: bool) {
        let mirror = json!({ MIRROR: "" });
        let view = Pods::new(&[
            pod("own", "n1", &json!({})),
            pod("other", "n2", &json!({})),
            pod("mirror", "n1", &mirror),
        ]);
        let user = User::new("system:node:n1", &["system:nodes", "system:authenticated"]);
        for (method, url) in requests {
            let (path, query) = url.split_once('?').unwrap_or((url, ""));
            let info = RequestInfo::parse(method, path, &Options::parse(query));
            let decision = decide(&view, &user, &info, jiff::Timestamp::UNIX_EPOCH).expect("it is a node");
            assert_eq!(decision.allowed(), expected, "{method} {url}: {decision:?}");
        }
    }

    #[test]
    fn a_node_reads_its_own_pods_and_itself() {
        check(
            &[
                ("GET", "/api/v1/pods?fieldSelector=spec.nodeName%3Dn1"),
                ("GET", "/api/v1/pods?watch=1&fieldSelector=spec.nodeName%3Dn1"),
                (
                    "GET",
                    "/api/v1/namespaces/shop/pods?fieldSelector=spec.nodeName%3Dn1,status.phase!%3DFailed",
                ),
                ("GET", "/api/v1/namespaces/shop/pods/own"),
                ("GET", "/api/v1/namespaces/shop/pods/mirror"),
                (
                    "GET",
                    "/api/v1/namespaces/shop/pods?watch=1&fieldSelector=metadata.name%3Down",
                ),
                ("GET", "/api/v1/nodes/n1"),
                ("GET", "/api/v1/nodes?fieldSelector=metadata.name%3Dn1"),
                ("GET", "/api/v1/nodes?watch=1&fieldSelector=metadata.name%3Dn1"),
                ("GET", "/api/v1/services?watch=1"),
            ],
            true,
        );
        check(
            &[
                ("GET", "/api/v1/pods"),
                ("GET", "/api/v1/pods?watch=1"),
                ("GET", "/api/v1/namespaces/shop/pods"),
                ("GET", "/api/v1/watch/pods"),
                ("GET", "/api/v1/watch/nodes"),
                ("GET", "/api/v1/pods?fieldSelector=spec.nodeName%3Dn2"),
                ("GET", "/api/v1/pods?fieldSelector=metadata.name%3Down"),
                ("GET", "/api/v1/pods?fieldSelector=spec.nodeName!%3Dn1"),
                ("GET", "/api/v1/pods?labelSelector=spec.nodeName%3Dn1"),
                ("GET", "/api/v1/namespaces/shop/pods/other"),
                ("GET", "/api/v1/namespaces/shop/pods/none"),
                ("GET", "/api/v1/namespaces/shop/pods/own/log"),
                ("GET", "/api/v1/nodes"),
                ("GET", "/api/v1/nodes?watch=1"),
                ("GET", "/api/v1/nodes/n2"),
                ("GET", "/api/v1/nodes/n1/proxy/logs"),
                ("DELETE", "/api/v1/nodes/n1"),
                ("DELETE", "/api/v1/namespaces/shop/pods"),
                ("PATCH", "/api/v1/namespaces/shop/pods/own"),
                ("PATCH", "/api/v1/namespaces/shop/pods/own/ephemeralcontainers"),
                ("POST", "/api/v1/namespaces/shop/pods/own/exec"),
                ("POST", "/api/v1/namespaces/shop/pods/own/binding"),
            ],
            false,
        );
    }

    #[test]
    fn a_node_reads_what_its_pods_refer_to() {
        check(
            &[
                ("GET", "/api/v1/namespaces/shop/secrets/own-secret"),
                (
                    "GET",
                    "/api/v1/namespaces/shop/secrets?watch=1&fieldSelector=metadata.name%3Down-secret",
                ),
                ("GET", "/api/v1/namespaces/shop/serviceaccounts/own-account"),
                ("POST", "/api/v1/namespaces/shop/serviceaccounts/own-account/token"),
            ],
            true,
        );
        check(
            &[
                ("GET", "/api/v1/secrets"),
                ("GET", "/api/v1/secrets?fieldSelector=metadata.name%3Down-secret"),
                ("GET", "/api/v1/namespaces/shop/secrets"),
                ("GET", "/api/v1/namespaces/shop/secrets/other-secret"),
                ("GET", "/api/v1/namespaces/shop/secrets/mirror-secret"),
                ("GET", "/api/v1/namespaces/shop/configmaps/own-secret"),
                ("GET", "/api/v1/namespaces/kube-system/secrets/own-secret"),
                ("PUT", "/api/v1/namespaces/shop/secrets/own-secret"),
                ("DELETE", "/api/v1/namespaces/shop/secrets/own-secret"),
                ("POST", "/api/v1/namespaces/shop/serviceaccounts/other-account/token"),
                ("POST", "/api/v1/namespaces/shop/serviceaccounts/mirror-account/token"),
                ("POST", "/api/v1/namespaces/shop/serviceaccounts"),
                ("GET", "/api/v1/namespaces/shop/serviceaccounts"),
                ("GET", "/api/v1/persistentvolumes"),
                ("PATCH", "/apis/storage.k8s.io/v1/csinodes/other"),
                ("GET", "/api/v1/persistentvolumes/other"),
                ("PATCH", "/api/v1/persistentvolumes/other/status"),
                ("DELETE", "/apis/resource.k8s.io/v1/resourceslices"),
            ],
            false,
        );
    }

    #[test]
    fn a_node_has_one_lease() {
        const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
        let own = format!("{LEASES}/n1");
        check(&[("GET", &own), ("PUT", &own), ("POST", LEASES)], true);
        let other = format!("{LEASES}/n2");
        let elsewhere = LEASES.replace("kube-node-lease", "kube-system");
        check(
            &[
                ("GET", &other),
                ("PUT", &other),
                ("GET", LEASES),
                ("POST", &elsewhere),
                ("GET", &format!("{elsewhere}/n1")),
            ],
            false,
        );
    }

    #[test]
    fn a_member_of_the_nodes_group_without_a_node_name_is_not_a_node() {
        let info = RequestInfo::parse("GET", "/api/v1/nodes", &Options::default());
        let decide_for = |name: &str| {
            decide(
                &Pods::new(&[]),
                &User::new(name, &["system:nodes"]),
                &info,
                jiff::Timestamp::UNIX_EPOCH,
            )
        };
        assert_eq!(decide_for("kubelet"), None);
        assert!(
            !decide_for("system:node:")
                .expect("a node user with an empty name")
                .allowed()
        );
    }
}
