//! Restores the routes to a node's own pods without the masters.

use std::net::Ipv4Addr;
use std::path::Path;

use crate::apply::{ADDRESSES_FILE, PodNetworkError, find_uplink};
use crate::ipam::Ipam;
use crate::link::{Links, Route};
use crate::netlink::NetlinkError;
use crate::{Cidr, plan};

/// Returns the route to a pod. `source` is the node's address, from which probes and the proxy then connect.
pub(crate) fn route(pod: Ipv4Addr, link: u32, source: Option<Ipv4Addr>) -> Route {
    Route {
        destination: Cidr::host(pod),
        gateway: None,
        link,
        onlink: false,
        source,
    }
}

/// Sets the routes to the pods that are recorded in `state_dir`, and changes nothing else. The kernel deletes these
/// routes together with the node's former address. This blocks.
///
/// # Errors
/// Returns an error if the links cannot be read or a route cannot be set.
pub fn restore(state_dir: &Path, node_ip: Ipv4Addr) -> Result<(), PodNetworkError> {
    let saved = Ipam::read(&state_dir.join(ADDRESSES_FILE));
    saved.map_or(Ok(()), |ipam| {
        set_all(&ipam, node_ip).map_err(PodNetworkError::NodeLinks)
    })
}

fn set_all(ipam: &Ipam, node_ip: Ipv4Addr) -> Result<(), NetlinkError> {
    let mut links = Links::current()?;
    if find_uplink(&mut links, node_ip)?.is_none() {
        return Ok(());
    }
    // One link that is only half set up must not keep the other pods without routes.
    let mut outcome = Ok(());
    for (address, pod) in ipam.owners() {
        if let Some(link) = links.find(&plan::link_name(pod))? {
            outcome = outcome.and(links.set_route(&route(*address, link.index, Some(node_ip))));
        }
    }
    outcome
}
