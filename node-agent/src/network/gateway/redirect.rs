//! Makes the node's own proxy the only endpoint of each Gateway's Service, and lists the destinations by which the proxy
//! tells the Gateways apart.

use std::collections::{BTreeMap, HashMap};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use serde_json::{Value, json};
use trierarch_client::reflector::Reflected;
use trierarch_network::ingress_peer::GATEWAY_PORT;
use trierarch_network::{Endpoint, Protocol, ServiceKey, ServiceSnapshot, TrafficPolicy};

/// The Services that claim to belong to a Gateway.
pub(crate) type Frontends = BTreeMap<ServiceKey, Frontend>;

pub(crate) struct Frontend {
    /// The Service, with only its metadata.
    pub(super) object: Value,
    /// The original destinations of the connections to each port.
    pub(super) destinations: BTreeMap<u16, Vec<SocketAddr>>,
}

/// Changes the Gateways' Services in the input of the Service rules, and returns them.
///
/// A forged Service is redirected too, but the proxy closes its connections, because no Gateway has its destinations.
pub(crate) fn redirect_to_proxy(
    snapshot: &mut Arc<ServiceSnapshot>,
    services: &Reflected<Service>,
    node_ip: Ipv4Addr,
) -> Frontends {
    let mut frontends = Frontends::new();
    for ((namespace, name), service) in services {
        let Some(object) = metadata_if_of_gateway(service) else {
            continue;
        };
        let key = ServiceKey::new(namespace, name);
        let Some(service) = Arc::make_mut(snapshot).services.get_mut(&key).map(Arc::make_mut) else {
            continue;
        };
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

fn metadata_if_of_gateway(service: &Service) -> Option<Value> {
    let owners = service.metadata.owner_references.as_ref()?;
    owners.iter().find(|owner| owner.kind == "Gateway")?;
    Some(json!({"metadata": service.metadata})).filter(|object| trierarch_gateway::gateway_of_service(object).is_some())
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
