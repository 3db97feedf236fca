//! How a list names the objects that it omits because the master cannot decode them. A client must not take them for
//! deleted.
//!
//! This module is internal to Trierarch, and may change in any release.

use serde_json::{Value, json};

/// The field of a list's metadata. It exists only if the list omits an object.
const FIELD: &str = "trierarch.io/unreadable";

/// Records the namespace and name of each omitted object in a list's metadata.
pub fn record(list_metadata: &mut Value, objects: &[(String, String)]) {
    list_metadata[FIELD] = json!(objects);
}

/// Returns the namespace and name of each object that a list omits.
///
/// # Errors
/// Fails if the field has an unknown format.
pub fn listed(list_metadata: &Value) -> serde_json::Result<Vec<(String, String)>> {
    list_metadata
        .get(FIELD)
        .cloned()
        .map_or(Ok(Vec::new()), serde_json::from_value)
}
