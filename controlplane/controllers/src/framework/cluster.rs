//! The controllers' interface to the cluster: snapshots for reading, a stream of changes, and writes with
//! preconditions.

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;
use tokio::sync::mpsc;
use trierarch_api::snapshot::Change;
use trierarch_api::{ApiError, GroupResource, Object, ObjectKey, Registry, Snapshot, Subresource};

use crate::extension_objects::ExtensionObjects;

/// A notification to a subscriber of [`Cluster::subscribe`].
#[derive(Clone)]
pub enum Notice {
    /// One object changed. A snapshot taken after this was received shows the change.
    Changed(Arc<Change>),
    /// The subscriber lagged and changes were dropped, so it must reconcile all objects again.
    Resync,
}

/// The format of a patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchKind {
    /// JSON merge patch (RFC 7386).
    Merge,
    /// Kubernetes' strategic merge patch.
    Strategic,
}

/// The propagation policy of a delete, which determines what happens to the object's dependents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    /// The garbage collector deletes the dependents after the object is gone.
    Background,
    /// The object stays until its blocking dependents are gone.
    Foreground,
    /// The dependents are kept, and their owner references to the object are removed.
    Orphan,
}

/// The options of a delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    /// The delete fails with `Conflict` unless the object has this UID.
    pub uid: Option<String>,
    /// The delete fails with `Conflict` unless the object has this resource version.
    pub resource_version: Option<u64>,
    /// The propagation policy. `None` selects the kind's default.
    pub propagation: Option<Propagation>,
    /// The grace period. `None` selects the object's own, and 0 deletes immediately.
    pub grace_period_seconds: Option<i64>,
}

/// The controllers' access to the cluster. The implementation fences every write: once leadership is lost, writes fail.
///
/// Objects are JSON. An update whose `metadata.resourceVersion` is stale fails with `Conflict`, as for any client.
#[async_trait]
pub trait Cluster: Send + Sync + 'static {
    /// Returns a snapshot of all objects. It includes every write that this process has completed.
    fn snapshot(&self) -> Arc<dyn Snapshot>;

    /// Returns the registry of all resource types, including custom resources.
    fn registry(&self) -> Arc<Registry>;

    /// Returns the objects of extension API servers. [`Cluster::patch`] and [`Cluster::delete`] accept their keys.
    fn extension_objects(&self) -> Arc<ExtensionObjects> {
        Arc::default()
    }

    /// Subscribes to all future changes, including those of Leases. The stream closes only when the cluster stops. A
    /// subscriber that lags receives [`Notice::Resync`] instead of the dropped changes.
    fn subscribe(&self) -> mpsc::Receiver<Notice>;

    /// Creates an object in `namespace` (empty for cluster-scoped kinds).
    async fn create(&self, resource: &GroupResource, namespace: &str, object: Value) -> Result<Arc<Object>, ApiError>;

    /// Replaces an object.
    async fn update(&self, key: &ObjectKey, object: Value) -> Result<Arc<Object>, ApiError>;

    /// Replaces an object's status.
    async fn update_status(&self, key: &ObjectKey, object: Value) -> Result<Arc<Object>, ApiError>;

    /// Patches an object or one of its subresources. A `metadata.uid` or `metadata.resourceVersion` in the patch is a
    /// precondition.
    async fn patch(
        &self,
        key: &ObjectKey,
        kind: PatchKind,
        patch: Value,
        subresource: Option<Subresource>,
    ) -> Result<Arc<Object>, ApiError>;

    /// Deletes an object, or marks it for deletion if it has finalizers or a grace period. Returns the revision of the
    /// change.
    async fn delete(&self, key: &ObjectKey, options: DeleteOptions) -> Result<u64, ApiError>;

    /// Writes `spec.finalizers` of a namespace through its `finalize` subresource. A terminating namespace is removed
    /// once it has no finalizers.
    async fn finalize_namespace(&self, name: &str, object: Value) -> Result<(), ApiError>;
}
