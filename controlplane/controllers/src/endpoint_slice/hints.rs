//! Decides which nodes and zones should use each ready endpoint.
//!
//! `Spec:` Kubernetes "Service", traffic distribution, and "Topology Aware Routing".

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::Object;
use trierarch_api::json::{at, str_field};
use trierarch_api::kinds::service::{TOPOLOGY_HINTS, TOPOLOGY_MODE};

use super::ZONE;
use crate::node_facts::NodeFacts;

/// The greatest load of a zone's endpoints, in percent of the average.
const LOAD_PERCENT_MAX: u128 = 120;
const MASTER_LABELS: [&str; 2] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/master",
];

/// Why a Service in the topology mode `Auto` gets no hints. The texts are those of Kubernetes' Events.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Disabled {
    #[error("Insufficient Node information: allocatable CPU or zone not specified on one or more nodes")]
    NodeWithoutZone,
    #[error("Nodes only ready in one zone")]
    OneZone,
    #[error("One or more endpoints do not have a zone specified")]
    EndpointWithoutZone,
    #[error("Insufficient number of endpoints ({0} endpoints, {1} zones)")]
    TooFewEndpoints(usize, usize),
    #[error(
        "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold \
         ({0} endpoints, {1} zones)"
    )]
    Overload(usize, usize),
}

/// What a node adds to the expected traffic of its zone.
#[derive(PartialEq, Eq)]
pub(super) struct NodeWeight<'a> {
    zone: &'a str,
    cpu_millis: u64,
}

impl<'a> NodeWeight<'a> {
    /// Returns `None` for a master and for a node that is not ready.
    pub(super) fn of(node: &'a Object) -> Option<Self> {
        let facts = NodeFacts::of(node);
        (facts.is_ready && !MASTER_LABELS.iter().any(|label| node.labels.contains_key(*label))).then(|| Self {
            zone: node.labels.get(ZONE).map_or("", String::as_str),
            cpu_millis: facts.allocatable_cpu_millis,
        })
    }
}

/// Returns whether the Service has the topology mode `Auto`, which overrides `trafficDistribution`.
pub(super) fn is_auto(service: &Value) -> bool {
    let annotations = &service["metadata"]["annotations"];
    let mode = annotations[TOPOLOGY_HINTS]
        .as_str()
        .or(annotations[TOPOLOGY_MODE].as_str());
    matches!(mode, Some("Auto" | "auto"))
}

/// Adds hints to the endpoints of one address family. `nodes` is needed only if [`is_auto`] holds.
pub(super) fn add(service: &Value, nodes: &[Arc<Object>], mut endpoints: Vec<&mut Value>) -> Result<(), Disabled> {
    endpoints.retain(|endpoint| endpoint["conditions"]["ready"] == true);
    if is_auto(service) {
        let weights = Vec::from_iter(nodes.iter().filter_map(|node| NodeWeight::of(node)));
        return balance(&weights, endpoints);
    }
    let sources: &[(&str, &str)] = match at(service, "/spec/trafficDistribution") {
        "PreferClose" | "PreferSameZone" => &[("forZones", "zone")],
        "PreferSameNode" => &[("forZones", "zone"), ("forNodes", "nodeName")],
        _ => return Ok(()),
    };
    for endpoint in endpoints {
        for (hint, field) in sources {
            if let Some(name) = endpoint.get(field) {
                endpoint["hints"][hint] = json!([{"name": name}]);
            }
        }
    }
    Ok(())
}

/// Gives each zone its share of the endpoints. An endpoint serves another zone only if its own has enough.
fn balance(nodes: &[NodeWeight<'_>], endpoints: Vec<&mut Value>) -> Result<(), Disabled> {
    let homes = Vec::from_iter(endpoints.iter().map(|endpoint| str_field(endpoint, "zone")));
    let mut places = shares(nodes, &homes)?;
    let mut surplus = Vec::new();
    for endpoint in endpoints {
        match places.get_mut(str_field(endpoint, "zone")) {
            Some(free) if *free > 0 => {
                *free -= 1;
                endpoint["hints"] = json!({"forZones": [{"name": endpoint["zone"]}]});
            }
            _ => surplus.push(endpoint),
        }
    }
    let free_places = places.iter().flat_map(|(zone, free)| (0..*free).map(move |_| zone));
    for (endpoint, zone) in surplus.into_iter().zip(free_places) {
        endpoint["hints"] = json!({"forZones": [{"name": zone}]});
    }
    Ok(())
}

/// Returns the number of endpoints for each zone, in proportion to its CPUs. `homes` has the zone of each endpoint.
fn shares(nodes: &[NodeWeight<'_>], homes: &[&str]) -> Result<BTreeMap<String, u128>, Disabled> {
    #[derive(Default)]
    struct Zone {
        cpu_millis: u128,
        own_endpoints: u128,
        share: u128,
    }
    let mut zones: BTreeMap<&str, Zone> = BTreeMap::new();
    for node in nodes {
        if node.zone.is_empty() || node.cpu_millis == 0 {
            return Err(Disabled::NodeWithoutZone);
        }
        zones.entry(node.zone).or_default().cpu_millis += u128::from(node.cpu_millis);
    }
    match zones.len() {
        0 | 1 => return Err(Disabled::OneZone),
        count if count > homes.len() => return Err(Disabled::TooFewEndpoints(homes.len(), count)),
        _ if homes.contains(&"") => return Err(Disabled::EndpointWithoutZone),
        _ => {}
    }
    for home in homes {
        if let Some(zone) = zones.get_mut(home) {
            zone.own_endpoints += 1;
        }
    }
    let (count, cpu_millis) = (
        homes.len() as u128,
        zones.values().map(|zone| zone.cpu_millis).sum::<u128>(),
    );
    for zone in zones.values_mut() {
        zone.share = (count * zone.cpu_millis * 100).div_ceil(cpu_millis * LOAD_PERCENT_MAX);
    }
    let spare = count.checked_sub(zones.values().map(|zone| zone.share).sum());
    for _ in 0..spare.ok_or(Disabled::Overload(homes.len(), zones.len()))? {
        let shortage = |zone: &Zone| (count * zone.cpu_millis).saturating_sub(zone.share * cpu_millis);
        if let Some(zone) = zones
            .values_mut()
            .max_by_key(|zone| (shortage(zone), zone.own_endpoints))
        {
            zone.share += 1;
        }
    }
    Ok(zones
        .into_iter()
        .map(|(name, zone)| (name.to_owned(), zone.share))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_get_endpoints_in_proportion_to_their_cpus() {
        // Each letter is the zone of a node with one CPU, or of an endpoint. A space stands for no zone.
        let zones = |letters: &'static str| (0..letters.len()).map(move |index| letters[index..=index].trim());
        for (nodes, homes, expected) in [
            ("ab", "abab", Ok("abab")),
            ("ab", "aaaa", Ok("aabb")),
            ("aab", "abbbbc", Ok("abbaaa")),
            ("ab", "aaaabbb", Ok("aaaabbb")),
            ("ab", "aaabbbb", Ok("aaabbbb")),
            ("ab", "aab", Err(Disabled::Overload(3, 2))),
            ("abc", "ab", Err(Disabled::TooFewEndpoints(2, 3))),
            ("aa", "aa", Err(Disabled::OneZone)),
            ("ab ", "ab", Err(Disabled::NodeWithoutZone)),
            ("ab", "a ", Err(Disabled::EndpointWithoutZone)),
        ] {
            let nodes = Vec::from_iter(zones(nodes).map(|zone| NodeWeight { zone, cpu_millis: 1000 }));
            let mut endpoints = Vec::from_iter(zones(homes).map(|zone| json!({"zone": zone})));
            let result = balance(&nodes, endpoints.iter_mut().collect());
            let hints = String::from_iter(endpoints.iter().map(|endpoint| at(endpoint, "/hints/forZones/0/name")));
            assert_eq!(hints.is_empty(), result.is_err());
            assert_eq!(result.map(|()| hints.as_str()), expected, "{homes}");
        }
    }

    #[test]
    fn a_preference_gives_hints_to_ready_endpoints_unless_the_mode_is_auto() {
        let (zones, nodes) = (json!([{"name": "a"}]), json!([{"name": "n1"}]));
        for (preference, mode, is_ready, expected) in [
            ("PreferClose", "", true, json!({"forZones": zones})),
            (
                "PreferSameNode",
                "Disabled",
                true,
                json!({"forZones": zones, "forNodes": nodes}),
            ),
            ("PreferSameZone", "", false, Value::Null),
            ("PreferSameZone", "Auto", true, Value::Null),
        ] {
            let metadata = json!({"annotations": {TOPOLOGY_MODE: mode}});
            let service = json!({"metadata": metadata, "spec": {"trafficDistribution": preference}});
            let mut endpoint = json!({"zone": "a", "nodeName": "n1", "conditions": {"ready": is_ready}});
            assert_eq!(add(&service, &[], vec![&mut endpoint]).is_err(), mode == "Auto");
            assert_eq!(endpoint["hints"], expected);
        }
    }
}
