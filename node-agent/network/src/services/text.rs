//! Renders the Service table in `nft` syntax. The agent loads it whole at startup, replacing the table of a previous
//! agent.

use std::fmt::Write;
use std::net::SocketAddr;

use super::config::{ServiceRulesConfig, ServiceRulesConfigOf};
use super::rules::{Refusal, Rule, RuleSet, RuleSetOf, TargetOf};
use super::shared_maps::{SharedMaps, Slot, map_name};
use super::snapshot::Protocol;
use crate::Address;

pub use crate::deprecated::services_text::*;

/// The table's name.
pub(crate) const TABLE: &str = "trierarch";
/// The packet mark bit that requests masquerading. kube-proxy uses the same bit.
pub(crate) const MASQUERADE_MARK: u32 = 0x4000;

/// Returns the `nft` script that replaces the whole table.
pub fn table(rules: &RuleSet, node: &ServiceRulesConfig) -> String {
    table_with_maps(rules, node, None)
}

/// Returns the script of [`table`], with the endpoints in shared maps if there are `maps`.
pub(super) fn table_with_maps<A: Address>(
    rules: &RuleSetOf<A>,
    node: &ServiceRulesConfigOf<A>,
    mut maps: Option<&mut SharedMaps>,
) -> String {
    let family = A::NFT;
    let (mut chains, mut elements) = (String::new(), vec![String::new(); if maps.is_some() { 256 } else { 0 }]);
    let mut text = format!("add table {family} {TABLE}\ndelete table {family} {TABLE}\ntable {family} {TABLE} {{\n");
    write_sets(&mut text, rules, node);
    write_base_chains(&mut text, node);
    // A chain must exist before a rule or element refers to it, but `nft` parses the whole block first, so the order
    // does not matter.
    for (name, chain) in &rules.chains {
        let _ = writeln!(chains, "\tchain {name} {{");
        for rule in chain {
            let line = match (rule, &mut maps) {
                (Rule::Spread(protocol, backends), Some(maps)) if backends.len() > 1 => {
                    let Slot { map, keys } = maps.assign(name, backends.len());
                    let (protocol, count, start) = (protocol.name(), keys.len(), keys.start);
                    for (key, (ip, port)) in keys.zip(backends) {
                        let _ = write!(elements[usize::from(map)], "{key} : {ip} . {port}, ");
                    }
                    let map = map_name(map);
                    format!(
                        "meta l4proto {protocol} dnat {family} to numgen random mod {count} offset {start} map @{map}"
                    )
                }
                _ => rule_text_of(rule),
            };
            let _ = writeln!(chains, "\t\t{line}");
        }
        chains.push_str("\t}\n");
    }
    for (name, elements) in (0..=u8::MAX).map(map_name).zip(elements) {
        let _ = writeln!(
            text,
            "\tmap {name} {{\n\t\ttypeof numgen random mod 2 : {family} daddr . th dport"
        );
        if let Some(elements) = elements.strip_suffix(", ") {
            let _ = writeln!(text, "\t\telements = {{ {elements} }}");
        }
        text.push_str("\t}\n");
    }
    text.push_str(&chains);
    text.push_str("}\n");
    text
}

/// Returns a rule in `nft` syntax.
pub(crate) fn rule_text_of<A: Address>(rule: &Rule<A>) -> String {
    let family = A::NFT;
    let mark = format!("meta mark set meta mark | {MASQUERADE_MARK:#x}");
    match rule {
        Rule::Masquerade => mark,
        Rule::MasqueradeUnlessFrom(block) => format!("{family} saddr != {block} {mark}"),
        Rule::GotoIfFrom(block, chain) => format!("{family} saddr {block} goto {chain}"),
        Rule::GotoIfFromNode(chain) => format!("fib saddr type local goto {chain}"),
        Rule::GotoIfRemembered { set, chain } => format!("{family} saddr @{set} goto {chain}"),
        Rule::Remember { set } => format!("update @{set} {{ {family} saddr }}"),
        Rule::Spread(protocol, backends) => match backends.as_slice() {
            [(ip, port)] => format!(
                "meta l4proto {} dnat to {}",
                protocol.name(),
                SocketAddr::from((*ip, *port))
            ),
            many => {
                let numbered: Vec<String> = many
                    .iter()
                    .enumerate()
                    .map(|(n, (ip, port))| format!("{n} : {ip} . {port}"))
                    .collect();
                let (protocol, count, map) = (protocol.name(), many.len(), numbered.join(", "));
                format!("meta l4proto {protocol} dnat {family} to numgen random mod {count} map {{ {map} }}")
            }
        },
        Rule::SpreadChains(chains) => match chains.as_slice() {
            [chain] => format!("goto {chain}"),
            many => {
                let numbered: Vec<String> = many
                    .iter()
                    .enumerate()
                    .map(|(n, chain)| format!("{n} : goto {chain}"))
                    .collect();
                format!("numgen random mod {} vmap {{ {} }}", many.len(), numbered.join(", "))
            }
        },
        Rule::Drop => "drop".to_owned(),
    }
}

fn write_sets<A: Address>(text: &mut String, rules: &RuleSetOf<A>, node: &ServiceRulesConfigOf<A>) {
    let target = |(ip, protocol, port): &TargetOf<A>| format!("{ip} . {} . {port}", protocol.name());
    let node_port = |(protocol, port): &(Protocol, u16)| format!("{} . {port}", protocol.name());
    let refusal = |refusal: &Refusal| match refusal {
        Refusal::Reject => "goto refusal".to_owned(),
        Refusal::Drop => "drop".to_owned(),
    };
    let address = A::NFT_TYPE;
    let (by_ip, by_port) = (
        &format!("{address} . inet_proto . inet_service : verdict"),
        "inet_proto . inet_service : verdict",
    );
    write_set(
        text,
        "map service_ips",
        by_ip,
        rules
            .service_ips
            .iter()
            .map(|(k, chain)| format!("{} : goto {chain}", target(k))),
    );
    write_set(
        text,
        "map node_ports",
        by_port,
        rules
            .node_ports
            .iter()
            .map(|(k, chain)| format!("{} : goto {chain}", node_port(k))),
    );
    write_set(
        text,
        "map refused",
        by_ip,
        rules
            .refused
            .iter()
            .map(|(k, r)| format!("{} : {}", target(k), refusal(r))),
    );
    write_set(
        text,
        "map refused_ports",
        by_port,
        rules
            .refused_ports
            .iter()
            .map(|(k, r)| format!("{} : {}", node_port(k), refusal(r))),
    );
    write_set(
        text,
        "set hairpin",
        &format!("{address} . {address}"),
        rules.hairpin.iter().map(|ip| format!("{ip} . {ip}")),
    );
    write_set(text, "set node_ips", address, node.node_ips.iter().map(A::to_string));
    write_set(text, "set local_ips", address, node.local_ips.iter().map(A::to_string));
    for (name, seconds) in &rules.affinity {
        let _ = writeln!(
            text,
            "\tset {name} {{\n\t\ttype {address}\n\t\tflags dynamic,timeout\n\t\ttimeout {seconds}s\n\t}}"
        );
    }
}

fn write_set(text: &mut String, head: &str, kind: &str, elements: impl Iterator<Item = String>) {
    let elements: Vec<String> = elements.collect();
    let _ = writeln!(text, "\t{head} {{\n\t\ttype {kind}");
    if !elements.is_empty() {
        let _ = writeln!(text, "\t\telements = {{ {} }}", elements.join(", "));
    }
    let _ = writeln!(text, "\t}}");
}

/// Writes the base chains, where packets enter the table. They never change while the agent runs.
fn write_base_chains<A: Address>(text: &mut String, node: &ServiceRulesConfigOf<A>) {
    let family = A::NFT;
    let services = node.service_cidr.masked();
    let clear = !MASQUERADE_MARK;
    // IPv6 masquerading may select any address of the link, such as a temporary one, but the firewalls and policies of
    // other nodes know only the node's own.
    let fixed_source = match node.node_ips.first().filter(|_| A::FAMILY == crate::Family::V6) {
        Some(own) => format!(
            "\t\tmeta mark & {MASQUERADE_MARK:#x} != 0 ip6 daddr {} oifname != \"tri*\" \
             meta mark set meta mark & {clear:#x} snat to {own}\n",
            node.cluster_cidr.masked()
        ),
        None => String::new(),
    };
    let _ = write!(
        text,
        "\tchain refusal {{
\t\tmeta l4proto tcp reject with tcp reset
\t\treject
\t}}
\tchain refuse {{
\t\t{family} daddr @local_ips return
\t\t{family} daddr . meta l4proto . th dport vmap @refused
\t\t{family} daddr @node_ips meta l4proto . th dport vmap @refused_ports
\t}}
\tchain refuse_prerouting {{
\t\ttype filter hook prerouting priority -110
\t\tct state new jump refuse
\t}}
\tchain refuse_output {{
\t\ttype filter hook output priority -110
\t\tct state new jump refuse
\t}}
\tchain services {{
\t\t{family} daddr @local_ips return
\t\t{family} daddr . meta l4proto . th dport vmap @service_ips
\t\t{family} daddr @node_ips meta l4proto . th dport vmap @node_ports
\t}}
\tchain prerouting {{
\t\ttype nat hook prerouting priority dstnat
\t\tjump services
\t}}
\tchain output {{
\t\ttype nat hook output priority -100
\t\tjump services
\t}}
\tchain postrouting {{
\t\ttype nat hook postrouting priority srcnat
{fixed_source}\t\tmeta mark & {MASQUERADE_MARK:#x} == {MASQUERADE_MARK:#x} meta mark set meta mark & {clear:#x} masquerade
\t\t{family} saddr . {family} daddr @hairpin masquerade
\t}}
\tchain unknown_forward {{
\t\ttype filter hook forward priority filter
\t\tct state new {family} daddr {services} goto refusal
\t}}
\tchain unknown_output {{
\t\ttype filter hook output priority filter
\t\toifname != \"lo\" ct state new {family} daddr {services} goto refusal
\t}}
"
    );
}
