//! Faults of the network. Packets are dropped on the switch, so a machine cannot notice or remove the rules.

use std::process::Command;

use anyhow::Result;
use trierarch_integration::cluster::succeed;

use super::{Action, Effect, Resource};
use crate::machine::{MEMBERS, NODES};
use crate::schedule::Step;
use crate::world::World;

/// Cuts a machine off from all others, in one direction, only from the masters or only from the nodes. The variant
/// `inbound-data` drops the masters' data but not their TCP acknowledgements, so the machine's own messages still arrive.
pub(super) const PARTITION: Action = Action {
    name: "partition",
    targets: &MEMBERS,
    variants: &["all", "inbound", "inbound-data", "outbound", "masters", "nodes"],
    effect: Effect::Outage,
    needs: &[Resource::Network],
    weight: 4,
    begin: |_, step| match step.variant {
        "inbound" => drop_packets(step, Some("*"), None, 100),
        "inbound-data" => {
            let target = step.machine();
            add_rules(
                step,
                &format!("oifname {target} iifname \"m*\" tcp flags & psh == psh drop;"),
            )
        }
        "outbound" => drop_packets(step, None, Some("*"), 100),
        "masters" => drop_packets(step, Some("m*"), Some("m*"), 100),
        "nodes" => drop_packets(step, Some("n*"), Some("n*"), 100),
        _ => drop_packets(step, Some("*"), Some("*"), 100),
    },
    end: Some(heal),
    ..Action::PLAIN
};

/// Drops a share of a machine's packets in both directions.
pub(super) const LOSS: Action = Action {
    name: "loss",
    targets: &MEMBERS,
    variants: &["10%", "30%", "60%"],
    effect: Effect::Degraded,
    needs: &[Resource::Network],
    begin: |_, step| drop_packets(step, Some("*"), Some("*"), step.variant.trim_end_matches('%').parse()?),
    end: Some(heal),
    ..Action::PLAIN
};

/// Blocks one TCP port for a node: the masters' API, or its agent's own port.
pub(super) const FIREWALL: Action = Action {
    name: "firewall",
    targets: &NODES,
    variants: &["api", "agent"],
    effect: Effect::Outage,
    needs: &[Resource::Network],
    begin: |_, step| {
        let node = step.machine();
        match step.variant {
            "api" => add_rules(step, &format!("iifname {node} tcp dport 6443 drop;")),
            _ => add_rules(step, &format!("oifname {node} tcp dport 10250 drop;")),
        }
    },
    end: Some(heal),
    ..Action::PLAIN
};

/// Gives a running machine its other addresses, which it then keeps.
pub(super) const NEW_ADDRESS: Action = Action {
    name: "new-address",
    targets: &MEMBERS,
    effect: Effect::Outage,
    needs: &[Resource::Process, Resource::Membership],
    work_seconds: 15,
    begin: |world, step| world.host(step.machine()).change_addresses(),
    ..Action::PLAIN
};

/// Drops packets that the target receives from the machines matching `from`, and sends to those matching `to`. ARP
/// and neighbour discovery still work, so that senders get no error.
fn drop_packets(step: &Step, from: Option<&str>, to: Option<&str>, percent: u8) -> Result<()> {
    let target = step.machine();
    let peers = |side: &str, pattern: &str| {
        if pattern == "*" {
            String::new()
        } else {
            format!("{side} \"{pattern}\"")
        }
    };
    let inbound = from.map(|from| format!("oifname {target} {}", peers("iifname", from)));
    let outbound = to.map(|to| format!("iifname {target} {}", peers("oifname", to)));
    let chance = if percent < 100 {
        format!("numgen random mod 100 < {percent}")
    } else {
        String::new()
    };
    let rules: String = inbound
        .into_iter()
        .chain(outbound)
        .map(|link| format!("{link} ether type {{ ip, ip6 }} {chance} drop; "))
        .collect();
    let discovery = "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept";
    add_rules(step, &format!("{discovery}; {rules}"))
}

fn add_rules(step: &Step, rules: &str) -> Result<()> {
    let target = step.machine();
    nft(&format!(
        "table bridge {target} {{ chain faults {{ type filter hook forward priority 0; {rules} }}; }}"
    ))
}

fn heal(_: &World, step: &Step) -> Result<()> {
    nft(&format!("delete table bridge {}", step.machine()))
}

fn nft(script: &str) -> Result<()> {
    succeed(Command::new("nft").arg(script)).map(drop)
}
