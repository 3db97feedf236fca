//! Shares the ledger between the parts of the agent, and keeps it on disk.

use std::collections::BTreeMap;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::{fs, io};

use anyhow::{Context as _, Result, bail};
use k8s_openapi::api::core::v1::PodStatus;
use parking_lot::Mutex;
use tokio::sync::watch;
use trierarch_primitives::atomic_file::{self, Durability, Mode};
use trierarch_runtime::{ContainerState, ContainerStatus, Runtime};

use super::checkpoint;
use super::ledger::Ledger;
use crate::task;

const CHECKPOINT: &str = "devices.json";

#[derive(Default)]
pub(crate) struct Devices {
    /// The node's `/var/lib/kubelet`.
    pub(super) directory: PathBuf,
    boot_id: String,
    /// Why the checkpoint could not be read. Any device may then be in use, so none is given out.
    unreadable: Option<String>,
    /// By resource. Lock this before `ledger`.
    pub(super) plugins: Mutex<BTreeMap<String, Plugin>>,
    pub(super) ledger: Mutex<Ledger>,
    /// The content of the checkpoint. Lock this before `ledger`.
    saved: Mutex<Vec<u8>>,
    /// Signals a change of the resources, their devices or their health.
    pub(crate) changed: watch::Sender<()>,
    /// The sockets outlive their components, because a new `kubelet.sock` makes all plug-ins restart.
    pub(super) registration_socket: OnceLock<UnixListener>,
    pub(super) pod_resources_socket: OnceLock<UnixListener>,
    /// Whether the checkpoint has been compared with the node's pods. From then on, only their workers free devices.
    pub(super) has_checked_holders: AtomicBool,
}

/// The latest plug-in that has registered a resource.
#[derive(Default)]
pub(super) struct Plugin {
    pub(super) socket: PathBuf,
    /// Counts the registrations, so that the last report of a replaced plug-in is ignored.
    pub(super) generation: u64,
    /// Held from choosing devices until they are in the ledger.
    pub(super) allocating: Arc<tokio::sync::Mutex<()>>,
}

impl Devices {
    pub(crate) fn open(data_dir: &Path, boot_id: &str) -> Arc<Self> {
        let directory = data_dir.join("kubelet");
        let path = directory.join(CHECKPOINT);
        let ledger = match fs::read(&path) {
            Ok(bytes) => checkpoint::decode(&bytes, boot_id),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Ledger::default()),
            Err(error) => Err(error.into()),
        };
        let unreadable = ledger.as_ref().err().map(|error| {
            tracing::error!(path = %path.display(), %error, "Could not read which devices are in use");
            format!(
                "cannot read {} ({error}): drain the node, delete the file and restart the agent",
                path.display()
            )
        });
        let ledger = Mutex::new(ledger.unwrap_or_default());
        Arc::new(Self {
            directory,
            boot_id: boot_id.to_owned(),
            unreadable,
            ledger,
            ..Self::default()
        })
    }

    pub(super) fn check_readable(&self) -> Result<()> {
        self.unreadable.as_ref().map_or(Ok(()), |why| bail!("{why}"))
    }

    /// Makes the ledger durable, unless it is unchanged.
    pub(super) async fn save(self: &Arc<Self>) -> Result<()> {
        let (this, path) = (Arc::clone(self), self.directory.join(CHECKPOINT));
        task::spawn_blocking(move || {
            let mut saved = this.saved.lock();
            let bytes = checkpoint::encode(&this.ledger.lock(), &this.boot_id);
            if *saved != bytes {
                atomic_file::write(&path, &bytes, Mode::OwnerOnly, Durability::Synced)
                    .with_context(|| format!("cannot write {}", path.display()))?;
                *saved = bytes;
            }
            Ok(())
        })
        .await?
    }

    /// Returns the capacity and the allocatable amount of each resource.
    pub(crate) fn amounts(&self) -> Vec<(String, usize, usize)> {
        let ledger = self.ledger.lock();
        let resources = ledger.resources.iter();
        resources
            .map(|(name, resource)| (name.clone(), resource.devices.len(), resource.healthy().count()))
            .collect()
    }

    /// Frees the devices of a pod that will start no more containers, unless one still runs. The checkpoint follows
    /// before another container gets them.
    pub(crate) fn release(&self, uid: &str, runtime: &Runtime) {
        let is_running = |run: &ContainerStatus| {
            run.sandbox_id.starts_with(uid) && matches!(run.state, ContainerState::Starting | ContainerState::Running)
        };
        let holds_devices = self.ledger.lock().pods.contains_key(uid);
        if holds_devices && !runtime.list_containers().iter().any(is_running) {
            self.ledger.lock().pods.remove(uid);
        }
    }

    /// Adds the health of a pod's devices to its status.
    pub(crate) fn add_health(&self, uid: &str, status: &mut PodStatus) {
        let ledger = self.ledger.lock();
        for container in status
            .container_statuses
            .iter_mut()
            .chain(&mut status.init_container_statuses)
            .flatten()
        {
            container.allocated_resources_status =
                Some(ledger.health(uid, &container.name)).filter(|all| !all.is_empty());
        }
    }
}
