//! Updates an entry of `status.conditions`.

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::json::{items_mut, push};

use crate::events::seconds;

/// Sets a condition in `status` and returns it. `lastTransitionTime` is updated only if the condition's status changes.
pub(crate) fn set<'a>(
    status: &'a mut Value,
    name: &str,
    is_true: bool,
    (reason, message): (&str, &str),
    now: Timestamp,
) -> &'a mut Value {
    if !items_mut(status, "conditions").any(|existing| existing["type"] == name) {
        push(status, "conditions", json!({"type": name}));
    }
    let condition = items_mut(status, "conditions")
        .find(|existing| existing["type"] == name)
        .expect("the status is a JSON object, so the condition was added above");
    let state = if is_true { "True" } else { "False" };
    if condition["status"] != state {
        condition["status"] = state.into();
        condition["lastTransitionTime"] = seconds(now).into();
    }
    condition["reason"] = reason.into();
    condition["message"] = message.into();
    condition
}
