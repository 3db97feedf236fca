//! The checks. Each is a pure function that looks at one object through a [`View`] and returns findings.
//!
//! A check starts from the object's present state. Events only explain that state, because they outlive the problem.
//! A summary must not name a pod or a time, because findings with equal summaries are merged.

mod admission;
pub(crate) mod autoscaler;
pub(crate) mod budget;
pub(crate) mod claim;
pub(crate) mod finalizers;
pub(crate) mod masters;
pub(crate) mod node;
pub(crate) mod pod;
mod quota;
pub(crate) mod traffic;
mod workload;

use crate::finding::{Finding, Scope};
use crate::snapshot::item::Item;
use crate::snapshot::kinds::WORKLOADS;
use crate::view::View;

/// How long a state may last that controllers normally end at once.
const SETTLE_SECONDS: i64 = 5;
/// How long a step may take without any sign of failure before it is reported.
const SLOW_SECONDS: i64 = 60;

/// Returns how long a state may last that is also part of a slow start or clean-up. A user who names an object
/// already suspects a problem, so the state is reported sooner.
fn grace_seconds(view: &View<'_>) -> i64 {
    if matches!(view.scope, Scope::Object(_)) {
        SETTLE_SECONDS
    } else {
        SLOW_SECONDS
    }
}

/// Checks one object. Pods are checked only for finalizers, because [`pod::check`] takes them in groups.
pub(crate) fn check<'a>(view: &View<'a>, item: &'a Item) -> Vec<Finding> {
    let finding = match item.kind {
        "Namespace" if item.deleted.is_some() => return finalizers::check_namespace(view, item.json()),
        _ if item.deleted.is_some() => finalizers::check(view, item),
        "Service" => return traffic::service::check(view, item),
        "Ingress" => return traffic::ingress::check(view, item),
        "Node" => return node::check_all(view, item),
        "PersistentVolumeClaim" => claim::check(view, item),
        "PodDisruptionBudget" => budget::check(view, item),
        "HorizontalPodAutoscaler" => autoscaler::check(view, item),
        kind if WORKLOADS.contains(&kind) => workload::check(view, item),
        _ => None,
    };
    finding
        .into_iter()
        .chain(traffic::policy::check_dns(view, item))
        .collect()
}
