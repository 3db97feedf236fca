//! The description of a node.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::Quantity;
use trierarch_api::pod_resources::{self, Side};
use trierarch_console::duration;

use super::parts::{self, display_text, text, time};

/// The number of device pools that are listed by name.
const POOLS_MAX: usize = 10;
const ROLE_LABEL_PREFIX: &str = "node-role.kubernetes.io/";

/// Describes a node, without its events. `pods` lists the node's non-terminated pods, and `slices` its ResourceSlices.
pub fn describe(
    node: &Value,
    lease: Option<&Value>,
    pods: Option<&Value>,
    slices: Option<&Value>,
    now: Timestamp,
) -> String {
    let (spec, status) = (&node["spec"], &node["status"]);
    let mut out = format!("Name:\t{}\n", text(&node["metadata"]["name"]));
    out.push_str(&roles(node));
    out.push_str(&parts::labels(node));
    out.push_str(&parts::annotations("Annotations", &node["metadata"]["annotations"]));
    out.push_str(&format!(
        "CreationTimestamp:\t{}\n",
        time(&node["metadata"]["creationTimestamp"])
    ));
    out.push_str(&taints(&spec["taints"]));
    out.push_str(&format!("Unschedulable:\t{}\n", spec["unschedulable"] == true));
    match lease {
        Some(lease) => {
            let format_time = |value: &Value| value.as_str().map_or_else(|| "<unset>".to_owned(), duration::rfc1123);
            out.push_str(&format!(
                "Lease:\n  HolderIdentity:\t{}\n  AcquireTime:\t{}\n  RenewTime:\t{}\n",
                lease["spec"]["holderIdentity"].as_str().unwrap_or("<unset>"),
                format_time(&lease["spec"]["acquireTime"]),
                format_time(&lease["spec"]["renewTime"])
            ));
        }
        None => out.push_str(&format!(
            "Lease:\tFailed to get lease: leases.coordination.k8s.io {:?} not found\n",
            text(&node["metadata"]["name"])
        )),
    }
    out.push_str(&parts::probed_conditions(
        status,
        "LastHeartbeatTime",
        "lastHeartbeatTime",
    ));
    out.push_str("Addresses:\n");
    for address in status["addresses"].as_array().into_iter().flatten() {
        out.push_str(&format!(
            "  {}:\t{}\n",
            text(&address["type"]),
            text(&address["address"])
        ));
    }
    for (title, field) in [("Capacity", "capacity"), ("Allocatable", "allocatable")] {
        if let Some(map) = status[field].as_object().filter(|map| !map.is_empty()) {
            out.push_str(&format!("{title}:\n"));
            for (name, amount) in map {
                out.push_str(&format!("  {name}:\t{}\n", display_text(amount)));
            }
        }
    }
    out.extend(slices.map(device_pools));
    out.push_str(&system_info(&status["nodeInfo"]));
    if let Some(range) = spec["podCIDR"].as_str().filter(|range| !range.is_empty()) {
        out.push_str(&format!("PodCIDR:\t{range}\n"));
    }
    let ranges: Vec<&str> = spec["podCIDRs"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    if !ranges.is_empty() {
        out.push_str(&format!("PodCIDRs:\t{}\n", ranges.join(",")));
    }
    if let Some(id) = spec["providerID"].as_str().filter(|id| !id.is_empty()) {
        out.push_str(&format!("ProviderID:\t{id}\n"));
    }
    match pods {
        Some(pods) => out.push_str(&resources(status, pods, now)),
        None => out.push_str("Pods:\tnot authorized\n"),
    }
    out
}

fn roles(node: &Value) -> String {
    let mut roles: Vec<&str> = node["metadata"]["labels"]
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(key, value)| {
            if key == "kubernetes.io/role" {
                value.as_str()
            } else {
                key.strip_prefix(ROLE_LABEL_PREFIX)
            }
        })
        .filter(|role| !role.is_empty())
        .collect();
    roles.sort_unstable();
    roles.dedup();
    if roles.is_empty() {
        return "Roles:\t<none>\n".to_owned();
    }
    format!("Roles:\t{}\n", roles.join(","))
}

/// Counts the ResourceSlices and devices of each of the node's pools.
fn device_pools(slices: &Value) -> String {
    let mut pools = BTreeMap::<_, (usize, usize)>::new();
    for slice in parts::list(&slices["items"]) {
        let spec = &slice["spec"];
        let key = (text(&spec["driver"]), text(&spec["pool"]["name"]));
        let (slice_count, device_count) = pools.entry(key).or_default();
        *slice_count += 1;
        *device_count += parts::list(&spec["devices"]).len();
    }
    if pools.is_empty() {
        return String::new();
    }

    let mut out = "Node-Local ResourceSlices:\n".to_owned();
    out.push_str("  Driver\tPool\tSlices\tDevices\n  ------\t----\t------\t-------\n");
    for ((driver, pool), (slice_count, device_count)) in pools.iter().take(POOLS_MAX) {
        out.push_str(&format!("  {driver}\t{pool}\t{slice_count}\t{device_count}\n"));
    }
    if pools.len() > POOLS_MAX {
        out.push_str(&format!("  ...and {} more pools\n", pools.len() - POOLS_MAX));
    }
    out
}

fn system_info(info: &Value) -> String {
    let mut out = "System Info:\n".to_owned();
    for (title, field) in [
        ("Machine ID", "machineID"),
        ("System UUID", "systemUUID"),
        ("Boot ID", "bootID"),
        ("Kernel Version", "kernelVersion"),
        ("OS Image", "osImage"),
        ("Operating System", "operatingSystem"),
        ("Architecture", "architecture"),
        ("Container Runtime Version", "containerRuntimeVersion"),
        ("Kubelet Version", "kubeletVersion"),
    ] {
        out.push_str(&format!("  {title}:\t{}\n", text(&info[field])));
    }
    out
}

fn taints(list: &Value) -> String {
    let mut lines: Vec<(String, String)> = list
        .as_array()
        .into_iter()
        .flatten()
        .map(|taint| {
            let part = |field: &str| text(&taint[field]).to_owned();
            let (key, value, effect) = (part("key"), part("value"), part("effect"));
            let pair = if value.is_empty() {
                key.clone()
            } else {
                format!("{key}={value}")
            };
            (format!("{effect},{key}"), format!("{pair}:{effect}\n"))
        })
        .collect();
    if lines.is_empty() {
        return "Taints:\t<none>\n".to_owned();
    }
    lines.sort();
    format!(
        "Taints:\t{}",
        lines.into_iter().map(|(_, line)| line).collect::<Vec<_>>().join("\t")
    )
}

fn percent(amount: Quantity, total: Quantity) -> i64 {
    let (amount, total_millis) = (i128::from(amount.millis()), i128::from(total.millis()));
    if total_millis == 0 {
        0
    } else {
        i64::try_from(amount * 100 / total_millis).unwrap_or(i64::MAX)
    }
}

fn resources(status: &Value, pods: &Value, now: Timestamp) -> String {
    let allocatable = if status["allocatable"].as_object().is_some_and(|map| !map.is_empty()) {
        &status["allocatable"]
    } else {
        &status["capacity"]
    };
    let available = |name: &str| {
        display_text(&allocatable[name])
            .parse::<Quantity>()
            .unwrap_or(Quantity::ZERO)
    };
    let pods = pods["items"].as_array().map(Vec::as_slice).unwrap_or_default();
    let cell = |amount: Quantity, name: &str| format!("{amount} ({}%)", percent(amount, available(name)));
    let mut out = format!("Non-terminated Pods:\t({} in total)\n", pods.len());
    out.push_str("  Namespace\tName\t\tCPU Requests\tCPU Limits\tMemory Requests\tMemory Limits\tAge\n");
    out.push_str("  ---------\t----\t\t------------\t----------\t---------------\t-------------\t---\n");
    for pod in pods {
        out.push_str(&format!(
            "  {}\t{}\t\t{}\t{}\t{}\t{}\t{}\n",
            text(&pod["metadata"]["namespace"]),
            text(&pod["metadata"]["name"]),
            cell(pod_resources::total(&pod["spec"], Side::Requests, "cpu"), "cpu"),
            cell(pod_resources::total(&pod["spec"], Side::Limits, "cpu"), "cpu"),
            cell(pod_resources::total(&pod["spec"], Side::Requests, "memory"), "memory"),
            cell(pod_resources::total(&pod["spec"], Side::Limits, "memory"), "memory"),
            duration::age(&pod["metadata"]["creationTimestamp"], now)
        ));
    }
    out.push_str("Allocated resources:\n  (Total limits may be over 100 percent, i.e., overcommitted.)\n");
    out.push_str("  Resource\tRequests\tLimits\n  --------\t--------\t------\n");
    let total = |part: Side, name: &str| {
        pods.iter().fold(Quantity::ZERO, |sum, pod| {
            sum.plus(pod_resources::total(&pod["spec"], part, name))
        })
    };
    for name in ["cpu", "memory", "ephemeral-storage"] {
        out.push_str(&format!(
            "  {name}\t{}\t{}\n",
            cell(total(Side::Requests, name), name),
            cell(total(Side::Limits, name), name)
        ));
    }
    let names: Vec<&String> = allocatable.as_object().into_iter().flat_map(|map| map.keys()).collect();
    for name in names.iter().filter(|name| name.starts_with("hugepages-")) {
        out.push_str(&format!(
            "  {name}\t{}\t{}\n",
            cell(total(Side::Requests, name), name),
            cell(total(Side::Limits, name), name)
        ));
    }
    for name in names.iter().filter(|name| {
        !name.starts_with("hugepages-") && !["cpu", "memory", "ephemeral-storage", "pods"].contains(&name.as_str())
    }) {
        out.push_str(&format!(
            "  {name}\t{}\t{}\n",
            total(Side::Requests, name),
            total(Side::Limits, name)
        ));
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pods_request_is_its_container_sum_or_largest_init_container() {
        let container = |cpu: &str| json!({"resources": {"requests": {"cpu": cpu}}});
        let pod = json!({"spec": {"containers": [container("100m"), container("200m")], "initContainers": [container("250m"), container("1")]}});
        assert_eq!(
            pod_resources::total(&pod["spec"], Side::Requests, "cpu").to_string(),
            "1"
        );
        assert_eq!(
            pod_resources::total(
                &json!({"containers": [container("100m"), container("200m")]}),
                Side::Requests,
                "cpu"
            )
            .to_string(),
            "300m"
        );
        assert_eq!(
            percent("250m".parse().expect("a quantity"), "2".parse().expect("a quantity")),
            12
        );
        assert_eq!(
            taints(&json!([{"key": "b", "effect": "NoSchedule"}, {"key": "a", "value": "1", "effect": "NoExecute"}])),
            "Taints:\ta=1:NoExecute\n\tb:NoSchedule\n"
        );
    }
}
