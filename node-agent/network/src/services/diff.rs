//! Computes the minimal list of changes from one rule set to another.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::rules::{BackendOf, Refusal, Rule, RuleSetOf, TargetOf};
use super::snapshot::Protocol;
use crate::Address;

pub use crate::deprecated::services_diff::*;

/// One change to the kernel's table. A list of changes is applied as one transaction, and each may depend on earlier
/// ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change<A = Ipv4Addr> {
    AddSet {
        name: String,
        seconds: u32,
    },
    AddChain {
        name: String,
    },
    /// Replaces the chain's rules.
    SetRules {
        chain: String,
        rules: Vec<Rule<A>>,
    },
    RemoveElement(Element<A>),
    AddElement(Element<A>),
    RemoveChain {
        name: String,
    },
    RemoveSet {
        name: String,
    },
}

/// An element of one of the table's maps and sets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Element<A = Ipv4Addr> {
    ServiceIp(TargetOf<A>, String),
    NodePort((Protocol, u16), String),
    Refused(TargetOf<A>, Refusal),
    RefusedPort((Protocol, u16), Refusal),
    Hairpin(A),
}

/// Returns the changes that turn `old` into `new`. The list is empty if they are equal.
pub(crate) fn diff_of<A: Address>(old: &RuleSetOf<A>, new: &RuleSetOf<A>) -> Vec<Change<A>> {
    let mut changes = Vec::new();
    // A set's timeout cannot be changed in place. Flush the chains that use it, recreate it under the same name, then
    // refill the chains.
    let sets_with_new_timeout: BTreeSet<&String> = new
        .affinity
        .iter()
        .filter(|(n, s)| old.affinity.get(*n).is_some_and(|o| o != *s))
        .map(|(n, _)| n)
        .collect();
    if !sets_with_new_timeout.is_empty() {
        let affected_chains = old
            .chains
            .iter()
            .filter(|(_, rules)| rules.iter().any(|rule| uses_any_set(rule, &sets_with_new_timeout)));
        changes.extend(affected_chains.map(|(chain, _)| Change::SetRules {
            chain: chain.clone(),
            rules: Vec::new(),
        }));
        changes.extend(
            sets_with_new_timeout
                .iter()
                .map(|name| Change::RemoveSet { name: (*name).clone() }),
        );
    }
    let fresh_sets = new
        .affinity
        .iter()
        .filter(|(name, _)| !old.affinity.contains_key(*name) || sets_with_new_timeout.contains(name));
    changes.extend(fresh_sets.map(|(name, seconds)| Change::AddSet {
        name: name.clone(),
        seconds: *seconds,
    }));
    changes.extend(
        new.chains
            .keys()
            .filter(|name| !old.chains.contains_key(*name))
            .map(|name| Change::AddChain { name: name.clone() }),
    );
    for (chain, rules) in &new.chains {
        if old.chains.get(chain) != Some(rules) || rules.iter().any(|rule| uses_any_set(rule, &sets_with_new_timeout)) {
            changes.push(Change::SetRules {
                chain: chain.clone(),
                rules: rules.clone(),
            });
        }
    }
    map_changes(&mut changes, &old.service_ips, &new.service_ips, Element::ServiceIp);
    map_changes(&mut changes, &old.node_ports, &new.node_ports, Element::NodePort);
    map_changes(&mut changes, &old.refused, &new.refused, Element::Refused);
    map_changes(
        &mut changes,
        &old.refused_ports,
        &new.refused_ports,
        Element::RefusedPort,
    );
    changes.extend(
        old.hairpin
            .difference(&new.hairpin)
            .map(|ip| Change::RemoveElement(Element::Hairpin(*ip))),
    );
    changes.extend(
        new.hairpin
            .difference(&old.hairpin)
            .map(|ip| Change::AddElement(Element::Hairpin(*ip))),
    );
    // Flush obsolete chains before removing any, because they may refer to each other.
    let obsolete_chains: Vec<&String> = old
        .chains
        .keys()
        .filter(|name| !new.chains.contains_key(*name))
        .collect();
    changes.extend(obsolete_chains.iter().map(|name| Change::SetRules {
        chain: (*name).clone(),
        rules: Vec::new(),
    }));
    changes.extend(
        obsolete_chains
            .iter()
            .map(|name| Change::RemoveChain { name: (*name).clone() }),
    );
    changes.extend(
        old.affinity
            .keys()
            .filter(|name| !new.affinity.contains_key(*name))
            .map(|name| Change::RemoveSet { name: name.clone() }),
    );
    changes
}

/// Returns whether the endpoints of any UDP target differ. Conntrack entries for removed endpoints must then be
/// deleted, because UDP does not detect that a peer is gone.
pub(crate) fn udp_targets_changed_of<A: Address>(old: &RuleSetOf<A>, new: &RuleSetOf<A>) -> bool {
    udp_backends(old) != udp_backends(new)
}

/// Returns whether a UDP flow's conntrack entry should be deleted: its destination is a Service in the old or new
/// rules, and no new rule would send it to its current backend.
pub(crate) fn stale_of<A: Address>(
    old: &RuleSetOf<A>,
    new: &RuleSetOf<A>,
    node_ips: &[A],
    to: BackendOf<A>,
    reply_source: BackendOf<A>,
) -> bool {
    let backends = |rules: &RuleSetOf<A>| -> Option<BTreeSet<BackendOf<A>>> {
        let target = (to.0, Protocol::Udp, to.1);
        if let Some(chain) = rules.service_ips.get(&target) {
            return Some(rules.backends(chain));
        }
        if rules.refused.contains_key(&target) {
            return Some(BTreeSet::new());
        }
        if !node_ips.contains(&to.0) {
            return None;
        }
        let port = (Protocol::Udp, to.1);
        let chain = rules.node_ports.get(&port).map(|chain| rules.backends(chain));
        chain.or_else(|| rules.refused_ports.contains_key(&port).then(BTreeSet::new))
    };
    match (backends(new), backends(old)) {
        (Some(now), _) => !now.contains(&reply_source),
        (None, Some(_)) => reply_source != to,
        (None, None) => false,
    }
}

fn udp_backends<A: Address>(rules: &RuleSetOf<A>) -> BTreeMap<(Option<A>, u16), BTreeSet<BackendOf<A>>> {
    let services = rules
        .service_ips
        .iter()
        .filter(|((_, protocol, _), _)| *protocol == Protocol::Udp);
    let mut found: BTreeMap<_, _> = services
        .map(|((ip, _, port), chain)| ((Some(*ip), *port), rules.backends(chain)))
        .collect();
    let ports = rules
        .node_ports
        .iter()
        .filter(|((protocol, _), _)| *protocol == Protocol::Udp);
    found.extend(ports.map(|((_, port), chain)| ((None, *port), rules.backends(chain))));
    found
}

fn uses_any_set<A>(rule: &Rule<A>, sets: &BTreeSet<&String>) -> bool {
    match rule {
        Rule::GotoIfRemembered { set, .. } | Rule::Remember { set } => sets.contains(set),
        _ => false,
    }
}

fn map_changes<A, K: Ord + Clone, V: PartialEq + Clone>(
    changes: &mut Vec<Change<A>>,
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
    element: impl Fn(K, V) -> Element<A>,
) {
    for (key, value) in old {
        if new.get(key) != Some(value) {
            changes.push(Change::RemoveElement(element(key.clone(), value.clone())));
        }
    }
    for (key, value) in new {
        if old.get(key) != Some(value) {
            changes.push(Change::AddElement(element(key.clone(), value.clone())));
        }
    }
}
