//! Removes all of a node's network configuration from its host.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::link::Links;
use crate::netlink::NetlinkError;
use crate::{Block, Family, PodNetworkError, apply, nft, plan, pod_rules, services};

pub use crate::deprecated::remove::*;

/// Removes the pod links, the tunnel, the routes to other nodes, the DNS address and all rules. Needs no saved state
/// and is idempotent. Forwarding stays enabled because other software may rely on it by now.
///
/// # Errors
/// Returns the error of the first removal that fails.
pub fn node_with(pod_ranges: &[IpNet], dns: IpAddr) -> Result<(), PodNetworkError> {
    remove_links_and_routes(pod_ranges, dns).map_err(PodNetworkError::NodeLinks)?;
    for range in pod_ranges {
        tables(Family::of(range.addr())).map_err(PodNetworkError::Rules)?;
    }
    crate::wireguard::remove_tables().map_err(PodNetworkError::Rules)?;
    crate::wireguard::remove_link_and_routing().map_err(PodNetworkError::NodeLinks)?;
    pod_tables().map_err(PodNetworkError::Rules)?;
    crate::node_firewall::close_for(pod_ranges).map_err(PodNetworkError::Rules)
}

/// Removes the pods' table of both families, because a node also has it for a family that it does not use.
pub(crate) fn pod_tables() -> Result<(), nft::NftError> {
    // The kernel may lack IPv6.
    if nft::list(&["list", "table", "ip6", pod_rules::TABLE]).is_ok() {
        nft::remove_table_of(Family::V6, pod_rules::TABLE)?;
    }
    nft::remove_table_of(Family::V4, pod_rules::TABLE)
}

/// Removes the rules for the pods and Services of one family.
pub(crate) fn tables(family: Family) -> Result<(), nft::NftError> {
    [
        pod_rules::TABLE,
        crate::policy::TABLE,
        crate::hold::TABLE,
        services::text::TABLE,
        crate::unserved::TABLE,
    ]
    .into_iter()
    .try_for_each(|table| nft::remove_table_of(family, table))
}

/// Removes the routes to the pods of other nodes.
fn peer_routes(links: &mut Links, cluster: Block<IpAddr>) -> Result<(), NetlinkError> {
    let (routes, _none_wanted) = plan::route_changes(&links.our_routes_of(cluster.family())?, &[], cluster);
    routes.iter().try_for_each(|route| links.delete_route(route))
}

fn remove_links_and_routes(pod_ranges: &[IpNet], dns: IpAddr) -> Result<(), NetlinkError> {
    let mut links = Links::current()?;
    for link in links.list()? {
        if link.name == apply::TUNNEL || link.alias.as_deref().and_then(plan::pod_of_alias).is_some() {
            links.delete(link.index)?;
        }
    }
    for range in pod_ranges.iter().copied().filter_map(Block::from_net) {
        peer_routes(&mut links, range)?;
        crate::tunnel_address::set(&mut links, range, None)?;
    }
    let dns = (links.index("lo")?, Block::host(dns));
    if links.addresses_of(dns.1.family())?.contains(&dns) {
        links.delete_address(dns.0, dns.1)?;
    }
    Ok(())
}
