//! Computes one node's firewall rules from NetworkPolicies, as "Network Policies" in the Kubernetes documentation
//! specifies. A policy that selects no pod on this node adds no rule.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use serde::Deserialize;
use serde_json::Value;
use trierarch_api::LabelSelector;
use trierarch_api::json::{items, str_field, texts};
use trierarch_client::reflector::Reflected;
use trierarch_network::policy::{Direction, Peer, Port, TableOf};
use trierarch_network::{Address, Protocol};

/// The cost that the peer selectors of one namespace may have on a node. Testing a pod or a namespace against a short
/// selector costs 1. Further peers select no pods, so the traffic that they would allow is denied.
const PEER_COST_MAX: usize = 4_000_000;
/// The additional cost of a selected pod, whose address the agent and the kernel keep in memory.
const MEMBER_COST: usize = 15;
/// The length of a selector's JSON for which each test costs 1 more.
const SELECTOR_BYTES_PER_COST: usize = 256;

/// The addresses and port numbers of the pods that have a named port, by the port's protocol and name.
type NamedPorts<'a, A> = HashMap<(Protocol, &'a str), BTreeMap<A, u16>>;

/// The subset of a pod or namespace that the API server returns for `?outline=true`, a Trierarch extension to list and
/// watch requests.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PartialObject {
    metadata: Identity,
    address: Option<IpAddr>,
    /// All addresses of a pod that has more than one.
    addresses: Box<[IpAddr]>,
    ports: Vec<ContainerPort>,
}

/// The part of an object's metadata that policies select by: its namespace and labels.
#[derive(Default, Deserialize)]
struct Identity {
    namespace: Option<String>,
    labels: Option<BTreeMap<String, String>>,
}

pub(super) struct Cluster<'a, A> {
    pub(super) policies: &'a Reflected<Value>,
    pub(super) namespaces: &'a Reflected<PartialObject>,
    /// The pods of each watch. Watches may overlap.
    pub(super) pods: &'a [Arc<Reflected<PartialObject>>],
    /// The pods of this node, which may not have reported their addresses yet.
    pub(super) local: &'a [PartialObject],
    pub(super) dns: IpAddr,
    /// This node's address, and its address in the tunnel.
    pub(super) node_sources: [A; 2],
}

impl PartialObject {
    /// Builds the entry for a pod on this node. `pod` is `None` if its object was deleted while it is still running.
    pub(super) fn from_local_pod(pod: Option<&Pod>, address: IpAddr) -> Self {
        let containers = pod
            .iter()
            .flat_map(|pod| &pod.spec)
            .flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        let metadata = pod.map(|pod| Identity {
            namespace: pod.metadata.namespace.clone(),
            labels: pod.metadata.labels.clone(),
        });
        Self {
            metadata: metadata.unwrap_or_default(),
            address: Some(address),
            addresses: Box::default(),
            ports: containers
                .flat_map(|container| container.ports.iter().flatten())
                .cloned()
                .collect(),
        }
    }

    /// Builds a stand-in for the `kube-dns` pods. Trierarch does not run DNS in pods, but policies written for
    /// Kubernetes allow DNS traffic by selecting those pods.
    fn dns(address: IpAddr) -> Self {
        let port = |name: &str, protocol: &str| ContainerPort {
            name: Some(name.to_owned()),
            protocol: Some(protocol.to_owned()),
            container_port: 53,
            ..ContainerPort::default()
        };
        let metadata = Identity {
            namespace: Some("kube-system".to_owned()),
            labels: Some([("k8s-app".to_owned(), "kube-dns".to_owned())].into()),
        };
        Self {
            metadata,
            address: Some(address),
            addresses: Box::default(),
            ports: vec![port("dns", "UDP"), port("dns-tcp", "TCP")],
        }
    }

    /// Builds a stand-in for the pods of an Ingress controller.
    fn ingress_proxy(address: IpAddr) -> Self {
        let metadata = Identity {
            namespace: Some("kube-system".to_owned()),
            labels: Some([("app.kubernetes.io/name".to_owned(), "trierarch-ingress".to_owned())].into()),
        };
        Self {
            metadata,
            address: Some(address),
            addresses: Box::default(),
            ports: Vec::new(),
        }
    }

    fn address<A: Address>(&self) -> Option<A> {
        self.address.iter().chain(&self.addresses).copied().find_map(A::from_ip)
    }

    pub(super) fn is_selected(&self, selector: &LabelSelector) -> bool {
        selector.matches(self.metadata.labels.as_ref().unwrap_or(&BTreeMap::new()))
    }
}

/// Returns the direction of a policy type, the field of a policy that has its rules, and the field of a rule that has
/// the peers.
pub(super) fn rule_fields(policy_type: &str) -> (Direction, &'static str, &'static str) {
    if policy_type == "Egress" {
        (Direction::Egress, "egress", "to")
    } else {
        (Direction::Ingress, "ingress", "from")
    }
}

pub(super) fn selector(selector_json: &Value) -> LabelSelector {
    if selector_json.is_null() {
        LabelSelector::everything()
    } else {
        LabelSelector::from_json(selector_json).unwrap_or_else(|_unreadable| LabelSelector::nothing())
    }
}

/// Returns whether a peer allows the nodes by their tunnel addresses only. That must also admit the proxy on the pod's
/// own node, whose packets do not use the tunnel.
fn is_tunnel_block<A: Address>(peer: &Peer<A>, [node, tunnel]: [A; 2]) -> bool {
    let Peer::Block(block, exceptions) = peer else {
        return false;
    };
    block.contains(tunnel) && !block.contains(node) && !exceptions.iter().any(|excluded| excluded.contains(tunnel))
}

/// Returns the node's rules, and the namespaces whose peers are too costly to be applied in full.
pub(super) fn table<A: Address>(cluster: &Cluster<'_, A>) -> (TableOf<A>, BTreeSet<String>) {
    table_within(cluster, PEER_COST_MAX)
}

fn table_within<A: Address>(cluster: &Cluster<'_, A>, cost_max: usize) -> (TableOf<A>, BTreeSet<String>) {
    let (dns, local_addresses) = (
        PartialObject::dns(cluster.dns),
        BTreeSet::from_iter(cluster.local.iter().map(|pod| pod.address::<A>())),
    );
    let proxy = PartialObject::ingress_proxy(A::FAMILY.unspecified());
    let mut builder = Builder {
        table: TableOf::default(),
        namespaces: cluster.namespaces,
        pods: BTreeMap::new(),
        named_ports: OnceCell::new(),
        costs: BTreeMap::new(),
        cost_max,
        over_limit: BTreeSet::new(),
    };
    let mut seen = HashSet::new();
    for pod in cluster
        .pods
        .iter()
        .flat_map(|pods| pods.iter())
        .filter(|(key, _)| cluster.pods.len() == 1 || seen.insert(*key))
        .map(|(_, pod)| &**pod)
        .filter(|pod| !local_addresses.contains(&pod.address::<A>()))
        .chain(cluster.local)
        .chain([&dns, &proxy])
    {
        builder
            .pods
            .entry(pod.metadata.namespace.as_deref().unwrap_or_default())
            .or_default()
            .push(pod);
    }
    // A force-deleted pod must not lose its restrictions, so it is fully isolated.
    let vanished = cluster
        .local
        .iter()
        .filter(|pod| pod.metadata.namespace.is_none())
        .filter_map(|pod| pod.address::<A>());
    let mut isolated: BTreeMap<_, BTreeSet<String>> = vanished
        .flat_map(|pod| {
            [Direction::Ingress, Direction::Egress].map(|traffic_direction| ((traffic_direction, pod), BTreeSet::new()))
        })
        .collect();
    for ((namespace, _), policy) in cluster.policies {
        // `subjects` is first the policy's pod selector, and then the addresses of the local pods that it selects.
        let (spec, subjects) = (&policy["spec"], selector(&policy["spec"]["podSelector"]));
        let subjects: Vec<_> = cluster
            .local
            .iter()
            .filter(|pod| pod.metadata.namespace.as_ref() == Some(namespace) && pod.is_selected(&subjects))
            .filter_map(|pod| pod.address::<A>())
            .collect();
        for policy_type in texts(spec, "policyTypes").filter(|_| !subjects.is_empty()) {
            let (direction, list, peers) = rule_fields(policy_type);
            let allow = |rule: &Value| {
                // An empty list allows all peers. A list that contains only blocks of the other family allows none.
                let mut peers = if rule[peers][0].is_null() {
                    vec![Peer::Any]
                } else {
                    items(rule, peers)
                        .filter_map(|peer| builder.peer(peer, namespace))
                        .collect()
                };
                if peers.iter().any(|peer| is_tunnel_block(peer, cluster.node_sources)) {
                    peers.push(builder.table.pods("proxy", &|| vec![A::UNSPECIFIED]));
                }
                let ports = if rule["ports"][0].is_null() {
                    vec![Port::Any]
                } else {
                    items(rule, "ports").filter_map(|port| builder.port(port)).collect()
                };
                builder.table.allow(direction, &peers, &ports)
            };
            // The names of the nftables chains that accept the allowed traffic, one for each rule of the policy.
            let allowed: Vec<String> = items(spec, list).map(allow).collect();
            // One chain for the whole policy keeps the cost of each selected pod independent of the number of rules.
            let policy_chain = builder.table.any_of(&allowed);
            for pod in &subjects {
                isolated
                    .entry((direction, *pod))
                    .or_default()
                    .insert(policy_chain.clone());
            }
        }
    }
    isolated
        .iter()
        .for_each(|((direction, pod), allowed)| builder.table.isolate(*direction, *pod, allowed));
    (builder.table, builder.over_limit)
}

struct Builder<'a, A> {
    table: TableOf<A>,
    namespaces: &'a Reflected<PartialObject>,
    /// The pods, by namespace.
    pods: BTreeMap<&'a str, Vec<&'a PartialObject>>,
    named_ports: OnceCell<NamedPorts<'a, A>>,
    /// The cost of each namespace's peers so far.
    costs: BTreeMap<&'a str, Cell<usize>>,
    cost_max: usize,
    over_limit: BTreeSet<String>,
}

impl<'a, A: Address> Builder<'a, A> {
    fn peer(&mut self, peer: &Value, policy_namespace: &'a str) -> Option<Peer<A>> {
        if let Some(block) = peer.get("ipBlock") {
            return Some(Peer::Block(
                str_field(block, "cidr").parse().ok()?,
                texts(block, "except")
                    .map(|excluded| excluded.parse().ok())
                    .collect::<Option<_>>()?,
            ));
        }
        let cost = &*self.costs.entry(policy_namespace).or_default();
        if cost.get() > self.cost_max {
            self.over_limit.insert(policy_namespace.to_owned());
            return None;
        }
        let is_namespaced = peer["namespaceSelector"].is_null();
        let key = format!("{peer} {}", if is_namespaced { policy_namespace } else { "" });
        let is_selected = |object: &PartialObject, selector: &LabelSelector| {
            cost.set(cost.get() + 1 + key.len() / SELECTOR_BYTES_PER_COST);
            object.is_selected(selector)
        };
        let members = || {
            let namespaces = match peer.get("namespaceSelector").map(selector) {
                Some(selector) => self
                    .namespaces
                    .iter()
                    .filter(|(_, namespace)| is_selected(namespace, &selector))
                    .map(|((_, name), _)| name.as_str())
                    .collect(),
                None => vec![policy_namespace],
            };
            let selector = selector(&peer["podSelector"]);
            namespaces
                .iter()
                .filter_map(|name| self.pods.get(name))
                .flatten()
                .filter(|pod| is_selected(pod, &selector))
                .filter_map(|pod| pod.address::<A>())
                .inspect(|_| cost.set(cost.get() + MEMBER_COST))
                .collect()
        };
        Some(self.table.pods(&key, &members))
    }

    fn port(&mut self, port: &Value) -> Option<Port> {
        let protocol = Protocol::from_kubernetes(str_field(port, "protocol"))?;
        let number = |field: &str| u16::try_from(port[field].as_u64()?).ok();
        Some(match &port["port"] {
            Value::Null => Port::Range(protocol, 0, u16::MAX),
            Value::String(name) => self.table.ports(protocol, name, &|| {
                let named_ports = self.named_ports.get_or_init(|| named_ports(&self.pods));
                let members = named_ports.get(&(protocol, name.as_str())).into_iter().flatten();
                members.map(|(address, port)| (*address, *port)).collect()
            }),
            _ => Port::Range(protocol, number("port")?, number("endPort").or(number("port"))?),
        })
    }
}

fn named_ports<'a, A: Address>(pods: &BTreeMap<&'a str, Vec<&'a PartialObject>>) -> NamedPorts<'a, A> {
    let mut found = NamedPorts::new();
    for pod in pods.values().flatten() {
        for port in &pod.ports {
            if let (Some(address), Some(name), Ok(number)) =
                (pod.address::<A>(), &port.name, port.container_port.try_into())
                && let Some(protocol) = Protocol::from_kubernetes(port.protocol.as_deref().unwrap_or_default())
            {
                found
                    .entry((protocol, name))
                    .or_default()
                    .entry(address)
                    .or_insert(number);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use serde_json::json;
    use trierarch_network::policy::Table;

    use super::*;

    fn compiled(spec: &Value, clients: u8) -> Table {
        compiled_within(spec, clients, PEER_COST_MAX).0
    }

    fn compiled_within(spec: &Value, clients: u8, cost_max: usize) -> (Table, BTreeSet<String>) {
        let pod = |app: &str, host: u8| {
            serde_json::from_value(
                json!({"metadata": {"namespace": "a", "labels": {"app": app}}, "address": format!("10.0.0.{host}")}),
            )
            .unwrap()
        };
        let pods = (1..=clients)
            .map(|host| (("a".to_owned(), host.to_string()), Arc::new(pod("client", host))))
            .collect();
        let policies = [(("a".to_owned(), "p".to_owned()), Arc::new(json!({"spec": spec})))].into();
        let cluster = Cluster {
            policies: &policies,
            namespaces: &BTreeMap::new(),
            pods: &[Arc::new(pods)],
            local: &[pod("web", 200)],
            dns: [10, 96, 0, 10].into(),
            node_sources: [Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(10, 0, 0, 0)],
        };
        table_within(&cluster, cost_max)
    }

    #[test]
    fn peers_beyond_the_limit_of_a_namespace_allow_nothing() {
        let peer = |number| json!({"podSelector": {"matchExpressions": [{"key": format!("k{number}"), "operator": "DoesNotExist"}]}});
        let rules = Vec::from_iter((0..500).map(|number| json!({"from": [peer(number)]})));
        let spec = json!({"policyTypes": ["Ingress"], "ingress": rules});
        let (table, over_limit) = compiled_within(&spec, 99, 10 * 100 * (1 + MEMBER_COST) - 1);
        let script = table.changes(None);
        assert_eq!(Vec::from_iter(over_limit), ["a"]);
        assert_eq!(
            [script.matches("add set").count(), script.matches("saddr @pods").count()],
            [10, 10]
        );
        let rules_that_jump = script
            .lines()
            .filter(|line| line.contains("jump") && !line.contains("saddr @pods"));
        assert!(
            rules_that_jump.count() <= 500 + 2,
            "one jump for each rule, for the policy and for the pod"
        );
    }

    /// When one more pod matches a peer selector, the nftables update only adds one element to a set.
    #[test]
    fn a_new_peer_is_one_element() {
        let spec = json!({"policyTypes": ["Ingress"], "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "client"}}}]}]});
        let change = compiled(&spec, 100).changes(Some(&compiled(&spec, 99)));
        assert!(
            change.starts_with("add element") && change.ends_with("{ 10.0.0.100 }\n") && change.lines().count() == 1,
            "{change}"
        );
    }

    #[test]
    fn a_policy_for_pods_on_other_nodes_adds_no_rules() {
        assert_eq!(
            compiled(
                &json!({"policyTypes": ["Ingress"], "podSelector": {"matchLabels": {"app": "client"}}, "ingress": [{}]}),
                5
            ),
            Table::default()
        );
    }

    #[test]
    fn an_ipv6_block_does_not_allow_all_peers() {
        let from = |peers: Value| compiled(&json!({"policyTypes": ["Ingress"], "ingress": [{"from": peers}]}), 0);
        assert_ne!(from(json!([{"ipBlock": {"cidr": "::/0"}}])), from(json!([])));
    }

    #[test]
    fn the_ipv6_table_has_only_ipv6_peers() {
        let pod = |addresses: &[&str]| -> PartialObject {
            serde_json::from_value(
                json!({"metadata": {"namespace": "a"}, "address": addresses[0], "addresses": addresses}),
            )
            .unwrap()
        };
        let key = |name: &str| ("a".to_owned(), name.to_owned());
        let peers = json!([{"podSelector": {}}, {"ipBlock": {"cidr": "0.0.0.0/0"}}, {"ipBlock": {"cidr": "fd09::/64", "except": ["fd09::/80"]}}]);
        let policy = json!({"spec": {"policyTypes": ["Ingress"], "ingress": [{"from": peers}]}});
        let (table, _) = table(&Cluster {
            policies: &[(key("p"), policy.into())].into(),
            namespaces: &BTreeMap::new(),
            pods: &[Arc::new(BTreeMap::from([
                (key("old"), pod(&["10.0.0.2"]).into()),
                (key("new"), pod(&["10.0.0.3", "fd00::3"]).into()),
            ]))],
            local: &[pod(&["fd00::1"])],
            dns: [10, 96, 0, 10].into(),
            node_sources: [Ipv6Addr::LOCALHOST; 2],
        });
        let script = table.changes(None);
        for part in [
            "{ fd00::1, fd00::3 }",
            "ip6 saddr fd09::/80 return",
            "to_pods { fd00::1 :",
        ] {
            assert!(script.contains(part) && !script.contains("0.0."), "{script}");
        }
    }
}
