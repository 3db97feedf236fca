//! Decides which nodes and zones should use each ready endpoint.
//!
//! `Spec:` Kubernetes "Service", traffic distribution, and "Topology Aware Routing".

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trierarch_api::json::{at, str_field};
use trierarch_api::kinds::service::{TOPOLOGY_HINTS, TOPOLOGY_MODE};
use trierarch_api::{Object, Snapshot};

use super::ZONE;
use crate::index;
use crate::node_facts::NodeFacts;
use crate::resources::NODES;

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
pub(crate) struct NodeWeight {
    zone: String,
    cpu_millis: u64,
}

impl NodeWeight {
    /// Returns `None` for a master and for a node that is not ready.
    pub(crate) fn of(node: &Object) -> Option<Self> {
        let facts = NodeFacts::of(node);
        (facts.is_ready && !MASTER_LABELS.iter().any(|label| node.labels.contains_key(*label))).then(|| Self {
            zone: node.labels.get(ZONE).cloned().unwrap_or_default(),
            cpu_millis: facts.allocatable_cpu_millis,
        })
    }

    fn is_known(&self) -> bool {
        !self.zone.is_empty() && self.cpu_millis > 0
    }
}

/// The sum of the nodes' weights in each zone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ZoneWeights {
    /// No value is zero.
    cpu_millis: BTreeMap<String, u128>,
    /// The number of nodes without a zone or without allocatable CPU.
    unknown_nodes: usize,
}

impl ZoneWeights {
    /// Returns the weights from the index, or else from all nodes.
    pub(crate) fn read(view: &dyn Snapshot) -> Self {
        if let Some(totals) = index::node_totals(view) {
            return totals.zones.clone();
        }
        let mut weights = Self::default();
        for weight in view.list(&NODES, None).iter().filter_map(|node| NodeWeight::of(node)) {
            weights.add(&weight);
        }
        weights
    }

    pub(crate) fn add(&mut self, node: &NodeWeight) {
        if node.is_known() {
            *self.cpu_millis.entry(node.zone.clone()).or_default() += u128::from(node.cpu_millis);
        } else {
            self.unknown_nodes += 1;
        }
    }

    /// Subtracts a weight that was added before.
    pub(crate) fn remove(&mut self, node: &NodeWeight) {
        if !node.is_known() {
            self.unknown_nodes -= 1;
        } else if let Some(sum) = self.cpu_millis.get_mut(&node.zone) {
            *sum -= u128::from(node.cpu_millis);
            if *sum == 0 {
                self.cpu_millis.remove(&node.zone);
            }
        }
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

/// Adds hints to the endpoints of one address family. `weights` is needed only if [`is_auto`] holds.
pub(super) fn add(service: &Value, weights: &ZoneWeights, mut endpoints: Vec<&mut Value>) -> Result<(), Disabled> {
    endpoints.retain(|endpoint| endpoint["conditions"]["ready"] == true);
    if is_auto(service) {
        return balance(weights, endpoints);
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
fn balance(weights: &ZoneWeights, endpoints: Vec<&mut Value>) -> Result<(), Disabled> {
    let homes = Vec::from_iter(endpoints.iter().map(|endpoint| str_field(endpoint, "zone")));
    let mut places = shares(weights, &homes)?;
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
fn shares(weights: &ZoneWeights, homes: &[&str]) -> Result<BTreeMap<String, u128>, Disabled> {
    #[derive(Default)]
    struct Zone {
        cpu_millis: u128,
        own_endpoints: u128,
        share: u128,
    }
    if weights.unknown_nodes > 0 {
        return Err(Disabled::NodeWithoutZone);
    }
    let mut zones: BTreeMap<&str, Zone> = BTreeMap::new();
    for (name, cpu_millis) in &weights.cpu_millis {
        zones.entry(name).or_default().cpu_millis = *cpu_millis;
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
            let mut weights = ZoneWeights::default();
            for zone in zones(nodes).map(str::to_owned) {
                weights.add(&NodeWeight { zone, cpu_millis: 1000 });
            }
            let mut endpoints = Vec::from_iter(zones(homes).map(|zone| json!({"zone": zone})));
            let result = balance(&weights, endpoints.iter_mut().collect());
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
            assert_eq!(
                add(&service, &ZoneWeights::default(), vec![&mut endpoint]).is_err(),
                mode == "Auto"
            );
            assert_eq!(endpoint["hints"], expected);
        }
    }
}
