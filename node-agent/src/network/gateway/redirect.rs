//! Makes the node's own proxy the only endpoint of each Gateway's Service, and lists the destinations by which the proxy
//! tells the Gateways apart.

use std::collections::{BTreeMap, HashMap};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service};
use serde_json::{Value, json};
use trierarch_api::address_range::EXCLUDED_LABEL;
use trierarch_api::json::items;
use trierarch_api::node_ports::{ASSIGNED_CONDITION, PortRequest};
use trierarch_client::reflector::Reflected;
use trierarch_network::ingress_peer::GATEWAY_PORT;
use trierarch_network::{Endpoint, Protocol, ServiceKey, ServiceSnapshot, TrafficPolicy};

/// The number of nodes that the status of a Service can list.
const LISTED_NODES_MAX: usize = 16;

/// The Services that claim to belong to a Gateway.
pub(crate) type Frontends = BTreeMap<ServiceKey, Frontend>;

pub(crate) struct Frontend {
    pub(super) object: Value,
    /// The original destinations of the connections to each port.
    pub(super) destinations: BTreeMap<u16, Vec<SocketAddr>>,
}

/// Returns the node addresses at which this node serves a Gateway without a floating address. The Service's status omits
/// a node while its agent restarts, which must not affect the clients that still use its address.
pub(crate) fn shared_addresses(nodes: &Reflected<Node>, own_name: &str) -> Vec<Ipv4Addr> {
    let is_excluded = |node: &Node| node.metadata.labels.iter().any(|all| all.contains_key(EXCLUDED_LABEL));
    (nodes.iter().filter(|(_, node)| !is_excluded(node)).enumerate())
        .filter(|(index, ((_, name), _))| *index < LISTED_NODES_MAX || name == own_name)
        .filter_map(|(_, (_, node))| node.status.as_ref()?.addresses.as_ref())
        .filter_map(|all| all.iter().find(|one| one.type_ == "InternalIP")?.address.parse().ok())
        .collect()
}

/// Changes the Gateways' Services in the input of the Service rules, and returns them.
///
/// A forged Service is redirected too, but the proxy closes its connections, because no Gateway has its destinations.
pub(crate) fn redirect_to_proxy(
    snapshot: &mut Arc<ServiceSnapshot>,
    services: &Reflected<Service>,
    node_ip: Ipv4Addr,
    shared_addresses: &[Ipv4Addr],
) -> Frontends {
    let mut frontends = Frontends::new();
    for ((namespace, name), service) in services {
        let Some(object) = json_if_of_gateway(service) else {
            continue;
        };
        let is_on_nodes = holds_node_ports(&object);
        let key = ServiceKey::new(namespace, name);
        let Some(service) = Arc::make_mut(snapshot).services.get_mut(&key).map(Arc::make_mut) else {
            continue;
        };
        if is_on_nodes {
            service.load_balancer_ips.extend(shared_addresses);
        }
        // External IPs have no owner, so any tenant could take them over.
        service.external_ips.clear();
        service.affinity_seconds = None;
        service.external_policy = TrafficPolicy::Cluster;
        service.ports.retain(|port| port.protocol == Protocol::Tcp);
        for port in &mut service.ports {
            port.endpoints = vec![Endpoint::ready(node_ip, GATEWAY_PORT).here()];
        }
        let destinations = BTreeMap::new();
        frontends.insert(key, Frontend { object, destinations });
    }
    if frontends.is_empty() {
        return frontends;
    }
    let mut owned = Vec::from_iter(owners(snapshot, node_ip));
    owned.retain(|(_, (key, _))| frontends.contains_key(key));
    owned.sort_unstable();
    for (destination, (key, port)) in owned {
        if let Some(frontend) = frontends.get_mut(key) {
            frontend.destinations.entry(port).or_default().push(destination);
        }
    }
    frontends
}

fn json_if_of_gateway(service: &Service) -> Option<Value> {
    let owners = service.metadata.owner_references.as_ref()?;
    owners.iter().find(|owner| owner.kind == "Gateway")?;
    Some(json!(service)).filter(|object| trierarch_gateway::gateway_of_service(object).is_some())
}

/// Returns whether the leader has granted a Service its ports on the nodes' addresses, even if no node is ready.
fn holds_node_ports(service: &Value) -> bool {
    let request = PortRequest::read(service, false);
    let mut conditions = items(&service["status"], "conditions").filter(|one| one["type"] == ASSIGNED_CONDITION);
    request.is_active
        && !request.ports.keys().any(|port| port.is_reserved())
        && conditions.any(|one| one["status"] == "True" || one["reason"] == "NoReadyNodes")
}

/// Returns the Service and port whose rules handle each destination. Two Services can list the same address while it
/// moves. The proxy must then choose as the rules do, or one Service's source ranges would admit clients to the other.
fn owners(snapshot: &ServiceSnapshot, node_ip: Ipv4Addr) -> HashMap<SocketAddr, (&ServiceKey, u16)> {
    let mut owners = HashMap::new();
    for (key, service) in &snapshot.services {
        for port in service.ports.iter().filter(|port| port.protocol == Protocol::Tcp) {
            for ip in service.cluster_ips.iter().chain(&service.load_balancer_ips) {
                owners.insert((*ip, port.port).into(), (key, port.port));
            }
            if let Some(node_port) = port.node_port {
                owners.entry((node_ip, node_port).into()).or_insert((key, port.port));
            }
        }
    }
    owners
}
