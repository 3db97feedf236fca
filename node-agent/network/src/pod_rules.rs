//! The nftables rules for pods other than Service rules: host ports, masquerading of traffic that leaves the
//! cluster, the protection of the tunnel's port, and the mark on the Ingress proxy's packets.
//!
//! They have their own table, so replacing the Service rules never affects them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::address::nft_family;
use crate::apply::TUNNEL_PORT;
use crate::outside_guard::OutsideGuard;
use crate::{Address, Block, Family, Protocol, pod_guard};

/// The table's name.
pub(crate) const TABLE: &str = "trierarch-pods";

/// The inputs from which the rules are generated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodRules {
    pub(crate) pod_cidr: Block<IpAddr>,
    pub(crate) cluster_cidr: Block<IpAddr>,
    /// Nodes that have a route back to the pods. Traffic to them is not masqueraded.
    pub(crate) direct_nodes: Vec<IpAddr>,
    /// The source addresses with which the other nodes reach this node's pods.
    pub(crate) node_sources: Vec<IpAddr>,
    pub(crate) host_ports: BTreeMap<String, (IpAddr, Vec<HostPortOf<IpAddr>>)>,
    /// Whether the kernel lets rules change the headers of packets.
    pub(crate) can_change_packets: bool,
    /// Whether the surrounding network has routes to the pods, so that their packets need no masquerading.
    pub(crate) is_routed: bool,
    /// Whether the node has an IPv4 pod CIDR.
    pub(crate) has_ipv4: bool,
    pub(crate) outside_guard: Option<OutsideGuard>,
}

impl PodRules {
    /// Returns the `nft` script that changes the nodes in the table of `old` to these, unless more has changed.
    pub(crate) fn node_changes(&self, old: &PodRules) -> Option<String> {
        let rest = |rules: &Self| (rules.pod_cidr, rules.cluster_cidr, rules.is_routed, rules.has_ipv4);
        if rest(self) != rest(old) || self.host_ports != old.host_ports || self.outside_guard != old.outside_guard {
            return None;
        }
        let ip = nft_family(self.pod_cidr.family());
        let mut text = String::new();
        for (set, lists) in [
            ("direct", [&old.direct_nodes, &self.direct_nodes]),
            ("nodes", [&old.node_sources, &self.node_sources]),
        ] {
            let [old, new] = lists.map(BTreeSet::from_iter);
            for (verb, addresses) in [("delete", old.difference(&new)), ("add", new.difference(&old))] {
                let list = Vec::from_iter(addresses.map(ToString::to_string)).join(", ");
                if !list.is_empty() {
                    let _ = writeln!(text, "{verb} element {ip} {TABLE} {set} {{ {list} }}");
                }
            }
        }
        Some(text)
    }

    /// Returns the `nft` script that replaces the whole table in one transaction.
    pub(crate) fn text(&self) -> String {
        let (pods, cluster) = (self.pod_cidr.masked(), self.cluster_cidr.masked());
        let (family, ip) = (pods.family(), nft_family(pods.family()));
        let mut text = format!("add table {ip} {TABLE}\ndelete table {ip} {TABLE}\ntable {ip} {TABLE} {{\n");
        self.write_sets(&mut text);
        text.push_str(&match self.can_change_packets {
            true => crate::ingress_peer::chains(cluster),
            false => crate::ingress_peer::read_only_chains(cluster),
        });
        text.push_str(&tunnel_chains(cluster));
        if family == Family::V6 {
            text.push_str(&pod_guard::ipv6_chains(pods));
            text.extend(self.outside_guard.as_ref().map(OutsideGuard::chains));
        } else {
            text.push_str(&pod_guard::ipv4_chain());
        }
        // IPv6 cannot route a reply back to ::1. A client of `localhost` is refused at once, and then tries IPv4.
        let is_local = family.select("fib daddr type local", "ip6 saddr != ::1 fib daddr type local");
        // A pod may name any `hostIP`, including that of a Service which has no rule because it is scaled to zero.
        for (chain, hook) in [("prerouting", "dstnat + 10"), ("output", "-90")] {
            let _ = write!(
                text,
                "\tchain {chain} {{\n\
                 \t\ttype nat hook {chain} priority {hook}\n\
                 \t\t{is_local} dnat {ip} to {ip} daddr . meta l4proto . th dport map @host_ports\n\
                 \t\t{is_local} dnat {ip} to meta l4proto . th dport map @any_host_ports\n\
                 \t}}\n"
            );
        }
        let loopback = family.select("127.0.0.0/8", "::1");
        let leaving = match self.is_routed {
            true => String::new(),
            false => format!("\t\t{ip} saddr {pods} {ip} daddr != {cluster} {ip} daddr != @direct masquerade\n"),
        };
        let _ = write!(
            text,
            "\tchain postrouting {{\n\
             \t\ttype nat hook postrouting priority srcnat + 10\n\
             \t\t{ip} saddr . {ip} daddr @hairpin masquerade\n\
             \t\t{ip} saddr {loopback} oifname != \"lo\" ct status dnat masquerade\n\
             {leaving}\
             \t}}\n\
             \tchain forward {{\n\
             \t\ttype filter hook forward priority filter\n\
             \t\tct state invalid drop\n\
             \t\tudp dport {TUNNEL_PORT} jump to_other_tunnel\n\
             \t}}\n\
             \tchain input {{\n\
             \t\ttype filter hook input priority filter\n\
             \t\tudp dport {TUNNEL_PORT} jump to_own_tunnel\n\
             \t\tiifname != \"lo\" {ip} daddr {loopback} ct state != {{ established, related }} drop\n\
             \t}}\n\
             }}\n"
        );
        if !self.has_ipv4 {
            text.push_str(&pod_guard::drop_family(Family::V4, TABLE));
        }
        text
    }

    fn write_sets(&self, text: &mut String) {
        let family = self.pod_cidr.family();
        let address = family.select(Ipv4Addr::NFT_TYPE, Ipv6Addr::NFT_TYPE);
        let (mut on_specific_ip, mut on_any_ip, mut hairpin) = (Vec::new(), Vec::new(), Vec::new());
        for (pod, ports) in self.host_ports.values() {
            for port in ports.iter().filter(|port| port.applies_to(family)) {
                let key = format!("{} . {}", port.protocol.name(), port.host_port);
                let to = format!("{pod} . {}", port.container_port);
                match port.host_ip.filter(|ip| !ip.is_unspecified()) {
                    Some(ip) => on_specific_ip.push(format!("{ip} . {key} : {to}")),
                    None => on_any_ip.push(format!("{key} : {to}")),
                }
            }
            if !ports.is_empty() {
                hairpin.push(format!("{pod} . {pod}"));
            }
        }
        let direct: Vec<String> = self.direct_nodes.iter().map(IpAddr::to_string).collect();
        let mut write_set = |head: &str, kind: &str, mut elements: Vec<String>| {
            elements.sort();
            // Two pods cannot share a host port. If a stale entry duplicates one, keep the first so that the load
            // succeeds.
            elements.dedup_by(|b, a| b.split(" : ").next() == a.split(" : ").next());
            let _ = writeln!(text, "\t{head} {{\n\t\ttype {kind}");
            if !elements.is_empty() {
                let _ = writeln!(text, "\t\telements = {{ {} }}", elements.join(", "));
            }
            let _ = writeln!(text, "\t}}");
        };
        write_set(
            "map host_ports",
            &format!("{address} . inet_proto . inet_service : {address} . inet_service"),
            on_specific_ip,
        );
        write_set(
            "map any_host_ports",
            &format!("inet_proto . inet_service : {address} . inet_service"),
            on_any_ip,
        );
        write_set("set hairpin", &format!("{address} . {address}"), hairpin);
        write_set("set direct", address, direct);
        let nodes = self.node_sources.iter().map(IpAddr::to_string);
        write_set("set nodes", address, nodes.collect());
    }
}

/// Returns the chains that keep pods, and the clients of Services, away from the tunnel's port. A node unwraps whatever
/// arrives there, so the sender could choose the source address of the inner packet.
///
/// The sending node must decide, because masquerading hides the source. It does not know all addresses of the other
/// nodes, so it lets such packets go only to pods. The VXLAN header cannot narrow this down: with segmentation offload,
/// the rules see only the first of several datagrams. A broadcast from 0.0.0.0 passes reverse path filtering.
fn tunnel_chains(cluster: Block<IpAddr>) -> String {
    let (ip, unspecified) = (nft_family(cluster.family()), cluster.family().select("0.0.0.0/8", "::"));
    format!(
        "\tchain to_other_tunnel {{\n\
         \t\t{ip} daddr {cluster} {ip} daddr != @nodes return\n\
         \t\t{ip} saddr {cluster} drop\n\
         \t\tct status dnat drop\n\
         \t}}\n\
         \tchain to_own_tunnel {{\n\
         \t\t{ip} saddr {cluster} drop\n\
         \t\t{ip} saddr {unspecified} drop\n\
         \t\tct status dnat drop\n\
         \t}}\n"
    )
}

/// A port on the node that is forwarded to a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct HostPortOf<A> {
    /// The node address to match. `None` matches any address of the node, and `0.0.0.0` or `::` any of that family.
    pub host_ip: Option<A>,
    pub protocol: Protocol,
    pub host_port: u16,
    pub container_port: u16,
}

pub type HostPort = HostPortOf<Ipv4Addr>;

impl HostPort {
    pub(crate) fn to_ip(&self) -> HostPortOf<IpAddr> {
        HostPortOf {
            host_ip: self.host_ip.map(IpAddr::V4),
            protocol: self.protocol,
            host_port: self.host_port,
            container_port: self.container_port,
        }
    }
}

impl HostPortOf<IpAddr> {
    pub(crate) fn applies_to(&self, family: Family) -> bool {
        self.host_ip.is_none_or(|ip| Family::of(ip) == family)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Protocol;

    #[test]
    fn host_ports_are_forwarded_to_pods() {
        let port = |host_ip: Option<&str>, protocol, host_port| HostPortOf {
            host_ip: host_ip.map(|ip| ip.parse().unwrap()),
            protocol,
            host_port,
            container_port: 8080,
        };
        let pod = IpAddr::from([10, 244, 1, 5]);
        let rules = PodRules {
            pod_cidr: "10.244.1.0/24".parse().unwrap(),
            cluster_cidr: "10.244.0.0/16".parse().unwrap(),
            direct_nodes: vec![[10, 131, 0, 22].into()],
            node_sources: Vec::new(),
            host_ports: [(
                "a".to_owned(),
                (
                    pod,
                    vec![
                        port(Some("127.0.0.1"), Protocol::Tcp, 54323),
                        port(None, Protocol::Udp, 53),
                        port(Some("0.0.0.0"), Protocol::Tcp, 80),
                    ],
                ),
            )]
            .into(),
            can_change_packets: true,
            is_routed: false,
            has_ipv4: true,
            outside_guard: None,
        };
        let text = rules.text();
        let read_only = PodRules {
            can_change_packets: false,
            ..rules
        }
        .text();
        assert!(text.contains("dscp set") && !read_only.contains("dscp set") && !read_only.contains("ttl set"));
        assert!(
            text.contains("elements = { 127.0.0.1 . tcp . 54323 : 10.244.1.5 . 8080 }"),
            "{text}"
        );
        assert!(
            text.contains("elements = { tcp . 80 : 10.244.1.5 . 8080, udp . 53 : 10.244.1.5 . 8080 }"),
            "{text}"
        );
        assert!(text.contains("elements = { 10.244.1.5 . 10.244.1.5 }"), "{text}");
        assert!(
            text.contains("ip saddr 10.244.1.0/24 ip daddr != 10.244.0.0/16 ip daddr != @direct masquerade"),
            "{text}"
        );
    }
}
