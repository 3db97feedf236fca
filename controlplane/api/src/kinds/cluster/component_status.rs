//! ComponentStatus. The API server computes these objects for each request and does not store them.

use crate::kinds::row::{cells, cluster};
use crate::model::kind::{Kind, Verb};
use crate::model::rules::{Column, NAME_COLUMN, Rules};
use crate::values::json::str_field;

const RULES: Rules = Rules {
    deprecated: "v1 ComponentStatus is deprecated in v1.19+",
    columns: &[
        NAME_COLUMN,
        Column::text("Status"),
        Column::text("Message"),
        Column::text("Error"),
    ],
    cells: |component, _| {
        let health = &component["conditions"][0];
        let status = if health["status"] == "True" {
            "Healthy"
        } else {
            "Unhealthy"
        };
        cells![
            component,
            status,
            str_field(health, "message"),
            str_field(health, "error")
        ]
    },
    ..Rules::PLAIN
};

pub(crate) fn kinds() -> Vec<Kind> {
    vec![Kind {
        short_names: &["cs"],
        verbs: &[Verb::Get, Verb::List],
        ..cluster("v1", "ComponentStatus", RULES)
    }]
}
