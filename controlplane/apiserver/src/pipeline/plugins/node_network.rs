//! Protects the network settings that the leader has given to a Node.

use serde_json::Value;
use trierarch_api::admission::node_identity::Identity;
use trierarch_api::cluster_network::SETTINGS_ANNOTATION;
use trierarch_api::json::{at, has, unset};
use trierarch_api::resources::NODES;
use trierarch_api::{ApiError, Kind};

use crate::apiserver::ApiServer;
use crate::pipeline::Ctx;
use crate::storage::view::StoreSnapshot;

/// Overrides what a client writes to the annotation with the settings. A refusal would break the clients that replace
/// all annotations, or that create a Node from a saved copy. `old` is null for a new Node.
pub(crate) fn keep_settings(
    server: &ApiServer,
    snapshot: &StoreSnapshot,
    ctx: &Ctx,
    kind: &Kind,
    new: &mut Value,
    old: &Value,
) -> Result<(), ApiError> {
    if ctx.local || !kind.is(&NODES) {
        return Ok(());
    }
    check_identity(server, snapshot, new, old)?;
    let annotation = |node: &Value| {
        node["metadata"]["annotations"][SETTINGS_ANNOTATION]
            .as_str()
            .map(str::to_owned)
    };
    // An agent must not see a pod CIDR without the settings, even if an administrator assigns it.
    let kept = if has(&new["spec"], "podCIDR") && !has(&old["spec"], "podCIDR") {
        server.network(&snapshot.view)?.map(|network| network.to_json())
    } else {
        annotation(old)
    };
    let written = annotation(new);
    if written == kept {
        return Ok(());
    }
    if written.is_some() {
        ctx.warn(format!(
            "metadata.annotations[{SETTINGS_ANNOTATION}]: only the cluster sets this annotation; use trierarch network"
        ));
    }
    let annotations = &mut new["metadata"]["annotations"];
    match kept {
        Some(text) => annotations[SETTINGS_ANNOTATION] = text.into(),
        None => drop(unset(annotations, SETTINGS_ANNOTATION)),
    }
    Ok(())
}

/// Refuses another node's key or address while pod traffic is encrypted.
fn check_identity(server: &ApiServer, snapshot: &StoreSnapshot, new: &Value, old: &Value) -> Result<(), ApiError> {
    if let Some(added) = Identity::added(new, old)
        && server.network(&snapshot.view)?.is_some_and(|network| network.encrypted)
        && let Some(conflict) = added.find_conflict(snapshot)
    {
        return Err(ApiError::forbidden(&NODES, at(new, "/metadata/name"), &conflict));
    }
    Ok(())
}
