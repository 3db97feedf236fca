//! Publishes the IPv6 address that the node could use, and reports an address that it needs but lacks.

use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};
use trierarch_api::cluster_network::{NodeSupport, SUPPORT_ANNOTATION};
use trierarch_client::PatchKind;
use trierarch_network::{AnyAddress as _, host};
use trierarch_supervision::{self as supervision, Component, StartError};

use super::{encryption, settings};
use crate::context::NodeContext;
use crate::node::problems::Problem;
use crate::task;

/// How often the notifications about addresses are read. The addresses themselves are read only after a notification.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the Node's annotation in line with what the machine supports.
pub(crate) struct Support {
    context: Arc<NodeContext>,
    /// `None` if the kernel's notifications are unavailable.
    address_changes: Option<host::Ipv6Changes>,
    address: Option<Ipv6Addr>,
    has_wireguard: bool,
    /// Whether the Node existed at the last check.
    has_node: bool,
}

pub(crate) enum Message {
    /// It is time to read the notifications about addresses.
    Check,
    /// A Node has changed, which matters only while this node's is missing.
    NodesChanged,
}

/// Returns the annotations with which the node registers.
pub(crate) async fn annotations(context: &NodeContext) -> Value {
    json!({SUPPORT_ANNOTATION: annotation(usable_address(context).await, encryption::is_available().await)})
}

impl Component for Support {
    type Input = Arc<NodeContext>;
    type Message = Message;

    async fn start(context: Arc<NodeContext>, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let address_changes = host::Ipv6Changes::subscribe().ok();
        let has_wireguard = encryption::is_available().await;
        let address = usable_address(&context).await;

        actor.notify(Message::Check);
        actor.on_change(context.nodes.changes(), || Message::NodesChanged);
        Ok(Self {
            context,
            address_changes,
            address,
            has_wireguard,
            has_node: false,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        if matches!(message, Message::NodesChanged) && self.has_node {
            return;
        }

        let context = &self.context;
        if self.address_changes.as_ref().is_none_or(host::Ipv6Changes::has_changed) {
            self.address = usable_address(context).await;
        }
        check_addresses(context, self.address);

        let node = context.nodes.get("", &context.config.node_name);
        self.has_node = node.is_some();
        if let Some(node) = node
            && let Err(error) = self.publish(&node).await
        {
            tracing::debug!(%error, "Could not publish the node's IPv6 address");
            actor.note_error(&error);
        } else {
            actor.succeeded();
        }
        actor.after(CHECK_INTERVAL, Message::Check);
    }
}

impl Support {
    async fn publish(&self, node: &Node) -> Result<(), trierarch_client::Error> {
        let wanted = annotation(self.address, self.has_wireguard);
        let annotations = node.metadata.annotations.as_ref();
        if annotations.and_then(|all| all.get(SUPPORT_ANNOTATION)) == Some(&wanted) {
            return Ok(());
        }

        let path = format!("/api/v1/nodes/{}", self.context.config.node_name);
        let patch = json!({"metadata": {"annotations": {SUPPORT_ANNOTATION: wanted}}});
        self.context
            .client()
            .patch::<Value>(&path, PatchKind::Merge, &patch)
            .await?;
        Ok(())
    }
}

fn check_addresses(context: &NodeContext, usable: Option<Ipv6Addr>) {
    let in_use = context.addressing.stack::<Ipv6Addr>().map(|stack| stack.node_ip);
    let missing = context.addressing.missing();
    if usable.is_some() && missing.is_some_and(|missing| missing.0 == trierarch_network::Family::V6) {
        settings::request_restart(context, "the node has got an IPv6 address");
    }
    let lost = in_use
        .filter(|_| usable.is_none())
        .map(|address| format!("no link has the address {address}"));
    context.problems.set(
        Problem::AddressMissing,
        missing.map(|missing| missing.to_string()).or(lost),
    );
}

/// Returns the IPv6 address that the node uses or would use, if the host has it now.
async fn usable_address(context: &NodeContext) -> Option<Ipv6Addr> {
    let known = context.addressing.node_ips.iter().chain(&context.options.node_ips);
    let chosen = known.copied().find_map(Ipv6Addr::from_ip);
    let read = move || match chosen {
        Some(address) => host::has_ipv6_address(address).then_some(address),
        None => host::ipv6_address(),
    };
    task::spawn_blocking(read).await.ok()?
}

fn annotation(ipv6_address: Option<Ipv6Addr>, has_wireguard: bool) -> String {
    let mut support = NodeSupport::default();
    support.ipv6_address = ipv6_address;
    support.lacks_wireguard = !has_wireguard;
    json!(support).to_string()
}
