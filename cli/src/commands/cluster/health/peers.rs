//! Checks that the agents' port can be reached from other nodes and from a master. A node stays ready without that,
//! because it opens its own connections to the masters.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use serde_json::Value;
use tokio::net::TcpStream;
use trierarch_api::conditions::HasConditions;
use trierarch_api::json::{at, items, str_field};
use trierarch_client::{Client, Request};

use super::checks::{Check, Outcome};
use crate::machine::STREAMING_PORT;

/// The number of nodes that are checked. In a larger cluster, these are the ones whose names follow this node's.
const PEERS_MAX: usize = 16;
/// This leaves time to resend a lost packet twice.
const TIMEOUT: Duration = Duration::from_millis(3500);

/// Returns a warning for each other node in the list whose agent's port does not respond.
pub(super) async fn unreachable(nodes: &Value, own_name: &str) -> Vec<Check> {
    let mut peers = addresses(nodes, own_name);
    peers.sort_by_key(|(name, _)| (*name < own_name, *name));
    peers.truncate(PEERS_MAX);
    let probe = async |(name, address): (&str, IpAddr)| {
        let problem =
            match tokio::time::timeout(TIMEOUT, TcpStream::connect(SocketAddr::new(address, STREAMING_PORT))).await {
                Ok(Ok(_connection)) => return None,
                // The machine has responded, so the network works.
                Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => return None,
                Ok(Err(error)) => error.to_string(),
                Err(_elapsed) => "timed out".to_owned(),
            };
        let warning = Outcome::Warning {
            problem: format!("{problem}, so this node may not reach that node's pods"),
            fix: format!(
                "if that node is running, check the network and the firewalls between the two nodes (TCP port {STREAMING_PORT})"
            ),
        };
        Some(warning.for_subject(format!("connection to node {name} at {address}")))
    };
    join_all(peers.into_iter().map(probe))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Returns a warning for each ready node whose agent the client's master cannot reach.
pub(super) async fn unreachable_from_master(client: &Client, nodes: &Value) -> Vec<Check> {
    let probe = async |name: &str| {
        let request = Request {
            timeout: Some(TIMEOUT),
            ..Request::get(format!("/api/v1/nodes/{name}/proxy/healthz"))
        };
        let problem = match client.raw(request).await {
            Ok(response) if !response.status.is_server_error() => return None,
            Ok(response) => format!("status {}", response.status),
            Err(error) => error.to_string(),
        };
        let warning = Outcome::Warning {
            problem: format!("{problem}, so logs, exec and metrics may fail for its pods"),
            fix: format!("allow traffic from the masters to the node's TCP port {STREAMING_PORT}"),
        };
        Some(warning.for_subject(format!("connection from a master to node {name}")))
    };
    let probes = join_all(ready_agents(nodes).take(PEERS_MAX).map(probe)).await;
    probes.into_iter().flatten().collect()
}

/// Returns the names of the ready nodes that run our agent. A simulated node has no port.
fn ready_agents(nodes: &Value) -> impl Iterator<Item = &str> {
    let is_ready = |node: &&Value| node.is_ready();
    items(nodes, "items")
        .filter(is_ready)
        .filter(|node| {
            let runtime = at(node, "/status/nodeInfo/containerRuntimeVersion");
            runtime.starts_with("trierarch://") && runtime != crate::cluster::simulated::node::RUNTIME
        })
        .map(|node| str_field(&node["metadata"], "name"))
}

fn addresses<'a>(nodes: &'a Value, own_name: &str) -> Vec<(&'a str, IpAddr)> {
    let peer = |node: &'a Value| {
        let internal = items(&node["status"], "addresses").find(|address| address["type"] == "InternalIP")?;
        let name = Some(str_field(&node["metadata"], "name")).filter(|name| *name != own_name)?;
        Some((name, str_field(internal, "address").parse().ok()?))
    };
    items(nodes, "items").filter_map(peer).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_peers_are_the_other_nodes_that_have_an_address() {
        let node = |name: &str, kind: &str| json!({"metadata": {"name": name}, "status": {"addresses": [{"type": kind, "address": "127.0.0.2"}]}});
        let nodes = json!({"items": [node("n1", "InternalIP"), node("n2", "InternalIP"), node("n3", "ExternalIP")]});
        assert_eq!(addresses(&nodes, "n1"), [("n2", IpAddr::from([127, 0, 0, 2]))]);
    }
}
