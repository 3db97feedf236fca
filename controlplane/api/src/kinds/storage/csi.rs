//! The rules of CSIDrivers, CSINodes, CSIStorageCapacities and VolumeAttachments.

use std::collections::BTreeSet;

use serde_json::Value;

use super::class::check_map_size;
use super::source::{check_driver_name, require};
use super::volume;
use crate::kinds::field::Field;
use crate::kinds::{node_labels, scheduling_validate};
use crate::model::rules::{RequestFacts, bump_generation, copy_field, keep_all_but_status, keep_status};
use crate::values::json::{by_name, count, ensure_object, has, items, items_mut, members, set, str_field, texts};
use crate::values::names;
use crate::values::problem::{Path, Problems};
use crate::values::quantity::Quantity;

const LIFECYCLE_MODES: &[&str] = &["Persistent", "Ephemeral"];

/// A CSIDriver has no generation until its spec changes for the first time.
pub(super) fn prepare_driver_update(new: &mut Value, old: &Value, _: &RequestFacts) {
    if new["spec"] != old["spec"] {
        bump_generation(new, old, true);
    }
}

pub(super) fn validate_driver(driver: &Value, problems: &mut Problems) {
    let spec = Field::of(driver, "spec");
    spec.get("fsGroupPolicy")
        .check_one_of(&["File", "None", "ReadWriteOnceWithFSType"], problems);
    let mut audiences = BTreeSet::new();
    for request in spec.items("tokenRequests") {
        let [audience, seconds] = ["audience", "expirationSeconds"].map(|name| request.get(name));
        if !audiences.insert(audience.text()) {
            problems.duplicate(&audience.path(), audience.text());
        } else if seconds.is_set() && seconds.number() < 600 {
            seconds.invalid("may not specify a duration less than 10 minutes", problems);
        } else if seconds.number() > 1 << 32 {
            seconds.invalid("may not specify a duration larger than 2^32 seconds", problems);
        }
    }
    for mode in texts(spec.value, "volumeLifecycleModes").filter(|mode| !LIFECYCLE_MODES.contains(mode)) {
        problems.not_supported(&Path::new("spec.volumeLifecycleModes"), mode, LIFECYCLE_MODES);
    }
    if let Some(period) = spec
        .find("nodeAllocatableUpdatePeriodSeconds")
        .filter(|period| period.number() < 10)
    {
        period.invalid("must be greater than or equal to 10 seconds", problems);
    }
    if let Some(in_secrets) = spec
        .find("serviceAccountTokenInSecrets")
        .filter(|_| audiences.is_empty())
    {
        in_secrets.invalid(
            "serviceAccountTokenInSecrets is set but no tokenRequests are specified",
            problems,
        );
    }
}

pub(super) fn validate_driver_update(new: &Value, old: &Value, problems: &mut Problems) {
    let attach = &new["spec"]["attachRequired"];
    if *attach != old["spec"]["attachRequired"] {
        // The path is spelled as in Kubernetes.
        problems.invalid(
            &Path::new("spec.attachedRequired"),
            attach.clone(),
            "field is immutable",
        );
    }
}

pub(super) fn driver_warnings(driver: &Value) -> Vec<String> {
    const WARNING: &str = "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true \
        to prevent possible logging of tokens in volume attributes";
    let is_unset = count(&driver["spec"], "tokenRequests") > 0 && !has(&driver["spec"], "serviceAccountTokenInSecrets");
    Vec::from_iter(is_unset.then(|| WARNING.to_owned()))
}

/// Prepares a status update that may not change labels, annotations or finalizers either.
pub(super) fn keep_spec_and_metadata(new: &mut Value, old: &Value, facts: &RequestFacts) {
    keep_all_but_status(new, old, facts);
    for field in ["labels", "annotations", "finalizers", "ownerReferences"] {
        copy_field(&mut new["metadata"], &old["metadata"], field);
    }
}

/// Replaces the empty lists of a CSINode by null, as Kubernetes returns them.
pub(super) fn clear_empty_lists(node: &mut Value) {
    let clear = |holder: &mut Value, list: &str| {
        if count(holder, list) == 0 {
            set(holder, list, Value::Null);
        }
    };
    let spec = ensure_object(node, "spec");
    items_mut(spec, "drivers").for_each(|driver| clear(driver, "topologyKeys"));
    clear(spec, "drivers");
}

/// The only field of the status belongs to a feature that is off in Kubernetes.
pub(super) fn prepare_node_status(new: &mut Value, old: &Value, facts: &RequestFacts) {
    keep_spec_and_metadata(new, old, facts);
    if count(&old["status"], "storageHealth") == 0 {
        keep_status(new, old, facts);
    }
}

pub(super) fn validate_node(node: &Value, problems: &mut Problems) {
    let (spec, mut drivers) = (Field::of(node, "spec"), BTreeSet::new());
    for driver in spec.items("drivers") {
        check_driver_name(driver.get("name"), problems);
        require(driver, &["nodeID"], problems);
        if driver.get("nodeID").text().len() > 256 {
            driver.get("nodeID").invalid("must be 256 characters or less", problems);
        }
        driver.check_not_negative(&["allocatable.count"], problems);
        driver.get("name").check_unique(&mut drivers, problems);
        let (path, mut keys) = (driver.path(), BTreeSet::new());
        for key in items(driver.value, "topologyKeys").map(|key| Field::at(key, &path)) {
            if key.text().is_empty() {
                key.required("", problems);
            }
            key.check_unique(&mut keys, problems);
            key.check_format(names::qualified_name, problems);
        }
    }
}

/// Only the limit of a driver's entry may change.
pub(super) fn validate_node_update(new: &Value, old: &Value, problems: &mut Problems) {
    let before = by_name(&old["spec"], "drivers");
    for driver in items(&new["spec"], "drivers") {
        if let Some(old) = before.get(str_field(driver, "name"))
            && (driver["nodeID"] != old["nodeID"] || !items(driver, "topologyKeys").eq(items(old, "topologyKeys")))
        {
            problems.invalid(&Path::new("spec.drivers"), driver.clone(), "field is immutable");
        }
    }
}

pub(super) fn validate_capacity(object: &Value, problems: &mut Problems) {
    scheduling_validate::label_selector(&object["nodeTopology"], &Path::new("nodeTopology"), problems);
    Field::of(object, "storageClassName").check_format(names::dns_subdomain, problems);
    let capacity = Field::of(object, "capacity");
    if capacity.quantity().is_some_and(Quantity::is_negative) {
        capacity.invalid("must be greater than or equal to 0", problems);
    }
}

pub(super) fn validate_capacity_update(new: &Value, old: &Value, problems: &mut Problems) {
    Field::root(new).check_unchanged(old, &["nodeTopology", "storageClassName"], problems);
}

pub(super) fn capacity_warnings(object: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    node_labels::warn_about_label_keys(Field::of(object, "nodeTopology"), &mut warnings);
    for (label, _) in members(&object["nodeTopology"], "matchLabels") {
        warnings.extend(
            node_labels::node_label_deprecation(label).map(|why| format!("nodeTopology.matchLabels.{label}: {why}")),
        );
    }
    warnings
}

pub(super) fn validate_attachment(attachment: &Value, problems: &mut Problems) {
    const ONE_SOURCE: &str = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    let spec = Field::of(attachment, "spec");
    check_driver_name(spec.get("attacher"), problems);
    let [source, name] = ["source", "source.persistentVolumeName"].map(|field| spec.get(field));
    match (source.find("inlineVolumeSpec"), name.value.as_str()) {
        (None, None) => source.required(ONE_SOURCE, problems),
        (Some(_), Some(_)) => source.forbidden(ONE_SOURCE, problems),
        (Some(inline), None) => volume::validate_inline(inline, problems),
        (None, Some("")) => name.required("must specify non empty persistentVolumeName", problems),
        (None, Some(_)) => {}
    }
    spec.get("nodeName").check_format(names::dns_subdomain, problems);
    name.check_format_if_set(names::dns_subdomain, problems);
}

pub(super) fn validate_attachment_update(new: &Value, old: &Value, problems: &mut Problems) {
    Field::root(new).check_unchanged(old, &["spec"], problems);
}

pub(super) fn validate_attachment_status(new: &Value, _: &Value, problems: &mut Problems) {
    let status = Field::of(new, "status");
    check_map_size(status, "attachmentMetadata", problems);
    for error in ["attachError", "detachError"].map(|name| status.get(name)) {
        error.get("message").check_max_bytes(1024, problems);
        if error.get("errorCode").number() < 0 {
            error
                .get("errorCode")
                .invalid(&names::range_error(0, i32::MAX.into()), problems);
        }
    }
}
