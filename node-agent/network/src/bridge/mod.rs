//! The bridge of `trierarch up`: a subnet on the host that connects the network namespaces of masters and nodes.
//!
//! The bridge can have its own network namespace. In the host's namespace, traffic between masters and nodes may pass
//! through the host's firewall (with `br_netfilter`, which Docker loads), and those rules slow down every packet.
//!
//! Every step is idempotent, and everything can be removed by name, even after a crash.

mod ipv6;

use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};

use netlink_packet_route::address::AddressScope;

use crate::link::{Link, Links, Route, VethPair};
use crate::netlink::NetlinkError;
use crate::netns::{self, NetnsError};
use crate::nft::{self, NftError};
use crate::sysctl::{self, SysctlError};
use crate::{Address, Block, Cidr, Family, HostPort, NetnsRef};

pub use self::ipv6::add_ipv6_address;

/// An error from creating, changing or removing a bridge.
#[derive(Debug, thiserror::Error)]
pub enum BridgeError {
    #[error("invalid interface name {name:?}: use at most 15 characters from a-z, 0-9 and -, starting with tri")]
    Name { name: String },
    #[error("cannot configure bridge {name}")]
    Link { name: String, source: NetlinkError },
    #[error("bridge {name}: cannot access the network namespace")]
    Netns { name: String, source: NetnsError },
    #[error("bridge {name}: cannot update the masquerading rules")]
    Masquerade { name: String, source: NftError },
    #[error("bridge {name}: cannot configure forwarding")]
    Forwarding { name: String, source: SysctlError },
    #[error("bridge task panicked or was cancelled")]
    Task(#[from] tokio::task::JoinError),
}

/// A bridge, reachable from the caller's network namespace, with the first address of its subnet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bridge {
    name: String,
    address: Cidr,
    /// The bridge's own network namespace, if it has one.
    own_netns: Option<BridgeNetns>,
}

/// A network namespace that contains only a bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
struct BridgeNetns {
    netns: PathBuf,
    /// The bridge's address inside the namespace.
    address: Ipv4Addr,
}

/// The name, inside the [`BridgeNetns`], of the veth end that connects the namespace to the host.
const HOST_LINK: &str = "machine";

/// A network namespace to attach to the bridge.
#[derive(Debug, Clone)]
pub struct Attachment {
    /// The name of the veth end on the bridge, such as `tri-n1`.
    pub link: String,
    /// The namespace that receives the other veth end.
    pub netns: NetnsRef,
    /// The name of the veth end inside the namespace, usually `eth0`.
    pub interface: String,
    /// The address of the interface inside the namespace. It gets the subnet's prefix length.
    pub ip: Ipv4Addr,
}

impl Bridge {
    /// Creates the bridge if it does not exist. `address` is the bridge's address with the subnet's prefix, such as
    /// `10.131.0.1/24`. Enables forwarding and masquerades traffic that leaves the subnet, so attached namespaces can
    /// reach everything that the host can.
    ///
    /// # Errors
    /// Returns an error if the name is invalid or a kernel operation fails.
    pub async fn ensure(name: &str, address: Cidr) -> Result<Bridge, BridgeError> {
        Bridge::ensure_published(name, address, Vec::new()).await
    }

    /// Like [`Bridge::ensure`], and forwards exactly the given host ports to addresses on the bridge. Connections to
    /// the host's loopback address are forwarded too.
    ///
    /// # Errors
    /// Returns the same errors as [`Bridge::ensure`].
    pub async fn ensure_published(
        name: &str,
        address: Cidr,
        ports: Vec<(Ipv4Addr, HostPort)>,
    ) -> Result<Bridge, BridgeError> {
        Bridge {
            name: validate_name(name)?,
            address,
            own_netns: None,
        }
        .ensure_with_ports(ports)
        .await
    }

    /// Like [`Bridge::ensure`], but puts the bridge in its own network namespace, which is created and bind-mounted at
    /// `netns`. The host gets a veth link into that namespace, with the bridge's name and `address`. The bridge itself
    /// gets `inner`, on which services for the attached namespaces can listen.
    ///
    /// # Errors
    /// Returns the same errors as [`Bridge::ensure`].
    pub async fn ensure_in_netns(
        name: &str,
        address: Cidr,
        netns: &Path,
        inner: Ipv4Addr,
    ) -> Result<Bridge, BridgeError> {
        let bridge_netns = BridgeNetns {
            netns: netns.to_owned(),
            address: inner,
        };
        Bridge {
            name: validate_name(name)?,
            address,
            own_netns: Some(bridge_netns),
        }
        .ensure_with_ports(Vec::new())
        .await
    }

    async fn ensure_with_ports(self, ports: Vec<(Ipv4Addr, HostPort)>) -> Result<Bridge, BridgeError> {
        let bridge = self.clone();
        tokio::task::spawn_blocking(move || bridge.ensure_blocking(&ports)).await??;
        Ok(self)
    }

    /// The bridge's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the bridge's address, which is the default gateway of attached namespaces.
    pub fn gateway(&self) -> Ipv4Addr {
        self.address.address()
    }

    /// Attaches a namespace to the bridge: creates the veth pair, assigns the address, brings up loopback and adds a
    /// default route through the bridge.
    ///
    /// # Errors
    /// Returns an error if the link name is invalid, the namespace is gone, or a kernel operation fails.
    pub async fn attach(&self, attachment: Attachment) -> Result<(), BridgeError> {
        self.attach_with(attachment, true).await
    }

    /// Like [`Bridge::attach`], but assigns no address and adds no route, for a namespace that has only IPv6.
    ///
    /// # Errors
    /// Returns the same errors as [`Bridge::attach`].
    pub async fn attach_without_ipv4(&self, attachment: Attachment) -> Result<(), BridgeError> {
        self.attach_with(attachment, false).await
    }

    async fn attach_with(&self, attachment: Attachment, has_ipv4: bool) -> Result<(), BridgeError> {
        validate_name(&attachment.link)?;
        let bridge = self.clone();
        tokio::task::spawn_blocking(move || bridge.attach_blocking(&attachment, has_ipv4)).await?
    }

    /// Detaches a namespace by deleting its veth pair. Succeeds if the pair is already gone.
    ///
    /// # Errors
    /// Returns an error if the name is invalid or a kernel operation fails.
    pub async fn detach(link: &str) -> Result<(), BridgeError> {
        let name = validate_name(link)?;
        tokio::task::spawn_blocking(move || {
            let link_error = |source| BridgeError::Link {
                name: name.clone(),
                source,
            };
            let mut links = Links::current().map_err(link_error)?;
            match links.find(&name).map_err(link_error)? {
                Some(link) => links.delete(link.index).map_err(link_error),
                None => Ok(()),
            }
        })
        .await?
    }

    /// Removes the named bridge, its veth pairs and its masquerading rules. Succeeds if they are already gone.
    ///
    /// # Errors
    /// Returns an error if the name is invalid or a kernel operation fails.
    pub async fn remove(name: &str) -> Result<(), BridgeError> {
        let name = validate_name(name)?;
        tokio::task::spawn_blocking(move || remove_blocking(&name)).await?
    }

    fn ensure_blocking(&self, ports: &[(Ipv4Addr, HostPort)]) -> Result<(), BridgeError> {
        let link_error = |source| BridgeError::Link {
            name: self.name.clone(),
            source,
        };
        let mut links = Links::current().map_err(link_error)?;
        if let Some(bridge_netns) = &self.own_netns {
            self.ensure_own_netns(bridge_netns, &mut links)?;
        } else if links.find(&self.name).map_err(link_error)?.is_none() {
            links.create_bridge(&self.name, "trierarch").map_err(link_error)?;
        }
        let index = links.index(&self.name).map_err(link_error)?;
        for (link, old) in links.addresses().map_err(link_error)? {
            if link == index && old != self.address {
                links.delete_address(index, old).map_err(link_error)?;
            }
        }
        links
            .add_address(index, self.address, AddressScope::Universe)
            .map_err(link_error)?;
        links.set_up(index).map_err(link_error)?;
        links.prefer_main_table(self.address).map_err(link_error)?;
        sysctl::set("net/ipv4/ip_forward", "1").map_err(|source| BridgeError::Forwarding {
            name: self.name.clone(),
            source,
        })?;
        if !ports.is_empty() {
            // Allow packets from 127.0.0.1 to be routed to the bridge. They are masqueraded to its address.
            let name = format!("net/ipv4/conf/{}/route_localnet", self.name);
            sysctl::set(&name, "1").map_err(|source| BridgeError::Forwarding {
                name: self.name.clone(),
                source,
            })?;
        }
        nft::load(&rules(&self.name, self.address, ports)).map_err(|source| BridgeError::Masquerade {
            name: self.name.clone(),
            source,
        })
    }

    /// Creates the namespace, the bridge in it, and the veth pair to the host's namespace.
    fn ensure_own_netns(&self, bridge_netns: &BridgeNetns, links: &mut Links) -> Result<(), BridgeError> {
        let link_error = |source| BridgeError::Link {
            name: self.name.clone(),
            source,
        };
        let netns = netns::create_netns(&bridge_netns.netns).map_err(|source| BridgeError::Netns {
            name: self.name.clone(),
            source,
        })?;
        let mut netns_links = Links::inside(netns::borrow(&netns)).map_err(link_error)?;
        if netns_links.find(&self.name).map_err(link_error)?.is_none() {
            netns_links.create_bridge(&self.name, "trierarch").map_err(link_error)?;
        }
        let (outer, inner) = (
            links.find(&self.name).map_err(link_error)?,
            netns_links.find(HOST_LINK).map_err(link_error)?,
        );
        if outer.is_none() || inner.is_none() {
            // Remove half a veth pair, or a link of this name that an earlier version created.
            if let Some(outer) = outer {
                links.delete(outer.index).map_err(link_error)?;
            }
            let pair = VethPair {
                name: &self.name,
                alias: Some("trierarch"),
                mac: None,
                mtu: None,
                peer_name: HOST_LINK,
                peer_mac: None,
                peer_netns: netns::borrow(&netns),
            };
            links.create_veth(&pair).map_err(link_error)?;
        }
        let (bridge, host_link) = (
            netns_links.index(&self.name).map_err(link_error)?,
            netns_links.index(HOST_LINK).map_err(link_error)?,
        );
        let address =
            Cidr::new(bridge_netns.address, self.address.prefix()).expect("the prefix length comes from a valid CIDR");
        netns_links
            .add_address(bridge, address, AddressScope::Universe)
            .map_err(link_error)?;
        netns_links.set_controller(host_link, bridge).map_err(link_error)?;
        for link in [host_link, bridge] {
            netns_links.set_up(link).map_err(link_error)?;
        }
        // This namespace has no iptables rules, but calling the hooks still costs time for every packet.
        let disable_bridge_netfilter = || {
            ["iptables", "ip6tables"]
                .iter()
                .try_for_each(|hooks| sysctl::set_if_exists(&format!("net/bridge/bridge-nf-call-{hooks}"), "0"))
        };
        netns::run_in_netns(netns::borrow(&netns), disable_bridge_netfilter)
            .map_err(|source| BridgeError::Netns {
                name: self.name.clone(),
                source,
            })?
            .map_err(|source| BridgeError::Forwarding {
                name: self.name.clone(),
                source,
            })
    }

    /// Opens a netlink handle in the bridge's namespace.
    fn links(&self) -> Result<Links, NetlinkError> {
        match &self.own_netns {
            Some(bridge_netns) => {
                let netns = NetnsRef::Path(bridge_netns.netns.clone())
                    .open()
                    .map_err(NetlinkError::Namespace)?;
                Links::inside(netns::borrow(&netns))
            }
            None => Links::current(),
        }
    }

    fn attach_blocking(&self, attachment: &Attachment, has_ipv4: bool) -> Result<(), BridgeError> {
        let link_error = |source| BridgeError::Link {
            name: attachment.link.clone(),
            source,
        };
        let netns_error = |source| BridgeError::Netns {
            name: attachment.link.clone(),
            source,
        };
        let netns = attachment.netns.open().map_err(netns_error)?;
        let mut links = self.links().map_err(link_error)?;
        let mut netns_links = Links::inside(netns::borrow(&netns)).map_err(link_error)?;
        let bridge = links.index(&self.name).map_err(link_error)?;
        let outer = links.find(&attachment.link).map_err(link_error)?;
        let inner = netns_links.find(&attachment.interface).map_err(link_error)?;
        let inner = match (outer, inner) {
            (Some(_), Some(inner)) => inner,
            (outer, inner) => {
                self.replace_pair(&mut links, &mut netns_links, attachment, [outer, inner])
                    .map_err(link_error)?;
                let created = netns_links.find(&attachment.interface).map_err(link_error)?;
                created.ok_or_else(|| link_error(missing_link_error(&attachment.interface)))?
            }
        };
        let outer = links.index(&attachment.link).map_err(link_error)?;
        links.set_controller(outer, bridge).map_err(link_error)?;
        links.set_up(outer).map_err(link_error)?;
        let loopback = netns_links.index("lo").map_err(link_error)?;
        netns_links.set_up(loopback).map_err(link_error)?;
        netns_links.set_up(inner.index).map_err(link_error)?;
        if !has_ipv4 {
            return Ok(());
        }
        let address =
            Cidr::new(attachment.ip, self.address.prefix()).expect("the prefix length comes from a valid CIDR");
        configure_interface(&mut netns_links, &attachment.interface, address, Some(self.gateway())).map_err(link_error)
    }

    /// Removes half a veth pair left by a crash or by an older namespace, and creates a new pair.
    fn replace_pair(
        &self,
        links: &mut Links,
        netns_links: &mut Links,
        attachment: &Attachment,
        [outer, inner]: [Option<Link>; 2],
    ) -> Result<(), NetlinkError> {
        if let Some(outer) = outer {
            links.delete(outer.index)?;
        }
        if let Some(inner) = inner {
            netns_links.delete(inner.index)?;
        }
        let netns = attachment.netns.open().map_err(NetlinkError::Namespace)?;
        links.create_veth(&VethPair {
            name: &attachment.link,
            alias: Some("trierarch"),
            mac: None,
            mtu: None,
            peer_name: &attachment.interface,
            peer_mac: None,
            peer_netns: netns::borrow(&netns),
        })
    }
}

/// Gives an interface an address, and a default route if there is a `gateway`.
fn configure_interface<A: Address>(
    links: &mut Links,
    interface: &str,
    address: Block<A>,
    gateway: Option<A>,
) -> Result<(), NetlinkError> {
    let link = links.index(interface)?;
    links.add_address(link, address, AddressScope::Universe)?;
    if gateway.is_none() {
        return Ok(());
    }
    links.set_route(&Route {
        destination: Block::new(A::UNSPECIFIED, 0).expect("0 is a prefix length"),
        gateway,
        link,
        onlink: false,
        source: None,
    })
}

/// Removes the policy rules for the subnets of a link.
fn remove_policy_rules<A: Address>(links: &mut Links, index: u32) -> Result<(), NetlinkError> {
    let is_link_local =
        |block: &Block<A>| matches!(block.address().to_ip(), IpAddr::V6(address) if address.is_unicast_link_local());
    links
        .addresses::<A>()?
        .into_iter()
        .filter(|(link, block)| *link == index && !is_link_local(block))
        .try_for_each(|(_, block)| links.delete_main_table_rule(block))
}

fn missing_link_error(name: &str) -> NetlinkError {
    NetlinkError::Refused {
        what: format!("look up link {name}"),
        source: std::io::Error::from_raw_os_error(libc::ENODEV),
    }
}

fn remove_blocking(name: &str) -> Result<(), BridgeError> {
    let link_error = |source| BridgeError::Link {
        name: name.to_owned(),
        source,
    };
    let mut links = Links::current().map_err(link_error)?;
    if let Some(bridge) = links.find(name).map_err(link_error)? {
        remove_policy_rules::<Ipv4Addr>(&mut links, bridge.index).map_err(link_error)?;
        remove_policy_rules::<Ipv6Addr>(&mut links, bridge.index).map_err(link_error)?;
        for link in links.list().map_err(link_error)? {
            if link.controller == Some(bridge.index) && link.name.starts_with("tri") {
                links.delete(link.index).map_err(link_error)?;
            }
        }
        links.delete(bridge.index).map_err(link_error)?;
    }
    // Listing is faster than a transaction, and also works on a kernel without IPv6.
    let has_ipv6 = nft::list(&["list", "table", "ip6", &table(name)]).is_ok();
    let mut families = Family::ALL.into_iter().filter(|family| family.select(true, has_ipv6));
    families
        .try_for_each(|family| nft::remove_table_of(family, &table(name)))
        .map_err(|source| BridgeError::Masquerade {
            name: name.to_owned(),
            source,
        })
}

/// Brings up the loopback link of a network namespace. This call blocks.
///
/// # Errors
/// Returns an error if a netlink request fails.
pub fn set_loopback_up(netns: BorrowedFd<'_>) -> Result<(), NetlinkError> {
    let mut links = Links::inside(netns)?;
    let loopback = links.index("lo")?;
    links.set_up(loopback)
}

/// Internal: makes a network namespace reject the packets that it sends or forwards to `address`. This call blocks.
///
/// # Errors
/// Returns an error if a netlink request fails.
#[doc(hidden)]
pub fn prohibit_address(netns: BorrowedFd<'_>, address: IpAddr) -> Result<(), NetlinkError> {
    Links::inside(netns)?.prohibit(address)
}

fn table(bridge: &str) -> String {
    format!("trierarch-{bridge}")
}

/// Returns the lines that begin to replace a table.
fn table_header<A: Address>(table: &str) -> String {
    let ip = A::NFT;
    format!("add table {ip} {table}\ndelete table {ip} {table}\ntable {ip} {table} {{\n")
}

fn masquerade_rule<A: Address>(name: &str, address: Block<A>) -> String {
    let (ip, subnet) = (A::NFT, address.masked());
    format!("{ip} saddr {subnet} {ip} daddr != {subnet} oifname != \"{name}\" masquerade")
}

/// Returns the nftables rules that masquerade the subnet's outbound traffic and forward published ports to it.
fn rules(name: &str, address: Cidr, ports: &[(Ipv4Addr, HostPort)]) -> String {
    let (masquerade, subnet) = (masquerade_rule(name, address), address.masked());
    let mut text = table_header::<Ipv4Addr>(&table(name));
    if !ports.is_empty() {
        for (chain, hook) in [("prerouting", "dstnat"), ("output", "-100")] {
            let _ = writeln!(text, "\tchain {chain} {{\n\t\ttype nat hook {chain} priority {hook}");
            for (to, port) in ports {
                let destination_match = match port.host_ip.filter(|ip| !ip.is_unspecified()) {
                    Some(ip) => format!("ip daddr {ip}"),
                    None => "fib daddr type local".to_owned(),
                };
                let (protocol, from, to_port) = (port.protocol.name(), port.host_port, port.container_port);
                let _ = writeln!(
                    text,
                    "\t\t{destination_match} {protocol} dport {from} dnat to {to}:{to_port}"
                );
            }
            let _ = writeln!(text, "\t}}");
        }
        // `route_localnet` makes loopback addresses routable on the bridge, so drop new connections to them from other
        // interfaces.
        let _ = writeln!(
            text,
            "\tchain loopback {{\n\t\ttype filter hook input priority filter\n\
             \t\tiifname != \"lo\" ip daddr 127.0.0.0/8 ct state != {{ established, related }} drop\n\t}}"
        );
    }
    let _ = write!(
        text,
        "\tchain postrouting {{\n\
         \t\ttype nat hook postrouting priority srcnat\n\
         \t\t{masquerade}\n\
         \t\tip saddr {{ {subnet}, 127.0.0.0/8 }} oifname \"{name}\" ct status dnat masquerade\n\
         \t}}\n\
         }}\n"
    );
    text
}

/// Returns the name if it has at most 15 characters from `a-z`, `0-9` and `-`, and starts with `tri`.
fn validate_name(name: &str) -> Result<String, BridgeError> {
    let has_valid_characters = name
        .bytes()
        .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
    if has_valid_characters && name.len() <= 15 && name.starts_with("tri") {
        return Ok(name.to_owned());
    }
    Err(BridgeError::Name { name: name.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Protocol;

    #[test]
    fn invalid_link_names_are_rejected() {
        for good in ["tri0", "tri-n1", "tritest-bridge1"] {
            assert_eq!(validate_name(good).unwrap(), good);
        }
        for bad in ["", "eth0", "tritest-bridge12", "tri n", "tri;x", "Tri0"] {
            assert!(validate_name(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn only_traffic_leaving_the_subnet_is_masqueraded() {
        let text = rules("tri0", "10.131.0.1/24".parse().unwrap(), &[]);
        assert!(
            text.contains("ip saddr 10.131.0.0/24 ip daddr != 10.131.0.0/24 oifname != \"tri0\" masquerade"),
            "{text}"
        );
    }

    #[test]
    fn published_ports_are_forwarded_to_the_subnet() {
        let port = |host_ip: Option<&str>, protocol, host_port| HostPort {
            host_ip: host_ip.map(|ip| ip.parse().unwrap()),
            protocol,
            host_port,
            container_port: 80,
        };
        let to = Ipv4Addr::new(10, 89, 0, 2);
        let ports = [
            (to, port(None, Protocol::Tcp, 8080)),
            (to, port(Some("127.0.0.1"), Protocol::Udp, 53)),
        ];
        let text = rules("tri0", "10.89.0.1/16".parse().unwrap(), &ports);
        for line in [
            "type nat hook prerouting priority dstnat\n\t\tfib daddr type local tcp dport 8080 dnat to 10.89.0.2:80\n",
            "ip daddr 127.0.0.1 udp dport 53 dnat to 10.89.0.2:80\n",
            "ip saddr { 10.89.0.0/16, 127.0.0.0/8 } oifname \"tri0\" ct status dnat masquerade\n",
            "iifname != \"lo\" ip daddr 127.0.0.0/8 ct state != { established, related } drop\n",
        ] {
            assert!(text.contains(line), "{line:?} is not in {text}");
        }
    }
}
