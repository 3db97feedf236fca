//! Allocates a subnet of the pod network to every node, as `spec.podCIDR`.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use serde_json::json;
use trierarch_api::snapshot::Change;
use trierarch_api::{ObjectKey, Snapshot};

use crate::action::{Action, Plan, Report};
use crate::node_facts::NodeFacts;
use crate::resources::NODES;
use crate::runner::{Context, Controller};

/// The controller's only key. A single key serializes allocation, so that two nodes never get the same subnet.
const KEY: &str = "pod-network";
/// The maximum number of nodes that get a `CIDRNotAvailable` Event in one plan.
const WARNINGS_MAX: usize = 100;

/// The controller that allocates `spec.podCIDR`.
pub struct NodeIpam {
    cluster_network: Option<(u32, u8)>,
    node_mask: u8,
}

impl NodeIpam {
    /// Creates a controller that allocates subnets of `cluster_cidr` with the prefix length `node_mask`.
    pub fn new(cluster_cidr: &str, node_mask: u8) -> Self {
        let cluster = parse(cluster_cidr).filter(|(_, mask)| *mask <= node_mask && node_mask <= 32);
        if cluster.is_none() {
            tracing::error!(
                cluster_cidr,
                node_mask,
                "Cluster CIDR or node mask is invalid, so no pod CIDRs are allocated to nodes"
            );
        }
        Self {
            cluster_network: cluster,
            node_mask,
        }
    }
}

/// Returns the network address and the prefix length. An option or a stored Node may have host bits, which are cleared.
fn parse(cidr: &str) -> Option<(u32, u8)> {
    let (address, length) = cidr.split_once('/')?;
    let length: u8 = length.parse().ok()?;
    let host_bits = u32::MAX.checked_shr(length.into()).unwrap_or(0);
    Some((u32::from(address.parse::<Ipv4Addr>().ok()?) & !host_bits, length))
}

/// Returns the unallocated subnets in ascending order.
fn free_subnets(cluster: (u32, u8), node_mask: u8, taken: &BTreeSet<(u32, u8)>) -> impl Iterator<Item = String> {
    let count = 1_u64 << (node_mask - cluster.1);
    let step = 1_u64 << (32 - node_mask);
    (0..count)
        .filter_map(move |index| u32::try_from(u64::from(cluster.0) + index * step).ok())
        .filter(move |network| !taken.contains(&(*network, node_mask)))
        .map(move |network| format!("{}/{node_mask}", Ipv4Addr::from(network)))
}

impl Controller for NodeIpam {
    fn name(&self) -> &'static str {
        "node-ipam-controller"
    }

    fn all(&self, _: &dyn Snapshot) -> Vec<ObjectKey> {
        vec![ObjectKey::new(NODES, "", KEY)]
    }

    fn wake(&self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        if change.resource == NODES
            && (change.old.is_none()
                || change
                    .new
                    .as_ref()
                    .is_none_or(|node| NodeFacts::of(node).pod_cidr.is_none()))
        {
            keys.push(ObjectKey::new(NODES, "", KEY));
        }
    }

    fn decide(&self, _: &ObjectKey, context: &Context<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let Some(cluster) = self.cluster_network else {
            return plan;
        };
        let nodes = context.view.list(&NODES, None);
        let taken = nodes
            .iter()
            .filter_map(|node| NodeFacts::of(node).pod_cidr.as_deref().and_then(parse))
            .collect();
        let mut free = free_subnets(cluster, self.node_mask, &taken);
        for node in nodes.iter().filter(|node| NodeFacts::of(node).pod_cidr.is_none()) {
            match free.next() {
                // Without a limit, each new node would repeat the warning for all other nodes.
                None if plan.actions.len() >= WARNINGS_MAX => break,
                Some(network) => {
                    plan.actions.push(Action::merge(
                        node,
                        json!({"spec": {"podCIDR": network, "podCIDRs": [network]}}),
                    ));
                }
                None => plan.actions.push(Action::Record(Report::warning(
                    node,
                    "CIDRNotAvailable",
                    format!("Node {} status is now: CIDRNotAvailable", node.name),
                ))),
            }
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::FakeCluster;

    #[test]
    fn host_bits_are_neither_allocated_nor_hide_a_taken_subnet() {
        let taken = BTreeSet::from_iter(parse("10.244.0.1/24"));
        let free: Vec<_> = free_subnets(parse("10.244.0.1/23").unwrap(), 24, &taken).collect();
        assert_eq!(free, ["10.244.1.0/24"]);
    }

    #[test]
    fn every_node_is_allocated_one_distinct_pod_cidr() {
        let cluster = FakeCluster::new();
        let ipam = NodeIpam::new("10.244.0.0/16", 24);
        for name in ["a", "b", "c"] {
            cluster.add(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}}));
        }
        cluster.change(&ObjectKey::new(NODES, "", "b"), |node| {
            node["spec"]["podCIDR"] = json!("10.244.0.0/24")
        });
        let decide = || {
            let view = cluster.view();
            ipam.decide(
                &ipam.all(&view)[0],
                &Context {
                    view: &view,
                    now: cluster.now(),
                    failure: None,
                },
            )
        };
        cluster.apply(decide()).unwrap();
        let pod_cidrs: BTreeSet<String> = cluster
            .list(&NODES)
            .iter()
            .map(|node| node.value()["spec"]["podCIDR"].as_str().unwrap().to_owned())
            .collect();
        assert_eq!(
            pod_cidrs.into_iter().collect::<Vec<_>>(),
            ["10.244.0.0/24", "10.244.1.0/24", "10.244.2.0/24"]
        );
        assert!(decide().is_empty());
    }
}
