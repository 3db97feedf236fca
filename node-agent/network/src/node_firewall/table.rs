//! The nftables table that marks the packets which the host's firewall must accept.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};

use crate::Cidr;
use crate::apply::TUNNEL_PORT;
use crate::hold::RELEASED_MARK;
use crate::ingress_peer::GATEWAY_PORT;
use crate::services::text::MASQUERADE_MARK;

pub(super) const TABLE: &str = "trierarch-firewall";
pub(super) const MARK: u32 = 0x1000;

/// The addresses whose traffic a node needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    pub pods: Cidr,
    pub services: Cidr,
    pub dns: Ipv4Addr,
    pub agent_port: u16,
    pub nodes: BTreeSet<Ipv4Addr>,
    /// The addresses of the API servers.
    pub masters: BTreeSet<SocketAddrV4>,
}

impl Cluster {
    /// Returns the `nft` script that replaces the table in one transaction.
    pub(super) fn text(&self) -> String {
        let (pods, services, dns, agent_port) = (self.pods.masked(), self.services.masked(), self.dns, self.agent_port);
        let elements = |all: BTreeSet<String>| match all.is_empty() {
            true => String::new(),
            false => format!("elements = {{ {} }};", Vec::from_iter(all).join(", ")),
        };
        let machines = self.nodes.iter().chain(self.masters.iter().map(SocketAddrV4::ip));
        let machines = elements(machines.map(ToString::to_string).collect());
        let masters = elements(
            self.masters
                .iter()
                .map(|api| format!("{} . {}", api.ip(), api.port()))
                .collect(),
        );
        let (unmark, of_service) = (
            format!("meta mark set meta mark & {}", !MARK),
            MASQUERADE_MARK | RELEASED_MARK,
        );
        format!(
            r#"add table ip {TABLE}
            delete table ip {TABLE}
            table ip {TABLE} {{
                set machines {{ type ipv4_addr; {machines} }}
                set masters {{ type ipv4_addr . inet_service; {masters} }}
                chain allow {{ meta mark set meta mark | {MARK}; }}
                chain forward {{
                    type filter hook forward priority -200
                    ip saddr {pods} iifname "tri*" goto allow
                    ip daddr {pods} ct state established,related goto allow
                    ip saddr {pods} ct state established,related goto allow
                    ip daddr {pods} oifname "tri*" ip saddr {pods} goto allow
                    ip daddr {pods} ip saddr @machines goto allow
                    ip daddr {pods} ct status dnat goto allow
                    # Services whose endpoints are not pods. Only a connection's first packet has a mark.
                    ct status dnat meta mark & {of_service} != 0 goto allow
                    ct status dnat ct status snat ct state established,related goto allow
                    {unmark}
                }}
                chain input {{
                    type filter hook input priority -200
                    ip saddr @machines udp dport {TUNNEL_PORT} goto allow
                    ip saddr @machines tcp dport {agent_port} goto allow
                    ip saddr {pods} iifname "tri*" ip daddr {dns} meta l4proto {{ tcp, udp }} th dport 53 goto allow
                    ip saddr {pods} ip daddr . tcp dport @masters goto allow
                    # A node masquerades its pods' traffic to a machine that has no direct route to them.
                    ip saddr @machines ip daddr . tcp dport @masters goto allow
                    ct status dnat tcp dport {GATEWAY_PORT} goto allow
                    # Services with an endpoint on the host itself.
                    ct status dnat ip saddr {pods} ct original ip daddr {services} goto allow
                    {unmark}
                }}
                chain after_forward {{ type filter hook forward priority 1000; {unmark}; }}
                chain after_input {{ type filter hook input priority 1000; {unmark}; }}
            }}
            "#
        )
    }
}
