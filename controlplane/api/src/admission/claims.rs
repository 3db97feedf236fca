//! Records when an Ingress or a Service claims a host name or a port, and warns about what it does not get.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::contracts::address_range::awaits_address;
use crate::contracts::claims::{self, Claims};
use crate::contracts::exposure::{self, SOURCE_RANGES_ANNOTATION};
use crate::contracts::ingress::{Access, Assignment, HostClaims, HostOwners, INGRESSES, wildcard_of};
use crate::contracts::node_ports::{Port, PortHolders, PortRequest, SERVICES, requesters};
use crate::model::kind::Kind;
use crate::model::resources::NODES;
use crate::model::snapshot::Snapshot;
use crate::values::json::{at, count, items, str_field, texts};

/// Replaces the [record of claims](claims) in an Ingress or a Service that is about to be stored. `old` is null for a
/// new object. Other kinds are left unchanged.
pub fn record(snapshot: &dyn Snapshot, kind: &Kind, new: &mut Value, old: &Value) {
    let is_ingress = kind.is(&INGRESSES);
    if !is_ingress && !kind.is(&SERVICES) {
        return;
    }
    // The write gets a later revision than the snapshot, and 0 would mean that there is no record.
    let now = snapshot.revision() + 1;
    let mut recorded = if is_ingress {
        host_claims(snapshot, new, old, now)
    } else {
        Claims::new()
    };
    let (mut request, before) = (PortRequest::read(new, is_ingress), PortRequest::read(old, is_ingress));
    let has_new_ports = request.ports.keys().any(|port| !before.ports.contains_key(port));
    let others = if has_new_ports {
        other_requests(snapshot, kind, new)
    } else {
        Vec::new()
    };
    let holders = PortHolders::new(others.iter().map(Arc::as_ref));
    for (port, revision) in &mut request.ports {
        let is_taken = holders.holder(*port).is_some_and(|holder| *holder != request.holder);
        *revision = before
            .ports
            .get(port)
            .copied()
            .unwrap_or(if is_taken { now } else { 0 });
        recorded.insert(port.claim_name(), *revision);
    }
    // The nodes forward all ports of a Service that has addresses, so it must lose them in this same write.
    if has_new_ports && !is_ingress && holders.conflict(&request).is_some() {
        new["status"]["loadBalancer"] = json!({});
    }
    recorded.retain(|_, revision| *revision > 0);
    claims::write(new, &recorded);
}

/// Returns the revision of the claim on each host. A namespace keeps its place when a host moves between its Ingresses.
fn host_claims(snapshot: &dyn Snapshot, new: &Value, old: &Value, now: u64) -> Claims {
    let (wanted, before) = (HostClaims::read_if_ours(new), HostClaims::read_if_ours(old));
    let siblings = if wanted.hosts.keys().all(|host| before.hosts.contains_key(host)) {
        Vec::new()
    } else {
        snapshot.list(&INGRESSES, Some(&wanted.namespace))
    };
    let siblings = Vec::from_iter(siblings.iter().map(|sibling| HostClaims::of(sibling)));
    let wildcards = BTreeSet::from_iter(wanted.hosts.keys().filter_map(|host| wildcard_of(host)));
    let mut earliest = HashMap::<&str, u64>::new();
    for (host, revision) in siblings.iter().flat_map(|sibling| &sibling.hosts) {
        if wanted.hosts.contains_key(host) || wildcards.contains(host) {
            let known = earliest.entry(host).or_insert(*revision);
            *known = (*known).min(*revision);
        }
    }
    // A guest of a shared wildcard gets no precedence from its own rule for that wildcard.
    let owned_wildcards = BTreeSet::from_iter(wildcards.iter().filter(|wildcard| {
        earliest.contains_key(wildcard.as_str()) && owns_wildcard(snapshot, &wanted.namespace, wildcard)
    }));
    let first_claim = |host: &str| {
        // A wildcard without a record must not make its namespace a joint owner of another namespace's name.
        let by_wildcard = wildcard_of(host)
            .filter(|wildcard| owned_wildcards.contains(wildcard))
            .and_then(|wildcard| Some((*earliest.get(wildcard.as_str())?).max(1)));
        earliest.get(host).copied().into_iter().chain(by_wildcard).min()
    };
    let revision = |host: &String| before.hosts.get(host).copied().or_else(|| first_claim(host));
    let certificates = wanted
        .tls_hosts
        .keys()
        .map(|host| (host.clone(), before.tls_hosts.get(host).copied().unwrap_or(now)));
    let rules = wanted
        .hosts
        .keys()
        .map(|host| (host.clone(), revision(host).unwrap_or(now)));
    // A host has one entry, and its rule determines it.
    let mut recorded = Claims::from_iter(certificates);
    recorded.extend(rules);
    recorded
}

fn owns_wildcard(snapshot: &dyn Snapshot, namespace: &str, wildcard: &str) -> bool {
    let ingresses = snapshot.list(&INGRESSES, None);
    let claims = ingresses.iter().map(|ingress| HostClaims::of(ingress));
    let claims = Vec::from_iter(claims.filter(|claims| claims.hosts.contains_key(wildcard)));
    let assignments = Assignment::all(snapshot);
    let owners = HostOwners::new(
        &Vec::from_iter(claims.iter().map(Arc::as_ref)),
        &Vec::from_iter(assignments.iter().map(Arc::as_ref)),
    );
    owners.access(wildcard, namespace) == Access::Owner
}

/// Returns the port requests of all objects other than `object`.
fn other_requests(snapshot: &dyn Snapshot, kind: &Kind, object: &Value) -> Vec<Arc<PortRequest>> {
    let (namespace, name) = (at(object, "/metadata/namespace"), at(object, "/metadata/name"));
    requesters(snapshot)
        .into_iter()
        .filter(|(other, _)| other.name != name || other.namespace != namespace || other.kind.plural != kind.plural)
        .map(|(_, request)| request)
        .collect()
}

/// Returns warnings about the hosts, ports and addresses that an Ingress or a Service names but does not get. Call it
/// after [`record`].
pub fn warnings(snapshot: &dyn Snapshot, kind: &Kind, object: &Value) -> Vec<String> {
    let is_ingress = kind.is(&INGRESSES);
    let mut warnings = if is_ingress {
        host_warnings(snapshot, object)
    } else if kind.is(&SERVICES) {
        Vec::from_iter(
            source_range_warning(object)
                .into_iter()
                .chain(external_ip_warning(snapshot, object))
                .chain(wireguard_warning(object)),
        )
    } else {
        return Vec::new();
    };
    let request = PortRequest::read(object, is_ingress);
    // Only a reserved port or a recorded claim can be a new conflict.
    let may_conflict = |(port, revision): (&Port, &u64)| port.is_reserved() || *revision > 0;
    if request.ports.iter().any(may_conflict) && (is_ingress || !awaits_address(object, snapshot)) {
        let others = other_requests(snapshot, kind, object);
        warnings.extend(PortHolders::new(others.iter().map(Arc::as_ref).chain([&request])).conflict(&request));
    }
    warnings
}

fn host_warnings(snapshot: &dyn Snapshot, ingress: &Value) -> Vec<String> {
    let own = HostClaims::read_if_ours(ingress);
    if own.hosts.is_empty() {
        return Vec::new();
    }
    let (name, relevant) = (at(ingress, "/metadata/name"), BTreeSet::from_iter(own.relevant_hosts()));
    let related: Vec<Arc<HostClaims>> = snapshot
        .list(&INGRESSES, None)
        .iter()
        .filter(|other| other.name != name || other.namespace != own.namespace)
        .map(|other| HostClaims::of(other))
        .filter(|other| other.hosts.keys().any(|host| relevant.contains(host)))
        .collect();
    let assignments = Assignment::all(snapshot);
    HostOwners::new(
        &Vec::from_iter(related.iter().map(Arc::as_ref).chain([&own])),
        &Vec::from_iter(assignments.iter().map(Arc::as_ref)),
    )
    .refusals(&own)
}

fn source_range_warning(service: &Value) -> Option<String> {
    let ranges = exposure::source_ranges(
        texts(&service["spec"], "loadBalancerSourceRanges"),
        str_field(&service["metadata"]["annotations"], SOURCE_RANGES_ANNOTATION),
    );
    let lacks = |family: &&str| ranges.iter().all(|range| range.contains(':') != (*family == "IPv6"));
    let spec = &service["spec"];
    let primary = spec["ipFamilies"][0].as_str().unwrap_or("IPv4");
    let family = texts(spec, "ipFamilies")
        .chain([primary])
        .find(lacks)
        .filter(|_| !ranges.is_empty())?;
    let scope = if count(spec, "ipFamilies") > 1 {
        " of that family"
    } else {
        ""
    };
    Some(format!(
        "the source ranges contain no {family} range, so the load balancer admits no client{scope}"
    ))
}

fn wireguard_warning(service: &Value) -> Option<String> {
    exposure::exposes_wireguard_port(service).then(|| {
        format!(
            "WireGuard uses UDP port {}, so the Service's external addresses are not served if pod traffic is encrypted",
            exposure::WIREGUARD_PORT.number
        )
    })
}

fn external_ip_warning(snapshot: &dyn Snapshot, service: &Value) -> Option<String> {
    let spec = &service["spec"];
    let protected_port = |is_node_address| {
        let mut ports = items(spec, "ports").map(Port::read);
        ports.find(|port| exposure::is_protected(*port, is_node_address))
    };
    if count(spec, "externalIPs") == 0 {
        return None;
    }
    if let Some(port) = protected_port(false) {
        return Some(format!(
            "spec.externalIPs is ignored because port {} is reserved for the cluster",
            port.number
        ));
    }
    let (port, parse) = (protected_port(true)?, |text: &str| text.parse::<IpAddr>().ok());
    let addresses = BTreeSet::from_iter(texts(spec, "externalIPs").filter_map(parse));
    let is_listed = |entry: &Value| parse(str_field(entry, "address")).is_some_and(|one| addresses.contains(&one));
    snapshot.list(&NODES, None).iter().find_map(|node| {
        let value = node.value();
        let address =
            items(&value["status"], "addresses").find(|entry| entry["type"] == "InternalIP" && is_listed(entry))?;
        Some(format!(
            "spec.externalIPs: {} is ignored because port {} of a node's address is reserved: use a Service of type \
             LoadBalancer or another port",
            str_field(address, "address"),
            port.number
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contracts::ingress::{CLASS, SHARE_ANNOTATION};
    use crate::{GroupResource, IndexTerm, Object, Registry};

    struct Ingresses(Vec<Arc<Object>>);

    impl Snapshot for Ingresses {
        fn revision(&self) -> u64 {
            self.0.len() as u64
        }

        fn get(&self, _: &GroupResource, _: &str, _: &str) -> Option<Arc<Object>> {
            None
        }

        fn list(&self, resource: &GroupResource, namespace: Option<&str>) -> Vec<Arc<Object>> {
            let all = self.0.iter().filter(|_| *resource == INGRESSES);
            let listed = all.filter(|each| namespace.is_none_or(|namespace| each.namespace == namespace));
            listed.cloned().collect()
        }

        fn by_term(&self, _: &GroupResource, _: Option<&str>, _: &IndexTerm) -> Vec<Arc<Object>> {
            Vec::new()
        }
    }

    #[test]
    fn only_the_owner_of_a_wildcard_inherits_its_age() {
        let kind = Registry::with_builtins().by_storage(&INGRESSES).unwrap();
        let mut stored = Ingresses(Vec::new());
        for (namespace, host, expected) in [
            ("owner", "*.apps.test", 1),
            ("late", "*.apps.test", 2),
            ("first", "shop.apps.test", 3),
            ("late", "shop.apps.test", 4),
            ("owner", "shop.apps.test", 1),
            ("late", "*.apps.test", 2),
        ] {
            let name = format!("i{}", stored.0.len());
            let mut ingress = json!({
                "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
                "metadata": {"namespace": namespace, "name": name, "annotations": {SHARE_ANNOTATION: "*"}},
                "spec": {"ingressClassName": CLASS, "rules": [{"host": host}]},
            });
            record(&stored, &kind, &mut ingress, &Value::Null);
            assert_eq!(claims::read(&ingress)[host], expected, "{namespace} {host}");
            let object = Object::from_value(Arc::clone(&kind), &ingress, 1).unwrap();
            stored.0.push(Arc::new(object));
        }
    }
}
