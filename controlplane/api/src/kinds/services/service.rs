//! Defaults, update handling and table columns for Service. The API server allocates IP addresses and node ports; this
//! module handles what depends only on the object.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde_json::{Value, json};

pub use crate::deprecated::kinds_service::*;
pub use crate::kinds::service_families::settle_families_in;
use crate::kinds::service_validate;
use crate::model::rules::{AGE_COLUMN, Column, NAME_COLUMN, NameRule, RequestFacts, Rules, copy_field, keep_status};
use crate::values::age;
use crate::values::json::{
    count, ensure_object, fill, has, items, items_mut, label_text, number, object_field_mut, or, set, str_field, unset,
};

/// The annotation whose value `Auto` distributes a Service's endpoints over the zones.
pub const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";
/// The former name of [`TOPOLOGY_MODE`].
pub const TOPOLOGY_HINTS: &str = "service.kubernetes.io/topology-aware-hints";

/// The rules for Service.
pub const RULES: Rules = Rules {
    default,
    prepare_create,
    prepare_update,
    validate: service_validate::validate,
    validate_create: |service, problems| service_validate::validate_exposure(service, &Value::Null, problems),
    validate_update: service_validate::validate_update,
    validate_status: service_validate::validate_status,
    warnings: service_validate::warnings,
    warns_on_every_update: true,
    columns: &[
        NAME_COLUMN,
        Column::new("Type", "string", "How the Service is exposed."),
        Column::new("Cluster-IP", "string", "The Service's address inside the cluster."),
        Column::new(
            "External-IP",
            "string",
            "Addresses at which nodes accept traffic for the Service.",
        ),
        Column::new("Port(s)", "string", "The ports that the Service exposes."),
        AGE_COLUMN,
        Column::wide(
            "Selector",
            "string",
            "The labels of the pods that receive the Service's traffic.",
        ),
    ],
    cells,
    own_fields: true,
    field: |service, name| match name {
        "spec.clusterIP" => Some(str_field(&service["spec"], "clusterIP").to_owned()),
        "spec.type" => Some(str_field(&service["spec"], "type").to_owned()),
        _ => None,
    },
    name: NameRule::DnsLabel,
    create_on_update: true,
    ..Rules::PLAIN
};

/// Returns whether clients outside the cluster can reach the Service.
pub(crate) fn externally_accessible(spec: &Value) -> bool {
    match str_field(spec, "type") {
        "LoadBalancer" | "NodePort" => true,
        "ClusterIP" => count(spec, "externalIPs") > 0,
        _ => false,
    }
}

fn needs_cluster_ip(spec: &Value) -> bool {
    str_field(spec, "type") != "ExternalName"
}

/// Returns whether the Service's ports need node ports.
pub fn needs_node_port(spec: &Value) -> bool {
    match str_field(spec, "type") {
        "NodePort" => true,
        "LoadBalancer" => spec.get("allocateLoadBalancerNodePorts") != Some(&Value::Bool(false)),
        _ => false,
    }
}

/// Returns whether the Service needs a `healthCheckNodePort`.
pub fn needs_health_port(spec: &Value) -> bool {
    str_field(spec, "type") == "LoadBalancer" && str_field(spec, "externalTrafficPolicy") == "Local"
}

fn default(service: &mut Value) {
    let spec = ensure_object(service, "spec");
    fill(spec, "sessionAffinity", "None");
    match str_field(spec, "sessionAffinity") {
        "None" => {
            unset(spec, "sessionAffinityConfig");
        }
        "ClientIP" if !has(&spec["sessionAffinityConfig"]["clientIP"], "timeoutSeconds") => {
            set(
                spec,
                "sessionAffinityConfig",
                json!({"clientIP": {"timeoutSeconds": 10800}}),
            );
        }
        _ => {}
    }
    // The indexing above may have left a null value.
    if spec.get("sessionAffinityConfig").is_some_and(Value::is_null) {
        unset(spec, "sessionAffinityConfig");
    }
    fill(spec, "type", "ClusterIP");
    for port in items_mut(spec, "ports") {
        fill(port, "protocol", "TCP");
        let target = &port["targetPort"];
        if target.is_null() || target == &json!(0) || target == &json!("") {
            let number = number(port, "port");
            set(port, "targetPort", number);
        }
    }
    if externally_accessible(spec) {
        fill(spec, "externalTrafficPolicy", "Cluster");
    }
    let kind = str_field(spec, "type").to_owned();
    if matches!(kind.as_str(), "ClusterIP" | "NodePort" | "LoadBalancer") && !has(spec, "internalTrafficPolicy") {
        set(spec, "internalTrafficPolicy", "Cluster");
    }
    if kind == "LoadBalancer" {
        fill(spec, "allocateLoadBalancerNodePorts", true);
        if let Some(balancer) =
            object_field_mut(service, "status").and_then(|status| object_field_mut(status, "loadBalancer"))
        {
            for ingress in items_mut(balancer, "ingress") {
                if !str_field(ingress, "ip").is_empty() && !has(ingress, "ipMode") {
                    set(ingress, "ipMode", "VIP");
                }
            }
        }
    }
}

fn prepare_create(service: &mut Value, _: &RequestFacts) {
    set(service, "status", json!({"loadBalancer": {}}));
    let spec = ensure_object(service, "spec");
    default_cluster_ips(spec);
    drop_internal_policy(spec);
}

/// Sets `clusterIPs` from `clusterIP` if only `clusterIP` is specified.
fn default_cluster_ips(spec: &mut Value) {
    let single = str_field(spec, "clusterIP").to_owned();
    if !single.is_empty() && count(spec, "clusterIPs") == 0 {
        set(spec, "clusterIPs", json!([single]));
    }
}

/// Removes `internalTrafficPolicy` from an ExternalName Service. An invalid value is left for validation.
fn drop_internal_policy(spec: &mut Value) {
    if !needs_cluster_ip(spec) && matches!(str_field(spec, "internalTrafficPolicy"), "Cluster" | "Local") {
        unset(spec, "internalTrafficPolicy");
    }
}

fn is_field_equal(left: &Value, right: &Value, key: &str) -> bool {
    left.get(key).filter(|value| !value.is_null()) == right.get(key).filter(|value| !value.is_null())
}

fn node_ports(spec: &Value) -> BTreeSet<i64> {
    items(spec, "ports")
        .map(|port| number(port, "nodePort"))
        .filter(|port| *port != 0)
        .collect()
}

fn prepare_update(new: &mut Value, old: &Value, facts: &RequestFacts) {
    keep_status(new, old, facts);
    let before = &old["spec"];
    let spec = ensure_object(new, "spec");
    copy_allocated_values(spec, before);
    sync_cluster_ips(spec, before);
    drop_type_dependent_fields(spec, before);
    drop_internal_policy(spec);
    if str_field(spec, "type") != "LoadBalancer"
        && let Some(status) = object_field_mut(new, "status")
    {
        set(status, "loadBalancer", json!({}));
    }
}

/// Copies server-allocated values from the old spec, because a client that sends the whole object may omit them.
fn copy_allocated_values(spec: &mut Value, before: &Value) {
    if needs_cluster_ip(before) && needs_cluster_ip(spec) {
        if str_field(spec, "clusterIP").is_empty() {
            copy_field(spec, before, "clusterIP");
        }
        if count(spec, "clusterIPs") == 0 {
            copy_field(spec, before, "clusterIPs");
        }
    }
    if needs_node_port(before) && needs_node_port(spec) {
        let used = node_ports(spec);
        let unused = items(before, "ports").filter(|port| !used.contains(&number(port, "nodePort")));
        let by_name = BTreeMap::from_iter(unused.map(|port| (str_field(port, "name"), number(port, "nodePort"))));
        for port in items_mut(spec, "ports").filter(|port| number(port, "nodePort") == 0) {
            let before = by_name.get(str_field(port, "name")).copied();
            if let Some(node_port) = before.filter(|node_port| *node_port != 0) {
                set(port, "nodePort", node_port);
            }
        }
    }
    if needs_health_port(before)
        && needs_health_port(spec)
        && number(spec, "healthCheckNodePort") == 0
        && has(before, "healthCheckNodePort")
    {
        set(spec, "healthCheckNodePort", before["healthCheckNodePort"].clone());
    }
}

/// Updates `clusterIPs` for a client that changed only `clusterIP`.
fn sync_cluster_ips(spec: &mut Value, before: &Value) {
    let (single, single_before) = (str_field(spec, "clusterIP").to_owned(), str_field(before, "clusterIP"));
    if single == single_before && count(spec, "clusterIPs") == 0 {
        copy_field(spec, before, "clusterIPs");
    }
    if single != single_before && is_field_equal(spec, before, "clusterIPs") {
        if single.is_empty() {
            unset(spec, "clusterIPs");
        } else {
            set(spec, "clusterIPs", json!([single]));
        }
    }
}

fn drop_type_dependent_fields(spec: &mut Value, before: &Value) {
    if needs_cluster_ip(before) && !needs_cluster_ip(spec) {
        if is_field_equal(spec, before, "clusterIP") && is_field_equal(spec, before, "clusterIPs") {
            unset(spec, "clusterIP");
            unset(spec, "clusterIPs");
        }
        for key in ["ipFamilies", "ipFamilyPolicy"] {
            if is_field_equal(spec, before, key) {
                unset(spec, key);
            }
        }
    }
    let may_have_node_ports = |spec: &Value| matches!(str_field(spec, "type"), "NodePort" | "LoadBalancer");
    if may_have_node_ports(before) && !may_have_node_ports(spec) && node_ports(spec).is_subset(&node_ports(before)) {
        for port in items_mut(spec, "ports") {
            unset(port, "nodePort");
        }
    }
    if needs_health_port(before) && !needs_health_port(spec) && is_field_equal(spec, before, "healthCheckNodePort") {
        unset(spec, "healthCheckNodePort");
    }
    if str_field(before, "type") == "LoadBalancer" && str_field(spec, "type") != "LoadBalancer" {
        for key in ["allocateLoadBalancerNodePorts", "loadBalancerClass"] {
            if is_field_equal(spec, before, key) {
                unset(spec, key);
            }
        }
    }
    if externally_accessible(before)
        && !externally_accessible(spec)
        && is_field_equal(spec, before, "externalTrafficPolicy")
    {
        unset(spec, "externalTrafficPolicy");
    }
}

fn external_ip(service: &Value) -> String {
    let spec = &service["spec"];
    let external_ips: Vec<&str> = items(spec, "externalIPs").filter_map(Value::as_str).collect();
    match str_field(spec, "type") {
        "ClusterIP" | "NodePort" => or(&external_ips.join(","), "<none>").to_owned(),
        "LoadBalancer" => {
            let mut all: Vec<&str> = items(&service["status"]["loadBalancer"], "ingress")
                .map(|ingress| or(str_field(ingress, "ip"), str_field(ingress, "hostname")))
                .filter(|text| !text.is_empty())
                .collect();
            all.extend(external_ips);
            or(&all.join(","), "<pending>").to_owned()
        }
        "ExternalName" => str_field(spec, "externalName").to_owned(),
        _ => "<unknown>".to_owned(),
    }
}

fn cells(service: &Value, now: Timestamp) -> Vec<Value> {
    let spec = &service["spec"];
    let ports = items(spec, "ports")
        .map(|port| match number(port, "nodePort") {
            0 => format!("{}/{}", number(port, "port"), str_field(port, "protocol")),
            node_port => format!("{}:{node_port}/{}", number(port, "port"), str_field(port, "protocol")),
        })
        .collect::<Vec<_>>()
        .join(",");
    vec![
        crate::kinds::text(service, &["metadata", "name"]).into(),
        str_field(spec, "type").into(),
        spec["clusterIPs"][0].as_str().unwrap_or("<none>").into(),
        external_ip(service).into(),
        or(&ports, "<none>").into(),
        age::age(service, now).into(),
        label_text(&spec["selector"]).into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts() -> RequestFacts {
        RequestFacts {
            user: "u".to_owned(),
            groups: Vec::new(),
            now: Timestamp::UNIX_EPOCH,
        }
    }

    #[test]
    fn service_defaults_are_applied_idempotently() {
        let mut service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}], "type": "NodePort"}});
        default(&mut service);
        let once = service.clone();
        default(&mut service);
        assert_eq!(service, once);
        assert_eq!(
            once["spec"],
            json!({"ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}], "type": "NodePort", "sessionAffinity": "None",
                "externalTrafficPolicy": "Cluster", "internalTrafficPolicy": "Cluster"})
        );
    }

    #[test]
    fn an_update_without_the_allocated_values_keeps_them() {
        let old = json!({"spec": {"type": "NodePort", "clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5"], "ipFamilies": ["IPv4"],
            "ipFamilyPolicy": "SingleStack", "ports": [{"port": 80, "protocol": "TCP", "nodePort": 30001}]}, "status": {"loadBalancer": {}}});
        let mut new = json!({"spec": {"type": "NodePort", "ports": [{"port": 80, "protocol": "TCP"}, {"name": "b", "port": 81}]}});
        prepare_update(&mut new, &old, &facts());
        assert_eq!(new["spec"]["clusterIP"], "10.96.0.5");
        assert_eq!(new["spec"]["ports"][0]["nodePort"], 30001);
        assert!(new["spec"]["ports"][1].get("nodePort").is_none());
    }

    #[test]
    fn changing_the_type_drops_fields_that_no_longer_apply() {
        let old = json!({"spec": {"type": "NodePort", "clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5"], "ipFamilies": ["IPv4"],
            "ipFamilyPolicy": "SingleStack", "externalTrafficPolicy": "Cluster", "ports": [{"port": 80, "protocol": "TCP", "nodePort": 30001}]}});
        let mut new = old.clone();
        new["spec"]["type"] = json!("ExternalName");
        new["spec"]["externalName"] = json!("example.com");
        prepare_update(&mut new, &old, &facts());
        assert_eq!(
            new["spec"],
            json!({"type": "ExternalName", "externalName": "example.com", "ports": [{"port": 80, "protocol": "TCP"}]})
        );
    }
}
