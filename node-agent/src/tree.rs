//! Declares the agent's components. They start from top to bottom, and stop in the reverse order.
//!
//! A component that fails is restarted alone, from its input. Only the failure to create a thread ends the process.
//! A node must keep serving without masters, so only what needs the Node object starts after the registration.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use trierarch_client::Reflector;
use trierarch_supervision::Child;

use crate::caches::{Caches, Watcher};
use crate::kubelet::context::Context;
use crate::kubelet::effects::{app_armor, republish, resource_watch, rotation};
use crate::kubelet::{self, static_pods};
use crate::network::{
    self, dns, encryption, firewall, floating, health, pod_network, policy, scale_to_zero, service_rules, support,
};
use crate::node::problems::staleness;
use crate::node::{bootstrap, host, lease, masters, registration, renewal, status_writer};
use crate::shutdown::coordinator;
use crate::storage::{self, csi, sessions};
use crate::{devices, events, fence, images, streaming};

const REGISTRATION: &str = "registration";

/// What the components are created from. It outlives their restarts.
pub(crate) struct Inputs {
    pub(crate) context: Arc<Context>,
    pub(crate) machine: host::Machine,
    pub(crate) caches: Caches,
    /// The pods that are bound to the node, and its static pods.
    pub(crate) pods: Reflector<Pod>,
    pub(crate) pod_feed: static_pods::Feed,
    pub(crate) backlog: Arc<events::Backlog>,
    pub(crate) lease: lease::Input,
    pub(crate) network: network::inputs::Inputs,
    pub(crate) streaming: Arc<streaming::server::Server>,
}

/// Returns the whole tree.
pub(crate) fn children(inputs: &Inputs) -> Vec<Child> {
    let mut all = inputs.context.options.identity().map(certificates).unwrap_or_default();
    all.extend(cluster_view(inputs));
    all.extend(presence(inputs));
    all.extend(networking(inputs));
    all.extend(volumes_and_devices(inputs));
    all.extend(pod_support(inputs));
    all.push(pods_thread(inputs));
    all
}

fn certificates(identity: &Arc<bootstrap::Identity>) -> Vec<Child> {
    vec![
        Child::new::<renewal::ClientCertificate>("client-certificate", identity.clone()),
        Child::new::<renewal::ServingCertificate>("serving-certificate", identity.clone()),
    ]
}

/// Declares the components that read from the masters for all others.
fn cluster_view(inputs: &Inputs) -> Vec<Child> {
    let Inputs { context, caches, .. } = inputs;
    vec![
        Child::new::<Watcher>("service-cache", caches.services.feed.clone()),
        Child::new::<Watcher>("endpoint-slice-cache", caches.slices.feed.clone()),
        Child::new::<Watcher>("node-cache", caches.nodes.feed.clone()),
        Child::new::<Watcher>("pod-cache", caches.pods.feed.clone()),
        Child::new::<Watcher>("volume-cache", caches.volumes.feed.clone()),
        Child::new::<static_pods::PodList>("pod-list", inputs.pod_feed.clone()),
        Child::new::<staleness::Staleness>("staleness", staleness::Input::new(&context.node)),
        Child::new::<masters::MasterAddresses>("master-addresses", context.node.clone()),
    ]
}

/// Declares the components through which the masters and other nodes see this node.
fn presence(inputs: &Inputs) -> Vec<Child> {
    let Inputs { context, pods, .. } = inputs;
    let node = &context.node;
    let lease = inputs.lease.clone();
    let lease_thread = move || vec![Child::new::<lease::Lease>("lease", lease.clone()).restart_promptly()];
    vec![
        Child::new::<events::EventWriter>("events", inputs.backlog.clone()),
        Child::new::<registration::Registration>(REGISTRATION, registration::Input::new(node.clone())),
        Child::thread("node-lease", lease_thread).after(REGISTRATION),
        Child::new::<status_writer::StatusWriter>("node-status", node.clone()).after(REGISTRATION),
        Child::new::<streaming::acceptor::Acceptor>("streaming", inputs.streaming.clone()).restart_promptly(),
        Child::new::<fence::peers::PeerMonitor>("failover-permit", node.clone()).restart_promptly(),
        Child::new::<fence::upgrade::FencingUpgrade>("fencing-upgrade", (context.clone(), pods.clone())),
    ]
}

fn networking(inputs: &Inputs) -> Vec<Child> {
    let Inputs { context, network, .. } = inputs;
    vec![
        Child::new::<encryption::WireGuard>("wireguard", context.node.clone()),
        Child::new::<firewall::Firewall>("host-firewall", context.node.clone()),
        Child::new::<support::Support>("network-support", context.node.clone()),
        Child::new::<dns::Dns>("dns", network.dns.clone()),
        Child::new::<policy::Policies>("network-policies", network.policies.clone()),
        Child::new::<floating::Announcer>("floating-addresses", network.floating.clone()),
        Child::new::<pod_network::PodNetworkSync>("pod-network", network.pod_network.clone()).after(REGISTRATION),
        Child::new::<health::HealthChecks>("health-checks", network.health_checks.clone()).after(REGISTRATION),
        Child::new::<scale_to_zero::Monitor>("scale-to-zero", network.scale_to_zero.clone()),
        Child::new::<service_rules::ServiceSync>("service-rules", network.service_rules.clone()).after(REGISTRATION),
    ]
}

fn volumes_and_devices(inputs: &Inputs) -> Vec<Child> {
    let Inputs { context, pods, .. } = inputs;
    let node = &context.node;
    let storage = &context.storage;
    let volumes = &inputs.caches.volumes.reader;
    let pod_resources = devices::Service::PodResources(pods.clone());
    vec![
        Child::new::<sessions::SessionRecovery>("session-recovery", (storage.clone(), pods.clone())),
        Child::new::<storage::BuiltInVolumes>("built-in-volumes", (storage.clone(), volumes.clone())),
        Child::new::<sessions::Transfers>("volume-transfers", (storage.clone(), volumes.clone())),
        Child::new::<devices::DevicePlugins>("device-plugins", (node.clone(), pods.clone())),
        Child::new::<devices::KubeletSocket>("device-registration", (node.clone(), devices::Service::Registration)),
        Child::new::<devices::KubeletSocket>("pod-resources", (node.clone(), pod_resources)),
        Child::new::<csi::PluginRegistry>("plugin-registry", storage.clone()),
        Child::new::<csi::Drivers>("csi-drivers", storage.clone()),
        Child::new::<republish::Republisher>("csi-republish", (storage.clone(), pods.clone())),
        Child::new::<storage::expand::VolumeExpansion>("volume-expansion", storage.clone()),
    ]
}

fn pod_support(inputs: &Inputs) -> Vec<Child> {
    let Inputs { context, pods, .. } = inputs;
    let node = &context.node;
    let shutdown = coordinator::Input::new(context.clone(), pods.clone());
    vec![
        Child::new::<images::sources::ImageImport>("image-import", context.images.sources()),
        Child::new::<static_pods::Manifests>("static-pods", inputs.pod_feed.clone()),
        Child::new::<static_pods::MirrorPods>("mirror-pods", inputs.pod_feed.clone()),
        Child::new::<kubelet::pods_cgroup::PodsCgroup>("pods-cgroup", (node.clone(), inputs.machine.clone())),
        Child::new::<rotation::CredentialRotation>("credential-rotation", (node.clone(), pods.clone())),
        Child::new::<app_armor::AppArmorDefault>("apparmor-default", context.clone()),
        Child::new::<coordinator::Coordinator>("graceful-shutdown", shutdown),
    ]
}

/// Declares the thread of the kubelet and its pod workers. It comes last, so that it stops first.
fn pods_thread(inputs: &Inputs) -> Child {
    let context = inputs.context.clone();
    let pods = inputs.pods.clone();
    let handover = kubelet::handover::Handover::default();

    Child::thread("pods", move || {
        let node = &context.node;
        let runtime_events = (node.clone(), context.exits.clone(), handover.sandboxes.clone());
        let kubelet = kubelet::actor::Kubelet::factory(context.clone(), pods.clone(), handover.clone());
        let eviction = (context.clone(), pods.clone(), handover.evictions.clone());
        vec![
            Child::new::<kubelet::runtime_events::RuntimeEvents>("runtime-events", runtime_events),
            Child::actor("kubelet", kubelet),
            Child::new::<resource_watch::Eviction>("eviction", eviction),
            Child::new::<kubelet::class_shares::ClassShares>("class-shares", (node.clone(), pods.clone())),
            Child::new::<images::arrivals::ImageArrivals>("image-arrivals", context.images.arrivals()),
            Child::new::<images::removal::ImageRemoval>("image-removal", (node.clone(), pods.clone())),
            Child::new::<images::collection::ImageCollection>("image-collection", (node.clone(), pods.clone())),
        ]
    })
}
