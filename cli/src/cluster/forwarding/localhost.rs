//! Forwards TCP ports on 127.0.0.1 to the nodes of a local cluster, for Ingresses, LoadBalancer Services and NodePorts.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;
use trierarch_api::address_range::{floating_addresses, is_ingress_service};
use trierarch_api::ingress;
use trierarch_api::json::{at, items};
use trierarch_api::node_ports::Port;
use trierarch_client::{Client, Reflector};
use trierarch_network::Family;

use crate::cluster::addresses::in_family;
use crate::cluster::topology::Topology;
use crate::rootless;

const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The number of attempts to listen after which a warning event is repeated, because events expire.
const ATTEMPTS_PER_EVENT: u64 = 900;
/// The timeout for connecting to a node, after which the next node is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// Where a port is forwarded to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    /// The nodes' addresses of a Service's family, or else of the cluster's primary family.
    Nodes(Option<Family>),
    Floating(IpAddr),
}

/// The task that listens on each port, by the port and its target.
type Listeners = BTreeMap<(u16, Target), AbortOnDropHandle<()>>;

/// A port of the cluster that is forwarded from localhost.
struct ExposedPort {
    port: u16,
    local_port: u16,
    targets: Arc<[IpAddr]>,
    /// A reference to the object that gets an event if the port is taken. It is set only in a rootless cluster, whose
    /// nodes cannot be reached in another way.
    owner: Option<Value>,
}

/// Returns the ports that a Service or an Ingress exposes, each with its target.
fn ports(object: &Value) -> Vec<(u16, Target)> {
    if ingress::is_ours(object) {
        return ingress::PORTS.map(|port| (port, Target::Nodes(None))).into();
    }
    let has_address = object["status"]["loadBalancer"]["ingress"][0].is_object() && !is_ingress_service(object);
    let nodes = Target::Nodes(Family::from_name(at(object, "/spec/ipFamilies/0")));
    let floating = floating_addresses(object)
        .first()
        .copied()
        .map_or(nodes, Target::Floating);
    let tcp = items(&object["spec"], "ports").filter(|port| port["protocol"] == "TCP");
    // A Service must not take the place of the host's SSH server or API port while those are closed.
    let own_port = |port: &Value| {
        port["port"]
            .as_u64()
            .filter(|_| has_address && !Port::read(port).is_reserved())
    };
    tcp.flat_map(|port| [(port["nodePort"].as_u64(), nodes), (own_port(port), floating)])
        .filter_map(|(number, address)| Some((number?.try_into().ok()?, address)))
        .collect()
}

/// Listens on each port for as long as a Service or an Ingress exposes it.
pub async fn forward_ports(topology: Topology) {
    let (path, mut listeners) = (topology.kubeconfig(), Listeners::new());
    loop {
        let (client, file_changed) = super::admin_client::connect(&path, "trierarch-supervisor").await;
        tokio::select! {
            () = update_listeners(&topology, client, &mut listeners) => {}
            () = file_changed => {}
        }
    }
}

/// Opens and closes listeners whenever a Service or an Ingress changes. It never returns.
async fn update_listeners(topology: &Topology, client: Client, listeners: &mut Listeners) {
    let reflectors = ["/api/v1/services", "/apis/networking.k8s.io/v1/ingresses"]
        .map(|path| Reflector::<Value>::start(client.clone(), path));
    let [mut services, mut ingresses] = reflectors.each_ref().map(Reflector::changes);
    let primary = topology.settings().primary_family();
    for reflector in &reflectors {
        reflector.ready().await;
    }
    loop {
        let mut wanted: Vec<_> = reflectors
            .each_ref()
            .map(Reflector::objects)
            .iter()
            .flat_map(|all| all.values())
            .flat_map(|object| {
                let created = at(object, "/metadata/creationTimestamp");
                ports(object).into_iter().map(move |(port, target)| {
                    (
                        port,
                        matches!(target, Target::Floating(_)).then(|| created.to_owned()),
                        target,
                    )
                })
            })
            .collect();
        // The nodes' own port comes first, and then the oldest Service with a floating address.
        wanted.sort();
        wanted.dedup_by_key(|(port, ..)| *port);
        let wanted = Vec::from_iter(wanted.into_iter().map(|(port, _, target)| (port, target)));
        listeners.retain(|key, _| wanted.binary_search(key).is_ok());
        for (port, target) in wanted {
            let targets = match target {
                Target::Nodes(family) => topology
                    .nodes
                    .iter()
                    .map(|node| in_family(node.address, family.unwrap_or(primary)))
                    .collect(),
                Target::Floating(address) => [address].into(),
            };
            listeners.entry((port, target)).or_insert_with(|| {
                let exposed = ExposedPort {
                    port,
                    local_port: rootless::ports::local_port(topology, port),
                    targets,
                    owner: topology.local_ports.and_then(|_| owner(&reflectors, (port, target))),
                };
                AbortOnDropHandle::new(tokio::spawn(listen(exposed, client.clone())))
            });
        }
        tokio::select! {
            _ = services.changed() => {}
            _ = ingresses.changed() => {}
        }
    }
}

/// Returns a reference to a Service or an Ingress that exposes the port.
fn owner(reflectors: &[Reflector<Value>; 2], port: (u16, Target)) -> Option<Value> {
    let kinds = [("v1", "Service"), ("networking.k8s.io/v1", "Ingress")];
    reflectors.iter().zip(kinds).find_map(|(reflector, (version, kind))| {
        let objects = reflector.objects();
        let object = objects.values().find(|object| ports(object).contains(&port))?;
        Some(json!({
            "apiVersion": version,
            "kind": kind,
            "namespace": at(object, "/metadata/namespace"),
            "name": at(object, "/metadata/name"),
            "uid": at(object, "/metadata/uid"),
        }))
    })
}

async fn listen(exposed: ExposedPort, client: Client) {
    let port = exposed.local_port;
    for attempt in 0_u64.. {
        let listener = rootless::ports::listen((Ipv4Addr::LOCALHOST, port).into()).and_then(TcpListener::from_std);
        match (listener, &exposed.owner) {
            (Ok(listener), _) => return forward_connections(listener, exposed.port, exposed.targets).await,
            (Err(error), None) if attempt == 0 => {
                tracing::warn!(port, %error, "Could not listen on 127.0.0.1; the port is still reachable at the nodes' addresses")
            }
            // At the first attempt, the previous listener of the port may still be open.
            (Err(error), Some(owner)) if attempt % ATTEMPTS_PER_EVENT == 1 => {
                report_taken_port(&client, owner, port, &error).await;
            }
            (Err(_), _) => {}
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn report_taken_port(client: &Client, owner: &Value, port: u16, error: &std::io::Error) {
    tracing::warn!(port, %error, "Could not listen on 127.0.0.1");
    let (namespace, now) = (at(owner, "/namespace"), jiff::Timestamp::now());
    let time = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let event = json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": format!("localhost-{port}.{}", now.as_millisecond()), "namespace": namespace},
        "involvedObject": owner,
        "type": "Warning",
        "reason": "LocalPortUnavailable",
        "message": format!(
            "Cannot listen on localhost:{port}: {error}. Stop the program that uses the port, or choose another port."
        ),
        "source": {"component": "trierarch-supervisor"},
        "firstTimestamp": time,
        "lastTimestamp": time,
        "count": 1,
    });
    let path = format!("/api/v1/namespaces/{namespace}/events");
    if let Err(error) = client.create::<Value>(&path, &event).await {
        tracing::warn!(port, %error, "Could not record an event");
    }
}

/// Forwards each connection to `port` of the first of the `targets` that accepts it. It never returns.
pub async fn forward_connections(listener: TcpListener, port: u16, targets: Arc<[IpAddr]>) {
    loop {
        match listener.accept().await {
            Ok((client, _)) => drop(tokio::spawn(forward_to_node(client, port, Arc::clone(&targets)))),
            // typically out of file descriptors: wait for other connections to close
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

async fn forward_to_node(mut client: TcpStream, port: u16, nodes: Arc<[IpAddr]>) -> std::io::Result<()> {
    for node in nodes.iter() {
        if let Ok(Ok(mut server)) = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect((*node, port))).await {
            client.set_nodelay(true).and(server.set_nodelay(true))?;
            return tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_port_is_reached_in_the_family_of_its_service() {
        let service =
            json!({"spec": {"ipFamilies": ["IPv6"], "ports": [{"protocol": "TCP", "port": 80, "nodePort": 30080}]}});
        assert_eq!(ports(&service), [(30080, Target::Nodes(Some(Family::V6)))]);
    }
}
