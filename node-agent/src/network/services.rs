//! Converts watched API objects to the network crate's input: Services with their endpoints, and the other nodes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service as ApiService, ServicePort as ApiServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use trierarch_api::exposure::{self, EXTERNAL_RULES_MAX, SOURCE_RANGES_ANNOTATION};
use trierarch_client::reflector::Reflected;
use trierarch_network::services::snapshot::{EndpointOf, ServiceOf, ServicePortOf, ServiceSnapshotOf};
use trierarch_network::{AnyAddress, Block, Family, Peer, Protocol, ServiceKey, TrafficPolicy};

pub use crate::deprecated::feeders::*;

/// The number of endpoints that the ports of one Service share in each family. Every port has its own list and its own
/// rules, so a Service with many ports uses only some of its endpoints.
const PORT_ENDPOINTS_MAX: usize = 100_000;
/// The maximum number of ports that only the slices of a headless Service have and that get SRV records.
const UNDECLARED_PORTS_MAX: usize = 100;

/// Returns all Services with those addresses and endpoints that are an `A`, from the point of view of `node`.
pub(crate) fn snapshot_of<A: AnyAddress>(
    services: &Reflected<ApiService>,
    slices: &Reflected<EndpointSlice>,
    node: &str,
) -> ServiceSnapshotOf<A> {
    let by_service = slices_by_service(slices);
    let services = services
        .iter()
        .map(|((namespace, name), service)| {
            let key = ServiceKey::new(namespace, name);
            let slices = by_service.get(&key).map(Vec::as_slice).unwrap_or_default();
            let converted = Arc::new(convert(service, slices, node));
            (key, converted)
        })
        .collect();
    ServiceSnapshotOf { services }
}

/// Groups the slices of IP addresses by their Service.
pub(super) fn slices_by_service(slices: &Reflected<EndpointSlice>) -> BTreeMap<ServiceKey, Vec<&EndpointSlice>> {
    let mut by_service: BTreeMap<ServiceKey, Vec<&EndpointSlice>> = BTreeMap::new();
    for ((namespace, _), slice) in slices {
        let owner = slice
            .metadata
            .labels
            .as_ref()
            .and_then(|l| l.get("kubernetes.io/service-name"));
        if let Some(owner) = owner.filter(|_| family_of(slice).is_some()) {
            by_service
                .entry(ServiceKey::new(namespace, owner))
                .or_default()
                .push(slice);
        }
    }
    by_service
}

pub(super) fn family_of(slice: &EndpointSlice) -> Option<Family> {
    Family::from_name(&slice.address_type)
}

/// Parses the address of an endpoint or a Service. An IPv6 address must be routable, and must not be another form of
/// an IPv4 address, which would bypass the checks for those.
fn parse_address<A: AnyAddress>(text: &str) -> Option<A> {
    match text.parse().ok()? {
        IpAddr::V6(ip) if ip.to_ipv4().is_some() || ip.is_unicast_link_local() || ip.is_multicast() => None,
        ip => A::from_ip(ip),
    }
}

/// Returns the cluster IPs of a Service, and the families in which it is served.
fn cluster_ips<A: AnyAddress>(spec: &ServiceSpec) -> (Vec<A>, Vec<Family>) {
    let listed = spec.cluster_ips.as_deref().filter(|list| !list.is_empty());
    let listed = listed.unwrap_or(spec.cluster_ip.as_slice());
    let ips = Vec::<A>::from_iter(listed.iter().filter_map(|ip| parse_address(ip)));
    // The records of a headless Service depend on its slices alone.
    let families = if ips.is_empty() {
        Family::ALL.into()
    } else {
        ips.iter().copied().map(Family::of).collect()
    };
    (ips, families)
}

/// Adds the ports that only the slices have. The DNS records of a headless Service depend on its slices alone.
fn add_undeclared_ports(ports: &mut Vec<ApiServicePort>, slices: &[&EndpointSlice]) {
    let key = |name: &Option<String>, protocol: &Option<String>| {
        let protocol = Protocol::from_kubernetes(protocol.as_deref().unwrap_or_default());
        (name.clone().unwrap_or_default(), protocol)
    };
    let mut known = BTreeSet::from_iter(ports.iter().map(|port| key(&port.name, &port.protocol)));
    let undeclared = slices
        .iter()
        .flat_map(|slice| slice.ports.iter().flatten())
        .filter_map(|port| {
            let number = port.port?;
            known.insert(key(&port.name, &port.protocol)).then(|| ApiServicePort {
                name: port.name.clone(),
                protocol: port.protocol.clone(),
                port: number,
                ..ApiServicePort::default()
            })
        });
    ports.extend(undeclared.take(UNDECLARED_PORTS_MAX));
}

pub(super) fn convert<A: AnyAddress>(service: &ApiService, slices: &[&EndpointSlice], node: &str) -> ServiceOf<A> {
    let mut spec = service.spec.clone().unwrap_or_default();
    let (mut cluster_ips, families) = cluster_ips(&spec);
    let served = |text: &String| parse_address::<A>(text).filter(|ip| families.contains(&Family::of(*ip)));
    let policy = |text: &Option<String>| {
        if text.as_deref() == Some("Local") {
            TrafficPolicy::Local
        } else {
            TrafficPolicy::Cluster
        }
    };
    let external_name =
        (spec.type_.as_deref() == Some("ExternalName")).then(|| spec.external_name.clone().unwrap_or_default());
    let headless = external_name.is_none() && spec.cluster_ip.as_deref() == Some("None");
    if headless {
        add_undeclared_ports(spec.ports.get_or_insert_default(), slices);
    }
    if external_name.is_some() || headless {
        cluster_ips.clear();
    }
    let affinity = (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| {
        let seconds = spec
            .session_affinity_config
            .as_ref()
            .and_then(|c| c.client_ip.as_ref())
            .and_then(|c| c.timeout_seconds);
        seconds.and_then(|s| u32::try_from(s).ok()).unwrap_or(10_800)
    });
    let load_balancer = service
        .status
        .as_ref()
        .and_then(|s| s.load_balancer.as_ref())
        .and_then(|l| l.ingress.as_ref());
    let port_count = spec.ports.as_ref().map_or(0, Vec::len);
    let mut by_family = Vec::from_iter(families.iter().map(|family| {
        let slices = slices.iter().copied().filter(|slice| family_of(slice) == Some(*family));
        endpoints_by_port(&spec, slices, node, PORT_ENDPOINTS_MAX.div_ceil(port_count.max(1)))
    }));
    let mut ports: Vec<ServicePortOf<A>> = spec
        .ports
        .iter()
        .flatten()
        .filter_map(|port| {
            let name = port.name.clone().unwrap_or_default();
            let protocol = Protocol::from_kubernetes(port.protocol.as_deref().unwrap_or_default())?;
            let key = (port.name.as_deref().unwrap_or_default(), protocol);
            let lists = by_family.iter_mut().filter_map(|by_port| by_port.remove(&key));
            let endpoints = lists
                .reduce(|first, second| [first, second].concat())
                .unwrap_or_default();
            let node_port = port.node_port.and_then(|p| u16::try_from(p).ok()).filter(|p| *p > 0);
            Some(ServicePortOf {
                name,
                protocol,
                port: u16::try_from(port.port).ok()?,
                node_port,
                endpoints,
            })
        })
        .collect();
    ports.shrink_to_fit();
    let portless_endpoints = if headless || ports.is_empty() {
        endpoints_without_ports(slices, node)
    } else {
        Vec::new()
    };
    ServiceOf {
        cluster_ips,
        headless,
        external_name,
        external_ips: spec.external_ips.iter().flatten().filter_map(served).collect(),
        load_balancer_ips: load_balancer
            .into_iter()
            .flatten()
            .filter(|i| i.ip_mode.as_deref() != Some("Proxy"))
            .filter_map(|i| served(i.ip.as_ref()?))
            .collect(),
        load_balancer_source_ranges: source_ranges(service, port_count),
        affinity_seconds: affinity,
        internal_policy: policy(&spec.internal_traffic_policy),
        external_policy: policy(&spec.external_traffic_policy),
        publish_not_ready: spec.publish_not_ready_addresses == Some(true),
        scales_to_zero: false,
        ports,
        portless_endpoints,
    }
}

/// Returns the networks that the Service's load balancer admits, or an empty list if it admits all clients.
fn source_ranges<A: AnyAddress>(service: &ApiService, port_count: usize) -> Vec<Block<A>> {
    let field = service
        .spec
        .iter()
        .flat_map(|spec| spec.load_balancer_source_ranges.iter().flatten());
    let annotation = (service.metadata.annotations.as_ref()).and_then(|all| all.get(SOURCE_RANGES_ANNOTATION));
    let wanted = exposure::source_ranges(field.map(String::as_str), annotation.map_or("", String::as_str));
    let parsed = wanted.iter().filter_map(|range| range.parse().ok());
    let mut ranges = Vec::from_iter(parsed.take(EXTERNAL_RULES_MAX / port_count.max(1)));
    // No client has this address, so a list without a usable range admits none.
    if ranges.is_empty() && !wanted.is_empty() {
        let nobody = Family::ALL.into_iter().find_map(|one| A::from_ip(one.unspecified()));
        ranges.extend(nobody.map(Block::host));
    }
    ranges
}

/// Returns at most `limit` endpoints for the name and protocol of each port. Endpoints that are ready are preferred, and
/// then those on this node.
fn endpoints_by_port<'a, A: AnyAddress>(
    spec: &'a ServiceSpec,
    slices: impl Iterator<Item = &'a EndpointSlice>,
    node: &str,
    limit: usize,
) -> HashMap<(&'a str, Protocol), Vec<EndpointOf<A>>> {
    let key = |name: &'a Option<String>, protocol: &Option<String>| {
        let protocol = Protocol::from_kubernetes(protocol.as_deref().unwrap_or_default())?;
        Some((name.as_deref().unwrap_or_default(), protocol))
    };
    let keep_preferred = |list: &mut Vec<EndpointOf<A>>| {
        if list.len() > limit {
            list.sort_by_key(|endpoint| (!endpoint.ready, !endpoint.serving, !endpoint.local));
            list.truncate(limit);
        }
    };
    let declared = spec.ports.iter().flatten();
    let mut by_port: HashMap<_, Vec<EndpointOf<A>>> = declared
        .filter_map(|port| Some((key(&port.name, &port.protocol)?, Vec::new())))
        .collect();
    for slice in slices {
        let mut candidates = addresses(slice, node, 0);
        keep_preferred(&mut candidates);
        for slice_port in slice.ports.iter().flatten() {
            if let Some(list) = key(&slice_port.name, &slice_port.protocol).and_then(|key| by_port.get_mut(&key))
                && let Some(port) = slice_port.port.and_then(|port| u16::try_from(port).ok())
            {
                list.extend(candidates.iter().map(|endpoint| EndpointOf {
                    port,
                    ..endpoint.clone()
                }));
                keep_preferred(list);
            }
        }
    }
    by_port
        .into_iter()
        .map(|(key, list)| (key, sort_and_dedup(list)))
        .collect()
}

fn endpoints_without_ports<A: AnyAddress>(slices: &[&EndpointSlice], node: &str) -> Vec<EndpointOf<A>> {
    let portless = slices
        .iter()
        .filter(|slice| slice.ports.iter().flatten().all(|port| port.port.is_none()));
    sort_and_dedup(portless.flat_map(|slice| addresses(slice, node, 0)).collect())
}

/// Sorts the endpoints and removes duplicates, which appear while an endpoint moves between slices. The duplicate that
/// is ready or serving is kept.
fn sort_and_dedup<A: AnyAddress>(mut list: Vec<EndpointOf<A>>) -> Vec<EndpointOf<A>> {
    list.sort_by_key(|e| (e.ip, e.port, !e.ready, !e.serving));
    list.dedup_by_key(|e| (e.ip, e.port));
    list
}

fn addresses<A: AnyAddress>(slice: &EndpointSlice, node: &str, port: u16) -> Vec<EndpointOf<A>> {
    let mut out = Vec::new();
    for endpoint in slice.endpoints.iter().flatten() {
        let conditions = endpoint.conditions.clone().unwrap_or_default();
        let ready = conditions.ready.unwrap_or(true);
        for ip in endpoint.addresses.iter().filter_map(|text| parse_address(text)) {
            out.push(EndpointOf {
                ip,
                port,
                ready,
                serving: conditions.serving.unwrap_or(ready),
                terminating: conditions.terminating.unwrap_or(false),
                local: endpoint.node_name.as_deref() == Some(node),
                hostname: endpoint.hostname.clone(),
            });
        }
    }
    out
}

/// Returns whether a pod is an endpoint that receives new connections, or was one until it began to terminate. Some
/// nodes may not have seen that change yet.
pub fn is_endpoint(slices: &Reflected<EndpointSlice>, namespace: &str, uid: Option<&str>) -> bool {
    let endpoints = slices
        .range((namespace.to_owned(), String::new())..)
        .take_while(|((of, _), _)| of == namespace)
        .flat_map(|(_, slice)| slice.endpoints.iter().flatten());
    endpoints
        .filter(|endpoint| {
            endpoint
                .target_ref
                .as_ref()
                .is_some_and(|target| uid.is_some() && target.uid.as_deref() == uid)
        })
        .any(|endpoint| {
            endpoint.conditions.as_ref().is_none_or(|conditions| {
                conditions.ready != Some(false)
                    || (conditions.terminating == Some(true) && conditions.serving == Some(true))
            })
        })
}

/// Returns whether any endpoint is terminating. Its pod may be waiting for confirmation that no node sends it new
/// connections.
pub fn has_terminating_endpoints(slices: &Reflected<EndpointSlice>) -> bool {
    let mut endpoints = slices.values().flat_map(|slice| slice.endpoints.iter().flatten());
    endpoints.any(|endpoint| {
        endpoint
            .conditions
            .as_ref()
            .is_some_and(|conditions| conditions.terminating == Some(true))
    })
}

/// Returns the other nodes that have an address and a pod CIDR.
pub fn peers(nodes: &Reflected<Node>, own_name: &str) -> Vec<Peer> {
    let mut out: Vec<Peer> = nodes
        .values()
        .filter(|node| node.metadata.name.as_deref() != Some(own_name))
        .filter_map(|node| {
            let pod_cidr = node.spec.as_ref()?.pod_cidr.as_ref()?.parse().ok()?;
            let addresses = node.status.as_ref()?.addresses.as_ref()?;
            let node_ip = addresses
                .iter()
                .find(|a| a.type_ == "InternalIP")
                .and_then(|a| a.address.parse().ok())?;
            Some(Peer { node_ip, pod_cidr })
        })
        .collect();
    out.sort();
    out
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::{Value, json};
    use trierarch_network::ServiceSnapshot;

    use super::*;

    pub(crate) fn single_object<T: serde::de::DeserializeOwned>(
        namespace: &str,
        name: &str,
        object: Value,
    ) -> Reflected<T> {
        Reflected::from([(
            (namespace.to_owned(), name.to_owned()),
            Arc::new(serde_json::from_value(object).unwrap()),
        )])
    }

    #[test]
    fn endpoints_are_matched_to_ports_by_name() {
        let services = single_object::<ApiService>(
            "n",
            "web",
            json!({"metadata": {"name": "web"}, "spec": {"clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5"],
            "ports": [{"name": "http", "port": 80, "nodePort": 30080}, {"name": "dns", "port": 53, "protocol": "UDP"}], "sessionAffinity": "ClientIP"}}),
        );
        let slices = single_object::<EndpointSlice>(
            "n",
            "web-x",
            json!({"metadata": {"labels": {"kubernetes.io/service-name": "web"}}, "addressType": "IPv4",
            "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
            "endpoints": [{"addresses": ["10.244.0.2"], "nodeName": "n1", "conditions": {"ready": true}},
                {"addresses": ["10.244.1.2"], "nodeName": "n2", "conditions": {"ready": false, "serving": true, "terminating": true}}]}),
        );
        let snapshot: ServiceSnapshot = snapshot_of(&services, &slices, "n1");
        let service = &snapshot.services[&ServiceKey::new("n", "web")];
        assert_eq!(
            (
                service.affinity_seconds,
                service.ports[0].node_port,
                service.ports[1].endpoints.len()
            ),
            (Some(10_800), Some(30_080), 0)
        );
        let endpoints = &service.ports[0].endpoints;
        assert!(endpoints[0].local && endpoints[0].ready && endpoints[0].port == 8080);
        assert!(!endpoints[1].ready && endpoints[1].serving && endpoints[1].terminating && !endpoints[1].local);
    }

    #[test]
    fn source_ranges_that_cannot_be_applied_admit_no_client() {
        for (field, annotation, expected) in [
            (json!([]), " ", ""),
            (json!([" 10.0.0.0/8", "::/0"]), "192.0.2.0/24", "10.0.0.0/8 ::/0"),
            (json!(["2001:db8::/32"]), "", "2001:db8::/32"),
            (json!([]), "10.0.0.0/8, 192.0.2.0/24", "10.0.0.0/8 192.0.2.0/24"),
            (json!([]), "office", "0.0.0.0/32"),
        ] {
            let service = json!({
                "metadata": {"annotations": {SOURCE_RANGES_ANNOTATION: annotation}},
                "spec": {"loadBalancerSourceRanges": field},
            });
            let ranges =
                convert::<IpAddr>(&serde_json::from_value(service).unwrap(), &[], "n1").load_balancer_source_ranges;
            assert_eq!(Vec::from_iter(ranges.iter().map(Block::to_string)).join(" "), expected);
        }
    }

    #[test]
    fn a_service_with_many_ports_keeps_a_bounded_number_of_endpoints_and_prefers_ready_ones() {
        let ports = Vec::from_iter((1..=1000).map(|port| json!({"name": format!("p{port}"), "port": port})));
        let endpoint = |host| json!({"addresses": [format!("10.0.0.{host}")], "conditions": {"ready": host >= 150}});
        let endpoints = Vec::from_iter((0..250).map(endpoint));
        let slice = json!({"addressType": "IPv4", "ports": ports, "endpoints": endpoints});
        let service = serde_json::from_value(json!({"spec": {"ports": ports}})).unwrap();
        let converted = convert::<IpAddr>(&service, &[&serde_json::from_value(slice).unwrap()], "n1");
        let endpoints = || converted.ports.iter().flat_map(|port| &port.endpoints);
        assert_eq!(endpoints().count(), PORT_ENDPOINTS_MAX);
        assert!(endpoints().all(|endpoint| endpoint.ready));
    }

    #[test]
    fn headless_and_external_services_have_no_address() {
        let headless = single_object::<ApiService>(
            "n",
            "db",
            json!({"metadata": {}, "spec": {"clusterIP": "None", "clusterIPs": ["None"]}}),
        );
        let found: ServiceSnapshot = snapshot_of(&headless, &Reflected::new(), "n1");
        let service = found.services.values().next().unwrap();
        assert!(service.headless && service.cluster_ips.is_empty());
    }

    #[test]
    fn a_terminating_pod_stays_an_endpoint_while_it_is_serving() {
        let slices = |conditions: Value| {
            single_object::<EndpointSlice>(
                "n",
                "web-x",
                json!({"metadata": {}, "addressType": "IPv4",
                    "endpoints": [{"addresses": ["10.0.0.1"], "targetRef": {"uid": "u"}, "conditions": conditions}]}),
            )
        };
        let serving = slices(json!({"ready": true}));
        assert!(is_endpoint(&serving, "n", Some("u")) && !has_terminating_endpoints(&serving));
        assert!(
            !is_endpoint(&serving, "other", Some("u"))
                && !is_endpoint(&serving, "n", Some("v"))
                && !is_endpoint(&serving, "n", None)
        );
        let leaving = slices(json!({"ready": false, "serving": true, "terminating": true}));
        assert!(
            is_endpoint(&leaving, "n", Some("u")),
            "the slice may have been faster than the pod's own deletion"
        );
        assert!(has_terminating_endpoints(&leaving));
        let unready = slices(json!({"ready": false, "serving": false, "terminating": true}));
        assert!(
            !is_endpoint(&unready, "n", Some("u")),
            "an unready pod received no traffic"
        );
    }

    #[test]
    fn peers_are_the_other_nodes() {
        let node = |name: &str| {
            single_object::<Node>(
                "",
                name,
                json!({"metadata": {"name": name}, "spec": {"podCIDR": "10.244.1.0/24"}, "status": {"addresses": [{"type": "InternalIP", "address": "10.0.0.2"}]}}),
            )
        };
        assert_eq!(peers(&node("a"), "a"), []);
        assert_eq!(peers(&node("b"), "a").len(), 1);
    }

    #[test]
    fn a_headless_service_has_the_ports_and_addresses_of_all_its_slices() {
        let slice = |address: &str, ports: Value| -> EndpointSlice {
            let slice = json!({"addressType": "IPv4", "ports": ports, "endpoints": [{"addresses": [address]}]});
            serde_json::from_value(slice).unwrap()
        };
        let [http, https] = [("http", 80), ("https", 443)].map(|(name, port)| json!([{"name": name, "port": port}]));
        let slices = [
            &slice("10.0.0.1", http.clone()),
            &slice("10.0.0.2", https),
            &slice("10.0.0.3", json!([])),
        ];
        for (address, ports, portless) in [("None", vec![80, 443], 1), ("10.96.0.5", vec![80], 0)] {
            let service = serde_json::from_value(json!({"spec": {"clusterIP": address, "ports": http}})).unwrap();
            let service = convert::<IpAddr>(&service, &slices, "n1");
            assert_eq!(
                Vec::from_iter(service.ports.iter().map(|port| port.endpoints[0].port)),
                ports
            );
            assert_eq!(service.portless_endpoints.len(), portless);
        }
    }

    #[test]
    fn a_service_has_only_the_routable_addresses_of_its_own_families() {
        let ipv6 = ["fd00::2", "::ffff:127.0.0.1", "::1", "::", "fe80::1", "ff02::1"];
        let (all, ports) = ([&["10.0.0.2"][..], &ipv6].concat(), json!([{"port": 80}]));
        let slices = [("IPv4", &all[..1]), ("IPv6", &ipv6)].map(|(family, addresses)| {
            let slice = json!({"addressType": family, "ports": ports, "endpoints": [{"addresses": addresses}]});
            serde_json::from_value(slice).unwrap()
        });
        for (cluster_ips, expected) in [
            (json!(["10.96.0.5"]), &all[..1]),
            (json!(["fd01::5"]), &all[1..2]),
            (json!(["10.96.0.5", "fd01::5"]), &all[..2]),
            (json!(["None"]), &all[..2]),
        ] {
            let service = json!({"spec": {"clusterIPs": cluster_ips, "externalIPs": all, "ports": ports}});
            let service = convert::<IpAddr>(&serde_json::from_value(service).unwrap(), &slices.each_ref(), "n1");
            let endpoints = Vec::from_iter(service.ports[0].endpoints.iter().map(|one| one.ip));
            assert_eq!(json!([endpoints, service.external_ips]), json!([expected, expected]));
        }
    }
}
