//! Sums over all nodes, which the [index](super::index) updates with each change so that no reconciliation has to visit
//! the nodes. They may lag behind a snapshot, as the rest of the index does.

use std::collections::HashMap;

use trierarch_api::snapshot::Change;
use trierarch_api::{Object, Snapshot};

use crate::endpoint_slice::{NodeWeight, ZoneWeights};
use crate::node_facts::NodeFacts;
use crate::resources::{LEASES, NODES};
use crate::runner::isolate;
use crate::scale_to_zero::reports::{LEASE_NAMESPACE, NodeReport, ReportCounts, report};

#[derive(Default)]
pub(crate) struct NodeTotals {
    pub(crate) zones: ZoneWeights,
    pub(crate) reports: ReportCounts,
    /// What has been added to the sums, for each name that a Node or a node's Lease has.
    counted: HashMap<String, Counted>,
}

#[derive(Default)]
struct Counted {
    weight: Option<NodeWeight>,
    report: NodeReport,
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
            let new = lease.map(report);
            // Most writes of a Lease only renew it.
            if self.counted.get(name).is_none_or(|counted| counted.report.lease != new) {
                self.edit(name, |counted| counted.report.lease = new);
            }
        });
    }

    fn edit(&mut self, name: &str, edit: impl FnOnce(&mut Counted)) {
        let mut counted = self.counted.remove(name).unwrap_or_default();
        counted.weight.iter().for_each(|weight| self.zones.remove(weight));
        self.reports.remove(&counted.report);
        edit(&mut counted);
        counted.weight.iter().for_each(|weight| self.zones.add(weight));
        self.reports.add(&counted.report);
        if counted.report.is_ready.is_some() || counted.report.lease.is_some() {
            self.counted.insert(name.to_owned(), counted);
        }
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.counted.is_empty() && self.zones == ZoneWeights::default() && self.reports == ReportCounts::default()
    }
}
