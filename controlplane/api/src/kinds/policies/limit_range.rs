//! The defaults and validation of LimitRange.

use serde_json::Value;

use crate::admission::quota::amounts;
use crate::kinds::field::Field;
use crate::kinds::{pod_spec, resource_names};
use crate::values::json::{ensure_object, fill, items_mut};
use crate::values::names;
use crate::values::problem::{Path, Problems};

const LISTS: [&str; 5] = ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"];

pub(crate) fn default(range: &mut Value) {
    for limit in items_mut(ensure_object(range, "spec"), "limits") {
        LISTS.iter().for_each(|list| pod_spec::round_up(limit, list));
        if limit["type"] != "Container" {
            continue;
        }
        for (from, to) in [
            ("max", "default"),
            ("default", "defaultRequest"),
            ("min", "defaultRequest"),
        ] {
            for (name, amount) in limit[from].as_object().cloned().unwrap_or_default() {
                fill(ensure_object(limit, to), &name, amount);
            }
        }
    }
}

pub(crate) fn validate_limit(limit: &Value, path: &Path, problems: &mut Problems) {
    let limit = Field::at(limit, path);
    let kind = limit.get("type").text();
    limit.get("type").check_format(names::qualified_name, problems);
    if names::qualified_name(kind).is_empty()
        && !kind.contains('/')
        && !matches!(kind, "Pod" | "Container" | "PersistentVolumeClaim")
    {
        limit
            .get("type")
            .invalid("must be a standard limit type or fully qualified", problems);
    }
    let format = if matches!(kind, "Pod" | "Container") {
        resource_names::for_container
    } else {
        resource_names::any
    };
    for list in LISTS.into_iter().filter(|list| limit.has(list)) {
        if kind == "Pod" && list.starts_with("default") {
            limit
                .get(list)
                .forbidden("may not be specified when `type` is 'Pod'", problems);
        } else {
            limit
                .entries(list)
                .for_each(|(name, amount)| problems.all_invalid(&amount.path(), name, format(name)));
        }
    }
    if kind == "PersistentVolumeClaim" && !limit.has("min.storage") && !limit.has("max.storage") {
        limit.get("limits").required(
            "either minimum or maximum storage value is required, but neither was provided",
            problems,
        );
    }
    validate_order(limit, problems);
    validate_ratios(limit, problems);
}

fn validate_order(limit: Field<'_, '_>, problems: &mut Problems) {
    // The lower and the higher list with their names in the message, the list in the path, and the list that is shown.
    let pairs = [
        (("min", "min"), ("max", "max"), "min", "min"),
        (
            ("min", "min"),
            ("defaultRequest", "default request"),
            "defaultRequest",
            "defaultRequest",
        ),
        (
            ("defaultRequest", "default request"),
            ("max", "max"),
            "defaultRequest",
            "defaultRequest",
        ),
        (
            ("defaultRequest", "default request"),
            ("default", "default limit"),
            "defaultRequest",
            "defaultRequest",
        ),
        (("min", "min"), ("default", "default"), "default", "min"),
        (("default", "default"), ("max", "max"), "default", "max"),
    ];
    for ((lower, low_name), (higher, high_name), reported, shown) in pairs {
        let highs = amounts(&limit.value[higher]);
        for (name, low) in amounts(&limit.value[lower]) {
            if let Some(high) = highs.get(&name).filter(|high| low > **high) {
                let why = format!("{low_name} value {low} is greater than {high_name} value {high}");
                problems.invalid(
                    &limit.get(reported).path().key(&name),
                    limit.value[shown][&name].clone(),
                    why,
                );
            }
        }
    }
}

fn validate_ratios(limit: Field<'_, '_>, problems: &mut Problems) {
    let [min, max, defaults] = ["min", "max", "default"].map(|list| amounts(&limit.value[list]));
    for (name, field) in limit.entries("maxLimitRequestRatio") {
        let Some(ratio) = field.quantity() else { continue };
        if ratio.millis() < 1000 {
            field.invalid(&format!("ratio {ratio} is less than 1"), problems);
        }
        let (Some(min), Some(max)) = (min.get(name), max.get(name)) else {
            continue;
        };
        if i128::from(ratio.millis()) * i128::from(min.millis()) > i128::from(max.millis()) * 1000 {
            let widest = max.approximate_f64() / min.approximate_f64();
            field.invalid(
                &format!("ratio {ratio} is greater than max/min = {widest:.6}"),
                problems,
            );
        }
    }
    for (name, request) in limit
        .entries("defaultRequest")
        .filter(|(name, _)| !resource_names::allows_overcommit(name))
    {
        if let Some(default) = defaults
            .get(name)
            .filter(|default| request.quantity() != Some(**default))
        {
            let why = format!(
                "default value {default} must equal to defaultRequest value {} in {name}",
                request.text()
            );
            request.invalid(&why, problems);
        }
    }
}
