//! Warns about the parts of an Ingress that will not be served as they are written.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use trierarch_primitives::ip::Family;
use trierarch_routing::{PATTERNS_PER_NAMESPACE_MAX, Pattern};

use crate::contracts::ingress::problems::{has_port, is_pattern, paths, patterns, service_references};
use crate::contracts::ingress::{
    ANY_HOST, AUTH_PATH_UNSERVED, AuthUrl, HostClaims, INGRESSES, SecretFile, ServiceLookup, Settings,
    after_auth_route, auth_problem, is_ours, problems,
};
use crate::contracts::node_ports::SERVICES;
use crate::model::object::Object;
use crate::model::resources::{ENDPOINT_SLICES, SECRETS};
use crate::model::snapshot::{IndexTerm, Snapshot};
use crate::service_cidr::{self, SERVICE_CIDRS};
use crate::values::json::{at, has, items, members, or, str_field};

/// The maximum number of objects or paths that one check looks at.
const CHECKED_MAX: usize = 64;

struct Cluster<'a> {
    snapshot: &'a dyn Snapshot,
    domain: &'a str,
}

/// The regular expressions of a stored Ingress.
struct Patterns(BTreeSet<String>);

impl ServiceLookup for Cluster<'_> {
    fn cluster_domain(&self) -> &str {
        self.domain
    }

    fn service(&self, namespace: &str, name: &str) -> Option<Value> {
        Some(Value::clone(&self.snapshot.get(&SERVICES, namespace, name)?.value()))
    }
}

/// Returns the warnings for an Ingress, other than those about its annotations' syntax and its claims.
pub fn warnings(snapshot: &dyn Snapshot, cluster_domain: &str, ingress: &Value) -> Vec<String> {
    if !is_ours(ingress) {
        return Vec::new();
    }
    let (settings, domain) = (Settings::read(ingress), cluster_domain);
    let mut found = problems(ingress, &Cluster { snapshot, domain });
    found.extend(too_many_patterns(snapshot, ingress, &settings));
    found.extend(unserved_auth_path(snapshot, ingress, &settings));
    let literal = paths(ingress).filter_map(|path| literal_path(path, &settings));
    found.extend(literal.take(CHECKED_MAX));
    found.extend(missing_group(ingress, &settings));
    found.extend(backends(snapshot, ingress));
    found.extend(secrets(snapshot, ingress, &settings));
    found
}

/// Returns the reason why a Service gets no traffic, if none of its EndpointSlices has a family in which it is served.
/// Only a Service without a selector is examined, because the slices of the others are not written by users.
pub fn unusable_endpoints(snapshot: &dyn Snapshot, service: &Value) -> Option<String> {
    if members(&service["spec"], "selector").next().is_some() || service["spec"]["type"] == "ExternalName" {
        return None;
    }
    let (namespace, name) = (at(service, "/metadata/namespace"), at(service, "/metadata/name"));
    let slices = snapshot.by_term(&ENDPOINT_SLICES, Some(namespace), &IndexTerm::Service(name.to_owned()));
    let families = served_families(snapshot, &service["spec"]);
    let is_unusable = !slices.is_empty()
        && slices
            .iter()
            .all(|slice| !families.contains(&at(&slice.value(), "/addressType")));
    is_unusable.then(|| {
        format!(
            "Service {namespace}/{name} has no EndpointSlice of type {}, so its requests get status 503: for a host \
             name, use a Service of type ExternalName",
            families.join(" or ")
        )
    })
}

/// Returns the families of a Service's cluster IPs, or those of the cluster if it has none.
fn served_families(snapshot: &dyn Snapshot, spec: &Value) -> Vec<&'static str> {
    let mut addresses = Vec::from_iter(crate::json::texts(spec, "clusterIPs").filter_map(|text| text.parse().ok()));
    if addresses.is_empty() {
        let Some(default) = snapshot.get(&SERVICE_CIDRS, "", "kubernetes") else {
            return vec![Family::V4.name()];
        };
        addresses = service_cidr::networks(&default.value())
            .iter()
            .map(ipnet::IpNet::addr)
            .collect();
    }
    Vec::from_iter(addresses.into_iter().map(|address| Family::of(address).name()))
}

/// Returns whether cert-manager creates the Secrets of an object, which it does only after it has seen the object.
pub fn awaits_certificates(object: &Value) -> bool {
    members(&object["metadata"], "annotations")
        .any(|(key, _)| key.starts_with("cert-manager.io/") || key == "kubernetes.io/tls-acme")
}

/// Warns about a path that looks like a regular expression, but is not read as one.
fn literal_path(path: &Value, settings: &Settings<'_>) -> Option<String> {
    let text = str_field(path, "path");
    let advice = if path["pathType"] == "Exact" {
        "its pathType is Exact"
    } else {
        "this Ingress does not have the annotation use-regex"
    };
    (text.contains(['\\', '*', '?', '(', '[', '|']) && !is_pattern(path, settings))
        .then(|| format!("path {text:.200} is matched literally, because {advice}"))
}

/// Warns about the first path that lacks a group which the redirect or the rewrite uses.
fn missing_group(ingress: &Value, settings: &Settings<'_>) -> Option<String> {
    let (annotation, group) = settings.last_used_group()?;
    paths(ingress).take(CHECKED_MAX).find_map(|path| {
        let text = str_field(path, "path");
        let why = if is_pattern(path, settings) {
            (Pattern::path_groups(text)? < group).then_some("has no such group")?
        } else {
            "is not read as a regular expression"
        };
        let text = or(text, "/").replace(char::is_control, " ");
        Some(format!(
            "${group} in the annotation {annotation} is empty for the path {text:.200}, which {why}"
        ))
    })
}

fn others(snapshot: &dyn Snapshot, ingress: &Value, namespace: Option<&str>) -> Vec<Arc<Object>> {
    let mut all = snapshot.list(&INGRESSES, namespace);
    all.retain(|other| {
        other.name != at(ingress, "/metadata/name") || other.namespace != at(ingress, "/metadata/namespace")
    });
    all
}

fn too_many_patterns(snapshot: &dyn Snapshot, ingress: &Value, settings: &Settings<'_>) -> Option<String> {
    let own = Some(patterns(ingress, settings)).filter(|own| !own.is_empty())?;
    let read = |other: &Object| {
        let value = other.value_without_caching();
        let found = patterns(&value, &Settings::read(&value)).into_iter();
        Patterns(found.filter(|_| is_ours(&value)).map(str::to_owned).collect())
    };
    let siblings = others(snapshot, ingress, Some(at(ingress, "/metadata/namespace")));
    let theirs = Vec::from_iter(siblings.iter().map(|other| other.derived(|| read(other))));
    let all = theirs.iter().flat_map(|found| &found.0).map(String::as_str);
    (BTreeSet::from_iter(all.chain(own)).len() > PATTERNS_PER_NAMESPACE_MAX).then(|| {
        format!(
            "the Ingresses of this namespace have more than {PATTERNS_PER_NAMESPACE_MAX} regular expressions, so some \
             of their paths get status 403"
        )
    })
}

/// Warns if an `auth-url` uses the request's host, and one of the hosts has no open path for it.
fn unserved_auth_path(snapshot: &dyn Snapshot, ingress: &Value, settings: &Settings<'_>) -> Option<String> {
    let url = AuthUrl::parse(settings.text("auth-url")?).filter(|url| url.host.is_none())?;
    let mut unserved = HostClaims::read(ingress).hosts;
    for other in others(snapshot, ingress, None) {
        if !HostClaims::of(&other)
            .hosts
            .keys()
            .any(|host| unserved.contains_key(host))
        {
            continue;
        }
        let value = other.value_without_caching();
        let theirs = Settings::read(&value);
        if theirs.text("auth-url").is_some() || theirs.users().is_some() {
            continue;
        }
        let leads_there =
            |path: &Value| after_auth_route(url.path, str_field(path, "path"), path["pathType"] == "Exact").is_some();
        for rule in items(&value["spec"], "rules").filter(|rule| items(&rule["http"], "paths").any(leads_there)) {
            unserved.remove(or(str_field(rule, "host"), ANY_HOST));
        }
    }
    (!unserved.is_empty()).then(|| auth_problem(AUTH_PATH_UNSERVED))
}

fn backends(snapshot: &dyn Snapshot, ingress: &Value) -> Vec<String> {
    let namespace = at(ingress, "/metadata/namespace");
    let references = service_references(ingress).map(|reference| {
        let port = &reference["port"];
        let key = (
            str_field(reference, "name"),
            str_field(port, "name"),
            port["number"].as_u64(),
        );
        (key, port)
    });
    let check = |((name, port_name, _), port): ((&str, &str, Option<u64>), &Value)| {
        let Some(service) = snapshot.get(&SERVICES, namespace, name) else {
            return Some(format!(
                "Service {name} does not exist yet, so its requests get status 503"
            ));
        };
        let (service, field) = (service.value(), if port_name.is_empty() { "number" } else { "name" });
        let is_served = if port_name.is_empty() {
            service["spec"]["type"] == "ExternalName" || has_port(&service, |entry| entry["port"] == port[field])
        } else {
            has_port(&service, |entry| entry["name"] == port_name)
        };
        if !is_served {
            let wanted = &port[field];
            return Some(format!(
                "Service {name} has no TCP port {wanted}, so its requests get status 503"
            ));
        }
        unusable_endpoints(snapshot, &service)
    };
    let distinct = BTreeMap::from_iter(references).into_iter().take(CHECKED_MAX);
    let mut found = Vec::from_iter(distinct.filter_map(check));
    if paths(ingress).any(|path| has(&path["backend"], "resource"))
        || has(&ingress["spec"]["defaultBackend"], "resource")
    {
        found.push("a backend with a resource is not supported, so its requests get status 503".to_owned());
    }
    found
}

fn secrets(snapshot: &dyn Snapshot, ingress: &Value, settings: &Settings<'_>) -> Vec<String> {
    let read = |name: &str| {
        let secret = snapshot.get(&SECRETS, at(ingress, "/metadata/namespace"), name);
        secret.map(|secret| secret.value_without_caching()).unwrap_or_default()
    };
    let lacks_file = |file: &SecretFile<'_>| {
        let secret = read(file.name);
        let data = &secret["data"];
        file.is_revocable(members(&secret, "data").any(|(key, _)| key == "ca.crl"))
            || file.key.map_or_else(
                || members(&secret, "data").next().is_none(),
                |key| str_field(data, key).is_empty(),
            )
    };
    let lacks_authorities = settings.is_on("proxy-ssl-verify") && settings.backend_authorities().is_none();
    let missing = (settings.secrets().filter(lacks_file)).chain(lacks_authorities.then(SecretFile::default));
    let mut found = Vec::from_iter(missing.map(SecretFile::missing_message));
    let is_issued = awaits_certificates(ingress);
    let names = BTreeSet::from_iter(items(&ingress["spec"], "tls").map(|tls| str_field(tls, "secretName")));
    for name in names
        .into_iter()
        .filter(|name| !is_issued && !name.is_empty())
        .take(CHECKED_MAX)
    {
        let secret = read(name);
        if ["tls.crt", "tls.key"]
            .iter()
            .any(|key| str_field(&secret["data"], key).is_empty())
        {
            found.push(format!(
                "Secret {name:?} does not exist yet or lacks tls.crt or tls.key, so it provides no certificate"
            ));
        }
    }
    found
}
