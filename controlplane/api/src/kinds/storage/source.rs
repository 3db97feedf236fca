//! Validation of the volume sources that name storage outside the API, in a pod or in a PersistentVolume.
//!
//! Some errors have a path that is not the field's, such as `cephFS`, because Kubernetes reports them there.

use crate::kinds::field::Field;
use crate::kinds::relative_path::{local_path, reject_backsteps};
use crate::values::json::{flag, str_field};
use crate::values::problem::{Path, Problems};
use crate::values::{names, pattern};

const HOST_PATH_TYPES: &[&str] = &[
    "",
    "BlockDevice",
    "CharDevice",
    "Directory",
    "DirectoryOrCreate",
    "File",
    "FileOrCreate",
    "Socket",
];
/// The formats of iSCSI names, by their prefix.
const ISCSI_NAMES: [(&str, &str); 3] = [
    ("iqn", r"iqn\.[0-9]{4}-[0-9]{2}\.[-.0-9A-Za-z]+:[^,;*&$|\s]+$"),
    ("eui", "^eui.[0-9A-Za-z]{16}$"),
    ("naa", "^naa.[0-9A-Za-z]{32}$"),
];

/// What contains a source.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holder<'a> {
    Pod,
    PersistentVolume { name: &'a str },
}

/// Reports a source that follows another one in the volume at `path`.
pub(crate) fn reject_additional(kind: &str, path: &Path, problems: &mut Problems) {
    let name = match kind {
        "cephfs" => "cephFS",
        "downwardAPI" => "downwarAPI",
        other => other,
    };
    problems.forbidden(&path.child(name), "may not specify more than 1 volume type");
}

/// Validates the source `kind` of a pod's volume or of a PersistentVolume's spec.
pub(crate) fn validate(kind: &str, volume: Field<'_, '_>, holder: Holder<'_>, problems: &mut Problems) {
    let path = volume.path().child(if kind == "gcePersistentDisk" {
        "persistentDisk"
    } else {
        kind
    });
    let source = Field::at(&volume.value[kind], &path);
    require(source, required_fields(kind), problems);
    let directory = source.get("path");
    match kind {
        "hostPath" | "local" if !directory.text().is_empty() => {
            reject_backsteps(directory.text(), &directory.path(), problems);
            source.get("type").check_one_of(HOST_PATH_TYPES, problems);
        }
        "nfs" if !directory.text().starts_with('/') => {
            problems.invalid(&directory.path(), directory.text(), "must be an absolute path")
        }
        "csi" => validate_csi(source, holder, problems),
        "gitRepo" => local_path(source.get("directory").text(), &path.child("directory"), problems),
        "gcePersistentDisk" | "awsElasticBlockStore" => check_byte(source.get("partition"), 1, problems),
        "iscsi" => validate_iscsi(volume, holder, problems),
        "fc" => validate_fibre_channel(source, problems),
        "glusterfs" => source
            .get("endpointsNamespace")
            .check_format_if_set(endpoints_namespace, problems),
        "flocker" => validate_flocker(source, problems),
        "quobyte" => validate_quobyte(source, problems),
        "flexVolume" => validate_flex_options(source, problems),
        "azureFile" if source.has("secretNamespace") => require(source, &["secretNamespace"], problems),
        "azureDisk" => validate_azure_disk(source, problems),
        "cinder" => validate_secret_ref(source, holder, problems),
        "storageos" => {
            source.get("volumeName").check_required(names::dns_label, problems);
            source
                .get("volumeNamespace")
                .check_format_if_set(names::dns_label, problems);
            validate_secret_ref(source, holder, problems);
        }
        _ => {}
    }
}

fn required_fields(kind: &str) -> &'static [&'static str] {
    match kind {
        "hostPath" | "local" => &["path"],
        "nfs" => &["server", "path"],
        "gitRepo" => &["repository"],
        "gcePersistentDisk" => &["pdName"],
        "awsElasticBlockStore" | "cinder" | "portworxVolume" => &["volumeID"],
        "iscsi" => &["targetPortal", "iqn"],
        "glusterfs" => &["endpoints", "path"],
        "rbd" => &["monitors", "image"],
        "cephfs" => &["monitors"],
        "flexVolume" => &["driver"],
        "azureFile" => &["secretName", "shareName"],
        "azureDisk" => &["diskName", "diskURI"],
        "vsphereVolume" => &["volumePath"],
        "photonPersistentDisk" => &["pdID"],
        "scaleIO" => &["gateway", "system", "volumeName"],
        _ => &[],
    }
}

/// Checks that none of the nested texts or lists is empty.
pub(super) fn require(holder: Field<'_, '_>, fields: &[&str], problems: &mut Problems) {
    for field in fields.iter().map(|name| holder.get(name)) {
        if field.text().is_empty() && field.count() == 0 {
            field.required("", problems);
        }
    }
}

/// Checks that a number fits a byte. The message names `lowest`, because 0 may stand for an unset field.
fn check_byte(field: Field<'_, '_>, lowest: i64, problems: &mut Problems) {
    if !(0..=255).contains(&field.number()) {
        field.invalid(&names::range_error(lowest, 255), problems);
    }
}

pub(super) fn check_driver_name(name: Field<'_, '_>, problems: &mut Problems) {
    name.check_max_bytes(63, problems);
    name.check_required(|text| names::dns_subdomain(&text.to_lowercase()), problems);
}

fn validate_csi(source: Field<'_, '_>, holder: Holder<'_>, problems: &mut Problems) {
    check_driver_name(source.get("driver"), problems);
    if holder != Holder::Pod {
        require(source, &["volumeHandle"], problems);
        let checked = [
            "controllerPublishSecretRef",
            "controllerExpandSecretRef",
            "nodePublishSecretRef",
            "nodeExpandSecretRef",
        ];
        for secret in checked.into_iter().filter_map(|name| source.find(name)) {
            secret.get("name").check_required(names::dns_subdomain, problems);
            secret.get("namespace").check_required(names::dns_label, problems);
        }
    } else if let Some(secret) = source.find("nodePublishSecretRef") {
        match secret.get("name").text() {
            "" => secret.get("name").required("", problems),
            name => problems.all_invalid(&source.path().child("name"), name, names::dns_subdomain(name)),
        }
    }
}

fn validate_secret_ref(source: Field<'_, '_>, holder: Holder<'_>, problems: &mut Problems) {
    match source.find("secretRef") {
        Some(secret) if holder == Holder::Pod => require(secret, &["name"], problems),
        Some(secret) => require(secret, &["name", "namespace"], problems),
        None => {}
    }
}

fn validate_iscsi(volume: Field<'_, '_>, holder: Holder<'_>, problems: &mut Problems) {
    const TOO_LONG: &str = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if \
        iscsi.initiatorName is specified.";
    let source = volume.get("iscsi");
    let check_name = |field: &str, name: &str, problems: &mut Problems| {
        let why = match ISCSI_NAMES.iter().find(|(prefix, _)| name.starts_with(prefix)) {
            Some((_, format)) if pattern::is_match(format, name) => return,
            None if holder == Holder::Pod => "must be valid format starting with iqn, eui, or naa",
            _ => "must be valid format",
        };
        problems.invalid(&source.path().child(field), name, why);
    };
    let [target, portal] = ["iqn", "targetPortal"].map(|field| str_field(source.value, field));
    if !target.is_empty() {
        check_name("iqn", target, problems);
    }
    check_byte(source.get("lun"), 0, problems);
    let uses_chap = flag(source.value, "chapAuthDiscovery") || flag(source.value, "chapAuthSession");
    match source.find("secretRef") {
        None if uses_chap => source.get("secretRef").required("", problems),
        Some(secret) if holder != Holder::Pod => require(secret, &["name"], problems),
        _ => {}
    }
    let Some(initiator) = source.find("initiatorName") else {
        return;
    };
    check_name("initiatorname", initiator.text(), problems);
    let is_too_long = |name: &str| name.len() + 1 + portal.len() > 64;
    match holder {
        Holder::Pod if is_too_long(volume.get("name").text()) => volume.get("name").invalid(TOO_LONG, problems),
        Holder::PersistentVolume { name } if is_too_long(name) => {
            problems.invalid(&source.path().child("targetportal"), portal, TOO_LONG)
        }
        _ => {}
    }
}

fn validate_fibre_channel(source: Field<'_, '_>, problems: &mut Problems) {
    let [targets, ids, lun] = ["targetWWNs", "wwids", "lun"].map(|name| source.get(name));
    match (targets.count(), ids.count()) {
        (0, 0) => return targets.required("must specify either targetWWNs or wwids, but not both", problems),
        (0, _) => return,
        (_, 0) => {}
        _ => targets.invalid("targetWWNs and wwids can not be specified simultaneously", problems),
    }
    if !lun.is_set() {
        lun.required("lun is required if targetWWNs is specified", problems);
    }
    check_byte(lun, 0, problems);
}

fn endpoints_namespace(name: &str) -> Vec<String> {
    match name {
        "" => vec!["if the endpointnamespace is set, it must be a valid namespace name".to_owned()],
        _ => names::dns_label(name),
    }
}

fn validate_flocker(source: Field<'_, '_>, problems: &mut Problems) {
    let name = source.get("datasetName");
    match (name.text(), source.get("datasetUUID").text()) {
        ("", "") => source.required("one of datasetName and datasetUUID is required", problems),
        ("", _) | (_, "") => {}
        _ => problems.invalid(
            &source.path(),
            "resource",
            "datasetName and datasetUUID can not be specified simultaneously",
        ),
    }
    if name.text().contains('/') {
        name.invalid("must not contain '/'", problems);
    }
}

fn validate_quobyte(source: Field<'_, '_>, problems: &mut Problems) {
    const WHY: &str = "must be a host:port pair or multiple pairs separated by commas";
    let is_host = |host: &str| !host.contains([':', '[', ']']) || (host.starts_with('[') && host.ends_with(']'));
    let is_pair = |text: &str| text.rsplit_once(':').is_some_and(|(host, _)| is_host(host));
    let [registry, tenant] = ["registry", "tenant"].map(|name| source.get(name));
    if registry.text().is_empty() {
        registry.required(WHY, problems);
    } else if tenant.text().len() > 64 {
        tenant.required("must be a UUID and may not exceed a length of 64 characters", problems);
    } else if !registry.text().split(',').all(is_pair) {
        registry.invalid(WHY, problems);
    }
    require(source, &["volume"], problems);
}

fn validate_flex_options(source: Field<'_, '_>, problems: &mut Problems) {
    for (key, option) in source.entries("options") {
        let domain = key.split('/').next().unwrap_or_default().to_lowercase();
        let mut labels = domain.rsplit('.');
        if labels.next() == Some("io") && matches!(labels.next(), Some("kubernetes" | "k8s")) {
            problems.invalid(&option.path(), key, "kubernetes.io and k8s.io namespaces are reserved");
        }
    }
}

fn validate_azure_disk(source: Field<'_, '_>, problems: &mut Problems) {
    const MANAGED: &str =
        "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}";
    const BLOB: &str = "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd";
    let [caching, kind, uri] = ["cachingMode", "kind", "diskURI"].map(|name| source.get(name));
    caching.check_one_of(&["None", "ReadOnly", "ReadWrite"], problems);
    kind.check_one_of(&["Dedicated", "Managed", "Shared"], problems);
    let (prefix, form) = if kind.text() == "Managed" {
        ("/subscriptions/", MANAGED)
    } else {
        ("https://", BLOB)
    };
    if !uri.text().starts_with(prefix) {
        problems.not_supported(&uri.path(), uri.text(), &[form]);
    }
}
