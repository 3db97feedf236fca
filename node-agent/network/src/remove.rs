//! Removes all of a node's network configuration from its host.

use std::net::Ipv4Addr;

use crate::link::Links;
use crate::netlink::NetlinkError;
use crate::{Cidr, PodNetworkError, apply, nft, plan, pod_rules, services};

/// Removes the pod links, the tunnel, the routes to other nodes, the DNS address and all rules. Needs no saved state
/// and is idempotent. Forwarding stays enabled because other software may rely on it by now.
///
/// # Errors
/// Returns the error of the first removal that fails.
pub fn node(cluster_cidr: Cidr, cluster_dns: Ipv4Addr) -> Result<(), PodNetworkError> {
    remove_links_and_routes(cluster_cidr, cluster_dns).map_err(PodNetworkError::NodeLinks)?;
    [
        pod_rules::TABLE,
        crate::policy::TABLE,
        crate::hold::TABLE,
        services::text::TABLE,
        crate::unserved::TABLE,
    ]
    .into_iter()
    .try_for_each(nft::remove_table)
    .and_then(|()| crate::node_firewall::close(cluster_cidr))
    .map_err(PodNetworkError::Rules)
}

fn remove_links_and_routes(cluster_cidr: Cidr, cluster_dns: Ipv4Addr) -> Result<(), NetlinkError> {
    let mut links = Links::current()?;
    for link in links.list()? {
        if link.name == apply::TUNNEL || link.alias.as_deref().and_then(plan::pod_of_alias).is_some() {
            links.delete(link.index)?;
        }
    }
    let (routes, _none_wanted) = plan::route_changes(&links.our_routes()?, &[], cluster_cidr);
    routes.iter().try_for_each(|route| links.delete_route(route))?;
    let dns = (links.index("lo")?, Cidr::host(cluster_dns));
    if links.addresses()?.contains(&dns) {
        links.delete_address(dns.0, dns.1)?;
    }
    Ok(())
}
