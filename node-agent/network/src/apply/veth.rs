//! Creates and configures the veth pair of one pod. Both families share it.

use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::BorrowedFd;

use netlink_packet_route::address::AddressScope;

use super::PodNetworkError;
use crate::link::{Links, Mac, Route, VethPair};
use crate::netlink::NetlinkError;
use crate::sysctl::{self, SysctlError};
use crate::{Block, Family, netns, plan, pod_guard, pod_routes};

/// The pods' IPv4 gateway. No link has this address: the node answers ARP for it, and each pod gets a static neighbour
/// entry.
const IPV4_GATEWAY: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
/// The MAC address of the node's end of every veth pair. It is constant, so the pods' neighbour entries never go stale.
const NODE_MAC: Mac = [0xee; 6];

pub(super) struct Veth<'a> {
    pub(super) id: &'a str,
    pub(super) netns: BorrowedFd<'a>,
    pub(super) mtu: u32,
    /// The pod's addresses, the primary one first, each with the source address of the node's route to it.
    pub(super) addresses: &'a [(IpAddr, Option<IpAddr>)],
}

impl Veth<'_> {
    /// Sets up what is missing. After a failure, it removes the pair so that the next attempt starts clean.
    pub(super) fn connect(&self, links: &mut Links) -> Result<(), PodNetworkError> {
        let name = plan::link_name(self.id);
        let mut pod_links = Links::inside(self.netns).map_err(PodNetworkError::links(self.id))?;
        self.configure(&name, links, &mut pod_links).inspect_err(|_| {
            if let Ok(Some(link)) = links.find(&name) {
                let _ = links.delete(link.index);
            }
        })
    }

    fn configure(&self, name: &str, links: &mut Links, pod_links: &mut Links) -> Result<(), PodNetworkError> {
        let (link_error, setting_error) = (PodNetworkError::links(self.id), PodNetworkError::setting(self.id));
        let outer = self.create(name, links, pod_links).map_err(link_error)?;
        links.set_group(outer, pod_guard::LINK_GROUP).map_err(link_error)?;
        set_ipv4_options(name).map_err(setting_error)?;
        if self.addresses.iter().any(|(ip, _)| ip.is_ipv6()) {
            sysctl::enable_static_ipv6(name).map_err(setting_error)?;
            netns::run_in_netns(self.netns, enable_ipv6_in_pod)
                .map_err(PodNetworkError::netns(self.id))?
                .map_err(setting_error)?;
        } else {
            disable_ipv6(name).map_err(setting_error)?;
        }
        links.set_up(outer).map_err(link_error)?;
        self.configure_pod_end(pod_links).map_err(link_error)?;
        for &(ip, source) in self.addresses {
            route_to_pod(links, outer, ip, self.mac(), source).map_err(link_error)?;
        }
        Ok(())
    }

    fn mac(&self) -> Mac {
        plan::pod_mac(self.addresses[0].0)
    }

    /// Creates the pair unless both ends exist, and returns the index of the node's end.
    fn create(&self, name: &str, links: &mut Links, pod_links: &mut Links) -> Result<u32, NetlinkError> {
        match (links.find(name)?, pod_links.find("eth0")?) {
            (Some(outer), Some(_)) => return Ok(outer.index),
            (Some(outer), None) => links.delete(outer.index)?,
            (None, Some(inner)) => pod_links.delete(inner.index)?,
            (None, None) => {}
        }
        links.create_veth(&VethPair {
            name,
            alias: Some(&plan::link_alias(self.id)),
            mac: Some(NODE_MAC),
            mtu: Some(self.mtu),
            peer_name: "eth0",
            peer_mac: Some(self.mac()),
            peer_netns: self.netns,
        })?;
        links.index(name)
    }

    fn configure_pod_end(&self, pod_links: &mut Links) -> Result<(), NetlinkError> {
        let (loopback, eth0) = (pod_links.index("lo")?, pod_links.index("eth0")?);
        pod_links.set_up(loopback)?;
        pod_links.set_up(eth0)?;
        for &(ip, _) in self.addresses {
            let family = Family::of(ip);
            let gateway: IpAddr = family.select(IPV4_GATEWAY.into(), pod_guard::GATEWAY.into());
            pod_links.add_address(eth0, Block::host(ip), AddressScope::Universe)?;
            pod_links.set_route(&pod_routes::route(gateway, eth0, None))?;
            pod_links.set_route(&Route {
                destination: Block::new(family.unspecified(), 0).expect("0 is a prefix length"),
                gateway: Some(gateway),
                link: eth0,
                onlink: ip.is_ipv4(),
                source: None,
            })?;
            pod_links.set_neighbour(eth0, gateway, NODE_MAC)?;
        }
        Ok(())
    }
}

/// Sets what the node's end needs for one address of the pod. The link loses all of it when it goes down.
pub(super) fn route_to_pod(
    links: &mut Links,
    link: u32,
    ip: IpAddr,
    mac: Mac,
    source: Option<IpAddr>,
) -> Result<(), NetlinkError> {
    if ip.is_ipv6() {
        links.add_address(link, Block::host(pod_guard::GATEWAY), AddressScope::Link)?;
    }
    links.set_neighbour(link, ip, mac)?;
    match links.set_route(&pod_routes::route(ip, link, source)) {
        // The node has just lost its IPv6 address, which must not keep pods from starting.
        Err(error) if ip.is_ipv6() && error.errno() == Some(libc::EINVAL) => {
            links.set_route(&pod_routes::route(ip, link, None))
        }
        outcome => outcome,
    }
}

/// Subjects all pods to the rules of [`pod_guard`]. Release 1.0 did not do that for pods without IPv6.
pub(super) fn guard_existing(links: &mut Links) -> Result<(), NetlinkError> {
    for link in links.list()? {
        if link.alias.as_deref().and_then(plan::pod_of_alias).is_some()
            && let Err(error) = links.set_group(link.index, pod_guard::LINK_GROUP)
            // The pod may have just ended.
            && error.errno() != Some(libc::ENODEV)
        {
            return Err(error);
        }
    }
    Ok(())
}

pub(super) fn disable_ipv6(link: &str) -> Result<(), SysctlError> {
    sysctl::set_if_exists(&format!("net/ipv6/conf/{link}/accept_ra"), "0")?;
    sysctl::set_if_exists(&format!("net/ipv6/conf/{link}/disable_ipv6"), "1")
}

fn set_ipv4_options(link: &str) -> Result<(), SysctlError> {
    for (setting, value) in [
        ("rp_filter", "1"),
        ("proxy_arp", "1"),
        ("send_redirects", "0"),
        // Needed to forward a host port on 127.0.0.1 to a pod. The nftables rules stop pods from using this to reach
        // the node's loopback.
        ("route_localnet", "1"),
    ] {
        sysctl::set(&format!("net/ipv4/conf/{link}/{setting}"), value)?;
    }
    // By default the node would wait up to 0.8 s before it answers ARP for the gateway.
    sysctl::set_if_exists(&format!("net/ipv4/neigh/{link}/proxy_delay"), "0")
}

fn enable_ipv6_in_pod() -> Result<(), SysctlError> {
    sysctl::set("net/ipv6/conf/lo/disable_ipv6", "0")?;
    sysctl::enable_static_ipv6("eth0")
}
