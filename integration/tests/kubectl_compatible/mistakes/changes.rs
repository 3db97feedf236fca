//! Describes what a command has changed, without the values that differ from run to run.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::fixture::LAST_APPLIED;

/// Objects by their paths.
pub(super) type Objects = BTreeMap<String, Value>;

/// The fields whose values the server or the clock chooses.
const VOLATILE: [&str; 11] = [
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "timeAdded",
    "clusterIP",
    "clusterIPs",
    "nodePort",
    "controller-uid",
    "batch.kubernetes.io/controller-uid",
    "kubectl.kubernetes.io/restartedAt",
];

/// Returns the change of each object that has one.
pub(super) fn between(before: &Objects, after: &Objects) -> Objects {
    let deleted = before.keys().filter(|path| !after.contains_key(*path));
    let mut changes: Objects = deleted.map(|path| (path.clone(), json!({"deleted": true}))).collect();

    for (path, new) in after.iter().filter(|(path, new)| before.get(*path) != Some(new)) {
        let Some(old) = before.get(path) else {
            let is_generated = new["metadata"]["generateName"].is_string() || path.contains("/node-debugger-");
            let path = if is_generated {
                path.trim_end_matches(char::is_alphanumeric)
            } else {
                path
            };
            changes.insert(path.to_owned(), json!({"created": normal(new)}));
            continue;
        };
        let fields = difference(&normal(old), &normal(new));
        if old["metadata"]["uid"] != new["metadata"]["uid"] {
            changes.insert(path.clone(), json!({"recreated": fields}));
        } else if fields.is_some() {
            changes.insert(path.clone(), json!({"changed": fields}));
        }
    }
    changes
}

/// Returns the change of a kubeconfig, whose entries have no order.
pub(super) fn of_kubeconfig(before: &Value, after: &Value) -> Option<Value> {
    let settings = |file: &Value| {
        let mut settings = Map::from_iter([("current-context".to_owned(), file["current-context"].clone())]);
        for kind in ["cluster", "context", "user"] {
            for entry in file[format!("{kind}s")].as_array().into_iter().flatten() {
                let mut fields = entry[kind].as_object().cloned().unwrap_or_default();
                fields.retain(|_, value| *value != "" && *value != false);
                settings.insert(
                    format!("{kind} {}", entry["name"].as_str().unwrap_or_default()),
                    fields.into(),
                );
            }
        }
        Value::Object(settings)
    };
    difference(&settings(before), &settings(after))
}

/// Returns the parts of `new` that differ from `old`, with null for a removed field.
pub(super) fn difference(old: &Value, new: &Value) -> Option<Value> {
    Some(match (old, new) {
        _ if old == new => return None,
        (Value::Object(left), Value::Object(right)) => {
            let keys = left.keys().chain(right.keys());
            keys.filter_map(|key| Some((key, difference(&old[key], &new[key])?)))
                .collect()
        }
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => (0..left.len())
            .filter_map(|at| Some((at.to_string(), difference(&old[at], &new[at])?)))
            .collect(),
        _ => new.clone(),
    })
}

fn normal(object: &Value) -> Value {
    let mut object = object.clone();
    // The decision on a signing request is the only status that is compared.
    if object["spec"]["signerName"].is_string() {
        let conditions = object["status"]["conditions"].as_array().into_iter().flatten();
        let decisions: Value = conditions.map(|condition| condition["type"].clone()).collect();
        object["conditions"] = decisions;
    }
    if let Some(fields) = object.as_object_mut() {
        fields.remove("status");
    }

    // A client's default field manager may be the name of its program, so only that of the command lines counts.
    let mut managers = object["metadata"]["managedFields"].as_array().into_iter().flatten();
    object["metadata"]["managedFields"] = json!(managers.any(|entry| entry["manager"] == "script"));
    object["metadata"]["name"] = json!("*");
    if let Some(taints) = object.pointer_mut("/spec/taints").and_then(Value::as_array_mut) {
        taints.sort_by_key(Value::to_string);
    }
    mask(&mut object);
    object
}

fn mask(value: &mut Value) {
    value.as_array_mut().into_iter().flatten().for_each(mask);
    for (key, member) in value.as_object_mut().into_iter().flatten() {
        if VOLATILE.contains(&key.as_str()) && *member != "None" {
            *member = json!("*");
        } else if key == LAST_APPLIED
            && let Some(Ok(mut applied)) = member.as_str().map(str::parse::<Value>)
        {
            // For a generated object, the real kubectl's copy has a type and a namespace only for some commands.
            applied["metadata"] = applied["metadata"]["labels"].take();
            applied["apiVersion"] = json!("*");
            applied["kind"] = json!("*");
            *member = applied;
        }
        mask(member);
    }
}
