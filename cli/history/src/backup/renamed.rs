//! Changes the objects of a copy under another name, so that it takes nothing from the original.

use serde_json::{Value, json};
use trierarch_api::annotations::Treatment;
use trierarch_api::json::{items_mut, str_field, unset};
use trierarch_api::{backups, ingress};

use crate::content::{group_kind, remove, remove_annotations};
use crate::helm;

const NAME_LABEL: &str = "kubernetes.io/metadata.name";
/// The annotations with which a Service asks for a particular address or host name.
const ADDRESS_ANNOTATIONS: [&str; 7] = [
    "external-dns.alpha.kubernetes.io/hostname",
    "external-dns.alpha.kubernetes.io/internal-hostname",
    "io.cilium/lb-ipam-ips",
    "kube-vip.io/loadbalancerIPs",
    "lbipam.cilium.io/ips",
    "metallb.io/loadBalancerIPs",
    "metallb.universe.tf/loadBalancerIPs",
];

/// Returns why a copy must not have this object. The text follows the object's name.
pub(super) fn exclusion(object: &Value) -> Option<&'static str> {
    match group_kind(object) {
        ("networking.k8s.io", "Ingress")
        | (
            "gateway.networking.k8s.io",
            "Gateway" | "ListenerSet" | "HTTPRoute" | "GRPCRoute" | "TLSRoute" | "TCPRoute" | "UDPRoute",
        ) => Some("is left out of the copy, because it would take the original's host names or ports"),
        _ if helm::status(object).is_some() => {
            Some("is left out of the copy, because Helm would use this release record to change the original")
        }
        _ => None,
    }
}

/// Removes what belongs to the original from a copy's Namespace, and returns what to tell the user.
pub(super) fn adapt_namespace(namespace: &mut Value) -> Option<&'static str> {
    *namespace = crate::content::without_last_applied(namespace.take());
    let has_hosts = namespace["metadata"]["annotations"][ingress::ASSIGN_ANNOTATION].is_string();
    remove_annotations(namespace, Treatment::OriginalNamespaceOnly);
    has_hosts.then_some("does not get the host names that are assigned to the original")
}

/// Adapts an object to the namespace `to`, and returns what to tell the user. The text follows the object's name.
pub(super) fn adapt(object: &mut Value, from: &str, to: &str) -> Option<&'static str> {
    // The next `kubectl apply` must not compare with the manifest of another namespace.
    *object = crate::content::without_last_applied(object.take());
    let release = object.pointer_mut("/metadata/annotations/meta.helm.sh~1release-namespace");
    rename(release, from, to);
    match group_kind(object) {
        ("rbac.authorization.k8s.io", "RoleBinding") => {
            items_mut(object, "subjects").for_each(|subject| rename_subject(subject, from, to));
            None
        }
        ("networking.k8s.io", "NetworkPolicy") => {
            for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
                let rules = items_mut(&mut object["spec"], direction);
                for peer in rules.flat_map(|rule| items_mut(rule, peers)) {
                    if let Some(selector) = peer.get_mut("namespaceSelector") {
                        rename_in_selector(selector, from, to);
                    }
                }
            }
            None
        }
        ("", "Service") => release_addresses(object).then_some("does not get the original's node ports and addresses"),
        ("batch", "CronJob" | "Job") | (backups::GROUP, "BackupSchedule") if object["spec"]["suspend"] != true => {
            object["spec"]["suspend"] = json!(true);
            Some("is suspended in the copy")
        }
        _ => None,
    }
}

fn rename(value: Option<&mut Value>, from: &str, to: &str) {
    if let Some(value) = value.filter(|value| value.as_str() == Some(from)) {
        *value = json!(to);
    }
}

fn rename_subject(subject: &mut Value, from: &str, to: &str) {
    rename(subject.get_mut("namespace"), from, to);
    let name = str_field(subject, "name").to_owned();
    if subject["kind"] == "Group" && name == format!("system:serviceaccounts:{from}") {
        subject["name"] = json!(format!("system:serviceaccounts:{to}"));
    } else if subject["kind"] == "User"
        && let Some(account) = name.strip_prefix(&format!("system:serviceaccount:{from}:"))
    {
        subject["name"] = json!(format!("system:serviceaccount:{to}:{account}"));
    }
}

fn rename_in_selector(selector: &mut Value, from: &str, to: &str) {
    let labels = selector.get_mut("matchLabels");
    rename(labels.and_then(|labels| labels.get_mut(NAME_LABEL)), from, to);
    for expression in items_mut(selector, "matchExpressions").filter(|expression| expression["key"] == NAME_LABEL) {
        items_mut(expression, "values").for_each(|value| rename(Some(value), from, to));
    }
}

/// Removes a Service's addresses and node ports. Returns whether any could be reached from outside the cluster.
fn release_addresses(service: &mut Value) -> bool {
    if service["spec"]["clusterIP"] != "None" {
        remove(service, "/spec", &["clusterIP", "clusterIPs"]);
    }
    let before = service.clone();
    for port in items_mut(&mut service["spec"], "ports") {
        unset(port, "nodePort");
    }
    remove(
        service,
        "/spec",
        &["externalIPs", "loadBalancerIP", "healthCheckNodePort"],
    );
    remove(service, "/metadata/annotations", &ADDRESS_ANNOTATIONS);
    *service != before
}
