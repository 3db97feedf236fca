//! Sets up the pod network for the node's pod CIDR, follows a change of that range, and maintains the routes to the
//! other nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use trierarch_network::{Cidr, PodNetwork, PodNetworkConfig, PodNetworkError, pod_routes};

use super::services;
use crate::context::NodeContext;
use crate::node::problems::Problem;

const STATE_DIR: &str = "network";
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const ROUTE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Restores the routes to the running pods, which end with the node's former address. This needs no master.
pub(crate) async fn restore_routes(context: &NodeContext) {
    let (state_dir, node_ip) = (context.config.data_dir.join(STATE_DIR), context.config.node_ip);
    if let Ok(Err(error)) = crate::task::spawn_blocking(move || pod_routes::restore(&state_dir, node_ip)).await {
        tracing::warn!(
            error = &error as &dyn std::error::Error,
            "Could not restore the routes to the node's pods"
        );
    }
}

/// Publishes the pod network to `published` once it is up, and again whenever it has got another range.
pub(crate) async fn maintain(context: &NodeContext, published: watch::Sender<Option<Arc<PodNetwork>>>) {
    let (nodes, mut changes) = (&context.nodes, context.nodes.changes());
    let mut applied_peers = None;
    let [mut retry, mut route_check] = [RETRY_INTERVAL, ROUTE_CHECK_INTERVAL].map(|period| {
        let mut interval = tokio::time::interval(period);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        interval
    });
    loop {
        context.pings.set_cluster_size(nodes.objects().len());
        let mut outcome = Ok(());
        if let Some(pod_cidr) = assigned_range(context).filter(|_| !is_current(context)) {
            outcome = adopt(context, pod_cidr).await.map(|network| {
                published.send_replace(Some(network));
            });
            applied_peers = None;
        }
        context.problems.record_pod_network(&outcome);
        let (network, mut has_failed) = (published.borrow().clone(), outcome.is_err());
        let peers = Some(services::peers(&nodes.objects(), &context.config.node_name));
        if let Some((network, wanted)) = network.as_ref().zip(peers.as_ref())
            && peers != applied_peers
        {
            let outcome = network.set_peers(wanted).await;
            context.problems.record(Problem::RoutesFailed, &outcome);
            has_failed |= outcome.is_err();
            applied_peers = peers.filter(|_| outcome.is_ok());
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            _ = retry.tick(), if has_failed => {}
            // A link loses its routes when it goes down, for example while the host is suspended.
            _ = route_check.tick() => if let Some(network) = &network {
                applied_peers.take_if(|peers| !peers.is_empty() && network.may_have_lost_routes());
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
    let applied = context.network.borrow().as_ref().map(|network| network.pod_cidr());
    applied.is_some() && applied == assigned_range(context)
}

fn assigned_range(context: &NodeContext) -> Option<Cidr> {
    let node = context.nodes.get("", &context.config.node_name)?;
    node.spec.as_ref()?.pod_cidr.as_ref()?.parse().ok()
}

async fn adopt(context: &NodeContext, pod_cidr: Cidr) -> Result<Arc<PodNetwork>, PodNetworkError> {
    let Some(network) = context.network.borrow().clone() else {
        return open(context, pod_cidr).await;
    };
    let previous = network.pod_cidr();
    network.set_pod_cidr(pod_cidr).await?;
    tracing::info!(%previous, current = %pod_cidr, "Adopted another pod CIDR");
    let message = format!("The pod CIDR changed from {previous} to {pod_cidr}, so the node's pods get new addresses.");
    context
        .events
        .node(&context.config.node_name, true, "PodCIDRChanged", message);
    Ok(network)
}

async fn open(context: &NodeContext, pod_cidr: Cidr) -> Result<Arc<PodNetwork>, PodNetworkError> {
    let config = &context.config;
    let network = PodNetwork::open(PodNetworkConfig {
        node_ip: config.node_ip,
        pod_cidr,
        cluster_cidr: config.cluster_cidr,
        mtu: None,
        always_tunnel: false,
        state_dir: config.data_dir.join(STATE_DIR),
    })
    .await?;
    let sandboxes = context.runtime.list_sandboxes().into_iter();
    let wanted = BTreeSet::from_iter(sandboxes.filter(|one| one.netns_path.is_some()).map(|one| one.id));
    network.reconcile(&wanted).await?;
    Ok(Arc::new(network))
}
