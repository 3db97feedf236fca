//! Sets up the pod network for the node's pod CIDRs, follows a change of them, and maintains the routes to the
//! other nodes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use tokio::sync::watch;
use trierarch_client::reflector::Reflected;
use trierarch_network::apply::{PeerNode, PodNetworkOptions};
use trierarch_network::{Block, Family, PodNetwork, PodNetworkError, pod_routes};

use super::settings::{Follower, STATE_DIR, SettingsError};
use crate::context::NodeContext;
use crate::node::addresses;
use crate::node::problems::Problem;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const ROUTE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum SetUpError {
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    Network(#[from] PodNetworkError),
}

/// Restores the routes to the running pods, which end with the node's former address. This needs no master.
pub(crate) async fn restore_routes(data_dir: &Path, node_ips: &[IpAddr]) {
    let (state_dir, node_ips) = (data_dir.join(STATE_DIR), node_ips.to_vec());
    let restore = move || {
        node_ips
            .into_iter()
            .try_for_each(|ip| pod_routes::restore_family(&state_dir, ip))
    };
    if let Ok(Err(error)) = crate::task::spawn_blocking(restore).await {
        tracing::warn!(
            error = &error as &dyn std::error::Error,
            "Could not restore the routes to the node's pods"
        );
    }
}

/// Publishes the pod network to `published` once it is up, and again whenever it has got other options.
pub(crate) async fn maintain(context: &NodeContext, published: watch::Sender<Option<Arc<PodNetwork>>>) {
    let (nodes, mut changes) = (&context.nodes, context.nodes.changes());
    let mut applied_peers = None;
    let mut settings = Follower::new(&context.config.data_dir);
    let has_ipv6 = context.addressing.pod_cidrs.get(Family::V6).is_some();
    let [mut retry, mut route_check] = [RETRY_INTERVAL, ROUTE_CHECK_INTERVAL].map(|period| {
        let mut interval = tokio::time::interval(period);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        interval
    });
    loop {
        context.pings.set_cluster_size(nodes.objects().len());
        let outcome = set_up(context, &mut settings).await.map(|changed| {
            if changed.is_some() {
                published.send_replace(changed);
                applied_peers = None;
            }
        });
        let is_restarting = matches!(outcome, Err(SetUpError::Settings(SettingsError::RestartNeeded)))
            && context.extras.on_restart_needed.is_some();
        if is_restarting {
            // Returning would end the Lease's renewal before the agent stops.
            return std::future::pending().await;
        }
        context.problems.record_pod_network(&outcome);
        let (network, mut has_failed) = (published.borrow().clone(), outcome.is_err());
        let peers = Some(peers(&nodes.objects(), &context.config.node_name));
        if let Some((network, wanted)) = network.as_ref().zip(peers.as_ref())
            && peers != applied_peers
        {
            let outcome = network.set_peer_nodes(wanted.clone()).await;
            context.problems.record(Problem::RoutesFailed, &outcome);
            has_failed |= outcome.is_err();
            applied_peers = peers.filter(|_| outcome.is_ok());
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            _ = retry.tick(), if has_failed => {}
            // A link loses its routes when it goes down, for example while the host is suspended.
            _ = route_check.tick() => if let Some(network) = &network {
                applied_peers.take_if(|peers| (has_ipv6 || !peers.is_empty()) && network.may_have_lost_routes());
                match network.restore_forwarding() {
                    Ok(false) => {}
                    Ok(true) => tracing::warn!("Turned IP forwarding on again after another program had turned it off"),
                    Err(error) => tracing::error!(%error, "Could not turn IP forwarding on, so pods are unreachable"),
                }
            },
        }
    }
}

/// Returns whether the pod network is up, with the range that the other nodes route to this node.
pub(crate) fn is_current(context: &NodeContext) -> bool {
    let applied = context.network.borrow().as_ref().map(|network| network.options());
    let node = context.nodes.get("", &context.config.node_name);
    let wanted = node.and_then(|node| options(context, &node));
    applied
        .zip(wanted)
        .is_some_and(|(applied, wanted)| applied.pod_cidrs().eq(wanted.pod_cidrs()))
}

/// Returns the other nodes.
fn peers(nodes: &Reflected<Node>, own_name: &str) -> Vec<PeerNode> {
    let others = nodes
        .values()
        .filter(|node| node.metadata.name.as_deref() != Some(own_name));
    others
        .map(|node| {
            PeerNode::new(
                addresses::internal_ips(node).collect(),
                addresses::pod_cidrs(node).collect(),
            )
        })
        .collect()
}

/// Returns the options of the pod network, once the node has a pod CIDR of the primary family.
fn options(context: &NodeContext, node: &Node) -> Option<PodNetworkOptions> {
    let ranges = context.addressing.pod_cidrs;
    let mut assigned = ranges
        .families()
        .map(|family| addresses::pod_cidrs(node).find(|one| one.family() == family));
    let mut options = PodNetworkOptions::new(
        context.addressing.node_ips.clone(),
        assigned.next()??,
        ranges.iter().filter_map(Block::from_net).collect(),
        context.config.data_dir.join(STATE_DIR),
    );
    options.secondary_pod_cidr = assigned.next().flatten();
    options.service_cidrs = context
        .addressing
        .service_cidrs
        .iter()
        .filter_map(Block::from_net)
        .collect();
    options.ipv6_routed = context.network_settings.borrow().ipv6_routed;
    Some(options)
}

/// Starts or changes the pod network, and returns it if it did. The settings and the pod CIDRs come from one version of
/// the Node, so no pod gets an address under outdated settings.
async fn set_up(context: &NodeContext, settings: &mut Follower) -> Result<Option<Arc<PodNetwork>>, SetUpError> {
    let Some(node) = context.nodes.get("", &context.config.node_name) else {
        return Ok(None);
    };
    settings.receive(context, &node).await?;
    let Some(wanted) = options(context, &node) else {
        return Ok(None);
    };
    let Some(network) = context.network.borrow().clone() else {
        super::encryption::until_safe(context).await;
        return Ok(Some(open(context, wanted).await?));
    };
    let applied = network.options();
    if applied == wanted {
        return Ok(None);
    }
    network.reconfigure(wanted.clone()).await?;
    for (previous, current) in applied
        .pod_cidrs()
        .zip(wanted.pod_cidrs())
        .filter(|(old, new)| old != new)
    {
        tracing::info!(%previous, %current, "Adopted another pod CIDR");
        let message =
            format!("The pod CIDR changed from {previous} to {current}, so the node's pods get new addresses.");
        context
            .events
            .node(&context.config.node_name, true, "PodCIDRChanged", message);
    }
    Ok(Some(network))
}

async fn open(context: &NodeContext, options: PodNetworkOptions) -> Result<Arc<PodNetwork>, PodNetworkError> {
    let network = PodNetwork::open_with(options).await?;
    let sandboxes = context.runtime.list_sandboxes().into_iter();
    let wanted = BTreeSet::from_iter(sandboxes.filter(|one| one.netns_path.is_some()).map(|one| one.id));
    network.reconcile(&wanted).await?;
    Ok(Arc::new(network))
}
