//! Sums over all nodes, which the [index](super::index) updates with each change so that no reconciliation has to visit
//! the nodes. They may lag behind a snapshot, as the rest of the index does.

use std::collections::{BTreeSet, HashMap};

use trierarch_api::snapshot::Change;
use trierarch_api::{Object, Snapshot};

use crate::departure::applied_revision;
use crate::endpoint_slice::{NodeWeight, ZoneWeights};
use crate::framework::panics::isolate;
use crate::node_facts::NodeFacts;
use crate::resources::{LEASES, NODES};
use crate::scale_to_zero::reports::{LEASE_NAMESPACE, NodeReport, ReportCounts, report};

#[derive(Default)]
pub(crate) struct NodeTotals {
    pub(crate) zones: ZoneWeights,
    pub(crate) reports: ReportCounts,
    /// The ready nodes, by the revision of the EndpointSlices that they have applied.
    by_applied: BTreeSet<(u64, String)>,
    /// What has been added to the sums, for each name that a Node or a node's Lease has.
    counted: HashMap<String, Counted>,
}

#[derive(Default)]
struct Counted {
    weight: Option<NodeWeight>,
    report: NodeReport,
    applied: Option<u64>,
}

impl Counted {
    fn applied_entry(&self, name: &str) -> Option<(u64, String)> {
        Some((
            self.applied.filter(|_| self.report.is_ready == Some(true))?,
            name.to_owned(),
        ))
    }
}

impl NodeTotals {
    pub(super) fn read(view: &dyn Snapshot) -> Self {
        let mut totals = Self::default();
        for node in view.list(&NODES, None) {
            totals.set_node(&node.name, Some(&node));
        }
        for lease in view.list(&LEASES, Some(LEASE_NAMESPACE)) {
            totals.set_lease(&lease.name, Some(&lease));
        }
        totals
    }

    pub(super) fn apply(&mut self, change: &Change) {
        let new = change.new.as_deref();
        match new.or(change.old.as_deref()) {
            Some(node) if change.resource == NODES => self.set_node(&node.name, new),
            Some(lease) if change.resource == LEASES && lease.namespace == LEASE_NAMESPACE => {
                self.set_lease(&lease.name, new);
            }
            _ => {}
        }
    }

    /// Returns the ready nodes that have reported an earlier revision than this one, those with the latest first.
    pub(crate) fn nodes_behind(&self, revision: u64) -> impl Iterator<Item = &str> {
        let behind = self.by_applied.range(..(revision, String::new()));
        behind.rev().map(|(_, name)| name.as_str())
    }

    fn set_node(&mut self, name: &str, node: Option<&Object>) {
        isolate("index", node, || {
            let (weight, is_ready) = (
                node.and_then(NodeWeight::of),
                node.map(|node| NodeFacts::of(node).is_ready),
            );
            self.edit(name, |counted| {
                (counted.weight, counted.report.is_ready) = (weight, is_ready)
            });
        });
    }

    fn set_lease(&mut self, name: &str, lease: Option<&Object>) {
        isolate("index", lease, || {
            let (new, applied) = (lease.map(report), lease.and_then(applied_revision));
            // Most writes of a Lease only renew it.
            if self
                .counted
                .get(name)
                .is_none_or(|counted| counted.report.lease != new || counted.applied != applied)
            {
                self.edit(name, |counted| (counted.report.lease, counted.applied) = (new, applied));
            }
        });
    }

    fn edit(&mut self, name: &str, edit: impl FnOnce(&mut Counted)) {
        let mut counted = self.counted.remove(name).unwrap_or_default();
        counted.weight.iter().for_each(|weight| self.zones.remove(weight));
        self.reports.remove(&counted.report);
        if let Some(entry) = counted.applied_entry(name) {
            self.by_applied.remove(&entry);
        }
        edit(&mut counted);
        self.by_applied.extend(counted.applied_entry(name));
        counted.weight.iter().for_each(|weight| self.zones.add(weight));
        self.reports.add(&counted.report);
        if counted.report.is_ready.is_some() || counted.report.lease.is_some() {
            self.counted.insert(name.to_owned(), counted);
        }
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.counted.is_empty()
            && self.by_applied.is_empty()
            && self.zones == ZoneWeights::default()
            && self.reports == ReportCounts::default()
    }
}
