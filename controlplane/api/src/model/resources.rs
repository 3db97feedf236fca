//! Internal: the names of built-in resources. Those that belong to one subject are in its module, such as
//! [`crate::volumes`].

use crate::model::kind::GroupResource;

pub const API_SERVICES: GroupResource = GroupResource::new("apiregistration.k8s.io", "apiservices");
pub const AUTOSCALERS: GroupResource = GroupResource::new("autoscaling", "horizontalpodautoscalers");
pub const BUDGETS: GroupResource = GroupResource::new("policy", "poddisruptionbudgets");
pub const CLUSTER_ROLES: GroupResource = GroupResource::new("rbac.authorization.k8s.io", "clusterroles");
pub const CLUSTER_ROLE_BINDINGS: GroupResource = GroupResource::new("rbac.authorization.k8s.io", "clusterrolebindings");
pub const COMPONENT_STATUSES: GroupResource = GroupResource::new("", "componentstatuses");
pub const CONFIG_MAPS: GroupResource = GroupResource::new("", "configmaps");
pub const CRON_JOBS: GroupResource = GroupResource::new("batch", "cronjobs");
pub const DAEMON_SETS: GroupResource = GroupResource::new("apps", "daemonsets");
pub const DEPLOYMENTS: GroupResource = GroupResource::new("apps", "deployments");
pub const ENDPOINTS: GroupResource = GroupResource::new("", "endpoints");
pub const ENDPOINT_SLICES: GroupResource = GroupResource::new("discovery.k8s.io", "endpointslices");
pub const EVENTS: GroupResource = GroupResource::new("", "events");
pub const JOBS: GroupResource = GroupResource::new("batch", "jobs");
pub const LEASES: GroupResource = GroupResource::new("coordination.k8s.io", "leases");
pub const MIGRATIONS: GroupResource = GroupResource::new("storagemigration.k8s.io", "storageversionmigrations");
pub const NAMESPACES: GroupResource = GroupResource::new("", "namespaces");
pub const NODES: GroupResource = GroupResource::new("", "nodes");
pub const PODS: GroupResource = GroupResource::new("", "pods");
pub const REPLICATION_CONTROLLERS: GroupResource = GroupResource::new("", "replicationcontrollers");
pub const REPLICA_SETS: GroupResource = GroupResource::new("apps", "replicasets");
pub const RESOURCE_QUOTAS: GroupResource = GroupResource::new("", "resourcequotas");
pub const REVISIONS: GroupResource = GroupResource::new("apps", "controllerrevisions");
pub const ROLES: GroupResource = GroupResource::new("rbac.authorization.k8s.io", "roles");
pub const ROLE_BINDINGS: GroupResource = GroupResource::new("rbac.authorization.k8s.io", "rolebindings");
pub const RUNTIME_CLASSES: GroupResource = GroupResource::new("node.k8s.io", "runtimeclasses");
pub const SECRETS: GroupResource = GroupResource::new("", "secrets");
pub const SERVICES: GroupResource = GroupResource::new("", "services");
pub const SERVICE_ACCOUNTS: GroupResource = GroupResource::new("", "serviceaccounts");
pub const SIGNING_REQUESTS: GroupResource = GroupResource::new("certificates.k8s.io", "certificatesigningrequests");
pub const STATEFUL_SETS: GroupResource = GroupResource::new("apps", "statefulsets");
pub const VALIDATING_POLICIES: GroupResource =
    GroupResource::new("admissionregistration.k8s.io", "validatingadmissionpolicies");
