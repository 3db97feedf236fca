//! Finds the nodes that run pods with a label, so that affinity and spread constraints need not visit every pod.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::BuildHasher as _;

use trierarch_api::LabelSelector;

use crate::cache::node_row::NodeRow;
use crate::placed_labels::PlacedLabels;
use crate::pod::PodInfo;

/// How many of a selector's requirements are looked up. Any one gives a correct result, and a pod may have thousands.
const REQUIREMENTS_MAX: usize = 8;

/// The index stays empty until a pod with such a constraint is scheduled.
#[derive(Clone, Debug, Default)]
pub(crate) struct LabelIndex {
    is_built: bool,
    /// The number of pods on each row, by the hash of their namespace and one of their labels.
    rows: HashMap<u64, BTreeMap<usize, i64>>,
}

impl LabelIndex {
    pub(crate) fn build_once(&mut self, rows: &[NodeRow], labels: &PlacedLabels) {
        if !std::mem::replace(&mut self.is_built, true) {
            for (index, row) in rows.iter().enumerate() {
                row.pods.iter().for_each(|pod| self.count(pod, index, labels, 1));
            }
        }
    }

    /// Records that a pod was placed on a row (1) or removed from it (-1).
    pub(crate) fn count(&mut self, pod: &PodInfo, row: usize, labels: &PlacedLabels, change: i64) {
        if !self.is_built {
            return;
        }
        for (key, value) in labels.for_pod(pod) {
            let hash = self.hash(&pod.id.namespace, key, value);
            let rows = self.rows.entry(hash).or_default();
            add_count(rows, row, change);
            if rows.is_empty() {
                self.rows.remove(&hash);
            }
        }
    }

    /// Returns the rows that may have matching pods, or `None` if any row may.
    pub(crate) fn rows_matching(&self, namespaces: &[String], selector: &LabelSelector) -> Option<BTreeSet<usize>> {
        let keys = selector.requirements().iter().map(|requirement| &requirement.key);
        let labels = keys
            .take(REQUIREMENTS_MAX)
            .filter_map(|key| Some((key, selector.exact(key)?)));
        let counts_by_label = labels.filter(|_| self.is_built).map(|(key, value)| {
            let hashes = namespaces.iter().map(|namespace| self.hash(namespace, key, value));
            Vec::from_iter(hashes.filter_map(|hash| self.rows.get(&hash)))
        });
        let rarest = counts_by_label.min_by_key(|counts| counts.iter().map(|rows| rows.len()).sum::<usize>())?;
        Some(rarest.into_iter().flat_map(BTreeMap::keys).copied().collect())
    }

    fn hash(&self, namespace: &str, key: &str, value: &str) -> u64 {
        self.rows.hasher().hash_one((namespace, key, value))
    }
}

/// Changes a count in a map that holds no zeros.
pub(crate) fn add_count(counts: &mut BTreeMap<usize, i64>, key: usize, change: i64) {
    let count = counts.entry(key).or_default();
    *count += change;
    if *count <= 0 {
        counts.remove(&key);
    }
}
