//! Selects and starts the initial objects and the controllers of a fixture.

use std::sync::Arc;

use anyhow::Context as _;
use serde_json::json;
use trierarch_api::ObjectKey;
use trierarch_apiserver::local::Patch;
use trierarch_apiserver::{ApiServer, Local, User};
use trierarch_controllers::node_lifecycle::NodeLiveness;
use trierarch_controllers::resources::{CONFIG_MAPS, NODES};
use trierarch_controllers::{Cluster, ControllerGroup, Factory};
use trierarch_scheduler::SchedulerGroup;
use trierarch_supervision::Child;

use super::{Config, nodes};
use crate::bootstrap;
use crate::extension_probes::{Prober, Probes};
use crate::identity::{Bundle, Purpose};
use crate::local::InProcess;
use crate::rounds::{RoundTimer, Rounds};
use crate::token_secrets::TokenSecrets;

/// The controllers whose work kube-apiserver does itself.
const ALWAYS: [&str; 5] = [
    "crd-finalizer",
    "autoregister",
    "api-priority-and-fairness-controller",
    "ipallocator-repair-controller",
    "event-ttl-controller",
];
/// The controllers that need real nodes, or that Kubernetes does not have and that could compete with the tested one.
const NEVER: [&str; 7] = [
    "node-controller",
    "node-ipam-controller",
    "failover-controller",
    "departure-controller",
    "service-controller",
    "gateway-controller",
    // envtest does not pass the CA of the serving certificate.
    "kube-apiserver-serving-clustertrustbundle-publisher-controller",
];

fn local(api: &Arc<ApiServer>, user: &str) -> Local {
    Local::new(Arc::clone(api), User::system(user))
}

/// Creates the objects that a new kube-apiserver has, and the simulated nodes.
pub(super) async fn create_objects(
    api: &Arc<ApiServer>,
    config: &Config,
    bundle: &Bundle,
    port: u16,
) -> anyhow::Result<()> {
    let local = local(api, "system:apiserver");
    let client = InProcess::new(local.clone());
    let token = bundle.token().context("the generated join token is invalid")?;
    let ranges = api.service_ranges(&api.store().view())?;
    for mut object in bootstrap::objects_for(ranges, &token) {
        match object["kind"].as_str() {
            Some("Namespace" | "PriorityClass" | "ServiceCIDR") => {}
            Some("Service") if object["metadata"]["name"] == "kubernetes" => {
                object["spec"]["ports"][0]["targetPort"] = json!(port);
            }
            _ => continue,
        }
        client.ensure(object).await?;
    }
    let authorities =
        bootstrap::extension_authentication(&config.client_ca_pem, &bundle.trusted(Purpose::FrontProxy).concat());
    let key = ObjectKey::new(CONFIG_MAPS, "kube-system", "extension-apiserver-authentication");
    local.patch(&key, Patch::Apply, authorities, None).await?;
    trierarch_apiserver::authorize::bootstrap_policy::reconcile(&local).await?;
    for name in (1..=config.nodes).map(|number| format!("node-{number}")) {
        if local.snapshot().get(&NODES, "", &name).is_none() {
            let node = local
                .create(&NODES, "", nodes::node(&name, crate::clock::now()))
                .await?;
            // Admission taints every new node as not ready.
            local
                .patch(&node.key(), Patch::Merge, json!({"spec": {"taints": null}}), None)
                .await?;
        }
    }
    Ok(())
}

/// Runs the selected controllers and the scheduler until `stop` completes.
pub(super) async fn run(api: &Arc<ApiServer>, config: &Config, stop: impl Future<Output = ()>) {
    let cluster: Arc<dyn Cluster> = Arc::new(InProcess::new(local(api, "system:kube-controller-manager")));
    let settings = trierarch_controllers::Config {
        root_ca_pem: config.certificate_pem.clone(),
        ..Default::default()
    };
    let clock = trierarch_controllers::clock::system();
    let liveness = NodeLiveness::new(Arc::clone(&clock));

    // The controllers need not wait for nodes to reconnect after an election.
    let mut factories = trierarch_controllers::factories(&cluster, liveness, &settings, jiff::Timestamp::UNIX_EPOCH);
    factories.push(Factory::stateless(TokenSecrets {
        server: Arc::clone(api),
        ca_pem: settings.root_ca_pem,
    }));
    factories.retain(|one| ALWAYS.contains(&one.name()) || config.controllers && !NEVER.contains(&one.name()));
    if config.nodes > 0 {
        factories.push(Factory::stateless(nodes::Kubelets));
    }

    let controllers = ControllerGroup::new(cluster, Arc::clone(&clock), factories, None);
    let scheduler = config.scheduler.then(|| {
        let client = Arc::new(InProcess::new(local(api, "system:kube-scheduler")));
        SchedulerGroup::new(client, clock, trierarch_scheduler::Config::default(), None)
    });
    let probes = Probes {
        server: Arc::clone(api),
        local: local(api, "system:apiserver"),
        rounds: Rounds::default(),
        rounds_per_probe: 1,
    };

    // The caller's runtime need not be an actix system.
    let tree = api.components().start_thread("leader", move || {
        let mut children = vec![controllers.child()];
        children.extend(scheduler.as_ref().map(SchedulerGroup::child));
        children.push(Child::new::<RoundTimer>("leader-timer", probes.rounds.clone()));
        children.push(Child::new::<Prober>("extension-probes", probes.clone()));
        children
    });
    stop.await;
    tree.stop().await;
}
