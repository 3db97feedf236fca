//! Keeps reads of the past within the present namespace. An earlier namespace of the same name may have belonged to
//! someone else, so reading its objects needs the permission in all namespaces. Likewise, a node must not read an
//! earlier pod that had the name of one of its own. A watch does not continue into a later namespace of the same name.

use bytes::Bytes;
use trierarch_api::ObjectKey;
use trierarch_api::resources::{NAMESPACES, PODS};
use trierarch_raft::{Revision, View};

use crate::authenticate::identity::MASTERS;
use crate::message::call::AuthorizedRequest;
use crate::message::request_info::RequestInfo;
use crate::storage::view::StoreSnapshot;

/// The namespace in which a watch was authorized.
pub(super) struct WatchedNamespace {
    key: Bytes,
    created: Revision,
    /// The latest revision at which the namespace is known to have existed.
    seen: Revision,
}

impl WatchedNamespace {
    /// Returns `None` if the caller's permission cannot depend on a namespace.
    pub(super) fn of(authorized: &AuthorizedRequest<'_>) -> Option<Self> {
        if authorized.info.namespace.is_empty() || authorized.user.in_group(MASTERS) {
            return None;
        }
        let key = ObjectKey::bytes_of(&NAMESPACES, "", &authorized.info.namespace);
        let view = authorized.server.store.view();
        Some(Self {
            created: view.get(&key)?.create_revision,
            seen: view.revision(),
            key,
        })
    }

    /// If the namespace is gone in `view`, returns a revision up to which all objects were created in it, and not in a
    /// later namespace of the same name.
    pub(super) fn removed_after(&mut self, view: &View) -> Option<Revision> {
        if view.get(&self.key).map(|record| record.create_revision) != Some(self.created) {
            return Some(self.seen);
        }
        self.seen = view.revision();
        None
    }
}

/// Returns the last revision whose change the caller must not see in the history.
pub(super) async fn hidden_upto(authorized: &AuthorizedRequest<'_>, snapshot: &StoreSnapshot) -> Revision {
    if authorized.info.namespace.is_empty() || is_allowed_everywhere(authorized).await {
        return 0;
    }
    revision_before_creation(authorized, snapshot).unwrap_or(Revision::MAX)
}

/// Returns the oldest revision at which the caller may list or start a watch, if `revision` is older than that.
pub(super) async fn oldest_allowed_after(
    authorized: &AuthorizedRequest<'_>,
    snapshot: &StoreSnapshot,
    revision: Revision,
) -> Option<Revision> {
    if let Some(oldest) = revision_before_own_pod(authorized, snapshot).filter(|oldest| revision < *oldest) {
        return Some(oldest);
    }
    let oldest = revision_before_creation(authorized, snapshot).filter(|oldest| revision < *oldest)?;
    (!Box::pin(is_allowed_everywhere(authorized)).await).then_some(oldest)
}

/// If a node selects a pod by name and not by node, returns the revision before that pod's creation.
fn revision_before_own_pod(authorized: &AuthorizedRequest<'_>, snapshot: &StoreSnapshot) -> Option<Revision> {
    let (node, info) = (authorized.user.node_name()?, authorized.info);
    let is_one_pod = info.group.is_empty() && info.resource == "pods" && !info.name.is_empty();
    if !is_one_pod || info.fields.exact("spec.nodeName") == Some(node) {
        return None;
    }
    let key = ObjectKey::bytes_of(&PODS, &info.namespace, &info.name);
    let created = snapshot.view.get(&key).map(|pod| pod.create_revision);
    Some(created.map_or_else(|| snapshot.view.revision(), |created| created.saturating_sub(1)))
}

fn revision_before_creation(authorized: &AuthorizedRequest<'_>, snapshot: &StoreSnapshot) -> Option<Revision> {
    let key = ObjectKey::bytes_of(&NAMESPACES, "", &authorized.info.namespace);
    Some(snapshot.view.get(&key)?.create_revision.saturating_sub(1))
}

async fn is_allowed_everywhere(authorized: &AuthorizedRequest<'_>) -> bool {
    let AuthorizedRequest { server, info, user, .. } = *authorized;
    let everywhere = RequestInfo {
        namespace: String::new(),
        ..info.clone()
    };
    server
        .with_external(|| server.authorize(user, &everywhere))
        .await
        .is_ok()
}
