//! Tracks the CSI drivers that run on the node. Each creates a socket in `plugins_registry`, and the node's CSINode
//! object lists them. Device plug-ins that register there are passed on to [`crate::devices`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::{Stream, StreamExt as _, stream};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::sync::{Mutex, Notify, watch};
use trierarch_api::Reason;
use trierarch_api::json::{items, texts};
use trierarch_client::PatchKind;
use trierarch_supervision::{self as supervision, Component, StartError};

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
    /// The sockets of the registered device plug-ins. Registering one again would withdraw its devices for a moment.
    device_sockets: parking_lot::Mutex<BTreeSet<Socket>>,
    /// Whether this agent has ever had drivers to report.
    has_had_drivers: AtomicBool,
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

/// Watches the registry directory and registers drivers. They stay registered when the component restarts.
pub(crate) struct PluginRegistry {
    context: Arc<StorageContext>,
    directory: PathBuf,
    /// Whether the CSINode lists the running drivers with their current limits.
    is_reported: bool,
}

pub(crate) enum Message {
    /// The directory has changed, or the delay after a failure has passed.
    Scan,
    /// A driver has reported another limit of volumes.
    LimitChanged,
    /// The directory's events could not be read.
    WatchFailed(io::Error),
}

impl Component for PluginRegistry {
    type Input = Arc<StorageContext>;
    type Message = Message;

    async fn start(context: Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let directories = ["plugins_registry", "plugins", "pods", "device-plugins", "pod-resources"]
            .map(|name| path_on_node(&context, &format!("{KUBELET}/{name}")));
        for directory in &directories {
            std::fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
        }

        let [directory, ..] = directories;
        let events = watch_directory(&directory).with_context(|| format!("cannot watch {}", directory.display()))?;
        actor.subscribe(events.map(|read| read.map_or_else(Message::WatchFailed, |_| Message::Scan)));

        let limits = context.notifications(|context| &context.plugins.limit_changed);
        actor.subscribe(limits.map(|()| Message::LimitChanged));
        actor.notify(Message::Scan);

        // A crash may have interrupted a report.
        let is_reported = !context.plugins.has_had_drivers.load(Ordering::Relaxed);
        Ok(Self {
            context,
            directory,
            is_reported,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        self.is_reported &= !matches!(message, Message::LimitChanged);
        let sockets = match message {
            Message::Scan | Message::LimitChanged => list_sockets(&self.directory),
            Message::WatchFailed(error) => Err(error),
        };

        match sockets {
            Ok(sockets) => Box::pin(self.reconcile(&sockets, actor)).await,
            Err(error) => actor.exit(&format!("cannot watch {}: {error}", self.directory.display())),
        }
    }
}

impl PluginRegistry {
    /// Registers the plug-ins at new sockets, forgets those whose sockets are gone, and reports the drivers.
    async fn reconcile(&mut self, sockets: &[Socket], actor: &supervision::Context<Message>) {
        let plugins = &self.context.plugins;
        let before = plugins.running.borrow().clone();
        let mut running = BTreeMap::new();
        let mut has_failed = false;

        plugins.device_sockets.lock().retain(|known| sockets.contains(known));
        for socket in sockets {
            if plugins.device_sockets.lock().contains(socket) {
                continue;
            }
            let plugin = match before.get(socket) {
                Some(known) => Ok(Some(Arc::clone(known))),
                None => tokio::time::timeout(REGISTRATION_TIMEOUT, register(&self.context, &socket.0))
                    .await
                    .unwrap_or_else(|elapsed| Err(elapsed.into())),
            };
            match plugin {
                Ok(Some(driver)) => drop(running.insert(socket.clone(), driver)),
                Ok(None) => plugins.device_sockets.lock().extend([socket.clone()]),
                Err(error) => {
                    tracing::debug!(error = format!("{error:#}"), "Could not register a plug-in; will retry");
                    actor.note_error(&error);
                    has_failed = true;
                }
            }
        }
        plugins.running.send_replace(running.clone());

        if !self.is_reported || !running.keys().eq(before.keys()) {
            plugins.has_had_drivers.store(true, Ordering::Relaxed);
            let outcome = report_drivers(&self.context, &running).await;
            self.is_reported = outcome.is_ok();
            if let Err(error) = outcome {
                tracing::warn!(%error, "Could not report the node's CSI drivers to the masters");
                actor.note_error(&error);
            }
        }

        if has_failed || !self.is_reported {
            actor.after(RETRY_DELAY, Message::Scan);
        } else {
            actor.cancel_timer(&Message::Scan);
            actor.succeeded();
        }
    }
}

/// Reads an inotify descriptor as a pipe. Its content can be ignored, because any event just triggers a rescan.
fn watch_directory(directory: &Path) -> io::Result<impl Stream<Item = io::Result<usize>> + use<>> {
    let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
    inotify.add_watch(
        directory,
        AddWatchFlags::IN_CREATE | AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVE,
    )?;

    let events = pipe::Receiver::from_owned_fd_unchecked(inotify.as_fd().try_clone_to_owned()?)?;
    Ok(stream::unfold(events, |mut events| async move {
        let mut ignored = [0; 4096];
        let read = events.read(&mut ignored).await;
        Some((read, events))
    }))
}

fn list_sockets(directory: &Path) -> io::Result<Vec<Socket>> {
    let entries = std::fs::read_dir(directory)?
        .flatten()
        .filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)));
    Ok(entries
        .filter(|(_, found)| found.file_type().is_socket())
        .map(|(path, found)| (path, found.mtime(), found.mtime_nsec()))
        .collect())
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
