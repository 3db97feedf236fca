//! Keeps the kernel's rules in sync with NetworkPolicies. Namespaces are watched only while a policy exists, and the
//! pods of other nodes only while they are peers of a pod on this node.

mod plan;
mod rules;
mod watches;

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use trierarch_api::Reason;
use trierarch_api::node_problems::object_name;
use trierarch_client::Reflector;
use trierarch_client::reflector::Reflected;
use trierarch_network::policy::TableOf;
use trierarch_network::{Address, PodNetwork};
use trierarch_supervision::{self as supervision, Component, StartError};

use self::rules::{Cluster, PartialObject};
use self::watches::{PeerWatches, Peers};
use super::lent::Lent;
use crate::context::NodeContext;
use crate::node::problems::{self, Problem};
use crate::task;

const POLICIES: &str = "/apis/networking.k8s.io/v1/networkpolicies?outline=true";
const RETRY_DELAY: Duration = Duration::from_secs(1);
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// Loads the rules of the NetworkPolicies. Those of an earlier run or agent stay in force until the policies and all
/// their peers have been listed, and are then replaced in one transaction.
pub(crate) struct Policies {
    input: Input,
    policies: Reflector<Value>,
    network: Arc<PodNetwork>,
    watches: Lent<PeerWatches>,
    loaded: Loaded,
    /// The namespaces whose ignored peers have been logged.
    reported: BTreeSet<String>,
    seen_replacements: u64,
    is_retry_pending: bool,
}

#[derive(Clone)]
pub(crate) struct Input {
    pub(super) context: Arc<NodeContext>,
    pub(super) enforcement: Arc<Enforcement>,
    pub(super) local_pods: Reflector<Pod>,
}

pub(crate) enum Message {
    /// A policy, a peer or the pod CIDR has changed, a new pod waits for its rules, or the watches are due.
    Sync,
    /// A pod of this node has changed, which matters only while there are policies.
    PodsChanged,
    /// The Service rules were updated, and may have been replaced.
    ServiceRulesChanged,
    /// The delay after a failure has passed.
    Retry,
}

/// Lets a new pod wait for its rules. Counts the sync requests, and records the latest request whose rules are loaded
/// in the kernel.
#[derive(Default)]
pub(crate) struct Enforcement {
    requested: watch::Sender<u64>,
    done: watch::Sender<u64>,
}

/// The objects from which the rules are computed.
struct Snapshot {
    policies: Arc<Reflected<Value>>,
    peers: Peers,
    local_objects: Arc<Reflected<Pod>>,
    network: Arc<PodNetwork>,
    dns: IpAddr,
}

type Loaded = (LoadedRules<Ipv4Addr>, LoadedRules<Ipv6Addr>);

/// The rules of one family that are in the kernel.
struct LoadedRules<A> {
    /// `None` if they are not known.
    table: Option<TableOf<A>>,
    can_record: bool,
}

impl<A> Default for LoadedRules<A> {
    fn default() -> Self {
        Self {
            table: None,
            can_record: true,
        }
    }
}

impl<A: Address> LoadedRules<A> {
    /// Loads the rules if the node has this family, and returns the namespaces whose policies select too many pods.
    fn update(&mut self, snapshot: &Snapshot) -> io::Result<BTreeSet<String>> {
        let old = self.table.take();
        let Some(node_sources) = snapshot.network.source_addresses_of() else {
            return Ok(BTreeSet::new());
        };
        let (table, over_limit) = node_table(snapshot, node_sources);
        let (table, can_record) = load(table, old.as_ref(), &snapshot.network, self.can_record)?;
        (self.table, self.can_record) = (Some(table), can_record);
        Ok(over_limit)
    }
}

impl Enforcement {
    /// Requests a sync and waits for it. Returns whether the rules for every pod that now has an address were loaded
    /// before the timeout.
    pub(crate) async fn wait_for_sync(&self) -> bool {
        self.requested.send_modify(|count| *count += 1);
        let (request_number, mut done) = (*self.requested.borrow(), self.done.subscribe());
        tokio::time::timeout(SYNC_TIMEOUT, done.wait_for(|done| *done >= request_number))
            .await
            .is_ok()
    }
}

impl Component for Policies {
    type Input = Input;
    type Message = Message;

    async fn start(input: Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let context = &input.context;
        let policies = Reflector::<Value>::start(context.client().clone(), POLICIES);
        tokio::select! {
            () = policies.ready() => {}
            () = wait_until_policies_unsupported(context) => {}
        }
        input.local_pods.ready().await;
        let mut networks = context.network.clone();
        let network = networks.wait_for(Option::is_some).await?.clone();

        actor.notify(Message::Sync);
        actor.on_change(input.enforcement.requested.subscribe(), || Message::Sync);
        actor.on_change(policies.changes(), || Message::Sync);
        actor.on_change(networks, || Message::Sync);
        actor.on_change(input.local_pods.changes(), || Message::PodsChanged);
        actor.on_change(context.floating.subscribe(), || Message::ServiceRulesChanged);

        let watches = PeerWatches::new(context.client().clone());
        Ok(Self {
            input,
            policies,
            network: network.expect("it was awaited above"),
            watches: Lent::new(Arc::new(Mutex::new(watches))),
            loaded: Loaded::default(),
            reported: BTreeSet::new(),
            seen_replacements: 0,
            is_retry_pending: false,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        // If the Service rules had to be replaced, another program may have flushed all tables.
        let replacements = self.input.context.floating.borrow().replacements;
        let may_be_flushed = std::mem::replace(&mut self.seen_replacements, replacements) != replacements;
        if may_be_flushed {
            self.loaded.0.table = None;
            self.loaded.1.table = None;
        }

        let is_outdated = match message {
            Message::Sync => true,
            Message::PodsChanged => !self.policies.objects().is_empty(),
            Message::ServiceRulesChanged => false,
            Message::Retry => std::mem::take(&mut self.is_retry_pending),
        };
        if (is_outdated || may_be_flushed) && !self.is_retry_pending {
            self.sync(actor).await;
        }
    }
}

impl Policies {
    async fn sync(&mut self, actor: &supervision::Context<Message>) {
        let mut watches = self.watches.reclaim().await;
        let request_number = *self.input.enforcement.requested.borrow();
        let policies = self.policies.objects();
        let local_objects = self.input.local_pods.objects();
        let now = Instant::now();
        let mut peers = watches.update(&policies, &local_objects, now).await;

        let changes = std::mem::take(&mut peers.changes);
        self.watches
            .lend(watches, actor, async move |watches: &mut PeerWatches| {
                peers_outdated(watches, changes, now).await
            });
        if !peers.may_load_rules {
            return;
        }

        let may_start_pods = peers.may_start_pods;
        let snapshot = Snapshot {
            policies,
            peers,
            local_objects,
            network: Arc::clone(&self.network),
            dns: self.input.context.addressing.cluster_dns,
        };
        let outcome = self.load_families(snapshot).await;
        self.input.context.problems.record(Problem::PolicyRulesFailed, &outcome);
        actor.record(&outcome);
        let Ok(over_limit) = outcome else {
            self.is_retry_pending = true;
            actor.after(RETRY_DELAY, Message::Retry);
            return;
        };

        report_ignored_peers(&self.input.context, &over_limit, &self.reported);
        self.reported = over_limit;
        if may_start_pods {
            self.input.enforcement.done.send_replace(request_number);
        }
    }

    /// Loads the rules of both families, and returns the namespaces whose policies select too many pods.
    async fn load_families(&mut self, snapshot: Snapshot) -> io::Result<BTreeSet<String>> {
        let mut loaded = std::mem::take(&mut self.loaded);
        let work = task::spawn_blocking(move || {
            // A failure in one family keeps new pods waiting, but must not leave the other's rules outdated.
            let ipv4 = loaded.0.update(&snapshot);
            let ipv6 = loaded.1.update(&snapshot);
            (loaded, ipv4.and_then(|ipv4| Ok(&ipv4 | &ipv6?)))
        });

        let (loaded, outcome) = work.await.map_err(io::Error::other)?;
        self.loaded = loaded;
        outcome
    }
}

async fn peers_outdated(watches: &PeerWatches, mut changes: Vec<watch::Receiver<u64>>, updated_at: Instant) -> Message {
    tokio::select! {
        () = crate::changes::any(&mut changes) => {}
        () = watches.due(updated_at) => {}
    }
    Message::Sync
}

/// Loads the rules, if possible with those that record drops. Returns what was loaded, and whether the next call
/// should try to record them.
fn load<A: Address>(
    table: TableOf<A>,
    old: Option<&TableOf<A>>,
    network: &PodNetwork,
    can_record: bool,
) -> io::Result<(TableOf<A>, bool)> {
    // Listing waits for the pods that are being attached, which must not delay a pod on a node without policies.
    let is_empty = table == TableOf::default();
    if can_record && !is_empty {
        let attachments = network
            .addresses::<A>()
            .into_iter()
            .map(|attached| (attached.ip, attached.id));
        let recording = table.recording_drops(&attachments.collect());
        match recording.load(old) {
            Ok(()) => return Ok((recording, true)),
            Err(error) if recording == table => return Err(io::Error::other(error)),
            Err(error) => tracing::warn!(%error, "Could not load the rules that record what network policies drop"),
        }
    }
    table.load(old).map_err(io::Error::other)?;
    Ok((table, is_empty))
}

/// Returns the node's rules, and the namespaces whose policies select too many pods.
fn node_table<A: Address>(snapshot: &Snapshot, node_sources: [A; 2]) -> (TableOf<A>, BTreeSet<String>) {
    let Snapshot {
        policies,
        peers,
        local_objects,
        network,
        ..
    } = snapshot;
    if policies.is_empty() {
        return Default::default();
    }
    let by_uid: HashMap<_, _> = local_objects
        .values()
        .map(|pod| (pod.metadata.uid.as_deref(), pod))
        .collect();
    let local = Vec::from_iter(network.addresses::<A>().iter().map(|attached| {
        PartialObject::from_local_pod(
            by_uid.get(&attached.id.split('.').next()).map(|pod| &***pod),
            attached.ip.to_ip(),
        )
    }));
    rules::table(&Cluster {
        policies,
        namespaces: &peers.namespaces,
        pods: &peers.pods,
        local: &local,
        dns: snapshot.dns,
        node_sources,
    })
}

/// Reports the namespaces in `over_limit` as a problem of the node, and logs those that were not `reported` before.
fn report_ignored_peers(context: &NodeContext, over_limit: &BTreeSet<String>, reported: &BTreeSet<String>) {
    for namespace in over_limit.difference(reported) {
        tracing::error!(
            namespace,
            "Ignored peers of network policies because they select too many pods"
        );
    }
    let namespaces = over_limit
        .iter()
        .map(|namespace| object_name("namespaces", "", namespace));
    context
        .problems
        .set(Problem::PolicyPeersIgnored, problems::list(namespaces));
}

/// Returns only if the masters run a version that does not serve NetworkPolicies.
async fn wait_until_policies_unsupported(context: &NodeContext) {
    loop {
        tokio::time::sleep(RETRY_DELAY).await;
        let group = context.client().get::<Value>("/apis/networking.k8s.io/v1").await;
        if group.map_or_else(
            |error| error.reason() == Some(Reason::NotFound),
            |group| !group.to_string().contains("networkpolicies"),
        ) {
            return;
        }
    }
}
