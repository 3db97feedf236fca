//! The scheduler's representation of a pod, which is parsed once, compact and shared.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::pod_resources::is_sidecar;
use trierarch_api::selector::LabelSelector;
use trierarch_api::{Object, placement};

use crate::cluster::PodId;
use crate::placed_labels::PlacedLabels;
use crate::refusal::Refusal;
use crate::resources::{Resources, pod_request};

/// The fields of a pod that are relevant for scheduling.
#[derive(Clone, Debug)]
pub struct PodInfo {
    pub id: PodId,
    /// `spec.nodeName`, or the node on which the pod is assumed.
    pub node: Option<String>,
    /// `spec.schedulerName`.
    pub scheduler: String,
    /// `spec.priority`.
    pub priority: i32,
    /// Whether the pod may preempt other pods.
    pub may_preempt: bool,
    /// Whether the pod has scheduling gates.
    pub gated: bool,
    /// Whether the pod is being deleted.
    pub deleting: bool,
    /// Whether the pod is in a terminal phase.
    pub finished: bool,
    /// The creation time.
    pub created: Option<Timestamp>,
    /// `status.nominatedNodeName`.
    pub nominated: Option<String>,
    pub labels: BTreeMap<String, String>,
    /// The pod's total resource requests.
    pub request: Resources,
    /// The CPU millicores and memory bytes that are used for scoring, with defaults for missing requests.
    pub scored: (i64, i64),
    /// The host ports that the pod needs.
    pub ports: Vec<HostPort>,
    /// The images of the pod's containers.
    pub images: Vec<String>,
    /// `spec.nodeSelector`.
    pub node_selector: Vec<(String, String)>,
    /// The required node affinity. A node must match one of the terms. `None` matches every node.
    pub node_required: Option<Vec<NodeTerm>>,
    /// The preferred node affinity terms, with their weights.
    pub node_preferred: Vec<(i64, NodeTerm)>,
    pub tolerations: Vec<Toleration>,
    /// The topology spread constraints.
    pub spread: Vec<Spread>,
    /// The required pod affinity terms (`podAffinity`): this pod must share a topology domain with matching pods.
    pub near: Vec<PodTerm>,
    /// The required pod anti-affinity terms (`podAntiAffinity`): this pod must not share a topology domain with a
    /// matching pod.
    pub away: Vec<PodTerm>,
    /// The preferred pod affinity terms (positive weight) and anti-affinity terms (negative weight). They affect only
    /// the scores of nodes.
    pub prefers: Vec<(i64, PodTerm)>,
    /// The UID of the pod's controller. Pods with the same controller are spread by default.
    pub owner: Option<String>,
    /// The names of the pod's PersistentVolumeClaims.
    pub claims: Vec<String>,
    /// The node constraints of the pod's claims, set only while the pod is being scheduled. A node must match one term
    /// of each entry.
    pub volume_terms: Vec<(Refusal, Vec<NodeTerm>)>,
}

/// A port on the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// The host IP address, or `0.0.0.0` for all addresses.
    pub ip: String,
    /// TCP, UDP or SCTP.
    pub protocol: String,
    pub port: i64,
}

impl HostPort {
    /// Returns whether the two ports cannot both be used on one node.
    pub fn conflicts(&self, other: &Self) -> bool {
        let parse = |ip: &str| ip.parse::<std::net::IpAddr>().ok();
        let is_wildcard = |ip: &str| parse(ip).is_some_and(|ip| ip.is_unspecified());
        // An IPv6 address has many spellings.
        let is_same = || self.ip == other.ip || parse(&self.ip).is_some_and(|ip| Some(ip) == parse(&other.ip));
        self.port == other.port
            && self.protocol == other.protocol
            && (is_same() || is_wildcard(&self.ip) || is_wildcard(&other.ip))
    }
}

/// A node selector term. A node must meet all of its requirements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeTerm {
    /// The requirements on labels.
    pub labels: Vec<NodeRequirement>,
    /// The requirements on `metadata.name`.
    pub names: Vec<NodeRequirement>,
}

/// A requirement of a node selector term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRequirement {
    /// The label key or field path.
    pub key: String,
    /// In, NotIn, Exists, DoesNotExist, Gt, Lt.
    pub operator: String,
    pub values: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Toleration {
    /// The taint key. An empty key matches all keys.
    pub key: String,
    /// Whether the operator is `Exists`, which matches any value.
    pub exists: bool,
    pub value: String,
    /// The taint effect. An empty effect matches all effects.
    pub effect: String,
}

/// A topology spread constraint.
#[derive(Clone, Debug)]
pub struct Spread {
    /// The node label that defines the topology domains.
    pub topology_key: String,
    /// The maximum difference between the pod counts of two domains.
    pub max_skew: i64,
    /// Whether a violation excludes the node (`DoNotSchedule`).
    pub hard: bool,
    /// The selector for the pods that are counted.
    pub selector: LabelSelector,
    /// `minDomains`.
    pub min_domains: i64,
    /// Whether nodes that the pod's node affinity excludes are left out.
    pub honour_affinity: bool,
    /// Whether nodes whose taints the pod does not tolerate are left out.
    pub honour_taints: bool,
}

/// A pod affinity term.
#[derive(Clone, Debug)]
pub struct PodTerm {
    /// The node label that defines the topology domains.
    pub topology_key: String,
    /// The selector for the pods that the term refers to.
    pub selector: LabelSelector,
    /// The namespaces of the selected pods. Ignored if `all_namespaces` is set.
    pub namespaces: Vec<String>,
    /// Whether pods in all namespaces are selected.
    pub all_namespaces: bool,
    /// Selects namespaces in addition to `namespaces`.
    pub namespace_selector: Option<LabelSelector>,
}

impl PodTerm {
    /// Returns whether the term selects a pod, without considering `namespace_selector`.
    pub fn matches(&self, pod: &PodInfo) -> bool {
        self.covers_namespace_of(pod) && self.selector.matches(&pod.labels)
    }

    /// Like [`PodTerm::matches`], but also considers the labels of namespaces and of placed pods in `labels`.
    pub(crate) fn selects(&self, pod: &PodInfo, labels: &PlacedLabels) -> bool {
        (self.covers_namespace_of(pod) || labels.selects_namespace(self.namespace_selector.as_ref(), &pod.id.namespace))
            && self.selector.matches(labels.for_pod(pod))
    }

    fn covers_namespace_of(&self, pod: &PodInfo) -> bool {
        self.all_namespaces || self.namespaces.contains(&pod.id.namespace)
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn entries(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

impl PodInfo {
    /// Parses a pod.
    pub fn of(pod: &Object) -> Self {
        Self::read(pod, &pod.spec_and_status(), pod.labels.clone())
    }

    /// Reads the spec and the status from `value`, and the metadata from `pod`.
    pub(crate) fn read(pod: &Object, value: &Value, labels: BTreeMap<String, String>) -> Self {
        let spec = &value["spec"];
        let (request, scored) = pod_request(spec);
        let affinity = &spec["affinity"];
        let non_empty = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        let term = |term: &Value| pod_term(term, pod);
        let mut prefers = Vec::new();
        for (field, sign) in [("podAffinity", 1), ("podAntiAffinity", -1)] {
            for preferred in entries(&affinity[field]["preferredDuringSchedulingIgnoredDuringExecution"]) {
                prefers.push((
                    sign * preferred["weight"].as_i64().unwrap_or(1),
                    term(&preferred["podAffinityTerm"]),
                ));
            }
        }
        let required = "requiredDuringSchedulingIgnoredDuringExecution";
        Self {
            id: PodId::from_object(pod),
            node: non_empty(&spec["nodeName"]),
            scheduler: non_empty(&spec["schedulerName"]).unwrap_or_else(|| "default-scheduler".to_owned()),
            priority: spec["priority"]
                .as_i64()
                .and_then(|priority| i32::try_from(priority).ok())
                .unwrap_or(0),
            may_preempt: spec["preemptionPolicy"] != "Never",
            gated: spec["schedulingGates"]
                .as_array()
                .is_some_and(|gates| !gates.is_empty()),
            deleting: pod.deletion_timestamp.is_some(),
            finished: matches!(value["status"]["phase"].as_str(), Some("Succeeded" | "Failed")),
            created: pod.creation_timestamp,
            nominated: non_empty(&value["status"]["nominatedNodeName"]),
            labels,
            request,
            scored,
            ports: host_ports(spec),
            images: entries(&spec["containers"])
                .map(|container| text(&container["image"]))
                .collect(),
            node_selector: spec["nodeSelector"]
                .as_object()
                .into_iter()
                .flatten()
                .map(|(key, value)| (key.clone(), text(value)))
                .collect(),
            node_required: affinity["nodeAffinity"][required].is_object().then(|| {
                entries(&affinity["nodeAffinity"][required]["nodeSelectorTerms"])
                    .map(node_term)
                    .collect()
            }),
            node_preferred: entries(&affinity["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"])
                .map(|preferred| {
                    (
                        preferred["weight"].as_i64().unwrap_or(1),
                        node_term(&preferred["preference"]),
                    )
                })
                .collect(),
            tolerations: entries(&spec["tolerations"])
                .filter(|toleration| {
                    placement::Toleration::supports(toleration["operator"].as_str().unwrap_or_default())
                })
                .map(|toleration| Toleration {
                    key: text(&toleration["key"]),
                    exists: toleration["operator"] == "Exists",
                    value: text(&toleration["value"]),
                    effect: text(&toleration["effect"]),
                })
                .collect(),
            spread: entries(&spec["topologySpreadConstraints"])
                .map(|constraint| spread(constraint, pod))
                .collect(),
            near: entries(&affinity["podAffinity"][required]).map(term).collect(),
            away: entries(&affinity["podAntiAffinity"][required]).map(term).collect(),
            prefers,
            claims: trierarch_api::volumes::claim_names(value).collect(),
            volume_terms: Vec::new(),
            owner: pod.controller().map(|owner| owner.uid.0.clone()),
        }
    }

    /// Drops the fields that are needed only to schedule this pod. That saves memory, because every pod in the cluster
    /// has a `PodInfo`.
    pub(crate) fn into_placed(self) -> Self {
        Self {
            images: Vec::new(),
            node_preferred: Vec::new(),
            tolerations: Vec::new(),
            spread: Vec::new(),
            ..self
        }
    }

    /// Returns whether the pod uses resources on a node: it is placed and not finished.
    pub fn occupies_node(&self) -> bool {
        self.node.is_some() && !self.finished
    }
}

fn host_ports(spec: &Value) -> Vec<HostPort> {
    let sidecars = entries(&spec["initContainers"]).filter(|container| is_sidecar(container));
    entries(&spec["containers"])
        .chain(sidecars)
        .flat_map(|container| entries(&container["ports"]))
        .filter_map(|port| {
            let number = port["hostPort"].as_i64().filter(|number| *number > 0)?;
            let ip = port["hostIP"].as_str().filter(|ip| !ip.is_empty()).unwrap_or("0.0.0.0");
            Some(HostPort {
                ip: ip.to_owned(),
                protocol: port["protocol"].as_str().unwrap_or("TCP").to_owned(),
                port: number,
            })
        })
        .collect()
}

pub(crate) fn node_term(term: &Value) -> NodeTerm {
    let requirement = |value: &Value| NodeRequirement {
        key: text(&value["key"]),
        operator: text(&value["operator"]),
        values: entries(&value["values"]).map(text).collect(),
    };
    NodeTerm {
        labels: entries(&term["matchExpressions"]).map(requirement).collect(),
        names: entries(&term["matchFields"]).map(requirement).collect(),
    }
}

/// Parses a label selector, and adds the pod's own values for the keys in `matchLabelKeys`.
fn selector(term: &Value, pod: &Object) -> LabelSelector {
    let mut json = term["labelSelector"].clone();
    for key in entries(&term["matchLabelKeys"]).filter_map(Value::as_str) {
        if let (Some(value), Some(map)) = (pod.labels.get(key), json.as_object_mut()) {
            let labels = map
                .entry("matchLabels")
                .or_insert_with(|| Value::Object(serde_json::Map::new()));
            labels[key] = Value::String(value.clone());
        }
    }
    LabelSelector::from_json(&json).unwrap_or_else(|_| LabelSelector::nothing())
}

fn spread(constraint: &Value, pod: &Object) -> Spread {
    Spread {
        topology_key: text(&constraint["topologyKey"]),
        max_skew: constraint["maxSkew"].as_i64().unwrap_or(1),
        hard: constraint["whenUnsatisfiable"] != "ScheduleAnyway",
        selector: selector(constraint, pod),
        min_domains: constraint["minDomains"].as_i64().unwrap_or(1),
        honour_affinity: constraint["nodeAffinityPolicy"] != "Ignore",
        honour_taints: constraint["nodeTaintsPolicy"] == "Honor",
    }
}

fn pod_term(term: &Value, pod: &Object) -> PodTerm {
    let mut namespaces: Vec<String> = entries(&term["namespaces"]).map(text).collect();
    let namespace_selector = term["namespaceSelector"]
        .is_object()
        .then(|| LabelSelector::from_json(&term["namespaceSelector"]).unwrap_or_else(|_| LabelSelector::nothing()));
    let all_namespaces = term["namespaceSelector"]
        .as_object()
        .is_some_and(serde_json::Map::is_empty);
    if namespaces.is_empty() && namespace_selector.is_none() {
        namespaces.push(pod.namespace.clone());
    }
    PodTerm {
        topology_key: text(&term["topologyKey"]),
        selector: selector(term, pod),
        namespaces,
        all_namespaces,
        namespace_selector: namespace_selector.filter(|_| !all_namespaces),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_addresses_conflict_in_any_spelling() {
        let port = |ip: &str| HostPort {
            ip: ip.to_owned(),
            protocol: "TCP".to_owned(),
            port: 80,
        };
        let conflicts = ["FD00:0::1", "::0", "fd00::2", "10.0.0.1"].map(|ip| port(ip).conflicts(&port("fd00::1")));
        assert_eq!(conflicts, [true, true, false, false]);
    }
}
