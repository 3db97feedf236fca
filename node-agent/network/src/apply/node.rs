//! The state of a node's pod network, and the steps that change it. All calls block.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use super::host_ports::{self, HostPorts};
use super::mtu::Mtu;
use super::stack::{self, Stack};
use super::veth::{self, Veth};
use super::{PodAttachmentOf, PodNetworkError, PodNetworkOptions, TUNNEL, peers};
use crate::link::Links;
use crate::netlink::NetlinkError;
use crate::plan::{self, Path, PeerNode, Repair};
use crate::pod_rules::{self, PodRules};
use crate::{Family, netns, nft, pod_guard, sysctl};

/// The number of unchanged peers whose tunnel entries one update writes again, in case another program removed them.
const REFRESHED_PEERS_MAX: usize = 250;

/// The state that can be read without waiting for a change to finish.
pub(super) struct Summary {
    /// The options that have been applied completely.
    pub(super) options: PodNetworkOptions,
    /// The pods that a reconciliation left without a link, until they are attached or detached.
    pub(super) disconnected: BTreeSet<String>,
}

/// The node's network state. A mutex around it serializes changes.
pub(super) struct Node {
    options: PodNetworkOptions,
    links: Links,
    /// One stack for each pod CIDR, the primary one first.
    pub(super) stacks: Vec<Stack>,
    host_ports: HostPorts,
    /// The index of the first peer that the next update refreshes.
    next_refreshed: usize,
    pub(super) summary: Arc<Mutex<Summary>>,
}

impl Node {
    pub(super) fn open(options: PodNetworkOptions) -> Result<Node, PodNetworkError> {
        let mut node = Node {
            summary: Arc::new(Mutex::new(Summary {
                options: options.clone(),
                disconnected: BTreeSet::new(),
            })),
            links: Links::current().map_err(PodNetworkError::NodeLinks)?,
            stacks: Vec::new(),
            host_ports: host_ports::read(&options.state_dir),
            next_refreshed: 0,
            options,
        };
        veth::guard_existing(&mut node.links).map_err(PodNetworkError::NodeLinks)?;
        node.open_stacks()?;
        node.update_rules()?;
        // By default, the kernel forgets a half-closed connection and its address translation after a minute. The
        // setting exists only once rules have loaded the conntrack module.
        if let Err(error) = sysctl::set("net/netfilter/nf_conntrack_tcp_timeout_close_wait", "3600") {
            tracing::warn!(%error, "Could not extend the timeout of half-closed connections");
        }
        Ok(node)
    }

    /// Makes the stacks match the options.
    fn open_stacks(&mut self) -> Result<(), PodNetworkError> {
        let mut stacks = Vec::new();
        for pod_cidr in self.options.pod_cidrs() {
            let mut stack = Stack::open(&mut self.links, &self.options, pod_cidr)?;
            if let Some(old) = self.stack(stack.family()) {
                (stack.paths, stack.rules) = (old.paths.clone(), old.rules.clone());
            }
            // Only probes need this address, and the host may have turned IPv6 off for its loopback link.
            if let Err(error) = crate::tunnel_address::set(&mut self.links, stack.cluster_cidr, Some(pod_cidr)) {
                tracing::warn!(%error, "Could not set the node's address in its pod CIDR");
            }
            stacks.push(stack);
        }
        self.stacks = stacks;
        for family in Family::ALL {
            if self.stack(family).is_none() {
                stack::retire(&mut self.links, &self.options, family)?;
            }
        }
        self.drop_unused_ipv6();
        Ok(())
    }

    /// Drops the pods' IPv6 packets if the node has only IPv4, in case the host turns IPv6 on again for their links.
    /// A failure is not an error, because such a node must also work on a kernel whose nftables lacks IPv6.
    pub(super) fn drop_unused_ipv6(&self) {
        if self.stack(Family::V6).is_none()
            && std::path::Path::new("/proc/sys/net/ipv6").exists()
            && let Err(error) = nft::load(&pod_guard::drop_family(Family::V6, pod_rules::TABLE))
        {
            tracing::warn!(%error, "Could not load the rule that keeps pods from using IPv6");
        }
    }

    pub(super) fn stack(&self, family: Family) -> Option<&Stack> {
        self.stacks.iter().find(|stack| stack.family() == family)
    }

    pub(super) fn reconfigure(&mut self, options: PodNetworkOptions) -> Result<(), PodNetworkError> {
        let (observed, _) = self.stacks[0]
            .observe(&mut self.links)
            .map_err(PodNetworkError::NodeLinks)?;
        self.options = options;
        self.open_stacks()?;
        // An attempt that failed may already have removed a pod's link.
        self.reconcile(&observed.links.into_keys().chain(observed.owners.into_keys()).collect())?;
        self.summary.lock().options = self.options.clone();
        Ok(())
    }

    pub(super) fn attach(&mut self, pod: &PodAttachmentOf<IpAddr>) -> Result<Vec<IpAddr>, PodNetworkError> {
        let (id, mut addresses) = (pod.id.as_str(), Vec::new());
        // The primary address is allocated last, so a pod that has only that one is from before the other family.
        let is_new = self.stacks[0].record.ipam().find(id).is_none();
        for stack in self.stacks.iter_mut().rev() {
            if is_new || stack.record.ipam().find(id).is_some() {
                let ip = stack.record.allocate(id).map_err(PodNetworkError::address(id))?;
                addresses.insert(0, (ip, stack.source()));
            }
        }
        let netns = pod.netns.open().map_err(PodNetworkError::netns(id))?;
        let wireguard = self
            .links
            .find(crate::wireguard::LINK)
            .map_err(PodNetworkError::NodeLinks)?;
        let veth = Veth {
            id,
            netns: netns::borrow(&netns),
            mtu: self.mtu().of_pods().min(wireguard.map_or(u32::MAX, |link| link.mtu)),
            addresses: &addresses,
        };
        veth.connect(&mut self.links)?;
        let ips = Vec::from_iter(addresses.into_iter().map(|(ip, _)| ip));
        let ports = host_ports::usable(&pod.host_ports, &ips);
        if self.host_ports.get(id).map_or(&[][..], Vec::as_slice) != ports {
            self.host_ports.insert(pod.id.clone(), ports);
            host_ports::save(&self.options.state_dir, &self.host_ports)?;
            self.update_rules()?;
        }
        self.summary.lock().disconnected.remove(id);
        Ok(ips)
    }

    /// Frees the host ports and the addresses of a pod without a link.
    pub(super) fn release(&mut self, id: &str) -> Result<(), PodNetworkError> {
        self.summary.lock().disconnected.remove(id);
        let had_host_ports = self.host_ports.remove(id).is_some();
        // Update the rules first and on every attempt. Otherwise a full disk could leave a port that forwards to the
        // next owner of the address.
        self.update_rules()?;
        if had_host_ports {
            host_ports::save(&self.options.state_dir, &self.host_ports)?;
        }
        for stack in &mut self.stacks {
            stack.record.release(id).map_err(PodNetworkError::address(id))?;
        }
        Ok(())
    }

    pub(super) fn reconcile(&mut self, wanted: &BTreeSet<String>) -> Result<Vec<String>, PodNetworkError> {
        self.restore_pod_routes().map_err(PodNetworkError::NodeLinks)?;
        let mut missing = BTreeSet::new();
        for (position, stack) in self.stacks.iter_mut().enumerate() {
            let tunnel_address = Some(plan::tunnel_address(stack.pod_cidr));
            peers::remove_tunnel_addresses(&mut self.links, stack.family(), tunnel_address)
                .map_err(PodNetworkError::NodeLinks)?;
            let (observed, _) = stack.observe(&mut self.links).map_err(PodNetworkError::NodeLinks)?;
            for repair in plan::repairs(&observed, wanted, stack.pod_cidr, position == 0) {
                match repair {
                    Repair::DeleteLink { index } => self.links.delete(index).map_err(PodNetworkError::NodeLinks)?,
                    Repair::Release { id } => {
                        stack.record.release(&id).map_err(PodNetworkError::address(&id))?;
                    }
                    Repair::Adopt { id, ip } => stack.record.adopt(&id, ip).map_err(PodNetworkError::address(&id))?,
                    Repair::Attach { id } => {
                        self.summary.lock().disconnected.insert(id.clone());
                        missing.insert(id);
                    }
                }
            }
        }
        self.bar_older_pods_from_ipv6()?;
        let ports = self.host_ports.len();
        self.host_ports.retain(|id, _| wanted.contains(id));
        if ports != self.host_ports.len() {
            host_ports::save(&self.options.state_dir, &self.host_ports)?;
        }
        self.update_rules()?;
        Ok(missing.into_iter().collect())
    }

    fn bar_older_pods_from_ipv6(&mut self) -> Result<(), PodNetworkError> {
        let Some(stack) = self.stacks.iter().find(|stack| stack.family() == Family::V6) else {
            return Ok(());
        };
        for link in self.links.list().map_err(PodNetworkError::NodeLinks)? {
            let id = link.alias.as_deref().and_then(plan::pod_of_alias);
            if let Some(id) = id.filter(|id| stack.record.ipam().find(id).is_none()) {
                veth::disable_ipv6(&link.name).map_err(PodNetworkError::setting(id))?;
            }
        }
        Ok(())
    }

    /// The route to a pod names the node's address as its source. When that address is removed, the kernel removes an
    /// IPv4 route, and the source of an IPv6 route.
    fn restore_pod_routes(&mut self) -> Result<(), NetlinkError> {
        for stack in &self.stacks {
            let (observed, routes) = stack.observe(&mut self.links)?;
            for (id, &link) in &observed.links {
                let Some(&ip) = observed.owners.get(id) else { continue };
                let route = routes.iter().find(|route| route.link == link);
                if route.is_none_or(|route| route.destination.address() == ip && route.source != stack.source())
                    && let Some(primary) = self.stacks[0].record.ipam().find(id)
                {
                    // The link may be half set up or being removed, or the address may not be back yet. The next call
                    // tries again.
                    let _not_possible_yet =
                        veth::route_to_pod(&mut self.links, link, ip, plan::pod_mac(primary), stack.source());
                }
            }
        }
        Ok(())
    }

    pub(super) fn set_peers(&mut self, nodes: &[PeerNode]) -> Result<(), PodNetworkError> {
        let (underlay, mut wanted) = (self.stacks[0].family(), Vec::new());
        for stack in &mut self.stacks {
            stack
                .refresh_uplink(&mut self.links)
                .map_err(PodNetworkError::NodeLinks)?;
            wanted.push(stack.paths_to(nodes, underlay, self.options.always_tunnel));
        }
        let mtu = self.mtu().of_tunnel();
        let tunnel = match wanted.iter().flatten().any(Path::is_tunnelled) {
            true => peers::set_up_tunnel(&mut self.links, &self.stacks, mtu)?,
            false => 0,
        };
        peers::remove_tunnel_entries(&mut self.links, &self.stacks, &wanted).map_err(PodNetworkError::NodeLinks)?;
        let first = if self.next_refreshed < wanted[0].len() {
            self.next_refreshed
        } else {
            0
        };
        self.next_refreshed = first + REFRESHED_PEERS_MAX;
        // A failure in one family must not stop the other.
        let mut outcome = Ok(());
        for (stack, paths) in self.stacks.iter_mut().zip(wanted) {
            let routed = peers::set_routes(&mut self.links, stack, &paths, tunnel, &(first..self.next_refreshed));
            outcome = outcome.and(routed.map(|()| stack.paths = paths));
        }
        outcome = outcome.and(self.restore_pod_routes()).and(self.check_mtu());
        outcome.map_err(PodNetworkError::NodeLinks).and(self.update_rules())
    }

    pub(super) fn remove_all(&mut self) -> Result<(), PodNetworkError> {
        self.reconcile(&BTreeSet::new())?;
        self.set_peers(&[])?;
        for stack in &self.stacks {
            crate::tunnel_address::set(&mut self.links, stack.cluster_cidr, None)
                .map_err(PodNetworkError::NodeLinks)?;
        }
        if let Some(tunnel) = self.links.find(TUNNEL).map_err(PodNetworkError::NodeLinks)? {
            self.links.delete(tunnel.index).map_err(PodNetworkError::NodeLinks)?;
        }
        crate::remove::pod_tables().map_err(PodNetworkError::Rules)
    }

    pub(super) fn has_tunnelled_peer(&self) -> bool {
        self.stacks
            .iter()
            .flat_map(|stack| &stack.paths)
            .any(Path::is_tunnelled)
    }

    /// While traffic is encrypted, WireGuard carries it instead of VXLAN, and fragments its outer packets.
    fn check_mtu(&mut self) -> Result<(), NetlinkError> {
        self.mtu()
            .check()
            .or_else(|error| self.links.find(crate::wireguard::LINK)?.map(drop).ok_or(error))
    }

    fn mtu(&self) -> Mtu {
        Mtu {
            configured: self.options.mtu,
            uplink: self
                .stacks
                .iter()
                .filter_map(|stack| Some(stack.uplink.as_ref()?.mtu))
                .min(),
            underlay: self.stacks[0].family(),
            is_tunnelled: self.options.always_tunnel || self.has_tunnelled_peer(),
            has_ipv6: self.stack(Family::V6).is_some(),
        }
    }

    fn update_rules(&mut self) -> Result<(), PodNetworkError> {
        let has_ipv4 = self.stack(Family::V4).is_some();
        for stack in &mut self.stacks {
            let (ipam, paths) = (stack.record.ipam(), stack.paths.iter());
            let ports = self
                .host_ports
                .iter()
                .filter_map(|(id, ports)| Some((id.clone(), (ipam.find(id)?, ports.clone()))));
            let wanted = PodRules {
                pod_cidr: stack.pod_cidr,
                cluster_cidr: stack.cluster_cidr,
                direct_nodes: paths
                    .clone()
                    .filter(|path| !path.is_tunnelled())
                    .map(|path| path.node_ip)
                    .collect(),
                node_sources: paths
                    .flat_map(|path| [path.node_ip, plan::tunnel_address(path.pod_cidr)])
                    .collect(),
                host_ports: ports.collect(),
                can_change_packets: stack.rules.as_ref().is_none_or(|rules| rules.can_change_packets),
                is_routed: stack.family() == Family::V6 && self.options.ipv6_routed,
                has_ipv4,
                outside_guard: stack.outside_guard(&self.options),
            };
            stack.load_rules(wanted).map_err(PodNetworkError::Rules)?;
        }
        Ok(())
    }
}
