//! Descriptions of the objects that configure storage drivers: StorageClass, VolumeAttributesClass and CSINode.

use serde_json::Value;
use trierarch_api::json::{items, texts};

use super::volume::topology_terms;
use crate::describe::parts::{bracketed, list, text};
use crate::describe::sheet::Sheet;
use crate::print::table::labels_text;

pub(crate) fn storage_class(class: &Value) -> String {
    let annotations = &class["metadata"]["annotations"];
    let is_default = annotations["storageclass.kubernetes.io/is-default-class"] == "true"
        || annotations["storageclass.beta.kubernetes.io/is-default-class"] == "true";

    let mut out = Sheet::named(class);
    out.field("IsDefaultClass", if is_default { "Yes" } else { "No" });
    out.field("Annotations", labels_text(annotations));
    out.value("Provisioner", &class["provisioner"]);
    out.field("Parameters", labels_text(&class["parameters"]));
    out.switch("AllowVolumeExpansion", &class["allowVolumeExpansion"]);

    match list(&class["mountOptions"]) {
        [] => out.field("MountOptions", "<none>"),
        _ => out.line("MountOptions:"),
    }
    for option in texts(class, "mountOptions") {
        out.line(format!("  {option}"));
    }

    out.optional("ReclaimPolicy", &class["reclaimPolicy"]);
    out.optional("VolumeBindingMode", &class["volumeBindingMode"]);
    if let Some(terms) = class["allowedTopologies"].as_array() {
        out.field("AllowedTopologies", "");
        out.section(&topology_terms(terms, "matchLabelExpressions", "  "));
    }
    out.finish()
}

pub(crate) fn attributes_class(class: &Value) -> String {
    let mut out = Sheet::named(class);
    out.field("Annotations", labels_text(&class["metadata"]["annotations"]));
    out.value("DriverName", &class["driverName"]);
    out.field("Parameters", labels_text(&class["parameters"]));
    out.finish()
}

pub(crate) fn csi_node(node: &Value) -> String {
    let mut out = Sheet::named(node);
    out.labels_and_annotations(node);
    out.creation_time(node);
    out.line("Spec:");

    if !list(&node["spec"]["drivers"]).is_empty() {
        out.line("  Drivers:");
    }
    for driver in items(&node["spec"], "drivers") {
        out.line(format!("    {}:", text(&driver["name"])));
        out.value("      Node ID", &driver["nodeID"]);
        if let Some(count) = driver["allocatable"]["count"].as_i64() {
            out.line("      Allocatables:");
            out.field("        Count", count);
        }
        if !list(&driver["topologyKeys"]).is_empty() {
            out.field("      Topology Keys", bracketed(&driver["topologyKeys"]));
        }
    }
    out.finish()
}
