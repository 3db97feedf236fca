//! The pod network of one node: addresses, links, routes and host ports, in the node's network namespace.

mod config;
mod error;
mod host_ports;
mod mtu;
mod node;
mod peers;
mod stack;
mod veth;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use netlink_sys::protocols::NETLINK_ROUTE;
use parking_lot::Mutex;

pub use self::config::{PodNetworkConfig, PodNetworkOptions};
pub use self::error::PodNetworkError;
use self::node::{Node, Summary};
use crate::link::Links;
use crate::netlink::ChangeMonitor;
pub use crate::plan::{Peer, PeerNode};
pub use crate::pod_rules::{HostPort, HostPortOf};
use crate::{Address, AnyAddress, Block, Cidr, Family, NetnsRef, forwarding, netns, nft, plan};

/// The VXLAN device used to reach nodes that are not on the same link as this node.
pub(crate) const TUNNEL: &str = "tri-vxlan";
/// The UDP port of VXLAN.
pub const TUNNEL_PORT: u16 = 8472;

pub type PodAttachment = PodAttachmentOf<Ipv4Addr>;
pub type PodAddress = PodAddressOf<Ipv4Addr>;

/// A request to attach a pod to the network.
#[derive(Debug, Clone)]
pub struct PodAttachmentOf<A> {
    /// The ID of the pod's sandbox. It is unique among attachments.
    pub id: String,
    /// The pod's network namespace.
    pub netns: NetnsRef,
    /// The node's ports that are forwarded to the pod.
    pub host_ports: Vec<HostPortOf<A>>,
}

/// An IP address of an attached pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodAddressOf<A> {
    pub id: String,
    pub ip: A,
}

/// The pod network of the node in whose namespace it was opened. The methods that have IPv4 types see only that family,
/// and return 0.0.0.0 on a node without it.
#[derive(Clone)]
pub struct PodNetwork {
    node: Arc<Mutex<Node>>,
    netns: Arc<std::os::fd::OwnedFd>,
    changes: Arc<ChangeMonitor>,
    summary: Arc<Mutex<Summary>>,
}

impl PodNetwork {
    /// Prepares the node: enables forwarding, sets sysctls and loads the pod rules. State left by a previous agent is
    /// kept until [`PodNetwork::reconcile`].
    ///
    /// What is left of a family that the node no longer has is removed.
    ///
    /// # Errors
    /// Returns an error if a sysctl, netlink or nftables operation fails.
    pub async fn open_with(options: PodNetworkOptions) -> Result<PodNetwork, PodNetworkError> {
        let open = move || {
            let netns = netns::current().map_err(PodNetworkError::NodeNetns)?;
            // The kernel sends no notification for routes that it removes together with their link or address.
            let mut groups = vec![libc::RTNLGRP_LINK, libc::RTNLGRP_IPV4_IFADDR, libc::RTNLGRP_IPV4_ROUTE];
            if options.cluster_cidr(Family::V6).is_some() {
                groups.extend([libc::RTNLGRP_IPV6_IFADDR, libc::RTNLGRP_IPV6_ROUTE]);
            }
            let changes =
                Arc::new(ChangeMonitor::subscribe(NETLINK_ROUTE, &groups).map_err(PodNetworkError::NodeLinks)?);
            let node = Node::open(options)?;
            Ok(PodNetwork {
                summary: Arc::clone(&node.summary),
                node: Arc::new(Mutex::new(node)),
                netns,
                changes,
            })
        };
        tokio::task::spawn_blocking(open).await?
    }

    /// Sets up the pod's address, veth pair and routes. Calling it again repairs what is missing and returns the same
    /// address.
    ///
    /// The result has all addresses of the pod, the primary one first.
    ///
    /// # Errors
    /// Returns an error if no address is free, the namespace is gone, or a kernel operation fails. Only the address
    /// then remains allocated, and [`PodNetwork::detach`] frees it.
    pub async fn attach_all(&self, pod: PodAttachmentOf<IpAddr>) -> Result<Vec<IpAddr>, PodNetworkError> {
        self.with_node_blocking(move |node| node.attach(&pod)).await
    }

    /// Removes the pod's veth pair, routes, host ports and address. Succeeds if they are already gone.
    ///
    /// # Errors
    /// Returns an error if a kernel operation fails or the state cannot be saved.
    pub async fn detach(&self, id: &str) -> Result<(), PodNetworkError> {
        let (id, node, netns) = (id.to_owned(), Arc::clone(&self.node), Arc::clone(&self.netns));
        let detach = move || {
            // Deleting a link takes tens of milliseconds. Do it outside the lock so that other pods do not wait.
            let link_error = PodNetworkError::links(&id);
            let mut links = Links::inside(netns::borrow(&netns)).map_err(link_error)?;
            if let Some(link) = links.find(&plan::link_name(&id)).map_err(link_error)? {
                links.delete(link.index).map_err(link_error)?;
            }
            node.lock().release(&id)
        };
        tokio::task::spawn_blocking(detach).await?
    }

    /// Returns the source addresses of this node's own packets to pods: on a direct route, and through the tunnel.
    ///
    /// Returns `None` if the node has no pod CIDR of this family.
    pub fn source_addresses_of<A: Address>(&self) -> Option<[A; 2]> {
        let tunnel = plan::tunnel_address(self.pod_cidr_of()?);
        let node = self.options().node_ips.into_iter().find_map(A::from_ip);
        Some([node.unwrap_or(tunnel), tunnel])
    }

    /// Returns the attached pods.
    pub fn list(&self) -> Vec<PodAddress> {
        self.addresses()
    }

    /// Returns the addresses of the attached pods. With `IpAddr`, those of the primary family come first.
    pub fn addresses<A: AnyAddress>(&self) -> Vec<PodAddressOf<A>> {
        let node = self.node.lock();
        let owners = node.stacks.iter().flat_map(|stack| stack.record.ipam().owners());
        owners
            .filter_map(|(ip, id)| A::from_ip(*ip).map(|ip| PodAddressOf { id: id.clone(), ip }))
            .collect()
    }

    /// Detaches every pod that is not in `wanted`, and returns the IDs of the wanted pods that must be attached again.
    /// Called after the agent restarts.
    ///
    /// # Errors
    /// Returns an error if a kernel operation fails or the state cannot be saved.
    pub async fn reconcile(&self, wanted: &BTreeSet<String>) -> Result<Vec<String>, PodNetworkError> {
        let wanted = wanted.clone();
        self.with_node_blocking(move |node| node.reconcile(&wanted)).await
    }

    pub(crate) fn pod_cidr_of<A: Address>(&self) -> Option<Block<A>> {
        self.options().pod_cidrs().find_map(|one| Block::from_net(one.net()))
    }

    /// Returns the options that have been applied completely.
    pub fn options(&self) -> PodNetworkOptions {
        self.summary.lock().options.clone()
    }

    /// Changes the range from which pods get their addresses, and disconnects the pods outside it. Call
    /// [`PodNetwork::set_peer_nodes`] afterwards.
    ///
    /// # Errors
    /// Returns an error if a kernel operation fails or the state cannot be saved. The call can be repeated.
    pub async fn set_pod_cidr(&self, pod_cidr: Cidr) -> Result<(), PodNetworkError> {
        let mut options = self.options();
        match options.pod_cidr.family() {
            Family::V4 => options.pod_cidr = pod_cidr.to_ip(),
            Family::V6 => options.secondary_pod_cidr = Some(pod_cidr.to_ip()),
        }
        self.reconfigure(options).await
    }

    /// Applies other options, and disconnects the pods that have an address outside the pod CIDRs. Call
    /// [`PodNetwork::set_peer_nodes`] afterwards.
    ///
    /// # Errors
    /// Returns an error if a kernel operation fails or the state cannot be saved. The call can be repeated.
    pub async fn reconfigure(&self, options: PodNetworkOptions) -> Result<(), PodNetworkError> {
        self.with_node_blocking(move |node| node.reconfigure(options)).await
    }

    /// Returns whether [`PodNetwork::reconcile`] or [`PodNetwork::set_pod_cidr`] left the pod without a network.
    pub fn is_disconnected(&self, id: &str) -> bool {
        self.summary.lock().disconnected.contains(id)
    }

    /// Replaces the routes to other nodes' pod CIDRs with the routes for `peers`.
    ///
    /// # Errors
    /// Returns an error if a netlink or nftables operation fails.
    pub async fn set_peer_nodes(&self, peers: Vec<PeerNode>) -> Result<(), PodNetworkError> {
        self.with_node_blocking(move |node| node.set_peers(&peers)).await
    }

    /// Returns the pod CIDRs of the nodes that the ordinary routes reach through VXLAN. This blocks.
    pub fn tunnelled_ranges(&self) -> BTreeSet<crate::Block<IpAddr>> {
        let node = self.node.lock();
        let paths = node.stacks.iter().flat_map(|stack| &stack.paths);
        paths
            .filter(|path| path.is_tunnelled())
            .map(|path| path.pod_cidr)
            .collect()
    }

    /// Loads the rules for masquerading and host ports again, in case another program has removed them.
    ///
    /// # Errors
    /// Returns an error if `nft` fails.
    pub async fn reload_rules(&self) -> Result<(), PodNetworkError> {
        self.with_node_blocking(|node| {
            node.drop_unused_ipv6();
            let mut all = node.stacks.iter().filter_map(|stack| stack.rules.as_ref());
            all.try_for_each(|rules| nft::load(&rules.text()))
                .map_err(PodNetworkError::Rules)
        })
        .await
    }

    /// Returns whether [`PodNetwork::set_peer_nodes`] may have something to repair since this method was last called.
    /// The tunnel's tables are not watched, so this is always true while a peer is tunnelled.
    pub fn may_have_lost_routes(&self) -> bool {
        self.changes.drain() || self.node.try_lock().is_none_or(|node| node.has_tunnelled_peer())
    }

    /// Turns IP forwarding on again if another program has turned it off, and returns whether it did.
    ///
    /// # Errors
    /// Returns an error if the setting cannot be written.
    pub fn restore_forwarding(&self) -> Result<bool, PodNetworkError> {
        let mut was_off = false;
        for family in self.options().pod_cidrs().map(|one| one.family()) {
            if forwarding::is_off(family) {
                forwarding::enable(family).map_err(PodNetworkError::NodeSetting)?;
                was_off = true;
            }
        }
        Ok(was_off)
    }

    /// Removes the node's whole pod network: pod links, routes, the tunnel, the rules and the address allocations.
    ///
    /// # Errors
    /// Returns an error if a kernel operation fails or the state cannot be saved.
    pub async fn remove_all(&self) -> Result<(), PodNetworkError> {
        self.with_node_blocking(Node::remove_all).await
    }

    async fn with_node_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Node) -> Result<T, PodNetworkError> + Send + 'static,
    ) -> Result<T, PodNetworkError> {
        let node = Arc::clone(&self.node);
        tokio::task::spawn_blocking(move || work(&mut node.lock())).await?
    }
}

impl std::fmt::Debug for PodNetwork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PodNetwork").finish_non_exhaustive()
    }
}
