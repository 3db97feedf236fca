//! The node's addresses and the cluster's ranges. They do not change while an agent runs.

use std::net::IpAddr;

use trierarch_api::cluster_network::Ranges;
use trierarch_network::{Address, Block, Family, host};

use super::settings;
use crate::config::Config;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Addressing {
    /// The node's address of each of the cluster's families, the primary one first. The other may be missing.
    pub(crate) node_ips: Vec<IpAddr>,
    pub(crate) pod_cidrs: Ranges,
    pub(crate) service_cidrs: Ranges,
    pub(crate) cluster_dns: IpAddr,
}

/// The part of [`Addressing`] for one family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stack<A> {
    pub(crate) node_ip: A,
    pub(crate) cluster_cidr: Block<A>,
    pub(crate) service_cidr: Block<A>,
    /// Only the primary family has an address for DNS.
    pub(crate) cluster_dns: Option<A>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cluster uses {0}, but this node has no stable {0} address: add one, or pass it with --address")]
pub(crate) struct MissingAddress(pub(crate) Family);

impl Addressing {
    /// Combines the options, the saved settings and the host's addresses. Call [`Addressing::check`] before using it.
    pub(crate) fn new(config: &Config) -> Self {
        let network = settings::initial(config);
        let of_family = |family| match config.node_ips.iter().copied().find(|one| Family::of(*one) == family) {
            None if family == Family::V6 => host::ipv6_address().map(IpAddr::V6),
            given => given,
        };
        let has_configured_range = network.service_cidrs.primary() == config.network.service_cidrs.primary();
        let cluster_dns = config.cluster_dns.filter(|_| has_configured_range);
        Self {
            node_ips: network.families().filter_map(of_family).collect(),
            pod_cidrs: network.pod_cidrs,
            service_cidrs: network.service_cidrs,
            cluster_dns: cluster_dns.unwrap_or_else(|| network.dns_address()),
        }
    }

    /// Returns the first family of which the node has no address.
    pub(crate) fn missing(&self) -> Option<MissingAddress> {
        let lacks = |family: &Family| self.node_ips.iter().all(|one| Family::of(*one) != *family);
        self.service_cidrs.families().find(lacks).map(MissingAddress)
    }

    /// Checks that the agent may start. A node that has joined may have pods, so it needs only its primary address.
    pub(crate) fn check(&self, has_joined: bool) -> Result<(), MissingAddress> {
        let primary = Family::of(self.service_cidrs.primary().addr());
        self.missing()
            .filter(|missing| !has_joined || missing.0 == primary)
            .map_or(Ok(()), Err)
    }

    /// Returns the node's primary address.
    pub(crate) fn node_ip(&self) -> IpAddr {
        self.node_ips[0]
    }

    /// Returns the families that both the cluster and the node have, the primary one first.
    pub(crate) fn node_families(&self) -> Vec<Family> {
        self.node_ips.iter().copied().map(Family::of).collect()
    }

    /// Returns the settings of a family, if the cluster and the node have it.
    pub(crate) fn stack<A: Address>(&self) -> Option<Stack<A>> {
        Some(Stack {
            node_ip: self.node_ips.iter().copied().find_map(A::from_ip)?,
            cluster_cidr: self.pod_cidrs.iter().find_map(Block::from_net)?,
            service_cidr: self.service_cidrs.iter().find_map(Block::from_net)?,
            cluster_dns: A::from_ip(self.cluster_dns),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_has_joined_starts_without_its_second_address() {
        let with = |address: &str| Addressing {
            node_ips: vec![address.parse().unwrap()],
            pod_cidrs: "10.1.0.0/16,fd01::/56".parse().unwrap(),
            service_cidrs: "10.2.0.0/16,fd02::/112".parse().unwrap(),
            cluster_dns: [10, 2, 0, 10].into(),
        };
        assert_eq!(with("10.0.0.1").check(true), Ok(()));
        assert_eq!(with("10.0.0.1").check(false), Err(MissingAddress(Family::V6)));
        assert_eq!(with("fd00::1").check(true), Err(MissingAddress(Family::V4)));
    }
}
