//! `-o name`: `pod/x`, `deployment.apps/y`.

use serde_json::Value;
use trierarch_session::discovery::qualified_kind;

/// Returns `kind.group/name` for an object, with the kind in lower case.
pub fn name(object: &Value) -> String {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    format!(
        "{}/{name}",
        qualified_kind(
            object["apiVersion"].as_str().unwrap_or_default(),
            object["kind"].as_str().unwrap_or_default()
        )
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_kind_is_qualified_by_its_group() {
        assert_eq!(
            name(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}})),
            "pod/x"
        );
        assert_eq!(
            name(&json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "y"}})),
            "deployment.apps/y"
        );
    }
}
