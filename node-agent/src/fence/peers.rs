//! The component that queries other nodes on behalf of the permit. It needs no master, so an agent that restarts during
//! an outage still queries its peers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use trierarch_api::failover::PEERS_MAX;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::directory::{Fence, uptime};
use super::permit::{SUSPECTED, candidates, query_peers};
use crate::context::NodeContext;

const QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node checks which peers it can reach.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Probes peers while renewals succeed, and queries them about the outage while renewals fail. Does nothing while no
/// pod is guarded.
pub(crate) struct PeerMonitor {
    context: Arc<NodeContext>,
    fence: Fence,
    next_tick: Instant,
    /// The [`uptime`] of the next probe.
    probe_at: Duration,
}

pub(crate) enum Message {
    /// A pod has opted in to failover.
    PodGuarded,
    /// The permit must be checked. This is sent every second while a pod is guarded.
    Tick,
}

impl Component for PeerMonitor {
    type Input = Arc<NodeContext>;
    type Message = Message;

    async fn start(context: Arc<NodeContext>, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let fence = Fence::of(&context.config.data_dir);
        // An agent that has restarted keeps its peers until it knows the nodes again.
        let peers = fence.permit().map(|permit| permit.peers_to_ask(Duration::MAX));
        *context.pings.permit.reachable.lock() = peers.unwrap_or_default();

        let monitor = Self {
            context,
            fence,
            next_tick: Instant::now(),
            probe_at: Duration::ZERO,
        };
        monitor.wait(actor);
        Ok(monitor)
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        match message {
            Message::PodGuarded => actor.at(self.next_tick, Message::Tick),
            Message::Tick => {
                self.next_tick = Instant::now() + QUERY_INTERVAL;
                let outcome = self.query().await.and_then(|()| self.fence.ensure_watchdog());
                if let Err(error) = &outcome {
                    tracing::error!(%error, "Could not maintain the permit of guarded pods");
                }

                actor.record(&outcome);
                self.wait(actor);
            }
        }
    }
}

impl PeerMonitor {
    fn wait(&self, actor: &supervision::Context<Message>) {
        if self.fence.has_pods() {
            return actor.at(self.next_tick, Message::Tick);
        }

        actor.succeeded();
        let renewer = Arc::clone(&self.context.pings.permit);
        actor.wait_for(async move {
            renewer.needed.notified().await;
            Message::PodGuarded
        });
    }

    async fn query(&mut self) -> io::Result<()> {
        let config = &self.context.config;
        let renewer = &self.context.pings.permit;
        let began = uptime();

        let peers = self.fence.permit()?.peers_to_ask(began);
        if !peers.is_empty() {
            let responses = query_peers(config, peers, SUSPECTED).await.into_iter();
            let lost = Vec::from_iter(responses.filter_map(|(peer, is_lost)| is_lost.then_some(peer)));
            return renewer.update(&self.fence, |permit, _| permit.peers_responded(&lost, began));
        }

        if began >= self.probe_at && !self.context.nodes.objects().is_empty() {
            self.probe_at = began + PROBE_INTERVAL;
            let nodes = Vec::from_iter(self.context.nodes.objects().values().cloned());
            let responses = query_peers(config, candidates(&nodes, &config.node_name), "").await;
            *renewer.reachable.lock() = responses.into_iter().map(|(peer, _)| peer).take(PEERS_MAX).collect();
        }
        Ok(())
    }
}
