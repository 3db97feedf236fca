//! Validation of a pod's volumes and of downward API references to its fields.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::kinds::field::Field;
use crate::kinds::relative_path::local_path;
use crate::kinds::storage::claim;
use crate::kinds::storage::source::{self, Holder};
use crate::values::json::{has, items, number, str_field};
use crate::values::names;
use crate::values::problem::{Path, Problems};
use crate::values::quantity::Quantity;

const FILE_MODE_MESSAGE: &str = "must be a number between 0 and 0777 (octal), both inclusive";
const EMPTY_DIR_MODE_MESSAGE: &str = "must be a number between 0 and 01777 (octal), both inclusive";
const VOLUME_FIELDS: &[&str] = &[
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
];
const RESOURCES: &[&str] = &[
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
/// The volume sources in the order in which they are checked. The first one that is set is validated, and any other is
/// an error.
const SOURCES: &[&str] = &[
    "emptyDir",
    "hostPath",
    "gitRepo",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "secret",
    "nfs",
    "iscsi",
    "glusterfs",
    "flocker",
    "persistentVolumeClaim",
    "rbd",
    "cinder",
    "cephfs",
    "quobyte",
    "downwardAPI",
    "fc",
    "flexVolume",
    "configMap",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "storageos",
    "projected",
    "scaleIO",
    "csi",
    "ephemeral",
    "image",
];

/// Validates a pod's volumes and returns the valid ones by name.
pub(crate) fn volumes<'a>(spec: &'a Value, path: &Path, problems: &mut Problems) -> BTreeMap<&'a str, &'a Value> {
    let mut valid = BTreeMap::new();
    for (index, volume) in items(spec, "volumes").enumerate() {
        let at = path.child("volumes").index(index);
        let name = str_field(volume, "name");
        let mut volume_errors = Problems::default();
        validate_source(volume, &at, &mut volume_errors);
        if name.is_empty() {
            volume_errors.required(&at.child("name"), "");
        } else {
            volume_errors.all_invalid(&at.child("name"), name, names::dns_label(name));
        }
        if valid.contains_key(name) {
            volume_errors.duplicate(&at.child("name"), name);
        }
        if volume_errors.is_empty() {
            valid.insert(name, volume);
        } else {
            problems.extend(volume_errors.0);
        }
    }
    valid
}

/// Validates the names of the claims that a pod's ephemeral volumes will get.
pub(crate) fn ephemeral_claim_names(pod: &Value, problems: &mut Problems) {
    let (spec, pod_name, mut claims) = (
        Field::of(pod, "spec"),
        str_field(&pod["metadata"], "name"),
        BTreeSet::new(),
    );
    // An invalid name has its own error, and a very long one would be copied for each volume.
    if !(1..=253).contains(&pod_name.len()) {
        return;
    }
    for volume in spec.items("volumes").filter(|volume| volume.has("ephemeral")) {
        let name = volume.get("name");
        let claim = format!("{pod_name}-{}", name.text());
        for why in names::dns_subdomain(&claim).iter().filter(|_| !name.text().is_empty()) {
            name.invalid(&format!("PVC name {claim:?}: {why}"), problems);
        }
        claims.insert(claim);
    }
    for volume in spec.items("volumes") {
        let claim = volume.get("persistentVolumeClaim.claimName");
        if claims.contains(claim.text()) {
            claim.invalid(
                "must not reference a PVC that gets created for an ephemeral volume",
                problems,
            );
        }
    }
}

fn validate_source(volume: &Value, path: &Path, problems: &mut Problems) {
    let source_kinds: Vec<&str> = SOURCES.iter().copied().filter(|kind| has(volume, kind)).collect();
    for (position, kind) in source_kinds.iter().enumerate() {
        let (value, at) = (&volume[*kind], path.child(kind));
        if position > 0 {
            source::reject_additional(kind, path, problems);
            continue;
        }
        match *kind {
            "emptyDir" => validate_empty_dir(value, &at, problems),
            "secret" => {
                require_field(value, "secretName", &at, problems);
                validate_key_projection(value, &at, problems);
            }
            "configMap" => {
                require_field(value, "name", &at, problems);
                validate_key_projection(value, &at, problems);
            }
            "downwardAPI" => {
                validate_mode(value, "defaultMode", &at, problems);
                for file in items(value, "items") {
                    validate_downward_api_file(file, &at, problems);
                }
            }
            "projected" => validate_projected(value, &at, problems),
            "persistentVolumeClaim" => require_field(value, "claimName", &at, problems),
            "ephemeral" => claim::validate_template(Field::at(value, &at).get("volumeClaimTemplate"), problems),
            "image" => {
                require_field(value, "reference", &at, problems);
                Field::at(value, &at)
                    .get("pullPolicy")
                    .check_one_of(&["Always", "IfNotPresent", "Never"], problems);
            }
            _ => source::validate(kind, Field::at(volume, path), Holder::Pod, problems),
        }
    }
    if source_kinds.is_empty() {
        problems.required(path, "must specify a volume type");
    }
}

fn require_field(object: &Value, field: &str, path: &Path, problems: &mut Problems) {
    if str_field(object, field).is_empty() {
        problems.required(&path.child(field), "");
    }
}

fn validate_mode(object: &Value, field: &str, path: &Path, problems: &mut Problems) {
    if has(object, field) && !(0..=0o777).contains(&number(object, field)) {
        problems.invalid(&path.child(field), number(object, field), FILE_MODE_MESSAGE);
    }
}

fn validate_empty_dir(value: &Value, path: &Path, problems: &mut Problems) {
    let limit = value["sizeLimit"]
        .as_str()
        .and_then(|text| text.parse::<Quantity>().ok());
    if limit.is_some_and(Quantity::is_negative) {
        problems.forbidden(
            &path.child("sizeLimit"),
            "SizeLimit field must be a valid resource quantity",
        );
    }
    if has(value, "mode") && !(0..=0o1777).contains(&number(value, "mode")) {
        problems.invalid(&path.child("mode"), number(value, "mode"), EMPTY_DIR_MODE_MESSAGE);
    }
}

/// Validates a Secret or ConfigMap source, whose keys are projected to files.
fn validate_key_projection(value: &Value, path: &Path, problems: &mut Problems) {
    validate_mode(value, "defaultMode", path, problems);
    for (index, item) in items(value, "items").enumerate() {
        validate_key_to_path(item, &path.child("items").index(index), problems);
    }
}

fn validate_key_to_path(item: &Value, path: &Path, problems: &mut Problems) {
    require_field(item, "key", path, problems);
    require_field(item, "path", path, problems);
    validate_unreserved_path(str_field(item, "path"), &path.child("path"), problems);
    validate_mode(item, "mode", path, problems);
}

fn validate_downward_api_file(file: &Value, path: &Path, problems: &mut Problems) {
    require_field(file, "path", path, problems);
    validate_unreserved_path(str_field(file, "path"), &path.child("path"), problems);
    match (has(file, "fieldRef"), has(file, "resourceFieldRef")) {
        (true, has_resource_ref) => {
            field_reference(&file["fieldRef"], VOLUME_FIELDS, &path.child("fieldRef"), problems);
            if has_resource_ref {
                problems.invalid(
                    path,
                    "resource",
                    "fieldRef and resourceFieldRef can not be specified simultaneously",
                );
            }
        }
        (false, true) => resource_reference(
            &file["resourceFieldRef"],
            true,
            &path.child("resourceFieldRef"),
            problems,
        ),
        (false, false) => problems.required(path, "one of fieldRef and resourceFieldRef is required"),
    }
    validate_mode(file, "mode", path, problems);
}

fn validate_projected(value: &Value, path: &Path, problems: &mut Problems) {
    const SECONDS_MIN: i64 = 600;
    const SECONDS_MAX: i64 = 1 << 32;
    validate_mode(value, "defaultMode", path, problems);
    let mut taken = BTreeSet::new();
    let mut claim_path = |file: &str, bad_value: &str, problems: &mut Problems| {
        if !file.is_empty() && !taken.insert(file.to_owned()) {
            problems.invalid(path, bad_value, "conflicting duplicate paths");
        }
    };
    for (index, source) in items(value, "sources").enumerate() {
        let at = path.child("sources").index(index);
        for kind in ["secret", "configMap"].into_iter().filter(|kind| has(source, kind)) {
            let (inner, source_path) = (&source[kind], at.child(kind));
            require_field(inner, "name", &source_path, problems);
            for (position, item) in items(inner, "items").enumerate() {
                validate_key_to_path(item, &source_path.child("items").index(position), problems);
                claim_path(str_field(item, "path"), str_field(inner, "name"), problems);
            }
        }
        for file in items(&source["downwardAPI"], "items") {
            validate_downward_api_file(file, &at.child("downwardAPI"), problems);
            claim_path(str_field(file, "path"), str_field(file, "path"), problems);
        }
        if has(source, "serviceAccountToken") {
            let (token, expiration_path) = (
                &source["serviceAccountToken"],
                at.child("serviceAccountToken").child("expirationSeconds"),
            );
            match token.get("expirationSeconds").and_then(Value::as_i64) {
                None => problems.required(&expiration_path, ""),
                Some(seconds) if seconds < SECONDS_MIN => {
                    problems.invalid(
                        &expiration_path,
                        seconds,
                        "may not specify a duration less than 10 minutes",
                    );
                }
                Some(seconds) if seconds > SECONDS_MAX => {
                    problems.invalid(
                        &expiration_path,
                        seconds,
                        "may not specify a duration larger than 2^32 seconds",
                    );
                }
                Some(_) => {}
            }
            match str_field(token, "path") {
                "" => problems.required(&path.child("path"), ""),
                file => validate_unreserved_path(file, &path.child("path"), problems),
            }
        }
        for (file, file_path) in crate::kinds::certificates::projection::validate(source, &at, problems) {
            validate_unreserved_path(file, &file_path, problems);
            claim_path(file, file, problems);
        }
        let kinds = [
            "secret",
            "configMap",
            "downwardAPI",
            "serviceAccountToken",
            "clusterTrustBundle",
            "podCertificate",
        ];
        if kinds.into_iter().filter(|kind| has(source, kind)).count() > 1 {
            problems.forbidden(&at, "may not specify more than 1 volume type per source");
        }
    }
}

/// Validates a [`local_path`] that also must not start with `..`, a prefix reserved for the volume's internal files.
fn validate_unreserved_path(text: &str, path: &Path, problems: &mut Problems) {
    local_path(text, path, problems);
    if text.starts_with("..") && !text.starts_with("../") {
        problems.invalid(path, text, "must not start with '..'");
    }
}

/// Validates a reference to a field of the pod, such as `metadata.name` or `metadata.labels['KEY']`.
pub(crate) fn field_reference(reference: &Value, supported: &[&str], path: &Path, problems: &mut Problems) {
    const KNOWN: &[&str] = &[
        "metadata.annotations",
        "metadata.labels",
        "metadata.name",
        "metadata.namespace",
        "metadata.uid",
        "spec.nodeName",
        "spec.restartPolicy",
        "spec.serviceAccountName",
        "spec.schedulerName",
        "status.phase",
        "status.hostIP",
        "status.hostIPs",
        "status.podIP",
        "status.podIPs",
    ];
    let (version, field) = (str_field(reference, "apiVersion"), str_field(reference, "fieldPath"));
    if version.is_empty() {
        problems.required(&path.child("apiVersion"), "");
        return;
    }
    if field.is_empty() {
        problems.required(&path.child("fieldPath"), "");
        return;
    }
    let at = path.child("fieldPath");
    if version != "v1" {
        problems.invalid(
            &at,
            field,
            format!("error converting fieldPath: unsupported pod version: {version}"),
        );
        return;
    }
    let (name, subscript) = match field.split_once("['") {
        Some((name, rest)) if rest.ends_with("']") => (name, Some(&rest[..rest.len() - 2])),
        _ => (field, None),
    };
    if !KNOWN.contains(&name) {
        problems.invalid(
            &at,
            field,
            format!("error converting fieldPath: field label not supported: {field}"),
        );
        return;
    }
    match (name, subscript) {
        ("metadata.annotations", Some(key)) => {
            let key = key.to_lowercase();
            problems.all_invalid(path, key.as_str(), names::qualified_name(&key));
        }
        ("metadata.labels", Some(key)) => problems.all_invalid(path, key, names::qualified_name(key)),
        (name, Some(_)) => problems.invalid(path, name, "does not support subscript"),
        (name, None) if !supported.contains(&name) => problems.not_supported(&at, name, supported),
        _ => {}
    }
}

/// Validates a reference to a container resource, such as `limits.cpu`.
pub(crate) fn resource_reference(reference: &Value, is_in_volume: bool, path: &Path, problems: &mut Problems) {
    let resource = str_field(reference, "resource");
    if is_in_volume && str_field(reference, "containerName").is_empty() {
        problems.required(&path.child("containerName"), "");
    } else if resource.is_empty() {
        problems.required(&path.child("resource"), "");
    } else if !RESOURCES.contains(&resource)
        && !resource.starts_with("limits.hugepages-")
        && !resource.starts_with("requests.hugepages-")
    {
        problems.not_supported(&path.child("resource"), resource, RESOURCES);
    }
    let divisor = reference["divisor"].as_str().unwrap_or("0");
    const SIZES: &[&str] = &[
        "1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei",
    ];
    let (fits, kind) = match resource.split_once('.').map_or("", |(_, name)| name) {
        "cpu" => (["1m", "1"].contains(&divisor), ""),
        "memory" => (SIZES.contains(&divisor), "memory"),
        "ephemeral-storage" => (SIZES.contains(&divisor), "local ephemeral storage"),
        name if name.starts_with("hugepages-") => (SIZES.contains(&divisor), "hugepages"),
        _ => (true, ""),
    };
    if divisor != "0" && !fits {
        let why = if kind.is_empty() {
            "only divisor's values 1m and 1 are supported with the cpu resource".to_owned()
        } else {
            format!(
                "only divisor's values {} are supported with the {kind} resource",
                SIZES.join(", ")
            )
        };
        problems.invalid(&path.child("divisor"), resource, why);
    }
}
