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
use tokio::sync::watch;
use tokio::time::Instant;
use trierarch_api::Reason;
use trierarch_api::node_problems::object_name;
use trierarch_client::Reflector;
use trierarch_client::reflector::Reflected;
use trierarch_network::policy::TableOf;
use trierarch_network::{Address, PodNetwork};

use self::rules::{Cluster, PartialObject};
use self::watches::{PeerWatches, Peers};
use crate::context::NodeContext;
use crate::node::problems::{self, Problem};
use crate::task;

const POLICIES: &str = "/apis/networking.k8s.io/v1/networkpolicies?outline=true";
const RETRY_DELAY: Duration = Duration::from_secs(1);
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// Lets a new pod wait for its rules. Counts the sync requests, and records the latest request whose rules are loaded
/// in the kernel.
#[derive(Default)]
pub(crate) struct Enforcement {
    requested: watch::Sender<u64>,
    done: watch::Sender<u64>,
}

/// The objects from which the rules are computed.
struct Inputs {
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
    fn update(&mut self, inputs: &Inputs) -> io::Result<BTreeSet<String>> {
        let old = self.table.take();
        let Some(node_sources) = inputs.network.source_addresses_of() else {
            return Ok(BTreeSet::new());
        };
        let (table, over_limit) = node_table(inputs, node_sources);
        let (table, can_record) = load(table, old.as_ref(), &inputs.network, self.can_record)?;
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

pub(crate) async fn enforce(context: Arc<NodeContext>, enforcement: Arc<Enforcement>, local_pods: Reflector<Pod>) {
    // The rules of an earlier agent stay in force until the initial lists have been received.
    let policies = Reflector::<Value>::start(context.client().clone(), POLICIES);
    tokio::select! {
        () = policies.ready() => {}
        () = wait_until_policies_unsupported(&context) => {}
    }
    local_pods.ready().await;
    let Some(network) = context
        .network
        .clone()
        .wait_for(Option::is_some)
        .await
        .ok()
        .and_then(|network| network.clone())
    else {
        return;
    };
    let (mut watches, mut loaded) = (PeerWatches::new(context.client().clone()), Loaded::default());
    let mut reported = BTreeSet::new();
    let (mut service_rules, mut replacements) = (context.floating.subscribe(), 0);
    let mut range_changes = context.network.clone();
    range_changes.mark_unchanged();
    loop {
        // If the Service rules had to be replaced, another program may have flushed all tables.
        if std::mem::replace(&mut replacements, service_rules.borrow().replacements) != replacements {
            (loaded.0.table, loaded.1.table) = (None, None);
        }
        let mut changes = vec![enforcement.requested.subscribe(), policies.changes()];
        let (request_number, policies) = (*changes[0].borrow(), policies.objects());
        changes.extend((!policies.is_empty()).then(|| local_pods.changes()));
        let (local_objects, now) = (local_pods.objects(), Instant::now());
        let mut peers = watches.update(&policies, &local_objects, now).await;
        changes.append(&mut peers.changes);
        if peers.may_load_rules {
            let may_start_pods = peers.may_start_pods;
            let inputs = Inputs {
                policies,
                peers,
                local_objects,
                network: Arc::clone(&network),
                dns: context.addressing.cluster_dns,
            };
            let work = task::spawn_blocking(move || {
                // A failure in one family keeps new pods waiting, but must not leave the other's rules outdated.
                let (ipv4, ipv6) = (loaded.0.update(&inputs), loaded.1.update(&inputs));
                (loaded, ipv4.and_then(|ipv4| Ok(&ipv4 | &ipv6?)))
            });
            let outcome;
            (loaded, outcome) = work
                .await
                .unwrap_or_else(|error| (Loaded::default(), Err(io::Error::other(error))));
            context.problems.record(Problem::PolicyRulesFailed, &outcome);
            let Ok(over_limit) = outcome else {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            report_ignored_peers(&context, &over_limit, &reported);
            reported = over_limit;
            if may_start_pods {
                enforcement.done.send_replace(request_number);
            }
        }
        tokio::select! {
            () = crate::changes::any(&mut changes) => {}
            () = watches.due(now) => {}
            Ok(()) = range_changes.changed() => {}
            _ = service_rules.wait_for(|rules| rules.replacements != replacements) => {}
        }
    }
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
fn node_table<A: Address>(inputs: &Inputs, node_sources: [A; 2]) -> (TableOf<A>, BTreeSet<String>) {
    let Inputs {
        policies,
        peers,
        local_objects,
        network,
        ..
    } = inputs;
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
        dns: inputs.dns,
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
