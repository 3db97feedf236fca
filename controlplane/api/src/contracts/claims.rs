//! The record of when an Ingress or a Service claimed a host name or a port of the nodes.
//!
//! The record is an annotation that the API server computes on every write. It ignores the value that the client sent,
//! so a user cannot make a claim older.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::values::json::{ensure_object, object_field_mut, set, str_field, unset};

/// The annotation that holds the [`Claims`] of an object as JSON.
pub const ANNOTATION: &str = crate::annotations::CLAIMS;

/// The store's revision at the time of each claim, by host name or port. A claim without an entry precedes all others.
pub type Claims = BTreeMap<String, u64>;

/// Returns the claims that are recorded in an object.
pub fn read(object: &Value) -> Claims {
    serde_json::from_str(str_field(&object["metadata"]["annotations"], ANNOTATION)).unwrap_or_default()
}

/// Replaces the record in an object.
pub fn write(object: &mut Value, claims: &Claims) {
    let metadata = ensure_object(object, "metadata");
    if !claims.is_empty() {
        let text = serde_json::json!(claims).to_string();
        set(ensure_object(metadata, "annotations"), ANNOTATION, text);
    } else if let Some(annotations) = object_field_mut(metadata, "annotations")
        && unset(annotations, ANNOTATION).is_some()
        && annotations.as_object().is_some_and(serde_json::Map::is_empty)
    {
        unset(metadata, "annotations");
    }
}
