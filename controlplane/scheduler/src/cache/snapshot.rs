//! The scheduler's live cache of nodes and the pods placed on them. It is updated incrementally with each change.
//! Unlike kube-scheduler's snapshot, it is not a separate copy that is refreshed for each scheduling attempt.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use trierarch_api::Object;

pub use super::node_row::{NodeRow, Taint};
use super::row_totals::RowTotals;
use crate::budgets::Budgets;
use crate::cluster::PodId;
use crate::label_index::{LabelIndex, add_count};
use crate::placed_labels::PlacedLabels;
use crate::pod::PodInfo;
use crate::scores::Fingerprints;
use crate::topology::{Counts, Excluded, Index, PodGroup};

const ANY_NAMESPACE: &str = "*";

/// All nodes, and the pods that are placed on them.
#[derive(Clone, Debug, Default)]
pub struct Nodes {
    rows: Vec<NodeRow>,
    /// Has the same order as `rows`.
    fingerprints: Vec<Fingerprints>,
    /// Has the same order as `rows`.
    totals: Vec<RowTotals>,
    /// The number of placed pods that use each claim, by the claim's namespace and name.
    claim_users: HashMap<(String, String), i64>,
    /// The row index of each node, by node name.
    by_name: HashMap<String, usize>,
    /// The row index of each placed pod's node, by pod UID.
    placed: HashMap<String, usize>,
    /// For each controller's UID, the number of its pods on each row. Terminating pods do not count.
    replicas: HashMap<String, BTreeMap<usize, i64>>,
    /// The number of rows that have a Node object.
    node_count: usize,
    /// The number of placed pods with required anti-affinity. While it is zero, the check for them is skipped.
    with_anti_affinity: usize,
    /// The placed pods that affect the affinity score, by [`scored_namespace`] and UID: those with preferred affinity or
    /// anti-affinity, or required affinity.
    with_scored_affinity: HashMap<String, HashMap<String, Arc<PodInfo>>>,
    /// The pod counts per topology domain, for affinity, anti-affinity and spread constraints.
    index: Index,
    /// The labels of the placed pods. A node's labels are in its row.
    labels: PlacedLabels,
    by_label: LabelIndex,
    pub(crate) budgets: Budgets,
}

impl Nodes {
    /// Returns all rows. Rows without a Node object are not candidates for scheduling.
    pub fn rows(&self) -> &[NodeRow] {
        &self.rows
    }

    pub(crate) fn fingerprints(&self, row: usize) -> &Fingerprints {
        &self.fingerprints[row]
    }

    pub(crate) fn totals(&self, row: usize) -> &RowTotals {
        &self.totals[row]
    }

    /// Returns whether a placed pod uses a claim.
    pub(crate) fn is_claim_used(&self, namespace: &str, name: &str) -> bool {
        self.claim_users.contains_key(&(namespace.to_owned(), name.to_owned()))
    }

    /// Makes room for a number of pods that are about to be placed.
    pub(crate) fn reserve(&mut self, pods: usize) {
        self.placed.reserve(pods);
        self.labels.reserve(pods);
    }

    /// Returns the number of nodes.
    pub fn count(&self) -> usize {
        self.node_count
    }

    /// Returns the position of the named node in [`Self::rows`].
    pub fn index(&self, name: &str) -> Option<usize> {
        self.by_name.get(name).copied()
    }

    /// Returns whether any placed pod has required anti-affinity.
    pub fn has_anti_affinity(&self) -> bool {
        self.with_anti_affinity > 0
    }

    /// Returns whether any placed pod has affinity terms that affect the scores of other pods.
    pub fn has_scored_affinity(&self) -> bool {
        !self.with_scored_affinity.is_empty()
    }

    /// Returns the placed pods whose affinity terms may affect the scores of the pods in a namespace.
    pub(crate) fn pods_with_scored_affinity(&self, namespace: &str) -> impl Iterator<Item = &Arc<PodInfo>> {
        let groups = [namespace, ANY_NAMESPACE].map(|name| self.with_scored_affinity.get(name));
        groups.into_iter().flatten().flat_map(HashMap::values)
    }

    /// Returns the indexes of the rows that may have pods of a group, in order.
    pub(crate) fn rows_with(&self, group: &PodGroup) -> Vec<usize> {
        group.possible_rows(&self.by_label, &self.labels, self.rows.len())
    }

    /// Returns the row on which a pod is placed.
    pub(crate) fn row_of(&self, pod: &PodInfo) -> Option<&NodeRow> {
        self.rows.get(*self.placed.get(&pod.id.uid)?)
    }

    /// Builds the per-domain pod counts that the affinity, anti-affinity and spread constraints of `pod` need.
    pub fn prepare(&mut self, pod: &PodInfo) {
        let needs_counts =
            !(pod.near.is_empty() && pod.away.is_empty() && pod.spread.is_empty() && pod.prefers.is_empty());
        if needs_counts {
            self.by_label.build_once(&self.rows, &self.labels);
        }
        if needs_counts || self.has_anti_affinity() {
            self.index.prepare(pod, &self.rows, &self.labels, &self.by_label);
        }
    }

    /// Returns the combined size of the pod-to-row map and the pod label cache, for the gauge `trierarch_live_objects`.
    /// This is not the number of pods, because a pod can have an entry in both.
    pub(crate) fn pod_entries(&self) -> usize {
        self.placed.len() + self.labels.count()
    }

    /// Returns the number of distinct required anti-affinity terms of placed pods that the topology counts hold.
    pub(crate) fn anti_affinity_terms(&self) -> usize {
        self.index.anti_affinity_terms()
    }

    /// Returns the number of a controller's pods on each row that has any.
    pub(crate) fn replicas(&self, owner: &str) -> Option<&BTreeMap<usize, i64>> {
        self.replicas.get(owner)
    }

    /// Returns the labels of the placed pods.
    pub(crate) fn labels(&self) -> &PlacedLabels {
        &self.labels
    }

    /// Returns the labels of the placed pods, mutably. A pod's labels must not change while it is placed, because the
    /// topology counts depend on them.
    pub(crate) fn labels_mut(&mut self) -> &mut PlacedLabels {
        &mut self.labels
    }

    /// Returns the number of placed pods that match `group` in each topology domain, or `None` if these counts have not
    /// been built (see [`Self::prepare`]).
    pub(crate) fn members(&self, group: &PodGroup) -> Option<Counts<'_>> {
        self.index.members(group)
    }

    pub(crate) fn anti_affinity_against(&self, pod: &PodInfo) -> Vec<Excluded<'_>> {
        self.index.anti_affinity_against(pod, &self.labels)
    }

    /// Adds, updates or removes a namespace.
    pub(crate) fn set_namespace(&mut self, name: &str, namespace: Option<Arc<Object>>) {
        let has_other_labels = self.labels.set_namespace(name, namespace);
        if has_other_labels {
            self.index.forget_namespace_selections();
        }
    }

    /// Adds or updates a node.
    pub fn set_node(&mut self, node: &Object) {
        let index = self.row_for(&node.name);
        self.node_count += usize::from(!self.rows[index].present);
        if self.rows[index].present && self.rows[index].labels == node.labels {
            self.rows[index].update_from(node);
        } else {
            let update = |row: &mut NodeRow| row.update_from(node);
            self.index.change_row(index, &mut self.rows, &self.labels, update);
        }
        self.fingerprints[index] = Fingerprints::of(&self.rows[index]);
    }

    /// Removes a node. Its row is kept until its pods are gone.
    pub fn remove_node(&mut self, name: &str) {
        let Some(index) = self.index(name) else { return };
        self.node_count -= usize::from(self.rows[index].present);
        self.index.change_row(index, &mut self.rows, &self.labels, |row| {
            row.present = false;
            row.labels.clear();
        });
        if self.rows[index].pods.is_empty() {
            self.drop_row(index);
        }
    }

    /// Places a pod on a node, and removes it from any previous node.
    pub fn place(&mut self, node: &str, pod: Arc<PodInfo>) {
        self.unplace(&pod.id);
        let index = self.row_for(node);
        self.placed.insert(pod.id.uid.clone(), index);
        self.with_anti_affinity += usize::from(!pod.away.is_empty());
        if let Some(namespace) = scored_namespace(&pod) {
            let pods = self.with_scored_affinity.entry(namespace.to_owned()).or_default();
            pods.insert(pod.id.uid.clone(), Arc::clone(&pod));
        }
        self.by_label.count(&pod, index, &self.labels, 1);
        self.index.count(&pod, index, &self.rows, &self.labels, 1);
        count_replica(&mut self.replicas, &pod, index, 1);
        count_claims(&mut self.claim_users, &pod, 1);
        self.totals[index].add(&pod);
        self.rows[index].add(pod);
    }

    /// Removes a pod from its node. Returns whether it was placed.
    pub fn unplace(&mut self, id: &PodId) -> bool {
        let Some(index) = self.placed.remove(&id.uid) else {
            return false;
        };
        if let Some(pod) = self.rows[index].remove(id) {
            self.with_anti_affinity -= usize::from(!pod.away.is_empty());
            if let Some(namespace) = scored_namespace(&pod)
                && let Some(pods) = self.with_scored_affinity.get_mut(namespace)
                && pods.remove(&id.uid).is_some()
                && pods.is_empty()
            {
                self.with_scored_affinity.remove(namespace);
            }
            self.by_label.count(&pod, index, &self.labels, -1);
            self.index.count(&pod, index, &self.rows, &self.labels, -1);
            count_replica(&mut self.replicas, &pod, index, -1);
            count_claims(&mut self.claim_users, &pod, -1);
            self.totals[index].remove(&pod);
        }
        if !self.rows[index].present && self.rows[index].pods.is_empty() {
            self.drop_row(index);
        }
        true
    }

    /// Returns whether a pod is placed on a node.
    pub fn is_placed(&self, id: &PodId) -> bool {
        self.has_pod(&id.uid)
    }

    pub(crate) fn has_pod(&self, uid: &str) -> bool {
        self.placed.contains_key(uid)
    }

    fn row_for(&mut self, name: &str) -> usize {
        if let Some(index) = self.index(name) {
            return index;
        }
        self.index.push_row();
        self.totals.push(RowTotals::default());
        self.rows.push(NodeRow {
            name: name.to_owned(),
            ..NodeRow::default()
        });
        self.fingerprints.push(Fingerprints::default());
        self.by_name.insert(name.to_owned(), self.rows.len() - 1);
        self.rows.len() - 1
    }

    fn drop_row(&mut self, index: usize) {
        self.index.swap_remove_row(index);
        self.totals.swap_remove(index);
        let removed = self.rows.swap_remove(index);
        self.fingerprints.swap_remove(index);
        self.by_name.remove(&removed.name);
        if let Some(moved) = self.rows.get(index) {
            self.by_name.insert(moved.name.clone(), index);
            for pod in moved.visit_pods() {
                for (row, change) in [(self.rows.len(), -1), (index, 1)] {
                    count_replica(&mut self.replicas, pod, row, change);
                    self.by_label.count(pod, row, &self.labels, change);
                }
                self.placed.insert(pod.id.uid.clone(), index);
            }
        }
    }
}

/// Returns the namespace whose pods are scored by the affinity terms of a placed pod: its own, or [`ANY_NAMESPACE`].
/// Returns `None` if it has no such terms.
fn scored_namespace(pod: &PodInfo) -> Option<&str> {
    let mut terms = pod.prefers.iter().map(|(_, term)| term).chain(&pod.near).peekable();
    terms.peek()?;
    let own = pod.id.namespace.as_str();
    let is_local =
        terms.all(|term| !term.all_namespaces && term.namespace_selector.is_none() && term.namespaces == [own]);
    Some(if is_local { own } else { ANY_NAMESPACE })
}

fn count_replica(replicas: &mut HashMap<String, BTreeMap<usize, i64>>, pod: &PodInfo, row: usize, change: i64) {
    let Some(owner) = pod.owner.as_ref().filter(|_| !pod.deleting) else {
        return;
    };
    let Some(rows) = replicas.get_mut(owner) else {
        return replicas.extend((change > 0).then(|| (owner.clone(), BTreeMap::from([(row, change)]))));
    };
    add_count(rows, row, change);
    if rows.is_empty() {
        replicas.remove(owner);
    }
}

fn count_claims(users: &mut HashMap<(String, String), i64>, pod: &PodInfo, change: i64) {
    for claim in &pod.claims {
        let key = (pod.id.namespace.clone(), claim.clone());
        let count = users.remove(&key).unwrap_or(0) + change;
        users.extend((count > 0).then_some((key, count)));
    }
}
