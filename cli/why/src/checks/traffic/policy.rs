//! NetworkPolicies that leave a Service without any client, or a pod without DNS.
//!
//! A policy exists to block traffic, so one that admits some of the possible clients is not a finding.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::{Value, json};
use trierarch_api::LabelSelector;
use trierarch_api::json::{items, str_field, texts};

use super::selection::{pod_labels, protocol, target};
use super::{ports, selection};
use crate::finding::{Cause, Finding, Fix};
use crate::snapshot::item::Item;
use crate::text;
use crate::view::View;

const PROXY_NAMESPACE: &str = "kube-system";
const WARNING: &str = "This weakens security: it admits traffic that the policies may block on purpose.";

/// Where the traffic of a Service comes from.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Clients {
    Pods,
    /// Policies treat the Ingress proxy as a pod, and also admit it by the nodes' addresses.
    Proxy,
    /// Requests through a NodePort or a load balancer have a node's address as their source.
    Nodes,
}

impl Clients {
    pub(super) fn of(service: &Item) -> Self {
        let is_exposed = matches!(str_field(service.spec(), "type"), "NodePort" | "LoadBalancer");
        if is_exposed && service.spec()["externalTrafficPolicy"] != "Local" {
            Self::Nodes
        } else {
            Self::Pods
        }
    }
}

/// Returns whether a policy applies to a pod of its namespace.
pub(crate) fn selects(policy: &Item, pod: &Item) -> bool {
    let selector = policy.selector.get_or_init(|| match policy.spec().get("podSelector") {
        Some(selector) => LabelSelector::from_json(selector).unwrap_or(LabelSelector::nothing()),
        None => LabelSelector::everything(),
    });
    selector.matches(&pod.labels) && pod.spec()["hostNetwork"] != true
}

/// Returns the policies that isolate a pod in a direction.
fn isolating<'a>(view: &View<'a>, pod: &Item, direction: &str) -> Vec<&'a Item> {
    let applies =
        |policy: &&Item| selects(policy, pod) && texts(policy.spec(), "policyTypes").any(|name| name == direction);
    view.each("NetworkPolicy", &pod.namespace).filter(applies).collect()
}

fn covers(rule: &Value, pod: &Item, wanted_protocol: &str, number: u16) -> bool {
    let matches = |entry: &Value| {
        let first = ports::resolve(pod, &entry["port"]);
        let last = ports::resolve(pod, &entry["endPort"]).or(first);
        protocol(entry) == wanted_protocol && (entry["port"].is_null() || (first..=last).contains(&Some(number)))
    };
    rule["ports"][0].is_null() || items(rule, "ports").any(matches)
}

pub(super) fn check(view: &View<'_>, service: &Item, pod: &Item, port: &Value, clients: Clients) -> Option<Finding> {
    let policies = isolating(view, pod, "Ingress");
    let (first, number) = (policies.first()?, ports::resolve(pod, target(port))?);
    let rules = policies.iter().flat_map(|policy| items(policy.spec(), "ingress"));
    let rules: Vec<&Value> = rules.filter(|rule| covers(rule, pod, protocol(port), number)).collect();
    if rules.iter().any(|rule| rule["from"][0].is_null()) {
        return None;
    }
    let peers: Vec<&Value> = rules.iter().flat_map(|rule| items(rule, "from")).collect();
    let (allowed, from) = match clients {
        Clients::Nodes => (
            "the nodes, which forward external requests,",
            blocked_nodes(view, pod, &peers)?,
        ),
        Clients::Proxy if admits_proxy(view, &pod.namespace, &peers) => return None,
        Clients::Proxy => (
            "the Ingress proxy",
            json!([{
                "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": PROXY_NAMESPACE}},
                "podSelector": {"matchLabels": proxy_labels()},
            }]),
        ),
        Clients::Pods if peers.iter().any(|peer| may_have_clients(view, &pod.namespace, peer)) => return None,
        Clients::Pods => ("the pods of this namespace", json!([{"podSelector": {}}])),
    };
    let policy = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"generateName": format!("allow-{}-", service.name)},
        "spec": {
            "podSelector": {"matchLabels": service.spec()["selector"]},
            "ingress": [{"from": from, "ports": [{"port": number, "protocol": protocol(port)}]}],
        },
    });
    let fix = Fix::new(
        format!("Allow {allowed} to reach that port."),
        view.create(&service.namespace, &policy),
    );
    let evidence = match clients {
        _ if peers.is_empty() => format!("No rule allows port {number}."),
        Clients::Pods => format!("The port is open only to {}, which matches no pod.", text::list(peers)),
        Clients::Nodes | Clients::Proxy => format!("The port is open only to {}.", text::list(peers)),
    };
    let summary = format!("it blocks traffic to port {number} of the pods of {service}");
    let finding = Finding::new(Cause::NetworkPolicyBlocks, first.reference(), summary)
        .because(format!("{pod} is isolated by {}.", text::list(&policies)))
        .because(evidence);
    Some(Finding {
        chain: vec![service.reference(), pod.reference()],
        ..finding.fixed_by(fix.filling(&["NODE_CIDR"]).warn(WARNING))
    })
}

/// Returns false only for a peer that selects pods of this namespace, if no such pod exists or is going to.
fn may_have_clients(view: &View<'_>, namespace: &str, peer: &Value) -> bool {
    let selector = peer.get("podSelector").filter(|_| peer["namespaceSelector"].is_null());
    selector
        .and_then(|selector| LabelSelector::from_json(selector).ok())
        .is_none_or(|selector| {
            view.select_pods(namespace, &selector)
                .is_none_or(|pods| !pods.is_empty())
                || view.admit_suspect().is_none()
                || selection::workloads(view, namespace)
                    .iter()
                    .any(|workload| selector.matches_json(pod_labels(workload)))
        })
}

fn proxy_labels() -> Value {
    json!({"app.kubernetes.io/name": "trierarch-ingress"})
}

/// Returns false only if none of the peers of the policies in `namespace` matches the proxy of any node.
fn admits_proxy(view: &View<'_>, namespace: &str, peers: &[&Value]) -> bool {
    peers.iter().any(|peer| {
        if let Some(block) = peer.get("ipBlock") {
            return view.list("Node", "").is_none_or(|nodes| {
                nodes
                    .iter()
                    .flat_map(source_addresses)
                    .any(|address| block_contains(block, address))
            });
        }
        let selector = |field| LabelSelector::from_json(peer.get(field)?).ok();
        let selects_namespace = selector("namespaceSelector").map_or(namespace == PROXY_NAMESPACE, |selector| {
            view.get("Namespace", "", PROXY_NAMESPACE)
                .found()
                .is_none_or(|found| selector.matches(&found.labels))
        });
        selects_namespace && selector("podSelector").is_none_or(|selector| selector.matches_json(&proxy_labels()))
    })
}

fn block_contains(block: &Value, address: IpAddr) -> bool {
    let contains = |cidr: &str| cidr.parse::<IpNet>().is_ok_and(|network| network.contains(&address));
    contains(str_field(block, "cidr")) && !texts(block, "except").any(contains)
}

/// Returns the peers that would admit the nodes, if no node other than the pod's own can reach the pod.
fn blocked_nodes(view: &View<'_>, pod: &Item, peers: &[&Value]) -> Option<Value> {
    const LISTED_NODES_MAX: usize = 8;
    let blocks: Vec<&Value> = peers.iter().filter_map(|peer| peer.get("ipBlock")).collect();
    let placeholder = json!([{"ipBlock": {"cidr": "NODE_CIDR"}}]);
    let Some(nodes) = view.list("Node", "") else {
        return blocks.is_empty().then_some(placeholder);
    };
    let is_allowed = |address| blocks.iter().any(|block| block_contains(block, address));
    if nodes.len() < 2
        || nodes
            .iter()
            .filter(|node| node.name != pod.node)
            .flat_map(source_addresses)
            .any(is_allowed)
    {
        return None;
    }
    let peers = nodes
        .iter()
        .flat_map(source_addresses)
        .map(|address| json!({"ipBlock": {"cidr": IpNet::from(address).to_string()}}));
    Some(if nodes.len() > LISTED_NODES_MAX {
        placeholder
    } else {
        peers.collect()
    })
}

/// Returns a node's own address, and the first address of its pod network, which it uses across network links.
fn source_addresses(node: &Item) -> impl Iterator<Item = IpAddr> {
    let own = items(node.status(), "addresses").filter_map(|address| str_field(address, "address").parse().ok());
    own.chain(
        str_field(node.spec(), "podCIDR")
            .parse::<IpNet>()
            .ok()
            .map(|network| network.network()),
    )
}

/// Reports a named workload that may connect to other pods, but cannot resolve their names.
pub(crate) fn check_dns<'a>(view: &View<'a>, item: &'a Item) -> Option<Finding> {
    let pod = view
        .is_named(item)
        .then(|| view.pods_of(item))?
        .into_iter()
        .find(|pod| pod.is_active())?;
    let policies = isolating(view, pod, "Egress");
    let rules = || policies.iter().flat_map(|policy| items(policy.spec(), "egress"));
    let may_reach_dns = |rule: &Value| {
        let leaves_namespace = |peer: &Value| peer["namespaceSelector"].is_object() || peer["ipBlock"].is_object();
        let has_port = covers(rule, pod, "UDP", 53) || items(rule, "ports").any(|port| port["port"] == "dns");
        has_port
            && (rule["to"][0].is_null() || pod.namespace == "kube-system" || items(rule, "to").any(leaves_namespace))
    };
    if rules().next().is_none() || rules().any(may_reach_dns) {
        return None;
    }
    let policy = policies.iter().find(|policy| policy.spec()["egress"][0].is_object())?;
    let server = json!({
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
        "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}},
    });
    let rule = json!({"to": [server], "ports": [{"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP"}]});
    let finding = Finding::new(
        Cause::NetworkPolicyBlocks,
        policy.reference(),
        "it blocks DNS, so the pods cannot resolve names",
    )
    .because(format!(
        "No egress rule for {pod} allows UDP port 53 of the cluster's DNS server."
    ));
    Some(finding.fixed_by(Fix::new("Allow DNS queries.", view.set(policy, "/spec/egress/-", rule)).warn(WARNING)))
}
