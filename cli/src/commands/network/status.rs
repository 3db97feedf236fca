//! `trierarch network status`: shows the cluster's network settings, and how far each node has applied them.

use std::net::{IpAddr, Ipv6Addr};

use anyhow::Context as _;
use serde::Serialize;
use serde_json::{Value, json};
use trierarch_api::cluster_network::{ClusterNetwork, NodeSupport, SETTINGS_ANNOTATION, SUPPORT_ANNOTATION};
use trierarch_api::conditions::HasConditions;
use trierarch_api::json::{at, items, or, str_field, texts};
use trierarch_api::node_problems::Problem;
use trierarch_client::Client;
use trierarch_console::{output, tabs};
use trierarch_network::{Block, Family};

use crate::machine::networks::describe_families;

/// The state of one node's network.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct NodeRow {
    name: String,
    addresses: Vec<IpAddr>,
    pod_cidrs: Vec<Block<IpAddr>>,
    /// The address that the node uses for IPv6, or would use.
    pub(super) ipv6_address: Option<Ipv6Addr>,
    /// The node's WireGuard key.
    public_key: Option<String>,
    /// What keeps the node from working with the cluster's settings.
    pub(super) pending: Option<String>,
    /// A network problem with which the node keeps working in part.
    warning: Option<String>,
}

impl NodeRow {
    pub(super) fn new(node: &Value, network: &ClusterNetwork) -> Self {
        let internal = items(&node["status"], "addresses").filter(|address| address["type"] == "InternalIP");
        let support = serde_json::from_str::<NodeSupport>(annotation(node, SUPPORT_ANNOTATION));
        let mut row = Self {
            name: at(node, "/metadata/name").to_owned(),
            addresses: internal
                .filter_map(|address| str_field(address, "address").parse().ok())
                .collect(),
            pod_cidrs: texts(&node["spec"], "podCIDRs")
                .filter_map(|range| range.parse().ok())
                .collect(),
            ipv6_address: support.ok().and_then(|support| support.ipv6_address),
            public_key: super::encryption::key(node).map(str::to_owned),
            pending: None,
            warning: [Problem::AddressMissing, Problem::EncryptionImpaired]
                .into_iter()
                .find_map(|problem| problem.message(node))
                .map(|message| format!("degraded: {}", message.replace(char::is_control, " "))),
        };
        row.pending = row.find_pending(node, network);
        row
    }

    fn find_pending(&self, node: &Value, network: &ClusterNetwork) -> Option<String> {
        let condition = |kind: &str| node.condition(kind).unwrap_or(&Value::Null);
        for (kind, healthy, problem) in [
            ("Ready", true, "not ready"),
            ("NetworkUnavailable", false, "no network"),
        ] {
            if (condition(kind)["status"] == "True") != healthy {
                let message = or(str_field(condition(kind), "message"), "no reason is reported");
                return Some(format!("{problem}: {}", message.replace(char::is_control, " ")));
            }
        }
        if serde_json::from_str(annotation(node, SETTINGS_ANNOTATION)).ok() != Some(*network) {
            return Some("has not received the settings".to_owned());
        }
        for family in network.families() {
            if self.pod_cidrs.iter().all(|range| Family::of(range.address()) != family) {
                return Some(format!("has no {family} pod range"));
            }
            if self.addresses.iter().all(|address| Family::of(*address) != family) {
                return Some(format!("its agent does not use {family} yet"));
            }
        }
        match (network.encrypted, &self.public_key) {
            (true, None) => Some("has no WireGuard key".to_owned()),
            (false, Some(_)) => Some("still uses WireGuard".to_owned()),
            _ => None,
        }
    }
}

fn annotation<'a>(node: &'a Value, name: &str) -> &'a str {
    str_field(&node["metadata"]["annotations"], name)
}

pub(super) async fn run(client: &Client, as_json: bool) -> anyhow::Result<()> {
    let network = super::settings::get(client).await?;
    let nodes: Value = client.get("/api/v1/nodes").await.context("cannot list the nodes")?;
    let rows = Vec::from_iter(items(&nodes, "items").map(|node| NodeRow::new(node, &network)));
    if !as_json {
        return output::emit(&describe(&network, &rows));
    }
    let [pods, services] = [network.pod_cidrs, network.service_cidrs]
        .map(|ranges| Vec::from_iter(ranges.iter().map(|range| range.to_string())));
    output::line(serde_json::to_string_pretty(&json!({
        "families": Vec::from_iter(network.families().map(Family::name)),
        "podCidrs": pods,
        "serviceCidrs": services,
        "ipv6Routed": network.ipv6_routed,
        "encrypted": network.encrypted,
        "nodes": rows,
    }))?)
}

fn describe(network: &ClusterNetwork, rows: &[NodeRow]) -> String {
    let mut summary = format!(
        "Families:\t{}\nPods:\t{}\nServices:\t{}\nEncryption:\t{}\n",
        describe_families(network),
        network.pod_cidrs,
        network.service_cidrs,
        if network.encrypted { "on (WireGuard)" } else { "off" }
    );
    if network.has(Family::V6) {
        summary += &format!(
            "IPv6 routing:\t{}\n",
            if network.ipv6_routed { "on" } else { "off (masqueraded)" }
        );
    }
    let mut table = "NODE\tADDRESSES\tPOD RANGES\tSTATUS\n".to_owned();
    for row in rows {
        let status = row
            .pending
            .as_deref()
            .or(row.warning.as_deref())
            .unwrap_or(if network.encrypted { "ready, encrypted" } else { "ready" });
        table += &format!(
            "{}\t{}\t{}\t{status}\n",
            row.name,
            list(&row.addresses),
            list(&row.pod_cidrs)
        );
    }
    format!("{}\n{}", tabs::align(&summary, 0, 2), tabs::align(&table, 0, 3))
}

fn list(values: &[impl ToString]) -> String {
    or(&Vec::from_iter(values.iter().map(ToString::to_string)).join(","), "-").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_pending_until_it_has_taken_every_step() {
        let network = crate::machine::networks::for_test("10.1.0.0/16,fd01::/56", "10.2.0.0/16,fd02::/112");
        let node = json!({
            "metadata": {"name": "n1", "annotations": {SETTINGS_ANNOTATION: network.to_json()}},
            "spec": {"podCIDRs": ["10.1.0.0/24", "fd01::/64"]},
            "status": {
                "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}, {"type": "InternalIP", "address": "fd00::1"}],
                "conditions": [{"type": "Ready", "status": "True", "message": "a\nb"}],
            },
        });
        let text = describe(&network, &[NodeRow::new(&node, &network)]);
        assert!(
            text.ends_with("\nn1     192.0.2.1,fd00::1   10.1.0.0/24,fd01::/64   ready\n"),
            "{text}"
        );
        let mut degraded = node.clone();
        let condition = json!({"type": "Degraded", "status": "True", "reason": "AddressMissing", "message": "lost"});
        degraded["status"]["conditions"].as_array_mut().unwrap().push(condition);
        assert!(describe(&network, &[NodeRow::new(&degraded, &network)]).ends_with("degraded: lost\n"));
        for (missing, expected) in [
            ("/metadata/annotations", "has not received the settings"),
            ("/spec/podCIDRs/1", "has no IPv6 pod range"),
            ("/status/addresses/1", "its agent does not use IPv6 yet"),
            ("/status/conditions/0/status", "not ready: a b"),
        ] {
            let mut node = node.clone();
            node.pointer_mut(missing).unwrap().take();
            assert_eq!(NodeRow::new(&node, &network).pending.as_deref(), Some(expected));
        }
    }
}
