//! The description of a PersistentVolume.

use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::json::{items, or};
use trierarch_api::volumes;

use super::claim;
use super::source::{self, Holder};
use crate::describe::parts::{bracketed, join, list, text};
use crate::describe::sheet::Sheet;

pub(crate) fn describe(volume: &Value, now: Timestamp) -> String {
    let spec = &volume["spec"];
    let bound_to = spec
        .get("claimRef")
        .map(|claim| format!("{}/{}", text(&claim["namespace"]), text(&claim["name"])));

    let mut out = Sheet::named(volume);
    out.labels_and_annotations(volume);
    out.field("Finalizers", bracketed(&volume["metadata"]["finalizers"]));
    out.field("StorageClass", volumes::class_name(volume));
    out.field("Status", claim::phase(volume, now));
    out.field("Claim", bound_to.unwrap_or_default());
    out.value("Reclaim Policy", &spec["persistentVolumeReclaimPolicy"]);
    out.field("Access Modes", claim::access_modes(spec));
    out.optional("VolumeMode", &spec["volumeMode"]);
    out.field("Capacity", volumes::size(&spec["capacity"]));

    match list(&spec["nodeAffinity"]["required"]["nodeSelectorTerms"]) {
        [] => out.field("Node Affinity", "<none>"),
        terms => {
            out.line("Node Affinity:\t\n  Required Terms:\t");
            out.section(&topology_terms(terms, "matchExpressions", "    "));
        }
    }

    out.value("Message", &volume["status"]["message"]);
    out.line("Source:");
    out.section(&source::describe(spec, Holder::PersistentVolume));
    out.finish()
}

/// Formats numbered terms that select nodes. `field` holds the requirements of a term.
pub(super) fn topology_terms(terms: &[Value], field: &str, indent: &str) -> String {
    let mut out = Sheet::default();
    for (at, term) in terms.iter().enumerate() {
        let requirements: Vec<String> = items(term, field).map(requirement_text).collect();
        out.column(&format!("{indent}Term {at}"), &requirements);
    }
    out.finish()
}

fn requirement_text(requirement: &Value) -> String {
    let key = text(&requirement["key"]);
    let operator = or(text(&requirement["operator"]), "In").to_lowercase();

    match list(&requirement["values"]) {
        [] => format!("{key} {operator}"),
        _ => format!("{key} {operator} [{}]", join(&requirement["values"], ", ")),
    }
}
