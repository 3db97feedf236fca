//! The controllers that run on the leading master, one per directory. Controllers only compute plans, and a shared
//! runner performs them.
//!
//! A controller lists its keys, maps changes to keys, and computes a plan for one key ([`runner::Controller`]). It has
//! no client and no queue, because [`runner`] provides those. This crate does not depend on HTTP, the store or Raft: it
//! reads from `trierarch_api::Snapshot` and writes through [`cluster::Cluster`].
//!
//! Start reading at [`manager`] (which starts the controllers), then [`action`] (what a plan may contain), then any
//! controller's `plan.rs`.

use std::sync::Arc;

use jiff::Timestamp;

mod api_services;
mod attachments;
pub mod autoscaler;
mod certificates;
mod cron_job;
mod daemon_set;
pub mod definitions;
pub mod departure;
pub mod deployment;
mod deprecated;
mod disruption;
pub mod endpoint_slice;
pub mod endpoint_slice_mirroring;
pub mod endpoints;
pub mod event_ttl;
pub mod extension_objects;
mod failover;
#[cfg(any(test, feature = "fake"))]
pub mod fake;
pub mod floating_addresses;
mod flow_control;
mod framework;
pub mod garbage_collector;
mod gateway;
mod job;
pub mod namespace;
mod node_addresses;
pub mod node_ipam;
pub mod node_lifecycle;
mod objects;
#[cfg(test)]
mod outage_simulation;
pub mod pod_gc;
mod policy_status;
pub mod replica_set;
pub mod resource_quota;
pub mod role_aggregation;
pub mod root_ca;
mod scale_to_zero;
pub mod service_account;
mod service_cidr;
mod stateful_set;
mod storage_migration;
pub mod taint_eviction;
#[cfg(test)]
mod tests;
mod volumes;
#[cfg(test)]
mod world;

// The folders only group the files. Their modules are used through these paths.
pub use self::framework::{action, clock, cluster, events, manager, perform, runner, standby, work_queue};
use self::framework::{cached_snapshot, index, node_totals, throttle};
pub use self::objects::resources;
use self::objects::{children, conditions, history, keys, names, node_facts, pod_facts, scalable, service_pods};

pub use action::{Action, Plan, Report};
pub use clock::Clock;
pub use cluster::{Cluster, DeleteOptions, Notice, PatchKind, Propagation};
pub use manager::{Config, Handle, Manager};
pub use runner::{Context, Controller};

pub use crate::deprecated::root::*;

/// Creates all controllers with the system clock. `elected_at` is the time at which this master became the leader.
/// Missing heartbeats before that time do not count against a node.
pub fn all(cluster: &Arc<dyn Cluster>, config: &Config, elected_at: Timestamp) -> Vec<Arc<dyn Controller>> {
    all_with_clock(cluster, &clock::system(), config, elected_at)
}

/// Like [`all`], but with the given clock.
pub fn all_with_clock(
    cluster: &Arc<dyn Cluster>,
    clock: &Clock,
    config: &Config,
    elected_at: Timestamp,
) -> Vec<Arc<dyn Controller>> {
    all_with_liveness(
        cluster,
        node_lifecycle::NodeLiveness::new(Arc::clone(clock)),
        config,
        elected_at,
    )
}

/// Like [`all`], for a caller that also tracks the liveness of nodes outside the API.
pub fn all_with_liveness(
    cluster: &Arc<dyn Cluster>,
    node_liveness: node_lifecycle::NodeLiveness,
    config: &Config,
    elected_at: Timestamp,
) -> Vec<Arc<dyn Controller>> {
    let registry = cluster.registry();
    vec![
        Arc::new(namespace::Namespaces::new(Arc::clone(&registry)).with_extensions(cluster.extension_objects())),
        Arc::new(service_account::ServiceAccounts),
        Arc::new(certificates::ServingBundle::new(config.root_ca_pem.clone())),
        Arc::new(certificates::RequestCleaner),
        Arc::new(service_cidr::ServiceCidrs),
        Arc::new(service_cidr::IpAddresses),
        Arc::new(root_ca::RootCa::new(config.root_ca_pem.clone())),
        Arc::new(node_ipam::NodeIpam::new(&config.cluster_cidr, config.node_mask)),
        Arc::new(node_lifecycle::NodeLifecycle::with_liveness(
            node_liveness.clone(),
            config.node_grace,
            elected_at,
        )),
        Arc::new(taint_eviction::AfterReconnect {
            first_seen: Default::default(),
            evictions_stop: Default::default(),
            liveness: node_liveness.clone(),
            elected_at,
        }),
        Arc::new(replica_set::ReplicaController::new(replica_set::Flavour::ReplicaSet)),
        Arc::new(replica_set::ReplicaController::new(
            replica_set::Flavour::ReplicationController,
        )),
        Arc::new(deployment::DeploymentController),
        Arc::new(stateful_set::StatefulSets),
        Arc::new(daemon_set::DaemonSets),
        Arc::new(job::Jobs),
        Arc::new(cron_job::CronJobs),
        Arc::new(disruption::Budgets(Arc::clone(&registry))),
        Arc::new(failover::Failover::new(node_liveness)),
        Arc::new(attachments::Attachments::default()),
        Arc::new(volumes::Volumes),
        Arc::new(node_addresses::NodeAddresses::default()),
        Arc::new(gateway::Gateways::new(clock::system())),
        Arc::new(policy_status::PolicyStatus(Arc::clone(&registry))),
        Arc::new(endpoints::EndpointsController),
        Arc::new(endpoint_slice::EndpointSliceController),
        Arc::new(endpoint_slice_mirroring::Mirroring),
        Arc::new(departure::Departures::default()),
        Arc::new(resource_quota::ResourceQuotas::new(Arc::clone(&registry))),
        Arc::new(definitions::Definitions(Arc::clone(&registry))),
        Arc::new(storage_migration::StorageMigrations(Arc::clone(&registry))),
        Arc::new(api_services::ApiServices(Arc::clone(&registry))),
        Arc::new(role_aggregation::RoleAggregation),
        Arc::new(flow_control::FlowControl),
        Arc::new(garbage_collector::GarbageCollector::new(registry).with_extensions(cluster.extension_objects())),
        Arc::new(pod_gc::PodGc::new(config.terminated_pods_max)),
        Arc::new(event_ttl::EventTtl::new(config.event_ttl)),
    ]
}
