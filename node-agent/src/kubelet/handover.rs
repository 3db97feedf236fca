//! What one run of the kubelet passes to the next.
//!
//! The pods' workers keep running when the kubelet crashes. Stopping them would interrupt starts and hooks, which the
//! next workers would then repeat.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use actix::Addr;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::address::KubeletAddress;
use super::messages::{EvictPod, SandboxChanged};
use super::worker::{PodWorker, Removal};

/// The kubelet's addresses and workers. Workers end with their thread, so each thread needs a new value.
#[derive(Clone, Default)]
pub(crate) struct Handover {
    pub(crate) sandboxes: KubeletAddress<SandboxChanged>,
    pub(crate) evictions: KubeletAddress<EvictPod>,
    /// It is empty while a kubelet runs.
    pub(super) known: Arc<Mutex<KnownPods>>,
}

/// The kubelet's fields that cannot be read from the disk.
#[derive(Default)]
pub(super) struct KnownPods {
    pub(super) workers: HashMap<String, Worker>,
    pub(super) finished: HashSet<String>,
    pub(super) waiting: HashMap<String, bool>,
}

/// What the kubelet knows about a pod's worker.
pub(super) struct Worker {
    pub(super) address: Addr<PodWorker>,
    /// The resource version that was last sent to the worker.
    pub(super) version: Option<String>,
    pub(super) vanished: bool,
    /// The node rejected the pod at admission.
    pub(super) rejected: bool,
    pub(super) is_static: bool,
    pub(super) namespace: Option<String>,
    pub(super) name: Option<String>,
    pub(super) removal: Arc<Mutex<Removal>>,
    /// Cancelled when the worker has ended and the pod may get another one.
    pub(super) ended: CancellationToken,
}
