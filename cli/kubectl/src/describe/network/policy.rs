//! The description of a NetworkPolicy.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::Value;
use trierarch_api::json::{or, texts};

use crate::describe::parts::{self, display_text, join, list, text};
use crate::describe::sheet::Sheet;

/// The words that differ between the two directions of traffic.
struct Direction {
    name: &'static str,
    peers_field: &'static str,
    peer_title: &'static str,
    peer_role: &'static str,
}

const DIRECTIONS: [Direction; 2] = [
    Direction {
        name: "ingress",
        peers_field: "from",
        peer_title: "From",
        peer_role: "source",
    },
    Direction {
        name: "egress",
        peers_field: "to",
        peer_title: "To",
        peer_role: "destination",
    },
];

pub(crate) fn describe(policy: &Value) -> String {
    let spec = &policy["spec"];

    let mut out = Sheet::named(policy);
    if let Ok(created) = text(&policy["metadata"]["creationTimestamp"]).parse::<Timestamp>() {
        let created = created.to_zoned(TimeZone::system());
        out.field("Created on", created.strftime("%Y-%m-%d %H:%M:%S %z %Z"));
    }
    out.labels_and_annotations(policy);

    out.section("Spec:\n  PodSelector:     ");
    match parts::selector(&spec["podSelector"]).as_str() {
        "<none>" | "<unset>" => out.line("<none> (Allowing the specific traffic to all pods in this namespace)"),
        selector => out.line(selector),
    }

    for direction in &DIRECTIONS {
        let name = direction.name;
        if !texts(spec, "policyTypes").any(|kind| kind.eq_ignore_ascii_case(name)) {
            out.line(format!("  Not affecting {name} traffic"));
            continue;
        }

        out.line(format!("  Allowing {name} traffic:"));
        let rules: Vec<String> = list(&spec[name])
            .iter()
            .map(|rule| rule_lines(rule, direction))
            .collect();
        if rules.is_empty() {
            out.line(format!(
                "    <none> (Selected pods are isolated for {name} connectivity)"
            ));
        }
        out.section(&rules.join("    ----------\n"));
    }

    let types = join(&spec["policyTypes"], ", ");
    out.line(format!("  Policy Types: {}", or(&types, "<none>")));
    out.finish()
}

fn rule_lines(rule: &Value, direction: &Direction) -> String {
    let mut out = Sheet::default();

    let ports = list(&rule["ports"]);
    if ports.is_empty() {
        out.line("    To Port: <any> (traffic allowed to all ports)");
    }
    for port in ports {
        let first = display_text(&port["port"]);
        let protocol = or(text(&port["protocol"]), "TCP");
        match port["endPort"].as_i64() {
            Some(last) => out.line(format!("    To Port Range: {first}-{last}/{protocol}")),
            None => out.line(format!("    To Port: {}/{protocol}", or(&first, "<nil>"))),
        }
    }

    let Direction {
        peer_title, peer_role, ..
    } = direction;
    let peers = list(&rule[direction.peers_field]);
    if peers.is_empty() {
        out.line(format!(
            "    {peer_title}: <any> (traffic not restricted by {peer_role})"
        ));
    }
    for peer in peers {
        out.line(format!("    {peer_title}:"));
        for (title, field) in [
            ("NamespaceSelector", "namespaceSelector"),
            ("PodSelector", "podSelector"),
        ] {
            if peer[field].is_object() {
                out.line(format!("      {title}: {}", parts::selector(&peer[field])));
            }
        }
        if let Some(block) = peer.get("ipBlock") {
            out.line(format!("      IPBlock:\n        CIDR: {}", text(&block["cidr"])));
            out.line(format!("        Except: {}", join(&block["except"], ", ")));
        }
    }
    out.finish()
}
