//! Descriptions of the addresses of Services: their ranges, their allocations and their ready endpoints.

use serde_json::Value;
use trierarch_primitives::ip::url_host;

use crate::describe::parts::{self, number, text};
use crate::describe::sheet::Sheet;

/// The maximum number of addresses on one line.
const ADDRESSES_MAX: usize = 3;

pub(crate) fn service_cidr(object: &Value) -> String {
    let mut out = Sheet::named(object);
    out.labels_and_annotations(object);
    out.field("CIDRs", parts::join(&object["spec"]["cidrs"], ", "));

    let conditions = parts::timed_conditions(object);
    if !conditions.is_empty() {
        out.line("Status:");
        out.section(&conditions);
    }
    out.finish()
}

pub(crate) fn ip_address(object: &Value) -> String {
    let mut out = Sheet::named(object);
    out.labels_and_annotations(object);

    if let Some(parent) = object["spec"].get("parentRef") {
        out.line("Parent Reference:");
        out.value("  Group", &parent["group"]);
        out.value("  Resource", &parent["resource"]);
        out.value("  Namespace", &parent["namespace"]);
        out.value("  Name", &parent["name"]);
    }
    out.finish()
}

/// Formats the first few ready endpoints of a port.
pub(super) fn ready_endpoints(slices: &Value, port: &str) -> String {
    let slices = slices["items"].as_array().map(Vec::as_slice).unwrap_or_default();
    if slices.is_empty() {
        return "<none>".to_owned();
    }
    let mut found = Vec::new();
    for slice in slices {
        for entry in slice["ports"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|entry| text(&entry["name"]) == port)
        {
            for endpoint in slice["endpoints"].as_array().into_iter().flatten() {
                if endpoint["conditions"]["ready"] == false {
                    continue;
                }
                for address in endpoint["addresses"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(Value::as_str)
                {
                    let host = url_host(address);
                    found.push(if entry["port"].is_null() {
                        address.to_owned()
                    } else {
                        format!("{host}:{}", number(&entry["port"]))
                    });
                }
            }
        }
    }
    let shown = found.iter().take(ADDRESSES_MAX).cloned().collect::<Vec<_>>().join(",");
    if found.len() > ADDRESSES_MAX {
        format!("{shown} + {} more...", found.len() - ADDRESSES_MAX)
    } else {
        shown
    }
}
