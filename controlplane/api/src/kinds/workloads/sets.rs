//! StatefulSet and DaemonSet, and the ControllerRevision that holds their history.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::kinds::field::Field;
use crate::kinds::row::{CONTAINERS_COLUMN, IMAGES_COLUMN, SELECTOR, SELECTOR_COLUMN, STATUS, cells, namespaced};
use crate::kinds::{pod_warnings, storage, workload};
use crate::model::kind::{Kind, Subresource};
use crate::model::rules::{
    AGE_COLUMN, Column, NAME_COLUMN, NameRule, Rules, count_generation, first_generation, keep_all_but_status,
};
use crate::values::age::age;
use crate::values::json::{
    at, container_cells, ensure_object, fill, flag, has, items, items_mut, label_text, number, selector_text, set,
    str_field, unset,
};
use crate::values::problem::{Path, Problems};
use crate::values::selector::LabelSelector;

pub(crate) fn kinds() -> Vec<Kind> {
    vec![
        Kind {
            short_names: &["sts"],
            categories: &["all"],
            subresources: &[Subresource::Scale, Subresource::Status],
            ..namespaced("apps/v1", "StatefulSet", STATEFUL_SET)
        },
        Kind {
            short_names: &["ds"],
            categories: &["all"],
            subresources: STATUS,
            ..namespaced("apps/v1", "DaemonSet", DAEMON_SET)
        },
        namespaced("apps/v1", "ControllerRevision", REVISION),
    ]
}

const STATEFUL_SET: Rules = Rules {
    default: |object| {
        let spec = ensure_object(object, "spec");
        if !has(&spec["updateStrategy"], "type") {
            default_strategy(spec);
        }
        for claim in items_mut(spec, "volumeClaimTemplates") {
            set(claim, "apiVersion", "v1");
            set(claim, "kind", "PersistentVolumeClaim");
        }
        workload::default_template(spec);
    },
    parts: Some(&[
        SELECTOR,
        storage::CLAIM_SPEC,
        ("apps.v1.StatefulSetSpec", validate_stateful_set_spec),
    ]),
    validate_status: validate_stateful_set_status,
    warnings: |set| {
        let mut warnings = pod_warnings::for_template(set);
        if number(&set["spec"], "revisionHistoryLimit") < 0 {
            let why = "a negative value retains all historical revisions; a value >= 0 is recommended";
            warnings.push(format!("spec.revisionHistoryLimit: {why}"));
        }
        warnings
    },
    name: NameRule::DnsLabel,
    columns: &[
        NAME_COLUMN,
        Column::text("Ready"),
        AGE_COLUMN,
        CONTAINERS_COLUMN,
        IMAGES_COLUMN,
    ],
    cells: |object, now| {
        let [containers, images] = container_cells(&object["spec"]["template"]["spec"]);
        cells![
            object,
            format!(
                "{}/{}",
                number(&object["status"], "readyReplicas"),
                number(&object["spec"], "replicas")
            ),
            age(object, now),
            containers,
            images
        ]
    },
    ..Rules::DESCRIBED.with_generation()
};

/// The annotation that counts the changes to a DaemonSet's template. It was a field in an older API version.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

const DAEMON_SET: Rules = Rules {
    prepare_create: |object, facts| {
        first_generation(object, facts);
        set_template_generation(object, template_generation(object).max(1));
    },
    prepare_update: |new, old, facts| {
        count_generation(new, old, facts);
        let is_changed = new["spec"]["template"] != old["spec"]["template"];
        set_template_generation(new, template_generation(old).saturating_add(is_changed.into()));
    },
    prepare_status: |new, old, facts| {
        keep_all_but_status(new, old, facts);
        set_template_generation(new, template_generation(old));
    },
    default: |object| {
        set_template_generation(object, template_generation(object));
        default_strategy(ensure_object(object, "spec"));
        workload::default_template(ensure_object(object, "spec"));
    },
    parts: Some(&[SELECTOR, ("apps.v1.DaemonSetSpec", validate_daemon_set_spec)]),
    validate_status: validate_daemon_set_status,
    warnings: pod_warnings::for_template,
    columns: &[
        NAME_COLUMN,
        Column::new("Desired", "integer", "The number of nodes that should run the pod."),
        Column::new("Current", "integer", "The number of nodes that run the pod."),
        Column::new("Ready", "integer", "The number of nodes on which the pod is ready."),
        Column::new(
            "Up-to-date",
            "integer",
            "The number of nodes on which the pod has the latest template.",
        ),
        Column::new(
            "Available",
            "integer",
            "The number of nodes on which the pod has been ready for minReadySeconds.",
        ),
        Column::text("Node Selector"),
        AGE_COLUMN,
        CONTAINERS_COLUMN,
        IMAGES_COLUMN,
        SELECTOR_COLUMN,
    ],
    cells: |object, now| {
        let pod = &object["spec"]["template"]["spec"];
        let [containers, images] = container_cells(pod);
        let mut cells = cells![
            object,
            label_text(&pod["nodeSelector"]),
            age(object, now),
            containers,
            images,
            selector_text(&object["spec"]["selector"])
        ];
        let counts = [
            "desiredNumberScheduled",
            "currentNumberScheduled",
            "numberReady",
            "updatedNumberScheduled",
            "numberAvailable",
        ];
        cells.splice(1..1, counts.map(|field| number(&object["status"], field).into()));
        cells
    },
    ..Rules::DESCRIBED.with_generation()
};

const REVISION: Rules = Rules {
    validate_create: |revision, problems| match Field::of(revision, "data") {
        data if !data.is_set() => data.required("data is mandatory", problems),
        data if !data.value.is_object() => data.required("data must be a valid JSON object", problems),
        _ => {}
    },
    columns: &[
        NAME_COLUMN,
        Column::text("Controller"),
        Column::text("Revision"),
        AGE_COLUMN,
    ],
    cells: |object, now| {
        let owner = items(&object["metadata"], "ownerReferences")
            .find(|owner| flag(owner, "controller"))
            .map(|owner| {
                let group = str_field(owner, "apiVersion")
                    .split_once('/')
                    .map(|(group, _)| format!(".{group}"))
                    .unwrap_or_default();
                format!(
                    "{}{group}/{}",
                    str_field(owner, "kind").to_lowercase(),
                    str_field(owner, "name")
                )
            });
        cells![
            object,
            owner.as_deref().unwrap_or("<none>"),
            number(object, "revision"),
            age(object, now)
        ]
    },
    ..Rules::DESCRIBED
};

fn template_generation(object: &Value) -> i64 {
    str_field(&object["metadata"]["annotations"], TEMPLATE_GENERATION)
        .parse()
        .unwrap_or(0)
}

fn set_template_generation(object: &mut Value, generation: i64) {
    set(
        ensure_object(ensure_object(object, "metadata"), "annotations"),
        TEMPLATE_GENERATION,
        generation.to_string(),
    );
}

fn default_strategy(spec: &mut Value) {
    let strategy = ensure_object(spec, "updateStrategy");
    fill(strategy, "type", "RollingUpdate");
    if strategy["type"] == "RollingUpdate" {
        ensure_object(strategy, "rollingUpdate");
    }
}

fn validate_selector_and_template(spec: &Value, path: &Path, kind: &str, problems: &mut Problems) {
    if spec["selector"] == json!({}) {
        problems.invalid(
            &path.child("selector"),
            json!({}),
            format!("empty selector is invalid for {}", kind.to_lowercase()),
        );
    }
    let labels = &spec["template"]["metadata"]["labels"];
    match LabelSelector::from_json(&spec["selector"]) {
        Ok(selector) if has(spec, "selector") && selector.matches_json(labels) => {}
        Ok(_) => problems.invalid(
            &path.child("template.metadata.labels"),
            labels.clone(),
            workload::SELECTOR_MISMATCH,
        ),
        Err(_) if kind == "StatefulSet" => {
            return problems.invalid(&path.child("selector"), spec["selector"].clone(), "");
        }
        Err(_) => {}
    }
    workload::validate_long_running_template(&spec["template"], &path.child("template"), kind, problems);
}

/// Validates a StatefulSet's spec. Each claim template counts as a volume of the pod and replaces any volume with the
/// same name.
fn validate_stateful_set_spec(spec: &Value, path: &Path, problems: &mut Problems) {
    validate_stateful_set_policies(Field::at(spec, path), problems);
    let claims: BTreeSet<&str> = items(spec, "volumeClaimTemplates")
        .map(|claim| at(claim, "/metadata/name"))
        .collect();
    let pod_volumes = items(&spec["template"]["spec"], "volumes")
        .filter(|volume| !claims.contains(str_field(volume, "name")))
        .cloned();
    let volumes: Value = claims
        .iter()
        .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}))
        .chain(pod_volumes)
        .collect();
    let mut spec = spec.clone();
    let pod = ensure_object(ensure_object(&mut spec, "template"), "spec");
    set(pod, "volumes", volumes);
    // The controller overwrites both.
    unset(pod, "hostname");
    unset(pod, "subdomain");
    validate_selector_and_template(&spec, path, "StatefulSet", problems);
}

fn validate_stateful_set_policies(spec: Field<'_, '_>, problems: &mut Problems) {
    let (policy, strategy) = (spec.get("podManagementPolicy"), spec.get("updateStrategy"));
    if !matches!(policy.text(), "OrderedReady" | "Parallel") {
        policy.invalid("must be 'OrderedReady' or 'Parallel'", problems);
    }
    match (strategy.get("type").text(), strategy.find("rollingUpdate")) {
        ("RollingUpdate" | "OnDelete", None) => {}
        ("OnDelete", Some(rolling)) => rolling.invalid("only allowed for updateStrategy 'RollingUpdate'", problems),
        ("RollingUpdate", Some(rolling)) => {
            let unavailable = rolling.get("maxUnavailable");
            if unavailable.int_or_percent() == 0 {
                unavailable.invalid("cannot be 0", problems);
            }
            unavailable.check_at_most_100_percent(problems);
        }
        _ => strategy.invalid("must be 'RollingUpdate' or 'OnDelete'", problems),
    }
}

fn validate_stateful_set_status(new: &Value, old: &Value, problems: &mut Problems) {
    const SUBSETS: [&str; 4] = [
        "readyReplicas",
        "currentReplicas",
        "updatedReplicas",
        "availableReplicas",
    ];
    let status = Field::of(new, "status");
    for names in [&["replicas"][..], &SUBSETS, &["observedGeneration", "collisionCount"]] {
        status.check_not_negative(names, problems);
    }
    for (part, whole) in SUBSETS
        .map(|part| (part, "replicas"))
        .into_iter()
        .chain([("availableReplicas", "readyReplicas")])
    {
        let part = status.get(part);
        if part.number() > status.get(whole).number() {
            problems.invalid(
                &part.path(),
                part.number(),
                format!("cannot be greater than status.{whole}"),
            );
        }
    }
    workload::validate_collision_count(new, old, problems);
}

fn validate_daemon_set_spec(spec: &Value, path: &Path, problems: &mut Problems) {
    validate_selector_and_template(spec, path, "DaemonSet", problems);
    let spec = Field::at(spec, path);
    let strategy = spec.get("updateStrategy");
    match strategy.get("type").text() {
        "OnDelete" => {}
        "RollingUpdate" => {
            let (unavailable, surge) = (
                strategy.get("rollingUpdate.maxUnavailable"),
                strategy.get("rollingUpdate.maxSurge"),
            );
            unavailable.check_at_most_100_percent(problems);
            surge.check_at_most_100_percent(problems);
            match (unavailable.int_or_percent(), surge.int_or_percent()) {
                (0, 0) => unavailable.required("cannot be 0 when maxSurge is 0", problems),
                (0, _) | (_, 0) => {}
                _ => surge.invalid("may not be set when maxUnavailable is non-zero", problems),
            }
        }
        _ => problems.not_supported(&strategy.path(), strategy.value.clone(), &["RollingUpdate", "OnDelete"]),
    }
    spec.check_not_negative(&["revisionHistoryLimit"], problems);
}

fn validate_daemon_set_status(new: &Value, old: &Value, problems: &mut Problems) {
    let counts = [
        "currentNumberScheduled",
        "numberMisscheduled",
        "desiredNumberScheduled",
        "numberReady",
        "observedGeneration",
        "updatedNumberScheduled",
        "numberAvailable",
        "numberUnavailable",
        "collisionCount",
    ];
    Field::of(new, "status").check_not_negative(&counts, problems);
    workload::validate_collision_count(new, old, problems);
}
