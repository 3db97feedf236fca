//! The built-in kinds: their table, and one file for each kind that has rules beyond its schema.

use crate::model::kind::{GroupResource, Kind, Subresource, Verb};

mod access;
pub(crate) mod admission;
pub mod autoscaler;
mod batch;
pub mod certificates;
mod cluster;
pub mod config_map;
pub mod csr;
mod devices;
mod field;
pub mod flow_control;
pub mod gated;
pub(crate) mod networking;
pub(crate) mod own_annotations;
pub mod pod;
mod pod_template;
mod policies;
mod relative_path;
mod row;
pub mod secret;
mod services;
pub(crate) mod storage;
mod workloads;

// The folders only group the files. Their modules are used through these paths.
pub use self::access::{access_review, rbac, service_account};
use self::cluster::{component_status, extensions, node_labels, node_validate, storage_migration};
pub use self::cluster::{event, lease, namespace, node};
pub(crate) use self::pod_template::pod_warnings;
use self::pod_template::{
    container_validate, pod_spec, pod_validate, resource_names, scheduling_validate, volume_validate,
};
use self::policies::limit_range;
pub use self::policies::{pod_policies, resource_quota};
pub use self::services::{endpoint_slice, endpoints, service};
use self::services::{service_families, service_validate};
use self::workloads::sets;
pub use self::workloads::workload;

pub use crate::deprecated::kinds::*;
pub use crate::values::age::name_and_age;
pub use crate::values::json::str_at as text;

/// Returns all built-in kinds. Routing, discovery, tables, storage keys and the CLI are derived from this list.
pub fn builtins() -> Vec<Kind> {
    let families = [
        function_validated_kinds,
        admission::kinds,
        autoscaler::kinds,
        batch::kinds,
        component_status::kinds,
        certificates::kinds,
        extensions::kinds,
        flow_control::kinds,
        storage_migration::kinds,
        devices::kinds,
        networking::kinds,
        pod_policies::kinds,
        sets::kinds,
        storage::kinds,
    ];
    families.iter().flat_map(|family| family()).collect()
}

/// Returns the kinds that are validated by functions alone, without the constraints of the built-in schema.
#[expect(clippy::too_many_lines, reason = "this is one flat table")]
fn function_validated_kinds() -> Vec<Kind> {
    vec![
        Kind {
            short_names: &["cm"],
            rules: config_map::RULES,
            ..Kind::namespaced("", "v1", "ConfigMap", "configmaps", "configmap")
        },
        Kind {
            short_names: &["ep"],
            rules: endpoints::RULES,
            ..Kind::namespaced("", "v1", "Endpoints", "endpoints", "endpoints")
        },
        Kind {
            short_names: &["ev"],
            rules: event::RULES,
            ..Kind::namespaced("", "v1", "Event", "events", "event")
        },
        Kind {
            short_names: &["ns"],
            subresources: &[Subresource::Finalize, Subresource::Status],
            // no deletecollection, as upstream
            verbs: &[
                Verb::Create,
                Verb::Delete,
                Verb::Get,
                Verb::List,
                Verb::Patch,
                Verb::Update,
                Verb::Watch,
            ],
            rules: namespace::RULES,
            ..Kind::cluster("", "v1", "Namespace", "namespaces", "namespace")
        },
        Kind {
            short_names: &["no"],
            subresources: &[Subresource::Proxy, Subresource::Status],
            rules: node::RULES,
            ..Kind::cluster("", "v1", "Node", "nodes", "node")
        },
        Kind {
            short_names: &["po"],
            categories: &["all"],
            subresources: &[
                Subresource::Attach,
                Subresource::Binding,
                Subresource::EphemeralContainers,
                Subresource::Eviction,
                Subresource::Exec,
                Subresource::Log,
                Subresource::PortForward,
                Subresource::Proxy,
                Subresource::Resize,
                Subresource::Status,
            ],
            rules: pod::RULES,
            ..Kind::namespaced("", "v1", "Pod", "pods", "pod")
        },
        Kind {
            short_names: &["rc"],
            categories: &["all"],
            subresources: &[Subresource::Scale, Subresource::Status],
            rules: workload::REPLICATION_CONTROLLER,
            ..Kind::namespaced(
                "",
                "v1",
                "ReplicationController",
                "replicationcontrollers",
                "replicationcontroller",
            )
        },
        Kind {
            short_names: &["quota"],
            subresources: &[Subresource::Status],
            rules: resource_quota::RULES,
            ..Kind::namespaced("", "v1", "ResourceQuota", "resourcequotas", "resourcequota")
        },
        Kind {
            rules: workload::POD_TEMPLATE,
            ..Kind::namespaced("", "v1", "PodTemplate", "podtemplates", "podtemplate")
        },
        Kind {
            rules: secret::RULES,
            ..Kind::namespaced("", "v1", "Secret", "secrets", "secret")
        },
        Kind {
            short_names: &["sa"],
            subresources: &[Subresource::Token],
            rules: service_account::RULES,
            ..Kind::namespaced("", "v1", "ServiceAccount", "serviceaccounts", "serviceaccount")
        },
        Kind {
            short_names: &["svc"],
            categories: &["all"],
            subresources: &[Subresource::Proxy, Subresource::Status],
            rules: service::RULES,
            ..Kind::namespaced("", "v1", "Service", "services", "service")
        },
        Kind {
            short_names: &["deploy"],
            categories: &["all"],
            subresources: &[Subresource::Scale, Subresource::Status],
            rules: workload::DEPLOYMENT,
            ..Kind::namespaced("apps", "v1", "Deployment", "deployments", "deployment")
        },
        Kind {
            short_names: &["rs"],
            categories: &["all"],
            subresources: &[Subresource::Scale, Subresource::Status],
            rules: workload::REPLICA_SET,
            ..Kind::namespaced("apps", "v1", "ReplicaSet", "replicasets", "replicaset")
        },
        Kind {
            verbs: Verb::CREATE_ONLY,
            ..Kind::cluster(
                "authentication.k8s.io",
                "v1",
                "SelfSubjectReview",
                "selfsubjectreviews",
                "selfsubjectreview",
            )
        },
        Kind {
            verbs: Verb::CREATE_ONLY,
            ..Kind::cluster(
                "authentication.k8s.io",
                "v1",
                "TokenReview",
                "tokenreviews",
                "tokenreview",
            )
        },
        Kind {
            verbs: Verb::CREATE_ONLY,
            ..Kind::namespaced(
                "authorization.k8s.io",
                "v1",
                "LocalSubjectAccessReview",
                "localsubjectaccessreviews",
                "localsubjectaccessreview",
            )
        },
        Kind {
            verbs: Verb::CREATE_ONLY,
            ..Kind::cluster(
                "authorization.k8s.io",
                "v1",
                "SelfSubjectAccessReview",
                "selfsubjectaccessreviews",
                "selfsubjectaccessreview",
            )
        },
        Kind {
            verbs: Verb::CREATE_ONLY,
            ..Kind::cluster(
                "authorization.k8s.io",
                "v1",
                "SelfSubjectRulesReview",
                "selfsubjectrulesreviews",
                "selfsubjectrulesreview",
            )
        },
        Kind {
            verbs: Verb::CREATE_ONLY,
            ..Kind::cluster(
                "authorization.k8s.io",
                "v1",
                "SubjectAccessReview",
                "subjectaccessreviews",
                "subjectaccessreview",
            )
        },
        Kind {
            short_names: &["csr"],
            subresources: &[Subresource::Approval, Subresource::Status],
            rules: csr::RULES,
            ..Kind::cluster(
                "certificates.k8s.io",
                "v1",
                "CertificateSigningRequest",
                "certificatesigningrequests",
                "certificatesigningrequest",
            )
        },
        Kind {
            rules: lease::RULES,
            ..Kind::namespaced("coordination.k8s.io", "v1", "Lease", "leases", "lease")
        },
        Kind {
            rules: endpoint_slice::RULES,
            ..Kind::namespaced(
                "discovery.k8s.io",
                "v1",
                "EndpointSlice",
                "endpointslices",
                "endpointslice",
            )
        },
        Kind {
            short_names: &["ev"],
            stored_as: Some(GroupResource::new("", "events")),
            rules: event::EVENTS_RULES,
            ..Kind::namespaced("events.k8s.io", "v1", "Event", "events", "event")
        },
        Kind {
            rules: rbac::CLUSTER_ROLE,
            ..Kind::cluster(
                "rbac.authorization.k8s.io",
                "v1",
                "ClusterRole",
                "clusterroles",
                "clusterrole",
            )
        },
        Kind {
            rules: rbac::BINDING,
            ..Kind::cluster(
                "rbac.authorization.k8s.io",
                "v1",
                "ClusterRoleBinding",
                "clusterrolebindings",
                "clusterrolebinding",
            )
        },
        Kind {
            rules: rbac::ROLE,
            ..Kind::namespaced("rbac.authorization.k8s.io", "v1", "Role", "roles", "role")
        },
        Kind {
            rules: rbac::BINDING,
            ..Kind::namespaced(
                "rbac.authorization.k8s.io",
                "v1",
                "RoleBinding",
                "rolebindings",
                "rolebinding",
            )
        },
    ]
}

impl crate::model::registry::Registry {
    /// Creates a registry of the built-in kinds.
    pub fn with_builtins() -> Self {
        let registry = Self::default();
        for kind in builtins() {
            registry.insert(kind);
        }
        registry
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use jiff::Timestamp;
    use serde_json::{Value, json};

    use super::*;
    use crate::values::problem::Problems;

    /// Returns an object with only the fields that its kind requires.
    fn minimal(kind: &Kind) -> Value {
        let template =
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        let mut object = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": "x", "creationTimestamp": "2026-11-22T12:00:00Z"}});
        let body = match kind.kind.as_ref() {
            "Pod" => json!({"spec": template["spec"]}),
            "Deployment" | "ReplicaSet" => {
                json!({"spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template}})
            }
            "ReplicationController" => json!({"spec": {"template": template}}),
            "PodTemplate" => json!({"template": template}),
            "Service" => json!({"spec": {"ports": [{"port": 80}]}}),
            "ClusterRoleBinding" | "RoleBinding" => json!({"roleRef": {"kind": "ClusterRole", "name": "view"}}),
            "CertificateSigningRequest" => {
                json!({"spec": {"request": "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0=", "signerName": "a.example/b", "usages": ["client auth"]}})
            }
            "FlowSchema" => json!({"spec": {"priorityLevelConfiguration": {"name": "a"}}}),
            "PriorityLevelConfiguration" => {
                json!({"spec": {"type": "Limited", "limited": {"limitResponse": {"type": "Reject"}}}})
            }
            "Ingress" => json!({"spec": {"rules": [{"host": "a.example"}]}}),
            "PersistentVolume" => json!({"spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
                "hostPath": {"path": "/a"}}}),
            "PersistentVolumeClaim" => json!({"spec": {"accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": "1Gi"}}}}),
            "StorageClass" => json!({"provisioner": "a.example"}),
            "VolumeAttributesClass" => json!({"driverName": "a.example", "parameters": {"a": "b"}}),
            "VolumeAttachment" => json!({"spec": {"attacher": "a.example", "nodeName": "a",
                "source": {"persistentVolumeName": "a"}}}),
            "CSIStorageCapacity" => json!({"storageClassName": "a"}),
            "CSIDriver" => json!({"spec": {}}),
            "EndpointSlice" => json!({"addressType": "IPv4", "endpoints": []}),
            "Event" => {
                json!({"metadata": {"name": "x", "namespace": "default"}, "involvedObject": {"namespace": "default"}, "regarding": {"namespace": "default"},
                "eventTime": "2026-11-22T12:00:00.000000Z", "reportingController": "a.example/b", "reportingComponent": "a.example/b", "reportingInstance": "c", "action": "d", "reason": "e", "type": "Normal"})
            }
            _ => json!({}),
        };
        crate::patch::merge::json::merge(&mut object, &body);
        object
    }

    #[test]
    fn names_are_unique() {
        let mut seen = BTreeSet::new();
        for kind in builtins() {
            assert!(
                seen.insert((kind.group.clone(), kind.version.clone(), kind.plural.clone())),
                "{} twice",
                kind.plural
            );
            assert!(
                seen.insert((kind.group.clone(), kind.version.clone(), kind.kind.clone())),
                "{} twice",
                kind.kind
            );
        }
    }

    #[test]
    fn defaulting_is_idempotent_and_defaults_are_valid() {
        for kind in builtins() {
            let mut once = minimal(&kind);
            kind.fill(&mut once);
            let mut twice = once.clone();
            kind.fill(&mut twice);
            assert_eq!(once, twice, "{}", kind.kind);
            let mut problems = Problems::default();
            (kind.rules.validate)(&once, &mut problems);
            assert!(
                problems.is_empty(),
                "{}: {:?}",
                kind.kind,
                problems.0.iter().map(ToString::to_string).collect::<Vec<_>>()
            );
            (kind.rules.validate_update)(&once, &once, &mut problems);
            assert!(
                problems.is_empty(),
                "{} rejects a no-op update: {problems:?}",
                kind.kind
            );
        }
    }

    #[test]
    fn every_column_has_its_cell() {
        for kind in builtins() {
            let mut object = minimal(&kind);
            kind.fill(&mut object);
            for object in [object, json!({})] {
                assert_eq!(
                    (kind.rules.cells)(&object, Timestamp::UNIX_EPOCH).len(),
                    kind.rules.columns.len(),
                    "{}",
                    kind.kind
                );
            }
        }
    }
}
