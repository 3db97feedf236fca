//! FlowSchema and PriorityLevelConfiguration, which configure API Priority and Fairness.

pub mod defaults;
mod validate;

use serde_json::Value;

use super::row::{STATUS, cells, cluster, text_or};
use crate::model::kind::{GroupResource, Kind};
use crate::model::rules::{AGE_COLUMN, Column, NAME_COLUMN, Rules};
use crate::values::age::age;
use crate::values::conditions::HasConditions;
use crate::values::json::{at, ensure_object, fill, fill_number, object_field_mut, or};

/// The API group of both kinds.
pub const GROUP: &str = "flowcontrol.apiserver.k8s.io";
/// The resource of FlowSchemas.
pub const FLOW_SCHEMAS: GroupResource = GroupResource::new(GROUP, "flowschemas");
/// The resource of PriorityLevelConfigurations.
pub const PRIORITY_LEVELS: GroupResource = GroupResource::new(GROUP, "prioritylevelconfigurations");
/// The condition of a FlowSchema that is true if its priority level does not exist.
pub const DANGLING: &str = "Dangling";

const API_VERSION: &str = "flowcontrol.apiserver.k8s.io/v1";

pub(super) fn kinds() -> Vec<Kind> {
    [
        ("FlowSchema", FLOW_SCHEMA),
        ("PriorityLevelConfiguration", PRIORITY_LEVEL),
    ]
    .map(|(name, rules)| Kind {
        subresources: STATUS,
        ..cluster(API_VERSION, name, rules)
    })
    .into()
}

const FLOW_SCHEMA: Rules = Rules {
    default: |schema| fill_number(ensure_object(schema, "spec"), "matchingPrecedence", 1000),
    validate: validate::flow_schema,
    validates_spec_alone: true,
    validate_status: |new, _, problems| validate::status(new, problems),
    columns: &[
        NAME_COLUMN,
        Column::text("PriorityLevel"),
        Column::text("MatchingPrecedence"),
        Column::text("DistinguisherMethod"),
        AGE_COLUMN,
        Column::new("MissingPL", "string", "Whether the priority level does not exist."),
    ],
    cells: |schema, now| {
        let dangling = schema.condition(DANGLING);
        cells![
            schema,
            at(schema, "/spec/priorityLevelConfiguration/name"),
            schema["spec"]["matchingPrecedence"].clone(),
            or(at(schema, "/spec/distinguisherMethod/type"), "<none>"),
            age(schema, now),
            dangling.map_or_else(|| "?".to_owned(), |condition| text_or(&condition["status"], ""))
        ]
    },
    ..Rules::DESCRIBED.with_generation()
};

const PRIORITY_LEVEL: Rules = Rules {
    default: default_priority_level,
    validate: validate::priority_level,
    validates_spec_alone: true,
    validate_status: |new, _, problems| validate::status(new, problems),
    columns: &[
        NAME_COLUMN,
        Column::text("Type"),
        Column::text("NominalConcurrencyShares"),
        Column::text("Queues"),
        Column::text("HandSize"),
        Column::text("QueueLengthLimit"),
        AGE_COLUMN,
    ],
    cells: |level, now| {
        let limited = &level["spec"]["limited"];
        let queuing = &limited["limitResponse"]["queuing"];
        let or_none = |value: &Value| {
            if value.is_null() {
                "<none>".into()
            } else {
                value.clone()
            }
        };
        cells![
            level,
            at(level, "/spec/type"),
            or_none(&limited["nominalConcurrencyShares"]),
            or_none(&queuing["queues"]),
            or_none(&queuing["handSize"]),
            or_none(&queuing["queueLengthLimit"]),
            age(level, now)
        ]
    },
    ..Rules::DESCRIBED.with_generation()
};

/// Applies the defaults of a PriorityLevelConfiguration.
pub fn default_priority_level(level: &mut Value) {
    let spec = ensure_object(level, "spec");
    for (field, shares) in [("exempt", 0), ("limited", 30)] {
        if let Some(part) = object_field_mut(spec, field) {
            fill(part, "nominalConcurrencyShares", shares);
            fill(part, "lendablePercent", 0);
        }
    }
    if let Some(queuing) = spec.pointer_mut("/limited/limitResponse/queuing") {
        for (field, value) in [("queues", 64), ("handSize", 8), ("queueLengthLimit", 50)] {
            fill_number(queuing, field, value);
        }
    }
}
