//! The names of compute resources and quota resources, and the amounts that each allows.

use serde_json::Value;

use crate::values::names;
use crate::values::problem::{Path, Problems};
use crate::values::quantity::Quantity;

/// The standard resources that count objects.
const OBJECT_COUNTS: [&str; 9] = [
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

pub(crate) fn is_huge_pages(name: &str) -> bool {
    name.starts_with("hugepages-")
}

fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

fn is_extended(name: &str) -> bool {
    !is_native(name) && !name.starts_with("requests.") && names::qualified_name(&format!("requests.{name}")).is_empty()
}

/// Returns whether a request may be lower than the limit.
pub(crate) fn allows_overcommit(name: &str) -> bool {
    is_native(name) && !is_huge_pages(name)
}

fn is_standard_for_containers(name: &str) -> bool {
    matches!(name, "cpu" | "memory" | "ephemeral-storage") || is_huge_pages(name)
}

pub(crate) fn is_standard_for_quota(name: &str) -> bool {
    is_standard_for_containers(name.strip_prefix("requests.").unwrap_or(name))
        || matches!(
            name,
            "limits.cpu" | "limits.memory" | "limits.ephemeral-storage" | "requests.storage"
        )
        || OBJECT_COUNTS.contains(&name)
}

/// Validates the name of any resource.
pub(crate) fn any(name: &str) -> Vec<String> {
    let mut errors = names::qualified_name(name);
    if errors.is_empty() && !name.contains('/') && !is_standard_for_quota(name) && name != "storage" {
        errors.push("must be a standard resource type or fully qualified".to_owned());
    }
    errors
}

/// Validates the name of a container's resource.
pub(crate) fn for_container(name: &str) -> Vec<String> {
    let mut errors = any(name);
    if !name.contains('/') && !is_standard_for_containers(name) {
        errors.push("must be a standard resource for containers".to_owned());
    } else if !is_native(name) && !is_extended(name) {
        errors.push("doesn't follow extended resource name standard".to_owned());
    }
    errors
}

pub(crate) fn validate_amount(name: &str, amount: Quantity, path: &Path, problems: &mut Problems) {
    if amount.is_negative() {
        problems.invalid(path, amount.to_string(), "must be greater than or equal to 0");
    }
    if !amount.is_integer() && (OBJECT_COUNTS.contains(&name) || is_extended(name)) {
        problems.invalid(path, amount.to_string(), "must be an integer");
    }
}

/// Rounds the amounts in the resource lists `object[holder][list]` up to thousandths.
pub(crate) fn round_up(object: &mut Value, holder: &str, lists: &[&str]) {
    if let Some(holder) = object.get_mut(holder) {
        lists
            .iter()
            .for_each(|list| crate::kinds::pod_spec::round_up(holder, list));
    }
}
