//! The configuration of a master, and the values that follow from it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use trierarch_api::cluster_network::{ClusterNetwork, Ranges};
use trierarch_apiserver::external;
use trierarch_client::JoinToken;
use trierarch_images::registry::RegistryConfig;
use trierarch_primitives::ip::Family;
use trierarch_raft::StoreConfig;

use crate::identity::{LEAF_LIFETIME, Names, Pki};
use crate::join::{JoinRequest, Membership};
use crate::short_periods::ShortPeriods;
use crate::{api_address, backups, encryption, network};

/// The largest size of the disk reserve that keeps deletions possible on a full disk.
const DISK_RESERVE_BYTES_MAX: u64 = 64 << 20;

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

/// Internal: the configuration of a master.
#[doc(hidden)]
pub struct Config {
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
    /// Additional DNS names for the serving certificate.
    pub dns_names: Vec<String>,
    /// Whether to bootstrap, join or resume.
    pub start: Start,
    /// The ranges for pods and Services, and the other network settings of a new cluster.
    pub network: ClusterNetwork,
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
    /// The names under which the image registry serves its own images.
    pub registry: RegistryConfig,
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
    pub api_address: Option<api_address::IpSetting>,
    /// The range of floating addresses to store for the cluster. `None` keeps the stored range.
    pub load_balancer_range: Option<trierarch_api::address_range::AddressRange>,
}

impl Config {
    pub(super) fn api_advertise(&self) -> String {
        SocketAddr::new(self.advertise, self.listen.port()).to_string()
    }

    fn peer_address(&self) -> String {
        SocketAddr::new(self.advertise, self.peer_listen.port()).to_string()
    }

    pub(super) fn join_request(&self, id: Option<u64>) -> JoinRequest {
        JoinRequest {
            name: self.name.clone(),
            peer_address: self.peer_address(),
            api_address: self.api_advertise(),
            id,
            nonce: String::new(),
            proof: String::new(),
        }
    }

    /// Returns the pod range for the types that hold only IPv4. Without IPv4, it is the default and has no effect.
    pub(super) fn pod_cidr(&self) -> (Ipv4Addr, u8) {
        ipv4_range(self.network.pod_cidrs).unwrap_or((Ipv4Addr::new(10, 244, 0, 0), 16))
    }

    /// Returns the Service range in the same way as [`Config::pod_cidr`].
    pub(super) fn service_cidr(&self) -> (Ipv4Addr, u8) {
        ipv4_range(self.network.service_cidrs).unwrap_or((Ipv4Addr::new(10, 96, 0, 0), 16))
    }

    /// Validates the network options, and makes a wildcard listening address cover their primary family.
    pub(super) fn settle_network(&mut self) -> anyhow::Result<()> {
        network::options::validate(&self.network, self.advertise)?;

        for address in [&mut self.listen, &mut self.peer_listen] {
            if address.ip() == Ipv4Addr::UNSPECIFIED {
                address.set_ip(self.network.primary_family().unspecified());
            }
        }
        Ok(())
    }

    pub(super) fn names(&self) -> Names {
        let network = &self.network;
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
        names.dns_names.extend_from_slice(&self.dns_names);
        names
    }

    pub(super) fn store_config(&self, membership: &Membership, pki: &Pki) -> StoreConfig {
        let mut config = StoreConfig::new(membership.id, self.data_dir.join("store"));
        config.joined = membership.joined;
        config.reserve_bytes_max = DISK_RESERVE_BYTES_MAX;
        config.cluster_id.clone_from(&pki.bundle.cluster_id);
        config.peer_listen = self.peer_listen;
        config.peer_advertise = self.peer_address();
        config.api_advertise = self.api_advertise();
        config.tls = Some(pki.peers.clone());
        config.history_retention = self.short_periods.shorten(self.history_retention);
        config.history_bytes_max = self.history_bytes_max;
        config.snapshot_after_entries = self.snapshot_after_entries.unwrap_or(config.snapshot_after_entries);
        config
    }
}

/// Returns the issuer of the service account tokens in a cluster with this DNS domain.
pub fn service_account_issuer(cluster_domain: &str) -> String {
    format!("https://kubernetes.default.svc.{cluster_domain}")
}

fn ipv4_range(ranges: Ranges) -> Option<(Ipv4Addr, u8)> {
    ranges.iter().find_map(|range| match range {
        IpNet::V4(range) => Some((range.addr(), range.prefix_len())),
        IpNet::V6(_) => None,
    })
}
