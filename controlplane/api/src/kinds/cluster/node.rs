//! Node.

use jiff::Timestamp;
use serde_json::Value;

use crate::kinds::node_validate;
use crate::model::rules::{AGE_COLUMN, Column, NAME_COLUMN, Rules, as_given};
use crate::values::age;
use crate::values::conditions::HasConditions;
use crate::values::json::{count, flag, items, members, object_field_mut, or, set, str_field};

/// The rules for Nodes.
pub const RULES: Rules = Rules {
    default,
    // agents create their node with its status
    prepare_create: as_given,
    validate_create: node_validate::validate_create,
    warnings: |node| {
        let warning = "spec.externalID: this field is deprecated, and is unused by Kubernetes";
        Vec::from_iter(node["spec"].get("externalID").map(|_| warning.to_owned()))
    },
    warns_on_every_update: true,
    validate: node_validate::validate,
    validate_update: node_validate::validate_update,
    validate_status: node_validate::validate_status,
    columns: &[
        NAME_COLUMN,
        Column::new("Status", "string", "The status of the node"),
        Column::new("Roles", "string", "The roles of the node"),
        AGE_COLUMN,
        Column::new("Version", "string", "The version of the node's agent."),
        Column::wide("Internal-IP", "string", "The node's address inside the cluster."),
        Column::wide("External-IP", "string", "The node's address outside the cluster."),
        Column::wide("OS-Image", "string", "The operating system."),
        Column::wide("Kernel-Version", "string", "The kernel version."),
        Column::wide("Container-Runtime", "string", "The container runtime and its version."),
    ],
    cells,
    own_fields: true,
    field: |node, name| (name == "spec.unschedulable").then(|| flag(&node["spec"], "unschedulable").to_string()),
    ..Rules::PLAIN
};

fn default(node: &mut Value) {
    default_pod_cidrs(node);
    crate::kinds::resource_names::round_up(node, "status", &["capacity", "allocatable"]);
    if let Some(status) = object_field_mut(node, "status")
        && count(status, "allocatable") == 0
        && count(status, "capacity") > 0
    {
        let capacity = status["capacity"].clone();
        set(status, "allocatable", capacity);
    }
}

/// Fills in `podCIDR` from the first entry of `podCIDRs`, or the reverse. If they disagree, `podCIDR` wins.
fn default_pod_cidrs(node: &mut Value) {
    let Some(spec) = object_field_mut(node, "spec") else {
        return;
    };
    let single = str_field(spec, "podCIDR").to_owned();
    match spec["podCIDRs"][0].as_str().map(str::to_owned) {
        first if !single.is_empty() && first.as_ref() != Some(&single) => {
            set(spec, "podCIDRs", serde_json::json!([single]))
        }
        Some(first) if single.is_empty() => set(spec, "podCIDR", first),
        _ => {}
    }
    if spec.get("podCIDRs").is_some_and(Value::is_null) {
        crate::values::json::unset(spec, "podCIDRs");
    }
}

fn address<'a>(node: &'a Value, kind: &str) -> &'a str {
    items(&node["status"], "addresses")
        .find(|address| address["type"] == kind)
        .map_or("<none>", |address| str_field(address, "address"))
}

fn cells(node: &Value, now: Timestamp) -> Vec<Value> {
    let info = &node["status"]["nodeInfo"];
    let mut status = node
        .condition("Ready")
        .map_or("Unknown", |condition| {
            if condition["status"] == "True" {
                "Ready"
            } else {
                "NotReady"
            }
        })
        .to_owned();
    if flag(&node["spec"], "unschedulable") {
        status.push_str(",SchedulingDisabled");
    }
    let mut roles: Vec<&str> = members(&node["metadata"], "labels")
        .filter_map(|(key, value)| match key.strip_prefix("node-role.kubernetes.io/") {
            Some(role) => Some(role),
            None if key == "kubernetes.io/role" => value.as_str(),
            None => None,
        })
        .filter(|role| !role.is_empty())
        .collect();
    roles.sort_unstable();
    roles.dedup();
    let mut kernel = or(str_field(info, "kernelVersion"), "<unknown>").to_owned();
    if !str_field(info, "architecture").is_empty() {
        kernel.push_str(&format!(" ({})", str_field(info, "architecture")));
    }
    vec![
        crate::kinds::text(node, &["metadata", "name"]).into(),
        status.into(),
        or(&roles.join(","), "<none>").into(),
        age::age(node, now).into(),
        str_field(info, "kubeletVersion").into(),
        address(node, "InternalIP").into(),
        address(node, "ExternalIP").into(),
        or(str_field(info, "osImage"), "<unknown>").into(),
        kernel.into(),
        or(str_field(info, "containerRuntimeVersion"), "<unknown>").into(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn node_cells_match_kubectl() {
        let node = json!({
            "metadata": {"name": "n1", "labels": {"node-role.kubernetes.io/worker": "", "node-role.kubernetes.io/": ""}},
            "spec": {"unschedulable": true},
            "status": {"conditions": [{"type": "Ready", "status": "False"}], "addresses": [{"type": "InternalIP", "address": "10.1.1.1"}],
                "nodeInfo": {"kubeletVersion": "v1.37.2", "kernelVersion": "6.1", "architecture": "amd64", "osImage": "Debian"}},
        });
        let shown: Vec<Value> = cells(&node, Timestamp::UNIX_EPOCH);
        assert_eq!(
            shown,
            [
                "n1",
                "NotReady,SchedulingDisabled",
                "worker",
                "<unknown>",
                "v1.37.2",
                "10.1.1.1",
                "<none>",
                "Debian",
                "6.1 (amd64)",
                "<unknown>"
            ]
        );
    }
}
