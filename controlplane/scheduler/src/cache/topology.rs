//! Counts the matching pods in each topology domain. The counts are updated as pods are added and removed, instead of
//! being recomputed for every pod.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};

use trierarch_api::selector::LabelSelector;

use crate::cache::node_row::NodeRow;
use crate::label_index::{LabelIndex, add_count};
use crate::placed_labels::PlacedLabels;
use crate::pod::{PodInfo, PodTerm, Spread};

/// The domain number of a node that lacks the label.
const NO_DOMAIN: u32 = u32::MAX;
/// The maximum number of pod groups that are counted at a time. Beyond it, all counts are dropped and recomputed on
/// demand.
const GROUPS_MAX: usize = 64;

/// The domains of one topology label, each with a number.
#[derive(Clone, Debug, Default)]
struct Topology {
    domain_by_value: HashMap<String, u32>,
    domain_by_row: Vec<u32>,
    /// Whether every present node has the label.
    complete: bool,
}

impl Topology {
    fn new(key: &str, rows: &[NodeRow]) -> Self {
        let mut topology = Self {
            complete: true,
            ..Self::default()
        };
        for row in rows {
            let number = match row.labels.get(key).filter(|_| row.present) {
                None => {
                    topology.complete &= !row.present;
                    NO_DOMAIN
                }
                Some(value) => match topology.domain_by_value.get(value) {
                    Some(number) => *number,
                    None => {
                        let number = u32::try_from(topology.domain_by_value.len()).unwrap_or(NO_DOMAIN);
                        topology.domain_by_value.insert(value.clone(), number);
                        number
                    }
                },
            };
            topology.domain_by_row.push(number);
        }
        topology
    }

    fn domain(&self, row: usize) -> Option<usize> {
        self.domain_by_row
            .get(row)
            .copied()
            .filter(|number| *number != NO_DOMAIN)
            .map(|number| number as usize)
    }
}

/// The pods that a selector matches in a set of namespaces, to be counted by the domains of a topology key. This is
/// unrelated to the PodGroup of gang scheduling.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PodGroup {
    topology_key: String,
    /// The namespaces of the pods, or `None` for all namespaces.
    namespaces: Option<Vec<String>>,
    /// Selects namespaces in addition to `namespaces`.
    namespace_selector: Option<LabelSelector>,
    selector: LabelSelector,
    includes_terminating: bool,
}

impl PodGroup {
    /// Returns the group of pods that a spread constraint of `pod` counts.
    pub(crate) fn spread(spread: &Spread, pod: &PodInfo) -> Self {
        Self {
            topology_key: spread.topology_key.clone(),
            namespaces: Some(vec![pod.id.namespace.clone()]),
            namespace_selector: None,
            selector: spread.selector.clone(),
            includes_terminating: false,
        }
    }

    /// Returns the group of pods that an affinity term selects.
    pub(crate) fn term(term: &PodTerm) -> Self {
        Self {
            topology_key: term.topology_key.clone(),
            namespaces: (!term.all_namespaces).then(|| term.namespaces.clone()),
            namespace_selector: term.namespace_selector.clone(),
            selector: term.selector.clone(),
            includes_terminating: true,
        }
    }

    /// Returns the indexes of the rows that may have pods of this group, in order.
    pub(crate) fn possible_rows(&self, by_label: &LabelIndex, row_count: usize) -> Vec<usize> {
        let namespaces = self.namespaces.as_ref().filter(|_| self.namespace_selector.is_none());
        namespaces
            .and_then(|namespaces| by_label.rows_matching(namespaces, &self.selector))
            .map_or_else(|| (0..row_count).collect(), Vec::from_iter)
    }

    fn matches(&self, pod: &PodInfo, labels: &PlacedLabels) -> bool {
        let is_listed = self
            .namespaces
            .as_ref()
            .is_none_or(|namespaces| namespaces.contains(&pod.id.namespace));
        (self.includes_terminating || !pod.deleting)
            && (is_listed || labels.selects_namespace(self.namespace_selector.as_ref(), pod))
            && self.selector.matches(labels.for_pod(pod))
    }
}

/// The per-domain counts. They are valid for one set of rows and node labels, so call [`Index::invalidate`] when those
/// change.
#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    built: bool,
    topologies: HashMap<String, Topology>,
    /// For each group, the number of its pods in each domain.
    members: HashMap<PodGroup, Vec<i64>>,
    /// For each group, the number of pods in each domain that have required anti-affinity to it. Domains without
    /// such pods are left out, because there may be thousands of groups and thousands of domains.
    anti_affinity_counts: HashMap<PodGroup, BTreeMap<usize, i64>>,
}

impl Index {
    /// Drops all counts, after rows or their labels have changed.
    pub(crate) fn invalidate(&mut self) {
        *self = Self::default();
    }

    /// Drops the counts that depend on the labels of namespaces.
    pub(crate) fn forget_namespace_selections(&mut self) {
        self.members.retain(|group, _| group.namespace_selector.is_none());
    }

    /// Returns the number of distinct anti-affinity terms of placed pods.
    pub(crate) fn anti_affinity_terms(&self) -> usize {
        self.anti_affinity_counts.len()
    }

    /// Builds the counts that are needed to check anti-affinity and spread constraints for `pod`.
    pub(crate) fn prepare(&mut self, pod: &PodInfo, rows: &[NodeRow], labels: &PlacedLabels, by_label: &LabelIndex) {
        if !self.built {
            self.invalidate();
            self.built = true;
            for (index, row) in rows.iter().enumerate() {
                for other in &row.pods {
                    self.count_anti_affinity(other, index, rows, 1);
                }
            }
        }
        let spreads = pod.spread.iter().map(|spread| PodGroup::spread(spread, pod));
        let terms = pod.away.iter().chain(pod.prefers.iter().map(|(_, term)| term));
        let groups: Vec<PodGroup> = spreads.chain(terms.map(PodGroup::term)).collect();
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
            let mut counts = vec![0; topology.domain_by_value.len()];
            for index in group.possible_rows(by_label, rows.len()) {
                if let Some(domain) = topology.domain(index) {
                    let members = rows[index]
                        .pods
                        .iter()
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
        if !self.built {
            return;
        }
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

    /// Returns the per-domain counts of the placed pods whose anti-affinity matches `pod`, or `None` if the index is
    /// not built.
    pub(crate) fn anti_affinity_against(&self, pod: &PodInfo, labels: &PlacedLabels) -> Option<Vec<Excluded<'_>>> {
        let collect_counts = || {
            let mut matching_counts = Vec::new();
            for (group, counts) in self
                .anti_affinity_counts
                .iter()
                .filter(|(group, _)| group.matches(pod, labels))
            {
                matching_counts.push(Excluded {
                    topology: self.topologies.get(&group.topology_key)?,
                    counts,
                });
            }
            Some(matching_counts)
        };
        if self.built { collect_counts() } else { None }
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
        self.topology.complete
    }
}
