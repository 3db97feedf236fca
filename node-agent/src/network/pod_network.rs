//! Sets up the pod network for the node's pod CIDRs, follows a change of them, and maintains the routes to the
//! other nodes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use tokio::sync::watch;
use tokio::time::Instant;
use trierarch_client::reflector::Reflected;
use trierarch_network::apply::{PeerNode, PodNetworkOptions};
use trierarch_network::{Block, Family, PodNetwork, PodNetworkError, pod_routes};
use trierarch_supervision::{self as supervision, Component, StartError};

use super::settings::{Follower, STATE_DIR, SettingsError};
use super::{encryption, uninterrupted};
use crate::context::NodeContext;
use crate::node::addresses;
use crate::node::problems::Problem;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const ROUTE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Brings the pod network up, and keeps it in line with the Nodes.
pub(crate) struct PodNetworkSync {
    input: Input,
    settings: Follower,
    applied_peers: Option<Vec<PeerNode>>,
    /// The subscription to the state of encryption, which matters only until the network is up.
    sealing: supervision::Job,
    next_retry: Instant,
    /// Whether the whole agent is about to restart with other address ranges.
    is_agent_restarting: bool,
}

#[derive(Clone)]
pub(crate) struct Input {
    pub(super) context: Arc<NodeContext>,
    /// Gets the pod network once it is up, and again whenever it has got other options. A restarted component continues
    /// with this network, and so with its address allocations.
    pub(super) published: watch::Sender<Option<Arc<PodNetwork>>>,
}

pub(crate) enum Message {
    /// A Node or the state of encryption has changed.
    Sync,
    /// The delay after a failure has passed.
    Retry,
    /// It is time to check for lost routes. A link loses them when it goes down, for example during a suspend.
    CheckRoutes,
}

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

impl Component for PodNetworkSync {
    type Input = Input;
    type Message = Message;

    async fn start(input: Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let context = &input.context;
        actor.notify(Message::Sync);
        actor.on_change(context.nodes.changes(), || Message::Sync);
        actor.every(ROUTE_CHECK_INTERVAL, || Message::CheckRoutes);

        Ok(Self {
            settings: Follower::new(&context.config.data_dir),
            applied_peers: None,
            sealing: actor.on_change(context.is_sealed.subscribe(), || Message::Sync),
            next_retry: Instant::now(),
            is_agent_restarting: false,
            input,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        if self.is_agent_restarting {
            return;
        }
        match message {
            Message::Sync => {}
            Message::Retry => self.next_retry = Instant::now() + RETRY_INTERVAL,
            Message::CheckRoutes => self.check_routes(),
        }

        let context = Arc::clone(&self.input.context);
        context.pings.set_cluster_size(context.nodes.objects().len());
        let set_up = self.set_up().await;
        self.is_agent_restarting = matches!(set_up, Err(SetUpError::Settings(SettingsError::RestartNeeded)))
            && context.options.on_restart_needed.is_some();
        if self.is_agent_restarting {
            return;
        }
        context.problems.record_pod_network(&set_up);
        if self.network().is_some() {
            self.sealing.cancel();
        }

        let routed = self.route_to_peers().await;
        let outcome = set_up.and(routed);
        actor.record(&outcome);
        if outcome.is_ok() {
            actor.cancel_timer(&Message::Retry);
        } else {
            actor.at(self.next_retry, Message::Retry);
        }
    }
}

impl PodNetworkSync {
    fn network(&self) -> Option<Arc<PodNetwork>> {
        self.input.published.borrow().clone()
    }

    /// Starts or changes the pod network. The settings and the pod CIDRs come from one version of the Node, so no pod
    /// gets an address under outdated settings.
    async fn set_up(&mut self) -> Result<(), SetUpError> {
        let context = &self.input.context;
        let Some(node) = context.nodes.get("", &context.config.node_name) else {
            return Ok(());
        };
        self.settings.receive(context, &node).await?;
        let Some(wanted) = options(context, &node) else {
            return Ok(());
        };

        let is_due = match self.network() {
            Some(network) => network.options() != wanted,
            None => encryption::is_safe(context),
        };
        if is_due {
            // Two networks that are opened concurrently would overwrite each other's allocations.
            let applying = uninterrupted::spawn(apply(self.input.clone(), wanted));
            applying.await.map_err(PodNetworkError::from)??;
            self.applied_peers = None;
        }
        Ok(())
    }

    async fn route_to_peers(&mut self) -> Result<(), SetUpError> {
        let context = &self.input.context;
        let wanted = peers(&context.nodes.objects(), &context.config.node_name);
        let Some(network) = self.network().filter(|_| self.applied_peers.as_ref() != Some(&wanted)) else {
            return Ok(());
        };

        let outcome = network.set_peer_nodes(wanted.clone()).await;
        context.problems.record(Problem::RoutesFailed, &outcome);
        self.applied_peers = outcome.is_ok().then_some(wanted);
        outcome.map_err(SetUpError::Network)
    }

    fn check_routes(&mut self) {
        let Some(network) = self.network() else {
            return;
        };
        let has_ipv6 = self.input.context.addressing.pod_cidrs.get(Family::V6).is_some();
        self.applied_peers
            .take_if(|peers| (has_ipv6 || !peers.is_empty()) && network.may_have_lost_routes());

        match network.restore_forwarding() {
            Ok(false) => {}
            Ok(true) => tracing::warn!("Turned IP forwarding on again after another program had turned it off"),
            Err(error) => tracing::error!(%error, "Could not turn IP forwarding on, so pods are unreachable"),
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

/// Opens or reconfigures the pod network, and publishes it.
async fn apply(Input { context, published }: Input, wanted: PodNetworkOptions) -> Result<(), PodNetworkError> {
    let current = published.borrow().clone();
    let Some(network) = current else {
        published.send_replace(Some(open(&context, wanted).await?));
        return Ok(());
    };

    let applied = network.options();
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

    published.send_replace(Some(network));
    Ok(())
}

async fn open(context: &NodeContext, options: PodNetworkOptions) -> Result<Arc<PodNetwork>, PodNetworkError> {
    let network = PodNetwork::open_with(options).await?;
    let sandboxes = context.runtime.list_sandboxes().into_iter();
    let wanted = BTreeSet::from_iter(sandboxes.filter(|one| one.netns_path.is_some()).map(|one| one.id));
    network.reconcile(&wanted).await?;
    Ok(Arc::new(network))
}
