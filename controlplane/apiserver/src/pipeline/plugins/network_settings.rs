//! Guards the ConfigMap of the cluster's network settings, and keeps [the masters' record](crate::network) equal to it.

use bytes::Bytes;
use serde_json::Value;
use trierarch_api::admission::network_settings::{Cluster, read};
use trierarch_api::cluster_network::{CONFIG_MAP, NAMESPACE, holds_settings};
use trierarch_api::resources::CONFIG_MAPS;
use trierarch_api::{ApiError, Kind, Object};
use trierarch_raft::Op;

use crate::apiserver::{ApiServer, store_error};
use crate::message::request_info::RequestInfo;
use crate::network::{self, RECORD_KEY, STORE_FORMAT};
use crate::pipeline::Ctx;
use crate::pipeline::commit::ExtraTxnOps;
use crate::storage::view::StoreSnapshot;

fn forbidden(why: &str) -> ApiError {
    ApiError::forbidden(&CONFIG_MAPS, CONFIG_MAP, why)
}

pub(crate) fn applies_to(kind: &Kind, object: &Value) -> bool {
    kind.is(&CONFIG_MAPS) && holds_settings(object)
}

/// Checks a write of the ConfigMap. It must be the last check, because it may raise the store's format for good.
pub(crate) async fn on_write(
    server: &ApiServer,
    snapshot: &StoreSnapshot,
    ctx: &Ctx,
    config_map: &Value,
    extra_ops: &mut ExtraTxnOps,
) -> Result<(), ApiError> {
    let Some(setup) = server.network.get() else {
        return Ok(());
    };
    let new = read(config_map).map_err(|why| forbidden(&why))?;
    let in_effect = network::in_effect(&snapshot.view, setup.options)?;
    let old = network::stored(&snapshot.view)?.unwrap_or(in_effect);
    // The leader stores the ranges that its options decide.
    if new != old && !(ctx.local && new == in_effect) {
        server.with_external(|| require_administrator(server, ctx)).await?;
        let cluster = Cluster::new(snapshot, (setup.masters)(&server.store));
        if trierarch_api::Snapshot::has_failed_read(snapshot) {
            return Err(ApiError::unavailable(
                "cannot check the network settings because some objects cannot be decrypted",
            ));
        }
        cluster.check_change(&old, &new).map_err(|why| forbidden(&why))?;
    }
    if new.excludes_older_members() && !ctx.dry_run {
        let required = server.store.require_format(STORE_FORMAT, ctx.deadline.left());
        required.await.map_err(|error| store_error(&error))?;
    }
    extra_ops.ops.push(Op::Put {
        key: Bytes::from_static(RECORD_KEY),
        value: new.to_json().into(),
        split: 0,
        terms: Vec::new(),
    });
    Ok(())
}

/// Many add-ons may write the ConfigMaps of `kube-system`, and must not be able to turn off encryption.
fn require_administrator(server: &ApiServer, ctx: &Ctx) -> Result<(), ApiError> {
    let everything = RequestInfo {
        is_resource: true,
        verb: "*".to_owned(),
        group: "*".to_owned(),
        resource: "*".to_owned(),
        ..RequestInfo::default()
    };
    if !ctx.local && server.decide(&ctx.user, &everything).allowed() {
        return Ok(());
    }
    Err(forbidden(
        "only a cluster administrator, who may use all verbs on all resources, may change the network settings",
    ))
}

/// Refuses the deletion of the ConfigMap, except by the leader, which creates it again.
pub(crate) fn on_delete(ctx: &Ctx, kind: &Kind, object: &Object) -> Result<(), ApiError> {
    if kind.is(&CONFIG_MAPS) && object.name == CONFIG_MAP && object.namespace == NAMESPACE && !ctx.local {
        return Err(forbidden(
            "the cluster's network settings cannot be deleted: change them with trierarch network",
        ));
    }
    Ok(())
}
