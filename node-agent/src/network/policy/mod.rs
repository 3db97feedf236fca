//! Keeps the kernel's rules in sync with NetworkPolicies. The cluster's pods and namespaces are watched only while at
//! least one policy exists.

mod rules;

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;
use tokio::sync::watch;
use trierarch_api::Reason;
use trierarch_api::node_problems::object_name;
use trierarch_client::Reflector;
use trierarch_client::reflector::Reflected;
use trierarch_network::PodNetwork;
use trierarch_network::policy::Table;

use self::rules::{Cluster, PartialObject};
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
    let (mut cluster_watches, mut loaded) = (Vec::<Reflector<PartialObject>>::new(), None::<Table>);
    let mut reported = BTreeSet::new();
    let (mut service_rules, mut replacements) = (context.floating.subscribe(), 0);
    let mut range_changes = context.network.clone();
    range_changes.mark_unchanged();
    loop {
        // If the Service rules had to be replaced, another program may have flushed all tables.
        if std::mem::replace(&mut replacements, service_rules.borrow().replacements) != replacements {
            loaded = None;
        }
        let mut changes = vec![enforcement.requested.subscribe(), policies.changes()];
        let (request_number, policies) = (*changes[0].borrow(), policies.objects());
        if policies.is_empty() {
            cluster_watches.clear();
        } else if cluster_watches.is_empty() {
            cluster_watches = ["pods", "namespaces"]
                .map(|plural| Reflector::start(context.client().clone(), format!("/api/v1/{plural}?outline=true")))
                .into();
            futures::future::join_all(cluster_watches.iter().map(Reflector::ready)).await;
        }
        changes.extend(
            cluster_watches
                .iter()
                .map(Reflector::changes)
                .chain((!cluster_watches.is_empty()).then(|| local_pods.changes())),
        );
        let (cluster_objects, local_objects, network, dns) = (
            Vec::from_iter(cluster_watches.iter().map(Reflector::objects)),
            local_pods.objects(),
            Arc::clone(&network),
            context.config.cluster_dns,
        );
        let work = task::spawn_blocking(move || {
            let (table, over_limit) = node_table(&policies, &cluster_objects, &local_objects, &network, dns);
            table.load(loaded.as_ref()).map(|()| (table, over_limit))
        });
        let outcome = work.await.map_or_else(
            |error| Err(io::Error::other(error)),
            |done| done.map_err(io::Error::other),
        );
        context.problems.record(Problem::PolicyRulesFailed, &outcome);
        loaded = outcome.ok().map(|(table, over_limit)| {
            report_ignored_peers(&context, &over_limit, &reported);
            reported = over_limit;
            table
        });
        if loaded.is_some() {
            enforcement.done.send_replace(request_number);
            tokio::select! {
                () = crate::changes::any(&mut changes) => {}
                Ok(()) = range_changes.changed() => {}
                _ = service_rules.wait_for(|rules| rules.replacements != replacements) => {}
            }
        } else {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns the node's rules, and the namespaces whose policies select too many pods. `cluster_objects` holds the
/// cluster's pods and namespaces, or nothing while there are no policies.
fn node_table(
    policies: &Reflected<Value>,
    cluster_objects: &[Arc<Reflected<PartialObject>>],
    local_objects: &Reflected<Pod>,
    network: &PodNetwork,
    dns: Ipv4Addr,
) -> (Table, BTreeSet<String>) {
    let [pods, namespaces] = cluster_objects else {
        return Default::default();
    };
    let by_uid: HashMap<_, _> = local_objects
        .values()
        .map(|pod| (pod.metadata.uid.as_deref(), pod))
        .collect();
    let local = Vec::from_iter(network.list().iter().map(|attached| {
        PartialObject::from_local_pod(
            by_uid.get(&attached.id.split('.').next()).map(|pod| &***pod),
            attached.ip,
        )
    }));
    rules::table(&Cluster {
        policies,
        namespaces,
        pods,
        local: &local,
        dns,
        node_sources: network.source_addresses(),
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
