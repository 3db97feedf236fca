//! The lifecycle of a master: its startup order and shutdown.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use jiff::{SignedDuration, Timestamp};
use trierarch_api::Registry;
use trierarch_api::cluster_network::ClusterNetwork;
pub use trierarch_apiserver::monitoring::health::LEADER_HEADER;
use trierarch_apiserver::network::ipv4_ranges;
use trierarch_apiserver::{ApiServer, ServiceAccountKeys, Settings};
pub use trierarch_apiserver::{external, hand_over};
use trierarch_client::JoinToken;
use trierarch_client::token::Admits;
use trierarch_images::registry::RegistryConfig;
use trierarch_primitives::ip::Family;
use trierarch_raft::{Store, StoreConfig};

use crate::api_address::{self, ApiAddress};
use crate::bootstrap::ClusterSettings;
use crate::encryption::{self, Encryption};
use crate::identity::pki::{self, Pki};
use crate::identity::{Bundle, LEAF_LIFETIME, Names, Purpose};
use crate::join::{self, JoinRequest, JoinService, Joiner, Membership};
use crate::leadership::{self, Parts};
use crate::raft_api::RaftApi;
use crate::replication::Replication;
use crate::short_periods::ShortPeriods;
use crate::{backups, data_dir, masters, network, registry, rotation, volume_data};

/// The way in which a master starts.
#[derive(Clone, Debug)]
pub enum Start {
    /// Bootstraps a new cluster. If the master is already a member, it resumes instead.
    Init,
    /// Joins an existing cluster through one of `servers`. If the master is already a member, it resumes instead.
    Join {
        /// The base URLs of existing masters.
        servers: Vec<String>,
        /// The server join token.
        token: JoinToken,
    },
    /// Resumes as an existing member.
    Resume,
}

/// The configuration of a master.
#[derive(Clone, Debug)]
pub struct MasterConfig {
    pub name: String,
    /// The directory for the store and the keys.
    pub data_dir: PathBuf,
    /// The directory of the image content store.
    pub images_dir: PathBuf,
    /// The address on which the API server listens.
    pub listen: SocketAddr,
    /// The address to listen on for Raft traffic from other masters.
    pub peer_listen: SocketAddr,
    /// The IP address that is advertised to other masters and clients.
    pub advertise: IpAddr,
    /// Additional IP addresses (subject alternative names) for the serving certificate.
    pub sans: Vec<IpAddr>,
    /// Whether to bootstrap, join or resume.
    pub start: Start,
    /// The address range for pods.
    pub pod_cidr: (Ipv4Addr, u8),
    /// The address range for Services.
    pub service_cidr: (Ipv4Addr, u8),
    /// The cluster's DNS domain, such as `cluster.local`.
    pub cluster_domain: String,
    /// The lifetime of the certificates that the master issues to itself.
    pub certificate_lifetime: Duration,
    /// How long a node may be unresponsive before it is considered lost.
    pub node_grace: Duration,
    /// How long a pod without its own toleration stays bound to a lost node.
    pub toleration_seconds: i64,
    /// How long the store keeps old versions, for watches and reads at past revisions.
    pub history_retention: Duration,
    /// The maximum total size of the old versions that the store keeps.
    pub history_bytes_max: u64,
    /// Enables the API for election experiments (fault injection and timer changes).
    pub experiments: bool,
    /// The number of log entries after which the store takes a snapshot and purges the log before it. `None` uses the
    /// default.
    pub snapshot_after_entries: Option<u64>,
}

impl MasterConfig {
    fn api_address(&self) -> String {
        SocketAddr::new(self.advertise, self.listen.port()).to_string()
    }

    fn peer_address(&self) -> String {
        SocketAddr::new(self.advertise, self.peer_listen.port()).to_string()
    }

    fn join_request(&self, id: Option<u64>) -> JoinRequest {
        JoinRequest {
            name: self.name.clone(),
            peer_address: self.peer_address(),
            api_address: self.api_address(),
            id,
            nonce: String::new(),
            proof: String::new(),
        }
    }

    /// Returns the validated network options, and makes a wildcard listening address cover their primary family.
    fn settle_network(&mut self, given: Option<ClusterNetwork>) -> anyhow::Result<ClusterNetwork> {
        let network = match given {
            Some(network) => network,
            None => ClusterNetwork::new(ipv4_ranges(self.pod_cidr)?, ipv4_ranges(self.service_cidr)?),
        };
        network::options::validate(&network, self.advertise)?;
        for address in [&mut self.listen, &mut self.peer_listen] {
            if address.ip() == Ipv4Addr::UNSPECIFIED {
                address.set_ip(network.primary_family().unspecified());
            }
        }
        Ok(network)
    }

    fn names(&self, dns_names: &[String], network: &ClusterNetwork) -> Names {
        let mut addresses = vec![self.advertise, IpAddr::V4(Ipv4Addr::LOCALHOST), network.api_address()];
        if self.listen.is_ipv6() || network.has(Family::V6) {
            addresses.push(Ipv6Addr::LOCALHOST.into());
        }
        addresses.extend(&self.sans);
        addresses.sort_unstable();
        addresses.dedup();
        let lifetime = self.certificate_lifetime.try_into().unwrap_or(LEAF_LIFETIME);
        let mut names = Names {
            lifetime,
            ..Names::new(&self.name, addresses, &self.cluster_domain)
        };
        names.dns_names.extend_from_slice(dns_names);
        names
    }

    fn store_config(&self, membership: &Membership, bundle: &Bundle, pki: &Pki) -> StoreConfig {
        let mut config = StoreConfig::new(membership.id, self.data_dir.join("store"));
        config.joined = membership.joined;
        config.reserve_bytes_max = DISK_RESERVE_BYTES_MAX;
        config.cluster_id.clone_from(&bundle.cluster_id);
        config.peer_listen = self.peer_listen;
        config.peer_advertise = self.peer_address();
        config.api_advertise = self.api_address();
        config.tls = Some(pki.peers.clone());
        (config.history_retention, config.history_bytes_max) = (self.history_retention, self.history_bytes_max);
        config.snapshot_after_entries = self.snapshot_after_entries.unwrap_or(config.snapshot_after_entries);
        config
    }
}

/// Runs a master until SIGTERM or SIGINT.
///
/// # Errors
/// Fails if the master cannot start, for example because of invalid keys, a port in use or a damaged store, or if the
/// store stops.
pub fn run(config: MasterConfig) -> anyhow::Result<()> {
    run_with(config, Extras::default())
}

/// Options in addition to [`MasterConfig`], mainly for a master that runs on its own host.
#[derive(Default)]
pub struct Extras {
    /// Additional DNS names for the serving certificate.
    pub dns_names: Vec<String>,
    pub backups: Option<backups::Schedule>,
    /// The path of a Unix socket to create, through which a local process can [pass connections](hand_over) to the
    /// master.
    pub handover: Option<PathBuf>,
    /// Called on a blocking thread once the master is a member and is serving.
    pub on_serving: Option<Box<dyn FnOnce() + Send>>,
    /// Shortened periods for the soak test.
    pub short_periods: ShortPeriods,
    pub encryption: encryption::Config,
    /// The identity providers and the webhooks for authentication and authorization.
    pub external: Option<Arc<external::ExternalAuth>>,
    /// The audit policy and backends. The default has no backend, and so audits nothing.
    pub audit: crate::audit::Config,
    /// The API's floating address to store for the cluster. `None` keeps the stored address.
    pub api_address: Option<api_address::Setting>,
    /// The range of floating addresses to store for the cluster. `None` keeps the stored range.
    pub load_balancer_range: Option<trierarch_api::address_range::AddressRange>,
}

/// Like [`run`], but with additional options.
///
/// # Errors
/// Returns the same errors as [`run`].
pub fn run_with(config: MasterConfig, extras: Extras) -> anyhow::Result<()> {
    run_with_registry(config, extras, RegistryConfig::default())
}

/// Like [`run_with`], but also configures the names under which the image registry serves its own images.
///
/// # Errors
/// Returns the same errors as [`run`].
pub fn run_with_registry(config: MasterConfig, extras: Extras, registry_config: RegistryConfig) -> anyhow::Result<()> {
    let options = Options {
        registry: registry_config,
        ..Options::default()
    };
    run_with_options(config, extras, options)
}

/// Options in addition to [`MasterConfig`] and [`Extras`].
#[derive(Default)]
#[non_exhaustive]
pub struct Options {
    /// The names under which the image registry serves its own images.
    pub registry: RegistryConfig,
    /// The network settings for a new cluster. They replace `pod_cidr` and `service_cidr` of [`MasterConfig`].
    pub network: Option<ClusterNetwork>,
    /// The API's floating address, of either family. It replaces [`Extras::api_address`].
    pub api_address: Option<api_address::IpSetting>,
}

/// Like [`run_with`], but with further options.
///
/// # Errors
/// Returns the same errors as [`run`].
pub fn run_with_options(config: MasterConfig, extras: Extras, options: Options) -> anyhow::Result<()> {
    actix_rt::System::new().block_on(serve(config, extras, options))
}

/// Returns this member's ID and bundle. They are loaded from disk, newly created, or received from the cluster that it
/// joins.
async fn identify(
    config: &MasterConfig,
    network: &ClusterNetwork,
    is_supervised: bool,
) -> anyhow::Result<(Membership, Bundle, Option<Joiner>)> {
    data_dir::prepare(&config.data_dir).with_context(|| format!("cannot create {}", config.data_dir.display()))?;
    let bundle = pki::load_bundle(&config.data_dir)?;
    let membership = crate::disaster::load_or_repair_membership(&config.data_dir)?;
    if let (Start::Join { token, .. }, Some(bundle)) = (&config.start, &bundle)
        && !bundle.recognizes(token)
    {
        bail!(
            "data directory {} and the join token belong to different clusters: use another data directory, or a token from the cluster that created this one",
            config.data_dir.display()
        );
    }
    if let (Some(membership), Some(bundle)) = (&membership, &bundle)
        && membership.joined
    {
        return Ok((membership.clone(), bundle.clone(), None));
    }
    match &config.start {
        Start::Init => {
            let bundle = match bundle {
                Some(bundle) => bundle,
                // `up` creates the bundle. If it has disappeared since, the supervisor's next attempt joins the others.
                None if is_supervised => bail!("the cluster's keys are missing from {}", config.data_dir.display()),
                None => Bundle::create(crate::clock::now())?,
            };
            pki::save_bundle(&config.data_dir, &bundle)?;
            Ok((Membership { id: 1, joined: false }, bundle, None))
        }
        Start::Join { token, .. } if token.admits == Admits::Agent => {
            bail!(
                "this token (tri-agent...) is for nodes; a master needs the server token (tri-server...): run trierarch join-token on a master to print both"
            )
        }
        Start::Join { servers, token } => {
            let joiner = Joiner::connect(servers.clone(), token.clone())
                .await?
                .with_network(network);
            let (id, bundle) = joiner
                .apply(config.join_request(membership.map(|member| member.id)))
                .await?;
            pki::save_bundle(&config.data_dir, &bundle)?;
            let membership = Membership { id, joined: false };
            join::save_membership(&config.data_dir, &membership)?;
            Ok((membership, bundle, Some(joiner)))
        }
        Start::Resume => bail!(
            "data directory {} is not initialized: start with --init, or with --join and a token",
            config.data_dir.display()
        ),
    }
}

async fn serve(mut config: MasterConfig, extras: Extras, options: Options) -> anyhow::Result<()> {
    config.history_retention = extras.short_periods.shorten(config.history_retention);
    let network = config.settle_network(options.network)?;
    // Binds the port first, because an unreachable master must not join.
    let listener = TcpListener::bind(config.listen).with_context(|| format!("cannot listen on {}", config.listen))?;
    listener
        .set_nonblocking(true)
        .context("cannot make the API socket non-blocking")?;
    let (membership, bundle, joiner) = identify(&config, &network, extras.handover.is_some()).await?;
    let pki = Arc::new(Pki::new(
        bundle.clone(),
        config.names(&extras.dns_names, &network),
        crate::clock::now(),
    )?);
    let store = Store::open(config.store_config(&membership, &bundle, &pki)).await?;
    let served = serve_with(
        &store,
        listener,
        Identified {
            membership,
            bundle,
            joiner,
            pki,
            network,
        },
        config,
        extras,
        options,
    )
    .await;
    store.close().await;
    served
}

/// The result of [`identify`] and the certificates issued from it.
struct Identified {
    membership: Membership,
    bundle: Bundle,
    joiner: Option<Joiner>,
    pki: Arc<Pki>,
    /// The options with which the master has applied.
    network: ClusterNetwork,
}

/// Serves from an open store. The caller closes the store regardless of the outcome.
async fn serve_with(
    store: &Store,
    listener: TcpListener,
    identified: Identified,
    config: MasterConfig,
    extras: Extras,
    options: Options,
) -> anyhow::Result<()> {
    become_member(store, &config, &identified).await?;
    let (bundle, pki, network) = (identified.bundle, identified.pki, identified.network);
    let kinds = Arc::new(Registry::with_builtins());
    let encryption = Encryption::start(store, &bundle, extras.encryption, &kinds).await?;
    let encryption_metrics = encryption.metrics();
    let encryption_task = actix_rt::spawn(Arc::clone(&encryption).run());
    let token = bundle.token().context("the bundle's join token is damaged")?;
    let join_service = JoinService::with_network(store.clone(), bundle.clone(), &token, Some(network));
    let periods = extras.short_periods;
    let settings = Settings {
        pod_token_lifetime_max: periods.0,
        external: extras.external,
        audit: trierarch_apiserver::audit::Audit::new(extras.audit),
        ..settings(&config, &bundle, &pki)?
    };
    let (images, files) = open_images(store, &config, &pki, periods, options.registry)?;
    let repair = actix_rt::spawn(Arc::clone(&files.replication).repair());
    let api_address = options.api_address.or(extras.api_address.map(Into::into));
    let floating = ApiAddress::open(store, &pki, &config.data_dir, config.listen, api_address)?;
    let handover = extras.handover.as_deref();
    let operator_routes = operator_routes(store, &config, &bundle, &pki, encryption, handover);
    let server = trierarch_apiserver::server::serve_prepared(
        trierarch_apiserver::Config {
            listeners: [Arc::new(listener)]
                .into_iter()
                .chain(floating.listener.clone())
                .collect(),
            tls: Arc::clone(&pki.server),
            settings,
            extra: Some(extra_routes(join_service, images, Arc::clone(&files), operator_routes)),
        },
        extras.handover.as_deref().and_then(listen_for_handover),
        store.clone(),
        kinds,
        |api| api.manage_network(network, masters::network_members),
    )
    .context("cannot serve the API")?;
    tracing::info!(node = config.name, address = %config.listen, "Serving the API");
    crate::peers::share_refusals(server.api(), pki.bundles());
    let parts = leader_parts(server.api(), store, &config, &bundle, periods, token);
    let _encryption_metrics = server.api().serve_metrics(encryption_metrics);
    let _counted = server.api().live_objects().register_tasks();
    let bundles = Some(pki.bundles());
    let leader = actix_rt::spawn(leadership::follow_with(parts, periods, bundles, Some(files)));
    let follower = actix_rt::spawn(rotation_follower(server.api(), store, &config, &pki).run());
    let renewal = actix_rt::spawn(renew(Arc::clone(&pki)));
    let range = crate::address_range::store(Arc::clone(server.api()), extras.load_balancer_range);
    let range = actix_rt::spawn(range);
    let schedule = extras.backups.or_else(|| periods.backups(&config.data_dir));
    let is_backup_failing = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let _backup_metrics = server
        .api()
        .serve_metrics(backups::metrics(Arc::clone(&is_backup_failing)));
    let backups = actix_rt::spawn(backups::run_schedule(
        schedule,
        store.clone(),
        bundle,
        config.data_dir,
        is_backup_failing,
    ));
    if let Some(on_serving) = extras.on_serving {
        actix_rt::task::spawn_blocking(on_serving);
    }
    let failure = tokio::select! {
        outcome = wait_for_shutdown_signal() => {
            outcome?;
            None
        }
        // The supervisor restarts the master from its on-disk state.
        reason = store.stopped() => Some(reason),
        () = Box::pin(floating.run(server.api())) => None,
    };
    tracing::info!("Shutting down");
    renewal.abort();
    follower.abort();
    backups.abort();
    encryption_task.abort();
    range.abort();
    repair.abort();
    hand_over_leadership(store).await;
    tokio::join!(server.stop(), floating.withdraw());
    leader.abort();
    match failure {
        Some(reason) => bail!("the store has stopped: {reason}"),
        None => Ok(()),
    }
}

/// Makes this master a member of the store's group, unless it is one, and records that. Without a joiner, it creates the
/// group.
async fn become_member(store: &Store, config: &MasterConfig, identified: &Identified) -> anyhow::Result<()> {
    let Identified {
        membership,
        joiner,
        network,
        ..
    } = identified;
    network::options::check_at_start(&store.view(), *network)?;
    if membership.joined {
        return Ok(());
    }
    match joiner {
        None => store.initialize().await?,
        Some(joiner) => joiner.become_member(config.join_request(Some(membership.id))).await?,
    }
    join::save_membership(
        &config.data_dir,
        &Membership {
            joined: true,
            ..*membership
        },
    )?;
    // A joining master has only now received the cluster's settings, and an older master has not compared them.
    network::options::check_at_start(&store.view(), *network)
}

/// Opens the content store of images, and returns the registry that serves it. The files contain the store and its
/// replication to other masters.
fn open_images(
    store: &Store,
    config: &MasterConfig,
    pki: &Pki,
    periods: ShortPeriods,
    registry_config: RegistryConfig,
) -> anyhow::Result<(trierarch_images::registry::Registry, Arc<volume_data::Files>)> {
    let content =
        trierarch_images::Store::open(&config.images_dir).context("cannot open the content store of images")?;
    let images = trierarch_images::registry::Registry::new(content.clone(), registry_config);
    let replication = Arc::new(
        Replication::following(content.clone(), store.clone(), Arc::clone(&pki.agents), pki.bundles())
            .with_periods(periods),
    );
    let files = volume_data::Files::new(&config.data_dir, &config.name, content, replication);
    Ok((images, Arc::new(files)))
}

/// Returns a function that adds all routes that are not part of the Kubernetes API.
fn extra_routes(
    join_service: Arc<JoinService>,
    images: trierarch_images::registry::Registry,
    files: Arc<volume_data::Files>,
    operator_routes: impl Fn(&mut actix_web::web::ServiceConfig, &Arc<ApiServer>) + Send + Sync + 'static,
) -> trierarch_apiserver::config::Extra {
    Arc::new(move |routes, api| {
        routes.app_data(actix_web::web::JsonConfig::default().limit(MESSAGE_BYTES_MAX));
        join_service.mount(routes);
        registry::mount(routes, api, &images, &files.replication);
        files.replication.mount(routes, api);
        volume_data::mount(routes, api, &files);
        operator_routes(routes, api);
    })
}

/// Returns a function that adds the routes for encryption, rotation, the store and the audit log.
fn operator_routes(
    store: &Store,
    config: &MasterConfig,
    bundle: &Bundle,
    pki: &Arc<Pki>,
    encryption: Arc<Encryption>,
    handover_socket: Option<&std::path::Path>,
) -> impl Fn(&mut actix_web::web::ServiceConfig, &Arc<ApiServer>) + Send + Sync + use<> {
    let raft_api = RaftApi::named(
        Some(config.name.clone()),
        store.clone(),
        bundle.clone(),
        config.experiments,
        handover_socket,
    );
    let audit_endpoint = crate::audit::Endpoint {
        bundles: pki.bundles(),
        name: config.name.clone(),
    };
    let pki = Arc::clone(pki);
    move |routes, api| {
        encryption.mount(routes);
        rotation::mount(routes, api, &pki);
        raft_api.mount(routes);
        audit_endpoint.mount(routes);
    }
}

/// Returns the dependencies of the leader-only components.
fn leader_parts(
    server: &Arc<ApiServer>,
    store: &Store,
    config: &MasterConfig,
    bundle: &Bundle,
    periods: ShortPeriods,
    token: JoinToken,
) -> Parts {
    Parts {
        server: Arc::clone(server),
        store: store.clone(),
        controllers: trierarch_controllers::Config {
            cluster_cidr: format!("{}/{}", config.pod_cidr.0, config.pod_cidr.1),
            root_ca_pem: bundle.trusted_pem(),
            node_grace: config.node_grace,
            event_ttl: periods.shorten(trierarch_controllers::Config::default().event_ttl),
            ..trierarch_controllers::Config::default()
        },
        authority: bundle.cluster.clone(),
        facts: ClusterSettings {
            service_cidr: config.service_cidr,
            pod_cidr: config.pod_cidr,
            cluster_domain: config.cluster_domain.clone(),
            token,
        },
    }
}

fn rotation_follower(
    server: &Arc<ApiServer>,
    store: &Store,
    config: &MasterConfig,
    pki: &Arc<Pki>,
) -> rotation::Follower {
    rotation::Follower {
        store: store.clone(),
        server: Arc::clone(server),
        pki: Arc::clone(pki),
        data_dir: config.data_dir.clone(),
    }
}

/// Transfers leadership if this master has it. A master does so before it stops serving.
async fn hand_over_leadership(store: &Store) {
    if store.leadership().borrow().established
        && let Err(error) = store.transfer_leadership(None).await
    {
        tracing::debug!(%error, "Could not transfer leadership");
    }
}

/// Listens for connections that are passed to this master. If that fails, their traffic is proxied instead, which is
/// only slower.
fn listen_for_handover(path: &Path) -> Option<UnixListener> {
    let _of_an_earlier_run = std::fs::remove_file(path);
    UnixListener::bind(path)
        .inspect_err(|error| tracing::warn!(path = %path.display(), %error, "Could not listen on the Unix socket that receives client connections from a local process"))
        .ok()
}

/// Returns the issuer of the service account tokens in a cluster with this DNS domain.
pub fn service_account_issuer(cluster_domain: &str) -> String {
    format!("https://kubernetes.default.svc.{cluster_domain}")
}

fn settings(config: &MasterConfig, bundle: &Bundle, pki: &Pki) -> anyhow::Result<Settings> {
    let issuer = service_account_issuer(&config.cluster_domain);
    let keys = ServiceAccountKeys {
        signing_key_pem: bundle.service_account_key_pem.clone(),
        verification_keys_pem: bundle
            .verification_keys_pem()
            .context("the service account key is damaged")?,
        audiences: vec![issuer.clone()],
        issuer,
    };
    let bundles = pki.bundles();
    Ok(Settings {
        front_proxy_identity: Some(Arc::new(move || pki::front_proxy(&bundles.borrow()))),
        client_ca: pki::trusted(bundle, Purpose::Cluster)?,
        front_proxy_ca: pki::trusted(bundle, Purpose::FrontProxy)?,
        cluster_ca_pem: bundle.trusted_pem(),
        service_cidr: config.service_cidr,
        cluster_domain: config.cluster_domain.clone(),
        toleration_seconds: config.toleration_seconds,
        advertise: config.api_address(),
        ..Settings::new(keys, Arc::clone(&pki.agents))
    })
}

/// The size limit for JSON requests between masters. They are small, and some are read before the sender is
/// authenticated.
const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// The largest size of the disk reserve that keeps deletions possible on a full disk.
const DISK_RESERVE_BYTES_MAX: u64 = 64 << 20;

/// The interval between warnings about an expiring CA.
const WARNING_INTERVAL: SignedDuration = SignedDuration::from_hours(24);

/// Runs forever. Renews this master's certificates before they expire, and warns about expiring CAs, which are not
/// renewed automatically.
async fn renew(pki: Arc<Pki>) {
    let mut last_warning_at: Option<Timestamp> = None;
    loop {
        let now = crate::clock::now();
        if pki.is_due(now) {
            match pki.renew(now) {
                Ok(()) => tracing::info!("Renewed this master's certificates"),
                Err(error) => {
                    let days_left = pki.remaining_lifetime(now).as_hours() / 24;
                    tracing::error!(
                        days_left,
                        error = &error as &dyn std::error::Error,
                        "Could not renew this master's certificates, trying again"
                    );
                }
            }
        }
        if last_warning_at.is_none_or(|at| now.duration_since(at) >= WARNING_INTERVAL) {
            last_warning_at = Some(now);
            match pki.expiring_authorities(now) {
                Ok(expiring) => expiring.into_iter().for_each(|(authority, days_left)| {
                    tracing::warn!(
                        authority,
                        days_left,
                        "A cluster CA certificate expires soon: run trierarch rotate ca"
                    );
                }),
                Err(error) => tracing::error!(
                    error = &error as &dyn std::error::Error,
                    "Could not check the expiry of the cluster's CA certificates"
                ),
            }
        }
        tokio::time::sleep(pki.check_interval()).await;
    }
}

async fn wait_for_shutdown_signal() -> anyhow::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn ipv4() -> ClusterNetwork {
        config(Path::new(""), Start::Init).settle_network(None).unwrap()
    }

    fn config(dir: &Path, start: Start) -> MasterConfig {
        MasterConfig {
            name: "m2".to_owned(),
            data_dir: dir.to_owned(),
            images_dir: dir.join("images"),
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            peer_listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            advertise: Ipv4Addr::LOCALHOST.into(),
            sans: Vec::new(),
            start,
            pod_cidr: (Ipv4Addr::new(10, 244, 0, 0), 16),
            service_cidr: (Ipv4Addr::new(10, 96, 0, 0), 16),
            cluster_domain: "cluster.local".to_owned(),
            certificate_lifetime: Duration::from_secs(3600),
            node_grace: Duration::from_secs(3),
            toleration_seconds: 300,
            history_retention: Duration::from_secs(3600),
            history_bytes_max: 256 << 20,
            experiments: false,
            snapshot_after_entries: None,
        }
    }

    #[tokio::test]
    async fn a_supervised_master_never_creates_another_cluster() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert!(identify(&config(dir.path(), Start::Init), &ipv4(), true).await.is_err());
        assert!(!pki::bundle_path(dir.path()).exists());
    }

    #[tokio::test]
    async fn a_directory_of_another_cluster_is_not_joined() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let now = crate::clock::now();
        let bundle = Bundle::create(now).expect("created");
        pki::save_bundle(dir.path(), &bundle).expect("written");
        join::save_membership(dir.path(), &Membership { id: 2, joined: true }).expect("written");
        // No master is contacted, because the on-disk state decides.
        let joining = |token: JoinToken| {
            config(
                dir.path(),
                Start::Join {
                    servers: vec!["https://127.0.0.1:1".to_owned()],
                    token,
                },
            )
        };
        let other = Bundle::create(now).expect("created").token().expect("a token");
        let error = identify(&joining(other), &ipv4(), false).await.err().expect("refused");
        assert!(error.to_string().contains("different clusters"), "{error}");
        let (membership, ..) = identify(&joining(bundle.token().expect("a token")), &ipv4(), false)
            .await
            .expect("it is this cluster's");
        assert_eq!(membership.id, 2);
    }

    /// A process that exits while RocksDB is still closing a database aborts, and so loses its intended exit status.
    #[test]
    fn a_master_that_cannot_start_closes_its_store() {
        let _installed = rustls::crypto::ring::default_provider().install_default();
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(dir.path().join("images"), "not a directory").expect("written");
        let error = run(config(dir.path(), Start::Init)).expect_err("it needs a place for images");
        assert!(error.to_string().contains("content store of images"), "{error:#}");
        let reopened = tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
            let mut config = StoreConfig::new(1, dir.path().join("store"));
            config.cluster_id = pki::load_bundle(dir.path())
                .expect("readable")
                .expect("written")
                .cluster_id;
            let store = Store::open(config).await?;
            store.close().await;
            Ok::<(), trierarch_raft::OpenError>(())
        });
        reopened.expect("nothing holds its files any more");
    }

    #[test]
    fn an_ipv6_master_listens_on_and_certifies_ipv6_addresses() {
        let mut config = config(Path::new(""), Start::Init);
        let network = ClusterNetwork::new("fd01::/56".parse().unwrap(), "fd02::/112".parse().unwrap());
        for (address, expected) in [("192.0.2.1", "not an IPv6 address"), ("fd01::1", "choose unused")] {
            config.advertise = address.parse().unwrap();
            assert!(
                config
                    .settle_network(Some(network))
                    .unwrap_err()
                    .to_string()
                    .contains(expected)
            );
        }
        (config.advertise, config.listen) = ("fd03::1".parse().unwrap(), "0.0.0.0:6443".parse().unwrap());
        config.settle_network(Some(network)).unwrap();
        assert_eq!(config.listen.to_string(), "[::]:6443");
        let addresses = config.names(&[], &network).addresses;
        assert_eq!(format!("{addresses:?}"), "[127.0.0.1, ::1, fd02::1, fd03::1]");
    }
}
