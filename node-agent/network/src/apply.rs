//! The pod network of one node: addresses, links, routes and host ports, in the node's network namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use netlink_packet_route::address::AddressScope;
use netlink_sys::protocols::NETLINK_ROUTE;
use parking_lot::Mutex;
use trierarch_primitives::atomic_file::{self, Durability, Mode};

use crate::ipam::{IpamError, Record};
use crate::link::{Link, Links, Route, VethPair, Vxlan};
use crate::netlink::{ChangeMonitor, NetlinkError};
use crate::netns::{self, NetnsError};
use crate::nft::{self, NftError};
pub use crate::plan::Peer;
use crate::plan::{self, ObservedState, Repair, RouteKind};
pub use crate::pod_rules::HostPort;
use crate::pod_rules::{self, PodRules};
use crate::sysctl::{self, SysctlError};
use crate::{Cidr, NetnsRef};

/// The file in the state directory that records the pods' addresses.
pub(crate) const ADDRESSES_FILE: &str = "addresses.json";
/// The pods' default gateway. No link has this address: the node answers ARP for it, and each pod gets a static
/// neighbour entry.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
/// The MAC address of the node's end of every veth pair. It is constant, so the pods' neighbour entries never go stale.
const NODE_MAC: [u8; 6] = [0xee; 6];
/// The VXLAN device used to reach nodes that are not on the same link as this node.
pub(crate) const TUNNEL: &str = "tri-vxlan";
const TUNNEL_ID: u32 = 84;
pub(crate) const TUNNEL_PORT: u16 = 8472;
/// Outer Ethernet, IP, UDP and VXLAN headers.
const TUNNEL_OVERHEAD_BYTES: u32 = 50;
/// The number of unchanged peers whose tunnel entries one update writes again, in case another program removed them.
const REFRESHED_PEERS_MAX: usize = 250;

/// The configuration of a node's pod network.
#[derive(Debug, Clone)]
pub struct PodNetworkConfig {
    /// The node's address, by which other nodes reach it.
    pub node_ip: Ipv4Addr,
    /// The node's pod CIDR, from `spec.podCIDR`.
    pub pod_cidr: Cidr,
    /// The CIDR of all pods in the cluster. Traffic within it is never masqueraded.
    pub cluster_cidr: Cidr,
    /// The pods' MTU. Defaults to the MTU of the link that has the node's address, minus the VXLAN overhead if the
    /// tunnel is used.
    pub mtu: Option<u32>,
    /// Send to other nodes through VXLAN even if they share a link.
    pub always_tunnel: bool,
    /// The directory that stores the allocated addresses and host ports.
    pub state_dir: PathBuf,
}

/// A request to attach a pod to the network.
#[derive(Debug, Clone)]
pub struct PodAttachment {
    /// The ID of the pod's sandbox. It is unique among attachments.
    pub id: String,
    /// The pod's network namespace.
    pub netns: NetnsRef,
    /// The node's ports that are forwarded to the pod.
    pub host_ports: Vec<HostPort>,
}

/// The IP address of an attached pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodAddress {
    pub id: String,
    pub ip: Ipv4Addr,
}

/// An error from setting up or changing the pod network.
#[derive(Debug, thiserror::Error)]
pub enum PodNetworkError {
    #[error("cannot allocate or release the IP address of pod {id}")]
    Address { id: String, source: IpamError },
    #[error("cannot configure the network interfaces of pod {id}")]
    Links { id: String, source: NetlinkError },
    #[error("cannot access the network namespace of pod {id}")]
    Netns { id: String, source: NetnsError },
    #[error("cannot set the sysctls for pod {id}")]
    PodSetting { id: String, source: SysctlError },
    #[error("cannot access the node's network namespace")]
    NodeNetns(#[source] NetnsError),
    #[error("cannot set the node's sysctls")]
    NodeSetting(#[source] SysctlError),
    #[error("cannot configure the node's network interfaces")]
    NodeLinks(#[source] NetlinkError),
    #[error("cannot update the nftables rules for pods and host ports")]
    Rules(#[source] NftError),
    #[error("cannot save the host ports to {path}")]
    HostPorts { path: PathBuf, source: std::io::Error },
    #[error("network task panicked or was cancelled")]
    Task(#[from] tokio::task::JoinError),
}

/// The pod network of the node in whose namespace it was opened.
#[derive(Clone)]
pub struct PodNetwork {
    node: Arc<Mutex<Node>>,
    netns: Arc<std::os::fd::OwnedFd>,
    changes: Arc<ChangeMonitor>,
    summary: Arc<Mutex<Summary>>,
}

/// The state that can be read without waiting for a change to finish.
struct Summary {
    /// The pod CIDR that has been applied completely.
    pod_cidr: Cidr,
    /// The pods that a reconciliation left without a link, until they are attached or detached.
    disconnected: BTreeSet<String>,
}

/// The node's network state. A mutex around it serializes changes.
struct Node {
    config: PodNetworkConfig,
    links: Links,
    record: Record,
    host_ports: BTreeMap<String, Vec<HostPort>>,
    peers: Vec<Peer>,
    /// The index of the first peer that the next update refreshes.
    next_refreshed: usize,
    /// The node's address with its prefix length, and the link that has it. `None` if no link has the address.
    uplink: Option<(Cidr, Link)>,
    /// The rules that are currently loaded in the kernel.
    rules: PodRules,
    summary: Arc<Mutex<Summary>>,
}

impl PodNetwork {
    /// Prepares the node: enables forwarding, sets sysctls and loads the pod rules. State left by a previous agent is
    /// kept until [`PodNetwork::reconcile`].
    ///
    /// # Errors
    /// Returns an error if a sysctl, netlink or nftables operation fails.
    pub async fn open(config: PodNetworkConfig) -> Result<PodNetwork, PodNetworkError> {
        let open = move || {
            let netns = netns::current().map_err(PodNetworkError::NodeNetns)?;
            // The kernel sends no notification for routes that it removes together with their link or address.
            let groups = [libc::RTNLGRP_LINK, libc::RTNLGRP_IPV4_IFADDR, libc::RTNLGRP_IPV4_ROUTE];
            let changes =
                Arc::new(ChangeMonitor::subscribe(NETLINK_ROUTE, &groups).map_err(PodNetworkError::NodeLinks)?);
            let node = Node::open(config)?;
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
    /// # Errors
    /// Returns an error if no address is free, the namespace is gone, or a kernel operation fails. Only the address
    /// then remains allocated, and [`PodNetwork::detach`] frees it.
    pub async fn attach(&self, pod: &PodAttachment) -> Result<PodAddress, PodNetworkError> {
        let pod = pod.clone();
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
            let link_error = |source| PodNetworkError::Links { id: id.clone(), source };
            let mut links = Links::inside(netns::borrow(&netns)).map_err(link_error)?;
            if let Some(link) = links.find(&plan::link_name(&id)).map_err(link_error)? {
                links.delete(link.index).map_err(link_error)?;
            }
            node.lock().release(&id)
        };
        tokio::task::spawn_blocking(detach).await?
    }

    /// Returns the source addresses of this node's own packets to pods: on a direct route, and through the tunnel.
    pub fn source_addresses(&self) -> [Ipv4Addr; 2] {
        let config = &self.node.lock().config;
        [config.node_ip, plan::tunnel_address(config.pod_cidr)]
    }

    /// Returns the attached pods.
    pub fn list(&self) -> Vec<PodAddress> {
        let node = self.node.lock();
        node.record
            .ipam()
            .owners()
            .iter()
            .map(|(ip, id)| PodAddress {
                id: id.clone(),
                ip: *ip,
            })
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

    /// Returns the range from which pods get their addresses.
    pub fn pod_cidr(&self) -> Cidr {
        self.summary.lock().pod_cidr
    }

    /// Changes the range from which pods get their addresses, and disconnects the pods outside it. Call
    /// [`PodNetwork::set_peers`] afterwards.
    ///
    /// # Errors
    /// Returns an error if a kernel operation fails or the state cannot be saved. The call can be repeated.
    pub async fn set_pod_cidr(&self, pod_cidr: Cidr) -> Result<(), PodNetworkError> {
        self.with_node_blocking(move |node| node.set_pod_cidr(pod_cidr)).await
    }

    /// Returns whether [`PodNetwork::reconcile`] or [`PodNetwork::set_pod_cidr`] left the pod without a network.
    pub fn is_disconnected(&self, id: &str) -> bool {
        self.summary.lock().disconnected.contains(id)
    }

    /// Replaces the routes to other nodes' pod CIDRs with the routes for `peers`.
    ///
    /// # Errors
    /// Returns an error if a netlink or nftables operation fails.
    pub async fn set_peers(&self, peers: &[Peer]) -> Result<(), PodNetworkError> {
        let peers = peers.to_vec();
        self.with_node_blocking(move |node| node.set_peers(peers)).await
    }

    /// Loads the rules for masquerading and host ports again, in case another program has removed them.
    ///
    /// # Errors
    /// Returns an error if `nft` fails.
    pub async fn reload_rules(&self) -> Result<(), PodNetworkError> {
        self.with_node_blocking(|node| nft::load(&node.rules.text()).map_err(PodNetworkError::Rules))
            .await
    }

    /// Returns whether [`PodNetwork::set_peers`] may have something to repair since the previous call of this method.
    /// The tunnel's tables are not watched, so this is always true while a peer is tunnelled.
    pub fn may_have_lost_routes(&self) -> bool {
        self.changes.drain()
            || self
                .node
                .try_lock()
                .is_none_or(|node| node.peers.iter().any(|peer| node.route_kind(peer) == RouteKind::Tunnel))
    }

    /// Turns IP forwarding on again if another program has turned it off, and returns whether it did.
    ///
    /// # Errors
    /// Returns an error if the setting cannot be written.
    pub fn restore_forwarding(&self) -> Result<bool, PodNetworkError> {
        let is_off = std::fs::read("/proc/sys/net/ipv4/ip_forward").is_ok_and(|value| value.starts_with(b"0"));
        if is_off {
            sysctl::set("net/ipv4/ip_forward", "1").map_err(PodNetworkError::NodeSetting)?;
        }
        Ok(is_off)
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

impl Node {
    fn open(config: PodNetworkConfig) -> Result<Node, PodNetworkError> {
        for (name, value) in [
            ("net/ipv4/ip_forward", "1"),
            // The kernel uses the stricter of `all` and the link's own setting. Pod links need reverse path filtering;
            // the uplink does not.
            ("net/ipv4/conf/all/rp_filter", "0"),
            ("net/ipv4/conf/default/rp_filter", "0"),
            // Held packets are released on this link, with their clients' addresses.
            ("net/ipv4/conf/lo/rp_filter", "0"),
            // A pod that reaches itself through a Service must not receive an ICMP redirect.
            ("net/ipv4/conf/all/send_redirects", "0"),
            ("net/ipv4/conf/default/send_redirects", "0"),
        ] {
            sysctl::set(name, value).map_err(PodNetworkError::NodeSetting)?;
        }
        let mut links = Links::current().map_err(PodNetworkError::NodeLinks)?;
        let uplink = find_uplink(&mut links, config.node_ip).map_err(PodNetworkError::NodeLinks)?;
        let record = open_record(&config);
        let host_ports = read_host_ports(&host_ports_path(&config));
        let rules = PodRules {
            pod_cidr: config.pod_cidr,
            cluster_cidr: config.cluster_cidr,
            direct_nodes: Vec::new(),
            node_sources: Vec::new(),
            host_ports: BTreeMap::new(),
        };
        let mut node = Node {
            summary: Arc::new(Mutex::new(Summary {
                pod_cidr: config.pod_cidr,
                disconnected: BTreeSet::new(),
            })),
            config,
            links,
            record,
            host_ports,
            peers: Vec::new(),
            next_refreshed: 0,
            uplink,
            rules,
        };
        node.rules = node.wanted_rules();
        nft::load(&node.rules.text()).map_err(PodNetworkError::Rules)?;
        // By default, the kernel forgets a half-closed connection and its address translation after a minute. The
        // setting exists only once rules have loaded the conntrack module.
        if let Err(error) = sysctl::set("net/netfilter/nf_conntrack_tcp_timeout_close_wait", "3600") {
            tracing::warn!(%error, "Could not extend the timeout of half-closed connections");
        }
        Ok(node)
    }

    fn attach(&mut self, pod: &PodAttachment) -> Result<PodAddress, PodNetworkError> {
        let ip = self
            .record
            .allocate(&pod.id)
            .map_err(|source| PodNetworkError::Address {
                id: pod.id.clone(),
                source,
            })?;
        let netns = pod.netns.open().map_err(|source| PodNetworkError::Netns {
            id: pod.id.clone(),
            source,
        })?;
        let name = plan::link_name(&pod.id);
        let link_error = |source| PodNetworkError::Links {
            id: pod.id.clone(),
            source,
        };
        let mut pod_links = Links::inside(netns::borrow(&netns)).map_err(link_error)?;
        if let Err(source) = self.link_pod(&pod.id, &name, ip, &mut pod_links, netns::borrow(&netns)) {
            // Remove the partly configured veth pair so that the next attempt starts clean.
            if let Ok(Some(link)) = self.links.find(&name) {
                let _ = self.links.delete(link.index);
            }
            return Err(source);
        }
        if self.host_ports.get(&pod.id).map_or(&[][..], Vec::as_slice) != pod.host_ports {
            self.host_ports.insert(pod.id.clone(), pod.host_ports.clone());
            self.save_host_ports()?;
            self.update_rules()?;
        }
        self.summary.lock().disconnected.remove(&pod.id);
        Ok(PodAddress { id: pod.id.clone(), ip })
    }

    fn link_pod(
        &mut self,
        id: &str,
        name: &str,
        ip: Ipv4Addr,
        pod_links: &mut Links,
        netns: std::os::fd::BorrowedFd<'_>,
    ) -> Result<(), PodNetworkError> {
        let link_error = |source| PodNetworkError::Links {
            id: id.to_owned(),
            source,
        };
        let outer = self.links.find(name).map_err(link_error)?;
        let inner = pod_links.find("eth0").map_err(link_error)?;
        if outer.is_none() || inner.is_none() {
            if let Some(outer) = outer {
                self.links.delete(outer.index).map_err(link_error)?;
            }
            if let Some(inner) = inner {
                pod_links.delete(inner.index).map_err(link_error)?;
            }
            let pair = VethPair {
                name,
                alias: Some(&plan::link_alias(id)),
                mac: Some(NODE_MAC),
                mtu: Some(self.mtu()),
                peer_name: "eth0",
                peer_mac: Some(plan::pod_mac(ip)),
                peer_netns: netns,
            };
            self.links.create_veth(&pair).map_err(link_error)?;
        }
        for (setting, value) in [
            ("rp_filter", "1"),
            ("proxy_arp", "1"),
            ("send_redirects", "0"),
            // Needed to forward a host port on 127.0.0.1 to a pod. The nftables rules stop pods from using this to
            // reach the node's loopback.
            ("route_localnet", "1"),
        ] {
            sysctl::set(&format!("net/ipv4/conf/{name}/{setting}"), value).map_err(|source| {
                PodNetworkError::PodSetting {
                    id: id.to_owned(),
                    source,
                }
            })?;
        }
        // By default the node would wait up to 0.8 s before it answers ARP for the gateway.
        sysctl::set_if_exists(&format!("net/ipv4/neigh/{name}/proxy_delay"), "0")
            .and_then(|()| sysctl::set_if_exists(&format!("net/ipv6/conf/{name}/disable_ipv6"), "1"))
            .map_err(|source| PodNetworkError::PodSetting {
                id: id.to_owned(),
                source,
            })?;
        let outer = self.links.index(name).map_err(link_error)?;
        self.links.set_up(outer).map_err(link_error)?;
        self.configure_pod_netns(pod_links, ip).map_err(link_error)?;
        self.links
            .set_neighbour(outer, ip, plan::pod_mac(ip))
            .map_err(link_error)?;
        let source = self.uplink.as_ref().map(|(address, _)| address.address());
        let route = crate::pod_routes::route(ip, outer, source);
        self.links.set_route(&route).map_err(link_error)
    }

    fn configure_pod_netns(&self, pod_links: &mut Links, ip: Ipv4Addr) -> Result<(), NetlinkError> {
        let loopback = pod_links.index("lo")?;
        pod_links.set_up(loopback)?;
        let eth0 = pod_links.index("eth0")?;
        pod_links.add_address(eth0, Cidr::host(ip), AddressScope::Universe)?;
        pod_links.set_up(eth0)?;
        let gateway = Route {
            destination: Cidr::host(GATEWAY),
            gateway: None,
            link: eth0,
            onlink: false,
            source: None,
        };
        pod_links.set_route(&gateway)?;
        let default_destination = Cidr::new(Ipv4Addr::UNSPECIFIED, 0).expect("0 is a prefix length");
        let default = Route {
            destination: default_destination,
            gateway: Some(GATEWAY),
            link: eth0,
            onlink: true,
            source: None,
        };
        pod_links.set_route(&default)?;
        pod_links.set_neighbour(eth0, GATEWAY, NODE_MAC)
    }

    /// Frees the host ports and the address of a pod without a link.
    fn release(&mut self, id: &str) -> Result<(), PodNetworkError> {
        self.summary.lock().disconnected.remove(id);
        let had_host_ports = self.host_ports.remove(id).is_some();
        // Update the rules first and on every attempt. Otherwise a full disk could leave a port that forwards to the
        // next owner of the address.
        self.update_rules()?;
        if had_host_ports {
            self.save_host_ports()?;
        }
        self.record.release(id).map_err(|source| PodNetworkError::Address {
            id: id.to_owned(),
            source,
        })?;
        Ok(())
    }

    fn set_pod_cidr(&mut self, pod_cidr: Cidr) -> Result<(), PodNetworkError> {
        self.config.pod_cidr = pod_cidr;
        self.record = open_record(&self.config);
        let links = self.observed_state().map_err(PodNetworkError::NodeLinks)?.links;
        self.reconcile(&links.into_keys().collect())?;
        self.summary.lock().pod_cidr = pod_cidr;
        Ok(())
    }

    /// Removes the address that the tunnel had under an earlier pod CIDR.
    fn remove_former_tunnel_address(&mut self) -> Result<(), NetlinkError> {
        let Some(tunnel) = self.links.find(TUNNEL)? else {
            return Ok(());
        };
        for (link, address) in self.links.addresses()? {
            if link == tunnel.index && address.address() != plan::tunnel_address(self.config.pod_cidr) {
                self.links.delete_address(link, address)?;
            }
        }
        Ok(())
    }

    fn reconcile(&mut self, wanted: &BTreeSet<String>) -> Result<Vec<String>, PodNetworkError> {
        self.remove_former_tunnel_address()
            .map_err(PodNetworkError::NodeLinks)?;
        self.restore_pod_routes().map_err(PodNetworkError::NodeLinks)?;
        let observed = self.observed_state().map_err(PodNetworkError::NodeLinks)?;
        let mut missing = Vec::new();
        for repair in plan::repairs(&observed, wanted, self.config.pod_cidr) {
            match repair {
                Repair::DeleteLink { index } => self.links.delete(index).map_err(PodNetworkError::NodeLinks)?,
                Repair::Release { id } => {
                    self.record
                        .release(&id)
                        .map_err(|source| PodNetworkError::Address { id, source })?;
                }
                Repair::Adopt { id, ip } => {
                    self.record
                        .adopt(&id, ip)
                        .map_err(|source| PodNetworkError::Address { id, source })?;
                }
                Repair::Attach { id } => {
                    self.summary.lock().disconnected.insert(id.clone());
                    missing.push(id);
                }
            }
        }
        let ports = self.host_ports.len();
        self.host_ports.retain(|id, _| wanted.contains(id));
        if ports != self.host_ports.len() {
            self.save_host_ports()?;
        }
        self.update_rules()?;
        Ok(missing)
    }

    /// The route to a pod names the node's address as its source, so the kernel removes the route when that address is
    /// removed.
    fn restore_pod_routes(&mut self) -> Result<(), NetlinkError> {
        let (observed, source) = (
            self.observed_state()?,
            self.uplink.as_ref().map(|(address, _)| address.address()),
        );
        for (id, link) in observed
            .links
            .iter()
            .filter(|(_, link)| !observed.routed.contains_key(link))
        {
            if let Some(ip) = observed.owners.get(id) {
                let route = crate::pod_routes::route(*ip, *link, source);
                // The link may be half set up or being removed, or the address may not be back yet. The next call tries
                // again.
                let _not_possible_yet = self.links.set_route(&route);
            }
        }
        Ok(())
    }

    fn observed_state(&mut self) -> Result<ObservedState, NetlinkError> {
        let mut observed = ObservedState::default();
        for link in self.links.list()? {
            if let Some(id) = link.alias.as_deref().and_then(plan::pod_of_alias) {
                observed.links.insert(id.to_owned(), link.index);
            }
        }
        for route in self.links.our_routes()? {
            if route.gateway.is_none() && route.destination.prefix() == 32 {
                observed.routed.insert(route.link, route.destination.address());
            }
        }
        observed.owners = self
            .record
            .ipam()
            .owners()
            .iter()
            .map(|(ip, id)| (id.clone(), *ip))
            .collect();
        Ok(observed)
    }

    fn set_peers(&mut self, mut peers: Vec<Peer>) -> Result<(), PodNetworkError> {
        peers.retain(|peer| {
            peer.node_ip != self.config.node_ip && peer.pod_cidr.masked() != self.config.pod_cidr.masked()
        });
        peers.sort();
        peers.dedup();
        self.sync_peer_routes(&peers).map_err(PodNetworkError::NodeLinks)?;
        self.restore_pod_routes().map_err(PodNetworkError::NodeLinks)?;
        self.peers = peers;
        self.update_rules()
    }

    fn sync_peer_routes(&mut self, peers: &[Peer]) -> Result<(), NetlinkError> {
        let is_tunnelled = peers.iter().any(|peer| self.route_kind(peer) == RouteKind::Tunnel);
        let tunnel_link = if is_tunnelled { self.set_up_tunnel()? } else { 0 };
        let (mut present, mut wanted) = (self.links.our_routes()?, Vec::new());
        present.sort();
        let first = if self.next_refreshed < peers.len() {
            self.next_refreshed
        } else {
            0
        };
        self.next_refreshed = first + REFRESHED_PEERS_MAX;
        for (index, peer) in peers.iter().enumerate() {
            match (self.route_kind(peer), &self.uplink) {
                (RouteKind::Direct, Some((address, link))) => wanted.push(Route {
                    destination: peer.pod_cidr.masked(),
                    gateway: Some(peer.node_ip),
                    link: link.index,
                    onlink: false,
                    source: Some(address.address()),
                }),
                _ => {
                    let (mac, gateway) = (plan::tunnel_mac(peer.node_ip), plan::tunnel_address(peer.pod_cidr));
                    let route = Route {
                        destination: peer.pod_cidr.masked(),
                        gateway: Some(gateway),
                        link: tunnel_link,
                        onlink: true,
                        source: Some(plan::tunnel_address(self.config.pod_cidr)),
                    };
                    if (first..self.next_refreshed).contains(&index)
                        || self.peers.binary_search(peer).is_err()
                        || present.binary_search(&route).is_err()
                    {
                        self.links.set_forwarding(tunnel_link, mac, peer.node_ip)?;
                        self.links.set_neighbour(tunnel_link, gateway, mac)?;
                    }
                    wanted.push(route);
                }
            }
        }
        let tunnel = self.links.find(TUNNEL)?;
        let removed_peers = self
            .peers
            .iter()
            .filter(|old| peers.binary_search(old).is_err() && self.route_kind(old) == RouteKind::Tunnel);
        for peer in removed_peers.cloned().collect::<Vec<_>>() {
            if let Some(tunnel) = &tunnel {
                if !peers.iter().any(|other| other.node_ip == peer.node_ip) {
                    self.links
                        .delete_forwarding(tunnel.index, plan::tunnel_mac(peer.node_ip), peer.node_ip)?;
                }
                // Another node may have taken over the pod CIDR, and with it the neighbour entry.
                if !peers.iter().any(|other| other.pod_cidr == peer.pod_cidr) {
                    self.links
                        .delete_neighbour(tunnel.index, plan::tunnel_address(peer.pod_cidr))?;
                }
            }
        }
        let (to_delete, to_add) = plan::route_changes(&present, &wanted, self.config.cluster_cidr);
        for route in to_delete {
            self.links.delete_route(&route)?;
        }
        for route in to_add {
            self.links.set_route(&route)?;
        }
        Ok(())
    }

    /// Sets up the tunnel and returns the index of its link.
    fn set_up_tunnel(&mut self) -> Result<u32, NetlinkError> {
        let local_tunnel_address = plan::tunnel_address(self.config.pod_cidr);
        if let Some(stale_tunnel) = self
            .links
            .find(TUNNEL)?
            .filter(|link| link.mac != Some(plan::tunnel_mac(self.config.node_ip)))
        {
            self.links.delete(stale_tunnel.index)?;
        }
        if self.links.find(TUNNEL)?.is_none() {
            let mtu = self.uplink.as_ref().map_or(1500, |(_, link)| link.mtu) - TUNNEL_OVERHEAD_BYTES;
            self.links.create_vxlan(&Vxlan {
                name: TUNNEL,
                id: TUNNEL_ID,
                port: TUNNEL_PORT,
                local: self.config.node_ip,
                mac: plan::tunnel_mac(self.config.node_ip),
                mtu,
            })?;
        }
        let link = self.links.index(TUNNEL)?;
        self.links
            .add_address(link, Cidr::host(local_tunnel_address), AddressScope::Universe)?;
        self.links.set_up(link)?;
        Ok(link)
    }

    fn remove_all(&mut self) -> Result<(), PodNetworkError> {
        self.reconcile(&BTreeSet::new())?;
        self.set_peers(Vec::new())?;
        if let Some(tunnel) = self.links.find(TUNNEL).map_err(PodNetworkError::NodeLinks)? {
            self.links.delete(tunnel.index).map_err(PodNetworkError::NodeLinks)?;
        }
        nft::remove_table(pod_rules::TABLE).map_err(PodNetworkError::Rules)
    }

    fn route_kind(&self, peer: &Peer) -> RouteKind {
        plan::route_kind(
            self.uplink.as_ref().map(|(address, _)| *address),
            peer,
            self.config.always_tunnel,
        )
    }

    fn mtu(&self) -> u32 {
        let link_mtu = self.uplink.as_ref().map_or(1500, |(_, link)| link.mtu);
        let tunnelled =
            self.config.always_tunnel || self.peers.iter().any(|peer| self.route_kind(peer) == RouteKind::Tunnel);
        self.config.mtu.unwrap_or(if tunnelled {
            link_mtu - TUNNEL_OVERHEAD_BYTES
        } else {
            link_mtu
        })
    }

    fn wanted_rules(&self) -> PodRules {
        let ports = self
            .host_ports
            .iter()
            .filter_map(|(id, ports)| Some((id.clone(), (self.record.ipam().find(id)?, ports.clone()))));
        PodRules {
            pod_cidr: self.config.pod_cidr,
            cluster_cidr: self.config.cluster_cidr,
            direct_nodes: self
                .peers
                .iter()
                .filter(|peer| self.route_kind(peer) == RouteKind::Direct)
                .map(|peer| peer.node_ip)
                .collect(),
            node_sources: self
                .peers
                .iter()
                .flat_map(|peer| [peer.node_ip, plan::tunnel_address(peer.pod_cidr)])
                .collect(),
            host_ports: ports.collect(),
        }
    }

    /// Updates the table in one transaction. The rare changes of host ports or the pod CIDR replace it.
    fn update_rules(&mut self) -> Result<(), PodNetworkError> {
        let wanted = self.wanted_rules();
        if wanted != self.rules {
            let needs_replacement =
                wanted.host_ports != self.rules.host_ports || wanted.pod_cidr != self.rules.pod_cidr;
            if needs_replacement || nft::load(&wanted.node_changes(&self.rules)).is_err() {
                nft::load(&wanted.text()).map_err(PodNetworkError::Rules)?;
            }
            self.rules = wanted;
        }
        Ok(())
    }

    fn save_host_ports(&self) -> Result<(), PodNetworkError> {
        let path = host_ports_path(&self.config);
        let ports: BTreeMap<&String, &Vec<HostPort>> =
            self.host_ports.iter().filter(|(_, ports)| !ports.is_empty()).collect();
        let written = serde_json::to_vec(&ports)
            .map_err(std::io::Error::from)
            .and_then(|bytes| {
                std::fs::create_dir_all(&self.config.state_dir)?;
                atomic_file::write(&path, &bytes, Mode::Umask, Durability::Unsynced)
            });
        written.map_err(|source| PodNetworkError::HostPorts { path, source })
    }
}

fn open_record(config: &PodNetworkConfig) -> Record {
    Record::open(&config.state_dir.join(ADDRESSES_FILE), config.pod_cidr)
}

fn host_ports_path(config: &PodNetworkConfig) -> PathBuf {
    config.state_dir.join("host-ports.json")
}

/// Reads the saved host ports. An unreadable file counts as empty; attaching the pods again restores it.
fn read_host_ports(path: &Path) -> BTreeMap<String, Vec<HostPort>> {
    std::fs::read(path)
        .ok()
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .unwrap_or_default()
}

pub(crate) fn find_uplink(links: &mut Links, node_ip: Ipv4Addr) -> Result<Option<(Cidr, Link)>, NetlinkError> {
    let found = links
        .addresses()?
        .into_iter()
        .find(|(_, address)| address.address() == node_ip);
    let Some((index, address)) = found else { return Ok(None) };
    Ok(links
        .list()?
        .into_iter()
        .find(|link| link.index == index)
        .map(|link| (address, link)))
}
