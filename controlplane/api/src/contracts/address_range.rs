//! The range from which LoadBalancer Services get floating addresses, and how a Service records its address.
//!
//! The range is an annotation of a headless Service. Every agent watches Services already, and so learns of a new range
//! before it sees an address from it.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::IpNet;
use serde_json::{Value, json};
use trierarch_primitives::ip::{self, Family};

use super::cluster_network::Ranges;
use super::node_ports::{SERVICES, published_addresses};
use crate::model::snapshot::Snapshot;
use crate::values::conditions::HasConditions;
use crate::values::json::{str_field, texts};

pub const NAMESPACE: &str = "kube-system";
/// The Service that has the [`ANNOTATION`].
pub const RANGE_SERVICE: &str = "trierarch-address-range";
pub const ANNOTATION: &str = crate::annotations::LOAD_BALANCER_RANGE;
/// The LoadBalancer Service that holds the address of all Ingresses. Each node sends its traffic to its own proxy.
pub const INGRESS_SERVICE: &str = "trierarch-ingress-address";
/// The type of the condition whose message has a Service's floating addresses or, if it is false, why there is none. A
/// master of an earlier release takes the address for another controller's, and leaves it unchanged.
pub const CONDITION: &str = crate::annotations::FLOATING_ADDRESS_CONDITION;
/// The type of the condition that says why a dual-stack Service has only one floating address. It is false or absent.
pub const BOTH_FAMILIES_CONDITION: &str = crate::annotations::FLOATING_ADDRESS_OF_EACH_FAMILY_CONDITION;
/// A node with this label receives no traffic of load balancers.
pub const EXCLUDED_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// The annotations that request a fixed address: those of MetalLB, kube-vip and Cilium, in the order of precedence.
pub const FIXED_ADDRESS_ANNOTATIONS: &[&str] = &[
    "metallb.io/loadBalancerIPs",
    "metallb.universe.tf/loadBalancerIPs",
    "kube-vip.io/loadbalancerIPs",
    "lbipam.cilium.io/ips",
    "io.cilium/lb-ipam-ips",
];
/// The annotations of MetalLB and Cilium whose value is a key. Services with the same key may share an address.
pub const SHARING_KEY_ANNOTATIONS: &[&str] = &[
    "metallb.io/allow-shared-ip",
    "metallb.universe.tf/allow-shared-ip",
    "lbipam.cilium.io/sharing-key",
    "io.cilium/lb-ipam-sharing-key",
];
/// The end of the sentence about a requested address that the range lacks.
pub const OUTSIDE_RANGE: &str = "is outside the cluster's --load-balancer-range";
/// The number of addresses of one family that can be in use. It limits the traffic that tenants can cause, because nodes
/// probe each of them.
pub const ADDRESSES_MAX: usize = 1024;

/// Sorted, distinct addresses. The text form is `none`, or addresses, `FIRST-LAST` and CIDRs, separated by commas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressRange {
    ipv4: Vec<Ipv4Addr>,
    /// The first and the last address of each run, which may be far too long to list.
    ipv6: Vec<(u128, u128)>,
}

impl AddressRange {
    /// Returns the cluster's range, which is empty if the cluster has none.
    pub fn of(snapshot: &dyn Snapshot) -> std::sync::Arc<Self> {
        let Some(service) = snapshot.get(&SERVICES, NAMESPACE, RANGE_SERVICE) else {
            return std::sync::Arc::default();
        };
        service.derived(|| Self::read(&service.value()).unwrap_or_default())
    }

    /// Reads the [`ANNOTATION`] of a Service.
    ///
    /// # Errors
    /// Returns a message for the user if it is malformed.
    pub fn read(service: &Value) -> Result<Self, String> {
        service["metadata"]["annotations"][ANNOTATION]
            .as_str()
            .unwrap_or("none")
            .parse()
    }

    /// Returns the IPv4 addresses.
    pub fn addresses(&self) -> &[Ipv4Addr] {
        &self.ipv4
    }

    pub fn is_empty(&self) -> bool {
        self.ipv4.is_empty() && self.ipv6.is_empty()
    }

    pub fn contains(&self, address: Ipv4Addr) -> bool {
        self.ipv4.binary_search(&address).is_ok()
    }

    /// Like [`Self::contains`], for any family.
    pub fn contains_ip(&self, address: IpAddr) -> bool {
        if let IpAddr::V4(address) = address {
            return self.contains(address);
        }
        let number = ip::number(address);
        let run = self.ipv6.get(self.ipv6.partition_point(|(_, last)| *last < number));
        run.is_some_and(|(first, _)| *first <= number) && !is_router_anycast(number)
    }

    pub fn has(&self, family: Family) -> bool {
        self.of_family(family).next().is_some()
    }

    /// Iterates over the addresses of a family in ascending order. The caller must limit their number.
    pub fn of_family(&self, family: Family) -> impl Iterator<Item = IpAddr> {
        let ipv4 = family.select(&self.ipv4[..], &[]).iter().copied().map(IpAddr::V4);
        let numbers = family
            .select(&[][..], &self.ipv6)
            .iter()
            .flat_map(|&(first, last)| first..=last);
        ipv4.chain(numbers.filter(|number| !is_router_anycast(*number)).map(ipv6))
    }

    /// Returns the first and the last address of each run of consecutive addresses.
    pub fn runs(&self) -> impl Iterator<Item = (IpAddr, IpAddr)> {
        let runs = self.ipv4.chunk_by(|one, next| one.to_bits() + 1 == next.to_bits());
        runs.map(|run| (run[0].into(), run[run.len() - 1].into()))
            .chain(self.ipv6.iter().map(|&(first, last)| (ipv6(first), ipv6(last))))
    }

    /// Checks that a cluster with these Service ranges has the families of this range. An IPv4 cluster may have agents of
    /// an earlier release, which would give up all addresses of a range that has an IPv6 part.
    ///
    /// # Errors
    /// Returns a message for the user.
    pub fn check_families(&self, service_cidrs: Ranges) -> Result<(), String> {
        let is_missing = |family: &Family| self.has(*family) && service_cidrs.get(*family).is_none();
        match Family::ALL.into_iter().find(is_missing) {
            Some(family) => Err(format!(
                "the range has {family} addresses, but the cluster has no {family}"
            )),
            None => Ok(()),
        }
    }

    pub fn overlaps(&self, network: IpNet) -> bool {
        self.runs()
            .any(|(first, last)| first <= network.broadcast() && network.network() <= last)
    }

    /// Returns the Service that stores this range.
    pub fn to_service(&self) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Service", "spec": {"clusterIP": "None"},
            "metadata": {"namespace": NAMESPACE, "name": RANGE_SERVICE, "annotations": {ANNOTATION: self.to_string()}},
        })
    }
}

fn ipv6(number: u128) -> IpAddr {
    Ipv6Addr::from_bits(number).into()
}

/// Returns whether an address is the first of a /64, which its routers have. `Spec:` RFC 4291, section 2.6.1.
fn is_router_anycast(number: u128) -> bool {
    number.trailing_zeros() >= 64
}

/// Returns the first and the last address of one part of a range.
fn bounds(text: &str) -> Option<(IpAddr, IpAddr)> {
    let address = |text: &str| text.trim().parse::<IpAddr>().ok();
    if let Some((first, prefix)) = text.split_once('/') {
        let block = IpNet::new(address(first)?, prefix.parse().ok()?).ok()?;
        return (block.addr() == block.network()).then_some((block.network(), block.broadcast()));
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some((address(first)?, address(last)?)).filter(|(first, last)| first <= last)
}

/// Sorts runs, and joins those that overlap or touch.
fn merged(mut runs: Vec<(u128, u128)>) -> Vec<(u128, u128)> {
    runs.sort_unstable();
    runs.dedup_by(|(first, last), (_, end)| {
        let touches = *first <= end.saturating_add(1);
        if touches {
            *end = (*end).max(*last);
        }
        touches
    });
    runs
}

impl FromStr for AddressRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut all, mut runs) = (Vec::new(), Vec::new());
        for part in text.split(',').map(str::trim).filter(|_| text != "none") {
            match bounds(part) {
                Some((IpAddr::V4(first), IpAddr::V4(last))) => {
                    all.extend((first..=last).take(ADDRESSES_MAX + 1));
                    if all.len() > ADDRESSES_MAX {
                        return Err(format!("the range has more than {ADDRESSES_MAX} IPv4 addresses"));
                    }
                }
                Some((IpAddr::V6(first), IpAddr::V6(last))) => {
                    if !trierarch_primitives::ip::are_routable(first, last) {
                        return Err(format!(
                            "{part} must consist of global (2000::/3) or unique local (fc00::/7) addresses"
                        ));
                    } else if first == last && is_router_anycast(first.to_bits()) {
                        return Err(format!("{first} belongs to the routers of its subnet"));
                    }
                    runs.push((first.to_bits(), last.to_bits()));
                }
                _ => {
                    return Err(format!(
                        "{part:?} is not an address range: use FIRST-LAST in ascending order, such as \
                         192.168.1.240-192.168.1.250, or a CIDR that starts at its first address, such as \
                         192.168.1.240/28 or fd00::1:0/112"
                    ));
                }
            }
        }
        if let Some(address) = all
            .iter()
            .find(|one| matches!(one.octets(), [0 | 127 | 224.., ..] | [169, 254, ..]))
        {
            return Err(format!(
                "{address} is a loopback, link-local, multicast or reserved address"
            ));
        }
        // These are usually the addresses of the network and of its broadcasts.
        all.retain(|address| !matches!(address.octets(), [.., 0 | 255]));
        if all.is_empty() && runs.is_empty() && text != "none" {
            return Err("the range is empty, because addresses that end in .0 or .255 are not used".to_owned());
        }
        all.sort_unstable();
        all.dedup();
        Ok(Self {
            ipv4: all,
            ipv6: merged(runs),
        })
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = Vec::from_iter(self.runs().map(|(first, last)| format!("{first}-{last}"))).join(",");
        f.write_str(if text.is_empty() { "none" } else { &text })
    }
}

/// Returns the [`CONDITION`] of a Service.
pub fn condition(service: &Value) -> Option<&Value> {
    service.condition(CONDITION)
}

/// Returns the floating addresses in a Service's status, unless another controller has replaced them.
pub fn floating_addresses(service: &Value) -> Vec<IpAddr> {
    let assigned = condition(service).map(|condition| str_field(condition, "message"));
    assigned
        .filter(|list| published_addresses(service) == *list)
        .map_or_else(Vec::new, ip_addresses)
}

/// Returns the IPv4 address among the [`floating_addresses`].
pub fn floating_address(service: &Value) -> Option<Ipv4Addr> {
    floating_addresses(service).into_iter().find_map(ipv4)
}

fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Returns the families of a stored Service, the primary one first.
pub fn families(service: &Value) -> Vec<Family> {
    let named = Vec::from_iter(texts(&service["spec"], "ipFamilies").filter_map(Family::from_name));
    if named.is_empty() { vec![Family::V4] } else { named }
}

/// Returns the fixed addresses that a Service requests, separated by commas. Only MetalLB's annotations override
/// `spec.loadBalancerIP`.
pub fn requested_addresses(service: &Value) -> Option<&str> {
    address_request(service).map(|(_, list)| list)
}

/// Returns [`requested_addresses`] after the annotation that has them, which is `None` for `spec.loadBalancerIP`.
pub(crate) fn address_request(service: &Value) -> Option<(Option<&'static str>, &str)> {
    let annotation = |name: &&'static str| (Some(*name), str_field(&service["metadata"]["annotations"], name));
    let (metallb, others) = FIXED_ADDRESS_ANNOTATIONS.split_at(2);
    (metallb.iter().map(annotation))
        .chain([(None, str_field(&service["spec"], "loadBalancerIP"))])
        .chain(others.iter().map(annotation))
        .find(|(_, text)| !text.is_empty())
}

/// Returns the addresses in a list that is separated by commas, and skips its other entries.
pub fn ip_addresses(list: &str) -> Vec<IpAddr> {
    list.split(',').filter_map(|one| one.trim().parse().ok()).collect()
}

/// Returns the IPv4 addresses among the [`ip_addresses`].
pub fn ipv4_addresses(list: &str) -> Vec<Ipv4Addr> {
    ip_addresses(list).into_iter().filter_map(ipv4).collect()
}

/// Returns the addresses that a list of [`requested_addresses`] asks for. Those of other families are ignored.
///
/// # Errors
/// Fails if the list has no address of these families, or two of one.
pub fn fixed_addresses(list: &str, families: &[Family]) -> Result<Vec<IpAddr>, String> {
    let mut addresses = ip_addresses(list);
    addresses.retain(|address| families.contains(&Family::of(*address)));
    match (&addresses[..], families) {
        ([_], _) => Ok(addresses),
        ([one, other], _) if one.is_ipv4() != other.is_ipv4() => Ok(addresses),
        (_, [family]) => Err(format!(
            "a request for a fixed address must name exactly one {family} address"
        )),
        _ => Err("a request for fixed addresses must name one address, or one of each family".to_owned()),
    }
}

/// Returns the [`fixed_addresses`] of an IPv4 Service.
///
/// # Errors
/// Fails unless the list has exactly one IPv4 address.
pub fn fixed_address(list: &str) -> Result<Ipv4Addr, String> {
    fixed_addresses(list, &[Family::V4]).map(|_| ipv4_addresses(list)[0])
}

/// Returns the key under which a Service shares its address.
pub fn sharing_key(service: &Value) -> Option<&str> {
    let annotation = |name: &&str| str_field(&service["metadata"]["annotations"], name);
    SHARING_KEY_ANNOTATIONS
        .iter()
        .map(annotation)
        .find(|key| !key.is_empty())
}

/// Returns whether a Service is the [`INGRESS_SERVICE`].
pub fn is_ingress_service(service: &Value) -> bool {
    service["metadata"]["name"] == INGRESS_SERVICE && service["metadata"]["namespace"] == NAMESPACE
}

/// Returns whether a Service has no address, in a cluster that would give it a floating one and not the nodes'.
pub fn awaits_address(service: &Value, snapshot: &dyn Snapshot) -> bool {
    published_addresses(service).is_empty() && !AddressRange::of(snapshot).is_empty()
}
