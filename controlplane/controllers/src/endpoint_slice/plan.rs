//! Computes the desired EndpointSlices of a Service.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::Object;
use trierarch_api::scale_to_zero::{AFTER, Mark};

use super::pack::{Group, Owner, pack};
use super::{MANAGED_BY, MANAGER, SERVICE_NAME, ZoneWeights, hints};
use crate::action::{Action, Plan, Report};
use crate::service_pods::{self, HEADLESS, PodNetwork, hostname, ports, target};

/// Computes the plan for the slices of a Service with these pods. `zones` maps node names to zones.
pub fn plan(
    service: &Object,
    pods: &[Arc<Object>],
    zones: &HashMap<String, String>,
    slices: &[Arc<Object>],
    revision: u64,
) -> Plan {
    plan_with_nodes(service, pods, zones, &ZoneWeights::default(), None, slices, revision)
}

/// Like [`plan`], with the weights that the topology mode `Auto` depends on, and the mark for scale to zero.
pub(super) fn plan_with_nodes(
    service: &Object,
    pods: &[Arc<Object>],
    zones: &HashMap<String, String>,
    weights: &ZoneWeights,
    mark: Option<Mark>,
    slices: &[Arc<Object>],
    revision: u64,
) -> Plan {
    let value = service.value();
    let mut labels = value["metadata"]["labels"].clone();
    labels[MANAGED_BY] = json!(MANAGER);
    labels[SERVICE_NAME] = json!(service.name);
    match mark {
        Some(mark) => labels[AFTER] = json!(mark.label()),
        None => drop(trierarch_api::json::unset(&mut labels, AFTER)),
    }
    if service_pods::is_headless(&value) {
        labels[HEADLESS] = json!("");
    } else if let Some(labels) = labels.as_object_mut() {
        labels.remove(HEADLESS);
    }
    let (mut groups, mut reports) = (Vec::new(), Vec::new());
    for ipv6 in families(&value) {
        let mut by_ports: BTreeMap<String, Group> = BTreeMap::new();
        for pod in pods {
            let network = PodNetwork::of(pod);
            let Some(ip) = network.address(ipv6) else {
                continue;
            };
            let ports = ports(&value, &network);
            let group = by_ports
                .entry(json!(ports).to_string())
                .or_insert_with(|| Group::new(ipv6, ports));
            group.endpoints.push(endpoint(service, pod, &network, ip, zones));
        }
        let endpoints = by_ports.values_mut().flat_map(|group| &mut group.endpoints);
        if let Err(why) = hints::add(&value, weights, endpoints.collect()) {
            let message = format!("{why}, addressType: {}", if ipv6 { "IPv6" } else { "IPv4" });
            reports.push(Action::Record(Report::warning(
                service,
                "TopologyAwareHintsDisabled",
                message,
            )));
        }
        if by_ports.is_empty() {
            // A Service without backends has one empty slice.
            by_ports.insert(String::new(), Group::placeholder(ipv6));
        }
        groups.extend(by_ports.into_values());
    }
    let mut plan = pack(
        &Owner {
            object: service,
            labels,
            revision,
        },
        groups,
        slices,
    );
    plan.actions.extend(reports);
    plan
}

/// Returns one entry for each IP family of the Service: true for IPv6, false for IPv4.
fn families(service: &Value) -> Vec<bool> {
    let listed: Vec<bool> = service["spec"]["ipFamilies"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|family| family == "IPv6")
        .collect();
    if listed.is_empty() {
        vec![service["spec"]["clusterIP"].as_str().is_some_and(|ip| ip.contains(':'))]
    } else {
        listed
    }
}

fn endpoint(service: &Object, pod: &Object, network: &PodNetwork, ip: &str, zones: &HashMap<String, String>) -> Value {
    let serving = pod.pod().is_ready;
    let terminating = pod.deletion_timestamp.is_some();
    let ready = service.value()["spec"]["publishNotReadyAddresses"] == true || (serving && !terminating);
    let mut endpoint = json!({
        "addresses": [ip], "targetRef": target(pod),
        "conditions": {"ready": ready, "serving": serving, "terminating": terminating},
    });
    let node = &pod.pod().node;
    if !node.is_empty() {
        endpoint["nodeName"] = json!(node);
    }
    if let Some(zone) = zones.get(node) {
        endpoint["zone"] = json!(zone);
    }
    if let Some(hostname) = hostname(service, network) {
        endpoint["hostname"] = json!(hostname);
    }
    endpoint
}
