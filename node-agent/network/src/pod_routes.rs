//! Restores the routes to a node's own pods without the masters.

use std::net::IpAddr;
use std::path::Path;

use crate::apply::PodNetworkError;
use crate::ipam::{self, IpamOf};
use crate::link::{Links, Route};
use crate::netlink::NetlinkError;
use crate::uplink::Uplink;
use crate::{Block, Family, plan};

pub use crate::deprecated::pod_routes::*;

/// Returns the route to a pod. `source` is the node's address, from which probes and the proxy then connect.
pub(crate) fn route(pod: IpAddr, link: u32, source: Option<IpAddr>) -> Route<IpAddr> {
    Route {
        destination: Block::host(pod),
        gateway: None,
        link,
        onlink: false,
        source,
    }
}

/// Sets the routes to the pods that are recorded in `state_dir`, and changes nothing else. The kernel deletes these
/// routes together with the node's former address. This blocks.
///
/// Only the family of `node_ip` is restored.
///
/// # Errors
/// Returns an error if the links cannot be read or a route cannot be set.
pub fn restore_family(state_dir: &Path, node_ip: IpAddr) -> Result<(), PodNetworkError> {
    let saved = IpamOf::read(&ipam::path(state_dir, Family::of(node_ip)));
    saved.map_or(Ok(()), |ipam| {
        set_all(&ipam, node_ip).map_err(PodNetworkError::NodeLinks)
    })
}

fn set_all(ipam: &IpamOf<IpAddr>, node_ip: IpAddr) -> Result<(), NetlinkError> {
    let mut links = Links::current()?;
    if Uplink::find(&mut links, node_ip)?.is_none_or(|uplink| uplink.source.is_none()) {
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
