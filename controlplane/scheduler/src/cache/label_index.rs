//! Finds the nodes that run pods with a label, so that affinity and spread constraints need not visit every pod.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher as _;

use trierarch_api::LabelSelector;
use trierarch_api::selector::{Operator, Requirement};

use crate::cache::node_row::NodeRow;
use crate::placed_labels::PlacedLabels;
use crate::pod::PodInfo;

/// How many of a selector's requirements are looked up. Any one gives a correct result, and a pod may have thousands.
const REQUIREMENTS_MAX: usize = 8;
/// The number of values above which a requirement is looked up by its key alone.
const VALUES_MAX: usize = 32;

/// The number of pods on each row that has any.
type RowCounts = BTreeMap<usize, i64>;

/// The index stays empty until a pod with such a constraint is scheduled.
#[derive(Clone, Debug, Default)]
pub(crate) struct LabelIndex {
    is_built: bool,
    namespaces: HashMap<String, NamespaceIndex>,
}

/// The pods of one namespace.
#[derive(Clone, Debug, Default)]
struct NamespaceIndex {
    all: RowCounts,
    /// The pods with a label, by the hashes of its key and its value, so that the values of a key are adjacent.
    by_label: BTreeMap<(u64, u64), RowCounts>,
}

impl LabelIndex {
    pub(crate) fn build_once(&mut self, rows: &[NodeRow], labels: &PlacedLabels) {
        if !std::mem::replace(&mut self.is_built, true) {
            for (index, row) in rows.iter().enumerate() {
                row.visit_pods().for_each(|pod| self.count(pod, index, labels, 1));
            }
        }
    }

    /// Records that a pod was placed on a row (1) or removed from it (-1).
    pub(crate) fn count(&mut self, pod: &PodInfo, row: usize, labels: &PlacedLabels, change: i64) {
        if !self.is_built {
            return;
        }
        let hasher = self.namespaces.hasher().clone();
        let namespace = self.namespaces.entry(pod.id.namespace.clone()).or_default();
        add_count(&mut namespace.all, row, change);
        for (key, value) in labels.for_pod(pod) {
            let label = (hasher.hash_one(key), hasher.hash_one(value));
            let rows = namespace.by_label.entry(label).or_default();
            add_count(rows, row, change);
            if rows.is_empty() {
                namespace.by_label.remove(&label);
            }
        }
        if namespace.all.is_empty() {
            self.namespaces.remove(&pod.id.namespace);
        }
    }

    /// Returns the namespaces that have placed pods.
    pub(crate) fn namespaces(&self) -> impl Iterator<Item = &String> {
        self.namespaces.keys()
    }

    /// Returns the rows that may have matching pods, in order.
    pub(crate) fn rows_matching<'a>(
        &self,
        namespaces: impl Iterator<Item = &'a String>,
        selector: &LabelSelector,
        row_count: usize,
    ) -> Vec<usize> {
        let mut is_possible = vec![!self.is_built; row_count];
        let namespaces = namespaces.filter_map(|name| self.namespaces.get(name));
        for namespace in namespaces.filter(|_| !selector.is_nothing()) {
            let requirements = selector.requirements().iter().take(REQUIREMENTS_MAX);
            let rarest = requirements
                .filter_map(|requirement| self.pods_meeting(requirement, namespace))
                .min_by_key(|counts| counts.iter().map(|rows| rows.len()).sum::<usize>());
            for rows in rarest.unwrap_or_else(|| vec![&namespace.all]) {
                rows.keys().for_each(|row| is_possible[*row] = true);
            }
        }
        (0..row_count).filter(|row| is_possible[*row]).collect()
    }

    /// Returns counts that include all pods that meet a requirement, or `None` if a pod can meet it without a label.
    fn pods_meeting<'a>(&self, requirement: &Requirement, namespace: &'a NamespaceIndex) -> Option<Vec<&'a RowCounts>> {
        let hash = |text: &String| self.namespaces.hasher().hash_one(text);
        let (key, values) = (hash(&requirement.key), &requirement.values);
        match requirement.operator {
            Operator::Equals | Operator::DoubleEquals | Operator::In if values.len() <= VALUES_MAX => {
                let labels = values.iter().map(|value| (key, hash(value)));
                Some(labels.filter_map(|label| namespace.by_label.get(&label)).collect())
            }
            _ if requirement.matches(None) => None,
            _ => {
                let labels = namespace.by_label.range((key, 0)..=(key, u64::MAX));
                Some(labels.map(|(_, rows)| rows).collect())
            }
        }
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
