//! Helpers for defining a built-in kind and its table columns.

use serde_json::Value;

use crate::constraints::Checker;
use crate::model::kind::{Kind, Scope, Subresource};
use crate::model::rules::{Column, Rules};
use crate::values::conditions::HasConditions;
use crate::values::json::{at, or};

pub(super) const STATUS: &[Subresource] = &[Subresource::Status];
pub(super) const SELECTOR: (&str, Checker) = ("meta.v1.LabelSelector", super::scheduling_validate::label_selector);
pub(super) const CONTAINERS_COLUMN: Column =
    Column::wide("Containers", "string", "Names of the containers in the template.");
pub(super) const IMAGES_COLUMN: Column = Column::wide("Images", "string", "Images in the template.");
pub(super) const SELECTOR_COLUMN: Column =
    Column::wide("Selector", "string", "The label selector for the managed pods.");
pub(super) const CREATED_COLUMN: Column = Column::new("Created At", "date", "");

/// Returns a namespaced kind whose singular and plural names are derived from `kind`.
pub(super) fn namespaced(api_version: &'static str, kind: &'static str, rules: Rules) -> Kind {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let singular = kind.to_lowercase();
    let plural = match singular.strip_suffix('y') {
        Some(stem) => format!("{stem}ies"),
        None if singular.ends_with('s') => format!("{singular}es"),
        None => format!("{singular}s"),
    };
    Kind {
        plural: plural.into(),
        singular: singular.into(),
        rules,
        ..Kind::namespaced(group, version, kind, "", "")
    }
}

pub(super) fn cluster(api_version: &'static str, kind: &'static str, rules: Rules) -> Kind {
    Kind {
        scope: Scope::Cluster,
        ..namespaced(api_version, kind, rules)
    }
}

/// Builds the table cells of an object: its name, followed by the given cells.
macro_rules! cells {
    ($object:expr, $($cell:expr),* $(,)?) => {
        vec![serde_json::Value::from($crate::json::at($object, "/metadata/name")), $(serde_json::Value::from($cell)),*]
    };
}
pub(super) use cells;

/// Formats a number or string, or returns `placeholder` if the value is missing.
pub(super) fn text_or(value: &Value, placeholder: &str) -> String {
    or(&crate::values::json_path::text(value), placeholder).to_owned()
}

pub(super) fn join_or<'a>(texts: impl Iterator<Item = &'a str>, placeholder: &str) -> String {
    or(&texts.collect::<Vec<_>>().join(","), placeholder).to_owned()
}

/// Returns the first of the condition types `names` whose status is `True`.
pub(super) fn first_true_condition<'a>(object: &Value, names: &[&'a str]) -> Option<&'a str> {
    names.iter().copied().find(|name| object.is_condition_true(name))
}

/// Appends " (default)" to the name cell if the class has `annotation` set to "true".
pub(super) fn mark_default_class(mut cells: Vec<Value>, class: &Value, annotation: &str) -> Vec<Value> {
    if class["metadata"]["annotations"][annotation] == "true" {
        cells[0] = format!("{} (default)", at(class, "/metadata/name")).into();
    }
    cells
}
