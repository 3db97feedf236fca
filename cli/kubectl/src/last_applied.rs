//! The annotation in which `apply` stores the last applied configuration.

use serde_json::{Value, json};
use trierarch_console::json as json_text;

/// The annotation's key.
pub const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Returns a copy of the object with its own JSON stored in the annotation.
pub fn with_annotation(object: &Value) -> Value {
    let mut copy = object.clone();
    if !copy["metadata"].is_object() {
        copy["metadata"] = json!({});
    }
    if !copy["metadata"]["annotations"].is_object() {
        copy["metadata"]["annotations"] = json!({});
    }
    if let Some(annotations) = copy["metadata"]["annotations"].as_object_mut() {
        annotations.remove(ANNOTATION);
    }
    let text = format!("{}\n", json_text::compact(&copy));
    copy["metadata"]["annotations"][ANNOTATION] = Value::String(text);
    copy
}

/// Returns the merge patch that stores a configuration in the annotation.
pub fn patch(configuration: &Value) -> Value {
    json!({"metadata": {"annotations": {ANNOTATION: json_text::compact(configuration) + "\n"}}})
}

/// Returns the value of the annotation.
pub fn text(live: &Value) -> Option<&str> {
    live["metadata"]["annotations"][ANNOTATION].as_str()
}

/// Returns the last applied configuration, or `{}` if it is missing or invalid.
pub fn read(live: &Value) -> Value {
    text(live)
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_else(|| json!({}))
}

/// Removes null fields recursively, so that creating an object has the same result as patching it later.
pub fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.retain(|_, member| !member.is_null());
            map.values_mut().for_each(remove_nulls);
        }
        Value::Array(list) => list.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_annotation_holds_everything_but_itself() {
        let file = json!({"kind": "Pod", "metadata": {"name": "x"}, "spec": {"a": null}});
        let once = with_annotation(&file);
        assert_eq!(
            once["metadata"]["annotations"][ANNOTATION],
            "{\"kind\":\"Pod\",\"metadata\":{\"annotations\":{},\"name\":\"x\"},\"spec\":{\"a\":null}}\n"
        );
        assert_eq!(with_annotation(&once), once);
        assert_eq!(read(&once)["metadata"]["name"], "x");
        assert_eq!(read(&file), json!({}));
        let mut bare = file;
        remove_nulls(&mut bare);
        assert_eq!(bare["spec"], json!({}));
    }
}
