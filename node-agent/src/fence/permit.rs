//! Keeps the node's [`Permit`] valid: normally through Lease renewals, and by querying peers during an outage of the
//! masters.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;
use trierarch_api::failover::{PEERS_MAX, Peer, Permit};
use trierarch_client::{Client, Config};

use super::directory::{Fence, uptime};
use crate::config::AgentConfig;

/// The path on the streaming port at which an agent reports whether it has lost the masters.
pub(crate) const PATH: &str = "/outage";
/// A query string that tells the peer that the requesting node has lost the masters. The peer then checks its own
/// connection immediately.
pub(crate) const SUSPECTED: &str = "suspected=true";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Extends the permit. Shared by the Lease thread and the component that queries peers.
#[derive(Debug, Default)]
pub(crate) struct PermitRenewer {
    /// The peers that responded to the last probe. The lock is also held for every change of the permit's file.
    pub(super) reachable: Mutex<Vec<Peer>>,
    /// Signals that a pod has opted in.
    pub(super) needed: Notify,
}

impl PermitRenewer {
    pub(super) fn update<T>(&self, fence: &Fence, change: impl FnOnce(&mut Permit, &[Peer]) -> T) -> io::Result<T> {
        let reachable = self.reachable.lock();
        let mut permit = fence.permit()?;
        let result = change(&mut permit, &reachable);
        fence.store_permit(&permit).map(|()| result)
    }

    /// Returns the value of the Lease's annotation for the next renewal, or `None` if no pod is guarded.
    ///
    /// # Errors
    /// Returns an error if the permit cannot be stored. The Lease must then keep its current annotation.
    pub(crate) fn begin_renewal(&self, fence: &Fence) -> io::Result<Option<String>> {
        if !fence.has_pods() {
            let _guard = self.reachable.lock();
            return match std::fs::remove_file(fence.0.join("permit")) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(None),
            };
        }
        fence.ensure_watchdog()?;
        let peers = self.update(fence, |permit, reachable| permit.begin_renewal(reachable, uptime()))?;
        Ok(Some(
            peers
                .iter()
                .map(|peer| peer.name.as_str())
                .collect::<Vec<_>>()
                .join(","),
        ))
    }

    /// Records that a renewal with the annotation, which began at this [`uptime`], has succeeded.
    pub(crate) fn renewed(&self, fence: &Fence, began: Duration) -> io::Result<()> {
        self.update(fence, |permit, _| permit.renewed(began))
    }
}

/// Returns whether one of a sample of the other nodes reports that it still reaches the masters.
pub(crate) async fn has_peer_with_masters(config: &AgentConfig, nodes: &[Arc<Node>]) -> bool {
    let responses = query_field(config, candidates(nodes, &config.node_name), SUSPECTED, "hasLeader").await;
    responses.iter().any(|(_, has_leader)| *has_leader)
}

/// Returns the nodes to probe. The order is stable, differs from node to node, and does not follow the names, which
/// often follow the racks.
pub(super) fn candidates(nodes: &[Arc<Node>], own_name: &str) -> Vec<Peer> {
    let peer = |node: &Arc<Node>| {
        Some(Peer {
            name: node.metadata.name.clone().filter(|name| name != own_name)?,
            address: crate::node::addresses::internal_ips(node).next()?,
        })
    };
    let mut peers: Vec<Peer> = nodes.iter().filter_map(peer).collect();
    peers.sort_by_cached_key(|peer| Sha256::digest(format!("{own_name}/{}", peer.name)));
    peers.truncate(2 * PEERS_MAX);
    peers
}

/// Returns the peers that responded, each with whether it has lost the masters.
pub(super) async fn query_peers(config: &AgentConfig, peers: Vec<Peer>, query: &str) -> Vec<(Peer, bool)> {
    query_field(config, peers, query, "mastersLost").await
}

/// Returns the peers whose response has `field`, each with its value.
async fn query_field(config: &AgentConfig, peers: Vec<Peer>, query: &str, field: &str) -> Vec<(Peer, bool)> {
    let query_peer = |peer: Peer| async move {
        let servers = vec![format!(
            "https://{}",
            SocketAddr::new(peer.address, config.streaming_address.port())
        )];
        let own_config = config.client.config();
        let tls = Arc::new(super::peer_tls::client_config(
            &own_config.tls,
            config.trust().ok()?.pem().as_bytes(),
            &peer.name,
        ));
        let client = Client::new(Config {
            servers,
            tls,
            token: None,
            user_agent: own_config.user_agent.clone(),
            timeout: REQUEST_TIMEOUT,
        })
        .ok()?;
        let response = client.get::<Value>(&format!("{PATH}?{query}")).await;
        let response = response
            .inspect_err(|error| tracing::debug!(node = peer.name, %error, "Could not query a peer"))
            .ok()?;
        Some((peer, response[field].as_bool()?))
    };
    futures::future::join_all(peers.into_iter().map(query_peer))
        .await
        .into_iter()
        .flatten()
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_of_a_large_cluster_probes_a_few_others() {
        let node = |number: u8| {
            let status = json!({"addresses": [{"type": "InternalIP", "address": format!("127.0.0.{number}")}]});
            Arc::new(
                serde_json::from_value(json!({"metadata": {"name": format!("n{number}")}, "status": status})).unwrap(),
            )
        };
        let nodes: Vec<Arc<Node>> = (1..=100).map(node).collect();
        assert_eq!(
            candidates(&nodes[..2], "n1"),
            [Peer {
                name: "n2".to_owned(),
                address: [127, 0, 0, 2].into()
            }]
        );
        assert_eq!(candidates(&nodes, "n1").len(), 2 * PEERS_MAX);
        assert_ne!(candidates(&nodes, "n1"), candidates(&nodes, "n2"));
    }
}
