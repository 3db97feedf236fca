//! The cluster parameters, keys and limits of the API server.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls_pki_types::CertificateDer;

/// One year, the lifetime of a token in a pod's volume, for clients that never reload it.
const TOKEN_SECONDS_MAX: i64 = 365 * 24 * 3600;
/// All writes pass through the single Raft thread, which this many workers can saturate.
const WORKERS_MAX: usize = 16;

/// The cluster parameters, keys and limits of the API server.
#[derive(Clone)]
pub struct Settings {
    /// The CAs for client certificates. The subject's CN is the user name, and its O values are the groups.
    pub client_ca: Vec<CertificateDer<'static>>,
    /// The CAs for front proxies, whose `X-Remote-*` headers are trusted.
    pub front_proxy_ca: Vec<CertificateDer<'static>>,
    /// Issues the front proxy client certificate that this master presents to extension servers.
    pub front_proxy_identity: Option<Arc<dyn Fn() -> Option<rustls::sign::CertifiedKey> + Send + Sync>>,
    /// The cluster CA certificates in PEM when the server started. A rotation does not update them.
    pub cluster_ca_pem: String,
    /// The keys, issuer and audiences of service account tokens.
    pub service_account: ServiceAccountKeys,
    /// The TLS configuration for connections to agents, which presents the `kubelet-client` certificate.
    /// `authenticate::agent` decides which agent certificates are trusted.
    pub agent_client: Arc<ArcSwap<rustls::ClientConfig>>,
    /// The maximum lifetime of a service account token. Requests for longer lifetimes are capped to it.
    pub token_seconds_max: i64,
    /// For tests only: the tokens that nodes request for pods expire after this time, even where that is less than
    /// Kubernetes' ten minutes.
    pub pod_token_lifetime_max: Option<Duration>,
    /// The range of cluster IPs for Services, as base address and prefix length.
    pub service_cidr: (Ipv4Addr, u8),
    /// The range of node ports for Services.
    pub node_ports: RangeInclusive<u16>,
    /// The cluster's DNS domain, such as `cluster.local`.
    pub cluster_domain: String,
    /// The default time for which a pod tolerates a node that is not ready or unreachable.
    pub toleration_seconds: i64,
    /// The `host:port` at which clients reach this master, for discovery documents.
    pub advertise: String,
    /// The sum of this and `writes_inflight_max` is the number of seats that the priority levels share, as with
    /// `--max-requests-inflight` in Kubernetes.
    pub reads_inflight_max: usize,
    /// See `reads_inflight_max`.
    pub writes_inflight_max: usize,
    /// The maximum number of open connections. The limit on open files can lower it.
    pub connections_max: usize,
    /// The maximum number of unauthenticated connections, in addition to one for each node. Above it, connections from
    /// the address that has the most are closed.
    pub unproven_connections_max: usize,
    /// The timeout for a watcher that reads nothing while events are pending. The server then disconnects it, and the
    /// client resumes from its last revision.
    pub watcher_patience: Duration,
    /// The number of threads that serve connections.
    pub workers: usize,
    /// The identity providers and the webhooks for authentication and authorization, if there are any.
    pub external: Option<Arc<crate::external::ExternalAuth>>,
    /// The audit policy and backends, or `None` if nothing is audited.
    pub audit: Option<Arc<crate::audit::Audit>>,
}

/// The keys, issuer and audiences of service account tokens.
#[derive(Clone)]
pub struct ServiceAccountKeys {
    /// ES256 private key, PKCS#8 PEM.
    pub signing_key_pem: String,
    /// The public keys (SPKI PEM) that verify tokens, including that of the signing key.
    pub verification_keys_pem: Vec<String>,
    /// `iss`, an https URL such as `https://kubernetes.default.svc.cluster.local`.
    pub issuer: String,
    /// The audiences of the API server. The first is the default for token requests that specify none.
    pub audiences: Vec<String>,
}

impl Settings {
    /// Creates settings with the given credentials, upstream's limits and this project's default networks.
    pub fn new(service_account: ServiceAccountKeys, agent_client: Arc<ArcSwap<rustls::ClientConfig>>) -> Self {
        Self {
            audit: None,
            client_ca: Vec::new(),
            front_proxy_ca: Vec::new(),
            front_proxy_identity: None,
            external: None,
            cluster_ca_pem: String::new(),
            service_account,
            token_seconds_max: TOKEN_SECONDS_MAX,
            pod_token_lifetime_max: None,
            agent_client,
            service_cidr: (Ipv4Addr::new(10, 96, 0, 0), 16),
            node_ports: 30_000..=32_767,
            cluster_domain: "cluster.local".to_owned(),
            toleration_seconds: 300,
            advertise: "127.0.0.1:6443".to_owned(),
            reads_inflight_max: 400,
            writes_inflight_max: 200,
            connections_max: 50_000,
            unproven_connections_max: 1000,
            watcher_patience: Duration::from_secs(60),
            workers: std::thread::available_parallelism()
                .map_or(1, usize::from)
                .clamp(2, WORKERS_MAX),
        }
    }
}
