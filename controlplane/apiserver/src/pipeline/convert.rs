//! Between the row through which a client sees an object and the form in which it is stored.

use serde_json::Value;
use trierarch_api::kinds::{autoscaler, event};
use trierarch_api::{Kind, decode};

/// Whether a stored object must be rewritten to be read through a row by [`convert`]. Custom objects are converted before they get here.
pub fn converts(requested: &Kind, stored: &Kind) -> bool {
    requested.custom.is_none() && stored.custom.is_none() && (requested.group != stored.group || requested.version != stored.version)
}

/// Rewrites an object of one row into another that shares its storage.
pub fn convert(from: &Kind, to: &Kind, value: &mut Value) {
    if !converts(from, to) {
        return;
    }
    if to.group == "autoscaling" {
        return autoscaler::convert(&to.version, value);
    }
    event::convert(to, value);
    if let Some(map) = value.as_object_mut() {
        map.insert("kind".to_owned(), to.kind.as_ref().into());
    }
}

/// A copy of an object as another row shows it.
pub(crate) fn converted(from: &Kind, to: &Kind, value: &Value) -> Value {
    let mut value = value.clone();
    convert(from, to, &mut value);
    value
}

/// Brings the object into the form that is stored: known fields only, zero values as the schema says.
pub fn finish(kind: &Kind, value: &mut Value) {
    decode::normalise(kind, value);
}
