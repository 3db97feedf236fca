//! The configuration of the agent.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Taint;
use rustls::server::ResolvesServerCert;
use trierarch_api::cluster_network::{ClusterNetwork, Ranges};
use trierarch_client::Client;
use trierarch_network::{AnyAddress as _, Cidr};

pub use crate::deprecated::config::*;
use crate::node::bootstrap::Identity;

const DEFAULT_CLUSTER_DNS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);
const DEFAULT_POD_CIDR: &str = "10.244.0.0/16";
const DEFAULT_SERVICE_CIDR: &str = "10.96.0.0/16";

/// Internal: everything that the agent needs to run. The caller is already inside the node's namespaces.
#[doc(hidden)]
pub struct Config {
    /// Name of the Node object.
    pub node_name: String,
    /// The node's addresses. It uses the first one of each of the cluster's families.
    pub node_ips: Vec<IpAddr>,
    pub certificates: Certificates,
    /// The configured ranges. If IPv6 is involved, those that the cluster has stored take their place.
    pub network: ClusterNetwork,
    /// Replaces the usual address of the cluster's DNS, while the primary Service range is that of `network`.
    pub cluster_dns: Option<IpAddr>,
    /// The node's data directory, for pods, logs and records.
    pub data_dir: PathBuf,
    /// The content store, shared by the nodes on one host.
    pub images_dir: PathBuf,
    /// The parent cgroup of all pods, relative to each hierarchy's mount.
    pub cgroup_parent: String,
    /// The listen address of the streaming server; `0.0.0.0:10250` by default.
    pub streaming_address: SocketAddr,
    pub cluster_domain: String,
    /// The file that lists the node's name servers, like the kubelet's `resolvConf`. It is read again when it changes.
    pub resolv_conf: PathBuf,
    /// The name servers for names outside the cluster. If empty, those in `resolv_conf` are used.
    pub dns_upstreams: Vec<SocketAddr>,
    /// The node's CPU capacity in millicores. Defaults to all CPUs of the host.
    pub cpu_millis: Option<i64>,
    /// The node's memory capacity. Defaults to all memory of the host.
    pub memory_bytes: Option<i64>,
    /// The node's ephemeral storage capacity. Defaults to the size of the file system that holds `data_dir`.
    pub ephemeral_storage_bytes: Option<i64>,
    pub pods_max: i64,
    /// Reserved resources and eviction thresholds.
    pub reserves: crate::node::reserves::Reserves,
    /// Options for pulling images: mirrors (the masters), credentials and TLS trust.
    pub registries: trierarch_images::RegistryOptions,
    /// The node's `registries.yaml`.
    pub registries_file: Option<Arc<trierarch_images::RegistriesFile>>,
    /// The directory with image archives to load at the start. Defaults to `import` in `data_dir`.
    pub image_import_dir: Option<PathBuf>,
    /// How often the Lease is renewed.
    pub heartbeat: Duration,
    /// Additional labels of the Node, set on registration.
    pub labels: BTreeMap<String, String>,
    /// Taints of the Node, set on registration.
    pub taints: Vec<Taint>,
    /// Version that the Node reports as `kubeletVersion`, such as `v1.37.2+trierarch.0.4.0.82584c5c`.
    pub version: String,
    /// `spec.providerID` of the Node.
    pub provider_id: Option<String>,
    /// The directory or file with the manifests of static pods. Defaults to `static-pods` in `data_dir`.
    pub pod_manifest_path: Option<PathBuf>,
    /// The directory that `/logs` serves besides the logs of pods. It is `None` unless the node has its own machine.
    pub system_log_dir: Option<PathBuf>,
    /// Whether the Ingress proxy logs each request to `ingress-log/access.log` in `data_dir`.
    pub has_ingress_access_log: bool,
    pub host_firewall: HostFirewall,
    /// The peers that may name the clients of Ingresses and Gateways.
    pub trusted_proxies: trierarch_ingress::extensions::TrustedProxies,
    /// Notified when the agent must be started again, because it has saved other ranges or the node has got the IPv6
    /// address that it lacked.
    pub on_restart_needed: Option<Arc<tokio::sync::Notify>>,
}

/// Internal: the node's certificates, and who renews them.
#[doc(hidden)]
#[derive(Clone)]
pub enum Certificates {
    /// The agent renews them.
    Managed(Arc<Identity>),
    /// The caller renews them. The fields are those of [`AgentConfig`].
    External {
        client: Client,
        serving: Arc<dyn ResolvesServerCert>,
        cluster_ca_pem: Vec<u8>,
        credentials: Option<Arc<crate::node::credentials::Credentials>>,
    },
}

/// The part of the agent's configuration that public functions take. Its addresses and ranges cover only IPv4.
#[derive(Clone)]
pub struct AgentConfig {
    /// Name of the Node object.
    pub node_name: String,
    /// The node's primary address.
    pub node_ip: Ipv4Addr,
    /// The node's data directory, for pods, logs and records.
    pub data_dir: PathBuf,
    /// The content store, shared by the nodes on one host.
    pub images_dir: PathBuf,
    /// The parent cgroup of all pods, relative to each hierarchy's mount.
    pub cgroup_parent: String,
    /// A client that authenticates as `system:node:NAME`.
    pub client: Client,
    /// The certificate of the streaming port.
    pub serving: Arc<dyn ResolvesServerCert>,
    /// The cluster's CA certificate, as PEM. Clients of the streaming port must have a certificate that it has signed.
    pub cluster_ca_pem: Vec<u8>,
    /// If set, the agent follows rotations, and these CAs take the place of `cluster_ca_pem`.
    pub credentials: Option<Arc<crate::node::credentials::Credentials>>,
    /// The listen address of the streaming server; `0.0.0.0:10250` by default.
    pub streaming_address: SocketAddr,
    /// Address of the cluster's DNS.
    pub cluster_dns: Ipv4Addr,
    pub cluster_domain: String,
    /// The CIDR that contains all pod addresses.
    pub cluster_cidr: Cidr,
    /// The CIDR of Service addresses.
    pub service_cidr: Cidr,
    /// The file that lists the node's name servers, like the kubelet's `resolvConf`. It is read again when it changes.
    pub resolv_conf: PathBuf,
    /// The name servers for names outside the cluster. If empty, those in `resolv_conf` are used.
    pub dns_upstreams: Vec<SocketAddr>,
    /// The node's CPU capacity in millicores. Defaults to all CPUs of the host.
    pub cpu_millis: Option<i64>,
    /// The node's memory capacity. Defaults to all memory of the host.
    pub memory_bytes: Option<i64>,
    /// The node's ephemeral storage capacity. Defaults to the size of the file system that holds `data_dir`.
    pub ephemeral_storage_bytes: Option<i64>,
    pub pods_max: i64,
    /// Reserved resources and eviction thresholds.
    pub reserves: crate::node::reserves::Reserves,
    /// Options for pulling images: mirrors (the masters), credentials and TLS trust.
    pub registries: trierarch_images::RegistryOptions,
    /// The node's `registries.yaml`.
    pub registries_file: Option<Arc<trierarch_images::RegistriesFile>>,
    /// The directory with image archives to load at the start. Defaults to `import` in `data_dir`.
    pub image_import_dir: Option<PathBuf>,
    /// How often the Lease is renewed.
    pub heartbeat: Duration,
    /// Additional labels of the Node, set on registration.
    pub labels: BTreeMap<String, String>,
    /// Taints of the Node, set on registration.
    pub taints: Vec<Taint>,
    /// Version that the Node reports as `kubeletVersion`, such as `v1.37.2+trierarch.0.4.0.82584c5c`.
    pub version: String,
    /// `spec.providerID` of the Node.
    pub provider_id: Option<String>,
    /// The directory or file with the manifests of static pods. Defaults to `static-pods` in `data_dir`.
    pub pod_manifest_path: Option<PathBuf>,
    /// The directory that `/logs` serves besides the logs of pods. It is `None` unless the node has its own machine.
    pub system_log_dir: Option<PathBuf>,
    /// Whether the Ingress proxy logs each request to `ingress-log/access.log` in `data_dir`.
    pub has_ingress_access_log: bool,
    pub host_firewall: HostFirewall,
}

/// What the agent does with the firewall rules of other programs.
#[derive(Clone, Copy, Debug)]
pub enum HostFirewall {
    /// Nothing, because the node has a network namespace of its own.
    Ignore,
    /// It lets the cluster's traffic through.
    Open,
    /// It removes the rules that an earlier agent added.
    Close,
}

impl Config {
    pub const DEFAULT_HEARTBEAT: Duration = Duration::from_secs(1);
    pub const DEFAULT_STREAMING_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 10250);

    /// Returns the identity whose certificates the agent renews.
    pub(crate) fn identity(&self) -> Option<&Arc<Identity>> {
        match &self.certificates {
            Certificates::Managed(identity) => Some(identity),
            Certificates::External { .. } => None,
        }
    }

    /// Derives the released type. Without IPv4, its addresses and ranges are placeholders that have no effect.
    pub(crate) fn to_released(&self) -> AgentConfig {
        let (client, serving, cluster_ca_pem, credentials) = match self.certificates.clone() {
            Certificates::External {
                client,
                serving,
                cluster_ca_pem,
                credentials,
            } => (client, serving, cluster_ca_pem, credentials),
            Certificates::Managed(identity) => (
                identity.client.clone(),
                Arc::clone(&identity.serving) as Arc<dyn ResolvesServerCert>,
                identity.authority_pem.clone().into_bytes(),
                Some(Arc::clone(&identity.credentials)),
            ),
        };
        let node_ip = self.node_ips.iter().copied().find_map(Ipv4Addr::from_ip);
        let cluster_dns = self.cluster_dns.unwrap_or_else(|| self.network.dns_address());

        AgentConfig {
            client,
            serving,
            cluster_ca_pem,
            credentials,
            node_ip: node_ip.unwrap_or(Ipv4Addr::UNSPECIFIED),
            cluster_dns: Ipv4Addr::from_ip(cluster_dns).unwrap_or(DEFAULT_CLUSTER_DNS),
            cluster_cidr: ipv4_range(self.network.pod_cidrs, DEFAULT_POD_CIDR),
            service_cidr: ipv4_range(self.network.service_cidrs, DEFAULT_SERVICE_CIDR),
            node_name: self.node_name.clone(),
            data_dir: self.data_dir.clone(),
            images_dir: self.images_dir.clone(),
            cgroup_parent: self.cgroup_parent.clone(),
            streaming_address: self.streaming_address,
            cluster_domain: self.cluster_domain.clone(),
            resolv_conf: self.resolv_conf.clone(),
            dns_upstreams: self.dns_upstreams.clone(),
            cpu_millis: self.cpu_millis,
            memory_bytes: self.memory_bytes,
            ephemeral_storage_bytes: self.ephemeral_storage_bytes,
            pods_max: self.pods_max,
            reserves: self.reserves.clone(),
            registries: self.registries.clone(),
            registries_file: self.registries_file.clone(),
            image_import_dir: self.image_import_dir.clone(),
            heartbeat: self.heartbeat,
            labels: self.labels.clone(),
            taints: self.taints.clone(),
            version: self.version.clone(),
            provider_id: self.provider_id.clone(),
            pod_manifest_path: self.pod_manifest_path.clone(),
            system_log_dir: self.system_log_dir.clone(),
            has_ingress_access_log: self.has_ingress_access_log,
            host_firewall: self.host_firewall,
        }
    }
}

impl AgentConfig {
    /// Creates a configuration with the cluster's defaults for all other fields.
    pub fn new(
        node_name: &str,
        node_ip: Ipv4Addr,
        client: Client,
        serving: Arc<dyn ResolvesServerCert>,
        cluster_ca_pem: Vec<u8>,
    ) -> Self {
        Self {
            node_name: node_name.to_owned(),
            node_ip,
            data_dir: PathBuf::from("/var/lib/trierarch/node"),
            images_dir: PathBuf::from("/var/lib/trierarch/images"),
            cgroup_parent: format!("trierarch/{node_name}"),
            client,
            serving,
            cluster_ca_pem,
            credentials: None,
            streaming_address: Config::DEFAULT_STREAMING_ADDRESS,
            cluster_dns: DEFAULT_CLUSTER_DNS,
            cluster_domain: "cluster.local".to_owned(),
            cluster_cidr: cidr(DEFAULT_POD_CIDR),
            service_cidr: cidr(DEFAULT_SERVICE_CIDR),
            resolv_conf: PathBuf::from("/etc/resolv.conf"),
            dns_upstreams: Vec::new(),
            cpu_millis: None,
            memory_bytes: None,
            ephemeral_storage_bytes: None,
            pods_max: 110,
            reserves: Default::default(),
            registries: trierarch_images::RegistryOptions::default(),
            registries_file: None,
            image_import_dir: None,
            heartbeat: Config::DEFAULT_HEARTBEAT,
            labels: BTreeMap::new(),
            taints: Vec::new(),
            version: trierarch_api::release::kubernetes_version(),
            provider_id: None,
            pod_manifest_path: None,
            system_log_dir: None,
            has_ingress_access_log: false,
            host_firewall: HostFirewall::Ignore,
        }
    }

    /// Returns the CAs that the node trusts.
    pub(crate) fn trust(&self) -> Result<Arc<trierarch_client::Trust>, trierarch_client::TlsError> {
        match &self.credentials {
            Some(credentials) => Ok(Arc::clone(&credentials.trust)),
            None => trierarch_client::Trust::new(&String::from_utf8_lossy(&self.cluster_ca_pem)),
        }
    }

    /// Returns the container runtime version that the Node reports.
    pub fn runtime_version() -> String {
        format!("trierarch://{}", trierarch_api::release::version())
    }
}

fn ipv4_range(ranges: Ranges, default: &str) -> Cidr {
    ranges.iter().find_map(Cidr::from_net).unwrap_or_else(|| cidr(default))
}

fn cidr(text: &str) -> Cidr {
    text.parse().expect("the default CIDRs are valid")
}
