//! The storage kinds: persistent volumes, claims, their classes, and the objects that describe CSI drivers.

pub(super) mod claim;
mod class;
mod csi;
pub(super) mod source;
#[cfg(test)]
mod tests;
mod volume;

use serde_json::{Value, json};

use super::row::{CREATED_COLUMN, STATUS, cells, cluster, join_or, mark_default_class, namespaced};
use crate::constraints::Checker;
use crate::kinds::own_annotations;
use crate::model::kind::Kind;
use crate::model::rules::{AGE_COLUMN, Column, NAME_COLUMN, Rules};
use crate::values::age::age;
use crate::values::json::{at, count, flag, has, items, or, set, str_field, texts};
use crate::values::problem::Path;

const VERSION: &str = "storage.k8s.io/v1";
pub(crate) const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
pub(super) const CLAIM_SPEC: (&str, Checker) = ("core.v1.PersistentVolumeClaimSpec", claim::validate_spec);
const MODE_COLUMN: Column = Column::wide("VolumeMode", "string", "");
const CSI_BASE_RULES: Rules = Rules {
    unconditional_update: false,
    ..Rules::DESCRIBED
};

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind {
            short_names: &["pv"],
            subresources: STATUS,
            ..cluster("v1", "PersistentVolume", VOLUME)
        },
        Kind {
            short_names: &["pvc"],
            subresources: STATUS,
            ..namespaced("v1", "PersistentVolumeClaim", CLAIM)
        },
        Kind {
            short_names: &["sc"],
            ..cluster(VERSION, "StorageClass", CLASS)
        },
        Kind {
            short_names: &["vac"],
            ..cluster(VERSION, "VolumeAttributesClass", ATTRIBUTES_CLASS)
        },
        Kind {
            subresources: STATUS,
            ..cluster(VERSION, "VolumeAttachment", ATTACHMENT)
        },
        Kind {
            subresources: STATUS,
            ..cluster(VERSION, "CSINode", NODE)
        },
        cluster(VERSION, "CSIDriver", DRIVER),
        namespaced(VERSION, "CSIStorageCapacity", CAPACITY),
    ]
}

const VOLUME: Rules = Rules {
    prepare_create: |volume, facts| {
        set(
            volume,
            "status",
            json!({"phase": "Pending", "lastPhaseTransitionTime": crate::codec::decode::time_text(facts.now)}),
        )
    },
    default: |volume| super::resource_names::round_up(volume, "spec", &["capacity"]),
    prepare_status: volume::prepare_status,
    validate: volume::validate,
    validate_create: |volume, problems| own_annotations::validate("PersistentVolume", volume, &Value::Null, problems),
    validate_update: volume::validate_update,
    warnings: volume::warnings,
    warns_on_every_update: true,
    columns: &[
        NAME_COLUMN,
        Column::text("Capacity"),
        Column::text("Access Modes"),
        Column::text("Reclaim Policy"),
        Column::text("Status"),
        Column::text("Claim"),
        Column::text("StorageClass"),
        Column::text("VolumeAttributesClass"),
        Column::text("Reason"),
        AGE_COLUMN,
        MODE_COLUMN,
    ],
    cells: |volume, now| {
        let spec = &volume["spec"];
        let claim = spec
            .get("claimRef")
            .map(|claim| format!("{}/{}", str_field(claim, "namespace"), str_field(claim, "name")))
            .unwrap_or_default();
        let [policy, class, attributes, mode] = [
            "persistentVolumeReclaimPolicy",
            "storageClassName",
            "volumeAttributesClassName",
            "volumeMode",
        ]
        .map(|field| str_field(spec, field));
        cells![
            volume,
            at(spec, "/capacity/storage"),
            access_modes_text(spec),
            policy,
            phase(volume),
            claim,
            class,
            or(attributes, "<unset>"),
            at(volume, "/status/reason"),
            age(volume, now),
            mode
        ]
    },
    ..Rules::DESCRIBED
};

const CLAIM: Rules = Rules {
    default: claim::default,
    prepare_create: claim::prepare_create,
    prepare_update: claim::prepare_update,
    prepare_status: claim::prepare_status,
    validate: |claim, problems| claim::validate_spec(&claim["spec"], &Path::new("spec"), problems),
    validate_update: claim::validate_update,
    validate_status: claim::validate_status,
    warnings: claim::warnings,
    warns_on_every_update: true,
    columns: &[
        NAME_COLUMN,
        Column::text("Status"),
        Column::text("Volume"),
        Column::text("Capacity"),
        Column::text("Access Modes"),
        Column::text("StorageClass"),
        Column::text("VolumeAttributesClass"),
        AGE_COLUMN,
        MODE_COLUMN,
    ],
    cells: |claim, now| {
        let [volume, class, attributes, mode] = [
            "volumeName",
            "storageClassName",
            "volumeAttributesClassName",
            "volumeMode",
        ]
        .map(|field| str_field(&claim["spec"], field));
        cells![
            claim,
            phase(claim),
            volume,
            at(claim, "/status/capacity/storage"),
            access_modes_text(&claim["status"]),
            class,
            or(attributes, "<unset>"),
            age(claim, now),
            mode
        ]
    },
    ..Rules::DESCRIBED
};

const CLASS: Rules = Rules {
    default: class::default,
    validate: class::validate,
    validate_create: |class, problems| own_annotations::validate("StorageClass", class, &Value::Null, problems),
    validate_update: class::validate_update,
    warnings: class::warnings,
    warns_on_every_update: true,
    columns: &[
        NAME_COLUMN,
        Column::text("Provisioner"),
        Column::text("ReclaimPolicy"),
        Column::text("VolumeBindingMode"),
        Column::text("AllowVolumeExpansion"),
        AGE_COLUMN,
    ],
    cells: |class, now| {
        let [provisioner, policy, mode] =
            ["provisioner", "reclaimPolicy", "volumeBindingMode"].map(|field| str_field(class, field));
        mark_default_class(
            cells![
                class,
                provisioner,
                policy,
                mode,
                flag(class, "allowVolumeExpansion"),
                age(class, now)
            ],
            class,
            DEFAULT_CLASS,
        )
    },
    ..Rules::PLAIN
};

const ATTRIBUTES_CLASS: Rules = Rules {
    validate: class::validate_attributes_class,
    validate_update: class::validate_attributes_class_update,
    columns: &[NAME_COLUMN, Column::text("DriverName"), AGE_COLUMN],
    cells: |class, now| cells![class, str_field(class, "driverName"), age(class, now)],
    ..Rules::DESCRIBED
};

const ATTACHMENT: Rules = Rules {
    // An inline volume does not get the defaults of a PersistentVolume.
    parts: None,
    prepare_status: csi::keep_spec_and_metadata,
    validate: csi::validate_attachment,
    validate_update: csi::validate_attachment_update,
    validate_status: csi::validate_attachment_status,
    columns: &[
        NAME_COLUMN,
        Column {
            format: "name",
            ..Column::text("Attacher")
        },
        Column::text("PV"),
        Column::text("Node"),
        Column::new("Attached", "boolean", ""),
        AGE_COLUMN,
    ],
    cells: |object, now| {
        let [attacher, volume, node] =
            ["/attacher", "/source/persistentVolumeName", "/nodeName"].map(|field| at(&object["spec"], field));
        cells![
            object,
            attacher,
            volume,
            node,
            flag(&object["status"], "attached"),
            age(object, now)
        ]
    },
    ..CSI_BASE_RULES
};

const NODE: Rules = Rules {
    default: csi::clear_empty_lists,
    prepare_status: csi::prepare_node_status,
    validate: csi::validate_node,
    validate_update: csi::validate_node_update,
    columns: &[NAME_COLUMN, Column::new("Drivers", "integer", ""), AGE_COLUMN],
    cells: |node, now| cells![node, count(&node["spec"], "drivers"), age(node, now)],
    ..CSI_BASE_RULES
};

const CAPACITY: Rules = Rules {
    validate: csi::validate_capacity,
    validate_update: csi::validate_capacity_update,
    warnings: csi::capacity_warnings,
    warns_on_every_update: true,
    columns: &[NAME_COLUMN, CREATED_COLUMN],
    cells: |object, _| cells![object, at(object, "/metadata/creationTimestamp")],
    ..CSI_BASE_RULES
};

const DRIVER: Rules = Rules {
    prepare_update: csi::prepare_driver_update,
    validate: csi::validate_driver,
    validate_update: csi::validate_driver_update,
    warnings: csi::driver_warnings,
    columns: &[
        NAME_COLUMN,
        Column::new("AttachRequired", "boolean", ""),
        Column::new("PodInfoOnMount", "boolean", ""),
        Column::new("StorageCapacity", "boolean", ""),
        Column::text("TokenRequests"),
        Column::new("RequiresRepublish", "boolean", ""),
        Column::text("Modes"),
        AGE_COLUMN,
    ],
    cells: |driver, now| {
        let spec = &driver["spec"];
        let [attach, info, capacity, republish] = [
            "attachRequired",
            "podInfoOnMount",
            "storageCapacity",
            "requiresRepublish",
        ]
        .map(|field| flag(spec, field));
        let audiences = join_or(
            items(spec, "tokenRequests").map(|request| str_field(request, "audience")),
            "<unset>",
        );
        cells![
            driver,
            attach,
            info,
            capacity,
            audiences,
            republish,
            join_or(texts(spec, "volumeLifecycleModes"), "<none>"),
            age(driver, now)
        ]
    },
    ..CSI_BASE_RULES
};

fn phase(object: &Value) -> &str {
    if has(&object["metadata"], "deletionTimestamp") {
        "Terminating"
    } else {
        at(object, "/status/phase")
    }
}

fn access_modes_text(holder: &Value) -> String {
    let all = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ];
    join_or(
        all.into_iter()
            .filter(|(mode, _)| texts(holder, "accessModes").any(|own| own == *mode))
            .map(|(_, short)| short),
        "",
    )
}
