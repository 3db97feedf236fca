//! Finds the pod spec and the containers in a pod or workload.

use anyhow::Context as _;
use serde_json::{Map, Value};
use trierarch_api::json::str_field;

/// Returns the pod spec of a pod or workload.
pub fn pod_spec(object: &mut Value) -> anyhow::Result<&mut Map<String, Value>> {
    let title = crate::print::name::name(object);
    let pointer = match str_field(object, "kind") {
        "Pod" => "/spec",
        "CronJob" => "/spec/jobTemplate/spec/template/spec",
        _ => "/spec/template/spec",
    };
    object
        .pointer_mut(pointer)
        .and_then(Value::as_object_mut)
        .with_context(|| format!("{title} is not a pod and does not have a pod template"))
}

/// Returns the containers and init containers whose names match one of the comma-separated patterns.
pub fn matching<'a>(object: &'a mut Value, patterns: &str) -> anyhow::Result<Vec<&'a mut Value>> {
    let is_selected = |name: &str| patterns.split(',').any(|pattern| matches_pattern(name, pattern));
    Ok(pod_spec(object)?
        .iter_mut()
        .filter(|(field, _)| matches!(field.as_str(), "containers" | "initContainers"))
        .filter_map(|(_, list)| list.as_array_mut())
        .flatten()
        .filter(|container| container.is_object() && is_selected(str_field(container, "name")))
        .collect())
}

/// Returns whether a name matches a pattern in which `*` stands for any text.
fn matches_pattern(name: &str, pattern: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else {
        return name == pattern;
    };
    let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));

    name.strip_prefix(prefix)
        .and_then(|name| name.strip_suffix(suffix))
        .and_then(|name| {
            middle
                .split('*')
                .try_fold(name, |name, part| name.split_once(part).map(|(_, after)| after))
        })
        .is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_star_stands_for_any_text() {
        for pattern in ["main", "*", "ma*", "*in", "m*i*n", "**a**"] {
            assert!(matches_pattern("main", pattern), "{pattern}");
        }
        for pattern in ["", "ma", "mai*ain", "*i*a*"] {
            assert!(!matches_pattern("main", pattern), "{pattern}");
        }
    }

    #[test]
    fn a_malformed_file_has_no_containers() {
        assert!(matching(&mut json!({"kind": "Job", "spec": 1}), "*").is_err());
        assert!(
            matching(&mut json!({"kind": "Pod", "spec": {"containers": [1]}}), "*")
                .unwrap()
                .is_empty()
        );
    }
}
