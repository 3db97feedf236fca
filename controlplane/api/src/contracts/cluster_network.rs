//! The cluster's address ranges, and whether traffic between nodes is encrypted.
//!
//! The settings are stored in a ConfigMap, whose changes the API server validates. A controller copies them to each Node
//! in the same write as the node's pod CIDRs. An agent therefore needs no further watch, and never has pod addresses
//! without knowing whether it must encrypt.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use trierarch_primitives::ip::{self, Family};

/// The namespace of [`CONFIG_MAP`].
pub const NAMESPACE: &str = "kube-system";
pub const CONFIG_MAP: &str = "trierarch-network";
/// The key of the ConfigMap that holds [`ClusterNetwork`] as JSON.
pub const KEY: &str = "settings";
/// The annotation of a Node that holds [`ClusterNetwork`] as JSON. A node cannot change it.
pub const SETTINGS_ANNOTATION: &str = crate::annotations::NETWORK_SETTINGS;
/// The annotation of a Node in which its agent publishes [`NodeSupport`] as JSON. Earlier releases do not set it.
pub const SUPPORT_ANNOTATION: &str = crate::annotations::NETWORK_SUPPORT;
/// The annotation of a Node that makes its agent replace its WireGuard key, if the value is that key.
pub const RETIRED_KEY_ANNOTATION: &str = crate::annotations::NETWORK_RETIRED_KEY;
/// The annotation of a Node in which its agent publishes its WireGuard key. Other nodes can read it.
pub const WIREGUARD_ANNOTATION: &str = crate::annotations::NETWORK_WIREGUARD;

/// Returns whether a ConfigMap is the one that holds the settings.
pub fn holds_settings(config_map: &Value) -> bool {
    config_map["metadata"]["name"] == CONFIG_MAP && config_map["metadata"]["namespace"] == NAMESPACE
}

/// One range, or one of each family. The first has the primary family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Ranges {
    primary: IpNet,
    secondary: Option<IpNet>,
}

impl Ranges {
    /// Adds a range of the other family.
    ///
    /// # Errors
    /// Returns a message for the user if there already is a range of its family.
    pub fn with(self, range: IpNet) -> Result<Self, String> {
        let family = Family::of(range.addr());
        match self.get(family) {
            Some(other) => Err(format!(
                "{other} and {range} are both {family}: specify at most one range of each family"
            )),
            None => Ok(Self {
                secondary: Some(range.trunc()),
                ..self
            }),
        }
    }

    pub fn primary(self) -> IpNet {
        self.primary
    }

    pub fn get(self, family: Family) -> Option<IpNet> {
        self.iter().find(|range| Family::of(range.addr()) == family)
    }

    pub fn iter(self) -> impl Iterator<Item = IpNet> + Clone {
        std::iter::once(self.primary).chain(self.secondary)
    }

    pub fn families(self) -> impl Iterator<Item = Family> + Clone {
        self.iter().map(|range| Family::of(range.addr()))
    }

    /// Returns whether a range contains the address, which may be in its IPv4-mapped form.
    pub fn contains(self, address: IpAddr) -> bool {
        self.iter().any(|range| range.contains(&address.to_canonical()))
    }
}

impl From<IpNet> for Ranges {
    fn from(range: IpNet) -> Self {
        Self {
            primary: range.trunc(),
            secondary: None,
        }
    }
}

impl FromStr for Ranges {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = |text: &str| {
            ip::parse_cidr(text.trim())
                .and_then(|(address, prefix)| IpNet::new(address, prefix).ok())
                .ok_or_else(|| format!("{text:?} is not a valid CIDR, such as 10.244.0.0/16 or fd00:10:244::/56"))
        };
        let mut parts = text.split(',');
        let first = Self::from(parse(parts.next().unwrap_or_default())?);
        parts.try_fold(first, |ranges, part| ranges.with(parse(part)?))
    }
}

impl fmt::Display for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.primary)?;
        self.secondary.map_or(Ok(()), |range| write!(f, ",{range}"))
    }
}

impl TryFrom<String> for Ranges {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Ranges> for String {
    fn from(ranges: Ranges) -> Self {
        ranges.to_string()
    }
}

/// The network settings that all members of a cluster share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ClusterNetwork {
    pub pod_cidrs: Ranges,
    pub service_cidrs: Ranges,
    /// Whether the surrounding network routes the pods' IPv6 range to the nodes, so that it is not masqueraded.
    #[serde(default)]
    pub ipv6_routed: bool,
    /// Whether pod and Service traffic between nodes goes through WireGuard.
    #[serde(default)]
    pub encrypted: bool,
}

impl ClusterNetwork {
    pub fn new(pod_cidrs: Ranges, service_cidrs: Ranges) -> Self {
        Self {
            pod_cidrs,
            service_cidrs,
            ipv6_routed: false,
            encrypted: false,
        }
    }

    /// Reads the settings from their ConfigMap.
    ///
    /// # Errors
    /// Fails if they are missing or malformed.
    pub fn from_config_map(config_map: &Value) -> serde_json::Result<Self> {
        serde_json::from_str(config_map["data"][KEY].as_str().unwrap_or_default())
    }

    /// Returns the text for [`KEY`] and [`SETTINGS_ANNOTATION`].
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("strings and booleans always serialize")
    }

    /// Returns the cluster's families, the primary one first.
    pub fn families(&self) -> impl Iterator<Item = Family> + Clone + use<> {
        self.service_cidrs.families()
    }

    pub fn primary_family(&self) -> Family {
        Family::of(self.service_cidrs.primary.addr())
    }

    pub fn has(&self, family: Family) -> bool {
        self.service_cidrs.get(family).is_some()
    }

    /// Returns whether the settings use IPv6 or encryption, which members of earlier releases would ignore.
    pub fn excludes_older_members(&self) -> bool {
        self.encrypted || self.has(Family::V6)
    }

    /// Returns the settings of a member whose options are `self`. They are the stored ones, except that the options decide
    /// the ranges while only IPv4 is involved.
    pub fn following(self, mut stored: Self) -> Self {
        if !self.uses_ipv6() && !stored.uses_ipv6() {
            (stored.pod_cidrs, stored.service_cidrs) = (self.pod_cidrs, self.service_cidrs);
        }
        stored
    }

    /// Returns whether any setting involves IPv6, even if they are not valid.
    pub fn uses_ipv6(&self) -> bool {
        self.has(Family::V6) || self.pod_cidrs.get(Family::V6).is_some() || self.ipv6_routed
    }

    /// Returns the address of the Service `kubernetes`.
    pub fn api_address(&self) -> IpAddr {
        self.service_address(1)
    }

    /// Returns the address of cluster DNS, which serves the records of both families.
    pub fn dns_address(&self) -> IpAddr {
        self.service_address(10)
    }

    fn service_address(&self, offset: u128) -> IpAddr {
        let first = self.service_cidrs.primary.network();
        Family::of(first)
            .address(ip::number(first).saturating_add(offset))
            .unwrap_or(first)
    }

    /// Checks that a cluster can work with these settings.
    ///
    /// # Errors
    /// Returns a message for the user.
    pub fn validate(&self) -> Result<(), String> {
        let (pod_cidrs, service_cidrs) = (self.pod_cidrs, self.service_cidrs);
        if !pod_cidrs.families().eq(service_cidrs.families()) {
            return Err(format!(
                "the pod ranges ({pod_cidrs}) and the Service ranges ({service_cidrs}) must have the same IP families, in the same order"
            ));
        }
        for (pods, services) in pod_cidrs.iter().zip(service_cidrs.iter()) {
            let family = Family::of(pods.addr());
            // A node needs 256 addresses for its pods, and cluster DNS has the tenth Service address.
            check_range("pod", pods, family.select(24, 112))?;
            check_range("Service", services, family.bits() - 4)?;
            if overlap(pods, services) {
                return Err(format!("the pod range {pods} overlaps the Service range {services}"));
            }
        }
        if self.ipv6_routed && !self.has(Family::V6) {
            return Err("the pods' IPv6 range is declared as routed, but the cluster has no such range".to_owned());
        }
        Ok(())
    }
}

/// Returns the prefix length of each node's part of a pod range. For IPv6 that is 64, as in Kubernetes, unless this
/// leaves room for fewer than 256 nodes.
pub fn node_prefix(pod_range: IpNet) -> u8 {
    match pod_range {
        IpNet::V4(_) => 24,
        IpNet::V6(range) if range.prefix_len() <= 56 => 64,
        IpNet::V6(range) => (range.prefix_len() + 16).min(120),
    }
}

/// Returns whether two ranges have an address in common.
pub fn overlap(one: IpNet, other: IpNet) -> bool {
    one.contains(&other) || other.contains(&one)
}

fn check_range(purpose: &str, range: IpNet, prefix_max: u8) -> Result<(), String> {
    if range.prefix_len() > prefix_max {
        return Err(format!(
            "the {purpose} range {range} is too small: use a prefix length of at most {prefix_max}"
        ));
    }
    if matches!(range, IpNet::V6(range) if !ip::are_routable(range.network(), range.broadcast())) {
        return Err(format!(
            "the {purpose} range {range} must consist of global (2000::/3) or unique local (fc00::/7) addresses"
        ));
    }
    Ok(())
}

/// What a node's machine offers. Masters read it before they accept a change of the settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct NodeSupport {
    /// The IPv6 address that the node uses, or would use if the cluster had IPv6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6_address: Option<Ipv6Addr>,
    /// Whether the agent found no WireGuard when it started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_wireguard: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(pods: &str, services: &str) -> Result<ClusterNetwork, String> {
        let network = ClusterNetwork::new(pods.parse()?, services.parse()?);
        network.validate().map(|()| network)
    }

    #[test]
    fn the_first_range_decides_the_primary_family() {
        let network = network("FD00:1::/56, 10.244.0.1/16", "fd00:2::/112,10.96.0.0/16").unwrap();
        assert_eq!(network.pod_cidrs.to_string(), "fd00:1::/56,10.244.0.0/16");
        assert_eq!(network.dns_address().to_string(), "fd00:2::a");
        assert!(network.pod_cidrs.contains("::ffff:10.244.3.1".parse().unwrap()));
        assert_eq!(serde_json::from_str(&network.to_json()).ok(), Some(network));
    }

    #[test]
    fn each_mistake_is_named() {
        for (pods, services, expected) in [
            ("10.0.0.0/8", "10.96.0.0/16", "overlaps"),
            ("fd00::/56", "fd00::1:0/112", "overlaps"),
            ("fd00::/56", "10.96.0.0/16", "same IP families"),
            ("10.1.0.0/16,fd00::/56", "fd01::/112,10.2.0.0/16", "same order"),
            ("10.1.0.0/16,10.2.0.0/16", "10.96.0.0/16", "both IPv4"),
            ("fd00::/120", "fd01::/112", "at most 112"),
            ("10.1.0.0/16", "10.96.0.0/29", "at most 28"),
            ("fe80::/56", "fd01::/112", "unique local"),
            ("fd00::/56", "::ffff:10.96.0.0/112", "unique local"),
            ("010.1.0.0/16", "10.96.0.0/16", "not a valid CIDR"),
        ] {
            let error = network(pods, services).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn every_valid_ipv6_range_holds_256_nodes_of_256_addresses() {
        for prefix in 8..=112 {
            let node = node_prefix(format!("fd00::/{prefix}").parse().unwrap());
            assert!(node - prefix >= 8 && node <= 120, "{prefix}");
        }
    }
}
