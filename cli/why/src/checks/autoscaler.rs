//! HorizontalPodAutoscalers that cannot scale.

use serde_json::{Value, json};
use trierarch_api::json::{items, str_field};

use super::delays::{SETTLE_SECONDS, SLOW_SECONDS};
use super::quota::starting_amount;
use crate::finding::{Cause, Finding, Fix};
use crate::snapshot::item::Item;
use crate::snapshot::kinds::WORKLOADS;
use crate::text;
use crate::view::{Lookup, View};

fn target_kind_and_name(autoscaler: &Item) -> Option<(&'static str, &str)> {
    let target = &autoscaler.spec()["scaleTargetRef"];
    Some((
        WORKLOADS.into_iter().find(|kind| target["kind"] == *kind)?,
        str_field(target, "name"),
    ))
}

pub(crate) fn target<'a>(view: &View<'a>, autoscaler: &Item) -> Lookup<&'a Item> {
    target_kind_and_name(autoscaler).map_or(Lookup::Unknown, |(kind, name)| {
        view.get(kind, &autoscaler.namespace, name)
    })
}

pub(crate) fn of_workload<'a>(view: &View<'a>, workload: &Item) -> Vec<&'a Item> {
    let all = view.each("HorizontalPodAutoscaler", &workload.namespace);
    all.filter(|autoscaler| target_kind_and_name(autoscaler) == Some((workload.kind, &workload.name)))
        .collect()
}

pub(super) fn check(view: &View<'_>, autoscaler: &Item) -> Option<Finding> {
    match target(view, autoscaler) {
        Lookup::Found(workload) => items(autoscaler.spec(), "metrics")
            .find_map(|metric| missing_request(view, autoscaler, workload, metric))
            .or_else(|| missing_metric(view, autoscaler)),
        Lookup::Missing => missing_target(view, autoscaler),
        Lookup::Unknown => missing_metric(view, autoscaler),
    }
}

fn missing_request<'a>(view: &View<'a>, autoscaler: &Item, workload: &'a Item, metric: &Value) -> Option<Finding> {
    let source = [&metric["resource"], &metric["containerResource"]]
        .into_iter()
        .find(|source| source["target"]["type"] == "Utilization")?;
    let resource = str_field(source, "name");
    let has_request = |holder: &Value| {
        ["requests", "limits"]
            .iter()
            .any(|side| !holder["resources"][side][resource].is_null())
    };
    let lacks = |container: &Value| {
        source.get("container").is_none_or(|name| *name == container["name"]) && !has_request(container)
    };
    let spec = &workload.template()["spec"];
    let lacking: Vec<&Value> = items(spec, "containers").filter(|container| lacks(container)).collect();
    if lacking.is_empty() || has_request(spec) {
        return None;
    }
    // A LimitRange may add the request to the pods.
    let newest = view.pods_of(workload).into_iter().max_by_key(|pod| &pod.created)?;
    items(newest.spec(), "containers").find(|container| lacks(container))?;
    let fix = view.change_containers(
        workload,
        "Add a request, and adjust it to the program's normal usage.",
        &|container| {
            lacking
                .contains(&container)
                .then(|| json!({"resources": {"requests": {resource: starting_amount(resource)}}}))
        },
    );
    let names = text::list(lacking.iter().map(|container| &container["name"]));
    let summary = format!(
        "autoscaler {:?} cannot scale because container {names} has no {resource} request",
        autoscaler.name
    );
    let finding = Finding::new(Cause::AutoscalerWithoutRequests, workload.reference(), summary).because(format!(
        "The autoscaler's target is {}% of the {resource} request.",
        source["target"]["averageUtilization"]
    ));
    Some(finding.fixed_by(fix))
}

fn missing_target(view: &View<'_>, autoscaler: &Item) -> Option<Finding> {
    let (kind, name) = target_kind_and_name(autoscaler).filter(|_| view.age(&autoscaler.created) >= SETTLE_SECONDS)?;
    view.admit_suspect()?;
    let near = view.nearest(kind, &autoscaler.namespace, name);
    let command = view.set(autoscaler, "/spec/scaleTargetRef/name", near.unwrap_or("NAME").into());
    let summary = format!(
        "its target, the {kind} {name:?}, does not exist{}",
        text::suggestion(near)
    );
    let finding = Finding::new(Cause::AutoscalerFailing, autoscaler.reference(), summary);
    Some(
        finding
            .because(str_field(autoscaler.condition("AbleToScale"), "message"))
            .fixed_by(Fix::new("Correct the target.", command).filling(&["NAME"])),
    )
}

fn missing_metric(view: &View<'_>, autoscaler: &Item) -> Option<Finding> {
    let condition = autoscaler.condition("ScalingActive");
    let message = str_field(condition, "message");
    let has_other_cause = message.contains("missing request") || message.contains("pods might be unready");
    let is_failing = str_field(condition, "reason").starts_with("Failed")
        && view.age(str_field(condition, "lastTransitionTime")) >= SLOW_SECONDS;
    (is_failing && !has_other_cause).then(|| {
        Finding::new(
            Cause::AutoscalerFailing,
            autoscaler.reference(),
            "it cannot read its metric",
        )
        .because(message)
    })
}
