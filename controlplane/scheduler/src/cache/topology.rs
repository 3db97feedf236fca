//! Counts the matching pods in each topology domain. The counts are updated as pods are added and removed, instead of
//! being recomputed for every pod.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};

use trierarch_api::selector::LabelSelector;

use super::domains::Topology;
use crate::cache::node_row::NodeRow;
use crate::label_index::{LabelIndex, add_count};
use crate::placed_labels::PlacedLabels;
use crate::pod::{PodInfo, PodTerm, Spread};

/// The maximum number of pod groups that are counted at a time. Beyond it, all counts are dropped and recomputed on
/// demand.
const GROUPS_MAX: usize = 64;
/// The maximum number of required affinity terms for which counts are kept. Each term's group contains all terms.
const AFFINITY_TERMS_MAX: usize = 8;

/// The pods that a selector matches in a set of namespaces, to be counted by the domains of a topology key. This is
/// unrelated to the PodGroup of gang scheduling.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PodGroup {
    topology_key: String,
    selection: Selection,
    /// Further selections that a pod must match.
    others: Vec<Selection>,
    includes_terminating: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Selection {
    /// The namespaces of the pods, or `None` for all namespaces.
    namespaces: Option<Vec<String>>,
    /// Selects namespaces in addition to `namespaces`.
    namespace_selector: Option<LabelSelector>,
    selector: LabelSelector,
}

impl Selection {
    fn of(term: &PodTerm) -> Self {
        Self {
            namespaces: (!term.all_namespaces).then(|| term.namespaces.clone()),
            namespace_selector: term.namespace_selector.clone(),
            selector: term.selector.clone(),
        }
    }

    fn covers(&self, namespace: &String, labels: &PlacedLabels) -> bool {
        self.namespaces.as_ref().is_none_or(|names| names.contains(namespace))
            || labels.selects_namespace(self.namespace_selector.as_ref(), namespace)
    }

    fn possible_rows(&self, by_label: &LabelIndex, labels: &PlacedLabels, row_count: usize) -> Vec<usize> {
        match (&self.namespaces, &self.namespace_selector) {
            (Some(names), None) => by_label.rows_matching(names.iter(), &self.selector, row_count),
            _ => {
                let names = by_label.namespaces().filter(|name| self.covers(name, labels));
                by_label.rows_matching(names, &self.selector, row_count)
            }
        }
    }
}

impl PodGroup {
    /// Returns the group of pods that a spread constraint of `pod` counts.
    pub(crate) fn spread(spread: &Spread, pod: &PodInfo) -> Self {
        Self {
            topology_key: spread.topology_key.clone(),
            selection: Selection {
                namespaces: Some(vec![pod.id.namespace.clone()]),
                namespace_selector: None,
                selector: spread.selector.clone(),
            },
            others: Vec::new(),
            includes_terminating: false,
        }
    }

    /// Returns the group of pods that an affinity term selects.
    pub(crate) fn term(term: &PodTerm) -> Self {
        Self {
            topology_key: term.topology_key.clone(),
            selection: Selection::of(term),
            others: Vec::new(),
            includes_terminating: true,
        }
    }

    /// Returns, for each required affinity term of `pod`, the group of pods that match all of those terms. Returns
    /// `None` if there are too many terms.
    pub(crate) fn affinity(pod: &PodInfo) -> Option<impl Iterator<Item = Self>> {
        let group = |(index, term): (usize, &PodTerm)| {
            let others = pod.near[..index].iter().chain(&pod.near[index + 1..]);
            Self {
                others: others.map(Selection::of).collect(),
                ..Self::term(term)
            }
        };
        (pod.near.len() <= AFFINITY_TERMS_MAX).then(|| pod.near.iter().enumerate().map(group))
    }

    /// Returns the indexes of the rows that may have pods of this group, in order.
    pub(crate) fn possible_rows(&self, by_label: &LabelIndex, labels: &PlacedLabels, row_count: usize) -> Vec<usize> {
        let rows = self
            .selections()
            .map(|selection| selection.possible_rows(by_label, labels, row_count));
        rows.min_by_key(Vec::len).unwrap_or_default()
    }

    fn selections(&self) -> impl Iterator<Item = &Selection> {
        std::iter::once(&self.selection).chain(&self.others)
    }

    fn matches(&self, pod: &PodInfo, labels: &PlacedLabels) -> bool {
        (self.includes_terminating || !pod.deleting)
            && self.selections().all(|selection| {
                selection.covers(&pod.id.namespace, labels) && selection.selector.matches(labels.for_pod(pod))
            })
    }
}

/// The per-domain counts. They must be told of every change of the rows and of the pods on them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    topologies: HashMap<String, Topology>,
    /// For each group, the number of its pods in each domain.
    members: HashMap<PodGroup, Vec<i64>>,
    /// For each group, the number of pods in each domain that have required anti-affinity to it. Domains without
    /// such pods are left out, because there may be thousands of groups and thousands of domains.
    anti_affinity_counts: HashMap<PodGroup, BTreeMap<usize, i64>>,
}

impl Index {
    /// Follows the addition of a row that has neither a Node object nor pods.
    pub(crate) fn push_row(&mut self) {
        self.topologies.values_mut().for_each(Topology::push_row);
    }

    /// Follows the removal of such a row, whose index the last row takes.
    pub(crate) fn swap_remove_row(&mut self, index: usize) {
        for topology in self.topologies.values_mut() {
            topology.swap_remove_row(index);
        }
    }

    /// Runs `change`, which may alter a row's labels and whether it has a Node object, and moves the row and its pods
    /// to their new domains.
    pub(crate) fn change_row(
        &mut self,
        index: usize,
        rows: &mut [NodeRow],
        labels: &PlacedLabels,
        change: impl FnOnce(&mut NodeRow),
    ) {
        for pod in rows[index].visit_pods() {
            self.count(pod, index, rows, labels, -1);
        }
        change(&mut rows[index]);
        for (key, topology) in &mut self.topologies {
            if topology.is_current(key, index, &rows[index]) {
                continue;
            }
            let (removed, last) = (topology.leave(index), topology.domain_count());
            topology.enter(key, index, &rows[index]);
            for (_, counts) in self.members.iter_mut().filter(|(group, _)| group.topology_key == *key) {
                if let Some(removed) = removed {
                    counts.swap_remove(removed);
                }
                counts.resize(topology.domain_count(), 0);
            }
            let Some(removed) = removed else { continue };
            for (group, holders) in &mut self.anti_affinity_counts {
                if group.topology_key == *key
                    && let Some(count) = holders.remove(&last)
                {
                    holders.insert(removed, count);
                }
            }
        }
        for pod in rows[index].visit_pods() {
            self.count(pod, index, rows, labels, 1);
        }
    }

    /// Drops the counts that depend on the labels of namespaces.
    pub(crate) fn forget_namespace_selections(&mut self) {
        let is_independent = |selection: &Selection| selection.namespace_selector.is_none();
        self.members.retain(|group, _| group.selections().all(is_independent));
    }

    /// Returns the number of distinct anti-affinity terms of placed pods.
    pub(crate) fn anti_affinity_terms(&self) -> usize {
        self.anti_affinity_counts.len()
    }

    /// Builds the counts that are needed to check affinity, anti-affinity and spread constraints for `pod`.
    pub(crate) fn prepare(&mut self, pod: &PodInfo, rows: &[NodeRow], labels: &PlacedLabels, by_label: &LabelIndex) {
        let spreads = pod.spread.iter().map(|spread| PodGroup::spread(spread, pod));
        let terms = pod.away.iter().chain(pod.prefers.iter().map(|(_, term)| term));
        let affinity = PodGroup::affinity(pod).into_iter().flatten();
        let groups: Vec<PodGroup> = spreads.chain(terms.map(PodGroup::term)).chain(affinity).collect();
        let missing = groups.iter().filter(|group| !self.members.contains_key(group)).count();
        if missing > 0 && self.members.len() + missing > GROUPS_MAX {
            self.members.clear();
        }
        if self.topologies.len() > GROUPS_MAX {
            let used: HashSet<&String> = self
                .members
                .keys()
                .chain(self.anti_affinity_counts.keys())
                .map(|group| &group.topology_key)
                .collect();
            self.topologies.retain(|key, _| used.contains(key));
        }
        for group in groups {
            if self.members.contains_key(&group) {
                continue;
            }
            let topology = topology(&mut self.topologies, &group.topology_key, rows);
            let mut counts = vec![0; topology.domain_count()];
            for index in group.possible_rows(by_label, labels, rows.len()) {
                if let Some(domain) = topology.domain(index) {
                    let members = rows[index]
                        .visit_pods()
                        .filter(|other| group.matches(other, labels))
                        .count();
                    counts[domain] += i64::try_from(members).unwrap_or(i64::MAX);
                }
            }
            self.members.insert(group, counts);
        }
    }

    /// Adds `change` to every count that includes `pod`: 1 when the pod is placed on the node at `row`, and -1 when it
    /// is removed from that node.
    pub(crate) fn count(&mut self, pod: &PodInfo, row: usize, rows: &[NodeRow], labels: &PlacedLabels, change: i64) {
        for (group, counts) in &mut self.members {
            let domain = self
                .topologies
                .get(&group.topology_key)
                .and_then(|topology| topology.domain(row));
            if let Some(count) = domain.and_then(|domain| counts.get_mut(domain))
                && group.matches(pod, labels)
            {
                *count += change;
            }
        }
        self.count_anti_affinity(pod, row, rows, change);
    }

    fn count_anti_affinity(&mut self, pod: &PodInfo, row: usize, rows: &[NodeRow], change: i64) {
        for term in &pod.away {
            let group = PodGroup::term(term);
            let topology = topology(&mut self.topologies, &group.topology_key, rows);
            let Some(domain) = topology.domain(row) else { continue };
            let mut holders = match self.anti_affinity_counts.entry(group) {
                Entry::Occupied(holders) => holders,
                Entry::Vacant(vacant) => vacant.insert_entry(BTreeMap::new()),
            };
            add_count(holders.get_mut(), domain, change);
            // Remove unused entries, because every pod that is scheduled is compared with every entry.
            if holders.get().is_empty() {
                holders.remove();
            }
        }
    }

    /// Returns the number of a group's pods in each domain, if the group is counted.
    pub(crate) fn members(&self, group: &PodGroup) -> Option<Counts<'_>> {
        Some(Counts {
            topology: self.topologies.get(&group.topology_key)?,
            counts: self.members.get(group)?,
        })
    }

    /// Returns the per-domain counts of the placed pods whose anti-affinity matches `pod`.
    pub(crate) fn anti_affinity_against(&self, pod: &PodInfo, labels: &PlacedLabels) -> Vec<Excluded<'_>> {
        self.anti_affinity_counts
            .iter()
            .filter(|(group, _)| group.matches(pod, labels))
            .filter_map(|(group, counts)| {
                let topology = self.topologies.get(&group.topology_key)?;
                Some(Excluded { topology, counts })
            })
            .collect()
    }
}

fn topology<'a>(topologies: &'a mut HashMap<String, Topology>, key: &str, rows: &[NodeRow]) -> &'a Topology {
    if !topologies.contains_key(key) {
        topologies.insert(key.to_owned(), Topology::new(key, rows));
    }
    &topologies[key]
}

/// The domains of a topology label that the anti-affinity of placed pods excludes.
pub(crate) struct Excluded<'a> {
    topology: &'a Topology,
    counts: &'a BTreeMap<usize, i64>,
}

impl Excluded<'_> {
    pub(crate) fn contains(&self, row: usize) -> bool {
        self.topology
            .domain(row)
            .is_some_and(|domain| self.counts.contains_key(&domain))
    }
}

/// A count for each domain of a topology label.
#[derive(Clone, Copy)]
pub(crate) struct Counts<'a> {
    topology: &'a Topology,
    counts: &'a [i64],
}

impl Counts<'_> {
    /// Returns the count for the domain of a row, or `None` if the row is in no domain.
    pub(crate) fn at(&self, row: usize) -> Option<i64> {
        self.topology.domain(row).map(|domain| self.counts[domain])
    }

    /// Returns the minimum count of all domains, or 0 if there are none.
    pub(crate) fn min_count(&self) -> i64 {
        self.counts.iter().copied().min().unwrap_or(0)
    }

    /// Returns the maximum count of all domains, or 0 if there are none.
    pub(crate) fn max_count(&self) -> i64 {
        self.counts.iter().copied().max().unwrap_or(0)
    }

    /// Returns the number of domains.
    pub(crate) fn domains(&self) -> i64 {
        i64::try_from(self.counts.len()).unwrap_or(i64::MAX)
    }

    /// Returns whether every node is in a domain.
    pub(crate) fn is_complete(&self) -> bool {
        self.topology.is_complete()
    }
}
