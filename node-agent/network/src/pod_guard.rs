//! The nftables chains that check the packets from pods. They rely on no sysctl, because udev applies the host's
//! `sysctl.d` to every new link, which can overwrite the agent's settings.
//!
//! IPv6 has no reverse path filtering, and lets a neighbour use link-local addresses, which neither policies nor the
//! protection of the tunnel's port would recognise as a pod's. A pod may therefore send only from its own address, and
//! to link-local and multicast addresses only for neighbour discovery. Router advertisements and redirects need a
//! link-local source (`Spec:` RFC 4861, sections 6.1.2 and 8.1).

use std::net::{IpAddr, Ipv6Addr};

use crate::address::nft_family;
use crate::{Block, Family};

/// The link group of the pods' links. Their names do not tell them from Trierarch's other links.
pub(crate) const LINK_GROUP: u32 = 0x7472_6900;
/// The pods' IPv6 gateway. The node's end of each veth pair has this address.
pub(crate) const GATEWAY: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
/// The unspecified, IPv4-compatible and IPv4-mapped addresses. The kernel forwards packets to them, and a network stack in
/// user space could take `::` or `::ffff:127.0.0.1` for its host's loopback address.
pub(crate) const NEVER_FORWARDED: &str = "::/80";
/// Matches the messages of address resolution.
pub(crate) const NEIGHBOUR_DISCOVERY: &str = "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255";

/// Returns the chain for the IPv4 table, which runs as early as [`ipv6_chains`]. `fib` alone would let a broadcast from
/// 0.0.0.0 pass.
pub(crate) fn ipv4_chain() -> String {
    format!(
        "\tchain guard {{\n\
         \t\ttype filter hook prerouting priority -450\n\
         \t\tiifgroup != {LINK_GROUP} accept\n\
         \t\tip saddr 0.0.0.0/8 drop\n\
         \t\tfib saddr . iif oif missing drop\n\
         \t}}\n"
    )
}

/// Returns the chains for the IPv6 table of a node with this pod CIDR. They run before the kernel reassembles
/// fragments and tracks connections, so a forged packet cannot affect another pod's.
pub(crate) fn ipv6_chains(pods: Block<IpAddr>) -> String {
    format!(
        "\tchain guard {{\n\
         \t\ttype filter hook prerouting priority -450\n\
         \t\tiifgroup != {LINK_GROUP} accept\n\
         \t\tip6 saddr != {pods} drop\n\
         \t\tfib saddr . iif oif missing drop\n\
         \t\tip6 daddr {NEVER_FORWARDED} drop\n\
         \t\tip6 daddr < fe80:: accept\n\
         \t\t{NEIGHBOUR_DISCOVERY} accept\n\
         \t\tdrop\n\
         \t}}\n"
    )
}

/// Returns the script that drops the pods' packets of a family that the node does not have, which no policy would see.
pub(crate) fn drop_family(family: Family, table: &str) -> String {
    let ip = nft_family(family);
    format!(
        "add table {ip} {table}\ndelete table {ip} {table}\n\
         table {ip} {table} {{ chain guard {{ type filter hook prerouting priority -450; iifgroup {LINK_GROUP} drop; }}; }}\n"
    )
}
