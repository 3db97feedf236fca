//! An in-process client that runs the write pipeline without HTTP. The leader's controllers, scheduler and bootstrap
//! use it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use trierarch_api::snapshot::Change;
use trierarch_api::{ApiError, GroupResource, Kind, Object, ObjectKey, Registry, Snapshot, Subresource};
use trierarch_raft::{Event, EventKind, Term, WatchError};

use crate::apiserver::ApiServer;
use crate::authenticate::identity::User;
use crate::clock::Deadline;
pub use crate::deprecated::local::*;
use crate::handlers::delete::{self, Deleted, Preconditions};
use crate::handlers::patch::{self, Type};
use crate::handlers::subresource::binding;
use crate::handlers::write::{self, Source, Target, object_namespace};
use crate::message::request_info::Options;
use crate::pipeline::{Ctx, encode};
use crate::storage::encryption::keyring::resource_of;
use crate::storage::encryption::outage;
use crate::storage::view::object_of;

const TIMEOUT: Duration = Duration::from_secs(34);

/// A notification that a subscriber receives.
#[derive(Clone)]
pub enum ChangeNotification {
    /// One object changed.
    Changed(Arc<Change>),
    /// Changes were lost, so the subscriber must reread all objects.
    Resync,
}

pub use crate::handlers::patch::Type as Patch;

/// The options of a deletion.
#[derive(Clone, Debug, Default)]
pub struct DeleteOptions {
    /// The deletion fails with a conflict unless the object has this UID.
    pub uid: Option<String>,
    /// The deletion fails with a conflict unless the object has this version.
    pub resource_version: Option<u64>,
    /// `Background`, `Foreground` or `Orphan`.
    pub propagation: Option<String>,
    /// The grace period. `None` uses the object's own.
    pub grace_period_seconds: Option<i64>,
}

/// An in-process client. Its methods return boxed futures, so that the pipeline is compiled once, here, and not again
/// in each crate that awaits them.
#[derive(Clone)]
pub struct Local {
    server: Arc<ApiServer>,
    user: User,
    fence: Option<Term>,
    owns_fields: bool,
}

impl Local {
    /// Creates a client that acts as `user` and skips authorization.
    pub fn new(server: Arc<ApiServer>, user: User) -> Self {
        Self {
            server,
            user,
            fence: None,
            owns_fields: true,
        }
    }

    /// Leaves `managedFields` as they are, for the changes that the server itself makes during a request.
    pub(crate) fn without_field_ownership(mut self) -> Self {
        self.owns_fields = false;
        self
    }

    /// Makes every write fail unless the current Raft term is `term`.
    #[must_use]
    pub fn fenced(mut self, term: Term) -> Self {
        self.fence = Some(term);
        self
    }

    /// Returns a snapshot of this master's local state. It contains every completed write of this process.
    pub fn snapshot(&self) -> Arc<dyn Snapshot> {
        Arc::new(self.server.snapshot())
    }

    /// Returns the registry of kinds.
    pub fn registry(&self) -> Arc<Registry> {
        Arc::clone(&self.server.registry)
    }

    fn ctx(&self, verb: &str) -> Result<Ctx, ApiError> {
        let mut ctx = Ctx::new(
            self.user.clone(),
            "",
            verb,
            &Options::default(),
            Deadline::after(TIMEOUT),
        )?;
        ctx.local = true;
        ctx.fence = self.fence;
        ctx.field_manager = self.user.name.rsplit(':').next().unwrap_or_default().to_owned();
        ctx.agent.clone_from(&ctx.field_manager);
        if !self.owns_fields {
            ctx.field_manager.clear();
        }
        Ok(ctx)
    }

    fn kind_of(&self, resource: &GroupResource) -> Result<Arc<Kind>, ApiError> {
        outage::check_resource(&self.server.registry, resource)?;
        self.server
            .registry
            .by_storage(resource)
            .ok_or_else(|| ApiError::internal(format!("no resource {resource}")))
    }

    /// Creates an object.
    ///
    /// # Errors
    /// Returns the same errors as a create request over HTTP.
    pub fn create<'a>(
        &'a self,
        resource: &'a GroupResource,
        namespace: &'a str,
        mut object: Value,
    ) -> BoxFuture<'a, Result<Arc<Object>, ApiError>> {
        Box::pin(async move {
            let kind = self.kind_of(resource)?;
            fill_type_meta(&kind, &mut object);
            write::create(&self.server, &self.ctx("create")?, &kind, namespace, object).await
        })
    }

    /// Replaces an object, or the part of it that a subresource covers.
    ///
    /// # Errors
    /// Returns the same errors as an update request over HTTP. A stale `resourceVersion` is a conflict.
    pub fn update<'a>(
        &'a self,
        key: &'a ObjectKey,
        mut object: Value,
        sub: Option<Subresource>,
    ) -> BoxFuture<'a, Result<Arc<Object>, ApiError>> {
        Box::pin(async move {
            let kind = self.kind_of(&key.resource)?;
            fill_type_meta(&kind, &mut object);
            let target = Target {
                kind: &kind,
                namespace: object_namespace(&kind, &key.namespace),
                name: &key.name,
                sub,
            };
            Ok(
                write::update(&self.server, &self.ctx("update")?, &target, Source::Whole(object))
                    .await?
                    .object,
            )
        })
    }

    /// Patches an object or a subresource. `metadata.uid` and `metadata.resourceVersion` in the patch are
    /// preconditions.
    ///
    /// # Errors
    /// Returns the same errors as a patch request over HTTP.
    pub fn patch<'a>(
        &'a self,
        key: &'a ObjectKey,
        patch_type: Type,
        patch: Value,
        sub: Option<Subresource>,
    ) -> BoxFuture<'a, Result<Arc<Object>, ApiError>> {
        Box::pin(async move {
            let kind = self.kind_of(&key.resource)?;
            let ctx = self.ctx("patch")?;
            let body = encode::to_bytes(&patch);
            let namespace = object_namespace(&kind, &key.namespace);
            let change = patch::change(&ctx, &kind, patch_type, sub, &body, namespace, &key.name)?;
            let target = Target {
                kind: &kind,
                namespace,
                name: &key.name,
                sub,
            };
            let source = if patch_type == Type::Apply {
                Source::Applied(&change)
            } else {
                Source::From(&change)
            };
            Ok(write::update(&self.server, &ctx, &target, source).await?.object)
        })
    }

    /// Deletes an object or marks it for deletion, and returns the revision of the change.
    ///
    /// # Errors
    /// Returns the same errors as a delete request over HTTP.
    pub fn delete<'a>(&'a self, key: &'a ObjectKey, options: DeleteOptions) -> BoxFuture<'a, Result<u64, ApiError>> {
        Box::pin(async move {
            let kind = self.kind_of(&key.resource)?;
            let preconditions = Preconditions {
                uid: options.uid,
                resource_version: options.resource_version.map(|version| version.to_string()),
            };
            let options = delete::DeleteOptions {
                grace_period_seconds: options.grace_period_seconds,
                propagation_policy: options.propagation,
                preconditions: Some(preconditions),
                ..delete::DeleteOptions::default()
            };
            let namespace = object_namespace(&kind, &key.namespace);
            match delete::delete(
                &self.server,
                &self.ctx("delete")?,
                &kind,
                namespace,
                &key.name,
                &options,
            )
            .await?
            {
                Deleted::Gone(object) | Deleted::Pending(object) => Ok(object.resource_version),
            }
        })
    }

    /// Binds a pod to a node.
    ///
    /// # Errors
    /// Returns a conflict if the pod is already bound, is being deleted, or has a different UID.
    pub fn bind<'a>(
        &'a self,
        namespace: &'a str,
        name: &'a str,
        uid: &'a str,
        node: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Object>, ApiError>> {
        Box::pin(async move { binding::assign(&self.server, &self.ctx("create")?, namespace, name, uid, node).await })
    }

    /// Deletes a pod as an eviction does.
    ///
    /// # Errors
    /// Returns the same errors as [`Local::delete`].
    pub async fn evict(&self, namespace: &str, name: &str, grace_period_seconds: Option<i64>) -> Result<u64, ApiError> {
        let key = ObjectKey::new(GroupResource::new("", "pods"), namespace, name);
        self.delete(
            &key,
            DeleteOptions {
                grace_period_seconds,
                ..DeleteOptions::default()
            },
        )
        .await
    }

    /// Subscribes to every change after this call. Earlier changes are in any snapshot taken after the call. A
    /// subscriber that lags by more than `capacity` changes receives [`ChangeNotification::Resync`] instead of the lost
    /// changes.
    pub fn subscribe(&self, capacity: usize) -> mpsc::Receiver<ChangeNotification> {
        let (sender, receiver) = mpsc::channel(capacity.max(1));
        let server = Arc::clone(&self.server);
        // read before spawning, so that changes committed before the task first runs are delivered too
        let from = server.store.view().revision();
        tokio::spawn(async move { forward_changes(&server, &sender, from).await });
        receiver
    }
}

fn fill_type_meta(kind: &Kind, object: &mut Value) {
    if object["apiVersion"].is_null() || object["kind"].is_null() {
        object["apiVersion"] = json!(kind.api_version());
        object["kind"] = json!(kind.kind);
    }
}

/// Forwards the changes after revision `from`, until the receiver is dropped or the server stops.
async fn forward_changes(server: &Arc<ApiServer>, sender: &mpsc::Sender<ChangeNotification>, mut from: u64) {
    let mut lagged = false;
    while !server.stopping.is_cancelled() {
        let mut watcher = match server.store.watch(b"", from).await {
            Ok(watcher) => Some(watcher),
            Err(WatchError::Compacted { .. }) => None,
            Err(WatchError::Closed) => return,
        };
        if lagged && sender.send(ChangeNotification::Resync).await.is_err() {
            return;
        }
        'hearing: while let Some(watcher) = &mut watcher {
            let events = tokio::select! {
                events = watcher.next() => events,
                () = sender.closed() => return,
                () = server.stopping.cancelled() => return,
            };
            let Ok(events) = events else { break };
            for change in events.iter().filter_map(|event| event_to_change(server, event)) {
                if sender.try_send(ChangeNotification::Changed(Arc::new(change))).is_err() {
                    break 'hearing;
                }
            }
        }
        // wait for the subscriber to drain the queue; a single resync then covers all changes that were missed
        if sender.reserve_many(sender.max_capacity()).await.is_err() {
            return;
        }
        lagged = true;
        from = server.store.view().revision();
    }
}

fn event_to_change(server: &ApiServer, event: &Event) -> Option<Change> {
    // Internal records are not objects, and parsing one would log an error.
    resource_of(&event.record.key)?;
    let previous = event
        .previous
        .as_ref()
        .and_then(|record| object_of(&server.registry, record));
    let current = object_of(&server.registry, &event.record);
    let (old, new) = match event.kind {
        EventKind::Put => (previous, Some(current?)),
        EventKind::Delete => (previous.or(current), None),
    };
    let resource = new.as_ref().or(old.as_ref())?.kind.storage();
    Some(Change {
        resource,
        revision: event.revision,
        old,
        new,
    })
}
