//! The partial objects ("outlines") that a node receives when it lists or watches with `outline=true`. They cover
//! objects that do not belong to the node, and contain only the fields needed for network policies, Ingresses and the
//! node's volume directories. A request for pods may name a namespace and a label selector.

use serde_json::{Value, json};
use trierarch_api::json::{has, items};
use trierarch_api::transfer::{Phase, Transfer};
use trierarch_api::{backups, ingress, kept, volumes};

use crate::authenticate::identity::User;
use crate::message::request_info::{Options, RequestInfo};

pub(crate) fn is_outline_request(user: &User, info: &RequestInfo, options: &Options) -> bool {
    user.node_name().is_some_and(|node| !node.is_empty())
        && options.flag("outline")
        && matches!(info.verb.as_str(), "list" | "watch")
        && info.version == "v1"
        && matches!(
            (info.group.as_str(), info.resource.as_str()),
            ("", "pods" | "namespaces" | "persistentvolumes") | ("networking.k8s.io", "networkpolicies" | "ingresses")
        )
        && (info.namespace.is_empty() || info.resource == "pods")
        && info.name.is_empty()
        && info.subresource.is_empty()
        && info.fields.is_everything()
}

pub(crate) fn outline_of(object: &Value, node: &str) -> Value {
    let (spec, status) = (&object["spec"], &object["status"]);
    let mut outline = match object["kind"].as_str() {
        Some("Pod") => {
            let ports: Vec<_> = items(spec, "containers")
                .chain(items(spec, "initContainers"))
                .flat_map(|each| items(each, "ports"))
                .filter(|port| has(port, "name"))
                .collect();
            // the address of a terminated pod may already be assigned to another pod
            let has_address =
                spec["hostNetwork"] != true && status["phase"] != "Succeeded" && status["phase"] != "Failed";
            let mut outline = json!({"ports": ports, "address": has_address.then_some(&status["podIP"])});
            if has_address && items(status, "podIPs").count() > 1 {
                outline["addresses"] = items(status, "podIPs").map(|entry| entry["ip"].clone()).collect();
            }
            outline
        }
        Some("Namespace") => match object["metadata"]["annotations"].get(ingress::ASSIGN_ANNOTATION) {
            Some(hosts) => json!({"metadata": {"annotations": {ingress::ASSIGN_ANNOTATION: hosts}}}),
            None => json!({}),
        },
        Some("NetworkPolicy") => json!({"spec": spec}),
        Some("Ingress") if ingress::is_ours(object) => ingress::outline(object),
        Some("PersistentVolume") if volumes::built_in_node(object) == Some(node) => {
            let state = &object["metadata"]["annotations"][volumes::DIRECTORY_STATE];
            let mut annotations = json!({volumes::DIRECTORY_STATE: state});
            for name in [kept::CLAIM_UID, kept::UNTIL, kept::WAS_RETAINED, backups::LAST_BACKUP] {
                if let Some(value) = object["metadata"]["annotations"].get(name) {
                    annotations[name] = value.clone();
                }
            }
            json!({"metadata": {"annotations": annotations}, "spec": spec, "status": status})
        }
        // A node warns a claim if it still has the data of an earlier claim of that name.
        Some("PersistentVolume") if volumes::built_in_node(object).is_some() && has(spec, "claimRef") => {
            let [namespace, name, uid] = ["namespace", "name", "uid"].map(|field| &spec["claimRef"][field]);
            json!({"spec": {"claimRef": {"namespace": namespace, "name": name, "uid": uid}}})
        }
        _ => json!({}),
    };
    // A node that has missed the abort of a transfer undoes its part when it sees the failure.
    if object["kind"] == "PersistentVolume"
        && let Some(transfer) = Transfer::of(object)
        && (transfer.node == node || transfer.former_node == node)
    {
        outline["transfer"] = json!({"id": transfer.id, "hasFailed": transfer.phase == Phase::Failed});
    }
    for field in [
        "namespace",
        "name",
        "uid",
        "resourceVersion",
        "creationTimestamp",
        "labels",
    ] {
        outline["metadata"][field] = object["metadata"][field].clone();
    }
    outline
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_get_outlines_and_only_of_what_they_need() {
        let is_outline = |user: &str, method: &str, path: &str, query: &str| {
            let options = Options::parse(query);
            is_outline_request(
                &User::new(user, &["system:nodes"]),
                &RequestInfo::parse(method, path, &options),
                &options,
            )
        };
        assert!(is_outline(
            "system:node:n1",
            "GET",
            "/api/v1/pods",
            "outline=true&watch=true"
        ));
        assert!(!is_outline("jane", "GET", "/api/v1/pods", "outline=true"));
        assert!(!is_outline("system:node:n1", "GET", "/api/v1/pods", ""));
        assert!(!is_outline("system:node:n1", "DELETE", "/api/v1/pods", "outline=true"));
        for path in [
            "/api/v1/secrets",
            "/api/v1/namespaces/a/pods/b/log",
            "/api/v1/watch/namespaces/a/pods/b",
            "/apis/networking.k8s.io/v9/ingresses",
        ] {
            assert!(!is_outline("system:node:n1", "GET", path, "outline=true"), "{path}");
        }
        for kind in ["Pod", "Namespace", "PersistentVolume", "Ingress"] {
            let object = json!({"kind": kind, "metadata": {"annotations": {"a": "secret"}}, "spec": {"containers": [{"args": ["secret"]}]}});
            assert!(!outline_of(&object, "n1").to_string().contains("secret"), "{kind}");
        }
    }

    #[test]
    fn a_volume_on_another_node_shows_only_its_claim() {
        let claim = json!({"namespace": "shop", "name": "data", "uid": "1"});
        let source = json!({"driver": volumes::BUILT_IN, "volumeAttributes": {"node": "n2"}});
        let volume = json!({"kind": "PersistentVolume", "spec": {"claimRef": claim, "csi": source}});
        assert_eq!(outline_of(&volume, "n1")["spec"], json!({"claimRef": claim}));
    }

    #[test]
    fn only_the_nodes_of_a_transfer_see_it() {
        let transfer = json!({"id": "t", "phase": "Failed", "node": "n2", "formerNode": "n1"});
        let annotations = json!({trierarch_api::transfer::ANNOTATION: transfer.to_string()});
        let volume = json!({"kind": "PersistentVolume", "metadata": {"annotations": annotations}});
        for node in ["n1", "n2"] {
            assert_eq!(
                outline_of(&volume, node)["transfer"],
                json!({"id": "t", "hasFailed": true})
            );
        }
        assert!(outline_of(&volume, "n3")["transfer"].is_null());
    }

    #[test]
    fn a_pod_shows_both_addresses_until_it_has_finished() {
        let mut pod = json!({"kind": "Pod", "status": {"podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}]}});
        assert_eq!(outline_of(&pod, "n1")["addresses"], json!(["10.0.0.1", "fd00::1"]));
        pod["status"]["phase"] = json!("Failed");
        assert!(!outline_of(&pod, "n1").to_string().contains("fd00"));
    }
}
