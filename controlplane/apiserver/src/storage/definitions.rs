//! Keeps each master's registry in sync with the CustomResourceDefinitions, and prevents races between writes and
//! changes to a definition.
//!
//! Every change to a definition also writes a marker key. Taking a snapshot checks that key, so the registry is never
//! older than the data that is read.

use std::sync::Arc;

use bytes::Bytes;
use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::custom::DEFINITIONS;
use trierarch_api::custom::status::{self, UsedNames};
use trierarch_api::{ApiError, Kind, Registry, Snapshot as _};
use trierarch_raft::{Guard, Op};

use crate::storage::encryption::Cipher;
use crate::storage::view::StoreSnapshot;

const CHANGE_MARKER_KEY: Bytes = Bytes::from_static(b"~definitions/changed//");
/// Every transaction that claims names for a definition writes this key and is guarded by its revision, so no two
/// definitions get the same name.
const NAMES_MARKER_KEY: Bytes = Bytes::from_static(b"~definitions/named//");

fn touch(key: Bytes) -> Op {
    Op::Put {
        key,
        value: Bytes::new(),
        split: 0,
        terms: Vec::new(),
    }
}

/// Returns the operation that writes the change marker, if `key` belongs to a CustomResourceDefinition.
pub(crate) fn change_marker(key: &[u8]) -> Option<Op> {
    key.starts_with(b"apiextensions.k8s.io/customresourcedefinitions/")
        .then(|| touch(CHANGE_MARKER_KEY))
}

pub(crate) fn sync_registry(snapshot: StoreSnapshot, registry: &Registry) -> StoreSnapshot {
    // Definitions that cannot be decrypted would stay unknown until the next change.
    let may_lack_keys = |cipher: &Cipher| cipher.has_failures() && cipher.outage().is_some_and(|now| now.is_total());
    if let Some(marker) = snapshot.view.get(&CHANGE_MARKER_KEY)
        && !Cipher::of(registry).is_some_and(may_lack_keys)
    {
        registry.define(marker.revision, &|| snapshot.list(&DEFINITIONS, None));
    }
    snapshot
}

/// Returns `kind` according to its current definition, or 404 if the definition is gone.
pub(crate) fn current(registry: &Registry, kind: &Arc<Kind>) -> Result<Arc<Kind>, ApiError> {
    if kind.custom.is_none() {
        return Ok(Arc::clone(kind));
    }
    registry
        .by_resource(&kind.group, &kind.version, &kind.plural)
        .ok_or_else(ApiError::no_such_path)
}

/// Returns a guard that lets a custom object be stored only while the definition that validated it is unchanged.
/// Rejects new objects once the definition is being deleted.
pub(crate) fn guard(kind: &Kind, name: &str, is_new: bool) -> Result<Option<Guard>, ApiError> {
    let Some(definition) = kind.custom.as_ref().map(|custom| &custom.definition) else {
        return Ok(None);
    };
    if is_new && definition.deletion_timestamp.is_some() {
        return Err(ApiError::forbidden(
            &kind.group_resource(),
            name,
            "create not allowed while custom resource definition is terminating",
        ));
    }
    Ok(Some(Guard::Revision {
        key: definition.key().to_bytes(),
        revision: definition.resource_version,
    }))
}

/// Assigns a definition its accepted names. If they change, returns the guard and the operation to add to its
/// transaction. `old` is null for a new definition.
pub(crate) fn assign_names(
    snapshot: &StoreSnapshot,
    registry: &Registry,
    new: &mut Value,
    old: &Value,
    now: Timestamp,
) -> Option<(Guard, Op)> {
    let taken = UsedNames::excluding(new["metadata"]["name"].as_str().unwrap_or_default(), snapshot, registry);
    status::accept_names(new, &taken, now);
    let guard = snapshot
        .view
        .get(&NAMES_MARKER_KEY)
        .map_or(Guard::Absent { key: NAMES_MARKER_KEY }, |marker| Guard::Revision {
            key: NAMES_MARKER_KEY,
            revision: marker.revision,
        });
    (new["status"]["acceptedNames"] != old["status"]["acceptedNames"]).then(|| (guard, touch(NAMES_MARKER_KEY)))
}
