//! The state that all parts of the agent share. The kubelet and storage add their own state to it.

use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use tokio::sync::watch;
use trierarch_client::{Client, Reflector};
use trierarch_network::PodNetwork;
use trierarch_runtime::Runtime;

use crate::config::AgentConfig;
use crate::events::Recorder;
use crate::images::manager::ImageManager;
use crate::pod::quantity::{ResourceList, get_units};
use crate::pod::volume_dirs::VolumeDirs;
use crate::pod::watched::Watched;

/// The configuration, clients and caches of the node. It does not change after startup, except inside its fields.
pub struct NodeContext {
    pub config: AgentConfig,
    /// The container runtime.
    pub runtime: Arc<Runtime>,
    pub images: ImageManager,
    /// Records Kubernetes Events.
    pub events: Recorder,
    /// The pod network, once the node has a pod CIDR.
    pub network: watch::Receiver<Option<Arc<PodNetwork>>>,
    /// All Services, for service links.
    pub services: Reflector<Service>,
    /// All EndpointSlices, in which only the endpoints of this node name their pods.
    pub slices: Reflector<EndpointSlice>,
    /// This agent's complete Node. For other nodes, only the name, the internal address and the pod CIDR.
    pub nodes: Reflector<Node>,
    /// The client for HTTP probes and hooks. Like the kubelet, it does not verify server certificates.
    pub http: reqwest::Client,
    /// What the node can allocate to pods.
    pub allocatable: ResourceList,
    /// The watches on the objects that pods reference.
    pub watched: Watched,
    /// The node's `resolv.conf`.
    pub node_resolver: Arc<trierarch_network::resolv::ResolvFile>,
    pub(crate) addressing: crate::network::addressing::Addressing,
    /// The cluster's latest settings. They are updated before the pod network uses the pod CIDRs that came with them.
    pub(crate) network_settings: watch::Sender<trierarch_api::cluster_network::ClusterNetwork>,
    /// The agent's whole configuration, from which `config` is derived.
    pub(crate) options: crate::config::Config,
    /// The agent's supervised components, with their states.
    pub(crate) components: trierarch_supervision::Components,
    pub(crate) devices: Arc<crate::devices::manager::Devices>,
    pub(crate) dns_inquiries: crate::network::dns::Inquiries,
    /// Whether the routes are in place that keep pod traffic from leaving unencrypted.
    pub(crate) is_sealed: watch::Sender<bool>,
    pub(crate) pings: crate::node::pings::Pings,
    pub(crate) problems: crate::node::problems::Problems,
    pub(crate) floating: watch::Sender<crate::network::floating::outcome::Rules>,
}

impl NodeContext {
    pub fn client(&self) -> &Client {
        &self.config.client
    }

    /// Returns whether a pod may still receive Service traffic.
    pub fn serves(&self, pod: &Pod) -> bool {
        let (namespace, uid) = (
            pod.metadata.namespace.as_deref().unwrap_or_default(),
            pod.metadata.uid.as_deref(),
        );
        crate::network::services::is_endpoint(&self.slices.objects(), namespace, uid)
    }

    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.config.data_dir.join("pods").join(uid)
    }

    /// Returns the directories of a pod's volumes.
    pub fn volume_dirs(&self, uid: &str) -> VolumeDirs {
        VolumeDirs {
            disk: self.pod_dir(uid).join("volumes"),
            memory: self.config.data_dir.join("memory").join(uid),
        }
    }

    /// Returns the directory of a pod's logs.
    pub fn log_dir(&self, pod: &Pod) -> PathBuf {
        let text = |t: &Option<String>| t.clone().unwrap_or_default();
        let meta = &pod.metadata;
        self.config.data_dir.join("logs").join(format!(
            "{}_{}_{}",
            text(&meta.namespace),
            text(&meta.name),
            text(&meta.uid)
        ))
    }

    /// Returns the node's addresses.
    pub fn host_ips(&self) -> Vec<String> {
        self.addressing.node_ips.iter().map(ToString::to_string).collect()
    }

    /// Returns the node's memory, including what is reserved.
    pub fn memory_bytes(&self) -> i64 {
        let allocatable = get_units(Some(&self.allocatable), "memory").unwrap_or(1 << 30);
        if self.config.reserves.withheld("memory", allocatable) == 0 {
            return allocatable;
        }
        crate::node::host::ordinary_memory_bytes(
            self.config.memory_bytes,
            &crate::node::host::read_memory_and_disk(&self.config.data_dir),
        )
    }
}
