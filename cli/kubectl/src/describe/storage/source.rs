//! Describes where the data of a pod's volume or of a PersistentVolume comes from.

use serde_json::Value;
use trierarch_api::json::or;
use trierarch_console::jsonpath::go_text;

use super::claim;
use crate::describe::parts::{self, bracketed, display_text, join, number, text};
use crate::describe::sheet::Sheet;

/// The kind of object that has the source.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Holder {
    Pod,
    PersistentVolume,
}

/// The key of each source, its `Type:` line, and the fields to show. Only PersistentVolumes have those marked with `+`.
const SOURCES: &[(&str, &str, &str)] = &[
    ("hostPath", "HostPath (bare host directory volume)", "path type"),
    (
        "emptyDir",
        "EmptyDir (a temporary directory that shares a pod's lifetime)",
        "medium sizeLimit",
    ),
    (
        "secret",
        "Secret (a volume populated by a Secret)",
        "secretName optional",
    ),
    (
        "configMap",
        "ConfigMap (a volume populated by a ConfigMap)",
        "name optional",
    ),
    (
        "persistentVolumeClaim",
        "PersistentVolumeClaim (a reference to a PersistentVolumeClaim in the same namespace)",
        "claimName readOnly",
    ),
    (
        "downwardAPI",
        "DownwardAPI (a volume populated by information about the pod)",
        "",
    ),
    (
        "projected",
        "Projected (a volume that contains injected data from multiple sources)",
        "",
    ),
    (
        "ephemeral",
        "EphemeralVolume (an inline specification for a volume that gets created and deleted with the pod)",
        "",
    ),
    (
        "image",
        "Image (a container image or OCI artifact)",
        "reference pullPolicy",
    ),
    (
        "local",
        "LocalVolume (a persistent volume backed by local storage on a node)",
        "path",
    ),
    (
        "csi",
        "CSI (a Container Storage Interface (CSI) volume source)",
        "driver fsType +volumeHandle readOnly volumeAttributes",
    ),
    (
        "nfs",
        "NFS (an NFS mount that lasts the lifetime of a pod)",
        "server path readOnly",
    ),
    (
        "awsElasticBlockStore",
        "AWSElasticBlockStore (a Persistent Disk resource in AWS)",
        "volumeID fsType partition readOnly",
    ),
    (
        "azureDisk",
        "AzureDisk (an Azure Data Disk mount on the host and bind mount to the pod)",
        "diskName diskURI kind fsType cachingMode readOnly",
    ),
    (
        "azureFile",
        "AzureFile (an Azure File Service mount on the host and bind mount to the pod)",
        "secretName +secretNamespace shareName readOnly",
    ),
    (
        "cephfs",
        "CephFS (a CephFS mount on the host that shares a pod's lifetime)",
        "monitors path user secretFile secretRef readOnly",
    ),
    (
        "cinder",
        "Cinder (a Persistent Disk resource in OpenStack)",
        "volumeID fsType readOnly secretRef",
    ),
    ("fc", "FC (a Fibre Channel disk)", "targetWWNs lun fsType readOnly"),
    (
        "flexVolume",
        "FlexVolume (a generic volume resource that is provisioned/attached using an exec based plugin)",
        "driver fsType secretRef readOnly options",
    ),
    (
        "flocker",
        "Flocker (a Flocker volume mounted by the Flocker agent)",
        "datasetName datasetUUID",
    ),
    (
        "gcePersistentDisk",
        "GCEPersistentDisk (a Persistent Disk resource in Google Compute Engine)",
        "pdName fsType partition readOnly",
    ),
    (
        "gitRepo",
        "GitRepo (a volume that is pulled from git when the pod is created)",
        "repository revision",
    ),
    (
        "glusterfs",
        "Glusterfs (a Glusterfs mount on the host that shares a pod's lifetime)",
        "endpoints +endpointsNamespace path readOnly",
    ),
    (
        "iscsi",
        "ISCSI (an ISCSI Disk resource that is attached to a kubelet's host machine and then exposed to the pod)",
        "targetPortal iqn lun iscsiInterface fsType readOnly portals \
         chapAuthDiscovery chapAuthSession secretRef initiatorName",
    ),
    (
        "photonPersistentDisk",
        "PhotonPersistentDisk (a Persistent Disk resource in photon platform)",
        "pdID fsType",
    ),
    (
        "portworxVolume",
        "PortworxVolume (a Portworx Volume resource)",
        "volumeID",
    ),
    (
        "quobyte",
        "Quobyte (a Quobyte mount on the host that shares a pod's lifetime)",
        "registry volume readOnly",
    ),
    (
        "rbd",
        "RBD (a Rados Block Device mount on the host that shares a pod's lifetime)",
        "monitors image fsType pool user keyring secretRef readOnly",
    ),
    (
        "scaleIO",
        "ScaleIO (a persistent volume backed by a block device in ScaleIO)",
        "gateway system protectionDomain storagePool storageMode volumeName \
         +secretRef.name +secretRef.namespace fsType readOnly",
    ),
    (
        "storageos",
        "StorageOS (a StorageOS Persistent Disk resource)",
        "volumeName volumeNamespace fsType readOnly",
    ),
    (
        "vsphereVolume",
        "vSphereVolume (a Persistent Disk resource in vSphere)",
        "volumePath fsType storagePolicyName",
    ),
];

pub(crate) fn describe(volume: &Value, holder: Holder) -> String {
    let Some(&(key, summary, fields)) = SOURCES.iter().find(|(key, ..)| volume[*key].is_object()) else {
        return "  <unknown>\n".to_owned();
    };
    let source = &volume[key];

    let mut out = Sheet::default();
    out.field("    Type", summary);
    for field in fields.split_whitespace() {
        if holder == Holder::PersistentVolume || !field.starts_with('+') {
            let field = field.trim_start_matches('+');
            let value = field.split('.').fold(source, |value, part| &value[part]);
            out.line(format!(
                "    {}\t{}",
                title(key, field),
                value_text(key, field, value, holder)
            ));
        }
    }

    match key {
        "downwardAPI" => out.section(&downward_api_source(source)),
        "projected" => out.section(&projected_source(source)),
        "ephemeral" => out.section(&claim::template(&source["volumeClaimTemplate"])),
        _ => {}
    }
    out.finish()
}

/// Returns a field's title with its punctuation. Most titles are the capitalized name of the field.
fn title(key: &str, field: &str) -> String {
    let title = match (key, field) {
        ("hostPath", "type") => "HostPathType:",
        ("azureDisk", "kind") => "Kind: ",
        ("fc", "lun") => "LUN:",
        ("rbd", "monitors") => "CephMonitors:",
        ("rbd", "image") => "RBDImage:",
        ("rbd", "pool") => "RBDPool:",
        ("rbd", "user") => "RadosUser:",
        (_, "fsType") => "FSType:",
        (_, "pdName") => "PDName:",
        (_, "iqn") => "IQN:",
        (_, "iscsiInterface") => "ISCSIInterface",
        (_, "chapAuthDiscovery") => "DiscoveryCHAPAuth:",
        (_, "chapAuthSession") => "SessionCHAPAuth:",
        (_, "endpoints") => "EndpointsName:",
        (_, "protectionDomain") => "Protection Domain:",
        (_, "storagePool") => "Storage Pool:",
        (_, "storageMode") => "Storage Mode:",
        (_, "secretRef.name") => "SecretName:",
        (_, "secretRef.namespace") => "SecretNamespace:",
        _ => return format!("{}{}:", field[..1].to_uppercase(), &field[1..]),
    };
    title.to_owned()
}

fn value_text(key: &str, field: &str, value: &Value, holder: Holder) -> String {
    if value.is_null() {
        return absent_text(key, field).to_owned();
    }

    let name = text(&value["name"]);
    match field {
        "monitors" | "portals" => bracketed(value),
        "targetWWNs" => join(value, ", "),
        "options" => go_text(value),
        "volumeAttributes" => attributes(value),
        "sizeLimit" if value == "0" => "<unset>".to_owned(),
        "secretRef" if holder == Holder::Pod => format!("&LocalObjectReference{{Name:{name},}}"),
        "secretRef" => format!(
            "&SecretReference{{Name:{name},Namespace:{},}}",
            text(&value["namespace"])
        ),
        _ => display_text(value),
    }
}

fn absent_text(key: &str, field: &str) -> &'static str {
    match (key, field) {
        ("fc", "lun") | (_, "type" | "initiatorName" | "volumeAttributes") => "<none>",
        (_, "sizeLimit" | "endpointsNamespace") => "<unset>",
        (_, "readOnly" | "optional" | "chapAuthDiscovery" | "chapAuthSession") => "false",
        (_, "partition" | "lun") => "0",
        (_, "monitors" | "portals") => "[]",
        (_, "options") => "map[]",
        (_, "secretRef") => "nil",
        _ => "",
    }
}

fn attributes(map: &Value) -> String {
    let entries = map.as_object().into_iter().flatten();
    let lines: Vec<String> = entries
        .map(|(key, value)| format!("{key}={}", text(value)))
        .map(|pair| format!("    {}", parts::shortened(&pair, parts::ANNOTATION_MAX)))
        .collect();
    or(&lines.join("\n\t"), "<none>").to_owned()
}

fn downward_api_source(source: &Value) -> String {
    let mut out = "    Items:\n".to_owned();
    for item in source["items"].as_array().into_iter().flatten() {
        let from = if item["fieldRef"].is_object() {
            &item["fieldRef"]["fieldPath"]
        } else {
            &item["resourceFieldRef"]["resource"]
        };
        out.push_str(&format!("      {} -> {}\n", text(from), text(&item["path"])));
    }
    out
}

fn projected_source(source: &Value) -> String {
    let optional = |value: &Value| value["optional"] == true;
    let mut out = String::new();
    for part in source["sources"].as_array().into_iter().flatten() {
        if part["secret"].is_object() {
            out.push_str(&format!(
                "    SecretName:\t{}\n    Optional:\t{}\n",
                text(&part["secret"]["name"]),
                optional(&part["secret"])
            ));
        } else if part["downwardAPI"].is_object() {
            out.push_str("    DownwardAPI:\ttrue\n");
        } else if part["configMap"].is_object() {
            out.push_str(&format!(
                "    ConfigMapName:\t{}\n    Optional:\t{}\n",
                text(&part["configMap"]["name"]),
                optional(&part["configMap"])
            ));
        } else if part["serviceAccountToken"].is_object() {
            out.push_str(&format!(
                "    TokenExpirationSeconds:\t{}\n",
                number(&part["serviceAccountToken"]["expirationSeconds"])
            ));
        }
    }
    out
}
