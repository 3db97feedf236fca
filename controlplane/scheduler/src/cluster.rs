//! The scheduler's interface to the cluster.

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;
use tokio::sync::mpsc;
use trierarch_api::snapshot::Change;
use trierarch_api::{ApiError, Object, Snapshot};

/// A notification to a subscriber of [`SchedulerCluster::subscribe`].
#[derive(Clone)]
pub enum Notice {
    /// One object changed. A snapshot taken after this was received shows the change.
    Changed(Arc<Change>),
    /// The subscriber lagged and changes were dropped, so it must read all objects again.
    Resync,
}

/// Identifies a pod. The UID distinguishes it from a later pod with the same name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PodId {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl PodId {
    pub(crate) fn from_object(pod: &Object) -> Self {
        Self {
            namespace: pod.namespace.clone(),
            name: pod.name.clone(),
            uid: pod.uid.0.clone(),
        }
    }
}

/// The scheduler's access to the cluster. The implementation fences every write: once leadership is lost, writes fail.
#[async_trait]
pub trait SchedulerCluster: Send + Sync + 'static {
    /// Returns a snapshot of all objects.
    fn snapshot(&self) -> Arc<dyn Snapshot>;

    /// Subscribes to all future changes. Changes of Leases and Events may be omitted. The stream closes only when the
    /// cluster stops.
    fn subscribe(&self) -> mpsc::Receiver<Notice>;

    /// Posts a Binding: sets `spec.nodeName` and the `PodScheduled` condition. Fails with `Conflict` when the pod is
    /// bound, is being deleted, or has another uid.
    async fn bind(&self, pod: &PodId, node: &str) -> Result<(), ApiError>;

    /// Applies a strategic merge patch (`{"status": {...}}`) to a pod's `status` subresource. The UID is a
    /// precondition.
    async fn patch_pod_status(&self, pod: &PodId, patch: Value) -> Result<(), ApiError>;

    /// Deletes a victim of preemption with the pod's own grace period. The UID is a precondition.
    async fn delete_pod(&self, pod: &PodId) -> Result<(), ApiError>;

    /// Annotates a claim with the node from which its volume must be accessible, unless the claim has changed since it
    /// was read. A cluster without claims need not implement this.
    async fn select_node(&self, _claim: &Object, _node: &str) -> Result<(), ApiError> {
        Err(ApiError::no_such_path())
    }

    /// Creates a core/v1 Event.
    async fn create_event(&self, namespace: &str, event: Value) -> Result<(), ApiError>;

    /// Applies a merge patch to an Event. A cluster whose snapshots have no Events need not implement this.
    async fn patch_event(&self, _event: &Object, _patch: Value) -> Result<(), ApiError> {
        Err(ApiError::no_such_path())
    }
}
