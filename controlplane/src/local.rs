//! The in-process API client for the controllers and the scheduler. Requests skip HTTP but use the same pipeline as any
//! client's, and are fenced by the leader's term.

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use trierarch_api::resources::{EVENTS, PODS};
use trierarch_api::{ApiError, GroupResource, Object, ObjectKey, Reason, Registry, Snapshot, Subresource};
use trierarch_apiserver::Local;
use trierarch_apiserver::local::{ChangeNotification, DeleteOptions as LocalDelete, Patch};
use trierarch_controllers::extension_objects::{Entry, ExtensionObjects};
use trierarch_controllers::{Cluster, DeleteOptions, PatchKind, Propagation};
use trierarch_scheduler::{PodId, SchedulerCluster};

use crate::extension_servers::ExtensionServers;

/// The maximum number of changes queued for a subscriber. If more arrive, the subscriber must resync.
const BACKLOG: usize = 16_384;

/// The in-process client of one component.
pub struct InProcess {
    local: Local,
    extensions: Option<ExtensionServers>,
}

impl InProcess {
    /// Creates a client that acts as `local`'s user.
    pub fn new(local: Local) -> Self {
        Self {
            local,
            extensions: None,
        }
    }

    /// Makes the objects of extension API servers available through this client.
    pub(crate) fn with_extensions(mut self, extensions: ExtensionServers) -> Self {
        self.extensions = Some(extensions);
        self
    }

    fn extension_object(&self, key: &ObjectKey) -> Option<(&ExtensionServers, Entry)> {
        let servers = self.extensions.as_ref()?;
        Some((servers, servers.objects.entry(key)?))
    }

    /// Creates an object unless it already exists.
    ///
    /// # Errors
    /// Returns an error if the kind is unknown or the API server rejects the object.
    pub async fn ensure(&self, object: Value) -> Result<(), ApiError> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (api_version, kind) = (text(&object["apiVersion"]), text(&object["kind"]));
        let (namespace, name) = (
            text(&object["metadata"]["namespace"]),
            text(&object["metadata"]["name"]),
        );
        let registry = self.local.registry();
        let registered = registry
            .by_kind(&api_version, &kind)
            .ok_or_else(|| ApiError::internal(format!("unknown kind {api_version} {kind}")))?;
        let resource = registered.group_resource();
        if self.local.snapshot().get(&resource, &namespace, &name).is_some() {
            return Ok(());
        }
        match self.local.create(&resource, &namespace, object).await {
            Err(error) if error.reason != Reason::AlreadyExists => Err(error),
            _ => Ok(()),
        }
    }

    /// Forwards changes, converted to the subscriber's notification type.
    fn relay<N: Send + 'static>(
        &self,
        translate: impl Fn(ChangeNotification) -> N + Send + 'static,
    ) -> mpsc::Receiver<N> {
        let mut source = self.local.subscribe(BACKLOG);
        let (sender, receiver) = mpsc::channel(BACKLOG);
        // With tokio's usual budget, a busy thread would forward only 64 changes each time that it runs this task.
        tokio::spawn(tokio::task::unconstrained(async move {
            while let Some(notification) = tokio::select! {
                heard = source.recv() => heard,
                () = sender.closed() => None,
            } {
                if sender.send(translate(notification)).await.is_err() {
                    break;
                }
            }
        }));
        receiver
    }
}

fn delete_options(options: &DeleteOptions) -> LocalDelete {
    LocalDelete {
        uid: options.uid.clone(),
        resource_version: options.resource_version,
        propagation: options.propagation.map(|propagation| match propagation {
            Propagation::Background => "Background".to_owned(),
            Propagation::Foreground => "Foreground".to_owned(),
            Propagation::Orphan => "Orphan".to_owned(),
        }),
        grace_period_seconds: options.grace_period_seconds,
    }
}

#[async_trait]
impl Cluster for InProcess {
    fn snapshot(&self) -> Arc<dyn Snapshot> {
        self.local.snapshot()
    }

    fn registry(&self) -> Arc<Registry> {
        self.local.registry()
    }

    fn extension_objects(&self) -> Arc<ExtensionObjects> {
        self.extensions
            .as_ref()
            .map_or_else(Arc::default, |servers| Arc::clone(&servers.objects))
    }

    fn subscribe(&self) -> mpsc::Receiver<trierarch_controllers::Notice> {
        self.relay(|notification| match notification {
            ChangeNotification::Changed(change) => trierarch_controllers::Notice::Changed(change),
            ChangeNotification::Resync => trierarch_controllers::Notice::Resync,
        })
    }

    async fn create(&self, resource: &GroupResource, namespace: &str, object: Value) -> Result<Arc<Object>, ApiError> {
        self.local.create(resource, namespace, object).await
    }

    async fn update(&self, key: &ObjectKey, object: Value) -> Result<Arc<Object>, ApiError> {
        self.local.update(key, object, None).await
    }

    async fn update_status(&self, key: &ObjectKey, object: Value) -> Result<Arc<Object>, ApiError> {
        self.local.update(key, object, Some(Subresource::Status)).await
    }

    async fn patch(
        &self,
        key: &ObjectKey,
        kind: PatchKind,
        patch: Value,
        subresource: Option<Subresource>,
    ) -> Result<Arc<Object>, ApiError> {
        if let Some((servers, entry)) = self.extension_object(key) {
            return servers.patch(entry, patch).await;
        }
        let kind = match kind {
            PatchKind::Merge => Patch::Merge,
            PatchKind::Strategic => Patch::Strategic,
        };
        self.local.patch(key, kind, patch, subresource).await
    }

    async fn delete(&self, key: &ObjectKey, options: DeleteOptions) -> Result<u64, ApiError> {
        if let Some((servers, entry)) = self.extension_object(key) {
            return servers.delete(entry, delete_options(&options)).await;
        }
        self.local.delete(key, delete_options(&options)).await
    }

    async fn finalize_namespace(&self, name: &str, object: Value) -> Result<(), ApiError> {
        let key = ObjectKey::new(GroupResource::new("", "namespaces"), "", name);
        self.local
            .update(&key, object, Some(Subresource::Finalize))
            .await
            .map(drop)
    }
}

#[async_trait]
impl SchedulerCluster for InProcess {
    fn snapshot(&self) -> Arc<dyn Snapshot> {
        self.local.snapshot()
    }

    fn subscribe(&self) -> mpsc::Receiver<trierarch_scheduler::Notice> {
        self.relay(|notification| match notification {
            ChangeNotification::Changed(change) => trierarch_scheduler::Notice::Changed(change),
            ChangeNotification::Resync => trierarch_scheduler::Notice::Resync,
        })
    }

    async fn bind(&self, pod: &PodId, node: &str) -> Result<(), ApiError> {
        self.local
            .bind(&pod.namespace, &pod.name, &pod.uid, node)
            .await
            .map(drop)
    }

    async fn patch_pod_status(&self, pod: &PodId, mut patch: Value) -> Result<(), ApiError> {
        // The UID is a precondition, so that a newer pod with the same name is not patched.
        patch["metadata"]["uid"] = json!(pod.uid);
        let key = ObjectKey::new(PODS, &pod.namespace, &pod.name);
        self.local
            .patch(&key, Patch::Strategic, patch, Some(Subresource::Status))
            .await
            .map(drop)
    }

    async fn delete_pod(&self, pod: &PodId) -> Result<(), ApiError> {
        let key = ObjectKey::new(PODS, &pod.namespace, &pod.name);
        self.local
            .delete(
                &key,
                LocalDelete {
                    uid: Some(pod.uid.clone()),
                    ..LocalDelete::default()
                },
            )
            .await
            .map(drop)
    }

    async fn select_node(&self, claim: &Object, node: &str) -> Result<(), ApiError> {
        let metadata = json!({"resourceVersion": claim.resource_version.to_string(), "annotations": {trierarch_api::volumes::SELECTED_NODE: node}});
        self.local
            .patch(&claim.key(), Patch::Merge, json!({"metadata": metadata}), None)
            .await
            .map(drop)
    }

    async fn create_event(&self, namespace: &str, event: Value) -> Result<(), ApiError> {
        self.local.create(&EVENTS, namespace, event).await.map(drop)
    }

    async fn patch_event(&self, event: &Object, patch: Value) -> Result<(), ApiError> {
        self.local
            .patch(&event.key(), Patch::Merge, patch, None)
            .await
            .map(drop)
    }
}
