//! The addresses of a local cluster's masters and nodes in each family. Only the IPv4 addresses are stored, and the
//! IPv6 addresses derive from them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use trierarch_api::cluster_network::{ClusterNetwork, overlap};
use trierarch_network::{Block, Family};

use super::simulated;
use super::topology::{API_PORT, Host, PEER_PORT, PREFIX_LENGTH, Topology};
use crate::machine::networks;

/// Returns the unique local address that is written with the same digits: 10.131.0.21 becomes fd00:10:131:0::21/64.
pub fn ipv6(address: Ipv4Addr) -> Block<Ipv6Addr> {
    let [a, b, c, d] = address.octets();
    format!("fd00:{a}:{b}:{c}::{d}/64")
        .parse()
        .expect("decimal digits are also hexadecimal digits")
}

/// Returns the counterpart in `family` of an address on the bridge.
pub fn in_family(address: Ipv4Addr, family: Family) -> IpAddr {
    match family {
        Family::V4 => address.into(),
        Family::V6 => ipv6(address).address().into(),
    }
}

impl Topology {
    /// Returns the cluster's network settings.
    pub fn settings(&self) -> ClusterNetwork {
        self.network_settings.unwrap_or_else(|| networks::defaults(Family::V4))
    }

    pub fn set_settings(&mut self, network: ClusterNetwork) {
        self.network_settings = Some(network).filter(|network| *network != networks::defaults(Family::V4));
        self.has_ipv6_addresses |= network.has(Family::V6);
    }

    /// Returns the counterpart in the primary family of an address on the bridge.
    pub fn primary(&self, address: Ipv4Addr) -> IpAddr {
        in_family(address, self.settings().primary_family())
    }

    /// Returns the address of a master or node for each of the cluster's families, the primary one first.
    pub fn addresses(&self, host: &Host) -> Vec<String> {
        Vec::from_iter(
            self.settings()
                .families()
                .map(|family| in_family(host.address, family).to_string()),
        )
    }

    /// Returns the address at which a master serves the API.
    pub fn api_address(&self, master: &Host) -> SocketAddr {
        let port = if self.is_simulated() {
            simulated::API_PORT
        } else {
            API_PORT
        };
        (self.primary(master.address), port).into()
    }

    /// Returns the address at which a master receives Raft traffic.
    pub(crate) fn peer_address(&self, master: &Host) -> SocketAddr {
        let port = if self.is_simulated() {
            simulated::PEER_PORT
        } else {
            PEER_PORT
        };
        (self.primary(master.address), port).into()
    }

    /// Returns the network of masters and nodes.
    pub fn subnet(&self, family: Family) -> Block<IpAddr> {
        let subnet = Block::new(in_family(self.gateway, family), family.select(PREFIX_LENGTH, 64));
        subnet.expect("the prefix length fits the family").masked()
    }

    /// Checks that the cluster can use `network`, and otherwise returns a message for the user.
    pub fn check_settings(&self, network: &ClusterNetwork) -> Result<(), String> {
        network.validate()?;
        for (option, ranges) in networks::named_ranges(network) {
            for range in ranges.iter() {
                let subnet = self.subnet(Family::of(range.addr()));
                if overlap(range, subnet.net()) {
                    return Err(format!(
                        "{option} {range} overlaps {subnet}, the network of masters and nodes: choose another range"
                    ));
                }
            }
        }
        Ok(())
    }
}
