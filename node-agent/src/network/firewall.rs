//! Tells the host's firewall which machines belong to the cluster.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use trierarch_network::node_firewall::{self, Traffic};
use trierarch_supervision::{self as supervision, Component, StartError};

use super::uninterrupted;
use crate::config::HostFirewall;
use crate::context::NodeContext;
use crate::node::masters;

/// The shortest time between two passes over all nodes.
const PAUSE: Duration = Duration::from_secs(1);

/// Maintains the node's rules in the host's firewall. They stay when the agent exits, as its pods do.
pub(crate) struct Firewall {
    context: Arc<NodeContext>,
    /// The input of the task that watches and updates the firewall. Dropping it ends that task.
    wanted: watch::Sender<Traffic>,
    is_outdated: bool,
    is_paused: bool,
}

pub(crate) enum Message {
    /// A Node, an EndpointSlice or the network settings have changed.
    ClusterChanged,
    /// The next pass may begin.
    PauseEnded,
    /// The task that watches the firewall has ended.
    WatchFailed(io::Error),
}

impl Component for Firewall {
    type Input = Arc<NodeContext>;
    type Message = Message;

    async fn start(context: Arc<NodeContext>, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let firewall = Self {
            context,
            wanted: watch::Sender::default(),
            is_outdated: false,
            is_paused: false,
        };
        match firewall.context.config.host_firewall {
            HostFirewall::Ignore => {}
            HostFirewall::Open => firewall.keep_open(actor).await,
            HostFirewall::Close => {
                let pods = Vec::from_iter(firewall.context.addressing.pod_cidrs.iter());
                if let Err(error) = crate::task::spawn_blocking(move || node_firewall::close_for(&pods)).await? {
                    tracing::warn!(%error, "Could not remove the node's rules from the host's firewall");
                    actor.note_error(&error);
                }
            }
        }

        actor.succeeded();
        Ok(firewall)
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        match message {
            Message::ClusterChanged => self.is_outdated = true,
            Message::PauseEnded => self.is_paused = false,
            Message::WatchFailed(error) => {
                tracing::error!(%error, "Could not watch the host's firewall");
                actor.exit(&error);
                return;
            }
        }
        if self.is_paused || !self.is_outdated {
            return;
        }

        let wanted = traffic(&self.context);
        if *self.wanted.borrow() != wanted {
            self.wanted.send_replace(wanted);
        }
        actor.succeeded();

        self.is_outdated = false;
        self.is_paused = true;
        actor.after(PAUSE, Message::PauseEnded);
    }
}

impl Firewall {
    async fn keep_open(&self, actor: &supervision::Context<Message>) {
        let context = &self.context;
        // Until then, the previous agent's list of machines is better than an empty one.
        context.nodes.ready().await;
        actor.on_change(context.nodes.changes(), || Message::ClusterChanged);
        actor.on_change(context.slices.changes(), || Message::ClusterChanged);
        actor.on_change(context.network_settings.subscribe(), || Message::ClusterChanged);
        self.wanted.send_replace(traffic(context));

        // Two concurrent updates could both insert the same rules.
        let watching = uninterrupted::spawn(node_firewall::maintain_for(self.wanted.subscribe()));
        actor.wait_for(async move {
            Message::WatchFailed(match watching.await {
                Ok(Ok(())) => io::Error::other("the watch has ended"),
                Ok(Err(error)) => error,
                Err(panic) => io::Error::other(panic),
            })
        });
    }
}

fn traffic(context: &NodeContext) -> Traffic {
    let (config, addressing) = (&context.config, &context.addressing);
    // The client also remembers the masters that are restarting.
    let mut masters = config.client.servers();
    masters.extend(
        context
            .slices
            .get("default", "kubernetes")
            .iter()
            .flat_map(|slice| masters::addresses(slice)),
    );
    let mut traffic = Traffic::default();
    traffic.ranges = addressing
        .pod_cidrs
        .iter()
        .zip(addressing.service_cidrs.iter())
        .collect();
    traffic.dns = Some(addressing.cluster_dns);
    traffic.agent_port = config.streaming_address.port();
    traffic.nodes = super::exposure::node_addresses(&context.nodes.objects());
    traffic.masters = masters
        .iter()
        .filter_map(|url| url.strip_prefix("https://")?.parse().ok())
        .collect();
    traffic.is_encrypted = context.network_settings.borrow().encrypted;
    traffic
}
