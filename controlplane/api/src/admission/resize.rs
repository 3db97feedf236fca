//! The `PodResizeValidator` admission plugin, which refuses a resize that the pod's node can never carry out.

use serde_json::Value;

use super::quota::amounts;
use crate::contracts::pod_resources::{Side, total};
use crate::model::kind::GroupResource;
use crate::model::snapshot::Snapshot;
use crate::model::status::{ApiError, Cause};
use crate::values::json::{at, str_field};
use crate::values::quantity::Quantity;

/// Checks an update of the `resize` subresource against the pod's node.
///
/// # Errors
/// Returns 403 if the node does not exist, or has less CPU or memory in all than the pod requests.
pub fn check(snapshot: &dyn Snapshot, new: &Value, old: &Value) -> Result<(), ApiError> {
    let node_name = str_field(&new["spec"], "nodeName");
    if node_name.is_empty() || new["spec"] == old["spec"] {
        return Ok(());
    }
    let forbidden = |why: &str| ApiError::forbidden(&GroupResource::new("", "pods"), at(new, "/metadata/name"), why);
    let node = snapshot
        .get(&GroupResource::new("", "nodes"), "", node_name)
        .ok_or_else(|| forbidden(&format!("node {node_name:?} not found")))?;
    let lacking = shortages(&new["spec"], &node.value()["status"]["allocatable"]);
    if lacking.is_empty() {
        return Ok(());
    }
    let mut error = forbidden(&format!(
        "node didn't have enough allocatable resources: {}",
        lacking.join("; ")
    ));
    error.causes.push(Cause {
        reason: "NodeCapacity".to_owned(),
        message: String::new(),
        field: String::new(),
    });
    Err(error)
}

fn shortages(spec: &Value, allocatable: &Value) -> Vec<String> {
    let allocatable = amounts(allocatable);
    let shortage = |name: &str, unit: fn(Quantity) -> i64| {
        let requested = unit(total(spec, Side::Requests, name));
        let allocatable = allocatable.get(name).copied().map_or(0, unit);
        (requested > allocatable).then(|| format!("{name}, requested: {requested}, allocatable: {allocatable}"))
    };
    shortage("cpu", Quantity::millis)
        .into_iter()
        .chain(shortage("memory", Quantity::units))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn requests_and_overhead_must_fit_the_node() {
        let container = json!({"resources": {"requests": {"cpu": "1", "memory": "1Ki"}}});
        let spec = json!({"containers": [container, container], "overhead": {"cpu": "100m"}});
        assert_eq!(
            shortages(&spec, &json!({"cpu": "2", "memory": "2Ki"})),
            ["cpu, requested: 2100, allocatable: 2000"]
        );
    }
}
