//! Validates containers: name, image, ports, environment, mounts, resources, probes and security context.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::contracts::pod_resources::is_sidecar;
use crate::kinds::field::Field;
use crate::kinds::pod::{os, resources};
use crate::kinds::relative_path::local_path;
use crate::kinds::volume_validate::{field_reference, resource_reference};
use crate::values::json::{count, flag, has, items, number, str_field};
use crate::values::names;
use crate::values::problem::{Path, Problems};

/// The parts of a pod that its containers can refer to.
pub(crate) struct PodContext<'a> {
    /// The pod's spec.
    pub spec: &'a Value,
    /// The valid volumes, by name.
    pub volumes: &'a BTreeMap<&'a str, &'a Value>,
    /// The names in `resourceClaims`.
    pub claims: &'a BTreeSet<&'a str>,
}

const ENV_FIELDS: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];
const PROBES: [&str; 3] = ["livenessProbe", "readinessProbe", "startupProbe"];

/// Validates the regular containers.
pub(crate) fn containers(pod: &PodContext<'_>, path: &Path, problems: &mut Problems) {
    let path = path.child("containers");
    if count(pod.spec, "containers") == 0 {
        problems.required(&path, "");
        return;
    }
    let mut seen = BTreeSet::new();
    for (index, container) in items(pod.spec, "containers").enumerate() {
        let at = path.index(index);
        validate_common_fields(container, pod, &at, problems);
        let name = str_field(container, "name");
        if !seen.insert(name) {
            problems.duplicate(&at.child("name"), name);
        }
        validate_lifecycle(container, pod.spec, &at, problems);
        validate_probes(container, pod.spec, &at, problems);
        validate_restart_policy(container, &at, problems);
    }
    validate_host_ports(items(pod.spec, "containers"), &path, problems);
}

/// Validates the init containers.
pub(crate) fn init_containers(pod: &PodContext<'_>, path: &Path, problems: &mut Problems) {
    const WHY: &str = "may not be set for init containers without restartPolicy=Always";
    let path = path.child("initContainers");
    let mut seen: BTreeSet<&str> = items(pod.spec, "containers")
        .map(|container| str_field(container, "name"))
        .collect();
    for (index, container) in items(pod.spec, "initContainers").enumerate() {
        let at = path.index(index);
        validate_common_fields(container, pod, &at, problems);
        validate_restart_policy(container, &at, problems);
        let name = str_field(container, "name");
        if seen.contains(name) {
            problems.duplicate(&at.child("name"), name);
        } else if !name.is_empty() {
            seen.insert(name);
        }
        validate_host_ports(std::iter::once(container), &path, problems);
        let sidecar = is_sidecar(container);
        if sidecar {
            validate_lifecycle(container, pod.spec, &at, problems);
            validate_probes(container, pod.spec, &at, problems);
        } else {
            for field in std::iter::once("lifecycle")
                .chain(PROBES)
                .filter(|field| has(container, field))
            {
                problems.forbidden(&at.child(field), WHY);
            }
            for (position, policy) in items(container, "resizePolicy").enumerate() {
                if str_field(policy, "restartPolicy") == "RestartContainer" {
                    problems.invalid(
                        &at.child("resizePolicy").index(position).child("restartPolicy"),
                        "RestartContainer",
                        "must not be set to 'RestartContainer' for non-sidecar initContainers",
                    );
                }
            }
        }
    }
}

/// Validates the ephemeral containers.
pub(crate) fn ephemeral_containers(pod: &PodContext<'_>, path: &Path, problems: &mut Problems) {
    const WHY: &str = "cannot be set for an Ephemeral Container";
    let path = path.child("ephemeralContainers");
    let others: BTreeSet<&str> = items(pod.spec, "containers")
        .chain(items(pod.spec, "initContainers"))
        .map(|container| str_field(container, "name"))
        .collect();
    let mut seen = others.clone();
    for (index, container) in items(pod.spec, "ephemeralContainers").enumerate() {
        let at = path.index(index);
        validate_common_fields(container, pod, &at, problems);
        validate_pod_only_rules(container, &at, problems);
        let name = str_field(container, "name");
        if !seen.insert(name) {
            problems.duplicate(&at.child("name"), name);
        }
        let target = str_field(container, "targetContainerName");
        if !target.is_empty() && !others.contains(target) {
            problems.not_found(&at.child("targetContainerName"), target);
        }
        let is_set = |field: &str| match field {
            "ports" | "resizePolicy" => count(container, field) > 0,
            "resources" => container["resources"].as_object().is_some_and(|map| !map.is_empty()),
            _ => has(container, field),
        };
        for field in [
            "ports",
            "resources",
            "resizePolicy",
            "restartPolicy",
            "restartPolicyRules",
            "livenessProbe",
            "readinessProbe",
            "startupProbe",
            "lifecycle",
        ] {
            if is_set(field) {
                problems.forbidden(&at.child(field), WHY);
            }
        }
        for (position, mount) in items(container, "volumeMounts").enumerate() {
            for field in ["subPath", "subPathExpr"] {
                if !str_field(mount, field).is_empty() {
                    problems.forbidden(&at.child("volumeMounts").index(position).child(field), WHY);
                }
            }
        }
    }
}

/// Runs the checks that apply to pods but not to pod templates.
pub(crate) fn validate_pod_only_rules(container: &Value, path: &Path, problems: &mut Problems) {
    let image = str_field(container, "image");
    if image.trim() != image {
        problems.invalid(
            &path.child("image"),
            image,
            "must not have leading or trailing whitespace",
        );
    }
}

fn validate_common_fields(container: &Value, pod: &PodContext<'_>, path: &Path, problems: &mut Problems) {
    match str_field(container, "name") {
        "" => problems.required(&path.child("name"), ""),
        name => problems.all_invalid(&path.child("name"), name, names::dns_label(name)),
    }
    if str_field(container, "image").is_empty() {
        problems.required(&path.child("image"), "");
    }
    one_of(
        container,
        "terminationMessagePolicy",
        &["File", "FallbackToLogsOnError"],
        path,
        problems,
    );
    validate_ports(container, &path.child("ports"), problems);
    validate_env(container, &path.child("env"), problems);
    validate_env_from(container, &path.child("envFrom"), problems);
    validate_mounts(container, pod, &path.child("volumeMounts"), problems);
    validate_devices(container, pod, &path.child("volumeDevices"), problems);
    one_of(
        container,
        "imagePullPolicy",
        &["Always", "IfNotPresent", "Never"],
        path,
        problems,
    );
    let field = Field::at(container, path);
    resources::validate(field.get("resources"), resources::Level::Container, problems);
    resources::validate_claim_uses(field.get("resources"), pod.claims, problems);
    validate_resize_policy(
        container,
        str_field(pod.spec, "restartPolicy"),
        &path.child("resizePolicy"),
        problems,
    );
    validate_security_context(
        &container["securityContext"],
        !is_false(pod.spec, "hostUsers"),
        &path.child("securityContext"),
        problems,
    );
}

/// Checks that a field has one of the `supported` values.
pub(crate) fn one_of(object: &Value, field: &str, supported: &[&str], path: &Path, problems: &mut Problems) {
    match str_field(object, field) {
        "" => problems.required(&path.child(field), ""),
        value if !supported.contains(&value) => problems.not_supported(&path.child(field), value, supported),
        _ => {}
    }
}

pub(crate) fn is_false(object: &Value, field: &str) -> bool {
    object.get(field) == Some(&Value::Bool(false))
}

fn validate_ports(container: &Value, path: &Path, problems: &mut Problems) {
    let mut seen = BTreeSet::new();
    for (index, port) in items(container, "ports").enumerate() {
        let at = path.index(index);
        let name = str_field(port, "name");
        if !name.is_empty() {
            let errors = names::port_name(name);
            if !errors.is_empty() {
                problems.all_invalid(&at.child("name"), name, errors);
            } else if !seen.insert(name) {
                problems.duplicate(&at.child("name"), name);
            }
        }
        match number(port, "containerPort") {
            0 => problems.required(&at.child("containerPort"), ""),
            number => problems.all_invalid(&at.child("containerPort"), number, names::port_number(number)),
        }
        match number(port, "hostPort") {
            0 => {}
            number => problems.all_invalid(&at.child("hostPort"), number, names::port_number(number)),
        }
        one_of(port, "protocol", PROTOCOLS, &at, problems);
    }
}

fn validate_host_ports<'a>(containers: impl Iterator<Item = &'a Value>, path: &Path, problems: &mut Problems) {
    let mut taken = BTreeSet::new();
    for (index, container) in containers.enumerate() {
        for (position, port) in items(container, "ports")
            .enumerate()
            .filter(|(_, port)| number(port, "hostPort") != 0)
        {
            let key = format!(
                "{}/{}/{}",
                str_field(port, "protocol"),
                str_field(port, "hostIP"),
                number(port, "hostPort")
            );
            if taken.contains(&key) {
                problems.duplicate(&path.index(index).child("ports").index(position).child("hostPort"), key);
            } else {
                taken.insert(key);
            }
        }
    }
}

fn validate_env(container: &Value, path: &Path, problems: &mut Problems) {
    for (index, variable) in items(container, "env").enumerate() {
        let at = path.index(index);
        match str_field(variable, "name") {
            "" => problems.required(&at.child("name"), ""),
            name => problems.all_invalid(&at.child("name"), name, names::env_var_name(name)),
        }
        if !has(variable, "valueFrom") {
            continue;
        }
        let (source, from) = (&variable["valueFrom"], at.child("valueFrom"));
        let mut source_count = 0;
        for kind in [
            "fieldRef",
            "resourceFieldRef",
            "configMapKeyRef",
            "secretKeyRef",
            "fileKeyRef",
        ] {
            if !has(source, kind) {
                continue;
            }
            source_count += 1;
            let inner = from.child(kind);
            match kind {
                "fieldRef" => field_reference(&source[kind], ENV_FIELDS, &inner, problems),
                "resourceFieldRef" => resource_reference(&source[kind], false, &inner, problems),
                "configMapKeyRef" | "secretKeyRef" => validate_key_reference(&source[kind], &inner, problems),
                _ => validate_file_reference(Field::at(&source[kind], &inner), problems),
            }
        }
        if source_count == 0 {
            let expected = "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`";
            problems.invalid(&from, "", expected);
        } else if !str_field(variable, "value").is_empty() {
            problems.invalid(&from, "", "may not be specified when `value` is not empty");
        } else if source_count > 1 {
            problems.invalid(&from, "", "may not have more than one field specified at a time");
        }
    }
}

fn validate_file_reference(reference: Field<'_, '_>, problems: &mut Problems) {
    reference.get("key").check_required(names::env_var_name, problems);
    reference.get("volumeName").check_required(names::dns_label, problems);
    let path = reference.get("path");
    if path.text().is_empty() {
        path.required("", problems);
    } else if path.text().split('/').any(|part| part == "..") {
        path.invalid("must not contain '..'", problems);
    }
}

fn validate_key_reference(reference: &Value, path: &Path, problems: &mut Problems) {
    let name = str_field(reference, "name");
    problems.all_invalid(&path.child("name"), name, names::dns_subdomain(name));
    match str_field(reference, "key") {
        "" => problems.required(&path.child("key"), ""),
        key => problems.all_invalid(&path.child("key"), key, names::config_key(key)),
    }
}

fn validate_env_from(container: &Value, path: &Path, problems: &mut Problems) {
    for (index, source) in items(container, "envFrom").enumerate() {
        let at = path.index(index);
        let prefix = str_field(source, "prefix");
        if !prefix.is_empty() {
            problems.all_invalid(&at.child("prefix"), prefix, names::env_var_name(prefix));
        }
        let source_kinds: Vec<&str> = ["configMapRef", "secretRef"]
            .into_iter()
            .filter(|kind| has(source, kind))
            .collect();
        for kind in &source_kinds {
            match str_field(&source[*kind], "name") {
                "" => problems.required(&at.child(kind).child("name"), ""),
                name => problems.all_invalid(
                    &at.child(kind).child("name"),
                    name,
                    names::dns_subdomain(&names::mask_trailing_dash(name)),
                ),
            }
        }
        match source_kinds.len() {
            0 => problems.invalid(path, "", "must specify one of: `configMapRef` or `secretRef`"),
            1 => {}
            _ => problems.invalid(path, "", "may not have more than one field specified at a time"),
        }
    }
}

fn validate_mounts(container: &Value, pod: &PodContext<'_>, path: &Path, problems: &mut Problems) {
    const PROPAGATIONS: &[&str] = &["Bidirectional", "HostToContainer", "None"];
    let [devices, device_paths] = field_values(container, "volumeDevices", ["name", "devicePath"]);
    let mut targets = BTreeSet::new();
    for (index, mount) in items(container, "volumeMounts").enumerate() {
        let at = path.index(index);
        let (name, target) = (str_field(mount, "name"), str_field(mount, "mountPath"));
        if name.is_empty() {
            problems.required(&at.child("name"), "");
        }
        if !pod.volumes.contains_key(name) {
            problems.not_found(&at.child("name"), name);
        }
        if target.is_empty() {
            problems.required(&at.child("mountPath"), "");
        }
        if !targets.insert(target) {
            problems.invalid(&at.child("mountPath"), target, "must be unique");
        }
        if devices.contains(name) {
            problems.invalid(&at.child("name"), name, "must not already exist in volumeDevices");
        }
        if device_paths.contains(target) {
            problems.invalid(
                &at.child("mountPath"),
                target,
                "must not already exist as a path in volumeDevices",
            );
        }
        let (sub_path, expression) = (str_field(mount, "subPath"), str_field(mount, "subPathExpr"));
        if !sub_path.is_empty() {
            local_path(sub_path, &path.child("subPath"), problems);
        }
        if !expression.is_empty() {
            if !sub_path.is_empty() {
                problems.invalid(
                    &at.child("subPathExpr"),
                    expression,
                    "subPathExpr and subPath are mutually exclusive",
                );
            }
            local_path(expression, &path.child("subPathExpr"), problems);
        }
        if has(mount, "mountPropagation") {
            let propagation = str_field(mount, "mountPropagation");
            if !PROPAGATIONS.contains(&propagation) {
                problems.not_supported(&path.child("mountPropagation"), propagation, PROPAGATIONS);
            }
            if propagation == "Bidirectional" && !flag(&container["securityContext"], "privileged") {
                let why = "Bidirectional mount propagation is available only to privileged containers";
                problems.forbidden(&path.child("mountPropagation"), why);
            }
        }
        if has(mount, "recursiveReadOnly") {
            validate_recursive_read_only(mount, &path.child("recursiveReadOnly"), problems);
        }
    }
}

/// Collects the values of two fields across the items of a list.
fn field_values<'a>(container: &'a Value, list: &str, fields: [&str; 2]) -> [BTreeSet<&'a str>; 2] {
    fields.map(|field| items(container, list).map(|item| str_field(item, field)).collect())
}

fn validate_recursive_read_only(mount: &Value, path: &Path, problems: &mut Problems) {
    match str_field(mount, "recursiveReadOnly") {
        "Disabled" => {}
        "Enabled" | "IfPossible" => {
            if !flag(mount, "readOnly") {
                problems.forbidden(path, "may only be specified when readOnly is true");
            }
            if !matches!(str_field(mount, "mountPropagation"), "" | "None") {
                problems.forbidden(
                    path,
                    "may only be specified when mountPropagation is None or not specified",
                );
            }
        }
        other => problems.not_supported(path, other, &["Disabled", "Enabled", "IfPossible"]),
    }
}

fn validate_devices(container: &Value, pod: &PodContext<'_>, path: &Path, problems: &mut Problems) {
    let [mounts, mount_paths] = field_values(container, "volumeMounts", ["name", "mountPath"]);
    let (mut seen_names, mut seen_paths) = (BTreeSet::new(), BTreeSet::new());
    for (index, device) in items(container, "volumeDevices").enumerate() {
        let at = path.index(index);
        let (name, target) = (str_field(device, "name"), str_field(device, "devicePath"));
        if name.is_empty() {
            problems.required(&at.child("name"), "");
        } else if !seen_names.insert(name) {
            problems.invalid(&at.child("name"), name, "must be unique");
        }
        match pod.volumes.get(name) {
            Some(volume) if !has(volume, "persistentVolumeClaim") && !has(volume, "ephemeral") => {
                let why = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                problems.invalid(&at.child("name"), name, why);
            }
            Some(_) => {}
            None => problems.not_found(&at.child("name"), name),
        }
        if target.is_empty() {
            problems.required(&at.child("devicePath"), "");
        } else if target.split('/').any(|part| part == "..") {
            problems.invalid(&at.child("devicePath"), target, "can not contain backsteps ('..')");
        } else if !seen_paths.insert(target) {
            problems.invalid(&at.child("devicePath"), target, "must be unique");
        }
        if mounts.contains(name) {
            problems.invalid(&at.child("name"), name, "must not already exist in volumeMounts");
        }
        if mount_paths.contains(target) {
            problems.invalid(
                &at.child("devicePath"),
                target,
                "must not already exist as a path in volumeMounts",
            );
        }
    }
}

fn validate_resize_policy(container: &Value, pod_policy: &str, path: &Path, problems: &mut Problems) {
    const POLICIES: &[&str] = &["NotRequired", "RestartContainer"];
    let mut seen = BTreeSet::new();
    for (index, policy) in items(container, "resizePolicy").enumerate() {
        let (resource, restart) = (str_field(policy, "resourceName"), str_field(policy, "restartPolicy"));
        if !seen.insert(resource) {
            problems.duplicate(&path.index(index), resource);
        }
        match resource {
            "cpu" | "memory" => {}
            "" => problems.required(path, ""),
            other => problems.not_supported(path, other, &["cpu", "memory"]),
        }
        match restart {
            "" => problems.required(path, ""),
            other if !POLICIES.contains(&other) => problems.not_supported(path, other, POLICIES),
            _ => {}
        }
        if pod_policy == "Never" && restart != "NotRequired" {
            problems.invalid(
                path,
                restart,
                "must be 'NotRequired' when pod `restartPolicy` is 'Never'",
            );
        }
    }
}

fn validate_restart_policy(container: &Value, path: &Path, problems: &mut Problems) {
    let container = Field::at(container, path);
    let (policy, rules) = (container.get("restartPolicy"), container.get("restartPolicyRules"));
    if policy.is_set() {
        policy.check_one_of(&["Always", "Never", "OnFailure"], problems);
    } else if rules.count() > 0 {
        policy.required("must specify restartPolicy when restart rules are used", problems);
    }
    rules.check_max_items(20, problems);
    for rule in container.items("restartPolicyRules") {
        rule.get("action")
            .check_one_of(&["Restart", "RestartAllContainers"], problems);
        let codes = rule.get("exitCodes");
        if codes.is_set() {
            codes.get("operator").check_one_of(&["In", "NotIn"], problems);
            codes.get("values").check_max_items(255, problems);
        } else {
            codes.required("must be specified", problems);
        }
    }
}

fn validate_lifecycle(container: &Value, spec: &Value, path: &Path, problems: &mut Problems) {
    for hook in ["postStart", "preStop"] {
        if has(&container["lifecycle"], hook) {
            validate_handler(
                &container["lifecycle"][hook],
                spec,
                &path.child("lifecycle").child(hook),
                problems,
            );
        }
    }
}

fn validate_probes(container: &Value, spec: &Value, path: &Path, problems: &mut Problems) {
    for name in PROBES {
        if !has(container, name) {
            continue;
        }
        let (probe, at) = (&container[name], path.child(name));
        validate_handler(probe, spec, &at, problems);
        for field in [
            "initialDelaySeconds",
            "timeoutSeconds",
            "periodSeconds",
            "successThreshold",
            "failureThreshold",
        ] {
            if number(probe, field) < 0 {
                problems.invalid(
                    &at.child(field),
                    number(probe, field),
                    "must be greater than or equal to 0",
                );
            }
        }
        let grace = at.child("terminationGracePeriodSeconds");
        let seconds = probe.get("terminationGracePeriodSeconds").and_then(Value::as_i64);
        if let Some(seconds) = seconds.filter(|seconds| *seconds <= 0) {
            problems.invalid(&grace, seconds, "must be greater than 0");
        }
        if name == "readinessProbe" {
            if let Some(seconds) = seconds {
                problems.invalid(&grace, seconds, "must not be set for readinessProbes");
            }
        } else if number(probe, "successThreshold") != 1 {
            problems.invalid(
                &at.child("successThreshold"),
                number(probe, "successThreshold"),
                "must be 1",
            );
        }
    }
}

fn validate_handler(probe_or_hook: &Value, spec: &Value, path: &Path, problems: &mut Problems) {
    let mut has_handler = false;
    for kind in ["exec", "httpGet", "tcpSocket", "grpc", "sleep"] {
        if !has(probe_or_hook, kind) {
            continue;
        }
        let (action, at) = (&probe_or_hook[kind], path.child(kind));
        if has_handler {
            problems.forbidden(&at, "may not specify more than 1 handler type");
            continue;
        }
        has_handler = true;
        match kind {
            "exec" if count(action, "command") == 0 => problems.required(&at.child("command"), ""),
            "httpGet" => {
                if str_field(action, "path").is_empty() {
                    problems.required(&at.child("path"), "");
                }
                port(&action["port"], &at.child("port"), problems);
                let scheme = str_field(action, "scheme");
                if !["HTTP", "HTTPS"].contains(&scheme) {
                    problems.not_supported(&at.child("scheme"), scheme, &["HTTP", "HTTPS"]);
                }
                for header in items(action, "httpHeaders") {
                    let name = str_field(header, "name");
                    problems.all_invalid(&at.child("httpHeaders"), name, names::http_header_name(name));
                }
            }
            "tcpSocket" | "grpc" => port(&action["port"], &at.child("port"), problems),
            "sleep" => {
                let (seconds, grace) = (number(action, "seconds"), number(spec, "terminationGracePeriodSeconds"));
                if has(spec, "terminationGracePeriodSeconds") && !(0..=grace).contains(&seconds) {
                    let why = format!("must be non-negative and less than terminationGracePeriodSeconds ({grace})");
                    problems.invalid(&at, seconds, why);
                }
            }
            _ => {}
        }
    }
    if !has_handler {
        problems.required(path, "must specify a handler type");
    }
}

/// Validates a port number or name.
pub(crate) fn port(value: &Value, path: &Path, problems: &mut Problems) {
    match value {
        Value::String(name) => problems.all_invalid(path, name.as_str(), names::port_name(name)),
        value => {
            let number = value.as_i64().unwrap_or(0);
            problems.all_invalid(path, number, names::port_number(number));
        }
    }
}

/// Validates a user or group ID.
pub(crate) fn validate_id(context: &Value, field: &str, path: &Path, problems: &mut Problems) {
    let Some(number) = context.get(field).and_then(Value::as_i64) else {
        return;
    };
    if !(0..=i64::from(i32::MAX)).contains(&number) {
        problems.invalid(&path.child(field), number, names::range_error(0, i64::from(i32::MAX)));
    }
}

/// Validates `seccompProfile`, `windowsOptions` and `appArmorProfile`.
pub(crate) fn profiles(context: &Value, path: &Path, problems: &mut Problems) {
    const SECCOMP: &[&str] = &["Localhost", "RuntimeDefault", "Unconfined"];
    if has(context, "seccompProfile") {
        let (profile, at) = (&context["seccompProfile"], path.child("seccompProfile"));
        let kind = str_field(profile, "type");
        if kind.is_empty() {
            problems.required(&at.child("type"), "type is required when seccompProfile is set");
        } else if !SECCOMP.contains(&kind) {
            problems.not_supported(&at.child("type"), kind, SECCOMP);
        }
        match (kind == "Localhost", has(profile, "localhostProfile")) {
            (true, false) => problems.required(
                &at.child("localhostProfile"),
                "must be set when seccomp type is Localhost",
            ),
            (true, true) => local_path(
                str_field(profile, "localhostProfile"),
                &at.child("localhostProfile"),
                problems,
            ),
            (false, true) => {
                problems.invalid(
                    &at.child("localhostProfile"),
                    profile.clone(),
                    "can only be set when seccomp type is Localhost",
                );
            }
            (false, false) => {}
        }
    }
    os::validate_windows_options(Field::at(context, path), problems);
    if has(context, "appArmorProfile") {
        let (profile, at) = (&context["appArmorProfile"], path.child("appArmorProfile"));
        let (kind, text) = (str_field(profile, "type"), str_field(profile, "localhostProfile"));
        let has_localhost_profile = has(profile, "localhostProfile");
        let local = at.child("localhostProfile");
        match kind {
            "Localhost" if text.trim() != text => problems.invalid(&local, text, "must not be padded with whitespace"),
            "Localhost" if text.is_empty() => problems.required(&local, "must be set when AppArmor type is Localhost"),
            "Localhost" if text.len() > 4095 => problems.too_long(&local, 4095),
            "Localhost" => {}
            "RuntimeDefault" | "Unconfined" if has_localhost_profile => {
                problems.invalid(&local, text, "can only be set when AppArmor type is Localhost");
            }
            "RuntimeDefault" | "Unconfined" => {}
            "" => problems.required(&at.child("type"), "type is required when appArmorProfile is set"),
            other => problems.not_supported(&at.child("type"), other, &["Localhost", "RuntimeDefault", "Unconfined"]),
        }
    }
}

fn validate_security_context(context: &Value, host_users: bool, path: &Path, problems: &mut Problems) {
    if !context.is_object() {
        return;
    }
    validate_id(context, "runAsUser", path, problems);
    validate_id(context, "runAsGroup", path, problems);
    if has(context, "procMount") {
        match str_field(context, "procMount") {
            "Default" => {}
            "Unmasked" if host_users => {
                problems.invalid(
                    &path.child("procMount"),
                    "Unmasked",
                    "`hostUsers` must be false to use `Unmasked`",
                );
            }
            "Unmasked" => {}
            other => problems.not_supported(&path.child("procMount"), other, &["Default", "Unmasked"]),
        }
    }
    let mut profile = Problems::default();
    profiles(context, path, &mut profile);
    let (seccomp, app_armor): (Vec<_>, Vec<_>) = profile
        .0
        .into_iter()
        .partition(|problem| problem.path.as_str().contains("seccompProfile"));
    problems.extend(seccomp);
    if is_false(context, "allowPrivilegeEscalation") {
        if flag(context, "privileged") {
            problems.invalid(
                path,
                context.clone(),
                "cannot set `allowPrivilegeEscalation` to false and `privileged` to true",
            );
        }
        if items(&context["capabilities"], "add").any(|capability| capability == "CAP_SYS_ADMIN") {
            let why = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            problems.invalid(path, context.clone(), why);
        }
    }
    problems.extend(app_armor);
}
