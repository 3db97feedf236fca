//! The description of a PersistentVolumeClaim, and of the template of one in an ephemeral volume.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::json::{items, texts};
use trierarch_api::volumes;
use trierarch_console::duration;

use crate::describe::parts::{self, bracketed, text};
use crate::describe::sheet::Sheet;

/// Describes a claim. `pods` are all pods of its namespace.
pub(crate) fn describe(claim: &Value, pods: &[Value], now: Timestamp) -> String {
    let mut out = Sheet::named(claim);
    out.field("StorageClass", volumes::class_name(claim));
    out.field("Status", phase(claim, now));
    out.value("Volume", &claim["spec"]["volumeName"]);
    out.labels_and_annotations(claim);
    out.field("Finalizers", bracketed(&claim["metadata"]["finalizers"]));
    provided_storage(&mut out, claim);
    out.column("Used By", &users(claim, pods));
    out.section(&parts::probed_conditions(
        &claim["status"],
        "LastProbeTime",
        "lastProbeTime",
    ));
    out.finish()
}

/// Describes a claim template at the indentation of a volume's source.
pub(super) fn template(claim: &Value) -> String {
    let mut metadata = Sheet::default();
    metadata.labels_and_annotations(claim);

    let mut out = Sheet::default();
    out.field("StorageClass", volumes::class_name(claim));
    out.value("Volume", &claim["spec"]["volumeName"]);
    // kubectl also indents the values of these two fields.
    out.section(&metadata.finish().replace('\t', "\t    "));
    provided_storage(&mut out, claim);

    out.finish()
        .split_inclusive('\n')
        .flat_map(|line| ["    ", line])
        .collect()
}

/// Returns the phase of a claim or volume, or how long it has been terminating.
pub(super) fn phase(object: &Value, now: Timestamp) -> String {
    match &object["metadata"]["deletionTimestamp"] {
        Value::Null => text(&object["status"]["phase"]).to_owned(),
        deleted => format!("Terminating (lasts {})", duration::age(deleted, now)),
    }
}

pub(super) fn access_modes(holder: &Value) -> String {
    let modes = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ];
    let present = modes
        .into_iter()
        .filter(|(mode, _)| texts(holder, "accessModes").any(|own| own == *mode));
    present.map(|(_, short)| short).collect::<Vec<_>>().join(",")
}

fn provided_storage(out: &mut Sheet, claim: &Value) {
    let spec = &claim["spec"];
    if text(&spec["volumeName"]).is_empty() {
        out.line("Capacity:\t\nAccess Modes:\t");
    } else {
        out.field("Capacity", volumes::size(&claim["status"]["capacity"]));
        out.field("Access Modes", access_modes(&claim["status"]));
    }
    out.optional("VolumeMode", &spec["volumeMode"]);
    out.reference("DataSource", &spec["dataSource"]);
}

/// Returns the sorted names of the pods that mount or own the claim.
fn users(claim: &Value, pods: &[Value]) -> Vec<String> {
    let metadata = &claim["metadata"];
    let owners: BTreeSet<&str> = items(metadata, "ownerReferences")
        .map(|owner| text(&owner["uid"]))
        .collect();
    let is_claim = |volume: &Value| volume["persistentVolumeClaim"]["claimName"] == metadata["name"];

    let mut names: Vec<String> = pods
        .iter()
        .filter(|pod| owners.contains(text(&pod["metadata"]["uid"])) || items(&pod["spec"], "volumes").any(is_claim))
        .map(|pod| text(&pod["metadata"]["name"]).to_owned())
        .collect();
    names.sort();
    names
}
