//! The `resize` subresource, which changes the CPU and memory of an existing pod.

use serde_json::Value;

use super::{annotations, qos_class, resources};
use crate::contracts::pod_resources::is_sidecar;
use crate::kinds::field::{Field, whole_object};
use crate::model::rules::copy_field;
use crate::values::json::{count, has, items, items_mut, members, str_field};
use crate::values::problem::Problems;

const CONTAINER_LISTS: [&str; 2] = ["containers", "initContainers"];

/// Copies the resources and resize policies from `requested` to the stored `spec`.
pub(super) fn apply(spec: &mut Value, requested: &Value) {
    for list in CONTAINER_LISTS {
        let names = |spec| items(spec, list).map(|container| str_field(container, "name"));
        if !names(spec).eq(names(requested)) {
            // `validate` refuses this list and says what is wrong with it.
            copy_field(spec, requested, list);
        }
        for (container, source) in items_mut(spec, list).zip(items(requested, list)) {
            copy_field(container, source, "resources");
            copy_field(container, source, "resizePolicy");
        }
    }
    if has(requested, "resources") && requested["resources"] != spec["resources"] {
        copy_field(spec, requested, "resources");
        resources::default_pod_level(spec);
    }
}

pub(super) fn validate(new: &Value, old: &Value, problems: &mut Problems) {
    let (spec, before) = (Field::of(new, "spec"), &old["spec"]);
    if annotations::is_mirror(old) {
        return problems.forbidden(&whole_object(), "static pods cannot be resized");
    }
    if before["os"]["name"] == "windows" {
        return problems.forbidden(&whole_object(), "windows pods cannot be resized");
    }
    if qos_class(before) != qos_class(spec.value) {
        problems.invalid(
            &spec.path(),
            qos_class(before),
            "Pod QOS Class may not change as a result of resizing",
        );
    }
    // The agent updates the pod's limits only when it resizes a container, so it would ignore this change.
    if has(before, "nodeName")
        && spec.value["resources"] != before["resources"]
        && !resizes_container(spec.value, before)
    {
        let why = "the nodes of this cluster resize pod-level resources only together with a container";
        spec.get("resources").forbidden(why, problems);
    }
    validate_nothing_removed(spec, before, "pod-level resource", problems);
    if changes_other_resources(spec.value, before) {
        spec.forbidden("only cpu and memory resources are mutable at pod-level", problems);
    }
    if CONTAINER_LISTS
        .map(|list| validate_same_containers(spec, before, list, problems))
        .contains(&false)
    {
        return;
    }
    let is_otherwise_changed = |after: &Value, before: &Value| {
        changes_other_resources(after, before) || after["resizePolicy"] != before["resizePolicy"]
    };
    for (container, earlier) in spec.items("initContainers").zip(items(before, "initContainers")) {
        validate_nothing_removed(container, earlier, "resource", problems);
        if is_otherwise_changed(container.value, earlier) {
            container.forbidden(
                "only cpu and memory resources for init or sidecar containers are mutable",
                problems,
            );
        }
    }
    for (container, earlier) in spec.items("containers").zip(items(before, "containers")) {
        validate_nothing_removed(container, earlier, "resource", problems);
        if is_otherwise_changed(container.value, earlier) {
            spec.forbidden("only cpu and memory resources are mutable", problems);
        }
    }
}

/// Returns whether the resources of a regular container or of a sidecar change.
fn resizes_container(after: &Value, before: &Value) -> bool {
    CONTAINER_LISTS.into_iter().any(|list| {
        items(after, list)
            .zip(items(before, list))
            .any(|(new, old)| (list == "containers" || is_sidecar(new)) && new["resources"] != old["resources"])
    })
}

/// Returns whether `list` has the same containers in the same order as before, and reports an error if not.
fn validate_same_containers(spec: Field<'_, '_>, before: &Value, list: &str, problems: &mut Problems) -> bool {
    if count(spec.value, list) != count(before, list) {
        spec.get(list)
            .forbidden(&format!("{list} may not be added or removed on resize"), problems);
        return false;
    }
    let mut is_same = true;
    for (container, earlier) in spec.items(list).zip(items(before, list)) {
        if container.value["name"] != earlier["name"] {
            container
                .get("name")
                .forbidden(&format!("{list} may not be renamed or reordered on resize"), problems);
            is_same = false;
        }
    }
    is_same
}

fn validate_nothing_removed(holder: Field<'_, '_>, before: &Value, what: &str, problems: &mut Problems) {
    let resources = holder.get("resources");
    for list in ["requests", "limits"] {
        if members(&before["resources"], list).any(|(name, _)| !has(&resources.value[list], name)) {
            resources
                .get(list)
                .forbidden(&format!("{what} {list} cannot be removed"), problems);
        }
    }
}

/// Returns whether the `resources` of a container or pod differ in more than CPU and memory.
fn changes_other_resources(after: &Value, before: &Value) -> bool {
    let [after, before] = [after, before].map(|holder| &holder["resources"]);
    let others = |resources, list| {
        members(resources, list)
            .filter(|(name, _)| !matches!(name.as_str(), "cpu" | "memory"))
            .map(|(name, amount)| (name, Field::root(amount).quantity()))
    };
    after["claims"] != before["claims"]
        || ["requests", "limits"]
            .into_iter()
            .any(|list| others(after, list).ne(others(before, list)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_bound_pod_is_resized_only_together_with_a_container() {
        let pod = |of_pod: &str, of_container: &str| {
            json!({"spec": {"nodeName": "n", "resources": {"limits": {"cpu": of_pod}},
                "containers": [{"name": "c", "resources": {"limits": {"cpu": of_container}}}]}})
        };
        for (new, is_valid) in [(pod("2", "2"), true), (pod("2", "1"), false)] {
            let mut problems = Problems::default();
            validate(&new, &pod("1", "1"), &mut problems);
            assert_eq!(problems.is_empty(), is_valid, "{problems:?}");
        }
    }
}
