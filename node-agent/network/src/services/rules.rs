//! Generates the Service rules: which chain serves which address, and the rules of each chain.
//!
//! A Service port has one chain for its ClusterIP and one for external traffic. A chain ends with a load-balancing rule
//! that picks a random number and maps it to an endpoint. Only session affinity needs a chain and a set per endpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::config::ServiceRulesConfigOf;
use super::snapshot::{EndpointOf, Protocol, ServiceKey, ServiceOf, ServicePortOf, ServiceSnapshotOf, TrafficPolicy};
use crate::ingress_peer::GATEWAY_PORT;
use crate::{Address, AnyAddress, Block};

pub use crate::deprecated::services_rules::*;

pub type Target = TargetOf<Ipv4Addr>;
pub type Backend = BackendOf<Ipv4Addr>;
pub type RuleSet = RuleSetOf<Ipv4Addr>;

/// The destination address, protocol and port of a Service.
pub type TargetOf<A> = (A, Protocol, u16);

/// The address and port of an endpoint.
pub type BackendOf<A> = (A, u16);

/// The rules of all Services on one node, for one family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleSetOf<A> {
    /// The rules of each chain.
    pub chains: BTreeMap<String, Vec<Rule<A>>>,
    /// The session affinity sets, each with its timeout in seconds.
    pub affinity: BTreeMap<String, u32>,
    /// The chain of each virtual address.
    pub service_ips: BTreeMap<TargetOf<A>, String>,
    /// The chain of each NodePort.
    pub node_ports: BTreeMap<(Protocol, u16), String>,
    /// Virtual addresses without usable endpoints.
    pub refused: BTreeMap<TargetOf<A>, Refusal>,
    /// NodePorts without usable endpoints.
    pub refused_ports: BTreeMap<(Protocol, u16), Refusal>,
    /// Pods of this node that may reach themselves through a Service.
    pub hairpin: BTreeSet<A>,
}

/// One rule of a chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rule<A = Ipv4Addr> {
    /// Rewrites the source to an address of this node, so that replies return through it.
    Masquerade,
    /// Like [`Rule::Masquerade`], except for packets from the CIDR.
    MasqueradeUnlessFrom(Block<A>),
    /// Continues in another chain for packets from the CIDR.
    GotoIfFrom(Block<A>, String),
    /// Continues in another chain for packets that this node sent.
    GotoIfFromNode(String),
    /// Continues in an endpoint's chain for clients in its affinity set.
    GotoIfRemembered { set: String, chain: String },
    /// Adds the client to an affinity set.
    Remember { set: String },
    /// Forwards to an endpoint chosen uniformly at random.
    Spread(Protocol, Vec<BackendOf<A>>),
    /// Continues in a chain chosen uniformly at random.
    SpreadChains(Vec<String>),
    /// Drops the packet.
    Drop,
}

/// How to handle packets for a Service without usable endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// Rejects the packet, so the sender gets an error.
    Reject,
    /// Drops the packet silently, because another node may have endpoints.
    Drop,
}

impl<A> Default for RuleSetOf<A> {
    fn default() -> Self {
        Self {
            chains: BTreeMap::new(),
            affinity: BTreeMap::new(),
            service_ips: BTreeMap::new(),
            node_ports: BTreeMap::new(),
            refused: BTreeMap::new(),
            refused_ports: BTreeMap::new(),
            hairpin: BTreeSet::new(),
        }
    }
}

impl<A: Address> RuleSetOf<A> {
    /// Returns the endpoints that a chain can forward to.
    pub fn backends(&self, chain: &str) -> BTreeSet<BackendOf<A>> {
        let mut found = BTreeSet::new();
        for rule in self.chains.get(chain).into_iter().flatten() {
            match rule {
                Rule::Spread(_, backends) => found.extend(backends.iter().copied()),
                Rule::SpreadChains(chains) => chains.iter().for_each(|chain| found.extend(self.backends(chain))),
                Rule::GotoIfFrom(_, chain) | Rule::GotoIfFromNode(chain) => found.extend(self.backends(chain)),
                _ => {}
            }
        }
        found
    }
}

/// Generates the rules for a snapshot. The result is deterministic and does not depend on the order of endpoints.
///
/// Addresses that are not of the family of `node` are ignored.
pub fn rules_of<A: Address, S: AnyAddress>(
    snapshot: &ServiceSnapshotOf<S>,
    node: &ServiceRulesConfigOf<A>,
) -> RuleSetOf<A> {
    let mut set = RuleSetOf::default();
    for (key, service) in &snapshot.services {
        if service.headless || service.external_name.is_some() || !service.has_family(A::FAMILY) {
            continue;
        }
        for port in &service.ports {
            // Without a rule, the packets reach the table that holds them.
            if service.scales_to_zero && port.lacks_only(A::FAMILY) {
                continue;
            }
            PortRules {
                key,
                service,
                port,
                node,
            }
            .add_to(&mut set);
        }
    }
    set
}

/// Returns the FNV-1a hash, used to derive short, stable names.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// Returns the addresses that have the family `A`.
pub(super) fn of_family<A: Address>(addresses: impl IntoIterator<Item: AnyAddress>) -> impl Iterator<Item = A> {
    addresses.into_iter().filter_map(|address| A::from_ip(address.into()))
}

struct PortRules<'a, A, S> {
    key: &'a ServiceKey,
    service: &'a ServiceOf<S>,
    port: &'a ServicePortOf<S>,
    node: &'a ServiceRulesConfigOf<A>,
}

impl<A: Address, S: AnyAddress> PortRules<'_, A, S> {
    fn add_to(&self, set: &mut RuleSetOf<A>) {
        let local = self.port.endpoints.iter().filter(|endpoint| endpoint.local);
        let (all_backends, local_backends) = (usable_of(self.port.endpoints.iter()), usable_of(local.clone()));
        let local_ips = of_family::<A>(local.map(|endpoint| endpoint.ip));
        set.hairpin
            .extend(local_ips.filter(|ip| self.node.cluster_cidr.contains(*ip)));
        self.add_internal(set, &all_backends, &local_backends);
        self.add_external(set, &all_backends, &local_backends);
    }

    fn add_internal(&self, set: &mut RuleSetOf<A>, all_backends: &[BackendOf<A>], local_backends: &[BackendOf<A>]) {
        let backends = match self.service.internal_policy {
            TrafficPolicy::Cluster => all_backends,
            TrafficPolicy::Local => local_backends,
        };
        let targets = self
            .targets(&self.service.cluster_ips)
            .filter(|(ip, ..)| !self.node.local_ips.contains(ip));
        match refusal(all_backends, backends) {
            Some(refusal) => set.refused.extend(targets.map(|target| (target, refusal))),
            None => {
                let chain = self.name("svc");
                self.add_chain(
                    set,
                    &chain,
                    vec![Rule::MasqueradeUnlessFrom(self.node.cluster_cidr.masked())],
                    backends,
                );
                set.service_ips.extend(targets.map(|target| (target, chain.clone())));
            }
        }
    }

    fn add_external(&self, set: &mut RuleSetOf<A>, all_backends: &[BackendOf<A>], local_backends: &[BackendOf<A>]) {
        let external_targets = Vec::from_iter(self.targets(&self.service.external_ips));
        let load_balancer_targets = Vec::from_iter(self.targets(&self.service.load_balancer_ips));
        let node_port = self.port.node_port.map(|port| (self.port.protocol, port));
        if external_targets.is_empty() && load_balancer_targets.is_empty() && node_port.is_none() {
            return;
        }
        if all_backends.is_empty() {
            set.refused.extend(
                external_targets
                    .into_iter()
                    .chain(load_balancer_targets)
                    .map(|target| (target, Refusal::Reject)),
            );
            set.refused_ports.extend(node_port.map(|port| (port, Refusal::Reject)));
            return;
        }
        let chain = self.name("ext");
        match self.service.external_policy {
            TrafficPolicy::Cluster => self.add_chain(set, &chain, vec![Rule::Masquerade], all_backends),
            TrafficPolicy::Local => self.add_local_chain(set, &chain, all_backends, local_backends),
        }
        set.service_ips
            .extend(external_targets.into_iter().map(|target| (target, chain.clone())));
        set.node_ports.extend(node_port.map(|port| (port, chain.clone())));
        if load_balancer_targets.is_empty() {
            return;
        }
        let ranges = &self.service.load_balancer_source_ranges;
        let entry = if ranges.is_empty() {
            chain
        } else {
            self.add_firewall(set, &chain, ranges)
        };
        set.service_ips
            .extend(load_balancer_targets.into_iter().map(|target| (target, entry.clone())));
    }

    /// Adds the chain for the `Local` external traffic policy. External packets keep their source address and reach
    /// only this node's endpoints. Pods and the node itself use all endpoints, as they would through the ClusterIP.
    fn add_local_chain(
        &self,
        set: &mut RuleSetOf<A>,
        chain: &str,
        all_backends: &[BackendOf<A>],
        local_backends: &[BackendOf<A>],
    ) {
        let cluster_wide_chain = match self.service.internal_policy {
            TrafficPolicy::Cluster if !self.service.cluster_ips.is_empty() => self.name("svc"),
            _ => {
                let cluster_wide_chain = self.name("all");
                self.add_chain(
                    set,
                    &cluster_wide_chain,
                    vec![Rule::MasqueradeUnlessFrom(self.node.cluster_cidr.masked())],
                    all_backends,
                );
                cluster_wide_chain
            }
        };
        let leading_rules = vec![
            Rule::GotoIfFrom(self.node.cluster_cidr.masked(), cluster_wide_chain.clone()),
            Rule::GotoIfFromNode(cluster_wide_chain),
        ];
        self.add_chain(set, chain, leading_rules, local_backends);
    }

    /// Adds the chain that checks the source ranges. If all of them have the other family, it admits no client.
    fn add_firewall(&self, set: &mut RuleSetOf<A>, chain: &str, ranges: &[Block<S>]) -> String {
        let entry = self.name("fw");
        let mut rules: Vec<Rule<A>> = ranges
            .iter()
            .filter_map(|range| Block::<A>::from_net(range.net()))
            .map(|range| Rule::GotoIfFrom(range.masked(), chain.to_owned()))
            .collect();
        rules.push(Rule::Drop);
        set.chains.insert(entry.clone(), rules);
        entry
    }

    /// Adds a chain with `leading_rules`, followed by load balancing over the backends.
    fn add_chain(&self, set: &mut RuleSetOf<A>, chain: &str, leading_rules: Vec<Rule<A>>, backends: &[BackendOf<A>]) {
        let mut rules = leading_rules;
        // The replies of the node's own proxy pass through the node anyway, so it can see the client's address.
        if matches!(backends, [(ip, GATEWAY_PORT)] if self.node.node_ips.contains(ip)) {
            rules.retain(|rule| !matches!(rule, Rule::Masquerade | Rule::MasqueradeUnlessFrom(_)));
        }
        match self.service.affinity_seconds {
            _ if backends.is_empty() => rules.push(Rule::Drop),
            None => rules.push(Rule::Spread(self.port.protocol, backends.to_vec())),
            Some(seconds) => {
                let endpoints: Vec<(String, String)> = backends
                    .iter()
                    .map(|backend| self.add_affinity_endpoint(set, *backend, seconds))
                    .collect();
                rules.extend(endpoints.iter().map(|(set, chain)| Rule::GotoIfRemembered {
                    set: set.clone(),
                    chain: chain.clone(),
                }));
                rules.push(Rule::SpreadChains(
                    endpoints.into_iter().map(|(_, chain)| chain).collect(),
                ));
            }
        }
        set.chains.insert(chain.to_owned(), rules);
    }

    /// Adds the session affinity set and chain of an endpoint, and returns their names.
    fn add_affinity_endpoint(&self, set: &mut RuleSetOf<A>, backend: BackendOf<A>, seconds: u32) -> (String, String) {
        // `nft` allows no colon in a name.
        let suffix = format!("{}.{}", backend.0, backend.1).replace(':', "-");
        let (clients, chain) = (
            format!("{}/{suffix}", self.name("aff")),
            format!("{}/{suffix}", self.name("ep")),
        );
        set.affinity.insert(clients.clone(), seconds);
        let rules = vec![
            Rule::Remember { set: clients.clone() },
            Rule::Spread(self.port.protocol, vec![backend]),
        ];
        set.chains.insert(chain.clone(), rules);
        (clients, chain)
    }

    fn targets(&self, addresses: &[S]) -> impl Iterator<Item = TargetOf<A>> {
        of_family(addresses.iter().copied()).map(|ip| (ip, self.port.protocol, self.port.port))
    }

    /// Returns a chain name that identifies the Service port and fits the kernel's length limit.
    fn name(&self, prefix: &str) -> String {
        format!(
            "{prefix}-{}/{}/{}/{}",
            self.key.namespace,
            self.key.name,
            self.port.protocol.name(),
            self.port.port
        )
    }
}

/// Returns the endpoints that receive traffic: the ready ones or, if there are none, those that are terminating but
/// still serving.
///
/// Only endpoints whose address is an `A` count.
pub fn usable_of<'a, A: AnyAddress, S: AnyAddress>(
    endpoints: impl Iterator<Item = &'a EndpointOf<S>> + Clone,
) -> Vec<BackendOf<A>> {
    let backends = |wanted: fn(&EndpointOf<S>) -> bool| -> Vec<BackendOf<A>> {
        let chosen: BTreeSet<BackendOf<A>> = endpoints
            .clone()
            .filter(|e| wanted(e))
            .filter_map(|e| Some((A::from_ip(e.ip.into())?, e.port)))
            .collect();
        chosen.into_iter().collect()
    };
    let ready = backends(|endpoint| endpoint.ready);
    if ready.is_empty() {
        backends(|endpoint| endpoint.serving && endpoint.terminating)
    } else {
        ready
    }
}

fn refusal<A>(all_backends: &[BackendOf<A>], usable: &[BackendOf<A>]) -> Option<Refusal> {
    match (all_backends.is_empty(), usable.is_empty()) {
        (true, _) => Some(Refusal::Reject),
        (false, true) => Some(Refusal::Drop),
        (false, false) => None,
    }
}

#[cfg(test)]
mod tests;
