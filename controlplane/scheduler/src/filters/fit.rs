//! Checks that a node has enough free resources for a pod's requests (NodeResourcesFit).

use std::collections::BTreeMap;

use crate::pod::PodInfo;
use crate::resources::Resources;
use crate::snapshot::NodeRow;

/// Returns whether `wanted` fits on a node with the resources `allocatable`, of which `used` is already requested.
pub(crate) fn fits(wanted: &Resources, allocatable: &Resources, used: &Resources) -> bool {
    insufficient_standard(wanted, allocatable, used) == [false; 4]
        && (wanted.others.is_empty() || insufficient_extended(wanted, allocatable, used).next().is_none())
}

/// Returns whether pod slots, CPU, memory and ephemeral storage are insufficient, in that order.
fn insufficient_standard(wanted: &Resources, allocatable: &Resources, used: &Resources) -> [bool; 4] {
    [
        used.pods >= allocatable.pods,
        is_short(wanted.cpu_millis, allocatable.cpu_millis, used.cpu_millis),
        is_short(wanted.memory_bytes, allocatable.memory_bytes, used.memory_bytes),
        is_short(wanted.storage_bytes, allocatable.storage_bytes, used.storage_bytes),
    ]
}

fn insufficient_extended<'a>(
    wanted: &'a Resources,
    allocatable: &Resources,
    used: &Resources,
) -> impl Iterator<Item = &'a String> {
    let amount = |resources: &Resources, name: &String| resources.others.get(name).copied().unwrap_or(0);
    wanted
        .others
        .iter()
        .filter(move |(name, wanted)| is_short(**wanted, amount(allocatable, name), amount(used, name)))
        .map(|(name, _)| name)
}

fn is_short(wanted: i64, allocatable: i64, used: i64) -> bool {
    wanted != 0 && wanted > allocatable - used
}

/// For each resource, the number of nodes that have too little of it for one pod.
#[derive(Default)]
pub(crate) struct Shortages<'a> {
    standard: [usize; 4],
    others: BTreeMap<&'a String, usize>,
}

impl<'a> Shortages<'a> {
    pub(crate) fn count(&mut self, pod: &'a PodInfo, row: &NodeRow) {
        for (count, is_short) in
            self.standard
                .iter_mut()
                .zip(insufficient_standard(&pod.request, &row.allocatable, &row.requested))
        {
            *count += usize::from(is_short);
        }
        for name in insufficient_extended(&pod.request, &row.allocatable, &row.requested) {
            *self.others.entry(name).or_default() += 1;
        }
    }

    /// Returns each reason, worded as in Kubernetes, with its number of nodes.
    pub(crate) fn into_reasons(self) -> impl Iterator<Item = (String, usize)> {
        let standard_reasons = [
            "Too many pods",
            "Insufficient cpu",
            "Insufficient memory",
            "Insufficient ephemeral-storage",
        ]
        .map(str::to_owned);
        let others = self
            .others
            .into_iter()
            .map(|(name, count)| (format!("Insufficient {name}"), count));
        standard_reasons
            .into_iter()
            .zip(self.standard)
            .filter(|(_, count)| *count > 0)
            .chain(others)
    }
}

/// Returns a reason, worded as in Kubernetes, for each resource that is insufficient on the node.
pub fn shortages(pod: &PodInfo, row: &NodeRow) -> Vec<String> {
    let mut shortages = Shortages::default();
    shortages.count(pod, row);
    shortages.into_reasons().map(|(reason, _)| reason).collect()
}
