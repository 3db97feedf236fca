//! The former names of public items, which keep working. Nothing in this workspace uses them.
//!
//! Each module below holds the former names of one public module, which re-exports them.

pub(crate) mod config {
    use std::net::IpAddr;
    use std::sync::Arc;

    use trierarch_api::cluster_network::ClusterNetwork;
    use trierarch_network::Family;

    use crate::config::{AgentConfig, Certificates, Config};
    use crate::network::settings;

    /// The node's settings for IP families and proxies.
    #[derive(Clone, Debug, Default)]
    #[non_exhaustive]
    pub struct AgentExtras {
        /// The peers that may name the clients of Ingresses and Gateways.
        pub trusted_proxies: trierarch_ingress::extensions::TrustedProxies,
        /// The cluster's ranges, in place of `cluster_cidr`, `service_cidr` and `cluster_dns` of [`AgentConfig`].
        pub network: Option<ClusterNetwork>,
        /// The node's addresses, at most one of each family. They take precedence over `node_ip` of [`AgentConfig`],
        /// which is `0.0.0.0` on a node without IPv4.
        pub node_ips: Vec<IpAddr>,
        /// Notified when the agent must be started again, because it has saved other ranges or the node has got the
        /// IPv6 address that it lacked.
        pub on_restart_needed: Option<Arc<tokio::sync::Notify>>,
    }

    impl Config {
        /// Merges the released types. Where they overlap, `extras` takes precedence.
        pub(crate) fn from_released(config: AgentConfig, extras: AgentExtras) -> Self {
            let ipv4 = ClusterNetwork::new(config.cluster_cidr.net().into(), config.service_cidr.net().into());
            let mut merged = Self {
                node_ips: extras.node_ips,
                network: extras.network.unwrap_or(ipv4),
                cluster_dns: extras.network.is_none().then_some(IpAddr::V4(config.cluster_dns)),
                trusted_proxies: extras.trusted_proxies,
                on_restart_needed: extras.on_restart_needed,
                certificates: Certificates::External {
                    client: config.client,
                    serving: config.serving,
                    cluster_ca_pem: config.cluster_ca_pem,
                    credentials: config.credentials,
                },
                node_name: config.node_name,
                data_dir: config.data_dir,
                images_dir: config.images_dir,
                cgroup_parent: config.cgroup_parent,
                streaming_address: config.streaming_address,
                cluster_domain: config.cluster_domain,
                resolv_conf: config.resolv_conf,
                dns_upstreams: config.dns_upstreams,
                cpu_millis: config.cpu_millis,
                memory_bytes: config.memory_bytes,
                ephemeral_storage_bytes: config.ephemeral_storage_bytes,
                pods_max: config.pods_max,
                reserves: config.reserves,
                registries: config.registries,
                registries_file: config.registries_file,
                image_import_dir: config.image_import_dir,
                heartbeat: config.heartbeat,
                labels: config.labels,
                taints: config.taints,
                version: config.version,
                provider_id: config.provider_id,
                pod_manifest_path: config.pod_manifest_path,
                system_log_dir: config.system_log_dir,
                has_ingress_access_log: config.has_ingress_access_log,
                host_firewall: config.host_firewall,
            };

            if !config.node_ip.is_unspecified() || !settings::initial(&merged).has(Family::V6) {
                merged.node_ips.push(config.node_ip.into());
            }
            merged
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[tokio::test]
        async fn the_extras_take_precedence() {
            let client = crate::kubelet::tests::fake_api(|_request| std::future::pending()).await;
            let serving = Arc::new(crate::node::bootstrap::ServingIdentity::default());
            let mut config = AgentConfig::new("n1", [127, 0, 0, 1].into(), client, serving, Vec::new());
            config.cluster_dns = [10, 96, 0, 53].into();
            let addresses = |extras: AgentExtras| {
                let derived = Config::from_released(config.clone(), extras).to_released();
                [derived.node_ip.octets(), derived.cluster_dns.octets()]
            };
            assert_eq!(addresses(AgentExtras::default()), [[127, 0, 0, 1], [10, 96, 0, 53]]);

            let network = ClusterNetwork::new("10.1.0.0/16".parse().unwrap(), "10.2.0.0/16".parse().unwrap());
            let extras = AgentExtras {
                network: Some(network),
                node_ips: vec![[127, 0, 0, 2].into()],
                ..AgentExtras::default()
            };
            assert_eq!(addresses(extras), [[127, 0, 0, 2], [10, 2, 0, 10]]);
        }
    }
}

pub(crate) mod feeders {
    use k8s_openapi::api::core::v1::Service;
    use k8s_openapi::api::discovery::v1::EndpointSlice;
    use trierarch_client::reflector::Reflected;
    use trierarch_network::ServiceSnapshot;

    #[deprecated = "renamed to `has_terminating_endpoints`"]
    pub use crate::network::services::has_terminating_endpoints as somebody_leaves;

    /// Returns all Services with their IPv4 addresses and endpoints, from the point of view of `node`.
    pub fn snapshot(services: &Reflected<Service>, slices: &Reflected<EndpointSlice>, node: &str) -> ServiceSnapshot {
        crate::network::services::snapshot_of(services, slices, node)
    }
}

pub(crate) mod kubelet_admission {
    use k8s_openapi::api::core::v1::Pod;

    #[deprecated = "renamed to `NodeAllocation`"]
    pub use crate::kubelet::decide::admission::NodeAllocation as Room;
    use crate::kubelet::decide::admission::{NodeAllocation, refusal_on_host};
    use crate::pod::observed::PodFailure;

    /// Returns the reason for rejecting a pod, or `None` if a node without AppArmor admits it.
    #[deprecated = "the kubelet admits pods itself"]
    pub fn refusal(pod: &Pod, allocation: &NodeAllocation<'_>) -> Option<PodFailure> {
        refusal_on_host(pod, allocation, false)
    }
}

pub(crate) mod kubelet_context {
    #[deprecated = "renamed to `WatchedObject`"]
    pub use crate::pod::watched::WatchedObject as Followed;
}

pub(crate) mod kubelet_effects {
    #[deprecated = "renamed to `remove_run`"]
    pub use crate::kubelet::effects::remove_run as forget;
}

pub(crate) mod kubelet_handler {
    use std::time::Duration;

    use k8s_openapi::api::core::v1::{Container, HTTPGetAction};

    use crate::kubelet::context::Context;
    use crate::kubelet::decide::probe::Outcome;
    use crate::kubelet::effects::handler::http_get_with_client;

    /// Sends the HTTP GET request of a probe or hook.
    #[deprecated = "the kubelet runs probes and hooks itself"]
    pub async fn http_get(
        context: &Context,
        action: &HTTPGetAction,
        container: &Container,
        pod_ip: &str,
        timeout: Duration,
        user_agent: &str,
    ) -> Outcome {
        http_get_with_client(&context.http, action, container, pod_ip, timeout, user_agent).await
    }
}

pub(crate) mod kubelet_resource_watch {
    use std::sync::Arc;

    use actix::Recipient;
    use k8s_openapi::api::core::v1::Pod;
    use trierarch_client::Reflector;
    use trierarch_supervision::{Child, run_alone};

    use crate::images::collection::ImageCollection;
    use crate::images::removal::ImageRemoval;
    use crate::kubelet::address::KubeletAddress;
    use crate::kubelet::class_shares::ClassShares;
    use crate::kubelet::context::Context;
    use crate::kubelet::effects::resource_watch::Eviction;
    use crate::kubelet::messages::EvictPod;

    /// Monitors resource usage until the future is dropped.
    #[deprecated = "`run` supervises these components"]
    pub async fn watch(context: Arc<Context>, pods: Reflector<Pod>, kubelet: Recipient<EvictPod>) {
        let address = KubeletAddress::<EvictPod>::default();
        address.bind(kubelet);

        let children = move || {
            let input = (Arc::clone(&context.node), pods.clone());
            vec![
                Child::new::<Eviction>("eviction", (Arc::clone(&context), pods.clone(), address.clone())),
                Child::new::<ClassShares>("class-shares", input.clone()),
                Child::new::<ImageRemoval>("image-removal", input.clone()),
                Child::new::<ImageCollection>("image-collection", input),
            ]
        };
        run_alone(children).await;
    }
}

impl crate::kubelet::worker::PodWorker {
    /// Creates a worker that resumes from `record`, and notifies `parent` when it stops.
    #[deprecated = "the kubelet starts and supervises its workers"]
    pub fn new(
        context: std::sync::Arc<crate::kubelet::context::Context>,
        pod: std::sync::Arc<k8s_openapi::api::core::v1::Pod>,
        vanished: bool,
        record: crate::pod::observed::PodRecord,
        parent: actix::Recipient<crate::kubelet::messages::WorkerFinished>,
    ) -> Self {
        let mut worker = Self::resume(context, pod, vanished, record);
        worker.parent = Some(parent);
        worker
    }
}

pub(crate) mod kubelet_sweep {
    #[deprecated = "renamed to `unrecorded_runs`"]
    pub use crate::kubelet::effects::sweep::unrecorded_runs as strays;
}

#[allow(deprecated, reason = "the adapters build on each other")]
pub(crate) mod run {
    use std::io;
    use std::net::{IpAddr, Ipv6Addr};
    use std::path::PathBuf;

    use futures::FutureExt as _;
    use tokio::sync::oneshot;

    use crate::config::{AgentConfig, AgentExtras, Config};
    use crate::error::{AgentError, RunError};

    /// The usual size of a main thread's stack.
    const STACK_BYTES: usize = 8 << 20;

    /// Runs the node until `shutdown` completes. Pods keep running, and the next agent adopts them.
    ///
    /// # Errors
    /// Returns an [`AgentError`] if the agent cannot start.
    #[deprecated = "run `trierarch agent`"]
    pub async fn run(config: AgentConfig, shutdown: impl Future<Output = ()>) -> Result<(), AgentError> {
        run_with(config, AgentExtras::default(), shutdown).await
    }

    /// Like [`run`], with further settings.
    ///
    /// # Errors
    /// Returns an [`AgentError`] if the agent cannot start.
    #[deprecated = "run `trierarch agent`"]
    pub async fn run_with(
        config: AgentConfig,
        extras: AgentExtras,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), AgentError> {
        let path = config.data_dir.clone();
        let port = config.streaming_address.port();
        let config = Config::from_released(config, extras);
        match on_own_thread(config, shutdown).await {
            Ok(outcome) => outcome.map_err(|error| released_error(error, path, port)),
            Err(source) => Err(AgentError::Directory { path, source }),
        }
    }

    /// The caller's runtime may have no actix system.
    async fn on_own_thread(config: Config, shutdown: impl Future<Output = ()>) -> io::Result<Result<(), RunError>> {
        let (stop, stopped) = oneshot::channel::<()>();
        let (done, mut outcome) = oneshot::channel::<io::Result<Result<(), RunError>>>();
        let thread = std::thread::Builder::new().name("agent".to_owned());
        thread.stack_size(STACK_BYTES).spawn(move || {
            let agent = crate::run::run_agent(config, stopped.map(drop).boxed_local());
            let system = trierarch_supervision::runtime().map(|runtime| actix::System::with_tokio_rt(|| runtime));
            let _the_caller_may_be_gone = done.send(system.map(|system| system.block_on(agent)));
        })?;

        tokio::select! {
            ended = &mut outcome => return ended.map_err(io::Error::other)?,
            () = shutdown => drop(stop),
        }
        outcome.await.map_err(io::Error::other)?
    }

    /// Chooses the variant that earlier releases returned. [`AgentError`] cannot get new ones.
    fn released_error(error: RunError, path: PathBuf, port: u16) -> AgentError {
        let ip: IpAddr = match error {
            RunError::Resource(error) => return error,
            RunError::NameTaken {
                name,
                holder: IpAddr::V4(address),
            } => return AgentError::NameTaken { name, address },
            RunError::NameTaken { .. } => Ipv6Addr::UNSPECIFIED.into(),
            RunError::MissingAddress { family } => family.unspecified(),
            _ => {
                let source = io::Error::other(error);
                return AgentError::Directory { path, source };
            }
        };
        AgentError::Streaming {
            address: (ip, port).into(),
            source: io::Error::other(error),
        }
    }
}

pub(crate) mod threads {
    /// Creates a single-threaded runtime whose blocking pool shrinks again after a burst of work.
    ///
    /// # Errors
    /// Returns an error if the runtime's file descriptors cannot be opened.
    #[deprecated = "moved to `trierarch_supervision`"]
    pub fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
        trierarch_supervision::runtime()
    }
}

impl crate::events::Recorder {
    /// Starts an unsupervised task that writes events. The task stops when the last clone is dropped.
    pub fn start(client: trierarch_client::Client, node: String) -> Self {
        let (recorder, backlog) = Self::with_backlog(client, node);
        crate::task::spawn(async move {
            let reporter = trierarch_supervision::Reporter::default();
            while let Some(batch) = std::sync::Arc::clone(&backlog).next_batch().await {
                backlog.write_batch(batch, &reporter).await;
            }
        });
        recorder
    }
}

pub(crate) mod node_lease {
    use tokio::sync::watch;
    use trierarch_supervision::{Child, Components, Tree};

    use crate::config::AgentConfig;
    use crate::node::lease::{Input, Lease};
    use crate::node::pings::Pings;

    /// A thread that renews the Lease. Dropping this handle stops the thread.
    pub struct LeaseThread {
        _tree: Tree,
    }

    impl LeaseThread {
        /// Starts renewing the node's Lease. The Lease also reports `applied`, the EndpointSlice revision that the
        /// node's Service rules reflect.
        ///
        /// # Errors
        /// Returns an error if the thread cannot be created.
        #[deprecated = "the agent supervises this component"]
        pub fn start(config: &AgentConfig, applied: watch::Receiver<Option<u64>>) -> std::io::Result<Self> {
            let input = Input::new(config, applied, Pings::default());
            let children = move || vec![Child::new::<Lease>("lease", input.clone())];
            let components = Components::default();
            let _tree = components.start_thread("node-lease", children);

            let fatal = futures::FutureExt::now_or_never(components.fatal());
            fatal.map_or(Ok(Self { _tree }), |fatal| Err(std::io::Error::other(fatal)))
        }
    }
}

#[allow(deprecated, reason = "the adapters build on each other")]
pub(crate) mod node_status {
    use std::sync::Arc;

    use serde_json::{Value, json};
    use trierarch_supervision::{Child, run_alone};

    #[deprecated = "renamed to `sync_status`"]
    pub use self::sync_status as keep_status;
    use crate::config::AgentConfig;
    use crate::context::NodeContext;
    use crate::node::status_writer::StatusWriter;

    /// Registers the node and returns the stored object. Retries until a master responds.
    #[deprecated = "the agent supervises this component"]
    pub async fn register(config: &AgentConfig) -> Value {
        crate::node::registration::register(config, json!({}), |_failure| {}).await
    }

    /// Keeps the Node's status up to date, and registers the node again if it has been deleted.
    #[deprecated = "the agent supervises this component"]
    pub async fn sync_status(context: Arc<NodeContext>) {
        run_alone(move || vec![Child::new::<StatusWriter>("node-status", Arc::clone(&context))]).await;
    }
}

pub(crate) mod shutdown {
    /// Stops the pods of a node whose agent is not running.
    ///
    /// # Errors
    /// Returns an error if the node's containers cannot be read. No container has been stopped then.
    #[deprecated = "use `stop_without_agent_at`"]
    pub async fn stop_without_agent(
        data_dir: &std::path::Path,
        cgroup_parent: String,
        node_ip: std::net::Ipv4Addr,
        limit: Option<std::time::Duration>,
        progress: impl FnMut(Vec<String>),
    ) -> anyhow::Result<()> {
        crate::shutdown::stop_without_agent_at(data_dir, cgroup_parent, node_ip.into(), limit, progress).await
    }
}

pub(crate) mod streaming_server {
    use std::sync::Arc;

    use k8s_openapi::api::core::v1::Pod;
    use trierarch_client::Reflector;
    use trierarch_supervision::Reporter;

    use crate::streaming::server::{Listener, Server, accept_connections, open};
    use crate::{AgentConfig, AgentError, StorageContext};

    /// Opens the streaming port.
    ///
    /// # Errors
    /// Returns an error if the address cannot be bound, or if the CA certificate is invalid.
    #[deprecated = "the agent supervises this component"]
    pub async fn bind(config: &AgentConfig) -> Result<Listener, AgentError> {
        open(config, &[])
    }

    /// Accepts and serves connections until the future is dropped.
    #[deprecated = "the agent supervises this component"]
    pub async fn serve(context: Arc<StorageContext>, pods: Reflector<Pod>, listener: Listener) {
        match accept_connections(Server::new(context, pods, listener), Reporter::default()).await {}
    }
}

pub(crate) mod streaming_remote {
    #[deprecated = "renamed to `SessionOptions`"]
    pub type Wanted = crate::streaming::remote::SessionOptions;
    #[deprecated = "renamed to `SessionChannels`"]
    pub type Ends = crate::streaming::remote::SessionChannels;
}

pub(crate) mod streaming_spdy_session {
    #[deprecated = "renamed to `serve_session`"]
    pub use self::serve_session as carry;
    use crate::streaming::remote::{SessionChannels, SessionOptions};
    use crate::streaming::spdy_session;

    /// Serves an exec or attach session with version 4 of the protocol.
    pub async fn serve_session<T>(io: T, options: SessionOptions, start: impl FnOnce() -> SessionChannels)
    where
        T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + 'static,
    {
        spdy_session::serve(io, spdy_session::V4, options, start).await;
    }
}

pub(crate) mod streaming_websocket {
    #[deprecated = "renamed to `serve_session`"]
    pub use self::serve_session as carry;
    use crate::streaming::channels::{DIALECTS, Dialect};
    use crate::streaming::remote::{SessionChannels, SessionOptions};
    use crate::streaming::websocket::{self, Socket};

    /// Serves an exec or attach session without unsolicited pongs.
    pub async fn serve_session(socket: Socket, session: SessionChannels, dialect: Dialect) {
        let requested = SessionOptions {
            stdin: true,
            stdout: true,
            stderr: true,
            ..SessionOptions::default()
        };
        websocket::serve(socket, session, &requested, dialect, false).await;
    }

    /// Serves a port-forward session with binary messages.
    pub async fn forward_channels(
        socket: tokio_tungstenite::WebSocketStream<impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin>,
        ports: Vec<u16>,
        dial: impl AsyncFn(u16) -> std::io::Result<tokio::net::TcpStream>,
    ) {
        websocket::forward_ports(socket, DIALECTS[1], ports, dial).await;
    }
}

#[allow(deprecated, reason = "the adapters build on each other")]
mod node_bootstrap {
    use std::sync::Arc;

    use trierarch_supervision::{Child, run_alone};

    use crate::node::bootstrap::{BootstrapError, Identity, Join};
    use crate::node::renewal::{ClientCertificate, ServingCertificate};

    impl Identity {
        /// Joins the cluster, with a token that the operator has supplied just now.
        ///
        /// # Errors
        /// Returns the same errors as [`Identity::obtain_with`].
        #[deprecated = "use `obtain_with`"]
        pub async fn obtain(join: Join) -> Result<Self, BootstrapError> {
            Self::obtain_with(join, crate::clock::now()).await
        }

        /// Renews the client certificate when it is due or the masters have another CA, until the future is dropped.
        #[deprecated = "the agent supervises this component"]
        pub async fn rotate_client_certificate(self) {
            let identity = Arc::new(self);
            run_alone(move || vec![Child::new::<ClientCertificate>("client-certificate", identity.clone())]).await;
        }

        /// Requests the serving certificate and renews it whenever it is due, until the future is dropped.
        #[deprecated = "the agent supervises this component"]
        pub async fn rotate_serving_certificate(self) {
            let identity = Arc::new(self);
            run_alone(move || {
                vec![Child::new::<ServingCertificate>(
                    "serving-certificate",
                    identity.clone(),
                )]
            })
            .await;
        }

        #[deprecated = "renamed to `rotate_client_certificate`"]
        pub async fn keep_client_certificate(self) {
            self.rotate_client_certificate().await
        }

        #[deprecated = "renamed to `rotate_serving_certificate`"]
        pub async fn keep_serving_certificate(self) {
            self.rotate_serving_certificate().await
        }
    }
}

impl crate::streaming::channels::Dialect {
    #[deprecated = "renamed to `final_message`"]
    pub fn last_word(&self, status: &serde_json::Value) -> Option<Vec<u8>> {
        self.final_message(status)
    }
}

pub(crate) mod root {
    #[deprecated = "moved to `network::services`"]
    pub use crate::network::services as feeders;
    #[deprecated = "moved to `node::bootstrap`"]
    pub use crate::node::bootstrap;
    #[deprecated = "moved to `node::lease`"]
    pub use crate::node::lease;
    #[deprecated = "moved to `node::status`"]
    pub use crate::node::status as node_status;
}

pub(crate) mod kubelet {
    #[deprecated = "moved to `events`"]
    pub use crate::events;
    #[deprecated = "moved to `images::manager`"]
    pub use crate::images::manager as image_manager;
    #[deprecated = "moved to `images::pull_token`"]
    pub use crate::images::pull_token;
    #[deprecated = "moved to `kubelet::decide::admission`"]
    pub use crate::kubelet::decide::admission;
    #[deprecated = "moved to `kubelet::decide::eviction`"]
    pub use crate::kubelet::decide::eviction;
    #[deprecated = "moved to `kubelet::decide::pod_actions`"]
    pub use crate::kubelet::decide::pod_actions;
    #[deprecated = "moved to `kubelet::decide::pod_status`"]
    pub use crate::kubelet::decide::pod_status;
    #[deprecated = "moved to `kubelet::decide::probe`"]
    pub use crate::kubelet::decide::probe;
    #[deprecated = "moved to `kubelet::decide::restart`"]
    pub use crate::kubelet::decide::restart;
    #[deprecated = "moved to `kubelet::effects::handler`"]
    pub use crate::kubelet::effects::handler;
    #[deprecated = "moved to `kubelet::effects::prober`"]
    pub use crate::kubelet::effects::prober;
    #[deprecated = "moved to `kubelet::effects::resource_watch`"]
    pub use crate::kubelet::effects::resource_watch;
    #[deprecated = "moved to `kubelet::effects::sweep`"]
    pub use crate::kubelet::effects::sweep;
    #[deprecated = "moved to `kubelet::spec::container_spec`"]
    pub use crate::kubelet::spec::container_spec;
    #[deprecated = "moved to `kubelet::spec::downward`"]
    pub use crate::kubelet::spec::downward;
    #[deprecated = "moved to `kubelet::spec::env`"]
    pub use crate::kubelet::spec::env;
    #[deprecated = "moved to `kubelet::spec::expand`"]
    pub use crate::kubelet::spec::expand;
    #[deprecated = "moved to `kubelet::spec::hosts`"]
    pub use crate::kubelet::spec::hosts;
    #[deprecated = "moved to `kubelet::spec::qos`"]
    pub use crate::kubelet::spec::qos;
    #[deprecated = "moved to `kubelet::spec::resources`"]
    pub use crate::kubelet::spec::resources;
    #[deprecated = "moved to `pod::backoff`"]
    pub use crate::pod::backoff;
    #[deprecated = "moved to `pod::containers`"]
    pub use crate::pod::containers;
    #[deprecated = "moved to `pod::observed`"]
    pub use crate::pod::observed;
    #[deprecated = "moved to `pod::quantity`"]
    pub use crate::pod::quantity;
    #[deprecated = "moved to `pod::runs`"]
    pub use crate::pod::runs;
    #[deprecated = "moved to `pod::sources`"]
    pub use crate::pod::sources;
    #[deprecated = "moved to `pod::volume_dirs`"]
    pub use crate::pod::volume_dirs;
    #[deprecated = "moved to `pod::watched`"]
    pub use crate::pod::watched;
}

pub(crate) mod pod_backoff {
    #[deprecated = "renamed to `format_delay`"]
    pub use crate::pod::backoff::format_delay as print;
}

pub(crate) mod kubelet_volumes {
    use crate::kubelet::volumes::payload::PayloadInput;
    use crate::kubelet::volumes::{PodFiles, VolumeDirs, VolumeProblem, refresh_with, set_up_with};
    #[deprecated = "moved to `pod::host_path`"]
    pub use crate::pod::host_path;

    /// Creates or refreshes all volumes. `version` must be new each time. Returns whether any files changed.
    ///
    /// # Errors
    /// Returns one problem for each volume that cannot be set up. It is safe to retry.
    #[deprecated = "the kubelet sets up volumes itself"]
    pub fn set_up(
        dirs: &VolumeDirs,
        input: &PayloadInput<'_>,
        version: &str,
        memory_limit: Option<i64>,
    ) -> Result<bool, Vec<VolumeProblem>> {
        set_up_with(dirs, input, version, memory_limit, PodFiles::default())
    }

    /// Refreshes the volumes whose content comes from the API. One whose source was deleted keeps its last content.
    #[deprecated = "the kubelet refreshes volumes itself"]
    pub fn refresh(dirs: &VolumeDirs, input: &PayloadInput<'_>, version: &str) -> bool {
        refresh_with(dirs, input, version, PodFiles::default())
    }
}
