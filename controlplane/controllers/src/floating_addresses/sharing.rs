//! Decides whether two Services can use one address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::Value;
use trierarch_api::address_range::sharing_key;
use trierarch_api::failures::ADDRESS_IN_USE;
use trierarch_api::json::{at, items, members};
use trierarch_api::node_ports::Port;

/// The properties of a Service that decide with which others it shares an address.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Terms {
    namespace: String,
    pub(super) key: Option<String>,
    fixed_addresses: Vec<IpAddr>,
    ports: BTreeSet<Port>,
    /// The selector, if the external traffic policy is `Local`.
    local_selector: Option<Vec<(String, Value)>>,
}

impl Terms {
    pub(super) fn read(service: &Value, fixed_addresses: Vec<IpAddr>) -> Self {
        let spec = &service["spec"];
        let selector = members(spec, "selector").map(|(name, value)| (name.clone(), value.clone()));
        Self {
            namespace: at(service, "/metadata/namespace").to_owned(),
            key: sharing_key(service).map(str::to_owned),
            fixed_addresses,
            ports: items(spec, "ports").map(Port::read).collect(),
            local_selector: (spec["externalTrafficPolicy"] == "Local").then(|| {
                let mut selector = Vec::from_iter(selector);
                selector.sort_by(|one, other| one.0.cmp(&other.0));
                selector
            }),
        }
    }

    /// Returns whether both Services are in one namespace and have the same sharing key.
    pub(super) fn has_key_of(&self, other: &Self) -> bool {
        self.key.is_some() && self.key == other.key && self.namespace == other.namespace
    }

    /// Returns why this Service cannot use the address of the Service `name`, as the end of a sentence about the
    /// address. Services of other namespaces are not named.
    pub(super) fn conflict(&self, address: IpAddr, other: &Self, name: &str) -> Option<String> {
        // kube-vip has no keys: its Services share the address that they all request.
        let request_the_same = self.fixed_addresses.contains(&address) && other.fixed_addresses.contains(&address);
        let reason = if self.namespace != other.namespace {
            return Some(format!(
                "{ADDRESS_IN_USE}, and only LoadBalancer Services of one namespace can share it"
            ));
        } else if self.key != other.key {
            "which does not have the same sharing key".to_owned()
        } else if self.key.is_none() && !request_the_same {
            "which neither requests it nor has a sharing key".to_owned()
        } else if let Some(port) = self.ports.intersection(&other.ports).next() {
            format!("which also has port {}", port.claim_name())
        } else if self.local_selector != other.local_selector || self.local_selector.as_ref().is_some_and(Vec::is_empty)
        {
            // One node receives all traffic of the address, so it must have pods of both Services.
            "and with externalTrafficPolicy Local both need that policy and the same selector".to_owned()
        } else {
            return None;
        };
        Some(format!("{ADDRESS_IN_USE}, {name}, {reason}"))
    }
}
