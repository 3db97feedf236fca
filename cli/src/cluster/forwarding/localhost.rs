//! Forwards TCP ports on 127.0.0.1 to the nodes of a local cluster, for Ingresses, LoadBalancer Services and NodePorts.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;
use trierarch_api::address_range::{floating_address, is_ingress_service};
use trierarch_api::ingress;
use trierarch_api::json::{at, items};
use trierarch_api::node_ports::Port;
use trierarch_client::{Client, Reflector};

use crate::cluster::topology::Topology;

const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The timeout for connecting to a node, after which the next node is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const KUBECONFIG_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The task that listens on each port, by the port and the floating address that it forwards to, if any.
type Listeners = BTreeMap<(u16, Option<Ipv4Addr>), AbortOnDropHandle<()>>;

/// Returns the ports that a Service or an Ingress exposes, each with its floating address unless it is on the nodes.
fn ports(object: &Value) -> Vec<(u16, Option<Ipv4Addr>)> {
    if ingress::is_ours(object) {
        return ingress::PORTS.map(|port| (port, None)).into();
    }
    let has_address = object["status"]["loadBalancer"]["ingress"][0].is_object() && !is_ingress_service(object);
    let floating = floating_address(object);
    let tcp = items(&object["spec"], "ports").filter(|port| port["protocol"] == "TCP");
    // A Service must not take the place of the host's SSH server or API port while those are closed.
    let own_port = |port: &Value| {
        port["port"]
            .as_u64()
            .filter(|_| has_address && !Port::read(port).is_reserved())
    };
    tcp.flat_map(|port| [(port["nodePort"].as_u64(), None), (own_port(port), floating)])
        .filter_map(|(number, address)| Some((number?.try_into().ok()?, address)))
        .collect()
}

/// Listens on each port for as long as a Service or an Ingress exposes it.
pub async fn forward_ports(topology: Topology) {
    let (path, mut listeners) = (topology.kubeconfig(), Listeners::new());
    loop {
        // The kubeconfig gets new credentials when the old ones are revoked.
        let content = std::fs::read(&path).ok();
        let file_changed = async {
            while std::fs::read(&path).ok() == content {
                tokio::time::sleep(KUBECONFIG_CHECK_INTERVAL).await;
            }
        };
        match trierarch_client::kubeconfig::client(std::slice::from_ref(&path), None, "trierarch-supervisor") {
            Ok((client, _)) => tokio::select! {
                () = update_listeners(&topology, client, &mut listeners) => {}
                () = file_changed => {}
            },
            Err(_not_written_yet) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

/// Opens and closes listeners whenever a Service or an Ingress changes. It never returns.
async fn update_listeners(topology: &Topology, client: Client, listeners: &mut Listeners) {
    let reflectors = ["/api/v1/services", "/apis/networking.k8s.io/v1/ingresses"]
        .map(|path| Reflector::<Value>::start(client.clone(), path));
    let [mut services, mut ingresses] = reflectors.each_ref().map(Reflector::changes);
    let nodes = Arc::<[Ipv4Addr]>::from_iter(topology.nodes.iter().map(|node| node.address));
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
                ports(object)
                    .into_iter()
                    .map(move |(port, floating)| (port, floating.map(|address| (created.to_owned(), address))))
            })
            .collect();
        // The nodes' own port comes first, and then the oldest Service with a floating address.
        wanted.sort();
        wanted.dedup_by_key(|(port, _)| *port);
        let wanted = Vec::from_iter(
            wanted
                .into_iter()
                .map(|(port, floating)| (port, floating.map(|(_, address)| address))),
        );
        listeners.retain(|key, _| wanted.binary_search(key).is_ok());
        for (port, floating) in wanted {
            let targets = floating.map_or_else(|| Arc::clone(&nodes), |address| [address].into());
            listeners
                .entry((port, floating))
                .or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(listen(port, targets))));
        }
        tokio::select! {
            _ = services.changed() => {}
            _ = ingresses.changed() => {}
        }
    }
}

async fn listen(port: u16, nodes: Arc<[Ipv4Addr]>) {
    for attempt in 0_u64.. {
        match TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
            Ok(listener) => {
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(forward_to_node(client, port, Arc::clone(&nodes)));
                }
            }
            Err(error) if attempt == 0 => {
                tracing::warn!(port, %error, "Could not listen on 127.0.0.1; the port is still reachable at the nodes' addresses")
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn forward_to_node(mut client: TcpStream, port: u16, nodes: Arc<[Ipv4Addr]>) -> std::io::Result<()> {
    for node in nodes.iter() {
        if let Ok(Ok(mut server)) = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect((*node, port))).await {
            client.set_nodelay(true).and(server.set_nodelay(true))?;
            return tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop);
        }
    }
    Ok(())
}
