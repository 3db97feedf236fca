//! Decides which Service gets which address of the range.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use trierarch_api::address_range::{AddressRange, condition, floating_address};
use trierarch_api::json::has;
use trierarch_api::node_ports::{assigned_addresses, published_addresses};
use trierarch_api::{Object, Uid};

/// MetalLB's annotations for a fixed address. They precede `spec.loadBalancerIP`.
const ANNOTATIONS: [&str; 2] = ["metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs"];

/// An address, or the reason why a Service gets none.
pub(super) type Outcome = Result<Ipv4Addr, String>;
pub(super) type Allocation = HashMap<Uid, (Arc<Request>, Outcome)>;

/// What the allocation needs to know about a Service.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Request {
    /// Whether this is a LoadBalancer Service that no other controller serves.
    pub(super) is_ours: bool,
    /// Whether the Service is no longer ours, but still has our condition.
    has_stale_condition: bool,
    /// The fixed address that the Service asks for.
    wanted: Option<Outcome>,
    /// The floating address in the status.
    held: Option<Ipv4Addr>,
    /// All addresses in the status, including those of nodes and of other controllers.
    pub(super) published: Vec<Ipv4Addr>,
}

impl Request {
    pub(super) fn is_waiting(&self) -> bool {
        self.is_ours && self.held.is_none()
    }

    pub(super) fn is_relevant(&self) -> bool {
        self.is_ours || self.has_stale_condition
    }

    pub(super) fn of(service: &Object) -> Arc<Self> {
        service.derived(|| {
            let value = service.value_without_caching();
            let spec = &value["spec"];
            let (held, published) = (floating_address(&value), published_addresses(&value));
            let addresses = |list: &str| Vec::from_iter(list.split(',').filter_map(|one| one.trim().parse().ok()));
            let annotations = ANNOTATIONS.iter().map(|name| &value["metadata"]["annotations"][name]);
            let mut fields = annotations.chain([&spec["loadBalancerIP"]]);
            let wanted = fields.find_map(|field| field.as_str().filter(|text| !text.is_empty()));
            let is_ours = spec["type"] == "LoadBalancer"
                && !has(spec, "loadBalancerClass")
                && (held.is_some() || ["", assigned_addresses(&value)].contains(&published.as_str()));
            Self {
                is_ours,
                has_stale_condition: !is_ours && condition(&value).is_some(),
                wanted: wanted.map(|list| match addresses(list)[..] {
                    [address] => Ok(address),
                    _ => Err("a request for a fixed address must name exactly one IPv4 address".to_owned()),
                }),
                held,
                published: addresses(&published),
            }
        })
    }
}

/// Allocates the addresses of `range` that are not reserved.
///
/// An address stays taken until it has left a Service's status. The addresses in `previous` stay taken too, because the
/// writes that publish them may be in flight. Of the other Services, those with a fixed address come first, and then
/// the oldest.
pub(super) fn allocate(
    range: &AddressRange,
    is_reserved: &dyn Fn(Ipv4Addr) -> bool,
    services: &[Arc<Object>],
    previous: &Allocation,
) -> Allocation {
    let mut requests = Vec::from_iter(services.iter().map(|service| (service, Request::of(service))));
    requests.retain(|(_, request)| **request != Request::default());
    requests.sort_by_key(|(service, request)| {
        (
            request.held.is_none(),
            request.wanted.is_none(),
            service.creation_timestamp,
        )
    });
    let promised = |uid: &Uid| {
        previous
            .get(uid)
            .and_then(|(_, outcome)| outcome.as_ref().ok().copied())
    };
    let mut owners = HashMap::<Ipv4Addr, &Uid>::new();
    for (service, request) in &requests {
        for address in &request.published {
            owners.entry(*address).or_insert(&service.uid);
        }
    }
    requests.retain(|(_, request)| request.is_ours);
    for (service, request) in &requests {
        let is_wanted = |address: &Ipv4Addr| request.wanted.as_ref().is_none_or(|wanted| *wanted == Ok(*address));
        if let Some(address) = promised(&service.uid).filter(is_wanted) {
            owners.entry(address).or_insert(&service.uid);
        }
    }
    let (mut unvisited, mut allocation) = (range.addresses().iter().copied(), Allocation::new());
    for (service, request) in requests {
        let obstacle = |address: Ipv4Addr| match owners.get(&address) {
            _ if !range.contains(address) => Some("is outside the cluster's --load-balancer-range"),
            Some(owner) if **owner != service.uid => Some("is used by another Service"),
            _ => is_reserved(address).then_some("belongs to a node, a master, the API or a network of the cluster"),
        };
        let outcome = match request.wanted.clone() {
            Some(Ok(address)) => {
                obstacle(address).map_or(Ok(address), |why| Err(format!("the requested address {address} {why}")))
            }
            Some(invalid) => invalid,
            None => (promised(&service.uid).into_iter().chain(request.held))
                .chain(&mut unvisited)
                .find(|address| obstacle(*address).is_none())
                .ok_or_else(|| "all addresses of the cluster's --load-balancer-range are in use".to_owned()),
        };
        owners.extend(outcome.iter().map(|address| (*address, &service.uid)));
        allocation.insert(service.uid.clone(), (request, outcome));
    }
    allocation
}
