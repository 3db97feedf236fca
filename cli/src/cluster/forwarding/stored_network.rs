//! Follows the stored network settings of a local cluster. While the pods' IPv6 range is declared as routed, the host
//! is the router in front of the nodes, so it gets a route to each node's part.

use std::net::Ipv6Addr;

use serde_json::Value;
use tokio::sync::watch;
use trierarch_api::cluster_network::{CONFIG_MAP, ClusterNetwork, NAMESPACE};
use trierarch_api::json::texts;
use trierarch_client::{Client, Reflector};
use trierarch_network::{Block, Bridge, Family};

use super::admin_client;
use crate::cluster::addresses;
use crate::cluster::topology::Topology;

/// Sends each version of the settings to `settings`, and maintains the host's routes. It never returns.
pub async fn follow(topology: Topology, bridge: Bridge, settings: watch::Sender<ClusterNetwork>) {
    let kubeconfig = topology.kubeconfig();
    loop {
        let (client, file_changed) = admin_client::connect(&kubeconfig, "trierarch-supervisor").await;
        tokio::select! {
            () = read_settings(&client, &settings) => {}
            () = route_pods(&topology, &bridge, &client, settings.subscribe()) => {}
            () = file_changed => {}
        }
    }
}

async fn read_settings(client: &Client, settings: &watch::Sender<ClusterNetwork>) {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps?fieldSelector=metadata.name%3D{CONFIG_MAP}");
    let config_maps = Reflector::<Value>::start(client.clone(), path);
    let mut changes = config_maps.changes();
    loop {
        if let Some(Ok(network)) = config_maps
            .get(NAMESPACE, CONFIG_MAP)
            .as_deref()
            .map(ClusterNetwork::from_config_map)
        {
            settings.send_if_modified(|known| std::mem::replace(known, network) != network);
        }
        let _the_reflector_is_alive = changes.changed().await;
    }
}

async fn route_pods(
    topology: &Topology,
    bridge: &Bridge,
    client: &Client,
    mut settings: watch::Receiver<ClusterNetwork>,
) {
    let set_routes = |routes: &[_]| {
        if let Err(error) = bridge.set_ipv6_routes(routes) {
            tracing::warn!(
                error = format!("{:#}", anyhow::Error::from(error)),
                "Could not update the host's routes to pods"
            );
        }
    };
    loop {
        let network = *settings.borrow_and_update();
        let follow_nodes = async {
            let nodes = Reflector::<Value>::start(client.clone(), "/api/v1/nodes");
            let mut changes = nodes.changes();
            nodes.ready().await;
            loop {
                set_routes(&Vec::from_iter(topology.nodes.iter().filter_map(|host| {
                    Some((
                        pod_range(&*nodes.get("", &host.name)?, &network)?,
                        addresses::ipv6(host.address).address(),
                    ))
                })));
                let _the_reflector_is_alive = changes.changed().await;
            }
        };
        if network.has(Family::V6) && !network.ipv6_routed {
            set_routes(&[]);
        }
        tokio::select! {
            () = follow_nodes, if network.ipv6_routed => {}
            _ = settings.changed() => {}
        }
    }
}

/// Returns a Node's part of the cluster's IPv6 range.
fn pod_range(node: &Value, network: &ClusterNetwork) -> Option<Block<Ipv6Addr>> {
    let range: Block<Ipv6Addr> = texts(&node["spec"], "podCIDRs").find_map(|text| text.parse().ok())?;
    network
        .pod_cidrs
        .get(Family::V6)?
        .contains(&range.net())
        .then_some(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_attracts_no_traffic_from_outside_the_pod_range() {
        let network = crate::machine::networks::defaults(Family::V6);
        let range = |text| {
            pod_range(
                &serde_json::json!({"spec": {"podCIDRs": ["10.244.1.0/24", text]}}),
                &network,
            )
        };
        assert_eq!(range("fd00:10:244:1::/64"), "fd00:10:244:1::/64".parse().ok());
        assert_eq!([range("2001:db8::/64"), range("fd00:10:244::/48")], [None, None]);
    }
}
