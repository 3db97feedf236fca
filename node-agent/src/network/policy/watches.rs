//! The watches of the namespaces and pods that the node's policies refer to. A watch is stopped only after those that
//! replace it have loaded, so that a peer that is still allowed never leaves the rules.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;
use trierarch_api::Reason;
use trierarch_client::freshness::Report;
use trierarch_client::reflector::Reflected;
use trierarch_client::{Client, Reflector};

use super::plan::{self, SCOPES_MAX, Scope};
use super::rules::PartialObject;
use crate::task;

/// The time for which the previous rules stay while peers load. After it, the missing peers are denied.
const RULES_DELAY_MAX: Duration = Duration::from_secs(1);
/// The time for which new pods wait while peers load. After it, they start with the missing peers denied.
const START_DELAY_MAX: Duration = Duration::from_secs(10);
/// The time for which all pods are watched after a master has refused a narrower watch.
const FALLBACK_TIME: Duration = Duration::from_secs(600);

pub(super) struct PeerWatches {
    client: Client,
    /// `None` while there are no policies.
    namespaces: Option<Reflector<PartialObject>>,
    pods: BTreeMap<Scope, Reflector<PartialObject>>,
    /// Whether all peers have been known at some time since the agent started.
    has_been_complete: bool,
    loading_since: Option<Instant>,
    fallback_until: Option<Instant>,
}

/// A snapshot of the watches.
#[derive(Default)]
pub(super) struct Peers {
    pub(super) namespaces: Arc<Reflected<PartialObject>>,
    /// The pods of each watch. Watches may overlap.
    pub(super) pods: Vec<Arc<Reflected<PartialObject>>>,
    /// Whether the rules in the kernel are to be replaced with those for these peers.
    pub(super) may_load_rules: bool,
    /// Whether new pods may start with those rules.
    pub(super) may_start_pods: bool,
    /// These fire when the snapshot is outdated.
    pub(super) changes: Vec<watch::Receiver<u64>>,
}

impl PeerWatches {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            namespaces: None,
            pods: BTreeMap::new(),
            has_been_complete: false,
            loading_since: None,
            fallback_until: None,
        }
    }

    /// Starts and stops watches to suit the policies and the node's pods, and returns what is known so far.
    pub(super) async fn update(
        &mut self,
        policies: &Arc<Reflected<Value>>,
        local_pods: &Arc<Reflected<Pod>>,
        now: Instant,
    ) -> Peers {
        let mut peers = Peers::default();
        let is_complete = if policies.is_empty() {
            (self.namespaces, self.pods) = (None, BTreeMap::new());
            true
        } else {
            let start = || Reflector::start(self.client.clone(), "/api/v1/namespaces?outline=true");
            let namespaces = self.namespaces.get_or_insert_with(start);
            peers.changes.push(namespaces.changes());
            let has_namespaces = is_loaded(namespaces);
            peers.namespaces = namespaces.objects();
            let inputs = (
                Arc::clone(policies),
                Arc::clone(&peers.namespaces),
                Arc::clone(local_pods),
            );
            let planned = task::spawn_blocking(move || plan::scopes(&inputs.0, &inputs.1, &inputs.2)).await;
            let needed = planned.unwrap_or_else(|_panic| [Scope::default()].into());
            self.follow(&needed, now, &mut peers) && has_namespaces
        };
        self.has_been_complete |= is_complete;
        self.loading_since = (!is_complete).then(|| self.loading_since.unwrap_or(now));
        // After a restart, the rules of the previous agent know more peers than the watches do.
        let is_over =
            |delay: Duration| self.has_been_complete && self.loading_since.is_none_or(|since| now >= since + delay);
        (peers.may_load_rules, peers.may_start_pods) = (is_over(RULES_DELAY_MAX), is_over(START_DELAY_MAX));
        peers
    }

    /// Returns when [`Self::update`], which was last called at `updated_at`, is due although no object has changed.
    pub(super) async fn due(&self, updated_at: Instant) {
        let delays = [RULES_DELAY_MAX, START_DELAY_MAX].map(|delay| Some(self.loading_since? + delay));
        let deadlines = delays.into_iter().chain([self.fallback_until]).flatten();
        let deadline = deadlines.filter(|deadline| *deadline > updated_at).min();
        let mut reports = self.client.freshness().subscribe();
        let refusal = async { reports.wait_for(|report| self.is_refused(report)).await.is_ok() };
        tokio::select! {
            Some(()) = OptionFuture::from(deadline.map(tokio::time::sleep_until)) => {}
            true = refusal, if self.fallback_until.is_none() => {}
            else => std::future::pending().await,
        }
    }

    /// Watches the `needed` pods and adds them to `peers`. Returns whether all of them are known.
    fn follow(&mut self, needed: &BTreeSet<Scope>, now: Instant, peers: &mut Peers) -> bool {
        self.fallback_until.take_if(|until| *until <= now);
        if self.fallback_until.is_none() && self.is_refused(&self.client.freshness().subscribe().borrow()) {
            tracing::info!("Started to watch all pods, because a master refused a narrower watch");
            self.fallback_until = Some(now + FALLBACK_TIME);
        }
        // Watches that wait to be replaced accumulate if the policies change faster than new watches load.
        let is_wide = !needed.is_empty() && (self.fallback_until.is_some() || self.pods.len() > 2 * SCOPES_MAX);
        let all_pods = BTreeSet::from([Scope::default()]);
        let wanted = if is_wide { &all_pods } else { needed };
        for scope in wanted {
            let start = || Reflector::start(self.client.clone(), scope.path());
            self.pods.entry(scope.clone()).or_insert_with(start);
        }
        // Subscribe first, so that a list that completes from now on causes another update.
        let subscriptions = BTreeMap::from_iter(self.pods.iter().map(|(scope, pods)| (scope.clone(), pods.changes())));
        let is_replaced = wanted.iter().all(|scope| self.pods.get(scope).is_some_and(is_loaded));
        self.pods
            .retain(|scope, pods| wanted.contains(scope) || (!is_replaced && is_loaded(pods)));
        let kept = subscriptions
            .into_iter()
            .filter(|(scope, _)| self.pods.contains_key(scope));
        peers.changes.extend(kept.map(|(_, changes)| changes));
        let has = |scope: &Scope| self.pods.get(scope).is_some_and(is_loaded);
        let is_complete = needed
            .iter()
            .all(|scope| has(scope) || scope.wider().any(|wider| has(&wider)));
        peers.pods = self.pods.values().map(Reflector::objects).collect();
        is_complete
    }

    /// Returns whether a master refuses one of the watches. Before release 1.0, masters respond to a namespace with
    /// Forbidden, and to a label selector with BadRequest.
    fn is_refused(&self, report: &Report) -> bool {
        let is_refusal = |reason| matches!(reason, Some(Reason::Forbidden | Reason::BadRequest));
        let is_narrow = |scope: &&Scope| **scope != Scope::default();
        let mut refused = report.stale.iter().filter(|stale| is_refusal(stale.reason));
        refused.any(|stale| {
            self.pods
                .keys()
                .filter(is_narrow)
                .any(|scope| scope.path() == stale.path)
        })
    }
}

fn is_loaded(watch: &Reflector<PartialObject>) -> bool {
    *watch.changes().borrow() > 0
}
