//! The rules of PersistentVolumes, and the checks that claims share with them.

use serde_json::Value;

use super::source::{self, Holder};
use crate::codec::decode::time_text;
use crate::kinds::field::Field;
use crate::kinds::{node_labels, own_annotations, scheduling_validate};
use crate::model::rules::{RequestFacts, copy_field, keep_all_but_status};
use crate::values::json::{at, count, ensure_object, has, items, items_mut, set, str_field, texts, unset};
use crate::values::names;
use crate::values::problem::{Path, Problems};
use crate::values::quantity::Quantity;

pub(super) const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
const OPTIONS_ANNOTATION: &str = "volume.beta.kubernetes.io/mount-options";
pub(super) const VOLUME_MODES: &[&str] = &["Block", "Filesystem"];
const ACCESS_MODES: &[&str] = &["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
/// The sources in the order in which they are checked, and whether each accepts [`OPTIONS_ANNOTATION`].
const SOURCES: [(&str, bool); 22] = [
    ("hostPath", false),
    ("gcePersistentDisk", true),
    ("awsElasticBlockStore", true),
    ("glusterfs", true),
    ("flocker", false),
    ("nfs", true),
    ("rbd", true),
    ("quobyte", true),
    ("cephfs", true),
    ("iscsi", true),
    ("cinder", true),
    ("fc", false),
    ("flexVolume", false),
    ("azureFile", true),
    ("vsphereVolume", true),
    ("photonPersistentDisk", true),
    ("portworxVolume", false),
    ("azureDisk", true),
    ("scaleIO", false),
    ("local", false),
    ("storageos", false),
    ("csi", false),
];
/// The sources that get a warning, with the minor versions of Kubernetes that deprecated and removed them.
const REMOVED: [(&str, u8, u8); 6] = [
    ("cephfs", 28, 31),
    ("photonPersistentDisk", 11, 16),
    ("scaleIO", 16, 22),
    ("storageos", 22, 25),
    ("glusterfs", 25, 26),
    ("rbd", 28, 31),
];

/// Maintains the time of the last change of phase, unless the client sets another one.
pub(super) fn prepare_status(new: &mut Value, old: &Value, facts: &RequestFacts) {
    const TIME: &str = "lastPhaseTransitionTime";
    keep_all_but_status(new, old, facts);
    let (status, before) = (ensure_object(new, "status"), &old["status"]);
    if !has(status, TIME) {
        copy_field(status, before, TIME);
    }
    if status["phase"] != before["phase"] && status[TIME] == before[TIME] {
        set(status, TIME, time_text(facts.now));
    }
}

pub(super) fn validate(volume: &Value, problems: &mut Problems) {
    let spec = Field::of(volume, "spec");
    source::require(spec, &["accessModes"], problems);
    check_access_modes(spec, problems);
    validate_capacity(spec, problems);
    let policy = spec.get("persistentVolumeReclaimPolicy");
    policy.check_one_of(&["Delete", "Recycle", "Retain"], problems);
    let required = spec.get("nodeAffinity.required");
    if required.is_set() {
        scheduling_validate::node_selector(required.value, &required.path(), problems);
    } else if spec.has("nodeAffinity") {
        required.required("must specify required node constraints", problems);
    }
    validate_sources(spec, at(volume, "/metadata/name"), problems);
    if policy.text() == "Recycle" && std::path::Path::new(spec.get("hostPath.path").text()) == std::path::Path::new("/")
    {
        policy.forbidden("may not be 'recycle' for a hostPath mount of '/'", problems);
    }
    check_optional_name(spec.get("storageClassName"), problems);
    spec.get("volumeMode").check_one_of(VOLUME_MODES, problems);
    if let Some(class) = spec.find("volumeAttributesClassName") {
        match class.text() {
            "" => class.required("an empty string is disallowed", problems),
            _ => class.check_format(names::dns_subdomain, problems),
        }
        if !spec.has("csi") {
            spec.get("csi")
                .required("has to be specified when using volumeAttributesClassName", problems);
        }
    }
    if has(&volume["metadata"]["annotations"], OPTIONS_ANNOTATION)
        && !SOURCES.iter().any(|(kind, accepts)| *accepts && spec.has(kind))
    {
        let path = Path::new("metadata.annotations").child(OPTIONS_ANNOTATION);
        problems.forbidden(&path, "may not specify mount options for this volume type");
    }
}

/// Validates the `inlineVolumeSpec` of a VolumeAttachment.
pub(super) fn validate_inline(spec: Field<'_, '_>, problems: &mut Problems) {
    let inline = |why: &str| format!("{why} in the context of inline volumes");
    for field in ["claimRef", "capacity", "nodeAffinity", "storageClassName"]
        .into_iter()
        .filter_map(|name| spec.find(name))
    {
        field.forbidden(&inline("may not be specified"), problems);
    }
    if !spec.has("csi") {
        spec.get("csi").required(&inline("has to be specified"), problems);
    }
    source::require(spec, &["accessModes"], problems);
    check_access_modes(spec, problems);
    if let Some(policy) = spec
        .find("persistentVolumeReclaimPolicy")
        .filter(|policy| policy.text() != "Retain")
    {
        policy.forbidden(&inline("may only be Retain"), problems);
    }
    validate_sources(spec, "", problems);
    if let Some(mode) = spec.find("volumeMode").filter(|mode| mode.text() != "Filesystem") {
        mode.forbidden(&inline("may not specify volumeMode other than Filesystem"), problems);
    }
}

fn validate_sources(spec: Field<'_, '_>, name: &str, problems: &mut Problems) {
    let mut kinds = SOURCES.iter().map(|(kind, _)| *kind).filter(|kind| spec.has(kind));
    let Some(first) = kinds.next() else {
        return spec.required("must specify a volume type", problems);
    };
    source::validate(first, spec, Holder::PersistentVolume { name }, problems);
    if first == "local" && !spec.has("nodeAffinity") {
        spec.get("nodeAffinity")
            .required("Local volume requires node affinity", problems);
    }
    for kind in kinds {
        match kind {
            // Kubernetes accepts this source after another one.
            "flexVolume" => source::validate(kind, spec, Holder::PersistentVolume { name }, problems),
            _ => source::reject_additional(kind, &spec.path(), problems),
        }
    }
}

fn validate_capacity(spec: Field<'_, '_>, problems: &mut Problems) {
    let (capacity, entries) = (spec.get("capacity"), count(spec.value, "capacity"));
    if entries == 0 {
        capacity.required("", problems);
    }
    if entries > 1 || !capacity.has("storage") {
        problems.not_supported(&capacity.path(), capacity.value.clone(), &["storage"]);
    }
    for (_, amount) in spec.entries("capacity") {
        check_amount(amount, problems);
        if amount.quantity() <= Some(Quantity::ZERO) {
            amount.invalid("must be greater than zero", problems);
        }
    }
}

pub(super) fn check_amount(amount: Field<'_, '_>, problems: &mut Problems) {
    if let Some(negative) = amount.quantity().filter(|quantity| quantity.is_negative()) {
        problems.invalid(&amount.path(), negative.units(), "must be a valid resource quantity");
    }
}

pub(super) fn check_access_modes(spec: Field<'_, '_>, problems: &mut Problems) {
    let (list, modes) = (spec.get("accessModes"), || texts(spec.value, "accessModes"));
    for mode in modes().filter(|mode| !ACCESS_MODES.contains(mode)) {
        problems.not_supported(&list.path(), mode, ACCESS_MODES);
    }
    let is_exclusive = |mode: &str| mode == "ReadWriteOncePod";
    if modes().any(is_exclusive) && modes().any(|mode| ACCESS_MODES.contains(&mode) && !is_exclusive(mode)) {
        list.forbidden("may not use ReadWriteOncePod with other access modes", problems);
    }
}

/// Checks that a text is empty or a DNS subdomain.
pub(super) fn check_optional_name(name: Field<'_, '_>, problems: &mut Problems) {
    if !name.text().is_empty() {
        name.check_format(names::dns_subdomain, problems);
    }
}

pub(super) fn validate_update(new: &Value, old: &Value, problems: &mut Problems) {
    own_annotations::validate("PersistentVolume", new, old, problems);
    let switched = crate::transfer::check_update(new, old).unwrap_or_else(|why| {
        problems.forbidden(
            &Path::new("metadata.annotations").child(crate::transfer::ANNOTATION),
            why,
        );
        None
    });
    let (mut after, before) = (new["spec"].clone(), switched.as_ref().unwrap_or(&old["spec"]));
    // This secret may be added later, so that an existing volume can become expandable.
    if let Some(csi) = after
        .get_mut("csi")
        .filter(|_| !has(&before["csi"], "controllerExpandSecretRef"))
    {
        unset(csi, "controllerExpandSecretRef");
    }
    if SOURCES.iter().any(|(kind, _)| after[kind] != before[kind]) {
        problems.forbidden(
            &Path::new("spec.persistentvolumesource"),
            "spec.persistentvolumesource is immutable after creation",
        );
    }
    // Kubernetes reports the next two errors without `spec` in the path.
    let spec = Field::root(&new["spec"]);
    spec.check_unchanged(before, &["volumeMode"], problems);
    if has(before, "nodeAffinity")
        && !is_same_selector(&after["nodeAffinity"]["required"], &before["nodeAffinity"]["required"])
    {
        spec.get("nodeAffinity").invalid(
            "field is immutable, except for updating from beta label to GA",
            problems,
        );
    }
    if has(before, "volumeAttributesClassName") && !spec.has("volumeAttributesClassName") {
        problems.forbidden(
            &Path::new("spec.volumeAttributesClassName"),
            "update from non-nil value to nil is forbidden",
        );
    }
}

/// Returns whether two node selectors are equal, apart from beta labels that `new` has replaced by their successors.
fn is_same_selector(new: &Value, old: &Value) -> bool {
    let mut expected = old.clone();
    let earlier = items_mut(&mut expected, "nodeSelectorTerms").flat_map(|term| items_mut(term, "matchExpressions"));
    let later = items(new, "nodeSelectorTerms").flat_map(|term| items(term, "matchExpressions"));
    for (earlier, later) in earlier.zip(later) {
        if node_labels::node_label_successor(str_field(earlier, "key")) == Some(str_field(later, "key")) {
            copy_field(earlier, later, "key");
        }
    }
    expected == *new
}

pub(super) fn class_annotation_warning(object: &Value) -> Option<String> {
    annotation_warning(object, CLASS_ANNOTATION, 8, "storageClassName")
}

fn annotation_warning(object: &Value, key: &str, minor: u8, field: &str) -> Option<String> {
    has(&object["metadata"]["annotations"], key)
        .then(|| format!("metadata.annotations[{key}]: deprecated since v1.{minor}; use {field:?} attribute instead"))
}

pub(super) fn warnings(volume: &Value) -> Vec<String> {
    const RECYCLE: &str = "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. Instead, the \
        recommended approach is to use dynamic provisioning.";
    let (spec, mut warnings) = (
        Field::of(volume, "spec"),
        Vec::from_iter(class_annotation_warning(volume)),
    );
    warnings.extend(annotation_warning(volume, OPTIONS_ANNOTATION, 31, "mountOptions"));
    warnings.extend(crate::contracts::kept::annotation_warnings(volume));
    if spec.get("persistentVolumeReclaimPolicy").text() == "Recycle" {
        warnings.push(RECYCLE.to_owned());
    }
    for term in spec.items("nodeAffinity.required.nodeSelectorTerms") {
        node_labels::warn_about_label_keys(term, &mut warnings);
    }
    for (kind, deprecated, removed) in REMOVED.iter().filter(|(kind, ..)| spec.has(kind)) {
        let name = kind.replace("storageos", "storageOS");
        warnings.push(format!(
            "spec.{name}: deprecated in v1.{deprecated}, non-functional in v1.{removed}+"
        ));
    }
    warnings
}
