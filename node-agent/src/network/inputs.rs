//! Connects the network's components with each other.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use trierarch_client::Reflector;
use trierarch_network::PodNetwork;

use super::{dns, floating, health, pod_network, policy, scale_to_zero, service_rules};
use crate::context::NodeContext;

/// The inputs of the components. They hold the channels and sockets that outlive a restart.
#[derive(Clone)]
pub(crate) struct Inputs {
    pub(crate) dns: dns::Input,
    pub(crate) policies: policy::Input,
    pub(crate) floating: floating::Input,
    pub(crate) pod_network: pod_network::Input,
    pub(crate) health_checks: health::Input,
    pub(crate) scale_to_zero: scale_to_zero::Input,
    pub(crate) service_rules: service_rules::Input,
}

impl Inputs {
    /// Creates the inputs, once for each agent. `shutdown` completes when the machine begins to shut down.
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        pods: &Reflector<Pod>,
        enforcement: Arc<policy::Enforcement>,
        network_up: watch::Sender<Option<Arc<PodNetwork>>>,
        rules_applied: watch::Sender<Option<u64>>,
        engine: floating::Floating,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        let dns_zone = watch::Sender::default();
        let health = health::Health::default();
        let monitor = scale_to_zero::Channels::default();

        Self {
            dns: dns::Input::new(Arc::clone(context), pods.clone(), dns_zone.subscribe()),
            policies: policy::Input {
                context: Arc::clone(context),
                enforcement,
                local_pods: pods.clone(),
            },
            floating: floating::Input::new(Arc::clone(context), engine, shutdown),
            pod_network: pod_network::Input {
                context: Arc::clone(context),
                published: network_up,
            },
            health_checks: health::Input::new(Arc::clone(context), health.clone()),
            scale_to_zero: scale_to_zero::Input::new(Arc::clone(context), &monitor),
            service_rules: service_rules::Input::new(Arc::clone(context), rules_applied, dns_zone, health, monitor),
        }
    }
}
