//! The resources that controllers read and write.

use trierarch_api::GroupResource;

pub const PODS: GroupResource = GroupResource::new("", "pods");
pub const NODES: GroupResource = GroupResource::new("", "nodes");
pub const NAMESPACES: GroupResource = GroupResource::new("", "namespaces");
pub const SERVICES: GroupResource = GroupResource::new("", "services");
pub const ENDPOINTS: GroupResource = GroupResource::new("", "endpoints");
pub const ENDPOINT_SLICES: GroupResource = GroupResource::new("discovery.k8s.io", "endpointslices");
pub const SERVICE_ACCOUNTS: GroupResource = GroupResource::new("", "serviceaccounts");
pub const CONFIG_MAPS: GroupResource = GroupResource::new("", "configmaps");
pub const REPLICATION_CONTROLLERS: GroupResource = GroupResource::new("", "replicationcontrollers");
pub const REPLICA_SETS: GroupResource = GroupResource::new("apps", "replicasets");
pub const DEPLOYMENTS: GroupResource = GroupResource::new("apps", "deployments");
pub const RESOURCE_QUOTAS: GroupResource = GroupResource::new("", "resourcequotas");
pub const CLUSTER_ROLES: GroupResource = GroupResource::new("rbac.authorization.k8s.io", "clusterroles");
pub const LEASES: GroupResource = GroupResource::new("coordination.k8s.io", "leases");
pub const EVENTS: GroupResource = GroupResource::new("", "events");
pub const STATEFUL_SETS: GroupResource = GroupResource::new("apps", "statefulsets");
pub const DAEMON_SETS: GroupResource = GroupResource::new("apps", "daemonsets");
pub const REVISIONS: GroupResource = GroupResource::new("apps", "controllerrevisions");
pub const JOBS: GroupResource = GroupResource::new("batch", "jobs");
pub const CRON_JOBS: GroupResource = GroupResource::new("batch", "cronjobs");
pub const BUDGETS: GroupResource = GroupResource::new("policy", "poddisruptionbudgets");
