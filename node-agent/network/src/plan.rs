//! Computes the steps that bring the node's network from its observed state to the desired state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use crate::Cidr;
use crate::link::Route;

/// The pod network state that the agent finds on its node at startup.
#[derive(Debug, Clone, Default)]
pub(crate) struct ObservedState {
    /// The index of each pod's link, by pod ID.
    pub(crate) links: BTreeMap<String, u32>,
    /// Pod addresses by link index, taken from the routes to the pods' links.
    pub(crate) routed: BTreeMap<u32, Ipv4Addr>,
    /// The saved address allocations, by pod ID.
    pub(crate) owners: BTreeMap<String, Ipv4Addr>,
}

/// A step of a reconciliation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Repair {
    /// Deletes the link of a pod that is no longer wanted, or whose address is not the node's to use.
    DeleteLink { index: u32 },
    /// Frees the address of a pod that is no longer wanted.
    Release { id: String },
    /// Records an address that the pod has but the saved allocations lack.
    Adopt { id: String, ip: Ipv4Addr },
    /// The pod is wanted, but its link or address is missing.
    Attach { id: String },
}

/// Returns the ordered steps that lead from the observed state to the `wanted` pods, with addresses in `block`.
pub(crate) fn repairs(observed: &ObservedState, wanted: &BTreeSet<String>, block: Cidr) -> Vec<Repair> {
    let mut repairs = Vec::new();
    repairs.extend(
        observed
            .links
            .iter()
            .filter(|(id, _)| !wanted.contains(*id))
            .map(|(_, index)| Repair::DeleteLink { index: *index }),
    );
    repairs.extend(
        observed
            .owners
            .keys()
            .filter(|id| !wanted.contains(*id))
            .map(|id| Repair::Release { id: id.clone() }),
    );
    for id in wanted {
        let routed = observed
            .links
            .get(id)
            .and_then(|index| observed.routed.get(index))
            .copied();
        match (routed, observed.owners.get(id).copied()) {
            // The address may now belong to a pod of another node, and policies would mistake one for the other.
            (Some(ip), _) if !block.contains(ip) => repairs.extend([
                Repair::Attach { id: id.clone() },
                Repair::DeleteLink {
                    index: observed.links[id],
                },
            ]),
            (Some(ip), owned) if owned != Some(ip) => repairs.push(Repair::Adopt { id: id.clone(), ip }),
            (Some(_), _) => {}
            (None, _) => repairs.push(Repair::Attach { id: id.clone() }),
        }
    }
    repairs
}

/// How packets reach another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RouteKind {
    /// Through a plain route, because the nodes share a link.
    Direct,
    /// Through the VXLAN tunnel.
    Tunnel,
}

/// Chooses how to reach `peer` from a node whose uplink has the address `uplink`.
pub(crate) fn route_kind(uplink: Option<Cidr>, peer: &Peer, always_tunnel: bool) -> RouteKind {
    match uplink {
        Some(uplink) if !always_tunnel && uplink.contains(peer.node_ip) => RouteKind::Direct,
        _ => RouteKind::Tunnel,
    }
}

/// Returns the address of a node's tunnel device, which is the first address of its pod CIDR.
pub(crate) fn tunnel_address(block: Cidr) -> Ipv4Addr {
    block.network()
}

/// Returns the MAC address of a node's tunnel device. Every node can derive it from that node's IP address.
pub(crate) fn tunnel_mac(node_ip: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = node_ip.octets();
    [0x0e, 0x54, a, b, c, d]
}

/// Returns the MAC address of the pod's end of its veth pair.
pub(crate) fn pod_mac(pod_ip: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = pod_ip.octets();
    [0x0a, 0x58, a, b, c, d]
}

/// Returns the routes to delete and to add so that the gateway routes to pod CIDRs equal `wanted`. The node's other
/// routes, in particular the default route, are left alone.
pub(crate) fn route_changes(present: &[Route], wanted: &[Route], cluster: Cidr) -> (Vec<Route>, Vec<Route>) {
    let leads_to_pods =
        |route: &Route| cluster.contains(route.destination.network()) && route.destination.prefix() >= cluster.prefix();
    let gateway_routes = present
        .iter()
        .filter(|route| route.gateway.is_some() && leads_to_pods(route));
    let destinations = BTreeSet::from_iter(wanted.iter().map(|route| route.destination));
    let present = BTreeSet::from_iter(present);
    let to_delete = gateway_routes
        .filter(|route| !destinations.contains(&route.destination))
        .cloned()
        .collect();
    let to_add = wanted
        .iter()
        .filter(|route| !present.contains(route))
        .cloned()
        .collect();
    (to_delete, to_add)
}

/// Returns the name of a pod's link on the node: `tri` and twelve hex digits of a hash of the ID. IDs are too long for
/// interface names.
pub(crate) fn link_name(id: &str) -> String {
    let hash = crate::services::rules::hash(id.as_bytes());
    format!("tri{:012x}", hash & 0xffff_ffff_ffff)
}

/// Returns the link alias that names the owning pod.
pub(crate) fn link_alias(id: &str) -> String {
    format!("trierarch pod {id}")
}

/// Returns the pod ID in a link alias.
pub(crate) fn pod_of_alias(alias: &str) -> Option<&str> {
    alias.strip_prefix("trierarch pod ")
}

/// Another node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    pub node_ip: Ipv4Addr,
    pub pod_cidr: Cidr,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(ip: &str, block: &str) -> Peer {
        Peer {
            node_ip: ip.parse().unwrap(),
            pod_cidr: block.parse().unwrap(),
        }
    }

    #[test]
    fn nodes_on_one_link_need_no_tunnel() {
        let uplink = "10.131.0.21/24".parse().ok();
        assert_eq!(
            route_kind(uplink, &peer("10.131.0.22", "10.244.2.0/24"), false),
            RouteKind::Direct
        );
        assert_eq!(
            route_kind(uplink, &peer("10.131.0.22", "10.244.2.0/24"), true),
            RouteKind::Tunnel
        );
        assert_eq!(
            route_kind(uplink, &peer("10.132.0.22", "10.244.2.0/24"), false),
            RouteKind::Tunnel
        );
        assert_eq!(
            route_kind(None, &peer("10.131.0.22", "10.244.2.0/24"), false),
            RouteKind::Tunnel
        );
    }

    #[test]
    fn reconciliation_keeps_wanted_pods_and_removes_the_rest() {
        let ip = |n| Ipv4Addr::new(10, 244, 1, n);
        let present = ObservedState {
            links: [("kept", 5), ("gone", 6), ("lost-record", 7)]
                .map(|(id, i)| (id.to_owned(), i))
                .into(),
            routed: [(5, ip(5)), (6, ip(6)), (7, ip(7))].into(),
            owners: [("kept", ip(5)), ("gone", ip(6)), ("never-linked", ip(8))]
                .map(|(id, a)| (id.to_owned(), a))
                .into(),
        };
        let wanted = ["kept", "lost-record", "never-linked", "new"].map(str::to_owned).into();
        let expected = vec![
            Repair::DeleteLink { index: 6 },
            Repair::Release { id: "gone".into() },
            Repair::Adopt {
                id: "lost-record".into(),
                ip: ip(7),
            },
            Repair::Attach {
                id: "never-linked".into(),
            },
            Repair::Attach { id: "new".into() },
        ];
        assert_eq!(repairs(&present, &wanted, "10.244.1.0/24".parse().unwrap()), expected);
    }

    #[test]
    fn only_routes_through_gateways_are_compared() {
        let route = |block: &str, gateway: Option<&str>| Route {
            destination: block.parse().unwrap(),
            gateway: gateway.map(|g| g.parse().unwrap()),
            link: 2,
            onlink: false,
            source: None,
        };
        let pod = route("10.244.1.5/32", None);
        let (old, kept) = (
            route("10.244.3.0/24", Some("10.131.0.23")),
            route("10.244.2.0/24", Some("10.131.0.22")),
        );
        let moved = route("10.244.4.0/24", Some("10.131.0.24"));
        let default = route("0.0.0.0/0", Some("10.131.0.1"));
        let cluster = "10.244.0.0/16".parse().unwrap();
        let (gone, new) = route_changes(
            &[default, pod, old.clone(), kept.clone()],
            &[kept, moved.clone()],
            cluster,
        );
        assert_eq!((gone, new), (vec![old], vec![moved]));
    }

    #[test]
    fn link_names_are_short_and_differ() {
        let (a, b) = (
            link_name("3f8c0a52-0000-4000-8000-000000000001"),
            link_name("3f8c0a52-0000-4000-8000-000000000002"),
        );
        assert_eq!(a.len(), 15);
        assert_ne!(a, b);
    }

    #[test]
    fn a_pod_with_an_address_of_another_range_is_disconnected() {
        let present = ObservedState {
            links: [("old".to_owned(), 5)].into(),
            routed: [(5, Ipv4Addr::new(10, 244, 1, 5))].into(),
            owners: BTreeMap::new(),
        };
        assert_eq!(
            repairs(&present, &["old".to_owned()].into(), "10.244.2.0/24".parse().unwrap()),
            [Repair::Attach { id: "old".into() }, Repair::DeleteLink { index: 5 }]
        );
    }
}
