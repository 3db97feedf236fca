//! Validates an applied configuration against a schema, with the same messages as upstream Kubernetes.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value;

use super::{Shape, element};
use crate::model::schema::{Field, ListType, Schema, Type};
use crate::patch::merge::field_set::Element;

/// Validates `config` against `schema`.
///
/// # Errors
/// Returns the validation errors joined in upstream's format, such as `.spec.foo: field not declared in schema`.
pub fn validate(schema: &Schema, config: &Value) -> Result<(), String> {
    let mut errors = Vec::new();
    validate_fields(schema, config, None, &mut errors);
    match errors.as_slice() {
        [] => Ok(()),
        [only] => Err(only.clone()),
        many => Err(std::iter::once("errors:".to_owned())
            .chain(many.iter().map(|each| format!("  {each}")))
            .collect::<Vec<_>>()
            .join("\n")),
    }
}

/// The maximum number of reported errors. `ERRORS_BYTES_MAX` also limits their total size, because one path can be as
/// long as the configuration.
const ERRORS_MAX: usize = 100;
const ERRORS_BYTES_MAX: usize = 64 << 10;

/// The current path of the traversal, as a linked list. It is only formatted when an error is reported.
struct LazyPath<'a> {
    parent: Option<&'a LazyPath<'a>>,
    step: Step<'a>,
}

enum Step<'a> {
    Field(&'a str),
    Item(&'a Element),
}

impl<'a> LazyPath<'a> {
    fn field(parent_path: Option<&'a Self>, name: &'a str) -> Self {
        Self {
            parent: parent_path,
            step: Step::Field(name),
        }
    }
}

impl fmt::Display for LazyPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(parent) = self.parent {
            parent.fmt(f)?;
        }
        match self.step {
            Step::Field(name) => write!(f, ".{name}"),
            Step::Item(element) => f.write_str(&element.to_display()),
        }
    }
}

fn report(out: &mut Vec<String>, path: Option<&LazyPath<'_>>, text: impl FnOnce() -> String) {
    if out.len() < ERRORS_MAX && out.iter().map(String::len).sum::<usize>() < ERRORS_BYTES_MAX {
        out.push(path.map_or_else(String::new, |place| format!("{place}: ")) + &text());
    }
}

fn validate_fields(schema: &Schema, value: &Value, path: Option<&LazyPath<'_>>, out: &mut Vec<String>) {
    let Some(map) = expect_object(value, path, out) else {
        return;
    };
    for (name, value) in map {
        let field_path = LazyPath::field(path, name);
        match schema.field(name) {
            Some(field) => validate_value(&field.kind, Some(field), value, &field_path, out),
            None if schema.open => {}
            None => {
                report(out, Some(&field_path), || "field not declared in schema".to_owned());
                return;
            }
        }
    }
}

fn expect_object<'a>(
    value: &'a Value,
    path: Option<&LazyPath<'_>>,
    out: &mut Vec<String>,
) -> Option<&'a serde_json::Map<String, Value>> {
    match value {
        Value::Null => None,
        Value::Object(map) => Some(map),
        other => {
            report(out, path, || format!("expected map, got &{{{}}}", go_value(other)));
            None
        }
    }
}

fn validate_value(kind: &Type, field: Option<&Field>, value: &Value, path: &LazyPath<'_>, out: &mut Vec<String>) {
    if value.is_null() {
        return;
    }
    match kind.base() {
        Type::Any => {}
        // These unions have no schema in Kubernetes, and published CRDs have duplicate validation rules inside them.
        Type::Struct(reference)
            if reference
                .schema()
                .name
                .starts_with("apiextensions.v1.JSONSchemaPropsOr") => {}
        Type::Struct(reference) => validate_fields(reference.schema(), value, Some(path), out),
        Type::Map(inner) => {
            let Some(map) = expect_object(value, Some(path), out) else {
                return;
            };
            for (name, value) in map {
                validate_value(inner, None, value, &LazyPath::field(Some(path), name), out);
            }
        }
        Type::List(item) => match value {
            Value::Array(list) => validate_items(item, field, list, path, out),
            other => report(out, Some(path), || {
                format!("expected list, got &{{{}}}", go_value(other))
            }),
        },
        Type::Int32 | Type::Int64 | Type::Float64 => {
            if !value.is_number() {
                report(out, Some(path), || {
                    format!("expected numeric (int or float), got {}", go_type(value))
                });
            }
        }
        Type::Bool => {
            if !value.is_boolean() {
                report(out, Some(path), || {
                    format!("expected boolean, got &{{{}}}", go_value(value))
                });
            }
        }
        Type::String | Type::Bytes | Type::Duration => {
            if !value.is_string() {
                report(out, Some(path), || {
                    format!(
                        "expected string, got &value.valueUnstructured{{Value:{}}}",
                        go_syntax(value)
                    )
                });
            }
        }
        _ => {
            if value.is_object() || value.is_array() {
                report(out, Some(path), || {
                    format!("expected any scalar, got &{{{}}}", go_value(value))
                });
            }
        }
    }
}

fn validate_items(item: &Type, field: Option<&Field>, list: &[Value], path: &LazyPath<'_>, out: &mut Vec<String>) {
    let shape = field.map_or(Shape::Leaf, |field| match &field.list {
        ListType::Atomic => Shape::Leaf,
        ListType::Set => Shape::Set,
        ListType::Map(keys) => Shape::Items(item, keys),
    });
    let mut seen = BTreeSet::new();
    for (at, value) in list.iter().enumerate() {
        let name = if matches!(shape, Shape::Leaf) {
            Element::Index(i64::try_from(at).unwrap_or(i64::MAX))
        } else {
            match element(shape, value) {
                Ok(name) => name,
                Err(why) => {
                    report(out, Some(path), || format!("element {at}: {why}"));
                    return;
                }
            }
        };
        if seen.contains(&name) {
            report(out, Some(path), || {
                format!("duplicate entries for key {}", name.to_display())
            });
        }
        validate_value(
            item,
            None,
            value,
            &LazyPath {
                parent: Some(path),
                step: Step::Item(&name),
            },
            out,
        );
        seen.insert(name);
    }
}

/// Formats a value as Go's `%v` does.
fn go_value(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(list) => format!("[{}]", list.iter().map(go_value).collect::<Vec<_>>().join(" ")),
        Value::Object(map) => {
            format!(
                "map[{}]",
                map.iter()
                    .map(|(key, value)| format!("{key}:{}", go_value(value)))
                    .collect::<Vec<_>>()
                    .join(" ")
            )
        }
        other => other.to_string(),
    }
}

/// Formats a value as Go's `%#v` does.
fn go_syntax(value: &Value) -> String {
    match value {
        Value::Null => "interface {}(nil)".to_owned(),
        Value::String(text) => format!("{text:?}"),
        Value::Array(list) => format!(
            "[]interface {{}}{{{}}}",
            list.iter().map(go_syntax).collect::<Vec<_>>().join(", ")
        ),
        Value::Object(map) => format!(
            "map[string]interface {{}}{{{}}}",
            map.iter()
                .map(|(key, value)| format!("{key:?}:{}", go_syntax(value)))
                .collect::<Vec<_>>()
                .join(", ")
        ),
        other => other.to_string(),
    }
}

/// Returns the type name that Go's `%T` prints.
fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_f64() => "float64",
        Value::Number(_) => "int64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}
