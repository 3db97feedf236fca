//! Passes the floating addresses that this node can serve to the election, and records which ones it announces.

pub(crate) mod outcome;
mod plan;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use serde_json::json;
use tokio::sync::{Mutex, OwnedMutexGuard};
use trierarch_api::address_range::EXCLUDED_LABEL;
use trierarch_network::floating::{Config, FloatingOf, StatusOf};
use trierarch_network::{Family, unserved};
use trierarch_supervision::{self as supervision, Component, StartError};

use self::outcome::Rules;
use self::plan::Fitness;
pub(super) use self::plan::{Owners, owners, route_ingresses};
use crate::context::NodeContext;
use crate::task;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive failed checks after which the node gives way. Nodes notice the loss and the return of the
/// masters at slightly different times, which must not move an address.
const FAILURES_MAX: u32 = 3;
/// A file that exists while the kernel may have the table of [`unserved`]. Without it, `nft` need not be run.
const MARKER: &str = "has-floating-addresses";

pub(crate) type Floating = FloatingOf<IpAddr>;
type Status = StatusOf<IpAddr>;

/// Competes for addresses until the machine shuts down, and then hands them over.
pub(crate) struct Announcer {
    context: Arc<NodeContext>,
    engine: Floating,
    history: OwnedMutexGuard<History>,
    /// The addresses in the kernel's table of [`unserved`], if they are known.
    rejected: Option<Vec<IpAddr>>,
    seen_replacements: u64,
    /// Whether the timer or the job of an isolation check is running.
    is_checking: bool,
    is_withdrawn: bool,
}

#[derive(Clone)]
pub(crate) struct Input {
    context: Arc<NodeContext>,
    /// Its thread keeps announcing during a restart.
    engine: Floating,
    shutdown: Shared<BoxFuture<'static, ()>>,
    history: Arc<Mutex<History>>,
}

pub(crate) enum Message {
    /// The rules, the election, the pod network or the certificate's state have changed, or a retry is due.
    Sync,
    /// A Node has changed, which matters only while there are floating addresses.
    NodesChanged,
    /// It is time to check whether this node has lost the masters while another has not. Its endpoints are then
    /// out of date.
    CheckIsolation,
    /// The other nodes have responded to that check.
    IsolationChecked { is_alone: bool },
    /// The machine has begun to shut down.
    Withdraw,
}

/// What keeps a restart from repeating an Event or moving an address.
#[derive(Default)]
struct History {
    reported: Status,
    /// The number of consecutive checks that have found the node isolated.
    isolated_checks: u32,
    is_revoked: bool,
}

/// Reports that the Service rules were replaced. Another program may have flushed all tables.
pub(super) fn rules_replaced(context: &NodeContext) {
    context.floating.send_modify(|rules| rules.replacements += 1);
}

/// Reports an update of the Service rules, with their floating addresses if it succeeded.
pub(super) fn rules_updated(context: &NodeContext, owners: Option<Owners>) {
    context.floating.send_if_modified(|rules| {
        let new = Rules {
            failures: if owners.is_some() {
                0
            } else {
                FAILURES_MAX.min(rules.failures + 1)
            },
            owners: owners.or_else(|| rules.owners.clone()),
            replacements: rules.replacements,
        };
        std::mem::replace(rules, new) != *rules
    });
}

/// Starts the engine with the previous agent's addresses. Call it before anything that waits for a master.
pub(crate) async fn resume(data_dir: &std::path::Path) -> Floating {
    let engine = Floating::new(Config {
        group: "services".to_owned(),
        assign: false,
        state_file: Some(data_dir.join("floating.json")),
    });
    // The previous agent's rules keep working, also while no master is reachable.
    let is_loaded = || Family::ALL.into_iter().any(unserved::is_loaded_of);
    if data_dir.join(MARKER).exists() && task::spawn_blocking(is_loaded).await.unwrap_or(false) {
        engine.resume();
    }
    engine
}

impl Input {
    pub(super) fn new(
        context: Arc<NodeContext>,
        engine: Floating,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        Self {
            context,
            engine,
            shutdown: shutdown.boxed().shared(),
            history: Arc::default(),
        }
    }
}

impl Component for Announcer {
    type Input = Input;
    type Message = Message;

    async fn start(input: Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let context = input.context;
        actor.wait_for(input.shutdown.map(|()| Message::Withdraw));
        actor.notify(Message::Sync);
        actor.on_change(context.floating.subscribe(), || Message::Sync);
        actor.on_change(context.network.clone(), || Message::Sync);
        actor.on_change(context.pings.is_revoked.subscribe(), || Message::Sync);
        actor.on_change(input.engine.status(), || Message::Sync);
        actor.on_change(context.nodes.changes(), || Message::NodesChanged);

        let rejected = (!context.config.data_dir.join(MARKER).exists()).then(Vec::new);
        Ok(Self {
            context,
            engine: input.engine,
            history: input.history.lock_owned().await,
            rejected,
            seen_replacements: 0,
            is_checking: false,
            is_withdrawn: false,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        if self.is_withdrawn {
            return;
        }

        match message {
            Message::NodesChanged if !self.is_in_use() => {}
            Message::Sync | Message::NodesChanged => self.sync(actor).await,
            Message::CheckIsolation if self.context.pings.are_masters_lost() => {
                actor.start(query_peers(Arc::clone(&self.context)));
            }
            Message::CheckIsolation => self.record_isolation(false, actor),
            Message::IsolationChecked { is_alone } => self.record_isolation(is_alone, actor),
            Message::Withdraw => {
                self.is_withdrawn = true;
                let engine = self.engine.clone();
                let _another_node_takes_over_anyway = task::spawn_blocking(move || engine.withdraw()).await;
            }
        }

        if !self.is_checking && self.is_in_use() {
            self.is_checking = true;
            actor.after(CHECK_INTERVAL, Message::CheckIsolation);
        }
    }
}

impl Announcer {
    fn is_in_use(&self) -> bool {
        self.context
            .floating
            .borrow()
            .owners
            .iter()
            .any(|owners| !owners.is_empty())
    }

    fn is_isolated(&self) -> bool {
        self.history.isolated_checks >= FAILURES_MAX
    }

    fn record_isolation(&mut self, is_alone: bool, actor: &supervision::Context<Message>) {
        let was_isolated = self.is_isolated();
        let checks = &mut self.history.isolated_checks;
        *checks = if is_alone { checks.saturating_add(1) } else { 0 };
        self.is_checking = false;

        if self.is_isolated() != was_isolated {
            actor.notify(Message::Sync);
        }
    }

    async fn sync(&mut self, actor: &supervision::Context<Message>) {
        if self.engine.take_failure() {
            // The thread is replaced before the backoff, during which another node would take the addresses.
            self.engine.resume();
            actor.exit(&"the thread that announces the addresses has panicked");
            return;
        }

        // Unlike an isolated node, a revoked node gives up its addresses even if no other node can take them.
        let is_revoked = *self.context.pings.is_revoked.borrow();
        let was_revoked = std::mem::replace(&mut self.history.is_revoked, is_revoked);
        if is_revoked {
            self.engine.set(BTreeMap::new());
            self.history.reported = Status::default();
            if !was_revoked {
                tracing::warn!(
                    "Stopped competing for floating addresses, because the node's certificate has been revoked"
                );
            }
            actor.succeeded();
            return;
        }

        let rules = self.context.floating.borrow().clone();
        let has_network = self.context.network.borrow().is_some();
        let Some(owners) = rules.owners.filter(|_| has_network) else {
            return;
        };
        self.close_unused_ports(&owners, rules.replacements).await;
        self.compete(&owners, rules.failures);

        if self.rejected.is_some() {
            actor.succeeded();
        } else {
            actor.failed(&"cannot close the unused ports of floating addresses");
            actor.after(CHECK_INTERVAL, Message::Sync);
        }
    }

    async fn close_unused_ports(&mut self, owners: &Owners, replacements: u64) {
        if std::mem::replace(&mut self.seen_replacements, replacements) != replacements {
            self.rejected.take_if(|addresses| !addresses.is_empty());
        }

        let addresses = Vec::from_iter(owners.keys().copied());
        if self.rejected.as_ref() != Some(&addresses) {
            let marker = self.context.config.data_dir.join(MARKER);
            self.rejected = reject_unserved(&self.context, addresses, marker).await;
        }
    }

    fn compete(&mut self, owners: &Owners, rule_failures: u32) {
        let context = &self.context;
        let node = context.nodes.get("", &context.config.node_name);
        let is_excluded =
            node.is_none_or(|node| node.metadata.labels.iter().any(|all| all.contains_key(EXCLUDED_LABEL)));
        let fitness = if is_excluded {
            Fitness::Unfit
        } else if rule_failures >= FAILURES_MAX || self.is_isolated() {
            Fitness::LastResort
        } else {
            Fitness::Fit
        };
        let peers = super::exposure::node_addresses(&context.nodes.objects());
        self.engine
            .set(plan::candidates(owners, &peers, &context.addressing.node_ips, fitness));

        let current = self.engine.status().borrow().clone();
        record_events(context, owners, &self.history.reported, &current);
        self.history.reported = current;
    }
}

/// Loads the tables for `addresses`, and returns them if that succeeded.
async fn reject_unserved(context: &NodeContext, addresses: Vec<IpAddr>, marker: PathBuf) -> Option<Vec<IpAddr>> {
    let mut families = context.addressing.service_cidrs.families();
    let load = move || -> std::io::Result<_> {
        // A full disk must not keep the table from loading.
        let marked = std::fs::write(&marker, "");
        families
            .try_for_each(|family| unserved::reject_of(family, &addresses))
            .map_err(std::io::Error::other)?;
        marked?;
        if addresses.is_empty() {
            std::fs::remove_file(marker)?;
        }
        Ok(addresses)
    };
    let loaded = task::spawn_blocking(load).await.ok()?;
    loaded
        .inspect_err(|error| tracing::warn!(%error, "Could not close the unused ports of floating addresses"))
        .ok()
}

async fn query_peers(context: Arc<NodeContext>) -> Message {
    let nodes = Vec::from_iter(context.nodes.objects().values().cloned());
    let is_alone = crate::fence::permit::has_peer_with_masters(&context.config, &nodes).await;
    Message::IsolationChecked { is_alone }
}

fn record_events(context: &NodeContext, owners: &Owners, old: &Status, new: &Status) {
    let node = &context.config.node_name;
    for (address, owner) in owners {
        let record = |is_warning, reason, message| {
            let (namespace, name) = (&owner.service.namespace, &owner.service.name);
            let about =
                json!({"apiVersion": "v1", "kind": "Service", "namespace": namespace, "name": name, "uid": owner.uid});
            context
                .events
                .record(about, namespace.clone(), is_warning, reason, message);
        };
        if new.held.contains(address) && !old.held.contains(address) {
            record(false, "Announcing", format!("node {node} announces {address}"));
        }
        if let Some(problem) = new
            .problems
            .get(address)
            .filter(|one| old.problems.get(address) != Some(one))
        {
            record(
                true,
                "AnnouncementFailed",
                format!("node {node} cannot announce {address}: {problem}"),
            );
        }
    }
}
