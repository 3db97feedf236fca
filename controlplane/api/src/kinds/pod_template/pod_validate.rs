//! Validates Pods, with upstream's messages.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::kinds::container_validate::{self as container, PodContext, is_false, one_of};
use crate::kinds::field::Field;
use crate::kinds::pod::{annotations, os, resources};
use crate::kinds::{scheduling_validate as scheduling, volume_validate as volume};
use crate::values::json::{by_name, count, flag, has, items, number, str_field};
use crate::values::names;
use crate::values::problem::{Path, Problems};

/// Validates a pod.
pub(crate) fn validate(pod: &Value, problems: &mut Problems) {
    let path = Path::new("spec");
    annotations::validate(pod, &Value::Null, "metadata", problems);
    validate_spec(&pod["spec"], &path, true, problems);
    for list in ["containers", "initContainers"] {
        for (index, found) in items(&pod["spec"], list).enumerate() {
            container::validate_pod_only_rules(found, &path.child(list).index(index), problems);
        }
    }
}

/// Runs the additional checks for a new pod.
pub(crate) fn validate_create(pod: &Value, problems: &mut Problems) {
    volume::ephemeral_claim_names(pod, problems);
    if count(&pod["spec"], "ephemeralContainers") > 0 {
        problems.forbidden(
            &Path::new("spec").child("ephemeralContainers"),
            "cannot be set on create",
        );
    }
    let spec = Field::of(pod, "spec");
    if spec.has("nodeName") && spec.has("schedulingGates") {
        spec.get("nodeName")
            .forbidden("cannot be set until all schedulingGates have been cleared", problems);
    }
    if spec.has("resourceClaims") && annotations::is_mirror(pod) {
        problems.forbidden(
            &crate::kinds::field::whole_object(),
            "static pods do not support resource claims",
        );
    }
    annotations::validate_profiles_agree(Field::root(pod), problems);
}

/// Validates the spec of a pod, or of a template if `is_pod` is false.
pub(crate) fn validate_spec(spec: &Value, path: &Path, is_pod: bool, problems: &mut Problems) {
    let volumes = volume::volumes(spec, path, problems);
    let field = Field::at(spec, path);
    let context = PodContext {
        spec,
        claims: &resources::validate_claims(field, problems),
        volumes: &volumes,
    };
    container::containers(&context, path, problems);
    container::init_containers(&context, path, problems);
    container::ephemeral_containers(&context, path, problems);
    resources::validate_pod_level(field, context.claims, problems);
    validate_host_network(spec, path, is_pod, problems);
    one_of(spec, "restartPolicy", &["Always", "OnFailure", "Never"], path, problems);
    one_of(
        spec,
        "dnsPolicy",
        &["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"],
        path,
        problems,
    );
    scheduling::labels(spec, "nodeSelector", &path.child("nodeSelector"), problems);
    validate_security_context(&spec["securityContext"], &path.child("securityContext"), problems);
    validate_host_sysctls(field, problems);
    if flag(spec, "shareProcessNamespace") && flag(spec, "hostPID") {
        problems.invalid(
            &path.child("shareProcessNamespace"),
            true,
            "ShareProcessNamespace and HostPID cannot both be enabled",
        );
    }
    scheduling::affinity(&spec["affinity"], &path.child("affinity"), problems);
    validate_dns_config(spec, &path.child("dnsConfig"), problems);
    validate_gates(spec, path, problems);
    scheduling::topology_spread(spec, &path.child("topologySpreadConstraints"), problems);
    os::validate_host_process(field, problems);
    validate_host_users(spec, path, problems);
    validate_hostname_override(field, problems);
    validate_names_and_deadline(spec, path, problems);
    scheduling::tolerations(spec, &path.child("tolerations"), problems);
    for (index, alias) in items(spec, "hostAliases").enumerate() {
        let at = path.child("hostAliases").index(index);
        problems.all_invalid(
            &at.child("ip"),
            str_field(alias, "ip"),
            names::ip(str_field(alias, "ip")),
        );
        for (position, name) in items(alias, "hostnames").enumerate() {
            let text = name.as_str().unwrap_or_default();
            problems.all_invalid(&at.child("hostnames").index(position), text, names::dns_subdomain(text));
        }
    }
    validate_classes_and_overhead(spec, path, problems);
    os::validate(field, problems);
    validate_env_file_volumes(field, problems);
}

fn validate_host_network(spec: &Value, path: &Path, is_pod: bool, problems: &mut Problems) {
    if !flag(spec, "hostNetwork") {
        return;
    }
    for (index, container) in items(spec, "containers").enumerate() {
        for (position, port) in items(container, "ports").enumerate() {
            let (host, container_port) = (number(port, "hostPort"), number(port, "containerPort"));
            if (is_pod || host != 0) && host != container_port {
                let at = path
                    .child("containers")
                    .index(index)
                    .child("ports")
                    .index(position)
                    .child("hostPort");
                problems.invalid(&at, host, "must match `containerPort` when `hostNetwork` is true");
            }
        }
    }
}

fn validate_security_context(context: &Value, path: &Path, problems: &mut Problems) {
    if !context.is_object() {
        return;
    }
    for field in ["fsGroup", "runAsUser", "runAsGroup"] {
        container::validate_id(context, field, path, problems);
    }
    for (index, group) in items(context, "supplementalGroups").enumerate() {
        let number = group.as_i64().unwrap_or(0);
        if !(0..=i64::from(i32::MAX)).contains(&number) {
            let why = names::range_error(0, i64::from(i32::MAX));
            problems.invalid(&path.child("supplementalGroups").index(index), number, why);
        }
    }
    let mut seen = BTreeSet::new();
    for (index, sysctl) in items(context, "sysctls").enumerate() {
        let (name, at) = (
            str_field(sysctl, "name"),
            path.child("sysctls").index(index).child("name"),
        );
        if name.is_empty() {
            problems.required(&at, "");
        } else if !is_sysctl(name) {
            const REGEX: &str = "^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";
            problems.invalid(
                &at,
                name,
                format!("must have at most 253 characters and match regex {REGEX}"),
            );
        } else if !seen.insert(name) {
            problems.duplicate(&at, name);
        }
    }
    for (field, supported) in [
        ("fsGroupChangePolicy", &["Always", "OnRootMismatch"][..]),
        ("supplementalGroupsPolicy", &["Merge", "Strict"]),
        ("seLinuxChangePolicy", &["MountOption", "Recursive"]),
    ] {
        if has(context, field) && !supported.contains(&str_field(context, field)) {
            problems.not_supported(&path.child(field), str_field(context, field), supported);
        }
    }
    container::profiles(context, path, problems);
}

fn is_sysctl(name: &str) -> bool {
    let is_valid_segment = |text: &str| {
        let is_alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let bytes = text.as_bytes();
        match (bytes.first(), bytes.last()) {
            (Some(first), Some(last)) => {
                is_alphanumeric(*first)
                    && is_alphanumeric(*last)
                    && bytes
                        .iter()
                        .all(|byte| is_alphanumeric(*byte) || matches!(byte, b'-' | b'_'))
            }
            _ => false,
        }
    };
    name.len() <= 253 && name.split(['.', '/']).all(is_valid_segment)
}

fn validate_dns_config(spec: &Value, path: &Path, problems: &mut Problems) {
    const SERVERS_MAX: usize = 3;
    const SEARCHES_MAX: usize = 32;
    const SEARCH_CHARACTERS_MAX: usize = 2048;
    let config = &spec["dnsConfig"];
    let nameservers = path.child("nameservers");
    if str_field(spec, "dnsPolicy") == "None" && count(config, "nameservers") == 0 {
        let at = if has(spec, "dnsConfig") { &nameservers } else { path };
        let why = if has(spec, "dnsConfig") {
            "must provide at least one DNS nameserver when `dnsPolicy` is None".to_owned()
        } else {
            "must provide `dnsConfig` when `dnsPolicy` is None".to_owned()
        };
        problems.required(at, why);
        return;
    }
    if count(config, "nameservers") > SERVERS_MAX {
        problems.invalid(
            &nameservers,
            config["nameservers"].clone(),
            format!("must not have more than {SERVERS_MAX} nameservers"),
        );
    }
    for (index, server) in items(config, "nameservers").enumerate() {
        let text = server.as_str().unwrap_or_default();
        problems.all_invalid(&nameservers.index(index), text, names::ip(text));
    }
    let searches: Vec<&str> = items(config, "searches").filter_map(Value::as_str).collect();
    let at = path.child("searches");
    if searches.len() > SEARCHES_MAX {
        problems.invalid(
            &at,
            config["searches"].clone(),
            format!("must not have more than {SEARCHES_MAX} search paths"),
        );
    }
    if searches.join(" ").len() > SEARCH_CHARACTERS_MAX {
        let why =
            format!("must not have more than {SEARCH_CHARACTERS_MAX} characters (including spaces) in the search list");
        problems.invalid(&at, config["searches"].clone(), why);
    }
    for (index, search) in searches.iter().enumerate().filter(|(_, search)| **search != ".") {
        let text = search.strip_suffix('.').unwrap_or(search);
        // underscores are allowed here
        if !names::dns_subdomain(&text.replace('_', "a")).is_empty() {
            problems.all_invalid(&at.index(index), text, names::dns_subdomain_with_underscore(text));
        }
    }
    for (index, option) in items(config, "options").enumerate() {
        if str_field(option, "name").is_empty() {
            problems.required(&path.child("options").index(index), "must not be empty");
        }
    }
}

fn validate_gates(spec: &Value, path: &Path, problems: &mut Problems) {
    for (index, gate) in items(spec, "readinessGates").enumerate() {
        let kind = str_field(gate, "conditionType");
        let at = path.child("readinessGates").index(index).child("conditionType");
        problems.all_invalid(&at, kind, names::qualified_name(kind));
    }
    let mut seen = BTreeSet::new();
    for (index, gate) in items(spec, "schedulingGates").enumerate() {
        let (name, at) = (str_field(gate, "name"), path.child("schedulingGates").index(index));
        problems.all_invalid(&at, name, names::qualified_name(name));
        if !seen.insert(name) {
            problems.duplicate(&at, name);
        }
    }
}

fn validate_host_users(spec: &Value, path: &Path, problems: &mut Problems) {
    if !is_false(spec, "hostUsers") {
        return;
    }
    for (field, error_field) in [
        ("hostNetwork", "hostNetwork"),
        ("hostPID", "HostPID"),
        ("hostIPC", "HostIPC"),
    ] {
        if flag(spec, field) {
            problems.forbidden(&path.child(error_field), "when `hostUsers` is false");
        }
    }
    for container in Field::at(spec, path)
        .containers()
        .filter(|container| container.has("volumeDevices"))
    {
        container
            .get("volumeDevices")
            .forbidden("when `hostUsers` is false", problems);
    }
}

/// Validates the names in a spec, and its deadline.
fn validate_names_and_deadline(spec: &Value, path: &Path, problems: &mut Problems) {
    for field in ["serviceAccountName", "nodeName"] {
        let value = str_field(spec, field);
        if !value.is_empty() {
            problems.all_invalid(&path.child(field), value, names::dns_subdomain(value));
        }
    }
    if has(spec, "activeDeadlineSeconds") {
        let seconds = number(spec, "activeDeadlineSeconds");
        if !(1..=i64::from(i32::MAX)).contains(&seconds) {
            problems.invalid(
                &path.child("activeDeadlineSeconds"),
                seconds,
                names::range_error(1, i64::from(i32::MAX)),
            );
        }
    }
    for field in ["hostname", "subdomain"] {
        let value = str_field(spec, field);
        if !value.is_empty() {
            problems.all_invalid(&path.child(field), value, names::dns_label(value));
        }
    }
}

fn validate_classes_and_overhead(spec: &Value, path: &Path, problems: &mut Problems) {
    for field in ["priorityClassName", "runtimeClassName"] {
        Field::at(spec, path)
            .get(field)
            .check_format_if_set(names::dns_subdomain, problems);
    }
    if has(spec, "preemptionPolicy") {
        one_of(
            spec,
            "preemptionPolicy",
            &["PreemptLowerPriority", "Never"],
            path,
            problems,
        );
    }
    if has(spec, "overhead") {
        resources::validate_overhead(&spec["overhead"], &path.child("overhead"), problems);
    }
}

fn validate_hostname_override(spec: Field<'_, '_>, problems: &mut Problems) {
    let Some(hostname) = spec.find("hostnameOverride") else {
        return;
    };
    for other in ["setHostnameAsFQDN", "hostNetwork"] {
        if flag(spec.value, other) {
            hostname.forbidden(&format!("may not be specified when {other} is true"), problems);
        }
    }
    hostname.check_max_bytes(64, problems);
    hostname.check_format(names::dns_subdomain, problems);
}

/// Rejects the sysctls of a namespace that the pod shares with its node.
fn validate_host_sysctls(spec: Field<'_, '_>, problems: &mut Problems) {
    const IPC: [&str; 10] = [
        "sem",
        "shm",
        "shmall",
        "shmmax",
        "shmmni",
        "shm_rmid_forced",
        "msg",
        "msgmax",
        "msgmnb",
        "msgmni",
    ];
    for sysctl in spec.items("securityContext.sysctls") {
        let name = sysctl.get("name");
        let shared = match name.text().replace('/', ".").split_once('.') {
            Some(("net", _)) => "hostNetwork",
            Some(("kernel", rest)) if IPC.contains(&rest) => "hostIPC",
            Some(("fs", rest)) if rest.starts_with("mqueue.") => "hostIPC",
            _ => continue,
        };
        if flag(spec.value, shared) {
            name.invalid(&format!("may not be specified when '{shared}' is true"), problems);
        }
    }
}

/// Checks that every `fileKeyRef` reads from an `emptyDir` volume of the pod.
fn validate_env_file_volumes(spec: Field<'_, '_>, problems: &mut Problems) {
    let volumes = std::cell::LazyCell::new(|| by_name(spec.value, "volumes"));
    for container in spec.containers() {
        for variable in container.items("env") {
            let Some(name) = variable.find("valueFrom.fileKeyRef.volumeName") else {
                continue;
            };
            match volumes.get(name.text()) {
                None => problems.not_found(&name.path(), name.text()),
                Some(volume) if !has(volume, "emptyDir") => {
                    name.invalid("referenced volume must be of type emptyDir", problems)
                }
                Some(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds::pod::RULES;

    fn check(spec_text: Value, expected: &[&str]) {
        let mut pod = json!({"metadata": {"name": "p"}, "spec": spec_text});
        (RULES.default)(&mut pod);
        let mut problems = Problems::default();
        validate(&pod, &mut problems);
        assert_eq!(problems.0.iter().map(ToString::to_string).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn every_problem_has_its_path() {
        check(json!({"containers": [{"name": "c", "image": "i"}]}), &[]);
        check(json!({"containers": []}), &["spec.containers: Required value"]);
        check(
            json!({"containers": [{"name": "c", "image": "i", "volumeMounts": [{"name": "v", "mountPath": "/a"}]}],
                "volumes": [{"name": "v", "hostPath": {"path": "/a/../b"}}]}),
            &[
                "spec.volumes[0].hostPath.path: Invalid value: \"/a/../b\": must not contain '..'",
                "spec.containers[0].volumeMounts[0].name: Not found: \"v\"",
            ],
        );
        check(
            json!({"containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "2"}, "limits": {"cpu": "1"}}}]}),
            &[
                "spec.containers[0].resources.requests: Invalid value: \"2\": must be less than or equal to cpu limit of 1",
            ],
        );
    }

    #[test]
    fn tolerations_can_only_be_added() {
        let old = json!({"spec": {"containers": [], "tolerations": [{"key": "a", "operator": "Exists"}]}});
        let mut more = old.clone();
        more["spec"]["tolerations"] =
            json!([{"key": "a", "operator": "Exists", "tolerationSeconds": 5}, {"key": "b", "operator": "Exists"}]);
        let mut problems = Problems::default();
        (RULES.validate_update)(&more, &old, &mut problems);
        assert!(problems.is_empty(), "{problems:?}");
        (RULES.validate_update)(
            &json!({"spec": {"containers": [], "tolerations": []}}),
            &old,
            &mut problems,
        );
        assert_eq!(problems.0.len(), 1);
    }
}
