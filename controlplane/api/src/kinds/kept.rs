//! Kinds that are only kept, with the constraints of their facts and the plain table. Each gets a file of its own with its controller.

use super::row::{STATUS, cluster, namespaced};
use crate::json::{fill_number, made};
use crate::kind::Kind;
use crate::rules::{NameRule, Rules};

const DEVICES: &str = "resource.k8s.io/v1";
const FLOWS: &str = "flowcontrol.apiserver.k8s.io/v1";
const CERTIFICATES: &str = "certificates.k8s.io/v1";
const COUNTED: Rules = Rules::INERT.counted();
const FLOW_SCHEMA: Rules = Rules { default: |schema| fill_number(made(schema, "spec"), "matchingPrecedence", 1000), ..COUNTED };

pub(super) fn rows() -> Vec<Kind> {
    vec![
        cluster(DEVICES, "DeviceClass", COUNTED),
        cluster(DEVICES, "ResourceSlice", COUNTED),
        namespaced(DEVICES, "ResourceClaimTemplate", Rules::INERT),
        Kind { subresources: STATUS, ..namespaced(DEVICES, "ResourceClaim", Rules::INERT) },
        Kind { subresources: STATUS, ..cluster(DEVICES, "DeviceTaintRule", COUNTED) },
        Kind { subresources: STATUS, ..cluster(FLOWS, "FlowSchema", FLOW_SCHEMA) },
        Kind { subresources: STATUS, ..cluster(FLOWS, "PriorityLevelConfiguration", COUNTED) },
        cluster(CERTIFICATES, "ClusterTrustBundle", Rules { name: NameRule::PathSegment, ..Rules::INERT }),
        Kind { subresources: STATUS, ..namespaced(CERTIFICATES, "PodCertificateRequest", Rules::INERT) },
        Kind { subresources: STATUS, ..cluster("storagemigration.k8s.io/v1", "StorageVersionMigration", Rules::INERT) },
    ]
}
