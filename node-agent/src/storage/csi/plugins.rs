//! Tracks the CSI drivers that run on the node. Each creates a socket in `plugins_registry`, and the node's CSINode
//! object lists them. Device plug-ins that register there are passed on to [`crate::devices`].

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::sync::{Mutex, Notify, watch};
use trierarch_api::Reason;
use trierarch_api::json::{items, texts};
use trierarch_client::PatchKind;

use super::messages::{Abilities, NodeInfo, PluginInfo, RegistrationStatus};
use super::rpc::call;
use crate::storage::context::StorageContext;
use crate::storage::notes::{KUBELET, path_on_node};

const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The timeout for one driver's registration. Other drivers wait in the meantime.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(10);

/// A socket's path and modification time (seconds, nanoseconds). A driver that restarts creates its socket again.
type Socket = (PathBuf, i64, i64);

#[derive(Default)]
pub(crate) struct Plugins {
    pub(super) running: watch::Sender<BTreeMap<Socket, Arc<Plugin>>>,
    /// One lock for each volume, because the specification allows only one call per volume at a time.
    volume_locks: parking_lot::Mutex<BTreeMap<String, Arc<Mutex<()>>>>,
    /// The value that `status.volumesInUse` was last set to.
    pub(super) reported_in_use: Mutex<Option<Vec<String>>>,
    /// Signals that a driver's limit has to be reported again.
    pub(super) limit_changed: Notify,
    /// The names of the running drivers that have `requiresRepublish`.
    pub(crate) republishing: watch::Sender<BTreeSet<String>>,
}

pub(super) struct Plugin {
    pub(super) name: String,
    pub(super) endpoint: PathBuf,
    node: NodeInfo,
    /// The latest limit of volumes that the driver has reported, or 0 for none.
    pub(super) volumes_max: AtomicI64,
    capabilities: Abilities,
}

impl Plugin {
    pub(super) fn has_capability(&self, capability: i32) -> bool {
        self.capabilities
            .all
            .iter()
            .any(|reported| reported.rpc == Some(capability))
    }

    pub(super) async fn call(&self, operation: &str, request: &impl prost::Message) -> anyhow::Result<()> {
        call(&self.endpoint, &format!("csi.v1.Node/Node{operation}Volume"), request).await
    }
}

impl Plugins {
    /// Returns the driver of a `csi` volume source.
    pub(super) fn for_source(&self, source: &Value) -> anyhow::Result<Arc<Plugin>> {
        let found = self
            .running
            .borrow()
            .values()
            .find(|plugin| source["driver"] == plugin.name)
            .cloned();
        found.with_context(|| {
            format!(
                "driver name {} not found in the list of registered CSI drivers",
                source["driver"]
            )
        })
    }

    pub(super) fn lock_volume(&self, source: &Value) -> impl Future<Output = tokio::sync::OwnedMutexGuard<()>> + use<> {
        let mut locks = self.volume_locks.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(trierarch_api::volumes::unique_name(source)).or_default()).lock_owned()
    }
}

/// Watches the registry directory and registers drivers. Returns only on an error.
pub(super) async fn watch_registry(context: &StorageContext) -> anyhow::Result<()> {
    let directories = ["plugins_registry", "plugins", "pods", "device-plugins", "pod-resources"]
        .map(|name| path_on_node(context, &format!("{KUBELET}/{name}")));
    directories.iter().try_for_each(std::fs::create_dir_all)?;
    let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
    inotify.add_watch(
        &directories[0],
        AddWatchFlags::IN_CREATE | AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVE,
    )?;
    // The inotify descriptor is read as a pipe and its content ignored: any event just triggers a rescan.
    let (mut events, mut ignored, mut is_reported) = (
        pipe::Receiver::from_owned_fd_unchecked(inotify.as_fd().try_clone_to_owned()?)?,
        vec![0; 4096],
        true,
    );
    let mut device_plugins = BTreeSet::new();
    loop {
        let entries = std::fs::read_dir(&directories[0])?
            .flatten()
            .filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)));
        let sockets: Vec<Socket> = entries
            .filter(|(_, found)| found.file_type().is_socket())
            .map(|(path, found)| (path, found.mtime(), found.mtime_nsec()))
            .collect();
        let (before, mut running) = (context.plugins.running.borrow().clone(), BTreeMap::new());
        device_plugins.retain(|known| sockets.contains(known));
        for socket in &sockets {
            if device_plugins.contains(socket) {
                continue;
            }
            let plugin = match before.get(socket) {
                Some(known) => Ok(Some(Arc::clone(known))),
                None => tokio::time::timeout(REGISTRATION_TIMEOUT, register(context, &socket.0))
                    .await
                    .unwrap_or_else(|elapsed| Err(elapsed.into())),
            };
            match plugin {
                Ok(Some(driver)) => drop(running.insert(socket.clone(), driver)),
                Ok(None) => device_plugins.extend([socket.clone()]),
                Err(error) => tracing::debug!(error = format!("{error:#}"), "Could not register a plug-in; will retry"),
            }
        }
        context.plugins.running.send_replace(running.clone());
        if !is_reported || !running.keys().eq(before.keys()) {
            is_reported = report_drivers(context, &running)
                .await
                .inspect_err(|error| tracing::warn!(%error, "Could not report the node's CSI drivers to the masters"))
                .is_ok();
        }
        let has_failed = running.len() + device_plugins.len() < sockets.len();
        tokio::select! {
            read = events.read(&mut ignored) => drop(read?),
            () = context.plugins.limit_changed.notified() => is_reported = false,
            () = tokio::time::sleep(RETRY_DELAY), if !is_reported || has_failed => {}
        }
    }
}

/// Returns the CSI driver at the socket, or `None` for a device plug-in.
async fn register(context: &StorageContext, socket: &Path) -> anyhow::Result<Option<Arc<Plugin>>> {
    let PluginInfo {
        sort,
        name,
        endpoint,
        versions,
    } = call(socket, "pluginregistration.Registration/GetInfo", &()).await?;
    let endpoint = if endpoint.is_empty() {
        socket.to_owned()
    } else {
        path_on_node(context, &endpoint)
    };
    if sort == "DevicePlugin" {
        let outcome = context.devices.register(&name, endpoint, &versions);
        notify(socket, outcome.as_ref().err()).await?;
        return outcome.map(|()| None);
    }
    ensure!(sort == "CSIPlugin", "{name} is a {sort}");
    let responses = tokio::try_join!(
        call(&endpoint, "csi.v1.Node/NodeGetInfo", &()),
        call(&endpoint, "csi.v1.Node/NodeGetCapabilities", &())
    );
    notify(socket, responses.as_ref().err()).await?;
    let (node, node_capabilities): (NodeInfo, _) = responses?;
    tracing::info!(name, "Registered a CSI driver");
    Ok(Some(Arc::new(Plugin {
        name,
        endpoint,
        volumes_max: node.volumes_max.into(),
        node,
        capabilities: node_capabilities,
    })))
}

async fn notify(socket: &Path, error: Option<&anyhow::Error>) -> anyhow::Result<()> {
    let status = RegistrationStatus {
        is_registered: error.is_none(),
        error: error.map(|error| format!("{error:#}")).unwrap_or_default(),
    };
    call(
        socket,
        "pluginregistration.Registration/NotifyRegistrationStatus",
        &status,
    )
    .await
}

/// Updates the node's topology labels and its CSINode object, from which provisioners and attachers learn the node's
/// topology and its ID for each driver.
async fn report_drivers(
    context: &StorageContext,
    running: &BTreeMap<Socket, Arc<Plugin>>,
) -> Result<(), trierarch_client::Error> {
    const CSI_NODES: &str = "/apis/storage.k8s.io/v1/csinodes";
    let (client, name, mut labels) = (context.client(), &context.config.node_name, BTreeMap::new());
    let driver = |plugin: &Arc<Plugin>| {
        let segments = plugin.node.topology.clone().unwrap_or_default().segments;
        labels.extend(segments.clone());
        let allocatable = i32::try_from(plugin.volumes_max.load(Ordering::Relaxed))
            .ok()
            .filter(|most| *most > 0)
            .map(|count| json!({"count": count}));
        json!({"name": plugin.name, "nodeID": plugin.node.id, "topologyKeys": Vec::from_iter(segments.keys()), "allocatable": allocatable})
    };
    let drivers: Value = running.values().map(driver).collect();
    let node: Value = client
        .patch(
            &format!("/api/v1/nodes/{name}"),
            PatchKind::Merge,
            &json!({"metadata": {"labels": labels}}),
        )
        .await?;
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": node["metadata"]["uid"]});
    let object = json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSINode", "metadata": {"name": name, "ownerReferences": [owner]}, "spec": {"drivers": drivers}});
    let path = format!("{CSI_NODES}/{name}");
    match client.patch::<Value>(&path, PatchKind::Merge, &object).await {
        // The ID and the topology keys of an entry are immutable, so an entry that has changed is removed first.
        Err(error) if error.reason() == Some(Reason::Invalid) => {
            let stored: Value = client.get(&path).await?;
            let unchanged: Vec<_> = items(&stored["spec"], "drivers")
                .filter(|old| items(&object["spec"], "drivers").any(|new| is_same_entry(old, new)))
                .collect();
            client
                .patch::<Value>(&path, PatchKind::Merge, &json!({"spec": {"drivers": unchanged}}))
                .await?;
            client.patch::<Value>(&path, PatchKind::Merge, &object).await.map(drop)
        }
        Err(error) if error.is_not_found() => client.create::<Value>(CSI_NODES, &object).await.map(drop),
        patched => patched.map(drop),
    }
}

fn is_same_entry(old: &Value, new: &Value) -> bool {
    old["name"] == new["name"]
        && old["nodeID"] == new["nodeID"]
        && texts(old, "topologyKeys").eq(texts(new, "topologyKeys"))
}
