//! Decides which floating addresses this node offers to announce.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use trierarch_api::address_range::{ANNOTATION, AddressRange, CONDITION, INGRESS_SERVICE, NAMESPACE, RANGE_SERVICE};
use trierarch_client::reflector::Reflected;
use trierarch_network::floating::Candidate;
use trierarch_network::{Endpoint, ServiceKey, ServiceSnapshot, TrafficPolicy};

/// How well this node can serve an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    Unfit,
    /// The node announces the address only while no fit node does.
    LastResort,
    Fit,
}

/// The Service that has a floating address.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(super) service: ServiceKey,
    pub(super) uid: String,
    fitness: Fitness,
}

pub(crate) type Owners = BTreeMap<Ipv4Addr, Owner>;

/// Returns the floating addresses of the Services in `routed`. A status alone cannot make the node announce an address
/// outside the administrator's range.
pub(crate) fn owners(services: &Reflected<Service>, routed: &ServiceSnapshot) -> Owners {
    let stored = services.get(&(NAMESPACE.to_owned(), RANGE_SERVICE.to_owned()));
    let text = stored.and_then(|service| service.metadata.annotations.as_ref()?.get(ANNOTATION));
    let Some(Ok(range)) = text.map(|text| text.parse::<AddressRange>()) else {
        return Owners::new();
    };
    let owners = services.iter().filter_map(|((namespace, name), object)| {
        let mut conditions = object.status.as_ref()?.conditions.iter().flatten();
        let address = conditions.find(|one| one.type_ == CONDITION)?.message.parse().ok()?;
        let (service, uid) = (ServiceKey::new(namespace, name), object.metadata.uid.clone()?);
        let rules = routed.services.get(&service)?;
        let local = || {
            rules
                .ports
                .iter()
                .flat_map(|port| &port.endpoints)
                .filter(|one| one.local)
        };
        let fitness = if rules.external_policy == TrafficPolicy::Cluster || local().any(|one| one.ready) {
            Fitness::Fit
        } else if local().any(|one| one.serving && one.terminating) {
            Fitness::LastResort
        } else {
            Fitness::Unfit
        };
        (range.contains(address) && rules.load_balancer_ips == [address])
            .then_some((address, Owner { service, uid, fitness }))
    });
    owners.collect()
}

/// Sends the traffic for the address of the Ingresses to this node's proxy, with the client's source address.
pub(crate) fn route_ingresses(routed: &mut Arc<ServiceSnapshot>, node_ip: Ipv4Addr) {
    let key = ServiceKey::new(NAMESPACE, INGRESS_SERVICE);
    if routed.services.contains_key(&key)
        && let Some(service) = Arc::make_mut(routed).services.get_mut(&key).map(Arc::make_mut)
    {
        service.external_policy = TrafficPolicy::Local;
        service
            .ports
            .retain(|port| trierarch_api::ingress::PORTS.contains(&port.port));
        for port in &mut service.ports {
            port.endpoints = vec![Endpoint::ready(node_ip, port.port).here()];
        }
    }
}

/// Returns the addresses for which the node at `own` competes. Consecutive addresses prefer consecutive nodes.
pub(super) fn candidates(
    owners: &Owners,
    nodes: &BTreeSet<Ipv4Addr>,
    own: Ipv4Addr,
    node: Fitness,
) -> BTreeMap<Ipv4Addr, Candidate> {
    let position = nodes.range(..own).count();
    let candidates = owners.iter().filter_map(|(address, owner)| {
        let (fitness, rank) = (
            owner.fitness.min(node),
            (address.to_bits() as usize + position) % nodes.len().max(1),
        );
        let candidate = Candidate {
            rank: rank.try_into().unwrap_or(u16::MAX),
            fallback: fitness == Fitness::LastResort,
        };
        (fitness != Fitness::Unfit && !nodes.contains(address)).then_some((*address, candidate))
    });
    candidates.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_competes_only_for_addresses_in_the_range_that_it_can_serve() {
        let ip = |last| Ipv4Addr::new(10, 0, 0, last);
        let objects = [
            (2, "Cluster"),
            (4, "Cluster"),
            (5, "Cluster"),
            (6, "Local"),
            (9, "Cluster"),
        ]
        .map(|(last, policy)| {
            let condition =
                json!({"type": CONDITION, "message": ip(last), "lastTransitionTime": "2020-01-01T00:00:00Z"});
            json!({
                "metadata": {"name": format!("s{last}"), "uid": "u"}, "spec": {"externalTrafficPolicy": policy},
                "status": {"loadBalancer": {"ingress": [{"ip": ip(last)}]}, "conditions": [condition]},
            })
        });
        let range = "10.0.0.0/29".parse::<AddressRange>().unwrap().to_service();
        let services = Reflected::from_iter(objects.into_iter().chain([range]).map(|object| {
            let service: Service = serde_json::from_value(object).unwrap();
            (
                (NAMESPACE.to_owned(), service.metadata.name.clone().unwrap()),
                Arc::new(service),
            )
        }));
        let owners = owners(
            &services,
            &crate::network::services::snapshot(&services, &Reflected::default(), "n"),
        );
        for (own, node, expected) in [
            (1, Fitness::Fit, vec![(4, 0, false), (5, 1, false)]),
            (2, Fitness::LastResort, vec![(4, 1, true), (5, 0, true)]),
            (1, Fitness::Unfit, vec![]),
        ] {
            let found = candidates(&owners, &[ip(1), ip(2)].into(), ip(own), node);
            let found = found
                .iter()
                .map(|(address, one)| (address.octets()[3], one.rank, one.fallback));
            assert_eq!(Vec::from_iter(found), expected);
        }
    }
}
