//! Reads fields so that a value of the wrong type is never taken for an absent one, whose default may permit more.

use serde_json::Value;
use trierarch_api::json::str_field;

use crate::input::Name;

/// The reason and the message of a condition that reports a fault.
#[derive(Clone, Debug)]
pub(crate) struct Problem {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Problem {
    pub(crate) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            reason,
            message: message.into(),
        }
    }

    pub(crate) fn unsupported(field: &str, value: &Value) -> Self {
        Self::new(
            "UnsupportedValue",
            format!("{field} is invalid or not supported: {value}"),
        )
    }
}

/// Returns `default` for an absent field. For another type it returns text that no name, path or header can have.
pub(crate) fn text_or<'a>(object: &'a Value, key: &str, default: &'a str) -> &'a str {
    match &object[key] {
        Value::Null => default,
        other => other.as_str().unwrap_or("\n"),
    }
}

pub(crate) fn list<'a>(object: &'a Value, key: &str) -> Result<&'a [Value], Problem> {
    match &object[key] {
        Value::Null => Ok(&[]),
        Value::Array(items) => Ok(items),
        other => Err(Problem::unsupported(key, other)),
    }
}

pub(crate) fn count_or(object: &Value, key: &str, default: u32) -> Result<u32, Problem> {
    let value = &object[key];
    let count = if value.is_null() {
        Some(default)
    } else {
        value.as_u64().and_then(|count| count.try_into().ok())
    };
    count.ok_or_else(|| Problem::unsupported(key, value))
}

pub(crate) fn port(value: &Value) -> Option<u16> {
    value.as_u64()?.try_into().ok().filter(|port| *port > 0)
}

/// Checks a field if it is present.
pub(crate) fn check(object: &Value, key: &str, is_valid: impl FnOnce(&Value) -> bool) -> Result<(), Problem> {
    let value = &object[key];
    if value.is_null() || is_valid(value) {
        Ok(())
    } else {
        Err(Problem::unsupported(key, value))
    }
}

pub(crate) fn check_text(object: &Value, key: &str, is_valid: impl FnOnce(&str) -> bool) -> Result<(), Problem> {
    check(object, key, |value| value.as_str().is_some_and(is_valid))
}

pub(crate) fn check_items(object: &Value, key: &str, mut is_valid: impl FnMut(&Value) -> bool) -> Result<(), Problem> {
    let invalid = list(object, key)?.iter().find(|item| !is_valid(item));
    invalid.map_or(Ok(()), |item| Err(Problem::unsupported(key, item)))
}

/// Refuses TLS options. They belong to other implementations, where some of them require client certificates.
pub(crate) fn check_no_options(object: &Value) -> Result<(), Problem> {
    check(object, "options", |options| {
        options.as_object().is_some_and(|all| all.is_empty())
    })
}

/// Returns whether the text can be a method or the name of a header.
pub(crate) fn is_token(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte))
}

/// Returns the key that orders objects by precedence. The API compares `NAMESPACE/NAME` as one string.
pub(crate) fn precedence(object: &Value) -> (&str, String) {
    (
        str_field(&object["metadata"], "creationTimestamp"),
        Name::of(object).to_string(),
    )
}
