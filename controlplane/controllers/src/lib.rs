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
use self::node_lifecycle::NodeLiveness;
pub use self::objects::resources;
use self::objects::{children, conditions, history, keys, names, node_facts, pod_facts, scalable, service_pods};

pub use action::{Action, Plan, Report};
pub use clock::Clock;
pub use cluster::{Cluster, DeleteOptions, Notice, PatchKind, Propagation};
pub use manager::{Config, Handle, Manager};
pub use runner::{Context, Controller};

#[doc(hidden)]
pub use self::framework::{
    decision::{Decision, FollowUp, Job},
    factory::Factory,
    manager::ControllerGroup,
    reconciler::Reconciler,
};
pub use crate::deprecated::root::*;

/// Internal: returns the controllers that need nothing but the cluster. `elected_at` is the time at which this master
/// became the leader. Missing heartbeats before that time do not count against a node.
#[doc(hidden)]
pub fn factories(
    cluster: &Arc<dyn Cluster>,
    liveness: NodeLiveness,
    config: &Config,
    elected_at: Timestamp,
) -> Vec<Factory> {
    let registry = cluster.registry();
    let extensions = cluster.extension_objects();
    let node_grace = config.node_grace;
    let terminated_pods_max = config.terminated_pods_max;

    vec![
        Factory::stateless(namespace::Namespaces::new(Arc::clone(&registry)).with_extensions(Arc::clone(&extensions))),
        Factory::stateless(service_account::ServiceAccounts),
        Factory::stateless(certificates::ServingBundle::new(config.root_ca_pem.clone())),
        Factory::stateless(certificates::RequestCleaner),
        Factory::stateless(service_cidr::ServiceCidrs),
        Factory::stateless(service_cidr::IpAddresses),
        Factory::stateless(root_ca::RootCa::new(config.root_ca_pem.clone())),
        Factory::stateless(node_ipam::NodeIpam::new(&config.cluster_cidr, config.node_mask)),
        Factory::new({
            let liveness = liveness.clone();
            move || node_lifecycle::NodeMonitor::new(liveness.clone(), node_grace, elected_at)
        }),
        Factory::new({
            let liveness = liveness.clone();
            move || taint_eviction::AfterReconnect::new(liveness.clone(), elected_at)
        }),
        Factory::stateless(replica_set::ReplicaController::new(replica_set::Flavour::ReplicaSet)),
        Factory::stateless(replica_set::ReplicaController::new(
            replica_set::Flavour::ReplicationController,
        )),
        Factory::stateless(deployment::DeploymentController),
        Factory::stateless(stateful_set::StatefulSets),
        Factory::stateless(daemon_set::DaemonSets),
        Factory::stateless(job::Jobs),
        Factory::stateless(cron_job::CronJobs),
        Factory::stateless(disruption::Budgets(Arc::clone(&registry))),
        Factory::new(move || failover::Failover::new(liveness.clone())),
        Factory::new(attachments::Attachments::default),
        Factory::stateless(volumes::Volumes),
        Factory::new(node_addresses::NodeAddresses::default),
        Factory::new(|| gateway::Gateways::new(clock::system())),
        Factory::stateless(policy_status::PolicyStatus(Arc::clone(&registry))),
        Factory::stateless(endpoints::EndpointsController),
        Factory::stateless(endpoint_slice::EndpointSliceController),
        Factory::stateless(endpoint_slice_mirroring::Mirroring),
        Factory::new(departure::Drainer::default),
        Factory::stateless(resource_quota::ResourceQuotas::new(Arc::clone(&registry))),
        Factory::stateless(definitions::Definitions(Arc::clone(&registry))),
        Factory::stateless(storage_migration::StorageMigrations(Arc::clone(&registry))),
        Factory::stateless(api_services::ApiServices(Arc::clone(&registry))),
        Factory::stateless(role_aggregation::RoleAggregation),
        Factory::stateless(flow_control::FlowControl),
        Factory::new(move || garbage_collector::Collector::new(Arc::clone(&registry), Arc::clone(&extensions))),
        Factory::new(move || pod_gc::PodCollector::new(terminated_pods_max)),
        Factory::stateless(event_ttl::EventTtl::new(config.event_ttl)),
    ]
}
