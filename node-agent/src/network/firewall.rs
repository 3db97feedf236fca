//! Tells the host's firewall which machines belong to the cluster.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use tokio::sync::watch;
use trierarch_network::node_firewall::{self, Cluster};

use crate::config::HostFirewall;
use crate::context::NodeContext;
use crate::node::masters;

/// The shortest time between two passes over all nodes.
const PAUSE: Duration = Duration::from_secs(1);

/// Maintains the node's rules in the host's firewall. They stay when the agent exits, as its pods do.
pub(crate) async fn follow(context: Arc<NodeContext>) {
    match context.config.host_firewall {
        HostFirewall::Ignore => {}
        HostFirewall::Open => keep_open(&context).await,
        HostFirewall::Close => {
            let pods = context.config.cluster_cidr;
            if let Ok(Err(error)) = crate::task::spawn_blocking(move || node_firewall::close(pods)).await {
                tracing::warn!(%error, "Could not remove the node's rules from the host's firewall");
            }
        }
    }
}

async fn keep_open(context: &NodeContext) {
    // Until then, the previous agent's list of machines is better than an empty one.
    context.nodes.ready().await;
    let (mut nodes, mut slices) = (context.nodes.changes(), context.slices.changes());
    let (sender, receiver) = watch::channel(cluster(context));
    let update = async move {
        while tokio::select! { changed = nodes.changed() => changed, changed = slices.changed() => changed }.is_ok() {
            let wanted = cluster(context);
            if *sender.borrow() != wanted {
                sender.send_replace(wanted);
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::select! {
        () = update => {}
        Err(error) = node_firewall::maintain(receiver) => tracing::error!(%error, "Could not watch the host's firewall"),
    }
}

fn cluster(context: &NodeContext) -> Cluster {
    let config = &context.config;
    // The client also remembers the masters that are restarting.
    let mut masters = config.client.servers();
    masters.extend(
        context
            .slices
            .get("default", "kubernetes")
            .iter()
            .flat_map(|slice| masters::addresses(slice)),
    );
    let address = |node: &Node| {
        let mut addresses = node.status.as_ref()?.addresses.iter().flatten();
        addresses
            .find(|one| one.type_ == "InternalIP")?
            .address
            .parse::<std::net::Ipv4Addr>()
            .ok()
    };
    Cluster {
        pods: config.cluster_cidr,
        services: config.service_cidr,
        dns: config.cluster_dns,
        agent_port: config.streaming_address.port(),
        nodes: context
            .nodes
            .objects()
            .values()
            .filter_map(|node| address(node))
            .collect(),
        masters: masters
            .iter()
            .filter_map(|url| url.strip_prefix("https://")?.parse().ok())
            .collect(),
    }
}
