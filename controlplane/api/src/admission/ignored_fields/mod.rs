//! Warns about fields of pods, Services, nodes and volumes that are accepted but have no effect.

mod add_ons;
mod addresses;
mod table;
#[cfg(test)]
mod tests;

use serde_json::Value;

use crate::address_range::AddressRange;
use crate::model::kind::Kind;
use crate::model::schema::{self, Schema, Type};
use crate::model::snapshot::Snapshot;

/// The maximum number of warnings for one object.
const WARNINGS_MAX: usize = 32;

/// The top-level fields that are searched. The last two belong to a StorageClass.
const PARTS: [&str; 4] = ["spec", "template", "parameters", "provisioner"];

/// One step of the path to a field.
enum Step<'a> {
    Field(&'a str),
    Index(usize),
}

#[derive(Default)]
struct Search<'a> {
    path: Vec<Step<'a>>,
    warnings: Vec<String>,
    /// The cluster's objects, if they are known.
    cluster: Option<&'a dyn Snapshot>,
}

/// Returns a warning for each field without effect in `object`. A spec or template that is the same as in `old` is
/// skipped. Pass null as `old` for a new object.
pub fn warnings(kind: &Kind, object: &Value, old: &Value) -> Vec<String> {
    search(kind, object, old, None)
}

/// Like [`warnings`], but without those for fields that the settings in `cluster` give an effect.
pub fn warnings_in(cluster: &dyn Snapshot, kind: &Kind, object: &Value, old: &Value) -> Vec<String> {
    search(kind, object, old, Some(cluster))
}

fn search(kind: &Kind, object: &Value, old: &Value, cluster: Option<&dyn Snapshot>) -> Vec<String> {
    let mut search = Search {
        cluster,
        ..Search::default()
    };
    if kind.custom.is_none() && matches!(&*kind.group, "" | "apps" | "batch" | "storage.k8s.io") {
        for name in PARTS.into_iter().filter(|name| object[name] != old[name]) {
            search.visit_field(&schema::of(kind), name, &object[name], object);
        }
    }
    search.warnings.extend(addresses::warnings(kind, object, old, cluster));
    search.warnings.extend(add_ons::warnings(kind, object, old));
    search.warnings
}

impl<'a> Search<'a> {
    fn visit_field(&mut self, schema: &Schema, name: &'a str, value: &'a Value, parent: &Value) {
        if is_empty(value) || self.warnings.len() == WARNINGS_MAX {
            return;
        }
        self.path.push(Step::Field(name));
        if let Some(reason) = table::reason(schema.short_name(), name, parent) {
            let has_range = |cluster| !AddressRange::of(cluster).is_empty();
            if name != "loadBalancerIP" || !self.cluster.is_some_and(has_range) {
                self.warn(reason);
            }
        } else if (value.is_object() || value.is_array())
            && let Some(field) = schema.field(name)
        {
            self.visit_value(&field.kind, value);
        }
        self.path.pop();
    }

    fn visit_value(&mut self, value_type: &Type, value: &'a Value) {
        match (value_type.base(), value) {
            (Type::Struct(reference), Value::Object(members)) => {
                for (name, member) in members {
                    self.visit_field(reference.schema(), name, member, value);
                }
            }
            (Type::List(item_type), Value::Array(items)) => {
                for (index, item) in items.iter().enumerate() {
                    self.path.push(Step::Index(index));
                    self.visit_value(item_type, item);
                    self.path.pop();
                }
            }
            _ => {}
        }
    }

    fn warn(&mut self, reason: &str) {
        let format_step = |step: &Step<'_>| match step {
            Step::Field(name) => format!(".{name}"),
            Step::Index(index) => format!("[{index}]"),
        };
        let path: String = self.path.iter().map(format_step).collect();
        self.warnings.push(format!(
            "{}: this cluster does not {reason}",
            path.trim_start_matches('.')
        ));
    }
}

/// Returns whether a value requests nothing. Many Helm charts write `seLinuxOptions: {}`.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Bool(true) | Value::Number(_) => false,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
    }
}
