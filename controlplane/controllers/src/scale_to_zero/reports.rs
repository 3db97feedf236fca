//! Combines the reports in the nodes' Leases, which say which Services are idle and which are wanted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trierarch_api::scale_to_zero::{AFTER, Mark, REPORT, Report};
use trierarch_api::{IndexTerm, Object, Snapshot};

use crate::endpoint_slice::{MANAGED_BY, MANAGER};
use crate::index;
use crate::node_facts::NodeFacts;
use crate::resources::{ENDPOINT_SLICES, LEASES, NODES};

pub(crate) const LEASE_NAMESPACE: &str = "kube-node-lease";

/// What the nodes report about the current slices of some Services.
#[derive(Debug, PartialEq)]
pub(crate) struct Nodes {
    pub(super) are_reporting: bool,
    /// A ready node would refuse requests instead of holding them.
    pub(super) has_older_agent: bool,
    pub(super) are_idle: bool,
    pub(super) are_closed: bool,
    pub(super) want: bool,
}

/// The state of one node and its Lease.
#[derive(Default)]
pub(crate) struct NodeReport {
    /// `None` if the Node does not exist.
    pub(crate) is_ready: Option<bool>,
    /// The result of [`report`], or `None` if the Lease does not exist.
    pub(crate) lease: Option<Arc<Option<Report>>>,
}

/// Numbers of nodes, by what they report.
#[derive(Default, PartialEq)]
pub(crate) struct ReportCounts {
    nodes: isize,
    reporting: isize,
    ready_and_reporting: isize,
    older_agents: isize,
    /// By the revision of a slice. No value is zero.
    idle: BTreeMap<u64, isize>,
    /// Like `idle`.
    wanted: BTreeMap<u64, isize>,
}

impl ReportCounts {
    pub(crate) fn add(&mut self, node: &NodeReport) {
        self.count(node, 1);
    }

    /// Subtracts a node that was added before.
    pub(crate) fn remove(&mut self, node: &NodeReport) {
        self.count(node, -1);
    }

    fn count(&mut self, node: &NodeReport, step: isize) {
        let Some(step_if_ready) = node.is_ready.map(|is_ready| step * isize::from(is_ready)) else {
            return;
        };
        self.nodes += step;
        match node.lease.as_deref() {
            None => {}
            Some(None) => self.older_agents += step_if_ready,
            Some(Some(report)) => {
                self.reporting += step;
                self.ready_and_reporting += step_if_ready;
                for (counts, revisions) in [(&mut self.idle, &report.idle), (&mut self.wanted, &report.wanted)] {
                    // A node that repeats a revision must not speak for another node.
                    for revision in BTreeSet::from_iter(revisions) {
                        let count = counts.entry(*revision).or_default();
                        *count += step;
                        if *count == 0 {
                            counts.remove(revision);
                        }
                    }
                }
            }
        }
    }
}

impl Nodes {
    /// Like [`Nodes::scan`], but from the index if there is one.
    pub(crate) fn read(services: &[Arc<Object>], view: &dyn Snapshot) -> Self {
        let Some(counts) = index::node_totals(view).map(|totals| &totals.reports) else {
            return Self::scan(services, view);
        };
        let newest = newest_slices(services, view);
        let idle_nodes = |slice: &Object| counts.idle.get(&slice.resource_version).copied().unwrap_or(0);
        Self {
            are_reporting: counts.nodes > 0 && counts.ready_and_reporting == counts.nodes,
            has_older_agent: counts.older_agents > 0,
            are_idle: newest.len() == services.len()
                && newest.iter().all(|slice| idle_nodes(slice) == counts.reporting),
            are_closed: are_closed(&newest),
            want: newest
                .iter()
                .any(|slice| counts.wanted.contains_key(&slice.resource_version)),
        }
    }

    /// Reads every node and its Lease from the snapshot.
    pub(crate) fn scan(services: &[Arc<Object>], view: &dyn Snapshot) -> Self {
        let (newest, all) = (newest_slices(services, view), view.list(&NODES, None));
        let mut nodes = Self {
            are_reporting: !all.is_empty(),
            has_older_agent: false,
            are_idle: newest.len() == services.len(),
            are_closed: are_closed(&newest),
            want: false,
        };
        for node in all {
            let is_ready = NodeFacts::of(&node).is_ready;
            let lease = view.get(&LEASES, LEASE_NAMESPACE, &node.name);
            if let Some(Some(report)) = lease.as_deref().map(report).as_deref() {
                nodes.are_reporting &= is_ready;
                nodes.are_idle &= newest.iter().all(|slice| report.idle.contains(&slice.resource_version));
                nodes.want |= newest
                    .iter()
                    .any(|slice| report.wanted.contains(&slice.resource_version));
            } else {
                nodes.are_reporting = false;
                nodes.has_older_agent |= is_ready && lease.is_some();
            }
        }
        nodes
    }
}

pub(crate) fn report(lease: &Object) -> Arc<Option<Report>> {
    lease.derived(|| serde_json::from_str(lease.value()["metadata"]["annotations"][REPORT].as_str()?).ok())
}

/// Returns the newest slice of each Service that has one.
fn newest_slices(services: &[Arc<Object>], view: &dyn Snapshot) -> Vec<Arc<Object>> {
    Vec::from_iter(services.iter().filter_map(|service| {
        let term = IndexTerm::Service(service.name.clone());
        let slices = view.by_term(&ENDPOINT_SLICES, Some(&service.namespace), &term);
        slices
            .into_iter()
            .filter(|slice| slice.labels.get(MANAGED_BY).is_some_and(|manager| manager == MANAGER))
            .max_by_key(|slice| slice.resource_version)
    }))
}

fn are_closed(slices: &[Arc<Object>]) -> bool {
    let mut marks = slices.iter().map(|slice| Mark::parse(slice.labels.get(AFTER)?));
    marks.all(|mark| mark.is_some_and(|mark| mark.is_closed))
}
