//! Keeps the node's WireGuard tunnel in line with the Nodes, and publishes its key.
//!
//! The node publishes a key only when its device works, and withdraws it when it has removed the tunnel. Commands wait
//! for that.

mod worker;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};
use trierarch_api::cluster_network::{
    ClusterNetwork, RETIRED_KEY_ANNOTATION, SETTINGS_ANNOTATION, WIREGUARD_ANNOTATION,
};
use trierarch_client::PatchKind;
use trierarch_network::wireguard::{self, Config, Member, PublicKey};
use trierarch_supervision::{self as supervision, Component, StartError};

use self::worker::Worker;
use crate::context::NodeContext;
use crate::node::addresses;
use crate::node::problems::{self, Problem};
use crate::task;

/// The tunnel is not updated while a key is being published.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Maintains the tunnel, which stays when the component or the agent ends.
pub(crate) struct WireGuard {
    context: Arc<NodeContext>,
    config: Config,
    /// The lock lends the worker to the blocking pool.
    worker: Arc<parking_lot::Mutex<Worker>>,
    /// Whether any part of a tunnel, or its published key, may exist.
    is_installed: bool,
}

pub(crate) enum Message {
    /// A Node has changed, or a repair or a retry is due.
    Sync,
}

/// Returns whether this machine could encrypt.
pub(super) async fn is_available() -> bool {
    task::spawn_blocking(|| wireguard::is_available(wireguard::userspace_program().as_deref()))
        .await
        .unwrap_or(false)
}

/// Returns whether pods and Service rules can be set up without sending clear text that should be encrypted.
pub(super) fn is_safe(context: &NodeContext) -> bool {
    !is_wanted(context) || *context.is_sealed.borrow()
}

/// Waits until [`is_safe`] holds.
pub(super) async fn until_safe(context: &NodeContext) {
    let mut nodes = context.nodes.changes();
    let mut sealed = context.is_sealed.subscribe();
    while !is_safe(context) {
        tokio::select! {
            Ok(()) = nodes.changed() => {}
            _ = sealed.changed() => {}
        }
    }
}

impl Component for WireGuard {
    type Input = Arc<NodeContext>;
    type Message = Message;

    async fn start(context: Arc<NodeContext>, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let must_seal = is_wanted(&context);
        let config = own_config(&context);
        let initial = config.clone();
        let prepare = move || {
            let sealed = if must_seal { wireguard::seal(&initial) } else { Ok(()) };
            (sealed, wireguard::is_installed())
        };
        let (sealed, is_installed) = task::spawn_blocking(prepare).await?;
        // A success does not end the problem that an earlier run had with the tunnel.
        if sealed.is_err() {
            context.problems.record(Problem::EncryptionFailed, &sealed);
        }

        actor.notify(Message::Sync);
        actor.on_change(context.nodes.changes(), || Message::Sync);
        Ok(Self {
            worker: Arc::new(parking_lot::Mutex::new(Worker::new(Arc::clone(&context)))),
            context,
            config,
            is_installed,
        })
    }

    async fn handle(&mut self, Message::Sync: Message, actor: &supervision::Context<Message>) {
        actor.cancel_timer(&Message::Sync);
        let node = own_node(&self.context);
        let is_on = is_wanted(&self.context);
        let Some(node) = node.filter(|node| is_on || self.must_remove(node)) else {
            actor.succeeded();
            return;
        };

        add_members(&self.context, &node, &mut self.config);
        if is_on {
            self.turn_on(&node, actor).await;
        } else {
            self.turn_off(&node, actor).await;
        }
    }
}

impl WireGuard {
    fn must_remove(&self, node: &Node) -> bool {
        // A Node gets its settings together with its pod CIDRs.
        (self.is_installed || annotation(node, WIREGUARD_ANNOTATION).is_some())
            && addresses::pod_cidrs(node).next().is_some()
    }

    /// Applies the configuration, reports the problems, and sets the timer for the next pass.
    async fn turn_on(&mut self, node: &Node, actor: &supervision::Context<Message>) {
        self.is_installed = true;
        let worker = Arc::clone(&self.worker);
        let config = self.config.clone();
        let retired = key(node, RETIRED_KEY_ANNOTATION);
        let pass = match task::spawn_blocking(move || worker.lock().apply(config, retired)).await {
            Ok(pass) => pass,
            Err(panic) => {
                actor.failed(&panic);
                actor.after(RETRY_INTERVAL, Message::Sync);
                return;
            }
        };

        let context = &self.context;
        let mut key_error = match pass.unpublished {
            Ok(Some(key)) if pass.applied.is_ok() => publish(context, node, Some(key)).await.err(),
            outcome => outcome.err().map(|error| problems::with_sources(&error)),
        };
        let failure = pass.applied.err().map(|error| problems::with_sources(&error));
        // A rotation that fails leaves the node with a key that works.
        let failure = failure.or(key_error.take_if(|_| !pass.has_published_key));
        match &failure {
            Some(failure) => actor.note_error(failure),
            None => actor.succeeded(),
        }

        let impairment = key_error.or_else(|| address_conflict(&self.config));
        context.problems.set(Problem::EncryptionFailed, failure);
        context.problems.set(Problem::EncryptionImpaired, impairment);
        actor.at(pass.next, Message::Sync);
    }

    async fn turn_off(&mut self, node: &Node, actor: &supervision::Context<Message>) {
        let worker = Arc::clone(&self.worker);
        let config = self.config.clone();
        let removed = task::spawn_blocking(move || worker.lock().turn_off(&config)).await;
        self.is_installed = !removed.unwrap_or(false) || publish(&self.context, node, None).await.is_err();

        if self.is_installed {
            actor.note_error(&"cannot remove the tunnel or withdraw its key");
            actor.after(RETRY_INTERVAL, Message::Sync);
        } else {
            actor.succeeded();
        }
    }
}

async fn publish(context: &NodeContext, node: &Node, key: Option<PublicKey>) -> Result<(), String> {
    let patch = json!({"metadata": {
        "resourceVersion": node.metadata.resource_version,
        "annotations": {WIREGUARD_ANNOTATION: key.map(|key| key.to_string()), RETIRED_KEY_ANNOTATION: null},
    }});
    let path = format!("/api/v1/nodes/{}", context.config.node_name);
    match tokio::time::timeout(
        PUBLISH_TIMEOUT,
        context.client().patch::<Value>(&path, PatchKind::Merge, &patch),
    )
    .await
    {
        // After a conflict, the newer Node causes another attempt.
        Ok(Err(error)) if !error.is_conflict() => Err(format!("cannot publish its key: {error}")),
        Ok(_) => Ok(()),
        Err(_elapsed) => Err("cannot publish its key: no master has responded".to_owned()),
    }
}

/// Reads the Node itself, because the component that follows the settings may not have seen its latest version.
fn is_wanted(context: &NodeContext) -> bool {
    let stored = |node: Arc<Node>| serde_json::from_str::<ClusterNetwork>(annotation(&node, SETTINGS_ANNOTATION)?).ok();
    own_node(context)
        .and_then(stored)
        .unwrap_or_else(|| *context.network_settings.borrow())
        .encrypted
}

fn own_node(context: &NodeContext) -> Option<Arc<Node>> {
    context.nodes.get("", &context.config.node_name)
}

/// Returns what the node knows without a master.
fn own_config(context: &NodeContext) -> Config {
    let (mut config, addressing) = (Config::default(), &context.addressing);
    config.pod_ranges.extend(addressing.pod_cidrs.iter());
    config.service_ranges.extend(addressing.service_cidrs.iter());
    config.own.addresses.clone_from(&addressing.node_ips);
    config
}

fn add_members(context: &NodeContext, own: &Node, config: &mut Config) {
    let previous = std::mem::replace(&mut config.own, member(own));
    // A Node that was created again has no pod CIDR at first, but its pods are still running.
    if config.own.pod_ranges.is_empty() {
        config.own.pod_ranges = previous.pod_ranges;
    }
    config.own.addresses.clone_from(&context.addressing.node_ips);
    let all = context.nodes.objects();
    config.others = all
        .values()
        .filter(|node| node.metadata.name != own.metadata.name)
        .map(|node| member(node))
        .collect();
}

fn member(node: &Node) -> Member {
    let mut member = Member::default();
    member.name = node.metadata.name.clone().unwrap_or_default();
    member
        .pod_ranges
        .extend(addresses::pod_cidrs(node).map(|block| block.net()));
    member.addresses.extend(addresses::internal_ips(node));
    member.key = key(node, WIREGUARD_ANNOTATION);
    member
}

fn address_conflict(config: &Config) -> Option<String> {
    let rivals = config
        .others
        .iter()
        .filter(|other| other.addresses.iter().any(|one| config.own.addresses.contains(one)));
    let names = problems::list(rivals.map(|other| other.name.clone()))?;
    Some(format!(
        "the pods of other nodes cannot reach its address, which is also that of {names}: delete the outdated Node"
    ))
}

fn key(node: &Node, name: &str) -> Option<PublicKey> {
    PublicKey::parse(annotation(node, name)?)
}

fn annotation<'a>(node: &'a Node, name: &str) -> Option<&'a str> {
    Some(node.metadata.annotations.as_ref()?.get(name)?)
}
