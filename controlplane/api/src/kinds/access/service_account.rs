//! The ServiceAccount kind.

use serde_json::Value;

use crate::model::rules::Rules;
use crate::values::json::{has, items_mut};

/// The rules for ServiceAccount.
pub const RULES: Rules = Rules {
    prepare_create: |account, _| keep_only_secret_names(account),
    prepare_update: |account, _, _| keep_only_secret_names(account),
    warnings,
    ..Rules::PLAIN
};

fn keep_only_secret_names(account: &mut Value) {
    for reference in items_mut(account, "secrets").filter_map(Value::as_object_mut) {
        reference.retain(|field, _| field == "name");
    }
}

fn warnings(account: &Value) -> Vec<String> {
    const KEY: &str = "kubernetes.io/enforce-mountable-secrets";
    const WHY: &str = "deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets";
    Vec::from_iter(has(&account["metadata"]["annotations"], KEY).then(|| format!("metadata.annotations[{KEY}]: {WHY}")))
}
