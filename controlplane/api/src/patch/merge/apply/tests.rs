//! Tests of server-side apply. `integration/recorded/apply.yaml` has Kubernetes' responses to the same requests.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::Registry;

fn now(second: i64) -> jiff::Timestamp {
    jiff::Timestamp::from_second(1_800_000_000 + second).unwrap()
}

fn builtin_kind(api_version: &str, kind: &str) -> std::sync::Arc<Kind> {
    Registry::with_builtins().by_kind(api_version, kind).unwrap()
}

fn writer<'a>(manager: &'a str) -> Writer<'a> {
    Writer {
        manager,
        subresource: "",
        now: now(0),
    }
}

fn config_map(data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": data})
}

fn owned_fields(object: &Value, manager: &str) -> Value {
    let entries = object["metadata"]["managedFields"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    entries
        .into_iter()
        .find(|entry| entry["manager"] == manager)
        .map_or(Value::Null, |entry| entry["fieldsV1"].clone())
}

#[test]
fn untyped_values_are_owned_by_member_even_if_stored_as_a_leaf() {
    let mut schema = crate::model::schema::base_object_schema();
    schema.fields.push(crate::model::schema::Field {
        name: "values".into(),
        ..Default::default()
    });
    let model = Model {
        schema: &schema,
        api_version: "a.example/v1",
        kind: "Release",
        reset: FieldSet::default(),
    };
    let release = |values: Value| json!({"apiVersion": "a.example/v1", "kind": "Release", "values": values});
    let mut live = release(json!({"kept": {"a": 1, "b": 2}, "dropped": 3}));
    live["metadata"]["managedFields"] = json!([{
        "manager": "alice", "operation": "Apply", "apiVersion": "a.example/v1", "fieldsType": "FieldsV1",
        "fieldsV1": {"f:values": {}},
    }]);
    for (manager, values) in [("bob", json!({"other": 4})), ("alice", json!({"kept": {"a": 1}}))] {
        live = to(&model, Some(&live), &release(values), &writer(manager), false).unwrap();
    }
    assert_eq!(live["values"], json!({"kept": {"a": 1}, "other": 4}));
}

#[test]
fn a_conflict_names_every_field_and_manager() {
    let kind = builtin_kind("v1", "ConfigMap");
    let one = apply(
        &kind,
        None,
        &config_map(json!({"k": "v", "l": "w"})),
        &writer("one"),
        false,
    )
    .unwrap();
    let two = apply(&kind, Some(&one), &config_map(json!({"k": "v"})), &writer("two"), false).unwrap();
    assert!(
        two["metadata"]["managedFields"]
            .as_array()
            .unwrap()
            .iter()
            .any(|entry| entry["time"].is_null()),
        "an apply that changes nothing records no time"
    );
    let error = apply(&kind, Some(&two), &config_map(json!({"k": "x"})), &writer("one"), false).unwrap_err();
    assert_eq!(
        error.message,
        "Apply failed with 1 conflict: conflict with \"two\": .data.k"
    );
    let error = apply(
        &kind,
        Some(&two),
        &config_map(json!({"k": "x", "l": "y"})),
        &writer("three"),
        false,
    )
    .unwrap_err();
    assert_eq!(
        error.message,
        "Apply failed with 3 conflicts: conflicts with \"one\":\n- .data.k\n- .data.l\nconflicts with \"two\":\n- .data.k"
    );
    assert_eq!((error.reason, error.causes.len()), (Reason::Conflict, 3));
    assert_eq!(error.causes[0].reason, "FieldManagerConflict");
    let forced = apply(
        &kind,
        Some(&two),
        &config_map(json!({"k": "x"})),
        &writer("three"),
        true,
    )
    .unwrap();
    assert_eq!(owned_fields(&forced, "one"), json!({"f:data": {"f:l": {}}}));
    assert_eq!(owned_fields(&forced, "two"), Value::Null);
}

#[test]
fn all_conflicts_are_counted_but_the_list_is_truncated() {
    let data = |value: &str| {
        config_map(Value::Object(
            (0..3000).map(|number| (format!("k{number}"), value.into())).collect(),
        ))
    };
    let live = apply(
        &builtin_kind("v1", "ConfigMap"),
        None,
        &data("v"),
        &writer("one"),
        false,
    )
    .unwrap();
    let error = apply(
        &builtin_kind("v1", "ConfigMap"),
        Some(&live),
        &data("w"),
        &writer("two"),
        false,
    )
    .unwrap_err();
    assert!(
        error
            .message
            .starts_with("Apply failed with 3000 conflicts: conflicts with \"one\":\n- .data.k0\n"),
        "{}",
        error.message
    );
    assert_eq!((error.message.lines().count(), error.causes.len()), (1001, 1000));
}

#[test]
fn omitted_fields_are_pruned_unless_another_manager_owns_them() {
    let kind = builtin_kind("v1", "Service");
    let service = |ports: Value, finalizers: Value| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s", "finalizers": finalizers}, "spec": {"ports": ports}});
    let both = json!([{"name": "web", "port": 80}, {"name": "dns", "port": 53, "protocol": "UDP"}]);
    let live = apply(&kind, None, &service(both, json!(["t/a"])), &writer("one"), false).unwrap();
    let tls = json!([{"name": "tls", "port": 443, "protocol": "TCP"}]);
    let live = apply(&kind, Some(&live), &service(tls, json!(["t/b"])), &writer("two"), false).unwrap();
    let dns = json!([{"name": "dns", "port": 53, "protocol": "UDP"}]);
    let live = apply(&kind, Some(&live), &service(dns, json!([])), &writer("one"), false).unwrap();
    let names: Vec<&str> = live["spec"]["ports"]
        .as_array()
        .unwrap()
        .iter()
        .map(|port| port["name"].as_str().unwrap())
        .collect();
    assert_eq!(names, ["dns", "tls"]);
    assert_eq!(live["metadata"]["finalizers"], json!(["t/b"]));
}

#[test]
fn an_atomic_map_is_owned_as_a_unit() {
    let kind = builtin_kind("v1", "Service");
    let select = |selector: Value| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"}, "spec": {"selector": selector, "ports": [{"port": 80}]}});
    let live = apply(&kind, None, &select(json!({"app": "x"})), &writer("one"), false).unwrap();
    let error = apply(
        &kind,
        Some(&live),
        &select(json!({"app": "x", "tier": "y"})),
        &writer("two"),
        false,
    )
    .unwrap_err();
    assert_eq!(
        error.message,
        "Apply failed with 1 conflict: conflict with \"one\": .spec.selector"
    );
}

#[test]
fn invalid_configurations_are_rejected_with_upstream_messages() {
    let kind = builtin_kind("apps/v1", "Deployment");
    let config = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}, "spec": {
        "paused": "yes", "replicas": "text", "template": {"spec": {"containers": [1], "volumes": {"a": "b"}, "x": "y"}}}});
    let error = apply(&kind, None, &config, &writer("one"), false).unwrap_err();
    assert_eq!(
        error.message,
        "failed to create typed patch object (/d; apps/v1, Kind=Deployment): errors:\n  .spec.paused: expected boolean, got &{yes}\n  \
         .spec.replicas: expected numeric (int or float), got string\n  .spec.template.spec.containers: element 0: associative list with \
         keys may not have non-map elements\n  .spec.template.spec.volumes: expected list, got &{map[a:b]}\n  \
         .spec.template.spec.x: field not declared in schema"
    );
    assert_eq!(error.to_status()["code"], 500);
    assert!(error.to_status().get("reason").is_none());
    let duplicate_ports = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"}, "spec": {"ports": [{"port": 443}, {"port": 443}]}});
    let error = apply(
        &builtin_kind("v1", "Service"),
        None,
        &duplicate_ports,
        &writer("one"),
        false,
    )
    .unwrap_err();
    assert!(
        error
            .message
            .ends_with(".spec.ports: duplicate entries for key [port=443,protocol=\"TCP\"]"),
        "{}",
        error.message
    );
    let managed = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "managedFields": []}});
    let error = apply(&builtin_kind("v1", "ConfigMap"), None, &managed, &writer("one"), false).unwrap_err();
    assert_eq!(error.message, "metadata.managedFields must be nil");
    let error = apply(
        &builtin_kind("v1", "Secret"),
        None,
        &config_map(json!({})),
        &writer("one"),
        false,
    )
    .unwrap_err();
    assert_eq!(error.message, "invalid object type: /v1, Kind=ConfigMap");
}

#[test]
fn a_definition_may_repeat_a_rule_in_the_schema_of_list_items() {
    let (version, kind) = ("apiextensions.k8s.io/v1", "CustomResourceDefinition");
    let schema = json!({"items": {"x-kubernetes-validations": [{"rule": "true"}, {"rule": "true"}]}});
    let config = json!({"apiVersion": version, "kind": kind, "metadata": {"name": "a"},
        "spec": {"versions": [{"name": "v1", "schema": {"openAPIV3Schema": schema}}]}});
    apply(&builtin_kind(version, kind), None, &config, &writer("one"), false).unwrap();
}

#[test]
fn existing_fields_belong_to_before_first_apply() {
    let kind = builtin_kind("v1", "ConfigMap");
    let live =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "uid": "u"}, "data": {"k": "v"}});
    let error = apply(
        &kind,
        Some(&live),
        &config_map(json!({"k": "w"})),
        &writer("one"),
        false,
    )
    .unwrap_err();
    assert_eq!(
        error.message,
        "Apply failed with 1 conflict: conflict with \"before-first-apply\" using v1: .data.k"
    );
    let applied = apply(
        &kind,
        Some(&live),
        &config_map(json!({"l": "w"})),
        &writer("one"),
        false,
    )
    .unwrap();
    assert_eq!(
        owned_fields(&applied, "before-first-apply"),
        json!({"f:data": {".": {}, "f:k": {}}})
    );
}

#[test]
fn kubectl_takes_over_client_side_applied_fields() {
    let kind = builtin_kind("v1", "ConfigMap");
    let annotation =
        r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"annotations":{},"name":"a"},"data":{"k":"1","l":"2"}}"#;
    let mut live = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "uid": "u", "annotations": {LAST_APPLIED: annotation}}, "data": {"k": "1", "l": "2"}});
    managed_fields::track_update(&kind, None, &mut live, &writer("kubectl-client-side-apply"));
    let config = config_map(json!({"k": "5"}));
    assert!(apply(&kind, Some(&live), &config, &writer("other"), false).is_err());
    let taken = apply(&kind, Some(&live), &config, &writer("kubectl"), false).unwrap();
    assert_eq!(taken["data"], json!({"k": "5", "l": "2"}));
    assert_eq!(
        taken["metadata"]["annotations"][LAST_APPLIED],
        "{\"apiVersion\":\"v1\",\"data\":{\"k\":\"5\"},\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"a\"}}\n"
    );
    // Another manager has changed the field since the client-side apply.
    let mut changed = live.clone();
    changed["data"]["k"] = "3".into();
    managed_fields::track_update(&kind, Some(&live), &mut changed, &writer("other"));
    let error = apply(&kind, Some(&changed), &config, &writer("kubectl"), false).unwrap_err();
    assert_eq!(
        error.message,
        "Apply failed with 1 conflict: conflict with \"other\" using v1: .data.k"
    );
}

#[test]
fn applied_values_are_normalized() {
    let kind = builtin_kind("v1", "Pod");
    let pod = |cpu: &str| {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
            "spec": {"containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": cpu}}}]}})
    };
    let live = apply(&kind, None, &pod("1000m"), &writer("one"), false).unwrap();
    assert_eq!(live["spec"]["containers"][0]["resources"]["requests"]["cpu"], "1");
}

/// Generates ConfigMaps from a small set of keys and values, so that managers often overlap.
fn any_config() -> impl Strategy<Value = Value> {
    let data = prop::collection::btree_map("[a-d]", "[x-y]", 0..4);
    let labels = prop::collection::btree_map("[a-b]", "[x-y]", 0..3);
    let finalizers = prop::collection::btree_set("t/[a-c]", 0..3);
    (data, labels, finalizers).prop_map(|(data, labels, finalizers)| {
        let mut config = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
        if !data.is_empty() {
            config["data"] = json!(data);
        }
        if !labels.is_empty() {
            config["metadata"]["labels"] = json!(labels);
        }
        if !finalizers.is_empty() {
            config["metadata"]["finalizers"] = json!(finalizers);
        }
        config
    })
}

fn any_ports() -> impl Strategy<Value = Value> {
    prop::collection::btree_map(
        (1_i64..4, prop_oneof![Just("TCP"), Just("UDP")]),
        ("[a-b]", any::<bool>()),
        0..4,
    )
    .prop_map(|ports| {
        let ports: Vec<Value> = ports
            .into_iter()
            .map(|((port, protocol), (name, bare))| {
                // A missing protocol defaults to TCP.
                if bare && protocol == "TCP" {
                    json!({"port": port, "name": name})
                } else {
                    json!({"port": port, "name": name, "protocol": protocol})
                }
            })
            .collect();
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"}, "spec": {"ports": ports}})
    })
}

fn fields(object: &Value, manager: &str) -> crate::patch::merge::field_set::FieldSet {
    match owned_fields(object, manager) {
        Value::Null => crate::patch::merge::field_set::FieldSet::default(),
        fields => crate::patch::merge::field_set::FieldSet::parse(&fields).unwrap(),
    }
}

fn check_invariants(kind: &Kind, first: &Value, second: &Value, third: &Value) -> Result<(), TestCaseError> {
    let schema = crate::model::schema::of(kind);
    let shape = Shape::of(&schema);
    let live = apply(kind, None, first, &writer("one"), false).unwrap();
    let Ok(live) = apply(kind, Some(&live), second, &writer("two"), false) else {
        let forced = apply(kind, Some(&live), second, &writer("two"), true).unwrap();
        // A forced apply takes only the changed fields from other managers.
        let mut lost = fields(&live, "one");
        lost.subtract(&fields(&forced, "one"));
        let changed = granular::compare(shape, &live, &forced);
        for path in lost.paths() {
            let touched =
                changed.modified.contains(&path) || changed.added.contains(&path) || changed.removed.contains(&path);
            prop_assert!(touched, "lost {}", path_text(&path));
        }
        return Ok(());
    };
    // Without force, the first manager keeps all of its fields.
    prop_assert_eq!(fields(&live, "one"), {
        let mut applied_fields = granular::fields_of(shape, first);
        strip(&mut applied_fields);
        applied_fields
    });
    // Applying the same configuration again changes nothing, not even the timestamps.
    let reapplied = apply(
        kind,
        Some(&live),
        second,
        &Writer {
            now: now(60),
            ..writer("two")
        },
        false,
    )
    .unwrap();
    prop_assert_eq!(&reapplied, &live);
    // Fields that the first manager no longer applies are removed, unless the second manager applies them.
    let Ok(pruned) = apply(kind, Some(&live), third, &writer("one"), false) else {
        return Ok(());
    };
    let mut expected = granular::fields_of(shape, third);
    expected.unite(&granular::fields_of(shape, second));
    let mut leftover = granular::fields_of(shape, &pruned);
    strip(&mut leftover);
    strip(&mut expected);
    // Ignore the fields that the server writes even for an empty object.
    leftover.subtract_trees(&FieldSet::of_fields(&[&["status"], &["metadata", "managedFields"]]));
    leftover.subtract(&FieldSet::of_fields(&[&["spec"]]));
    leftover.subtract(&granular::with_named_fields(shape, &expected));
    prop_assert!(
        leftover.is_empty(),
        "left over: {:?}",
        leftover.paths().iter().map(|path| path_text(path)).collect::<Vec<_>>()
    );
    Ok(())
}

proptest! {
    #[test]
    fn apply_invariants_hold_for_maps_and_sets(first in any_config(), second in any_config(), third in any_config()) {
        check_invariants(&builtin_kind("v1", "ConfigMap"), &first, &second, &third)?;
    }

    #[test]
    fn apply_invariants_hold_for_keyed_lists(first in any_ports(), second in any_ports(), third in any_ports()) {
        check_invariants(&builtin_kind("v1", "Service"), &first, &second, &third)?;
    }
}
