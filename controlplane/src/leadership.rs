//! Runs the leader-only components: the scheduler, the controllers, the certificate signer and the masters' endpoints.
//! One Raft election fails all of them over.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::OptionFuture;
use tokio::sync::watch;
use tokio::time::Instant;
use trierarch_api::{GroupResource, ObjectKey};
use trierarch_apiserver::aggregation::availability;
use trierarch_apiserver::local::Patch;
use trierarch_apiserver::monitoring::components;
use trierarch_apiserver::monitoring::live_objects::Registration;
use trierarch_apiserver::{ApiServer, Local, User};
use trierarch_controllers::autoscaler::Autoscalers;
use trierarch_controllers::floating_addresses::FloatingAddresses;
use trierarch_controllers::node_ipam::NodeIpam;
use trierarch_controllers::node_lifecycle::NodeLiveness;
use trierarch_controllers::resources::CONFIG_MAPS;
use trierarch_controllers::{Cluster, Controller, Manager};
use trierarch_raft::{Leadership, Store, Term, Timer};
use trierarch_scheduler::{Scheduler, SchedulerCluster};

use crate::bootstrap::{self, ClusterSettings};
use crate::clock::SteadyClock;
use crate::extension_servers::ExtensionServers;
use crate::identity::{Authority, Bundle, Purpose, ReservedOf};
use crate::local::InProcess;
use crate::rotation::{self, NodeCredentials};
use crate::short_periods::ShortPeriods;
use crate::signer::Signer;
use crate::standby::{self, Standby};
use crate::token_secrets::TokenSecrets;
use crate::volume_data::{self, Files, Services};
use crate::{endpoints, masters, network, pings};

/// How long a new leader waits for its first linearizable read before it checks that it is still the leader.
const TIMEOUT: Duration = Duration::from_secs(5);
/// An available extension API server is probed once in this many rounds. Unavailable ones are probed in every round.
const EXTENSION_PROBE_ROUNDS: u32 = 10;

/// The dependencies of the leader-only components.
#[derive(Clone)]
pub struct Parts {
    /// The in-process API server.
    pub server: Arc<ApiServer>,
    /// The Raft store behind the API server.
    pub store: Store,
    /// The controllers' configuration.
    pub controllers: trierarch_controllers::Config,
    /// The CA that signs agents' certificates.
    pub authority: Authority,
    /// The settings chosen when the cluster was created.
    pub facts: ClusterSettings,
}

impl Parts {
    /// Returns the names and addresses of the masters, and the cluster's current ranges.
    fn reserved(&self) -> ReservedOf<IpAddr> {
        let mut reserved = masters::reserved(&self.store, &self.facts).into_any_family();
        if let Ok(Some(network)) = self.server.network(&self.store.view()) {
            let ranges = network.pod_cidrs.iter().chain(network.service_cidrs.iter());
            reserved.networks = ranges.map(|range| (range.addr(), range.prefix_len())).collect();
        }
        reserved
    }

    /// Returns these parts with the CAs and the token of `bundle`.
    fn with_credentials(&self, bundle: &Bundle) -> anyhow::Result<Self> {
        let mut parts = self.clone();
        parts.controllers.root_ca_pem = bundle.trusted_pem();
        parts.authority = bundle.cluster.clone();
        parts.facts.token = bundle.token().context("the bundle's join token is damaged")?;
        Ok(parts)
    }
}

/// The running leader-only components.
struct Running {
    term: Term,
    controllers: Option<trierarch_controllers::Handle>,
    scheduler: Option<trierarch_scheduler::Handle>,
    /// The task of [`periodic`], which exits when the wall clock jumps.
    periodic: tokio::task::JoinHandle<()>,
    _counted: [Registration; 2],
    _metrics: [Arc<trierarch_metrics::Source>; 2],
}

impl Running {
    async fn stop(mut self) {
        self.periodic.abort();
        if let Some(scheduler) = self.scheduler.take() {
            scheduler.stop().await;
        }
        if let Some(controllers) = self.controllers.take() {
            controllers.stop().await;
        }
    }
}

/// Watches leadership changes. Starts the leader-only components when this master becomes the leader and stops them
/// when it loses leadership.
pub async fn follow(parts: Parts) {
    follow_with(parts, ShortPeriods::default(), None, None).await;
}

/// Like [`follow`], but with shortened periods. The components are also restarted with each bundle from `bundles`.
/// Backups, restores and moves of volumes run only with `files`.
pub(crate) async fn follow_with(
    parts: Parts,
    periods: ShortPeriods,
    mut bundles: Option<watch::Receiver<Arc<Bundle>>>,
    files: Option<Arc<Files>>,
) {
    let mut leadership = parts.store.leadership();
    let mut running: Option<Running> = None;
    let mut staleness = parts.server.staleness();
    let mut key_recoveries = parts.server.data_key_recoveries();
    let standby_interval = periods.shorten(standby::INTERVAL);
    let (mut standby, mut next_update) = (Standby::default(), Instant::now() + standby_interval);
    loop {
        let mut current = *leadership.borrow_and_update();
        // A leader that is cut off keeps its role until it hears of its successor, but none of its writes can succeed.
        if staleness.borrow_and_update().is_some() && parts.store.status().no_quorum.is_some() {
            current.established = false;
        }
        let term = running.as_ref().map(|parts| parts.term);
        if term.is_some()
            && !still_leads_in_term(current, term)
            && let Some(old) = running.take()
        {
            tracing::info!(raft_term = old.term, "Stopped the leader-only components");
            old.stop().await;
            next_update = Instant::now() + standby_interval;
        }
        if running.is_none() && current.established {
            let bundle = bundles.as_mut().map(|bundles| Arc::clone(&bundles.borrow_and_update()));
            match start(
                &parts,
                bundle.as_deref(),
                files.as_ref(),
                periods,
                current.term,
                &mut standby,
            )
            .await
            {
                Ok(started) => {
                    tracing::info!(raft_term = current.term, "Started the leader-only components");
                    running = Some(started);
                }
                Err(error) => {
                    tracing::warn!(
                        raft_term = current.term,
                        error = format!("{error:#}"),
                        "Could not start the leader-only components, retrying"
                    );
                    let _the_next_attempt_reports_again = components::report(&parts.store, current.term, false).await;
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            }
        }
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() {
                break;
            },
            Ok(()) = staleness.changed() => {}
            () = tokio::time::sleep_until(next_update), if running.is_none() => {
                standby.update(&parts.server, periods).await;
                next_update = Instant::now() + standby_interval;
            }
            Some(Ok(())) = OptionFuture::from(bundles.as_mut().map(watch::Receiver::changed)) => {
                OptionFuture::from(running.take().map(Running::stop)).await;
            }
            // The components have not seen the objects that could not be decrypted.
            Some(Ok(())) = OptionFuture::from(key_recoveries.as_mut().map(watch::Receiver::changed)) => {
                OptionFuture::from(running.take().map(Running::stop)).await;
            }
            Some(_) = OptionFuture::from(running.as_mut().map(|parts| &mut parts.periodic)) => {
                tracing::warn!("The clock has jumped, restarting the leader-only components");
                OptionFuture::from(running.take().map(Running::stop)).await;
            }
        }
    }
    if let Some(last) = running {
        last.stop().await;
    }
}

/// Returns true if components that were started in `term` may keep running.
fn still_leads_in_term(leadership: Leadership, term: Option<Term>) -> bool {
    leadership.established && term == Some(leadership.term)
}

async fn start(
    parts: &Parts,
    bundle: Option<&Bundle>,
    files: Option<&Arc<Files>>,
    periods: ShortPeriods,
    term: Term,
    standby: &mut Standby,
) -> anyhow::Result<Running> {
    // After this read, every write acknowledged before this term is visible.
    parts.store.linearizable_view(TIMEOUT).await?;
    let parts = &match bundle {
        Some(bundle) => {
            // An outdated bundle would bring back a replaced token or CA.
            let newest = rotation::current(&parts.store.view(), bundle)?.rotation.generation;
            anyhow::ensure!(
                newest == bundle.rotation.generation,
                "this master does not use the newest credentials yet"
            );
            parts.with_credentials(bundle)?
        }
        None => parts.clone(),
    };
    let rotated = bundle.filter(|bundle| bundle.rotation.generation > 0);
    let local = |user: &str| Local::new(Arc::clone(&parts.server), User::system(user)).fenced(term);
    let extension_servers = ExtensionServers::new(Arc::clone(&parts.server));
    let cluster =
        Arc::new(InProcess::new(local("system:kube-controller-manager")).with_extensions(extension_servers.clone()));
    let scheduler_client: Arc<dyn SchedulerCluster> = Arc::new(InProcess::new(local("system:kube-scheduler")));
    // Writes by this user bypass admission webhooks.
    create_bootstrap_objects(parts, &local("system:apiserver")).await?;
    if rotated.is_some()
        && !parts.server.lacks_data_keys()
        && let Err(error) = replace_agent_token(parts, &local("system:apiserver")).await
    {
        tracing::error!(%error, "Could not replace the agents' join token");
        // The caller tries again. A lasting error, such as an immutable Secret, must not keep the controllers stopped.
        if matches!(error.reason.code(), 429 | 503 | 504) {
            return Err(error.into());
        }
    }
    // This is written on every start, because a restore or a rotation may have changed the CAs.
    publish_authorities(parts, bundle, &local("system:apiserver")).await;
    // This comes after the bootstrap objects, because the roles need their namespaces.
    trierarch_apiserver::authorize::bootstrap_policy::reconcile(&local("system:apiserver")).await?;
    let as_cluster: Arc<dyn Cluster> = cluster;
    let steady = SteadyClock::start();
    let clock: trierarch_controllers::Clock = Arc::new(move || steady.now());
    let heartbeats = NodeLiveness::new(Arc::clone(&clock));
    let mut controllers: Vec<Arc<dyn Controller>> =
        trierarch_controllers::all_with_liveness(&as_cluster, heartbeats.clone(), &parts.controllers, steady.now());
    if parts.server.network(&parts.store.view())?.is_some() {
        let server = Arc::clone(&parts.server);
        let ipam = NodeIpam::following(move || server.network(&server.store().view()).ok()?);
        controllers.retain(|fixed| fixed.name() != ipam.name());
        controllers.push(Arc::new(ipam));
    }
    controllers.extend(master_controllers(parts, bundle, rotated, periods, &as_cluster)?);
    if let Some(files) = files {
        controllers.extend(volume_data::controllers(&Services {
            server: Arc::clone(&parts.server),
            local: local(volume_data::USER),
            files: Arc::clone(files),
        }));
    }
    let controllers =
        Manager::start_from(as_cluster, Arc::clone(&clock), controllers, standby.controllers.take()).await;
    let config = trierarch_scheduler::Config::default();
    let scheduler = Scheduler::start_from(scheduler_client, clock, config, standby.scheduler.take()).await;
    let periodic = tokio::spawn(periodic(
        parts.clone(),
        local("system:apiserver"),
        heartbeats,
        steady,
        term,
        extension_servers,
    ));
    let live = parts.server.live_objects();
    let gauge_registrations = [
        live.register(controllers.live_objects()),
        live.register(scheduler.live_objects()),
    ];
    let metrics = [controllers.metrics(), scheduler.metrics()].map(|source| parts.server.serve_metrics(source));
    Ok(Running {
        term,
        controllers: Some(controllers),
        scheduler: Some(scheduler),
        periodic,
        _counted: gauge_registrations,
        _metrics: metrics,
    })
}

/// Creates the objects that every cluster has, unless they exist.
async fn create_bootstrap_objects(parts: &Parts, local: &Local) -> anyhow::Result<()> {
    let client = InProcess::new(local.clone());
    let objects = match parts.server.network(&parts.store.view())? {
        Some(network) => bootstrap::objects_for(network.service_cidrs, &parts.facts.token),
        None => bootstrap::objects(&parts.facts),
    };
    for (index, mut object) in objects.into_iter().enumerate() {
        // The settings need their namespace, and a cluster that has the other objects no longer counts as new.
        if index == bootstrap::NAMESPACES.len() {
            network::publish::at_start(&parts.server, local).await?;
        }
        bootstrap::add_node_defaults(&mut object);
        match client.ensure(object).await {
            // For example, `kube-dns` was deleted, and an IPAddress or another Service has its address now. A retry
            // cannot help, and would keep all controllers stopped.
            Err(error) if error.reason.code() == 422 => tracing::error!(%error, "Could not create a bootstrap object"),
            // The components start again when the keys are available, and must run without Secrets until then.
            Err(error) if error.reason.code() == 503 && parts.server.lacks_data_keys() => {}
            outcome => outcome?,
        }
    }
    Ok(())
}

/// Publishes the CA certificates with which extension API servers authenticate requests.
async fn publish_authorities(parts: &Parts, bundle: Option<&Bundle>, client: &Local) {
    let front_proxy_ca_pem = match bundle {
        Some(bundle) => bundle.trusted(Purpose::FrontProxy).concat(),
        None => parts
            .server
            .settings()
            .front_proxy_ca
            .iter()
            .map(|der| {
                format!(
                    "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
                    STANDARD.encode(der)
                )
            })
            .collect(),
    };
    let published = bootstrap::extension_authentication(&parts.controllers.root_ca_pem, &front_proxy_ca_pem);
    let key = ObjectKey::new(
        CONFIG_MAPS,
        "kube-system",
        published["metadata"]["name"].as_str().unwrap_or_default(),
    );
    if let Err(error) = client.patch(&key, Patch::Apply, published, None).await {
        tracing::warn!(%error, "Could not publish the cluster's CA certificates for extension API servers");
    }
}

/// Returns the controllers that need the master's keys, store or API server. `rotated` is the bundle if its credentials
/// have been rotated.
fn master_controllers(
    parts: &Parts,
    bundle: Option<&Bundle>,
    rotated: Option<&Bundle>,
    periods: ShortPeriods,
    cluster: &Arc<dyn Cluster>,
) -> anyhow::Result<Vec<Arc<dyn Controller>>> {
    let mut controllers: Vec<Arc<dyn Controller>> = Vec::new();
    let shared = parts.clone();
    let reserved = move || {
        masters::ensure_readable(&shared.store)?;
        Ok(shared.reserved())
    };
    controllers.push(Arc::new(
        Signer::for_any_family(parts.authority.clone(), reserved)
            .with_chain(
                bundle
                    .map(|bundle| bundle.cross_certificates_pem(Purpose::Cluster))
                    .unwrap_or_default(),
            )
            .with_periods(periods),
    ));
    let shared = parts.clone();
    controllers.push(Arc::new(FloatingAddresses::for_all_families(move || {
        let reserved = shared.reserved();
        Box::new(move |address| reserved.address_reserved_for(address).is_some())
    })));
    controllers.push(Arc::new(TokenSecrets {
        server: Arc::clone(&parts.server),
        ca_pem: parts.controllers.root_ca_pem.clone(),
    }));
    if let Some(bundle) = rotated {
        controllers.push(Arc::new(NodeCredentials::new(bundle)?));
    }
    controllers.push(Arc::new(Autoscalers::new(
        cluster.registry(),
        crate::autoscaler_metrics::cached_readings(Arc::clone(&parts.server)),
    )));
    Ok(controllers)
}

/// Makes the bootstrap token Secret match the current join token. One write disables the old token and enables the new.
async fn replace_agent_token(parts: &Parts, local: &Local) -> Result<(), trierarch_api::ApiError> {
    if bootstrap::admits_agents(&*local.snapshot(), &parts.facts.token) {
        return Ok(());
    }
    let secret = bootstrap::token_secret(&parts.facts.token, None);
    let name = secret["metadata"]["name"].as_str().unwrap_or_default();
    let key = ObjectKey::new(GroupResource::new("", "secrets"), "kube-system", name);
    let patch = serde_json::json!({"stringData": {"token-secret": secret["stringData"]["token-secret"]}});
    local.patch(&key, Patch::Merge, patch, None).await.map(drop)
}

/// Runs the leader's once-per-second tasks from a single timer, until the wall clock jumps.
async fn periodic(
    parts: Parts,
    local: Local,
    heartbeats: NodeLiveness,
    clock: SteadyClock,
    term: Term,
    extension_servers: ExtensionServers,
) {
    let (round, rounds) = watch::channel(0);
    let count_rounds = async {
        let timer = Timer::default();
        while !clock.wall_clock_jumped() {
            timer.after(trierarch_api::ping::INTERVAL).await;
            round.send_modify(|round| *round += 1);
        }
    };
    let (cluster, server, mut probe_rounds): (Arc<dyn Cluster>, _, _) = (
        Arc::new(InProcess::new(local.clone())),
        Arc::clone(&parts.server),
        rounds.clone(),
    );
    let extensions = async {
        for probe_round in (0..EXTENSION_PROBE_ROUNDS).cycle() {
            if probe_round == 0 {
                let _a_later_round_tries_again = components::report(server.store(), term, true).await;
            }
            availability::check(&server, &local, probe_round == 0).await;
            let _the_sender_outlives_this = probe_rounds.changed().await;
        }
    };
    let ticks = futures::stream::unfold(rounds.clone(), |mut rounds| async {
        rounds.changed().await.ok().map(|()| ((), rounds))
    });
    tokio::select! {
        () = count_rounds => {}
        () = extensions => {}
        () = network::publish::on_ticks(&server, &local, rounds.clone()) => {}
        () = extension_servers.list_on_ticks(&*cluster, rounds.clone()) => {}
        () = endpoints::maintain_on_ticks(ticks, Arc::clone(&cluster), parts.store) => {}
        () = pings::ping_nodes(parts.server, Arc::clone(&cluster), heartbeats, rounds) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn components_from_another_term_must_stop() {
        let leader = Leadership {
            term: 5,
            leader: Some(1),
            established: true,
        };
        assert!(still_leads_in_term(leader, Some(5)));
        assert!(
            !still_leads_in_term(leader, Some(4)),
            "deposed and elected again: the fence of term 4 refuses every write"
        );
        assert!(!still_leads_in_term(
            Leadership {
                established: false,
                ..leader
            },
            Some(5)
        ));
    }
}
