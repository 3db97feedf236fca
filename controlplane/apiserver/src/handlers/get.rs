//! Handles `GET` of a single object.

use std::sync::Arc;

use trierarch_api::{ApiError, Kind, Object, Snapshot as _};

use crate::handlers::write::object_namespace;
use crate::message::call::{ApiResponse, AuthorizedRequest};
use crate::message::table::Include;
use crate::pipeline::encode;
use crate::storage::view::{StoreSnapshot, store_error};

/// Responds with the requested object.
pub(crate) async fn get_request(authorized: &AuthorizedRequest<'_>, kind: &Arc<Kind>) -> Result<ApiResponse, ApiError> {
    let format = authorized.choose(true)?;
    let include = Include::parse(authorized.options)?;
    let object = object(authorized, kind).await?;
    Ok(ApiResponse::full(
        200,
        format.content_type(),
        encode::object(&object, kind, format, include),
    ))
}

/// Returns the object that the request's path names.
///
/// # Errors
/// Returns 404 if the object does not exist.
pub(crate) async fn object(authorized: &AuthorizedRequest<'_>, kind: &Arc<Kind>) -> Result<Arc<Object>, ApiError> {
    let name = &authorized.info.name;
    let stored = read_snapshot(authorized)
        .await?
        .get(
            &kind.storage(),
            object_namespace(kind, &authorized.info.namespace),
            name,
        )
        .ok_or_else(|| ApiError::not_found(&kind.group_resource(), name))?;
    crate::storage::versions::object(authorized.server, kind, stored).await
}

/// Returns the snapshot for a read: the latest without `resourceVersion`, any snapshot for `0`, and otherwise one that
/// is at least at that revision.
pub(crate) async fn read_snapshot(authorized: &AuthorizedRequest<'_>) -> Result<StoreSnapshot, ApiError> {
    match authorized.options.text("resourceVersion") {
        "" => authorized.server.fresh_snapshot(authorized.deadline).await,
        "0" => Ok(authorized.server.snapshot()),
        stated => {
            let revision = parse_version(stated)?;
            snapshot_at_least(authorized, revision).await
        }
    }
}

/// Returns a snapshot at `revision` or later, waiting up to three seconds for it.
pub(crate) async fn snapshot_at_least(
    authorized: &AuthorizedRequest<'_>,
    revision: u64,
) -> Result<StoreSnapshot, ApiError> {
    let wait = authorized.deadline.left().min(std::time::Duration::from_secs(3));
    let view = authorized
        .server
        .store
        .view_at_least(revision, wait)
        .await
        .map_err(|error| store_error(&error))?;
    Ok(authorized.server.snapshot_of(view))
}

/// Like [`snapshot_at_least`], but only the leader can confirm that the revision is too large. That error makes a watch
/// client list everything again, and during an election this master may only lack the last leader's final commits.
pub(crate) async fn snapshot_to_resume(
    authorized: &AuthorizedRequest<'_>,
    revision: u64,
) -> Result<StoreSnapshot, ApiError> {
    match snapshot_at_least(authorized, revision).await {
        Err(too_large) if too_large.reason == trierarch_api::Reason::Timeout => {
            let latest = authorized.server.fresh_snapshot(authorized.deadline).await?;
            (latest.view.revision() >= revision).then_some(latest).ok_or(too_large)
        }
        outcome => outcome,
    }
}

/// Parses a `resourceVersion` parameter.
///
/// # Errors
/// Returns an error with upstream's message if it is not a number.
pub(crate) fn parse_version(text: &str) -> Result<u64, ApiError> {
    text.parse().map_err(|_ignored| {
        ApiError::unknown(format!(
            "resourceVersion: Invalid value: {text:?}: strconv.ParseUint: parsing {text:?}: invalid syntax"
        ))
    })
}
