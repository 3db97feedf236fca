//! The scheduler's logic, without I/O: it receives changes, selects nodes, assumes the placements, and returns the
//! writes to perform.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use jiff::Timestamp;
pub(crate) use trierarch_api::resources::PODS;
use trierarch_api::resources::{NAMESPACES, NODES};
use trierarch_api::snapshot::Change;
use trierarch_api::{GroupResource, Object, ObjectKey, Snapshot, volumes};

use crate::budgets::BUDGETS;
use crate::cluster::PodId;
use crate::filters::{Refusal, fits};
use crate::nominations::Nominations;
use crate::place::{Placement, Search};
use crate::placed_reader::PlacedReader;
use crate::pod::PodInfo;
use crate::preempt::{preempt, used_after_preemption};
use crate::queue::{ClusterEvent, Queue};
use crate::snapshot::Nodes;
use crate::volumes::{ClaimConstraints, Volumes, transferred_claim};

/// Returns the resources that the scheduler reads.
pub(crate) fn resources() -> impl Iterator<Item = GroupResource> {
    Volumes::RESOURCES.into_iter().chain([NAMESPACES, BUDGETS, NODES, PODS])
}

/// The settings of the scheduler.
#[derive(Clone, Debug)]
pub struct Config {
    /// The `spec.schedulerName` of the pods that this scheduler places.
    pub scheduler_name: String,
    /// The seed for breaking ties between nodes with the same score.
    pub seed: u64,
    /// The maximum number of effects that are performed concurrently.
    pub in_flight_max: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            scheduler_name: "default-scheduler".to_owned(),
            seed: 0,
            in_flight_max: 256,
        }
    }
}

/// The writes to perform for one pod.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Bind the pod to a node. The caller reports the result to [`Core::bound`].
    Bind { pod: Arc<PodInfo>, node: String },
    /// Mark the pod as unschedulable, and evict any victims of preemption.
    Refuse {
        pod: Arc<PodInfo>,
        /// The message for the pod's condition and Event.
        message: String,
        /// The nominated node, on which pods are being preempted.
        nominate: Option<String>,
        /// The pods to preempt.
        victims: Vec<Arc<PodInfo>>,
    },
    /// Select a node for the pod's unbound claims. The pod is bound once they have volumes there. The caller reports a
    /// failure to [`Core::selection_failed`].
    SelectNode { claims: Vec<Arc<Object>>, node: String },
    /// Report in the pod's condition that scheduling gates block it.
    Gate { pod: Arc<PodInfo> },
}

/// The scheduler's state.
pub struct Core {
    config: Config,
    nodes: Nodes,
    queue: Queue,
    search: Search,
    /// The pods that have been assigned to a node, but whose binding has not been observed yet, by UID.
    assumed: HashMap<String, Arc<PodInfo>>,
    gated_to_report: Vec<Arc<PodInfo>>,
    decisions: u64,
    nominated: Nominations,
    volumes: Volumes,
    /// The pending pods that have claims, by UID. A pod is retried immediately when one of its claims changes.
    pods_with_claims: BTreeMap<String, Arc<PodInfo>>,
    /// Whether [`PodInfo::labels`] of placed pods is filled in for callers of [`Core::nodes`].
    copies_labels: bool,
    placed_reader: PlacedReader,
    shortfall: Option<String>,
    /// The pod of the last call of [`Core::next`].
    last_tried: Option<Arc<PodInfo>>,
    /// The UIDs of the pending pods that are left out of the queue, because scheduling them panicked.
    set_aside: HashSet<String>,
}

impl Core {
    /// Creates a core with no nodes and no pods.
    pub fn new(config: Config) -> Self {
        Self {
            config,
            nodes: Nodes::default(),
            queue: Queue::default(),
            search: Search::default(),
            assumed: HashMap::new(),
            gated_to_report: Vec::new(),
            decisions: 0,
            nominated: Nominations::default(),
            volumes: Volumes::default(),
            pods_with_claims: BTreeMap::new(),
            copies_labels: true,
            placed_reader: PlacedReader::default(),
            shortfall: None,
            last_tried: None,
            set_aside: HashSet::new(),
        }
    }

    /// Creates a core that keeps no copy of the labels of placed pods. Masters run this one.
    pub fn without_label_copies(config: Config) -> Self {
        Self {
            copies_labels: false,
            ..Self::new(config)
        }
    }

    /// Rebuilds the state from a snapshot. Only assumed and nominated pods are carried over.
    pub fn resync(&mut self, view: &dyn Snapshot, now: Timestamp) {
        self.nodes = Nodes::default();
        self.queue = Queue::default();
        self.volumes = Volumes::default();
        self.pods_with_claims.clear();
        for object in Volumes::RESOURCES.iter().flat_map(|resource| view.list(resource, None)) {
            isolate(&object, || self.volumes.set(object.key(), Some(Arc::clone(&object))));
        }
        for namespace in view.list(&NAMESPACES, None) {
            self.nodes.set_namespace(&namespace.name, Some(Arc::clone(&namespace)));
        }
        for budget in view.list(&BUDGETS, None) {
            isolate(&budget, || self.nodes.budgets.set(&budget));
        }
        for node in view.list(&NODES, None) {
            isolate(&node, || self.nodes.set_node(&node));
        }
        let (assumed, nominated) = (std::mem::take(&mut self.assumed), std::mem::take(&mut self.nominated));
        let pods = view.list(&PODS, None);
        self.nodes.reserve(pods.len());
        for pod in pods {
            match assumed.get(&pod.uid.0) {
                Some(info) if info.node.is_some() && pod.pod().node.is_empty() => self.assume(Arc::clone(info)),
                _ if pod.pod().is_finished() => {}
                _ if !pod.pod().node.is_empty() => _ = isolate(&pod, || self.count_placed(&pod)),
                _ => _ = isolate(&pod, || self.pod_changed(None, Some(&pod), now)),
            }
        }
        for (node, pod) in nominated.into_all().filter(|(_, pod)| self.queue.contains(&pod.id.uid)) {
            self.nominated.insert(node, pod, &mut self.nodes);
        }
    }

    /// Forgets the pods that wait for a node.
    pub(crate) fn forget_pending(&mut self) {
        self.queue = Queue::default();
        self.gated_to_report = Vec::new();
    }

    /// Queues the pods that wait for a node.
    pub(crate) fn read_pending(&mut self, view: &dyn Snapshot, now: Timestamp) {
        for pod in view.list(&PODS, None).iter().filter(|pod| pod.pod().node.is_empty()) {
            isolate(pod, || self.pod_changed(None, Some(pod), now));
        }
    }

    /// Leaves the pod of the last call of [`Core::next`] out of the queue from the next resync on, and returns it.
    pub(crate) fn set_aside_last(&mut self) -> Option<Arc<PodInfo>> {
        self.last_tried
            .take()
            .inspect(|pod| _ = self.set_aside.insert(pod.id.uid.clone()))
    }

    /// Lets the next resync queue the pods that were set aside. Returns whether there were any.
    pub(crate) fn readmit(&mut self) -> bool {
        !std::mem::take(&mut self.set_aside).is_empty()
    }

    /// Applies a change of one object.
    pub fn changed(&mut self, change: &Change, now: Timestamp) {
        let (old, new) = (change.old.as_deref(), change.new.as_deref());
        if change.resource == PODS {
            self.pod_changed(old, change.new.as_ref(), now);
        } else if change.resource == NODES {
            match (old, new) {
                (_, Some(node)) => {
                    self.nodes.set_node(node);
                    if old.is_none_or(|old| node_change_affects_scheduling(old, node)) {
                        self.queue.on_event(ClusterEvent::Node, now);
                    }
                }
                (Some(node), None) => self.nodes.remove_node(&node.name),
                (None, None) => {}
            }
        } else if change.resource == NAMESPACES {
            if let Some(namespace) = new.or(old) {
                self.nodes.set_namespace(&namespace.name, change.new.clone());
            }
            if old.zip(new).is_some_and(|(old, new)| old.labels != new.labels) {
                // For affinity terms that select namespaces, the namespace's pods have appeared or disappeared.
                self.queue.on_event(ClusterEvent::PodCame, now);
                self.queue.on_event(ClusterEvent::PodLeft, now);
            }
        } else if change.resource == BUDGETS {
            match (old, new) {
                (_, Some(budget)) => self.nodes.budgets.set(budget),
                (Some(budget), None) => self.nodes.budgets.remove(budget),
                (None, None) => {}
            }
        } else if let Some(key) = new
            .or(old)
            .filter(|_| Volumes::RESOURCES.contains(&change.resource))
            .map(Object::key)
        {
            self.storage_changed(&key, now);
            // The application is down until its pods are placed, so they skip their backoff.
            if key.resource == volumes::VOLUMES
                && let Some(claim) = old.zip(new).and_then(|(old, new)| transferred_claim(old, new))
            {
                self.storage_changed(&claim, now);
            }
            self.volumes.set(key, change.new.clone());
        }
    }

    fn storage_changed(&mut self, key: &ObjectKey, now: Timestamp) {
        if key.resource != volumes::CLAIMS {
            return self.queue.on_event(ClusterEvent::Storage, now);
        }
        for (uid, pod) in self.pods_with_claims.extract_if(.., |_, pod| {
            pod.id.namespace == key.namespace && pod.claims.contains(&key.name)
        }) {
            self.queue.remove(&uid);
            self.queue.upsert(pod, now);
        }
    }

    fn pod_changed(&mut self, old: Option<&Object>, new: Option<&Arc<Object>>, now: Timestamp) {
        // A later pod with the same name but another UID is a different pod.
        let (old_version, removed_pod) = if old.map(|old| &old.uid) == new.map(|new| &new.uid) {
            (old, None)
        } else {
            (None, old)
        };
        if let Some(removed) = removed_pod {
            self.remove_pod(removed, now);
        }
        let Some(pod) = new else { return };
        let summary = pod.pod();
        if summary.is_finished() || (summary.node.is_empty() && pod.deletion_timestamp.is_some()) {
            self.remove_pod(pod, now);
        } else if !summary.node.is_empty() {
            self.placed_pod_changed(old_version, pod, now);
        } else if summary.scheduler == self.config.scheduler_name
            && !self.assumed.contains_key(&pod.uid.0)
            && !self.set_aside.contains(&pod.uid.0)
        {
            let (uid, pod) = (&pod.uid.0, Arc::new(PodInfo::of(pod)));
            if pod.gated && old.is_none() {
                self.gated_to_report.push(Arc::clone(&pod));
            }
            self.pods_with_claims
                .entry(pod.id.uid.clone())
                .and_modify(|existing| *existing = Arc::clone(&pod));
            self.queue.upsert(pod, now);
            self.skip_backoff_if_preempted(uid);
        }
    }

    /// Skips the backoff of a pod whose victims are gone. The pod's status must already name the nominated node,
    /// because that is the last write of [`Effect::Refuse`] and must not follow the binding.
    fn skip_backoff_if_preempted(&mut self, uid: &str) {
        let Some((node, pod)) = self
            .nominated
            .newly_nominated_node(uid)
            .zip(self.queue.backing_off(uid))
        else {
            return;
        };
        let Some(row) = self.nodes.index(node).map(|index| &self.nodes.rows()[index]) else {
            return;
        };
        let mut requested_by_others = row.requested.clone();
        requested_by_others.remove(&pod.request);
        if pod.nominated.as_deref() == Some(node) && fits(&pod.request, &row.allocatable, &requested_by_others) {
            self.queue.activate(uid);
        }
    }

    fn placed_pod_changed(&mut self, old: Option<&Object>, pod: &Arc<Object>, now: Timestamp) {
        let uid = &pod.uid.0;
        self.queue.remove(uid);
        self.nominated.remove(uid, &mut self.nodes);
        self.pods_with_claims.remove(uid);
        let (was_assumed, was_placed) = (self.assumed.remove(uid).is_some(), self.nodes.has_pod(uid));
        // Compare with the labels that were counted, not with `old`. After a resync, changes arrive that the snapshot
        // already included.
        let needs_recount = !was_placed
            || was_assumed
            || self.nodes.labels().differ_from(pod)
            || old.is_none_or(|old| affects_accounting(old, pod));
        if needs_recount {
            self.nodes.unplace(&PodId::from_object(pod));
            self.count_placed(pod);
        } else {
            self.nodes.labels_mut().set(pod);
        }
        if !was_placed || old.is_some_and(|old| old.labels != pod.labels) {
            self.queue.on_event(ClusterEvent::PodCame, now);
        }
    }

    /// Adds a bound pod that is not placed yet to its node.
    fn count_placed(&mut self, pod: &Arc<Object>) {
        self.nodes.labels_mut().set(pod);
        let info = self.placed_reader.read(pod, self.copies_labels);
        self.nodes.place(&pod.pod().node, info);
    }

    fn remove_pod(&mut self, pod: &Object, now: Timestamp) {
        let id = &PodId::from_object(pod);
        self.pods_with_claims.remove(&id.uid);
        self.queue.remove(&id.uid);
        self.assumed.remove(&id.uid);
        if self.nominated.remove(&id.uid, &mut self.nodes) || self.nodes.unplace(id) {
            self.retry_after_departure(&pod.pod().node, now);
            self.nominated
                .pods_on(&pod.pod().node, &self.nodes)
                .iter()
                .for_each(|uid| self.skip_backoff_if_preempted(uid));
        }
        self.nodes.labels_mut().remove(&id.uid);
    }

    /// Retries the waiting pods that may fit now that a pod has left this node.
    fn retry_after_departure(&mut self, node: &str, now: Timestamp) {
        let Some(index) = self.nodes.index(node) else {
            return self.queue.on_event(ClusterEvent::PodLeft, now);
        };
        let row = &self.nodes.rows()[index];
        let has_room = |pod: &PodInfo| {
            // The request of a nominated pod is already counted on its node.
            self.nominated.contains(&pod.id.uid)
                || fits(&pod.request, &row.allocatable, &row.requested)
                || used_after_preemption(pod, index, &self.nodes).is_some()
        };
        self.queue.on_room_freed(&has_room, now);
    }

    /// Schedules the next pod and returns the writes to perform, or `None` if no pod can be tried now.
    pub fn next(&mut self, now: Timestamp) -> Option<Effect> {
        (self.shortfall, self.last_tried) = (None, None);
        if let Some(pod) = self.gated_to_report.pop() {
            return Some(Effect::Gate { pod });
        }
        let (pod, _) = self.queue.pop(now)?;
        self.last_tried = Some(Arc::clone(&pod));
        let _span = self.attempt_span().entered();
        let suspended = self.nominated.suspend_for(&pod, &mut self.nodes);
        let effect = if pod.claims.is_empty() {
            self.place(pod, Vec::new(), now)
        } else {
            self.place_with_claims(pod, now)
        };
        self.nominated.restore(&suspended, &mut self.nodes);
        Some(effect)
    }

    /// Returns a span for the pod of the last call of [`Core::next`].
    pub(crate) fn attempt_span(&self) -> tracing::Span {
        self.last_tried.as_ref().map_or_else(tracing::Span::none, |pod| {
            tracing::debug_span!("schedule", namespace = pod.id.namespace, pod = pod.id.name)
        })
    }

    /// Returns the number of pods that can be tried now.
    pub(crate) fn ready_pods(&self) -> usize {
        self.queue.ready_len()
    }

    /// Returns what the closest node lacks, if the last call of [`Core::next`] refused a pod for lack of resources.
    pub(crate) fn shortfall(&self) -> Option<&str> {
        self.shortfall.as_deref()
    }

    fn place_with_claims(&mut self, pod: Arc<PodInfo>, now: Timestamp) -> Effect {
        self.pods_with_claims.insert(pod.id.uid.clone(), Arc::clone(&pod));
        match self.volumes.claim_constraints(&pod, &self.nodes) {
            Ok(ClaimConstraints { terms, unbound }) => self.place(
                Arc::new(PodInfo {
                    volume_terms: terms,
                    ..PodInfo::clone(&pod)
                }),
                unbound,
                now,
            ),
            Err(reason) => {
                self.nominated.remove(&pod.id.uid, &mut self.nodes);
                // Another pod may be using the claim, so retry on the same events as for a port conflict.
                self.queue
                    .refused(&pod.id.uid, vec![Refusal::NoVolume, Refusal::Ports], now);
                Effect::Refuse {
                    pod,
                    message: format!("0/{} nodes are available: {reason}.", self.nodes.count()),
                    nominate: None,
                    victims: Vec::new(),
                }
            }
        }
    }

    fn place(&mut self, pod: Arc<PodInfo>, mut unbound: Vec<Arc<Object>>, now: Timestamp) -> Effect {
        self.decisions = self.decisions.wrapping_add(1);
        let seed = self.config.seed ^ self.decisions;
        let placement = self.search.place(&pod, &mut self.nodes, seed);
        match placement {
            Placement::On(index) if !unbound.is_empty() => {
                let node = self.nodes.rows()[index].name.clone();
                self.queue.refused(&pod.id.uid, vec![Refusal::NoVolume], now);
                self.nominated.insert(node.clone(), pod, &mut self.nodes);
                unbound.retain(|claim| claim.value()["metadata"]["annotations"][volumes::SELECTED_NODE].is_null());
                Effect::SelectNode { claims: unbound, node }
            }
            Placement::On(index) => {
                let node = self.nodes.rows()[index].name.clone();
                self.nominated.remove(&pod.id.uid, &mut self.nodes);
                self.pods_with_claims.remove(&pod.id.uid);
                let placed = Arc::new(PodInfo {
                    node: Some(node.clone()),
                    ..PodInfo::clone(&pod)
                });
                self.assume(placed);
                Effect::Bind { pod, node }
            }
            Placement::Nowhere(refused) => {
                self.shortfall = self.search.shortfall(&pod, &self.nodes);
                let may_preemption_help = refused.kinds.iter().any(|kind| kind.preemption_may_help());
                let result = if may_preemption_help || refused.nodes > 0 {
                    preempt(&pod, &mut self.nodes)
                } else {
                    Err(String::new())
                };
                let (message, nominate, victims) = match result {
                    Ok(found) => {
                        self.nominated
                            .insert(found.node.clone(), Arc::clone(&pod), &mut self.nodes);
                        (refused.message(""), Some(found.node), found.victims)
                    }
                    Err(preemption_message) => (refused.message(&preemption_message), None, Vec::new()),
                };
                self.queue.refused(&pod.id.uid, refused.kinds, now);
                Effect::Refuse {
                    pod,
                    message,
                    nominate,
                    victims,
                }
            }
        }
    }

    /// Reports that writing the selected node to a claim failed.
    pub fn selection_failed(&mut self, now: Timestamp) {
        self.queue.on_event(ClusterEvent::Storage, now);
    }

    fn assume(&mut self, pod: Arc<PodInfo>) {
        self.assumed.insert(pod.id.uid.clone(), Arc::clone(&pod));
        let node = pod.node.clone().unwrap_or_default();
        self.nodes.place(&node, pod);
    }

    /// Reports the result of a bind.
    pub fn bound(&mut self, pod: &Arc<PodInfo>, succeeded: bool, now: Timestamp) {
        if succeeded {
            self.queue.remove(&pod.id.uid);
            return;
        }
        // If the bind succeeded despite the error, a later change of the pod will show it.
        if self.assumed.remove(&pod.id.uid).is_some() {
            self.nodes.unplace(&pod.id);
            self.queue.on_event(ClusterEvent::PodLeft, now);
            self.queue.failed(&pod.id.uid, now);
        }
    }

    /// Returns whether [`Core::next`] has work to do now.
    pub fn is_ready(&self) -> bool {
        !self.gated_to_report.is_empty() || self.queue.is_ready()
    }

    /// Returns the time at which [`Core::next`] should be called even if nothing changes.
    pub fn next_due(&self) -> Option<Timestamp> {
        self.queue.next_due()
    }

    /// Returns the scheduler's view of the nodes, including assumed and nominated pods.
    pub fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    #[cfg(test)]
    pub(crate) fn nodes_mut(&mut self) -> &mut Nodes {
        &mut self.nodes
    }

    /// Returns the attempts so far to schedule a pod that is not bound yet.
    pub(crate) fn attempts(&self, pod: &PodInfo) -> Option<crate::metrics::Attempts> {
        self.queue.attempts(&pod.id.uid)
    }

    /// Returns the number of pods in the scheduling queue.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Counts what the scheduler holds, by the label `kind` of the gauge `trierarch_live_objects`.
    pub(crate) fn live_objects(&self) -> [(&'static str, usize); 4] {
        let unbound = self.queue.len() + self.assumed.len() + self.nominated.count() + self.pods_with_claims.len();
        [
            ("scheduler_pod_entry", unbound + self.nodes.pod_entries()),
            ("scheduler_node", self.nodes.rows().len()),
            ("scheduler_storage_object", self.volumes.count()),
            ("scheduler_anti_affinity_term", self.nodes.anti_affinity_terms()),
        ]
    }

    /// Returns the configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }
}

/// Runs a step that reads one object. If it panics, logs the object and returns false.
pub(crate) fn isolate(object: &Object, step: impl FnOnce()) -> bool {
    let outcome = catch_unwind(AssertUnwindSafe(step));
    if outcome.is_err() {
        let (kind, namespace, name) = (&*object.kind.kind, &object.namespace, &object.name);
        tracing::error!(
            kind,
            namespace,
            name,
            "Ignored an object because reading it for scheduling panicked"
        );
    }
    outcome.is_ok()
}

/// Returns whether a placed pod must be parsed and counted again. Most changes affect only its status. The caller
/// compares the labels separately.
fn affects_accounting(old: &Object, new: &Object) -> bool {
    !old.has_spec_of(new)
        || old.deletion_timestamp != new.deletion_timestamp
        || old.owner_references != new.owner_references
}

/// Returns whether a change of a node can affect scheduling. Heartbeats and conditions cannot.
fn node_change_affects_scheduling(old: &Object, new: &Object) -> bool {
    let allocatable = |node: &Object| node.value()["status"]["allocatable"].clone();
    old.labels != new.labels
        || !old.has_spec_of(new)
        || (!old.has_status_of(new) && allocatable(old) != allocatable(new))
}
