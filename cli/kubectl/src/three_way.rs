//! The three-way patch that `apply` sends: the difference between the new file and the live object, plus deletions of
//! the fields that the last applied file had and the new one lacks.
//!
//! `Spec:` strategic merge patch for kinds whose schema is known, JSON merge patch (RFC 7386) for all others.
//!
//! A strategic merge patch identifies a list item by a single key, so it cannot distinguish TCP port 53 from UDP
//! port 53. Such a list is merged here and sent as a whole.

use serde_json::{Map, Value, json};
use trierarch_api::schema::{self, Field, ListType, Schema};
use trierarch_client::PatchKind;
use trierarch_session::discovery::Resource;

/// Returns the schema of a built-in kind, or `None` for a kind that only the server knows.
pub fn schema_of(group: &str, version: &str, kind: &str) -> Option<std::sync::Arc<Schema>> {
    let built_in = !group.contains('.') || group.ends_with(".k8s.io");
    let short = if group.is_empty() {
        "core"
    } else {
        group.split('.').next().unwrap_or_default()
    };
    if built_in {
        schema::named(&format!("{short}.{version}.{kind}"))
    } else {
        None
    }
}

/// Returns the patch that turns `current` into what `modified` specifies, or `{}` if nothing differs.
pub fn patch(schema: Option<&Schema>, original: &Value, modified: &Value, current: &Value) -> Value {
    let empty = Map::new();
    let (original, modified, current) = (
        original.as_object().unwrap_or(&empty),
        modified.as_object().unwrap_or(&empty),
        current.as_object().unwrap_or(&empty),
    );
    Value::Object(diff_maps(schema, original, modified, current))
}

/// Returns the result of [`patch`] for an object of a resource, and the type to send it as.
pub fn for_resource(resource: &Resource, original: &Value, modified: &Value, current: &Value) -> (PatchKind, Value) {
    let schema = schema_of(&resource.group, &resource.version, &resource.kind);
    let kind = if schema.is_some() {
        PatchKind::Strategic
    } else {
        PatchKind::Merge
    };
    (kind, patch(schema.as_deref(), original, modified, current))
}

/// Returns whether a patch replaces a whole list, which other clients may have added to since it was read.
pub fn replaces_a_list(patch: &Value) -> bool {
    match patch {
        Value::Object(members) => members.values().any(replaces_a_list),
        Value::Array(items) => items
            .iter()
            .any(|item| item["$patch"] == "replace" || replaces_a_list(item)),
        _ => false,
    }
}

/// Returns the paths of the fields in which `current` differs both from `original` and from `patched`: those that a
/// patch overwrites after another client has changed them. A list counts as one field.
pub fn overwritten_fields(original: &Value, current: &Value, patched: &Value) -> Vec<String> {
    if current == original || current == patched {
        return Vec::new();
    }
    let (Some(before), Some(after)) = (current.as_object(), patched.as_object()) else {
        return vec![String::new()];
    };

    let added = after.keys().filter(|key| !before.contains_key(*key));
    let mut paths = Vec::new();
    for key in before.keys().chain(added) {
        let inner = overwritten_fields(&original[key], &current[key], &patched[key]);
        paths.extend(inner.iter().map(|path| format!(".{key}{path}")));
    }
    paths
}

type Members = Map<String, Value>;

fn diff_maps(schema: Option<&Schema>, original: &Members, modified: &Members, current: &Members) -> Members {
    let mut out = Map::new();
    let empty = Map::new();
    for (key, new) in modified {
        let Some(live) = current.get(key) else {
            if !new.is_null() {
                out.insert(key.clone(), new.clone());
            }
            continue;
        };
        let field = schema.and_then(|schema| schema.field(key));
        match (new, live) {
            (Value::Null, Value::Null) if original.get(key) == Some(new) => {}
            (Value::Null, _) => {
                out.insert(key.clone(), Value::Null);
            }
            (Value::Object(new), Value::Object(live)) => {
                let old = original.get(key).and_then(Value::as_object).unwrap_or(&empty);
                let field_schema = field.and_then(|field| field.kind.schema());
                let mut inner = diff_maps(field_schema.map(AsRef::as_ref), old, new, live);
                if !inner.is_empty() {
                    if field.is_some_and(|field| field.patch_retain_keys) {
                        retain_keys(&mut inner, new);
                    }
                    out.insert(key.clone(), Value::Object(inner));
                }
            }
            (Value::Array(new), Value::Array(live)) if field.is_some_and(|field| field.patch_merge) => {
                let old = original
                    .get(key)
                    .and_then(Value::as_array)
                    .map(Vec::as_slice)
                    .unwrap_or_default();
                if let Some(field) = field {
                    diff_lists(key, field, old, new, live, &mut out);
                }
            }
            _ if new != live => {
                out.insert(key.clone(), new.clone());
            }
            _ => {}
        }
    }
    for key in original.keys().filter(|key| !modified.contains_key(*key)) {
        out.insert(key.clone(), Value::Null);
    }
    out
}

/// Adds a `$retainKeys` directive, so that of mutually exclusive fields only those in the new file are kept.
fn retain_keys(patch: &mut Members, modified: &Members) {
    let keys: Vec<&String> = modified.keys().collect();
    patch.insert("$retainKeys".to_owned(), json!(keys));
}

fn diff_lists(key: &str, field: &Field, original: &[Value], modified: &[Value], current: &[Value], out: &mut Members) {
    let Some(merge_key) = field.merge_key.as_deref() else {
        return diff_sets(key, original, modified, current, out);
    };
    let item_schema = match field.kind.base() {
        schema::Type::List(item) => item.schema(),
        _ => None,
    };
    let has_duplicate_keys = |list: &[Value]| {
        list.iter()
            .enumerate()
            .any(|(at, item)| list[..at].iter().any(|other| other[merge_key] == item[merge_key]))
    };
    if [original, modified, current].into_iter().any(has_duplicate_keys) {
        let mut merged = merge_list(field, item_schema.map(AsRef::as_ref), original, modified, current);
        if merged != current {
            merged.push(json!({"$patch": "replace"}));
            out.insert(key.to_owned(), Value::Array(merged));
        }
        return;
    }
    let find = |list: &[Value], name: &Value| list.iter().find(|item| item[merge_key] == *name).cloned();
    let empty = Map::new();
    let mut items = Vec::new();
    for new in modified {
        let Some(live) = find(current, &new[merge_key]) else {
            items.push(new.clone());
            continue;
        };
        let old = find(original, &new[merge_key]).unwrap_or_default();
        let (Some(new_map), Some(live)) = (new.as_object(), live.as_object()) else {
            continue;
        };
        let mut inner = diff_maps(
            item_schema.map(AsRef::as_ref),
            old.as_object().unwrap_or(&empty),
            new_map,
            live,
        );
        if !inner.is_empty() {
            if field.patch_retain_keys {
                retain_keys(&mut inner, new_map);
            }
            inner.insert(merge_key.to_owned(), new[merge_key].clone());
            items.push(Value::Object(inner));
        }
    }
    for old in original.iter().filter(|old| find(modified, &old[merge_key]).is_none()) {
        items.push(json!({"$patch": "delete", merge_key: old[merge_key]}));
    }
    let order: Vec<Value> = modified
        .iter()
        .map(|item| json!({merge_key: item[merge_key]}))
        .collect();
    let live_order: Vec<&Value> = current
        .iter()
        .map(|item| &item[merge_key])
        .filter(|name| modified.iter().any(|item| item[merge_key] == **name))
        .collect();
    let reordered = !modified
        .iter()
        .map(|item| &item[merge_key])
        .filter(|name| live_order.contains(name))
        .eq(live_order.iter().copied());
    if items.is_empty() && !reordered {
        return;
    }
    out.insert(format!("$setElementOrder/{key}"), Value::Array(order));
    if !items.is_empty() {
        out.insert(key.to_owned(), Value::Array(items));
    }
}

/// Returns each item's identity: the values of all of the list's keys, and the number of earlier items with the same
/// values.
fn identities(field: &Field, schema: Option<&Schema>, list: &[Value]) -> Vec<(Vec<Value>, usize)> {
    let keys = match &field.list {
        ListType::Map(keys) => keys.as_slice(),
        ListType::Atomic | ListType::Set => field.merge_key.as_slice(),
    };
    let mut found: Vec<(Vec<Value>, usize)> = Vec::new();
    for item in list {
        let member = |key: &str| {
            item.get(key)
                .filter(|value| !value.is_null())
                .or_else(|| schema?.field(key)?.default.as_ref())
                .cloned()
        };
        let values: Vec<Value> = keys.iter().map(|key| member(key).unwrap_or_default()).collect();
        let earlier_count = found.iter().filter(|(other, _)| *other == values).count();
        found.push((values, earlier_count));
    }
    found
}

/// Returns the merged list. It has the file's items in the file's order, including fields that other clients set in
/// them, and keeps other clients' items in their positions.
fn merge_list(
    field: &Field,
    schema: Option<&Schema>,
    original: &[Value],
    modified: &[Value],
    current: &[Value],
) -> Vec<Value> {
    let [original_ids, modified_ids, current_ids] =
        [original, modified, current].map(|list| identities(field, schema, list));
    let mut file_items = modified.iter().zip(&modified_ids).map(|(new, identity)| {
        let position_in = |identities: &[_]| identities.iter().position(|other| other == identity);
        let (Some(live), Some(schema)) = (position_in(&current_ids).map(|at| &current[at]), schema) else {
            return new.clone();
        };
        let change = patch(
            Some(schema),
            position_in(&original_ids).map_or(&Value::Null, |at| &original[at]),
            new,
            live,
        );
        // An item that does not fit the schema is sent unchanged, for the server to reject.
        trierarch_api::merge::strategic::apply(schema, live, &change).unwrap_or_else(|_schema_mismatch| new.clone())
    });
    let mut merged = Vec::new();
    for (live, identity) in current.iter().zip(&current_ids) {
        if modified_ids.contains(identity) {
            merged.extend(file_items.next());
        } else if !original_ids.contains(identity) {
            merged.push(live.clone());
        }
    }
    merged.extend(file_items);
    merged
}

fn diff_sets(key: &str, original: &[Value], modified: &[Value], current: &[Value], out: &mut Members) {
    let added: Vec<&Value> = modified.iter().filter(|item| !current.contains(item)).collect();
    let removed: Vec<&Value> = original.iter().filter(|item| !modified.contains(item)).collect();
    if added.is_empty() && removed.is_empty() {
        return;
    }
    out.insert(format!("$setElementOrder/{key}"), json!(modified));
    if !added.is_empty() {
        out.insert(key.to_owned(), json!(added));
    }
    if !removed.is_empty() {
        out.insert(format!("$deleteFromPrimitiveList/{key}"), json!(removed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deployment(containers: &Value, extra_spec: &Value) -> Value {
        let mut object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "x"}, "spec": {"template": {"spec": {"containers": containers}}}});
        for (key, value) in extra_spec.as_object().expect("members") {
            object["spec"][key] = value.clone();
        }
        object
    }

    fn check(original: &Value, modified: &Value, current: &Value, expected: &Value) {
        let schema = schema_of("apps", "v1", "Deployment").expect("a built-in kind");
        assert_eq!(patch(Some(&schema), original, modified, current), *expected);
    }

    #[test]
    fn server_defaults_produce_no_patch() {
        let file = deployment(&json!([{"name": "a", "image": "i"}]), &json!({"replicas": 2}));
        let mut live = file.clone();
        live["spec"]["strategy"] = json!({"type": "RollingUpdate"});
        live["spec"]["template"]["spec"]["containers"][0]["imagePullPolicy"] = json!("Always");
        check(&file, &file, &live, &json!({}));
    }

    #[test]
    fn fields_removed_from_the_file_are_deleted() {
        let old = deployment(
            &json!([{"name": "a", "image": "i"}, {"name": "b", "image": "j"}]),
            &json!({"replicas": 2, "paused": true}),
        );
        let new = deployment(&json!([{"name": "a", "image": "k"}]), &json!({"replicas": 3}));
        check(
            &old,
            &new,
            &old,
            &json!({"spec": {"replicas": 3, "paused": null, "template": {"spec": {
                "$setElementOrder/containers": [{"name": "a"}],
                "containers": [{"name": "a", "image": "k"}, {"$patch": "delete", "name": "b"}]}}}}),
        );
    }

    #[test]
    fn fields_added_by_other_clients_are_kept() {
        let file = deployment(&json!([{"name": "a", "image": "i"}]), &json!({}));
        let mut live = deployment(
            &json!([{"name": "sidecar", "image": "s"}, {"name": "a", "image": "old"}]),
            &json!({"replicas": 9}),
        );
        live["metadata"]["labels"] = json!({"by": "others"});
        check(
            &file,
            &file,
            &live,
            &json!({"spec": {"template": {"spec": {"$setElementOrder/containers": [{"name": "a"}], "containers": [{"name": "a", "image": "i"}]}}}}),
        );
    }

    #[test]
    fn an_unchanged_null_is_not_a_deletion() {
        let object = json!({"spec": {"nullable": null}});
        assert_eq!(patch(None, &object, &object, &object), json!({}));
    }

    #[test]
    fn alternatives_replace_each_other() {
        let old = deployment(
            &json!([]),
            &json!({"strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}}),
        );
        let new = deployment(&json!([]), &json!({"strategy": {"type": "Recreate"}}));
        check(
            &old,
            &new,
            &old,
            &json!({"spec": {"strategy": {"$retainKeys": ["type"], "type": "Recreate", "rollingUpdate": null}}}),
        );
    }

    #[test]
    fn unknown_kinds_get_a_json_merge_patch() {
        assert!(
            schema_of("example.com", "v1", "Thing").is_none()
                && schema_of("apps.example.com", "v1", "Deployment").is_none()
        );
        let (old, new) = (
            json!({"a": [1], "b": {"c": 1, "d": 2}}),
            json!({"a": [2], "b": {"c": 1}}),
        );
        assert_eq!(
            patch(
                None,
                &old,
                &new,
                &json!({"a": [1], "b": {"c": 1, "d": 2, "e": 3}, "f": 4})
            ),
            json!({"a": [2], "b": {"d": null}})
        );
    }

    #[test]
    fn a_patch_brings_the_live_object_to_the_file() {
        let schema = schema_of("apps", "v1", "Deployment").expect("a built-in kind");
        let old = deployment(
            &json!([{"name": "a", "image": "i", "env": [{"name": "X", "value": "1"}]}]),
            &json!({"replicas": 2}),
        );
        let new = deployment(
            &json!([{"name": "a", "image": "i", "env": [{"name": "Y", "value": "2"}]}, {"name": "b", "image": "j"}]),
            &json!({}),
        );
        let change = patch(Some(&schema), &old, &new, &old);
        let result = trierarch_api::merge::strategic::apply(&schema, &old, &change).expect("it applies");
        assert_eq!(result, new);
        assert_eq!(patch(Some(&schema), &new, &new, &result), json!({}));
    }

    /// Returns the list after the server has applied the patch, and checks that a second apply produces an empty patch.
    fn list_after_apply(kind: &str, list: &str, original: &Value, modified: &Value, current: &Value) -> Value {
        let schema = schema_of("", "v1", kind).expect("a built-in kind");
        let [original, modified, current] = [original, modified, current].map(|items| json!({"spec": {list: items}}));
        let change = patch(Some(&schema), &original, &modified, &current);
        assert!(replaces_a_list(&change), "{change}");
        let result = trierarch_api::merge::strategic::apply(&schema, &current, &change).expect("it applies");
        assert_eq!(patch(Some(&schema), &modified, &modified, &result), json!({}));
        result["spec"][list].clone()
    }

    #[test]
    fn ports_with_different_protocols_are_distinct() {
        let (tcp, udp) = (
            json!({"name": "tcp", "port": 53}),
            json!({"name": "udp", "port": 53, "protocol": "UDP"}),
        );
        let live_tcp = json!({"name": "tcp", "port": 53, "protocol": "TCP", "nodePort": 30053});
        let other_clients_port = json!({"name": "metrics", "port": 9153, "protocol": "TCP"});
        let ports = |original: Value, modified: Value, current: Value| {
            list_after_apply("Service", "ports", &original, &modified, &current)
        };
        assert_eq!(
            ports(json!([tcp]), json!([udp, tcp]), json!([other_clients_port, live_tcp])),
            json!([other_clients_port, udp, live_tcp]),
            "added"
        );
        assert_eq!(
            ports(
                json!([udp, tcp]),
                json!([tcp]),
                json!([udp, live_tcp, other_clients_port])
            ),
            json!([live_tcp, other_clients_port]),
            "removed"
        );
        let moved = json!({"name": "udp", "port": 53, "protocol": "UDP", "targetPort": 5353});
        assert_eq!(
            ports(json!([tcp, udp]), json!([tcp, moved]), json!([live_tcp, udp])),
            json!([live_tcp, moved]),
            "changed"
        );
    }

    #[test]
    fn other_lists_whose_items_share_a_key_lose_none() {
        let spread = |when: &str, skew: u32| json!({"topologyKey": "zone", "whenUnsatisfiable": when, "maxSkew": skew});
        let (old, new) = (
            json!([spread("DoNotSchedule", 3)]),
            json!([spread("ScheduleAnyway", 1), spread("DoNotSchedule", 3)]),
        );
        assert_eq!(
            list_after_apply("Pod", "topologySpreadConstraints", &old, &new, &old),
            new
        );
        let container = |values: &[&str]| json!([{"name": "a", "env": values.iter().map(|value| json!({"name": "X", "value": value})).collect::<Vec<_>>()}]);
        assert_eq!(
            list_after_apply(
                "Pod",
                "containers",
                &container(&["1", "2"]),
                &container(&["2"]),
                &container(&["1", "2"])
            ),
            container(&["2"])
        );
    }
}
