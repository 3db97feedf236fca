//! Warns about objects that need CNI plug-ins or another container runtime.

use serde_json::Value;

use crate::contracts::node_interfaces::{RUNTIME_HANDLERS, unmet_needs};
use crate::kinds::pod_warnings;
use crate::model::kind::Kind;
use crate::model::resources::{PODS, RUNTIME_CLASSES};
use crate::values::json::str_field;

/// Returns the warnings that apply to `object` and did not apply to `old`, which is null for a new object.
pub(super) fn warnings(kind: &Kind, object: &Value, old: &Value) -> Vec<String> {
    let mut warnings = for_object(kind, object);
    if !warnings.is_empty() && !old.is_null() {
        let earlier = for_object(kind, old);
        warnings.retain(|warning| !earlier.contains(warning));
    }
    warnings
}

fn for_object(kind: &Kind, object: &Value) -> Vec<String> {
    let for_pod = |pod: &Value| {
        let needs = unmet_needs(pod).into_iter();
        needs.map(|(field, need)| format!("{field}: {}", need.explanation()))
    };

    if kind.is(&PODS) {
        for_pod(object).collect()
    } else if kind.is(&RUNTIME_CLASSES) && !RUNTIME_HANDLERS.contains(&str_field(object, "handler")) {
        vec![format!(
            "handler: this cluster does not have this runtime, so pods of the class cannot start; its handlers are {}",
            RUNTIME_HANDLERS.join(", ")
        )]
    } else if kind.custom.is_none()
        && let Some((template, path)) = pod_warnings::template(object)
    {
        for_pod(template).map(|warning| format!("{path}.{warning}")).collect()
    } else {
        Vec::new()
    }
}
