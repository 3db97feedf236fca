//! A CustomResourceDefinition without its schemas.

use serde::Deserialize;
use serde_json::Value;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Definition {
    pub spec: Spec,
    pub status: Status,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Spec {
    pub group: String,
    pub scope: String,
    pub names: Value,
    pub conversion: Value,
    pub versions: Vec<Version>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Version {
    pub name: String,
    pub served: bool,
    pub storage: bool,
    pub deprecated: bool,
    pub deprecation_warning: Option<String>,
    pub subresources: Value,
    pub additional_printer_columns: Vec<Value>,
    pub selectable_fields: Vec<Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    pub accepted_names: Value,
    pub conditions: Value,
}

/// Returns a version's priority; greater is preferred. GA ranks above beta and beta above alpha, then higher numbers
/// win. Names in any other format rank last.
pub fn version_rank(version: &str) -> Option<(u8, u32, u32)> {
    let rest = version.strip_prefix('v')?;
    let staged = (0..)
        .zip(["alpha", "beta"])
        .find_map(|(stage, word)| Some((stage, rest.split_once(word)?)));
    let (stage, (major, minor)) = staged.unwrap_or((2, (rest, "0")));
    Some((stage, major.parse().ok()?, minor.parse().ok()?))
}
