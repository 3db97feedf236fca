//! The rules for ReplicationController, ReplicaSet, Deployment and PodTemplate.

use jiff::Timestamp;
use serde_json::Value;

use crate::kinds::field::Field;
use crate::kinds::pod::annotations;
use crate::kinds::{own_annotations, pod_spec, pod_validate, scheduling_validate};
use crate::model::rules::{
    AGE_COLUMN, Column, NAME_COLUMN, Rules, count_generation, first_generation, keep_all_but_status,
};
use crate::values::age;
use crate::values::json::{
    container_cells, ensure_object, fill, has, label_text, number, object_field_mut, selector_text, str_field,
};
use crate::values::problem::{Path, Problems};
use crate::values::selector::LabelSelector;

const ANNOTATIONS_BYTES_MAX: usize = 256 << 10;
const REPLICA_COLUMNS: &[Column] = &[
    NAME_COLUMN,
    Column::new("Desired", "integer", "The desired number of pods."),
    Column::new("Current", "integer", "The current number of pods."),
    Column::new("Ready", "integer", "The number of ready pods."),
    AGE_COLUMN,
    Column::wide("Containers", "string", "Names of the containers in the template."),
    Column::wide("Images", "string", "Images in the template."),
    Column::wide("Selector", "string", "The label selector for the managed pods."),
];

/// The rules for ReplicaSet.
pub const REPLICA_SET: Rules = Rules {
    default: |object| {
        let spec = ensure_object(object, "spec");
        fill(spec, "replicas", 1);
        default_template(spec);
    },
    prepare_create: first_generation,
    prepare_update: count_generation,
    validate: validate_replica_set,
    validate_update: validate_selector_unchanged,
    validate_status: validate_replica_status,
    warnings: crate::kinds::pod_warnings::for_workload,
    columns: REPLICA_COLUMNS,
    cells: replica_cells,
    has_generation: true,
    ..Rules::PLAIN
};

/// The rules for ReplicationController.
pub const REPLICATION_CONTROLLER: Rules = Rules {
    default: |object| {
        let labels = object["spec"]["template"]["metadata"]["labels"].clone();
        if labels.as_object().is_some_and(|map| !map.is_empty()) {
            let spec = ensure_object(object, "spec");
            if spec
                .get("selector")
                .and_then(Value::as_object)
                .is_none_or(serde_json::Map::is_empty)
            {
                spec["selector"] = labels.clone();
            }
            let metadata = ensure_object(object, "metadata");
            if metadata
                .get("labels")
                .and_then(Value::as_object)
                .is_none_or(serde_json::Map::is_empty)
            {
                metadata["labels"] = labels;
            }
        }
        let spec = ensure_object(object, "spec");
        fill(spec, "replicas", 1);
        default_template(spec);
    },
    validate: validate_controller,
    field: |object, name| (name == "status.replicas").then(|| number(&object["status"], "replicas").to_string()),
    own_fields: true,
    validate_update: |_, _, _| {},
    ..REPLICA_SET
};

/// The rules for Deployment.
pub const DEPLOYMENT: Rules = Rules {
    default: default_deployment,
    validate: validate_deployment,
    validate_create: |object, problems| own_annotations::validate("Deployment", object, &Value::Null, problems),
    validate_update: |new, old, problems| {
        own_annotations::validate("Deployment", new, old, problems);
        validate_selector_unchanged(new, old, problems);
    },
    prepare_update: |new, old, facts| {
        crate::model::rules::keep_status(new, old, facts);
        // The controller copies the annotations to the ReplicaSet, so they count as part of the desired state.
        let has_changed =
            new["spec"] != old["spec"] || new["metadata"]["annotations"] != old["metadata"]["annotations"];
        crate::model::rules::bump_generation(new, old, has_changed);
    },
    prepare_status: |new, old, facts| {
        keep_all_but_status(new, old, facts);
        // A status update must not change the labels.
        crate::model::rules::copy_field(&mut new["metadata"], &old["metadata"], "labels");
    },
    validate_status: validate_deployment_status,
    columns: &[
        NAME_COLUMN,
        Column::new(
            "Ready",
            "string",
            "The number of ready pods and the desired number of pods.",
        ),
        Column::new(
            "Up-to-date",
            "string",
            "The number of pods that have the latest template.",
        ),
        Column::new(
            "Available",
            "string",
            "The number of pods that have been ready for minReadySeconds.",
        ),
        AGE_COLUMN,
        Column::wide("Containers", "string", "Names of the containers in the template."),
        Column::wide("Images", "string", "Images in the template."),
        Column::wide("Selector", "string", "The label selector for the managed pods."),
    ],
    cells: deployment_cells,
    ..REPLICA_SET
};

/// The rules for PodTemplate.
pub const POD_TEMPLATE: Rules = Rules {
    default: default_template,
    warnings: crate::kinds::pod_warnings::for_template,
    warns_on_every_update: true,
    prepare_create: |object, facts| first_generation(object, facts),
    prepare_update: |new, old, _| {
        crate::model::rules::bump_generation(new, old, new.get("template") != old.get("template"))
    },
    validate: |object, problems| validate_pod_template(&object["template"], &Path::new("template"), problems),
    columns: &[
        NAME_COLUMN,
        Column::new("Containers", "string", "Names of the containers in the template."),
        Column::new("Images", "string", "Images in the template."),
        Column::new("Pod Labels", "string", "Labels that pods of the template get."),
    ],
    cells: |object, _| {
        let [containers, images] = container_cells(&object["template"]["spec"]);
        let labels = label_text(&object["template"]["metadata"]["labels"]);
        vec![
            crate::kinds::text(object, &["metadata", "name"]).into(),
            containers,
            images,
            labels.into(),
        ]
    },
    has_generation: true,
    ..Rules::PLAIN
};

pub(crate) fn default_template(spec: &mut Value) {
    if let Some(template) = object_field_mut(spec, "template") {
        pod_spec::default_template(template);
    }
}

fn default_deployment(object: &mut Value) {
    let spec = ensure_object(object, "spec");
    fill(spec, "replicas", 1);
    fill(spec, "revisionHistoryLimit", 10);
    fill(spec, "progressDeadlineSeconds", 600);
    let strategy = ensure_object(spec, "strategy");
    fill(strategy, "type", "RollingUpdate");
    if str_field(strategy, "type") == "RollingUpdate" {
        let rolling = ensure_object(strategy, "rollingUpdate");
        fill(rolling, "maxUnavailable", "25%");
        fill(rolling, "maxSurge", "25%");
    }
    default_template(spec);
}

fn replica_cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let (spec, status) = (&object["spec"], &object["status"]);
    let [containers, images] = container_cells(&spec["template"]["spec"]);
    let selector = if object["kind"] == "ReplicationController" {
        label_text(&spec["selector"])
    } else {
        selector_text(&spec["selector"])
    };
    vec![
        crate::kinds::text(object, &["metadata", "name"]).into(),
        number(spec, "replicas").into(),
        number(status, "replicas").into(),
        number(status, "readyReplicas").into(),
        age::age(object, now).into(),
        containers,
        images,
        selector.into(),
    ]
}

fn deployment_cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let (spec, status) = (&object["spec"], &object["status"]);
    let [containers, images] = container_cells(&spec["template"]["spec"]);
    vec![
        crate::kinds::text(object, &["metadata", "name"]).into(),
        format!("{}/{}", number(status, "readyReplicas"), number(spec, "replicas")).into(),
        number(status, "updatedReplicas").into(),
        number(status, "availableReplicas").into(),
        age::age(object, now).into(),
        containers,
        images,
        selector_text(&spec["selector"]).into(),
    ]
}

fn validate_not_negative(object: &Value, path: &Path, name: &str, problems: &mut Problems) {
    if has(object, name) && number(object, name) < 0 {
        problems.invalid(
            &path.child(name),
            number(object, name),
            "must be greater than or equal to 0",
        );
    }
}

/// Validates that `selector` is present, well-formed and not empty.
fn validate_selector(spec: &Value, path: &Path, problems: &mut Problems) {
    let at = path.child("selector");
    if !has(spec, "selector") {
        problems.required(&at, "");
    } else {
        scheduling_validate::label_selector(&spec["selector"], &at, problems);
        if spec["selector"]
            .as_object()
            .is_some_and(|map| map.values().all(is_empty))
        {
            problems.invalid(&at, spec["selector"].clone(), EMPTY_SELECTOR);
        }
    }
}

const EMPTY_SELECTOR: &str = "empty selector is invalid for deployment";
pub(crate) const SELECTOR_MISMATCH: &str = "`selector` does not match template `labels`";

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty(),
        _ => false,
    }
}

/// Validates a workload's pod template: its labels must match the selector, and its pods must be long-running.
fn validate_template(spec: &Value, path: &Path, problems: &mut Problems) {
    let (template, at) = (&spec["template"], path.child("template"));
    let labels = &template["metadata"]["labels"];
    match LabelSelector::from_json(&spec["selector"]) {
        Ok(selector) => {
            let is_selector_empty = has(spec, "selector") && selector.to_string().is_empty();
            if !is_selector_empty && (!has(spec, "selector") || !selector.matches_json(labels)) {
                problems.invalid(&at.child("metadata").child("labels"), labels.clone(), SELECTOR_MISMATCH);
            }
        }
        Err(_) => {
            problems.invalid(
                &path.child("selector"),
                spec["selector"].clone(),
                "invalid label selector",
            );
            return;
        }
    }
    validate_long_running_template(template, &at, "ReplicaSet", problems);
}

pub(crate) fn validate_pod_template(template: &Value, path: &Path, problems: &mut Problems) {
    scheduling_validate::labels(&template["metadata"], "labels", &path.child("labels"), problems);
    for (key, _) in crate::values::json::members(&template["metadata"], "annotations") {
        problems.all_invalid(
            &path.child("annotations"),
            key.as_str(),
            crate::values::names::qualified_name(&key.to_lowercase()),
        );
    }
    let entries = crate::values::json::members(&template["metadata"], "annotations");
    if entries
        .map(|(key, value)| key.len() + value.as_str().map_or(0, str::len))
        .sum::<usize>()
        > ANNOTATIONS_BYTES_MAX
    {
        problems.too_long(&path.child("annotations"), ANNOTATIONS_BYTES_MAX);
    }
    annotations::validate(template, &Value::Null, path.as_str(), problems);
    let spec = path.child("spec");
    pod_validate::validate_spec(&template["spec"], &spec, false, problems);
    annotations::validate_profiles_agree(Field::at(template, path), problems);
    if crate::values::json::count(&template["spec"], "ephemeralContainers") > 0 {
        problems.forbidden(
            &spec.child("ephemeralContainers"),
            "ephemeral containers not allowed in pod template",
        );
    }
}

/// Validates a template for long-running pods: `restartPolicy` must be `Always`, and `activeDeadlineSeconds` must be
/// unset.
pub(crate) fn validate_long_running_template(template: &Value, path: &Path, kind: &str, problems: &mut Problems) {
    validate_pod_template(template, path, problems);
    let spec = path.child("spec");
    let policy = str_field(&template["spec"], "restartPolicy");
    if !policy.is_empty() && policy != "Always" {
        problems.not_supported(&spec.child("restartPolicy"), policy, &["Always"]);
    }
    if has(&template["spec"], "activeDeadlineSeconds") {
        problems.forbidden(
            &spec.child("activeDeadlineSeconds"),
            format!("activeDeadlineSeconds in {kind} is not Supported"),
        );
    }
}

fn validate_replica_set(object: &Value, problems: &mut Problems) {
    let (spec, path) = (&object["spec"], Path::new("spec"));
    validate_not_negative(spec, &path, "replicas", problems);
    validate_not_negative(spec, &path, "minReadySeconds", problems);
    validate_selector(spec, &path, problems);
    validate_template(spec, &path, problems);
}

fn validate_controller(object: &Value, problems: &mut Problems) {
    let (spec, path) = (&object["spec"], Path::new("spec"));
    let labels = &spec["template"]["metadata"]["labels"];
    let selector = spec
        .get("selector")
        .and_then(Value::as_object)
        .filter(|selector| !selector.is_empty());
    if selector.is_none() {
        problems.required(&path.child("selector"), "");
    }
    if !spec["template"].is_object() {
        problems.required(&path.child("template"), "");
    } else {
        if selector.is_some_and(|selector| selector.iter().any(|(key, value)| labels.get(key) != Some(value))) {
            problems.invalid(
                &path.child("template").child("metadata").child("labels"),
                labels.clone(),
                SELECTOR_MISMATCH,
            );
        }
        validate_long_running_template(
            &spec["template"],
            &path.child("template"),
            "ReplicationController",
            problems,
        );
    }
    validate_not_negative(spec, &path, "replicas", problems);
    validate_not_negative(spec, &path, "minReadySeconds", problems);
}

fn validate_deployment(object: &Value, problems: &mut Problems) {
    let (spec, path) = (&object["spec"], Path::new("spec"));
    validate_not_negative(spec, &path, "replicas", problems);
    validate_selector(spec, &path, problems);
    validate_template(spec, &path, problems);
    validate_strategy(&spec["strategy"], &path.child("strategy"), problems);
    validate_not_negative(spec, &path, "minReadySeconds", problems);
    validate_not_negative(spec, &path, "revisionHistoryLimit", problems);
    validate_not_negative(spec, &path, "progressDeadlineSeconds", problems);
    if has(spec, "progressDeadlineSeconds")
        && number(spec, "progressDeadlineSeconds") <= number(spec, "minReadySeconds")
    {
        let seconds = number(spec, "progressDeadlineSeconds");
        problems.invalid(
            &path.child("progressDeadlineSeconds"),
            seconds,
            "must be greater than minReadySeconds",
        );
    }
}

fn validate_strategy(strategy: &Value, path: &Path, problems: &mut Problems) {
    match str_field(strategy, "type") {
        "Recreate" => {
            if has(strategy, "rollingUpdate") {
                problems.forbidden(
                    &path.child("rollingUpdate"),
                    "may not be specified when strategy `type` is 'Recreate'",
                );
            }
        }
        "RollingUpdate" => validate_rolling_update(&strategy["rollingUpdate"], &path.child("rollingUpdate"), problems),
        _ => problems.not_supported(path, strategy.clone(), &["Recreate", "RollingUpdate"]),
    }
}

fn validate_rolling_update(rolling: &Value, path: &Path, problems: &mut Problems) {
    for field in ["maxUnavailable", "maxSurge"] {
        match &rolling[field] {
            Value::String(text) => {
                problems.all_invalid(&path.child(field), text.as_str(), crate::values::names::percent(text))
            }
            _ => validate_not_negative(rolling, path, field, problems),
        }
    }
    let rolling = Field::at(rolling, path);
    let unavailable = rolling.get("maxUnavailable");
    if unavailable.int_or_percent() == 0 && rolling.get("maxSurge").int_or_percent() == 0 {
        unavailable.invalid("may not be 0 when `maxSurge` is 0", problems);
    }
    unavailable.check_at_most_100_percent(problems);
}

/// Validates that the replica counts in a status are non-negative and consistent with each other.
fn validate_replica_counts(status: &Value, fields: &[&str], problems: &mut Problems) {
    const EXCEEDS_REPLICAS: &str = "cannot be greater than status.replicas";
    let path = Path::new("status");
    for field in fields {
        validate_not_negative(status, &path, field, problems);
    }
    let replicas = number(status, "replicas");
    for field in [
        "fullyLabeledReplicas",
        "updatedReplicas",
        "readyReplicas",
        "availableReplicas",
    ]
    .into_iter()
    .filter(|field| fields.contains(field))
    {
        if number(status, field) > replicas {
            problems.invalid(&path.child(field), number(status, field), EXCEEDS_REPLICAS);
        }
    }
    if number(status, "availableReplicas") > number(status, "readyReplicas") {
        problems.invalid(
            &path.child("availableReplicas"),
            number(status, "availableReplicas"),
            "cannot be greater than readyReplicas",
        );
    }
}

fn validate_replica_status(new: &Value, _: &Value, problems: &mut Problems) {
    validate_replica_counts(
        &new["status"],
        &[
            "replicas",
            "fullyLabeledReplicas",
            "readyReplicas",
            "availableReplicas",
            "terminatingReplicas",
            "observedGeneration",
        ],
        problems,
    );
}

fn validate_deployment_status(new: &Value, old: &Value, problems: &mut Problems) {
    validate_replica_counts(
        &new["status"],
        &[
            "observedGeneration",
            "replicas",
            "updatedReplicas",
            "readyReplicas",
            "availableReplicas",
            "unavailableReplicas",
            "terminatingReplicas",
            "collisionCount",
        ],
        problems,
    );
    validate_collision_count(new, old, problems);
}

/// Checks that `status.collisionCount` does not drop, which would change the names of a workload's revisions.
pub(crate) fn validate_collision_count(new: &Value, old: &Value, problems: &mut Problems) {
    let count = Field::of(new, "status.collisionCount");
    if count.value.as_i64() < old["status"]["collisionCount"].as_i64() {
        problems.invalid(&count.path(), count.number(), "cannot be decremented");
    }
}

fn validate_selector_unchanged(new: &Value, old: &Value, problems: &mut Problems) {
    if new["spec"].get("selector") != old["spec"].get("selector") {
        problems.invalid(
            &Path::new("spec").child("selector"),
            new["spec"]["selector"].clone(),
            "field is immutable",
        );
    }
}
