//! Pods that a ResourceQuota or a LimitRange refuses.

use serde_json::{Value, json};
use trierarch_api::Quantity;
use trierarch_api::json::items;
use trierarch_api::quota::{Amounts, amounts, to_json};

use super::rollout;
use crate::finding::{Cause, Finding, Fix};
use crate::snapshot::item::Item;
use crate::text::{self, between};
use crate::view::{Lookup, View};

/// A bound of a LimitRange that a pod violates.
struct Bound<'a> {
    /// `min`, `max` or `maxLimitRequestRatio`.
    field: &'static str,
    resource: &'a str,
    /// `Container` or `Pod`.
    per: &'a str,
    amount: Quantity,
}

pub(super) fn quantity(value: &Value) -> Option<Quantity> {
    value.as_str()?.parse().ok()
}

pub(super) fn times(amount: Quantity, factor: i64) -> Quantity {
    if amount.is_integer() {
        Quantity::from_units(amount.units().saturating_mul(factor), amount.format())
    } else {
        Quantity::from_millis(amount.millis().saturating_mul(factor))
    }
}

/// Returns a modest amount for a container that has not specified one.
pub(super) fn starting_amount(resource: &str) -> &'static str {
    if resource == "cpu" { "100m" } else { "128Mi" }
}

pub(super) fn exceeded<'a>(view: &View<'a>, controller: &'a Item, error: &str) -> Option<Finding> {
    let name = between(error, "exceeded quota: ", ",")?;
    let [mut requested, mut used, mut hard] =
        ["requested: ", "used: ", "limited: "].map(|label| parse_amounts(error, label));
    match view.get("ResourceQuota", &controller.namespace, name) {
        Lookup::Found(quota) => (used, hard) = (amounts(&quota.status()["used"]), amounts(&quota.spec()["hard"])),
        Lookup::Missing => return None,
        Lookup::Unknown => {}
    }
    let used = |resource: &str| used.get(resource).copied().unwrap_or(Quantity::ZERO);
    requested.retain(|resource, amount| {
        hard.get(resource)
            .is_some_and(|hard| used(resource).plus(*amount) > *hard)
    });
    if requested.is_empty() || rollout::is_making_room(view, view.workload(controller)) {
        return None;
    }
    let present = view
        .children("Pod", controller)
        .iter()
        .filter(|pod| pod.is_active())
        .count();
    let missing = rollout::desired(controller) - i64::try_from(present).ok()?;
    let needed = requested
        .iter()
        .map(|(resource, amount)| (resource.clone(), times(*amount, missing).plus(used(resource))));
    let quota = controller.neighbour("ResourceQuota", name);
    let command = view.patch(&quota, &json!({"spec": {"hard": to_json(&needed.collect())}}));
    let usage = requested
        .keys()
        .map(|resource| format!("{resource} {} of {} used", used(resource), hard[resource]));
    let summary = format!("the quota has no room for another pod: {}", text::list(usage));
    let fix = Fix::new(
        format!(
            "Raise the quota so that it has room for {}.",
            text::count(missing, "more pod")
        ),
        command,
    )
    .warn("The namespace can then use more of the cluster.");
    Some(Finding::new(Cause::QuotaExceeded, quota, summary).fixed_by(fix))
}

/// Parses a list such as `cpu=1,memory=1Gi` that follows a label.
fn parse_amounts(error: &str, label: &str) -> Amounts {
    let entries = between(error, label, " ")
        .unwrap_or_default()
        .split(',')
        .filter_map(|entry| entry.split_once('='));
    entries
        .filter_map(|(resource, amount)| Some((resource.to_owned(), amount.parse().ok()?)))
        .collect()
}

/// Explains a quota that limits a resource which the containers do not specify.
pub(super) fn unspecified<'a>(view: &View<'a>, controller: &'a Item, error: &str) -> Option<Finding> {
    let name = between(error, "failed quota: ", ":")?;
    if view.get("ResourceQuota", &controller.namespace, name).is_missing() {
        return None;
    }
    let fields: Vec<&str> = error
        .split_once("must specify ")?
        .1
        .split("; ")
        .filter_map(|part| part.split(' ').next())
        .collect();
    let fix = view.change_containers(
        controller,
        "Specify them, and adjust the amounts to the program.",
        &|container| {
            let (resources, mut patch) = (&container["resources"], Value::Null);
            for field in &fields {
                let (side, resource) = field.split_once('.').unwrap_or(("requests", field));
                if resources[side][resource].is_null() && resources["limits"][resource].is_null() {
                    patch["resources"][side][resource] = resources["requests"][resource]
                        .as_str()
                        .unwrap_or(starting_amount(resource))
                        .into();
                }
            }
            patch.is_object().then_some(patch)
        },
    );
    let summary = format!(
        "quota {name:?} requires every container to specify {}",
        text::list(&fields)
    );
    Some(Finding::new(Cause::QuotaExceeded, view.workload(controller).reference(), summary).fixed_by(fix))
}

pub(super) fn limit_range<'a>(view: &View<'a>, controller: &'a Item, error: &str) -> Option<Finding> {
    let error = error.trim_matches(['[', ']']);
    let bounds: Vec<Bound<'_>> = error.split(", ").filter_map(Bound::parse).collect();
    let range = match view.list("LimitRange", &controller.namespace) {
        Some(ranges) => ranges
            .iter()
            .find(|range| bounds.iter().any(|bound| bound.is_in(range)))?
            .to_string(),
        None => "a LimitRange".to_owned(),
    };
    let workload = view.workload(controller);
    let is_alone = items(&workload.template()["spec"], "containers").count() == 1;
    let fix = view.change_containers(
        controller,
        "Bring the containers' resources within the range.",
        &|container| {
            let mut resources = container["resources"].clone();
            bounds
                .iter()
                .filter(|bound| bound.per == "Container" || is_alone)
                .for_each(|bound| bound.enforce(&mut resources));
            (resources != container["resources"]).then(|| json!({"resources": resources}))
        },
    );
    Some(
        Finding::new(
            Cause::LimitRangeViolated,
            workload.reference(),
            format!("{range} refuses its pods: {error}"),
        )
        .fixed_by(fix),
    )
}

impl<'a> Bound<'a> {
    fn parse(clause: &'a str) -> Option<Self> {
        let (field, resource, per, amount) = match clause.split(' ').collect::<Vec<_>>()[..] {
            ["maximum", resource, "usage", "per", per, "is", amount, ..] => ("max", resource, per, amount),
            ["minimum", resource, "usage", "per", per, "is", amount, ..] => ("min", resource, per, amount),
            [resource, .., "ratio", "per", per, "is", amount] => ("maxLimitRequestRatio", resource, per, amount),
            _ => return None,
        };
        Some(Self {
            field,
            resource,
            per,
            amount: amount.trim_end_matches('.').parse().ok()?,
        })
    }

    fn is_in(&self, range: &Item) -> bool {
        items(range.spec(), "limits")
            .any(|limit| limit["type"] == self.per && quantity(&limit[self.field][self.resource]) == Some(self.amount))
    }

    /// Changes a container's resources so that they satisfy the bound.
    fn enforce(&self, resources: &mut Value) {
        let [request, limit] = ["requests", "limits"].map(|side| quantity(&resources[side][self.resource]));
        let bound = self.amount;
        let allowed = match self.field {
            "max" => [
                request.map(|request| request.min(bound)),
                Some(limit.unwrap_or(bound).min(bound)),
            ],
            "min" => [
                Some(request.or(limit).unwrap_or(bound).max(bound)),
                limit.map(|limit| limit.max(bound)),
            ],
            _ => [limit.or(request).or(starting_amount(self.resource).parse().ok()); 2],
        };
        for (side, amount) in ["requests", "limits"].into_iter().zip(allowed) {
            if let Some(amount) = amount {
                resources[side][self.resource] = amount.to_string().into();
            }
        }
    }
}
