//! Resource quotas. An object and the usage that it adds are stored in one transaction, so that two writers cannot both
//! use the last of a quota.

use serde_json::Value;
use trierarch_api::resources::RESOURCE_QUOTAS;
use trierarch_api::{ApiError, IndexTerm, Kind, Snapshot, Subresource, object, quota};
use trierarch_raft::{Guard, Op};

pub use crate::deprecated::pipeline_quota::*;
use crate::pipeline::commit::ExtraTxnOps;
pub use crate::pipeline::quota_queues::QuotaQueues;
use crate::pipeline::{Ctx, metadata};
use crate::storage::view::StoreSnapshot;

/// Charges a new object to the quotas of its namespace.
///
/// # Errors
/// Returns 403 if a quota would be exceeded.
pub fn on_create(
    snapshot: &StoreSnapshot,
    ctx: &Ctx,
    kind: &Kind,
    object: &Value,
    extra_ops: &mut ExtraTxnOps,
) -> Result<(), ApiError> {
    charge(snapshot, ctx, kind, object, None, extra_ops)
}

/// Charges the usage that an update adds.
///
/// # Errors
/// Returns 403 if a quota would be exceeded.
pub fn on_update(
    snapshot: &StoreSnapshot,
    ctx: &Ctx,
    kind: &Kind,
    sub: Option<Subresource>,
    new: &Value,
    old: &Value,
    extra_ops: &mut ExtraTxnOps,
) -> Result<(), ApiError> {
    let can_grow = match (kind.group.as_ref(), kind.plural.as_ref(), sub) {
        ("", "pods", None) => {
            new["spec"]["activeDeadlineSeconds"].is_null() != old["spec"]["activeDeadlineSeconds"].is_null()
        }
        ("", "pods", Some(Subresource::Resize)) | ("", "services", None) => true,
        ("", "persistentvolumeclaims", _) => new["spec"] != old["spec"] || new["status"] != old["status"],
        _ => false,
    };
    if can_grow {
        charge(snapshot, ctx, kind, new, Some(old), extra_ops)
    } else {
        Ok(())
    }
}

fn charge(
    snapshot: &StoreSnapshot,
    ctx: &Ctx,
    kind: &Kind,
    new: &Value,
    old: Option<&Value>,
    extra_ops: &mut ExtraTxnOps,
) -> Result<(), ApiError> {
    if !quota::counts(kind) {
        return Ok(());
    }
    for found in snapshot.list(&RESOURCE_QUOTAS, Some(metadata::text(new, "namespace"))) {
        let value = found.value();
        let charged = quota::charge(&value, kind, new, old, ctx.now)
            .map_err(|why| ApiError::forbidden(&kind.group_resource(), metadata::text(new, "name"), &why))?;
        if let Some(used) = charged {
            let mut after = Value::clone(&value);
            after["status"]["used"] = used;
            let (stored, split) = object::encode(&after);
            let key = found.key().to_bytes();
            extra_ops.guards.push(Guard::Revision {
                key: key.clone(),
                revision: found.resource_version,
            });
            extra_ops.ops.push(Op::Put {
                key,
                value: stored,
                split,
                terms: IndexTerm::of(&after),
            });
        }
    }
    Ok(())
}
