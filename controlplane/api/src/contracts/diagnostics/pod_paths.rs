//! Probes of the pod network between nodes. An agent sends them only on request, which needs `get` on `nodes/proxy`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cluster_network::SUPPORT_ANNOTATION;
use crate::json::{at, has};
use crate::node_problems;
use crate::values::conditions::HasConditions;

/// The first path segment on the agent's port. The names of the nodes follow, separated by commas.
pub const AGENT_ROUTE: &str = "podPaths";
/// The number of nodes whose pairs are probed at once.
pub const NODES_MAX: usize = 16;
/// How long an agent waits for another node. This leaves time to resend a lost packet twice.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(3500);
/// How long a client waits for an agent.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);

/// The result for one other node and one family. An agent responds with a list of these.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Probe {
    pub node: String,
    pub is_ipv6: bool,
    pub is_reachable: bool,
    /// The UDP port of the tunnel, or `None` if the nodes use a plain route.
    pub port: Option<u16>,
    pub is_encrypted: bool,
}

/// Two nodes whose pods cannot reach each other.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokenPair {
    pub nodes: [String; 2],
    pub problem: String,
    pub fix: String,
}

/// Returns the API path that makes `node` probe the other `nodes`.
pub fn path(node: &str, nodes: &[&str]) -> String {
    format!("/api/v1/nodes/{node}/proxy/{AGENT_ROUTE}/{}", nodes.join(","))
}

/// Returns whether a failed probe of this Node would say something about the network.
pub fn takes_part(node: &Value) -> bool {
    has(&node["metadata"]["annotations"], SUPPORT_ANNOTATION)
        && !at(node, "/spec/podCIDR").is_empty()
        && node.is_ready()
        && node_problems::reported(node).all(|(problem, _)| !problem.is_blocking())
}

/// Returns at most `count` items that are spread evenly, because the nodes of one site tend to have similar names.
pub fn sample<T>(all: &[T], count: usize) -> impl Iterator<Item = &T> {
    let count = count.min(all.len());
    (0..count).map(move |n| &all[n * all.len() / count])
}

/// Evaluates the responses of the nodes. A pair counts only if both have probed each other, which shows that both are
/// running and have set up the family.
pub fn broken_pairs(responses: &BTreeMap<&str, Vec<Probe>>) -> Vec<BrokenPair> {
    let mut failures: BTreeMap<[&str; 2], BTreeMap<bool, &Probe>> = BTreeMap::new();
    for (name, probes) in responses {
        for probe in probes.iter().filter(|probe| !probe.is_reachable) {
            let (other, is_mutual) = (probe.node.as_str(), |back: &Probe| {
                back.node == *name && back.is_ipv6 == probe.is_ipv6
            });
            if responses.get(other).is_some_and(|all| all.iter().any(is_mutual)) {
                failures
                    .entry([other.min(name), other.max(name)])
                    .or_default()
                    .insert(probe.is_ipv6, probe);
            }
        }
    }
    let describe = |([one, other], probes): ([&str; 2], BTreeMap<bool, &Probe>)| {
        let families =
            Vec::from_iter(probes.keys().map(|is_ipv6| if *is_ipv6 { "IPv6" } else { "IPv4" })).join(" and ");
        BrokenPair {
            nodes: [one, other].map(str::to_owned),
            problem: format!("the pods of {one} and {other} cannot reach each other over {families}"),
            fix: Vec::from_iter(BTreeSet::from_iter(probes.into_values().map(fix))).join(", and "),
        }
    };
    failures.into_iter().map(describe).collect()
}

fn fix(probe: &Probe) -> String {
    match probe.port {
        Some(port) if probe.is_encrypted => format!("allow UDP port {port} (WireGuard) between the two machines"),
        Some(port) => format!("allow UDP port {port} (VXLAN) between the two machines"),
        None => "let the firewalls and the network between the two machines pass packets with pod addresses".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mutual_probes_count() {
        let probe = |node: &str, is_ipv6, is_reachable| Probe {
            node: node.to_owned(),
            is_ipv6,
            is_reachable,
            port: Some(8472),
            is_encrypted: false,
        };
        let pairs = broken_pairs(&BTreeMap::from([
            (
                "a",
                vec![
                    probe("b", false, true),
                    probe("b", true, false),
                    probe("c", true, false),
                    probe("lost", false, false),
                ],
            ),
            ("b", vec![probe("a", false, true), probe("a", true, false)]),
            ("c", vec![probe("a", false, true)]),
        ]));
        assert_eq!(pairs.len(), 1);
        assert_eq!(
            pairs[0].problem,
            "the pods of a and b cannot reach each other over IPv6"
        );
        assert!(pairs[0].fix.contains("8472 (VXLAN)"));
    }

    #[test]
    fn a_sample_is_bounded_and_spread() {
        assert!(sample(&Vec::from_iter(0..5000), 4).eq(&[0, 1250, 2500, 3750]));
        assert!(sample(&[1, 2], 4).eq(&[1, 2]));
        assert_eq!(sample(&[0; 0], 4).count(), 0);
    }
}
