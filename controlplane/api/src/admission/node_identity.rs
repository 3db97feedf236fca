//! Keeps a node of an encrypted cluster from stating the key or the address of another node.
//!
//! Agents give a contested key or address to no node, so such a claim could not divert traffic. It would cut off the
//! rightful owner, though.

use std::net::IpAddr;

use serde_json::Value;

use crate::cluster_network::WIREGUARD_ANNOTATION;
use crate::json::{at, items, str_field};
use crate::model::kind::GroupResource;
use crate::model::snapshot::Snapshot;
use crate::values::conditions::HasConditions;

/// What identifies a node to its WireGuard peers.
pub struct Identity {
    name: String,
    key: Option<String>,
    addresses: Vec<IpAddr>,
    is_running: bool,
}

impl Identity {
    /// Returns what a write adds to a Node, if anything. `old` is null for a new Node.
    pub fn added(new: &Value, old: &Value) -> Option<Self> {
        let (mut new, old) = (Self::of(new), Self::of(old));
        new.key.take_if(|key| Some(&*key) == old.key.as_ref());
        new.addresses.retain(|address| !old.addresses.contains(address));
        (new.key.is_some() || !new.addresses.is_empty()).then_some(new)
    }

    /// Returns why the node may not have this identity.
    pub fn find_conflict(&self, snapshot: &dyn Snapshot) -> Option<String> {
        let nodes = snapshot.list(&GroupResource::new("", "nodes"), None);
        nodes
            .iter()
            .find_map(|node| self.conflict_with(&node.derived(|| Self::of(&node.value_without_caching()))))
    }

    fn of(node: &Value) -> Self {
        let internal = items(&node["status"], "addresses").filter(|address| address["type"] == "InternalIP");
        let addresses = Vec::from_iter(internal.filter_map(|entry| str_field(entry, "address").parse::<IpAddr>().ok()));
        // Peers use only the first address of each family.
        let first = |is_ipv4| addresses.iter().copied().find(|address| address.is_ipv4() == is_ipv4);
        Self {
            name: at(node, "/metadata/name").to_owned(),
            key: node["metadata"]["annotations"][WIREGUARD_ANNOTATION]
                .as_str()
                .map(str::to_owned),
            addresses: [true, false].into_iter().filter_map(first).collect(),
            is_running: node.is_ready(),
        }
    }

    fn conflict_with(&self, other: &Self) -> Option<String> {
        let name = Some(&other.name).filter(|name| **name != self.name)?;
        if self.key.is_some() && self.key == other.key {
            return Some(format!("the WireGuard key belongs to the node {name}"));
        }
        // A machine that is off may have lost its address to another.
        let address = self
            .addresses
            .iter()
            .find(|address| other.is_running && other.addresses.contains(address))?;
        Some(format!(
            "the address {address} belongs to the node {name}: encrypted pod traffic needs a unique address for each node"
        ))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(name: &str, key: &str, address: &str, ready: &str) -> Value {
        json!({
            "metadata": {"name": name, "annotations": {WIREGUARD_ANNOTATION: key}},
            "status": {
                "addresses": [{"type": "InternalIP", "address": address}],
                "conditions": [{"type": "Ready", "status": ready}],
            },
        })
    }

    #[test]
    fn a_key_and_a_running_nodes_address_cannot_be_claimed() {
        let old = node("b", "B", "fd00::2", "True");
        assert!(Identity::added(&old, &old).is_none());
        for (key, address, owner_is_ready, is_refused) in [
            ("C", "fd00::3", "True", false),
            ("A", "fd00::2", "Unknown", true),
            ("B", "FD00:0::1", "True", true),
            ("B", "fd00::1", "Unknown", false),
        ] {
            let owner = Identity::of(&node("a", "A", "fd00::1", owner_is_ready));
            let added = Identity::added(&node("b", key, address, "True"), &old).unwrap();
            assert_eq!(added.conflict_with(&owner).is_some(), is_refused, "{key} {address}");
        }
    }
}
