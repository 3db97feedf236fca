//! Kinds that set policies for pods: LimitRange, PriorityClass, RuntimeClass and PodDisruptionBudget.

use serde_json::Value;

use crate::kinds::field::{Field, validate_conditions};
use crate::kinds::row::{CREATED_COLUMN, SELECTOR, STATUS, cells, cluster, namespaced, text_or};
use crate::kinds::{limit_range, node_labels, pod, scheduling_validate};

use crate::model::kind::Kind;
use crate::model::rules::{AGE_COLUMN, Column, NAME_COLUMN, NameRule, Rules};
use crate::values::age::age;
use crate::values::json::{at, flag, has, members, number, str_field};
use crate::values::problem::{Path, Problems};

/// The priority classes that every cluster has.
pub const SYSTEM_PRIORITIES: [(&str, i64); 2] = [
    ("system-cluster-critical", 2_000_000_000),
    ("system-node-critical", 2_000_001_000),
];
const PRIORITY_MAX: i64 = 1_000_000_000;

pub(crate) fn kinds() -> Vec<Kind> {
    vec![
        Kind {
            short_names: &["limits"],
            ..namespaced("v1", "LimitRange", LIMIT_RANGE)
        },
        Kind {
            short_names: &["pc"],
            ..cluster("scheduling.k8s.io/v1", "PriorityClass", PRIORITY_CLASS)
        },
        cluster("node.k8s.io/v1", "RuntimeClass", RUNTIME_CLASS),
        Kind {
            short_names: &["pdb"],
            subresources: STATUS,
            ..namespaced("policy/v1", "PodDisruptionBudget", BUDGET)
        },
    ]
}

const LIMIT_RANGE: Rules = Rules {
    default: limit_range::default,
    parts: Some(&[("core.v1.LimitRangeItem", limit_range::validate_limit)]),
    create_on_update: true,
    columns: &[NAME_COLUMN, CREATED_COLUMN],
    cells: |range, _| cells![range, at(range, "/metadata/creationTimestamp")],
    ..Rules::PLAIN
};

const PRIORITY_CLASS: Rules = Rules {
    parts: Some(&[("scheduling.v1.PriorityClass", validate_priority_class)]),
    prepare_update: |new, old, _| crate::model::rules::bump_generation(new, old, false),
    validate_update: |new, old, problems| {
        if new["value"] != old["value"] {
            problems.forbidden(&Path::new("value"), "may not be changed in an update.");
        }
    },
    columns: &[
        NAME_COLUMN,
        Column::new("Value", "integer", ""),
        Column::new("Global-Default", "boolean", ""),
        AGE_COLUMN,
        Column::text("PreemptionPolicy"),
    ],
    cells: |class, now| {
        cells![
            class,
            number(class, "value"),
            flag(class, "globalDefault"),
            age(class, now),
            str_field(class, "preemptionPolicy")
        ]
    },
    ..Rules::PLAIN.with_generation()
};

const RUNTIME_CLASS: Rules = Rules {
    parts: Some(&[]),
    validate: validate_runtime_class,
    warnings: |class| {
        let messages = members(&class["scheduling"], "nodeSelector")
            .filter_map(|(label, _)| node_labels::node_label_deprecation(label));
        messages.map(|why| format!("scheduling.nodeSelector: {why}")).collect()
    },
    warns_on_every_update: true,
    create_on_update: true,
    unconditional_update: false,
    columns: &[NAME_COLUMN, Column::text("Handler"), AGE_COLUMN],
    cells: |class, now| cells![class, str_field(class, "handler"), age(class, now)],
    ..Rules::PLAIN
};

const BUDGET: Rules = Rules {
    name: NameRule::PathSegment,
    parts: Some(&[
        SELECTOR,
        ("policy.v1.PodDisruptionBudgetSpec", validate_disruption_budget),
    ]),
    validate_status: |new, _, problems| {
        let status = Field::of(new, "status");
        validate_conditions(status, problems);
        status.check_not_negative(
            &["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"],
            problems,
        );
    },
    unconditional_update: false,
    columns: &[
        NAME_COLUMN,
        Column::text("Min Available"),
        Column::text("Max Unavailable"),
        Column::new("Allowed Disruptions", "integer", ""),
        AGE_COLUMN,
    ],
    cells: |budget, now| {
        let [min_available, max_unavailable] =
            ["minAvailable", "maxUnavailable"].map(|field| text_or(&budget["spec"][field], "N/A"));
        cells![
            budget,
            min_available,
            max_unavailable,
            number(&budget["status"], "disruptionsAllowed"),
            age(budget, now)
        ]
    },
    ..Rules::DESCRIBED.with_generation()
};

fn validate_priority_class(class: &Value, _: &Path, problems: &mut Problems) {
    if class["preemptionPolicy"] == "" {
        problems.required(&Path::new("preemptionPolicy"), "");
    }
    match (at(class, "/metadata/name"), number(class, "value")) {
        system if SYSTEM_PRIORITIES.contains(&system) && !flag(class, "globalDefault") => {}
        (name, _) if name.starts_with("system-") => {
            let why = format!(
                "priority class names with 'system-' prefix are reserved for system use only. error: {name} is not a known system priority class"
            );
            problems.forbidden(&Path::new("metadata.name"), why);
        }
        (_, ..=PRIORITY_MAX) => {}
        _ => problems.forbidden(
            &Path::new("value"),
            format!("maximum allowed value of a user defined priority is {PRIORITY_MAX}"),
        ),
    }
}

fn validate_disruption_budget(spec: &Value, path: &Path, problems: &mut Problems) {
    let policy = "unhealthyPodEvictionPolicy";
    if spec[policy] == "" {
        problems.not_supported(&path.child(policy), "", &["AlwaysAllow", "IfHealthyBudget"]);
    }
    if has(spec, "minAvailable") && has(spec, "maxUnavailable") {
        problems.invalid_unshown(path, "minAvailable and maxUnavailable cannot be both set");
    }
    for name in ["minAvailable", "maxUnavailable"] {
        Field::at(spec, path).get(name).check_at_most_100_percent(problems);
    }
}

fn validate_runtime_class(class: &Value, problems: &mut Problems) {
    pod::resources::validate_overhead(&class["overhead"]["podFixed"], &Path::new("overhead"), problems);
    let scheduling = Field::of(class, "scheduling");
    scheduling_validate::labels(
        scheduling.value,
        "nodeSelector",
        &scheduling.get("nodeSelector").path(),
        problems,
    );
    scheduling_validate::tolerations(scheduling.value, &scheduling.get("tolerations").path(), problems);
    let mut seen = std::collections::BTreeSet::new();
    for toleration in scheduling.items("tolerations") {
        if !seen.insert(["key", "operator", "value", "effect"].map(|name| toleration.get(name).text())) {
            problems.duplicate(&toleration.path(), toleration.value.clone());
        }
    }
}
