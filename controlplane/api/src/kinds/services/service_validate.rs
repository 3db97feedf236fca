//! Validation of Services, with the same messages as upstream Kubernetes.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::contracts::exposure::{EXTERNAL_RULES_MAX, SOURCE_RANGES_ANNOTATION, source_ranges};
use crate::kinds::networking::addresses::{
    cidr_warnings, ip_warning, peer_cidr_errors, reject_special_address, validate_balancer_hostname,
};
use crate::kinds::networking::{check_if_not_empty, check_if_present};
use crate::kinds::own_annotations;
use crate::kinds::service::{TOPOLOGY_HINTS, TOPOLOGY_MODE};
use crate::kinds::{container_validate, scheduling_validate, service, service_families};
use crate::values::json::{count, has, items, number, str_field, texts};
use crate::values::names;
use crate::values::problem::{Path, Problems};

const TYPES: &[&str] = &["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];
const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];
const LOAD_BALANCER_ONLY: &str = "may only be used when `type` is 'LoadBalancer'";
const POLICIES: &[&str] = &["Cluster", "Local"];

/// Validates a Service without comparing it to an earlier version.
pub(crate) fn validate(service: &Value, problems: &mut Problems) {
    let (spec, path) = (&service["spec"], Path::new("spec"));
    let kind = str_field(spec, "type");
    let headless = spec["clusterIPs"] == json!(["None"]);
    validate_topology_mode(&service["metadata"]["annotations"], problems);
    if count(spec, "ports") == 0 && !headless && kind != "ExternalName" {
        problems.required(&path.child("ports"), "");
    }
    validate_type_specific_fields(spec, kind, headless, &path, problems);
    let mut seen = BTreeSet::new();
    for (index, port) in items(spec, "ports").enumerate() {
        validate_port(
            port,
            count(spec, "ports") > 1,
            &mut seen,
            &path.child("ports").index(index),
            problems,
        );
    }
    scheduling_validate::labels(spec, "selector", &path.child("selector"), problems);
    validate_session_affinity(spec, &path, problems);
    if kind != "ExternalName" {
        service_families::validate(spec, problems);
    }
    for (index, address) in items(spec, "externalIPs").enumerate() {
        let (text, at) = (
            address.as_str().unwrap_or_default(),
            path.child("externalIPs").index(index),
        );
        let errors = names::ip(text);
        if errors.is_empty() {
            reject_special_address(text, &at, problems);
        } else {
            problems.all_invalid(&at, text, errors);
        }
    }
    if !TYPES.contains(&kind) {
        if kind.is_empty() {
            problems.required(&path.child("type"), "");
        } else {
            problems.not_supported(&path.child("type"), kind, TYPES);
        }
    }
    validate_node_ports(spec, kind, &path, problems);
    reject_duplicate_ports(spec, &path, problems);
    validate_load_balancer(spec, kind, &path, problems);
    validate_traffic_policies(spec, &path, problems);
}

fn validate_topology_mode(annotations: &Value, problems: &mut Problems) {
    if let (Some(mode), Some(hints)) = (
        annotations[TOPOLOGY_MODE].as_str(),
        annotations[TOPOLOGY_HINTS].as_str(),
    ) && mode != hints
    {
        let path = Path::new("metadata").child("annotations").key(TOPOLOGY_MODE);
        problems.invalid(
            &path,
            mode,
            format!("must match annotations[{TOPOLOGY_HINTS}] when both are specified"),
        );
    }
}

fn validate_type_specific_fields(spec: &Value, kind: &str, headless: bool, path: &Path, problems: &mut Problems) {
    match kind {
        "LoadBalancer" | "NodePort" if headless => {
            let why = format!("may not be set to 'None' for {kind} services");
            problems.invalid(&path.child("clusterIPs").index(0), "None", why);
        }
        "ExternalName" => {
            if count(spec, "clusterIPs") > 0 {
                problems.forbidden(&path.child("clusterIPs"), "may not be set for ExternalName services");
            }
            for (field, error_field) in [("ipFamilies", "ipFamilies"), ("ipFamilyPolicy", "ipFamilyPolicy")] {
                if has(spec, field) && (count(spec, field) > 0 || spec[field].is_string()) {
                    problems.forbidden(&path.child(error_field), "may not be set for ExternalName services");
                }
            }
            let name = str_field(spec, "externalName");
            let name = name.strip_suffix('.').unwrap_or(name);
            if name.is_empty() {
                problems.required(&path.child("externalName"), "");
            } else {
                problems.all_invalid(&path.child("externalName"), name, names::dns_subdomain(name));
            }
        }
        _ => {}
    }
}

fn validate_port<'a>(
    port: &'a Value,
    has_several_ports: bool,
    seen: &mut BTreeSet<&'a str>,
    at: &Path,
    problems: &mut Problems,
) {
    match str_field(port, "name") {
        "" if has_several_ports => problems.required(&at.child("name"), ""),
        "" => {}
        name => {
            problems.all_invalid(&at.child("name"), name, names::dns_label(name));
            if !seen.insert(name) {
                problems.duplicate(&at.child("name"), name);
            }
        }
    }
    let value = number(port, "port");
    problems.all_invalid(&at.child("port"), value, names::port_number(value));
    match str_field(port, "protocol") {
        "" => problems.required(&at.child("protocol"), ""),
        protocol if !PROTOCOLS.contains(&protocol) => {
            problems.not_supported(&at.child("protocol"), protocol, PROTOCOLS)
        }
        _ => {}
    }
    container_validate::port(&port["targetPort"], &at.child("targetPort"), problems);
    check_if_present(port, "appProtocol", names::qualified_name, at, problems);
}

fn validate_session_affinity(spec: &Value, path: &Path, problems: &mut Problems) {
    const KINDS: &[&str] = &["ClientIP", "None"];
    const SECONDS_MAX: i64 = 86_400;
    let affinity = str_field(spec, "sessionAffinity");
    match affinity {
        "" => problems.required(&path.child("sessionAffinity"), ""),
        other if !KINDS.contains(&other) => problems.not_supported(&path.child("sessionAffinity"), other, KINDS),
        _ => {}
    }
    let at = path.child("sessionAffinityConfig");
    let seconds = &spec["sessionAffinityConfig"]["clientIP"]["timeoutSeconds"];
    if affinity == "ClientIP" {
        let at = at.child("clientIP").child("timeoutSeconds");
        match seconds.as_i64() {
            None => problems.required(&at, format!("when session affinity type is {affinity}")),
            Some(seconds) if !(1..=SECONDS_MAX).contains(&seconds) => {
                problems.invalid(
                    &at,
                    seconds,
                    format!("must be greater than 0 and less than {SECONDS_MAX}"),
                );
            }
            Some(_) => {}
        }
    } else if affinity == "None" && has(spec, "sessionAffinityConfig") {
        problems.forbidden(&at, format!("must not be set when session affinity is {affinity}"));
    }
}

fn validate_node_ports(spec: &Value, kind: &str, path: &Path, problems: &mut Problems) {
    let requests = || {
        items(spec, "ports")
            .enumerate()
            .filter(|(_, port)| number(port, "nodePort") != 0)
    };
    let at = |index| path.child("ports").index(index).child("nodePort");
    for (index, _) in requests().filter(|_| kind == "ClusterIP") {
        problems.forbidden(&at(index), "may not be used when `type` is 'ClusterIP'");
    }
    let mut seen = BTreeSet::new();
    for (index, port) in requests() {
        if !seen.insert((str_field(port, "protocol"), number(port, "nodePort"))) {
            problems.duplicate(&at(index), number(port, "nodePort"));
        }
    }
}

fn reject_duplicate_ports(spec: &Value, path: &Path, problems: &mut Problems) {
    let mut seen = BTreeSet::new();
    for (index, port) in items(spec, "ports").enumerate() {
        if !seen.insert((str_field(port, "protocol"), number(port, "port"))) {
            problems.duplicate(&path.child("ports").index(index), port.clone());
        }
    }
}

fn validate_load_balancer(spec: &Value, kind: &str, path: &Path, problems: &mut Problems) {
    let (is_load_balancer, ranges) = (kind == "LoadBalancer", path.child("LoadBalancerSourceRanges"));
    if count(spec, "loadBalancerSourceRanges") > 0 {
        if !is_load_balancer {
            problems.forbidden(&ranges, LOAD_BALANCER_ONLY);
        }
        for (index, range) in items(spec, "loadBalancerSourceRanges").enumerate() {
            let text = range.as_str().unwrap_or_default().trim();
            problems.all_invalid(&ranges.index(index), text, peer_cidr_errors(text));
        }
    }
    if has(spec, "allocateLoadBalancerNodePorts") && !is_load_balancer {
        problems.forbidden(&path.child("allocateLoadBalancerNodePorts"), LOAD_BALANCER_ONLY);
    }
    if is_load_balancer && !has(spec, "allocateLoadBalancerNodePorts") {
        problems.required(&path.child("allocateLoadBalancerNodePorts"), "");
    }
    let class = str_field(spec, "loadBalancerClass");
    if has(spec, "loadBalancerClass") {
        if !is_load_balancer {
            problems.forbidden(&path.child("loadBalancerClass"), LOAD_BALANCER_ONLY);
        } else {
            problems.all_invalid(&path.child("loadBalancerClass"), class, names::qualified_name(class));
        }
    }
}

fn validate_traffic_policies(spec: &Value, path: &Path, problems: &mut Problems) {
    let external = str_field(spec, "externalTrafficPolicy");
    if service::externally_accessible(spec) {
        if external.is_empty() {
            problems.required(&path.child("externalTrafficPolicy"), "");
        } else if !POLICIES.contains(&external) {
            problems.not_supported(&path.child("externalTrafficPolicy"), external, POLICIES);
        }
    } else if !external.is_empty() {
        problems.invalid(
            &path.child("externalTrafficPolicy"),
            external,
            "may only be set for externally-accessible services",
        );
    }
    let health = number(spec, "healthCheckNodePort");
    let local = str_field(spec, "type") == "LoadBalancer" && external == "Local";
    if health != 0 && !local {
        let why = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        problems.invalid(&path.child("healthCheckNodePort"), health, why);
    }
    let internal = str_field(spec, "internalTrafficPolicy");
    if has(spec, "internalTrafficPolicy") && !POLICIES.contains(&internal) {
        problems.not_supported(&path.child("internalTrafficPolicy"), internal, POLICIES);
    }
    const DISTRIBUTIONS: &[&str] = &["PreferClose", "PreferSameZone", "PreferSameNode"];
    if has(spec, "trafficDistribution") && !DISTRIBUTIONS.contains(&str_field(spec, "trafficDistribution")) {
        problems.not_supported(
            &path.child("trafficDistribution"),
            str_field(spec, "trafficDistribution"),
            DISTRIBUTIONS,
        );
    }
}

/// Validates the annotation with source ranges, and the number of rules that the Service needs on each node. Earlier
/// releases checked neither, so an update may keep what `old` has.
pub(crate) fn validate_exposure(new: &Value, old: &Value, problems: &mut Problems) {
    own_annotations::validate("Service", new, old, problems);

    let [annotation, old_annotation] = [new, old].map(|of| &of["metadata"]["annotations"][SOURCE_RANGES_ANNOTATION]);
    let [ranges, old_ranges] = [(new, annotation), (old, old_annotation)].map(|(service, annotation)| {
        let field = texts(&service["spec"], "loadBalancerSourceRanges");
        source_ranges(field, annotation.as_str().unwrap_or_default())
    });
    if annotation.is_string() && count(&new["spec"], "loadBalancerSourceRanges") == 0 {
        let path = Path::new("metadata").child("annotations").key(SOURCE_RANGES_ANNOTATION);
        let is_changed = annotation != old_annotation;
        if new["spec"]["type"] != "LoadBalancer" && (is_changed || old["spec"]["type"] == "LoadBalancer") {
            problems.forbidden(&path, LOAD_BALANCER_ONLY);
        }
        for range in ranges.iter().filter(|_| is_changed) {
            problems.all_invalid(&path, *range, peer_cidr_errors(range));
        }
    }
    let [rules, old_rules] = [(new, ranges), (old, old_ranges)].map(|(service, ranges)| {
        count(&service["spec"], "ports") * (count(&service["spec"], "externalIPs") + ranges.len())
    });
    if rules > EXTERNAL_RULES_MAX.max(old_rules) {
        let why = format!(
            "the number of ports times the number of external IPs and source ranges is {rules}, and may not be more \
             than {EXTERNAL_RULES_MAX}"
        );
        problems.forbidden(&Path::new("spec").child("ports"), why);
    }
}

/// Validates an update of a Service.
pub(crate) fn validate_update(new: &Value, old: &Value, problems: &mut Problems) {
    validate_exposure(new, old, problems);
    let (before, after) = (&old["spec"], &new["spec"]);
    service_families::validate_update(after, before, problems);
    let class = |spec: &Value| (str_field(spec, "type") == "LoadBalancer").then(|| spec["loadBalancerClass"].clone());
    if let (Some(old_class), Some(new_class)) = (class(before), class(after))
        && old_class != new_class
    {
        problems.invalid(
            &Path::new("spec").child("loadBalancerClass"),
            new_class,
            "may not change once set",
        );
    }
    if [before, after].into_iter().all(service::needs_health_port)
        && before["healthCheckNodePort"] != after["healthCheckNodePort"]
    {
        problems.forbidden(&Path::new("spec").child("healthCheckNodePort"), "field is immutable");
    }
}

/// Validates an update of a Service's status.
pub(crate) fn validate_status(new: &Value, _: &Value, problems: &mut Problems) {
    let path = Path::new("status").child("loadBalancer").child("ingress");
    let ingress = &new["status"]["loadBalancer"];
    if count(ingress, "ingress") > 0 && str_field(&new["spec"], "type") != "LoadBalancer" {
        problems.forbidden(&path, "may only be used when `spec.type` is 'LoadBalancer'");
        return;
    }
    for (index, entry) in items(ingress, "ingress").enumerate() {
        let at = path.index(index);
        check_if_not_empty(entry, "ip", names::ip, &at, problems);
        match (str_field(entry, "ip"), entry["ipMode"].as_str()) {
            ("", Some(_)) => problems.forbidden(&at.child("ipMode"), "may not be specified when `ip` is not set"),
            ("", None) | (_, Some("Proxy" | "VIP")) => {}
            (_, None) => problems.required(&at.child("ipMode"), "must be specified when `ip` is set"),
            (_, Some(mode)) => problems.not_supported(&at.child("ipMode"), mode, &["Proxy", "VIP"]),
        }
        validate_balancer_hostname(entry, &at, problems);
    }
}

/// Returns warnings about settings that are valid but ignored or deprecated.
pub(crate) fn warnings(service: &Value) -> Vec<String> {
    let spec = &service["spec"];
    let mut out = Vec::new();
    let (headless, kind) = (str_field(spec, "clusterIP") == "None", str_field(spec, "type"));
    if has(&service["metadata"]["annotations"], TOPOLOGY_HINTS) {
        out.push(format!(
            "annotation {TOPOLOGY_HINTS} is deprecated, please use {TOPOLOGY_MODE} instead"
        ));
    }
    if headless {
        if !str_field(spec, "loadBalancerIP").is_empty() {
            out.push("spec.loadBalancerIP is ignored for headless services".to_owned());
        }
        if count(spec, "externalIPs") > 0 {
            out.push("spec.externalIPs is ignored for headless services".to_owned());
        }
        if str_field(spec, "sessionAffinity") != "None" && !str_field(spec, "sessionAffinity").is_empty() {
            out.push("spec.SessionAffinity is ignored for headless services".to_owned());
        }
    }
    for (index, address) in texts(spec, "externalIPs").enumerate() {
        out.extend(ip_warning(format_args!("spec.externalIPs[{index}]"), address));
    }
    if count(spec, "externalIPs") > 0 && !headless && kind != "ExternalName" {
        out.push("spec.externalIPs is deprecated and may no longer be implemented in some clusters".to_owned());
    }
    out.extend(ip_warning(
        format_args!("spec.loadBalancerIP"),
        str_field(spec, "loadBalancerIP"),
    ));
    for (index, range) in texts(spec, "loadBalancerSourceRanges").enumerate() {
        out.extend(cidr_warnings(
            &Path::new("spec").child("loadBalancerSourceRanges").index(index),
            range,
        ));
    }
    if count(spec, "externalIPs") > 0 && kind == "ExternalName" {
        out.push("spec.externalIPs is ignored when spec.type is \"ExternalName\"".to_owned());
    }
    if !str_field(spec, "externalName").is_empty() && kind != "ExternalName" {
        out.push("spec.externalName is ignored when spec.type is not \"ExternalName\"".to_owned());
    }
    if str_field(spec, "trafficDistribution") == "PreferClose" {
        out.push("spec.trafficDistribution: \"PreferClose\" is deprecated; use \"PreferSameZone\"".to_owned());
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_range_annotation_and_the_number_of_external_rules_are_validated() {
        let annotated = |kind: &str, ranges: &str| json!({"metadata": {"annotations": {SOURCE_RANGES_ANNOTATION: ranges}}, "spec": {"type": kind}});
        let wide = |addresses: usize| json!({"spec": {"ports": vec![0; 128], "externalIPs": vec![0; addresses]}});
        for (service, errors) in [
            (annotated("LoadBalancer", " 10.0.0.0/8 , ::/0"), 0),
            (annotated("LoadBalancer", "10.0.0.0/8,office"), 1),
            (annotated("ClusterIP", "10.0.0.0/8"), 1),
            (wide(128), 0),
            (wide(129), 1),
        ] {
            for (old, expected) in [(&Value::Null, errors), (&service, 0)] {
                let mut problems = Problems::default();
                validate_exposure(&service, old, &mut problems);
                assert_eq!(problems.0.len(), expected, "{service}");
            }
        }
    }

    #[test]
    fn errors_are_grouped_by_port() {
        let service = json!({"spec": {"type": "ClusterIP", "sessionAffinity": "None", "clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1"],
            "ports": [{"name": "a", "port": 1, "targetPort": 1, "protocol": "TCP"}, {"name": "a", "port": 0, "targetPort": 1, "protocol": "TCP"},
                {"port": 3, "targetPort": 1, "protocol": "TCP"}]}});
        let mut problems = Problems::default();
        validate(&service, &mut problems);
        let paths: Vec<&str> = problems.0.iter().map(|problem| problem.path.as_str()).collect();
        assert_eq!(
            paths,
            ["spec.ports[1].name", "spec.ports[1].port", "spec.ports[2].name"]
        );
    }
}
