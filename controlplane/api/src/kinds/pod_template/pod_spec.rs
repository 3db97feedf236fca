//! Defaults of a pod spec, shared by pods and all pod templates (`Spec:` Kubernetes API reference, PodSpec).

use serde_json::{Value, json};

use crate::values::json::{fill, fill_number, items_mut, object_field_mut, str_field};
use crate::values::quantity::Quantity;

const FILE_MODE: i64 = 0o644;

/// Applies the defaults that pods and templates have in common.
pub(crate) fn default(spec: &mut Value) {
    if !spec.is_object() {
        return;
    }
    let account = [str_field(spec, "serviceAccountName"), str_field(spec, "serviceAccount")]
        .into_iter()
        .find(|name| !name.is_empty())
        .map(str::to_owned);
    if let Some(account) = account {
        spec["serviceAccountName"] = Value::from(account.clone());
        spec["serviceAccount"] = Value::from(account);
    }
    fill(spec, "dnsPolicy", "ClusterFirst");
    fill(spec, "restartPolicy", "Always");
    fill(spec, "securityContext", json!({}));
    fill(spec, "terminationGracePeriodSeconds", 30);
    fill(spec, "schedulerName", "default-scheduler");
    round_up(spec, "overhead");
    if let Some(resources) = object_field_mut(spec, "resources") {
        round_resources(resources);
    }
    for volume in items_mut(spec, "volumes") {
        default_volume(volume);
    }
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for container in items_mut(spec, list) {
            default_container(container);
        }
    }
}

/// Applies the defaults to a template's `spec`.
pub(crate) fn default_template(template: &mut Value) {
    if let Some(spec) = object_field_mut(template, "spec") {
        default(spec);
    }
}

fn default_volume(volume: &mut Value) {
    if volume
        .as_object()
        .is_some_and(|map| map.iter().all(|(key, value)| key == "name" || value.is_null()))
    {
        volume["emptyDir"] = json!({});
    }
    for source in ["secret", "configMap", "downwardAPI", "projected"] {
        if let Some(source) = object_field_mut(volume, source) {
            fill(source, "defaultMode", FILE_MODE);
        }
    }
    if let Some(host) = object_field_mut(volume, "hostPath")
        && !crate::values::json::has(host, "type")
    {
        host["type"] = Value::from("");
    }
    if let Some(iscsi) = object_field_mut(volume, "iscsi") {
        fill(iscsi, "iscsiInterface", "default");
    }
    if let Some(rbd) = object_field_mut(volume, "rbd") {
        fill(rbd, "pool", "rbd");
        fill(rbd, "user", "admin");
        fill(rbd, "keyring", "/etc/ceph/keyring");
    }
    if let Some(disk) = object_field_mut(volume, "azureDisk") {
        fill(disk, "cachingMode", "ReadWrite");
        fill(disk, "kind", "Shared");
        fill(disk, "fsType", "ext4");
        fill(disk, "readOnly", false);
    }
    if let Some(scale_io) = object_field_mut(volume, "scaleIO") {
        fill(scale_io, "storageMode", "ThinProvisioned");
        fill(scale_io, "fsType", "xfs");
    }
    if let Some(image) = object_field_mut(volume, "image") {
        let policy = pull_policy(str_field(image, "reference"));
        fill(image, "pullPolicy", policy);
    }
    if let Some(claim) = object_field_mut(volume, "ephemeral")
        .and_then(|e| object_field_mut(e, "volumeClaimTemplate"))
        .and_then(|t| object_field_mut(t, "spec"))
    {
        fill(claim, "volumeMode", "Filesystem");
    }
    if let Some(downward) = object_field_mut(volume, "downwardAPI") {
        for item in items_mut(downward, "items") {
            default_field_reference(item);
        }
    }
    if let Some(projected) = object_field_mut(volume, "projected") {
        for source in items_mut(projected, "sources") {
            if let Some(token) = object_field_mut(source, "serviceAccountToken") {
                fill(token, "expirationSeconds", 3600);
            }
            if let Some(downward) = object_field_mut(source, "downwardAPI") {
                for item in items_mut(downward, "items") {
                    default_field_reference(item);
                }
            }
        }
    }
}

fn default_field_reference(holder: &mut Value) {
    if let Some(field) = object_field_mut(holder, "fieldRef") {
        fill(field, "apiVersion", "v1");
    }
    if let Some(resource) = object_field_mut(holder, "resourceFieldRef") {
        fill(resource, "divisor", "0");
    }
}

fn default_container(container: &mut Value) {
    let policy = pull_policy(str_field(container, "image"));
    fill(container, "imagePullPolicy", policy);
    fill(container, "terminationMessagePath", "/dev/termination-log");
    fill(container, "terminationMessagePolicy", "File");
    fill(container, "resources", json!({}));
    for port in items_mut(container, "ports") {
        fill(port, "protocol", "TCP");
    }
    for variable in items_mut(container, "env") {
        if let Some(source) = object_field_mut(variable, "valueFrom") {
            default_field_reference(source);
        }
    }
    if let Some(resources) = object_field_mut(container, "resources") {
        round_resources(resources);
    }
    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(probe) = object_field_mut(container, probe) {
            fill_number(probe, "timeoutSeconds", 1);
            fill_number(probe, "periodSeconds", 10);
            fill_number(probe, "successThreshold", 1);
            fill_number(probe, "failureThreshold", 3);
            default_http(probe);
            if let Some(grpc) = object_field_mut(probe, "grpc")
                && !crate::values::json::has(grpc, "service")
            {
                grpc["service"] = Value::from("");
            }
        }
    }
    if let Some(lifecycle) = object_field_mut(container, "lifecycle") {
        for hook in ["postStart", "preStop"] {
            if let Some(hook) = object_field_mut(lifecycle, hook) {
                default_http(hook);
            }
        }
    }
}

fn default_http(action: &mut Value) {
    if let Some(http) = object_field_mut(action, "httpGet") {
        fill(http, "path", "/");
        fill(http, "scheme", "HTTP");
    }
}

fn round_resources(resources: &mut Value) {
    round_up(resources, "limits");
    round_up(resources, "requests");
}

/// Rounds the quantities in `object[key]` up to milli-units.
pub(crate) fn round_up(object: &mut Value, key: &str) {
    let Some(Value::Object(map)) = object.get_mut(key) else {
        return;
    };
    for value in map.values_mut() {
        if let Some(Ok(quantity)) = value.as_str().map(str::parse::<Quantity>) {
            *value = Value::from(quantity.rounded_to_millis().to_string());
        }
    }
}

/// Returns the default pull policy: `Always` for the tag `latest` or no tag, otherwise `IfNotPresent`.
pub(crate) fn pull_policy(image: &str) -> &'static str {
    let last = image.rsplit('/').next().unwrap_or_default();
    let tag = last.split_once(':').map_or("latest", |(_, tag)| tag);
    let is_name = image.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[')
        && image
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-/:[]".contains(&byte));
    // A placeholder such as `${IMAGE}` has no tag to parse, and a digest always refers to the same content.
    if !is_name || tag != "latest" {
        "IfNotPresent"
    } else {
        "Always"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tag_decides_when_to_pull() {
        for (image, expected) in [
            ("nginx", "Always"),
            ("${IMAGE}", "IfNotPresent"),
            ("nginx:latest", "Always"),
            ("nginx:1.2", "IfNotPresent"),
            ("registry:5000/nginx", "Always"),
            ("registry:5000/a/nginx:1", "IfNotPresent"),
            (
                "nginx@sha256:0000000000000000000000000000000000000000000000000000000000000000",
                "IfNotPresent",
            ),
            ("", "IfNotPresent"),
        ] {
            assert_eq!(pull_policy(image), expected, "{image}");
        }
    }

    #[test]
    fn a_minimal_spec_gets_all_defaults() {
        let mut spec = json!({"containers": [{"name": "c", "image": "x:1", "ports": [{"containerPort": 80}],
            "livenessProbe": {"httpGet": {"port": 80}}}], "volumes": [{"name": "v"}, {"name": "c", "configMap": {"name": "m"}}]});
        default(&mut spec);
        let once = spec.clone();
        default(&mut spec);
        assert_eq!(spec, once);
        assert_eq!(
            once,
            json!({
                "containers": [{
                    "name": "c", "image": "x:1", "imagePullPolicy": "IfNotPresent", "resources": {},
                    "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File",
                    "ports": [{"containerPort": 80, "protocol": "TCP"}],
                    "livenessProbe": {"httpGet": {"path": "/", "port": 80, "scheme": "HTTP"}, "timeoutSeconds": 1, "periodSeconds": 10,
                        "successThreshold": 1, "failureThreshold": 3},
                }],
                "volumes": [{"name": "v", "emptyDir": {}}, {"name": "c", "configMap": {"name": "m", "defaultMode": 420}}],
                "dnsPolicy": "ClusterFirst", "restartPolicy": "Always", "securityContext": {}, "terminationGracePeriodSeconds": 30,
                "schedulerName": "default-scheduler",
            })
        );
    }
}
