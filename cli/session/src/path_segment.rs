//! The names that become part of a URL path.

use std::fmt;
use std::ops::Deref;

use anyhow::{bail, ensure};
use serde_json::Value;
use trierarch_api::json::at;
use trierarch_api::names;

/// The name of one object. It is never empty, `.` or `..`, which would address the collection or the namespace.
#[derive(Clone, PartialEq, Eq)]
pub struct Name(String);

impl Name {
    /// Validates a name.
    ///
    /// # Errors
    /// Returns an error, worded as in kubectl, if no object can have this name.
    pub fn new(text: &str) -> anyhow::Result<Self> {
        check("resource name", text)?;
        Ok(Self(text.to_owned()))
    }

    /// Returns the name of an object.
    ///
    /// # Errors
    /// Returns the same errors as [`Name::new`].
    pub fn of(object: &Value) -> anyhow::Result<Self> {
        Self::new(at(object, "/metadata/name"))
    }
}

impl Deref for Name {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&self.0)
    }
}

// Messages quote a name with `{:?}`.
impl fmt::Debug for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}", self.0)
    }
}

/// Checks that a namespace is exactly one segment of a path, even without escaping.
///
/// # Errors
/// Returns an error that names the namespace.
pub fn check_namespace(namespace: &str) -> anyhow::Result<()> {
    if let Some(letter) = namespace
        .chars()
        .find(|letter| "?#\\".contains(*letter) || letter.is_control())
    {
        bail!("invalid namespace {namespace:?}: [may not contain {letter:?}]");
    }
    check("namespace", namespace)
}

/// Returns what `--subresource` appends to the path of an object.
///
/// # Errors
/// Returns an error if the value is not one segment of a path.
pub fn subresource_suffix(subresource: Option<&str>) -> anyhow::Result<String> {
    let Some(subresource) = subresource.filter(|text| !text.is_empty()) else {
        return Ok(String::new());
    };
    check("subresource", subresource)?;
    Ok(format!("/{}", escape(subresource)))
}

/// Percent-encodes a URL path segment or query value.
pub fn escape(text: &str) -> String {
    let mut out = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            out.push(char::from(byte));
        } else {
            out.push_str(&format!("%{byte:02X}"));
        }
    }
    out
}

fn check(what: &str, text: &str) -> anyhow::Result<()> {
    ensure!(!text.is_empty(), "{what} may not be empty");
    let problems = names::path_segment(text);
    ensure!(problems.is_empty(), "invalid {what} {text:?}: [{}]", problems.join(" "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_leave_its_segment() {
        for text in [".", "..", "a/b", "%2e"] {
            assert!(Name::new(text).is_err() && check_namespace(text).is_err(), "{text}");
            assert!(subresource_suffix(Some(text)).is_err(), "{text}");
        }
        for namespace in ["", "a?b", "a#b", "\n"] {
            assert!(check_namespace(namespace).is_err(), "{namespace:?}");
        }
        assert!(Name::new("").is_err() && Name::new("system:node").is_ok());
        assert_eq!(subresource_suffix(Some("a?b")).unwrap(), "/a%3Fb");
    }
}
