//! The `LimitRanger` admission plugin: sets default container resources and enforces the bounds for containers, pods
//! and claims.

use std::sync::Arc;

use serde_json::Value;

use super::forbidden;
use crate::admission::quota::{Amounts, amounts};
use crate::contracts::pod_resources::{Side, totals_without_overhead};
use crate::model::kind::{GroupResource, Kind};
use crate::model::snapshot::Snapshot;
use crate::model::status::ApiError;
use crate::values::json::{at, ensure_object, has, items, items_mut, members, set, str_field};

const CONTAINER_LISTS: [(&str, &str); 2] = [("containers", "container"), ("initContainers", "init container")];
const RESOURCE_FIELDS: [&str; 2] = ["requests", "limits"];
const VIOLATIONS_MAX: usize = 100;

fn ranges(snapshot: &dyn Snapshot, object: &Value) -> Vec<Arc<Value>> {
    snapshot
        .list(
            &GroupResource::new("", "limitranges"),
            Some(at(object, "/metadata/namespace")),
        )
        .iter()
        .map(|range| range.value())
        .collect()
}

pub fn fill(snapshot: &dyn Snapshot, pod: &mut Value) {
    let mut applied = Vec::new();
    for limit in ranges(snapshot, pod)
        .iter()
        .flat_map(|range| items(&range["spec"], "limits"))
        .filter(|limit| limit["type"] == "Container")
    {
        for (list, container_noun) in CONTAINER_LISTS {
            for container in items_mut(ensure_object(pod, "spec"), list) {
                for (default_field, side, field_noun) in [
                    ("defaultRequest", "requests", "request"),
                    ("default", "limits", "limit"),
                ] {
                    let missing: Vec<&str> = members(limit, default_field)
                        .map(|(name, _)| name.as_str())
                        .filter(|name| !has(&container["resources"][side], name))
                        .collect();
                    missing.iter().for_each(|name| {
                        set(
                            ensure_object(ensure_object(container, "resources"), side),
                            name,
                            limit[default_field][name].clone(),
                        )
                    });
                    applied.extend((!missing.is_empty()).then(|| {
                        format!(
                            "{} {field_noun} for {container_noun} {}",
                            missing.join(", "),
                            str_field(container, "name")
                        )
                    }));
                }
            }
        }
    }
    if !applied.is_empty() {
        set(
            ensure_object(ensure_object(pod, "metadata"), "annotations"),
            "kubernetes.io/limit-ranger",
            format!("LimitRanger plugin set: {}", applied.join("; ")),
        );
    }
}

/// Checks a pod or claim against the LimitRanges of its namespace.
///
/// # Errors
/// Returns 403 with a list of the violated bounds.
pub fn check(snapshot: &dyn Snapshot, kind: &Kind, object: &Value) -> Result<(), ApiError> {
    if !kind.group.is_empty() || !matches!(&*kind.plural, "pods" | "persistentvolumeclaims") {
        return Ok(());
    }
    let (spec, mut violations) = (&object["spec"], Vec::new());
    for limit in ranges(snapshot, object)
        .iter()
        .flat_map(|range| items(&range["spec"], "limits"))
    {
        match (str_field(limit, "type"), &*kind.kind) {
            ("Container", "Pod") => {
                for container in CONTAINER_LISTS.iter().flat_map(|(list, _)| items(spec, list)) {
                    check_bounds(
                        limit,
                        &RESOURCE_FIELDS.map(|side| amounts(&container["resources"][side])),
                        &mut violations,
                    );
                }
            }
            ("Pod", "Pod") => check_bounds(
                limit,
                &[Side::Requests, Side::Limits].map(|side| totals_without_overhead(spec, side)),
                &mut violations,
            ),
            (limit_type, kind) if limit_type == kind => check_bounds(
                limit,
                &[amounts(&spec["resources"]["requests"]), Amounts::new()],
                &mut violations,
            ),
            _ => {}
        }
    }
    match violations.as_slice() {
        [] => Ok(()),
        [only] => Err(forbidden(kind, object, only)),
        many => Err(forbidden(kind, object, &format!("[{}]", many.join(", ")))),
    }
}

fn check_bounds(item: &Value, [requests, limits]: &[Amounts; 2], violations: &mut Vec<String>) {
    let limit_type = str_field(item, "type");
    for (field, bound_name) in [("min", "minimum"), ("max", "maximum")] {
        for (name, bound) in amounts(&item[field]) {
            let mut sides = [("request", requests.get(&name)), ("limit", limits.get(&name))];
            if field == "max" && limit_type != "PersistentVolumeClaim" {
                sides.reverse();
            }
            let out_of_bounds = sides.iter().find_map(|(side, amount)| {
                Some((
                    side,
                    amount.filter(|amount| {
                        if field == "min" {
                            **amount < bound
                        } else {
                            **amount > bound
                        }
                    })?,
                ))
            });
            let message_suffix = match (sides[0], out_of_bounds) {
                ((side, None), _) => format!(".  No {side} is specified"),
                (_, Some((side, amount))) => format!(", but {side} is {amount}"),
                _ => continue,
            };
            violations.push(format!(
                "{bound_name} {name} usage per {limit_type} is {bound}{message_suffix}"
            ));
        }
    }
    for (name, bound) in amounts(&item["maxLimitRequestRatio"]) {
        let reason = match [requests, limits].map(|side| {
            side.get(&name)
                .filter(|amount| !amount.is_zero())
                .map(|amount| amount.millis() as f64)
        }) {
            [None, _] => "no request is specified or request is 0".to_owned(),
            [_, None] => "no limit is specified or limit is 0".to_owned(),
            [Some(request), Some(limit)] if limit / request > bound.approximate_f64() => {
                format!("provided ratio is {:.6}", limit / request)
            }
            _ => continue,
        };
        violations.push(format!(
            "{name} max limit to request ratio per {limit_type} is {bound}, but {reason}"
        ));
    }
    violations.truncate(VIOLATIONS_MAX);
}
