//! Finds the pods that a Service selects, with their addresses and ports. Shared by the Endpoints and EndpointSlice
//! controllers.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use trierarch_api::pod_resources::Role;
use trierarch_api::selector::LabelSelector;
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Snapshot};

use crate::index;

pub(crate) const HEADLESS: &str = "service.kubernetes.io/headless";

/// Returns the Service's selector, or `None` if the Service has none or is of type `ExternalName`.
pub(crate) fn selector(service: &Value) -> Option<LabelSelector> {
    let spec = &service["spec"];
    let has_selector =
        spec["type"] != "ExternalName" && spec["selector"].as_object().is_some_and(|labels| !labels.is_empty());
    has_selector.then(|| LabelSelector::from_map(&spec["selector"], true))
}

/// The result of [`selector`], kept with the Service.
pub(crate) struct CachedSelector(pub(crate) Option<LabelSelector>);

pub(crate) fn cached_selector(service: &Object) -> Arc<CachedSelector> {
    service.derived(|| CachedSelector(selector(&service.value())))
}

pub(crate) fn is_headless(service: &Value) -> bool {
    service["spec"]["clusterIP"] == "None"
}

/// Returns the selected pods that are not finished and have an IP address, in key order.
pub(crate) fn pods(
    service: &Object,
    selector: &LabelSelector,
    with_terminating: bool,
    view: &dyn Snapshot,
) -> Vec<Arc<Object>> {
    let pods = index::pods_matching(view, &service.namespace, selector).into_iter();
    pods.filter(|pod| {
        selector.matches(&pod.labels)
            && (with_terminating || pod.deletion_timestamp.is_none())
            && !pod.pod().is_finished()
            && !PodNetwork::of(pod).addresses.is_empty()
    })
    .collect()
}

/// The fields of a pod that its endpoints need. Each change of a Service reads them for all of its pods, so they are
/// kept with the pod.
pub(crate) struct PodNetwork {
    addresses: Vec<String>,
    hostname: Option<String>,
    subdomain: Option<String>,
    /// The name, protocol and number of each named port of the containers and sidecars.
    named_ports: Vec<(String, String, i64)>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    hostname: Option<String>,
    subdomain: Option<String>,
    containers: Option<Vec<Container>>,
    init_containers: Option<Vec<Container>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Container {
    ports: Option<Vec<Value>>,
    restart_policy: Option<String>,
}

#[derive(Default, Deserialize)]
struct Status {
    #[serde(rename = "podIP")]
    pod_ip: Option<String>,
    #[serde(rename = "podIPs")]
    pod_ips: Option<Vec<Value>>,
}

impl PodNetwork {
    pub(crate) fn of(pod: &Object) -> Arc<Self> {
        pod.derived(|| {
            let spec: Spec = serde_json::from_slice(pod.spec_json()).unwrap_or_default();
            let status: Status = serde_json::from_slice(pod.status_json()).unwrap_or_default();
            let listed = status.pod_ips.iter().flatten().filter_map(|entry| entry["ip"].as_str());
            let mut addresses = Vec::from_iter(listed.map(str::to_owned));
            addresses.extend(status.pod_ip.filter(|ip| addresses.is_empty() && !ip.is_empty()));
            let is_sidecar =
                |container: &&Container| Role::of_init_container(container.restart_policy.as_deref()) == Role::Sidecar;
            let sidecars = spec.init_containers.iter().flatten().filter(is_sidecar);
            let ports = spec
                .containers
                .iter()
                .flatten()
                .chain(sidecars)
                .flat_map(|container| container.ports.iter().flatten());
            let named_ports = ports
                .filter_map(|port| {
                    Some((
                        port["name"].as_str()?.to_owned(),
                        protocol(port).to_owned(),
                        port["containerPort"].as_i64()?,
                    ))
                })
                .collect();
            Self {
                addresses,
                hostname: spec.hostname.filter(|name| !name.is_empty()),
                subdomain: spec.subdomain,
                named_ports,
            }
        })
    }

    /// Returns the pod's first IP address of the given family.
    pub(crate) fn address(&self, ipv6: bool) -> Option<&str> {
        self.addresses
            .iter()
            .map(String::as_str)
            .find(|ip| ip.contains(':') == ipv6)
    }
}

fn protocol(port: &Value) -> &str {
    port["protocol"].as_str().unwrap_or("TCP")
}

/// Resolves the Service's target ports for a pod. A named port that the pod lacks is omitted.
pub(crate) fn ports(service: &Value, pod: &PodNetwork) -> Vec<Value> {
    let resolve = |port: &Value| {
        let number = target_port(port, pod)?;
        let mut resolved = Map::new();
        resolved.insert("name".to_owned(), json!(port["name"].as_str().unwrap_or_default()));
        resolved.insert("port".to_owned(), json!(number));
        resolved.insert("protocol".to_owned(), json!(protocol(port)));
        if let Some(protocol) = port["appProtocol"].as_str() {
            resolved.insert("appProtocol".to_owned(), json!(protocol));
        }
        Some(Value::Object(resolved))
    };
    service["spec"]["ports"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(resolve)
        .collect()
}

fn target_port(port: &Value, pod: &PodNetwork) -> Option<i64> {
    let target = &port["targetPort"];
    match target.as_str() {
        None => target
            .as_i64()
            .filter(|number| *number != 0)
            .or_else(|| port["port"].as_i64()),
        Some("") => port["port"].as_i64(),
        Some(name) => {
            let mut named = pod.named_ports.iter();
            Some(named.find(|found| found.0 == name && found.1 == protocol(port))?.2)
        }
    }
}

/// Returns the hostname for the pod's DNS record, if the pod has one and its subdomain is this Service.
pub(crate) fn hostname(service: &Object, pod: &PodNetwork) -> Option<String> {
    pod.hostname
        .clone()
        .filter(|_| pod.subdomain.as_ref() == Some(&service.name))
}

/// Returns the `targetRef` for a pod.
pub(crate) fn target(pod: &Object) -> Value {
    json!({"kind": "Pod", "namespace": pod.namespace, "name": pod.name, "uid": pod.uid.0})
}

/// Appends the keys of the Services that select the changed pod, before or after the change.
pub(crate) fn wake_services(change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
    let (old, new) = (change.old.as_ref(), change.new.as_ref());
    let relabelled = old.filter(|old| new.is_none_or(|new| new.labels != old.labels));
    let services = Vec::from_iter(new.into_iter().chain(relabelled).flat_map(|pod| services_of(pod, view)));
    // Check for Services first, because the other checks may have to parse both versions of the pod.
    if !services.is_empty()
        && old
            .into_iter()
            .chain(new)
            .any(|pod| !PodNetwork::of(pod).addresses.is_empty())
        && old.zip(new).is_none_or(|(old, new)| affects_endpoints(old, new))
    {
        keys.extend(services);
    }
}

/// Returns the keys of the Services that select a pod.
pub(crate) fn services_of(pod: &Object, view: &dyn Snapshot) -> Vec<ObjectKey> {
    let selects = |service: &&Arc<Object>| cached_selector(service).0.iter().any(|one| one.matches(&pod.labels));
    index::services_selecting(view, pod)
        .iter()
        .filter(selects)
        .map(|service| service.key())
        .collect()
}

/// Returns whether a change of a pod can change an endpoint.
fn affects_endpoints(old: &Object, new: &Object) -> bool {
    let (before, after) = (old.pod(), new.pod());
    let addresses_changed =
        || !old.has_status_of(new) && PodNetwork::of(old).addresses != PodNetwork::of(new).addresses;
    old.labels != new.labels
        || old.uid != new.uid
        || old.deletion_timestamp.is_some() != new.deletion_timestamp.is_some()
        || (&before.phase, before.is_ready, &before.node) != (&after.phase, after.is_ready, &after.node)
        || addresses_changed()
}
