//! The former names of public items, and adapters for replaced ones. Nothing in this workspace uses them.
//!
//! Each module below holds those of one public module, which re-exports them.

pub(crate) mod bootstrap {
    #[deprecated = "renamed to `ClusterSettings`"]
    pub type Facts = crate::bootstrap::ClusterSettings;
}

pub(crate) mod disaster {
    use std::path::Path;

    use trierarch_raft::backup::BackupHeader;

    #[deprecated = "renamed to `inspect`"]
    pub use crate::disaster::inspect as look;
    use crate::disaster::{Identity, Restored, restore_with_network};

    /// Restores a backup, and logs the objects that could not be restored.
    ///
    /// # Errors
    /// Returns the errors of [`restore_with_network`].
    pub fn restore(
        file: &Path,
        data_dir: &Path,
        identity: &Identity,
        progress: &mut dyn FnMut(u64, u64),
    ) -> anyhow::Result<BackupHeader> {
        let restored = restore_and_report(file, data_dir, identity, progress)?;
        for key in &restored.lost {
            tracing::warn!(kind = %key.resource, namespace = key.namespace, name = key.name, "Could not restore an encrypted object");
        }
        Ok(restored.header)
    }

    /// Like [`restore()`], but returns the objects that could not be restored instead of logging them.
    ///
    /// # Errors
    /// Returns the errors of [`restore_with_network`].
    pub fn restore_and_report(
        file: &Path,
        data_dir: &Path,
        identity: &Identity,
        progress: &mut dyn FnMut(u64, u64),
    ) -> anyhow::Result<Restored> {
        Ok(restore_with_network(file, data_dir, identity, progress)?.0)
    }
}

pub(crate) mod endpoints {
    use std::sync::Arc;

    use trierarch_controllers::Cluster;
    use trierarch_raft::Store;
    use trierarch_supervision::{Child, run_alone};

    #[deprecated = "renamed to `maintain`"]
    pub use self::maintain as keep;
    use crate::endpoints::MasterEndpoints;
    use crate::rounds::{RoundTimer, Rounds};

    /// Keeps the EndpointSlice and the Endpoints up to date while this master is the leader.
    pub async fn maintain(cluster: Arc<dyn Cluster>, store: Store) {
        let children = move || {
            let rounds = Rounds::default();
            vec![
                Child::new::<RoundTimer>("leader-timer", rounds.clone()),
                Child::new::<MasterEndpoints>("master-endpoints", (Arc::clone(&cluster), store.clone(), rounds)),
            ]
        };
        run_alone(children).await;
    }
}

pub(crate) mod envtest {
    use std::net::TcpListener;

    use crate::envtest::{Config, Extras, serve_with};

    /// Calls [`serve_with`] without extras.
    ///
    /// # Errors
    /// Returns the errors of [`serve_with`].
    pub async fn serve(listener: TcpListener, config: Config, stop: impl Future<Output = ()>) -> anyhow::Result<()> {
        Box::pin(serve_with(listener, config, Extras::default(), stop)).await
    }
}

pub(crate) mod join {
    #[deprecated = "renamed to `JoinRequest`"]
    pub type Application = crate::join::JoinRequest;
    #[deprecated = "renamed to `JoinResponse`"]
    pub type Admission = crate::join::JoinResponse;
    #[deprecated = "renamed to `JoinService`"]
    pub type Door = crate::join::JoinService;
}

pub(crate) mod leadership {
    use crate::leadership::parts::{Parts, Setup};

    /// Runs the leader-only components whenever this master is the leader, until the store closes.
    pub async fn follow(parts: Parts) {
        let closed = crate::store::closed(parts.store.clone());
        let setup = Setup {
            parts,
            periods: Default::default(),
            bundles: None,
            files: None,
            standby: Default::default(),
        };
        tokio::select! {
            () = closed => {}
            () = trierarch_supervision::run_alone(move || vec![crate::tree::leadership(setup.clone())]) => {}
        }
    }
}

pub(crate) mod master {
    use std::net::{IpAddr, Ipv4Addr, SocketAddr};
    use std::path::PathBuf;
    use std::sync::Arc;
    use std::time::Duration;

    use trierarch_api::cluster_network::ClusterNetwork;
    use trierarch_apiserver::external;
    use trierarch_apiserver::network::ipv4_ranges;
    use trierarch_images::registry::RegistryConfig;

    use crate::master::{Config, Start, serve};
    use crate::short_periods::ShortPeriods;
    use crate::{api_address, backups, encryption};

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
        /// The number of log entries after which the store takes a snapshot and purges the log before it. `None` uses
        /// the default.
        pub snapshot_after_entries: Option<u64>,
    }

    /// Runs a master until SIGTERM or SIGINT.
    ///
    /// # Errors
    /// Fails if the master cannot start, for example because of invalid keys, a port in use or a damaged store, or if
    /// the store stops.
    pub fn run(config: MasterConfig) -> anyhow::Result<()> {
        run_with(config, Extras::default())
    }

    /// Options in addition to [`MasterConfig`], mainly for a master that runs on its own host.
    #[derive(Default)]
    pub struct Extras {
        /// Additional DNS names for the serving certificate.
        pub dns_names: Vec<String>,
        pub backups: Option<backups::Schedule>,
        /// The path of a Unix socket to create, through which a local process can pass connections to the master.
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
    pub fn run_with_registry(
        config: MasterConfig,
        extras: Extras,
        registry_config: RegistryConfig,
    ) -> anyhow::Result<()> {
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
        let network = match options.network {
            Some(network) => network,
            None => ClusterNetwork::new(ipv4_ranges(config.pod_cidr)?, ipv4_ranges(config.service_cidr)?),
        };
        serve(Config {
            network,
            registry: options.registry,
            api_address: options.api_address.or(extras.api_address.map(Into::into)),
            name: config.name,
            data_dir: config.data_dir,
            images_dir: config.images_dir,
            listen: config.listen,
            peer_listen: config.peer_listen,
            advertise: config.advertise,
            sans: config.sans,
            start: config.start,
            cluster_domain: config.cluster_domain,
            certificate_lifetime: config.certificate_lifetime,
            node_grace: config.node_grace,
            toleration_seconds: config.toleration_seconds,
            history_retention: config.history_retention,
            history_bytes_max: config.history_bytes_max,
            experiments: config.experiments,
            snapshot_after_entries: config.snapshot_after_entries,
            dns_names: extras.dns_names,
            backups: extras.backups,
            handover: extras.handover,
            on_serving: extras.on_serving,
            short_periods: extras.short_periods,
            encryption: extras.encryption,
            external: extras.external,
            audit: extras.audit,
            load_balancer_range: extras.load_balancer_range,
        })
    }
}

impl crate::identity::Pki {
    #[deprecated = "renamed to `check_interval`"]
    pub fn look_interval(&self) -> std::time::Duration {
        self.check_interval()
    }

    #[deprecated = "renamed to `remaining_lifetime`"]
    pub fn left(&self, now: jiff::Timestamp) -> jiff::SignedDuration {
        self.remaining_lifetime(now)
    }
}

impl crate::join::Joiner {
    #[deprecated = "renamed to `connect`"]
    pub async fn reach(
        servers: Vec<String>,
        token: trierarch_client::JoinToken,
    ) -> Result<Self, crate::join::JoinError> {
        Self::connect(servers, token).await
    }
}

impl crate::replication::agreed::Entry {
    #[deprecated = "renamed to `is_expired_tombstone`"]
    pub fn is_past(&self, now_ms: u64) -> bool {
        self.is_expired_tombstone(now_ms)
    }
}

impl crate::replication::Replication {
    /// Keeps this master's names and content in sync with the committed entries and publishes local claims, until the
    /// replicated store closes.
    pub async fn repair(self: std::sync::Arc<Self>) {
        let closed = crate::store::closed(self.raft.clone());
        tokio::select! {
            () = closed => {}
            () = trierarch_supervision::run_alone(move || crate::tree::image_repair(&self)) => {}
        }
    }

    #[deprecated = "renamed to `handle_fetch`"]
    pub async fn obey(&self, order: &crate::replication::Fetch) -> anyhow::Result<()> {
        self.handle_fetch(order).await
    }
}

impl crate::identity::Reserved {
    #[deprecated = "renamed to `address_reserved_for`"]
    pub fn address(&self, address: std::net::IpAddr) -> Option<&'static str> {
        self.address_reserved_for(address)
    }

    #[deprecated = "renamed to `dns_name_reserved_for`"]
    pub fn dns_name(&self, name: &str) -> Option<&'static str> {
        self.dns_name_reserved_for(name)
    }
}
