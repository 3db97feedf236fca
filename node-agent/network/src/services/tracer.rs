//! Simulates how the kernel passes a packet through the rules. Does no I/O; used for tests and to find out where a
//! packet would go.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::config::ServiceRulesConfigOf;
use super::rules::{BackendOf, Refusal, Rule, RuleSetOf};
use super::snapshot::Protocol;
use crate::Address;
pub use crate::deprecated::services_tracer::*;

pub type Packet = PacketOf<Ipv4Addr>;
pub type TraceContext<'a> = TraceContextOf<'a, Ipv4Addr>;

/// The first packet of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PacketOf<A> {
    pub source: A,
    pub destination: A,
    pub protocol: Protocol,
    pub port: u16,
}

/// The outcome for a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict<A = Ipv4Addr> {
    /// No rule matches the packet.
    Untouched,
    /// The packet is rejected, so the sender gets an error.
    Rejected,
    Dropped,
    /// The packet is forwarded to an endpoint, with this node's address as its source if `masqueraded`.
    Sent {
        to: BackendOf<A>,
        masqueraded: bool,
    },
}

/// The kernel state that is not part of the rules: random numbers and affinity sets.
pub struct TraceContextOf<'a, A> {
    /// Supplies the result of `numgen random mod n`, a number below `n`.
    pub draw: &'a mut dyn FnMut(usize) -> usize,
    /// The entries of the affinity sets, as (set name, client address). Tracing adds to them.
    pub remembered: &'a mut BTreeSet<(String, A)>,
}

/// Returns the verdict for a packet.
pub fn trace_of<A: Address>(
    rules: &RuleSetOf<A>,
    node: &ServiceRulesConfigOf<A>,
    packet: PacketOf<A>,
    context: &mut TraceContextOf<'_, A>,
) -> Verdict<A> {
    if node.local_ips.contains(&packet.destination) {
        return Verdict::Untouched;
    }
    let (target, node_port) = (
        (packet.destination, packet.protocol, packet.port),
        (packet.protocol, packet.port),
    );
    let on_node = node.node_ips.contains(&packet.destination);
    let refused = rules
        .refused
        .get(&target)
        .or_else(|| rules.refused_ports.get(&node_port).filter(|_| on_node));
    match refused {
        Some(Refusal::Reject) => return Verdict::Rejected,
        Some(Refusal::Drop) => return Verdict::Dropped,
        None => {}
    }
    let chain = rules
        .service_ips
        .get(&target)
        .or_else(|| rules.node_ports.get(&node_port).filter(|_| on_node));
    match chain {
        Some(chain) => walk_chain(rules, node, packet, context, chain, false),
        None if node.service_cidr.contains(packet.destination) => Verdict::Rejected,
        None => Verdict::Untouched,
    }
}

fn walk_chain<A: Address>(
    rules: &RuleSetOf<A>,
    node: &ServiceRulesConfigOf<A>,
    packet: PacketOf<A>,
    context: &mut TraceContextOf<'_, A>,
    chain: &str,
    marked: bool,
) -> Verdict<A> {
    let mut marked = marked;
    let Some(chain) = rules.chains.get(chain) else {
        return Verdict::Untouched;
    };
    for rule in chain {
        let next = match rule {
            Rule::Masquerade => {
                marked = true;
                continue;
            }
            Rule::MasqueradeUnlessFrom(block) => {
                marked |= !block.contains(packet.source);
                continue;
            }
            Rule::Remember { set } => {
                context.remembered.insert((set.clone(), packet.source));
                continue;
            }
            Rule::GotoIfFrom(block, next) if block.contains(packet.source) => next,
            Rule::GotoIfFromNode(next) if node.node_ips.contains(&packet.source) => next,
            Rule::GotoIfRemembered { set, chain } if context.remembered.contains(&(set.clone(), packet.source)) => {
                chain
            }
            Rule::GotoIfFrom(..) | Rule::GotoIfFromNode(_) | Rule::GotoIfRemembered { .. } => continue,
            Rule::Spread(_, backends) => {
                let to = backends[(context.draw)(backends.len())];
                let hairpin = to.0 == packet.source && rules.hairpin.contains(&to.0);
                return Verdict::Sent {
                    to,
                    masqueraded: marked || hairpin,
                };
            }
            Rule::SpreadChains(chains) => &chains[(context.draw)(chains.len())],
            Rule::Drop => return Verdict::Dropped,
        };
        return walk_chain(rules, node, packet, context, next, marked);
    }
    Verdict::Untouched
}
