//! Helpers for controllers that own pods or other objects: list, adopt and release the children, build one from a
//! template, and create or delete one with an Event.

use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::json::at;
use trierarch_api::{GroupResource, LabelSelector, Object, Snapshot};

use crate::action::{Action, Plan, Report, Reports, controller_reference};
use crate::replica_set::{adopt, release};

/// The maximum number of writes of one type in a plan. The remaining writes follow in the next plan.
pub(crate) const BURST: usize = 500;

pub(crate) fn selector(owner: &Object) -> LabelSelector {
    LabelSelector::from_json(&owner.value()["spec"]["selector"]).unwrap_or_else(|_unreadable| LabelSelector::nothing())
}

/// The result of [`selector`], kept with the owner.
pub(crate) struct OwnerSelector(pub(crate) LabelSelector);

impl OwnerSelector {
    pub(crate) fn of(owner: &Object) -> Arc<Self> {
        owner.derived(|| Self(selector(owner)))
    }
}

/// Returns the objects that `owner` controls, that match its selector and for which `filter` returns true.
///
/// # Errors
/// Returns a plan that must be performed first if any objects need to be adopted or released.
pub(crate) fn claim(
    view: &dyn Snapshot,
    owner: &Object,
    resource: &GroupResource,
    filter: &dyn Fn(&Object) -> bool,
) -> Result<Vec<Arc<Object>>, Box<Plan>> {
    let (selector, mut owned, mut actions) = (selector(owner), Vec::new(), Vec::new());
    for child in crate::index::claimable(view, resource, owner) {
        let is_controlled = child.controller().map(|controller| controller.uid == owner.uid);
        if is_controlled == Some(false) {
            continue;
        }
        match (is_controlled, selector.matches(&child.labels) && filter(&child)) {
            (Some(true), true) => owned.push(child),
            _ if owner.deletion_timestamp.is_some() => {}
            (Some(true), false) => actions.push(release(&child, owner)),
            (None, true) if child.deletion_timestamp.is_none() => actions.push(adopt(&child, owner)),
            _ => {}
        }
    }
    if actions.is_empty() {
        Ok(owned)
    } else {
        Err(Box::new(actions.into()))
    }
}

/// Builds an object with the labels, annotations, finalizers and spec of a template, with `owner` as its controller.
pub(crate) fn from_template(owner: &Object, template: &Value, name: &str) -> Value {
    let mut metadata =
        json!({"name": name, "namespace": owner.namespace, "ownerReferences": [controller_reference(owner)]});
    for field in ["labels", "annotations", "finalizers"] {
        trierarch_api::rules::copy_field(&mut metadata, &template["metadata"], field);
    }
    json!({"metadata": metadata, "spec": template["spec"]})
}

pub(crate) fn pod(owner: &Object, template: &Value, prefix: &str, name: &str) -> Value {
    let mut pod = from_template(owner, template, name);
    pod["metadata"]["generateName"] = prefix.into();
    pod
}

pub(crate) fn create(owner: &Object, resource: GroupResource, object: Value) -> Action {
    let message = format!(
        "Created {}: {}",
        resource.resource.trim_end_matches('s'),
        at(&object, "/metadata/name")
    );
    let reports = Reports {
        success: Some(Report::normal(owner, "SuccessfulCreate", message)),
        failure: Some(Report::warning(owner, "FailedCreate", "Error creating: ".to_owned())),
    };
    Action::Create {
        resource,
        namespace: owner.namespace.clone(),
        object,
        reports,
    }
}

pub(crate) fn delete(owner: &Object, child: &Object) -> Action {
    let mut action = Action::delete_with_dependents(child);
    if let Action::Delete { reports, .. } = &mut action {
        reports.success = Some(Report::normal(
            owner,
            "SuccessfulDelete",
            format!("Deleted {}: {}", child.kind.singular, child.name),
        ));
        reports.failure = Some(Report::warning(owner, "FailedDelete", "Error deleting: ".to_owned()));
    }
    action
}

/// Resolves a value that is a number or a percentage of `total`. Percentages are rounded up.
pub(crate) fn int_or_percent(value: &Value, total: usize) -> Option<usize> {
    as_count(value).or_else(|| Some(percent(value)?.saturating_mul(total).div_ceil(100)))
}

/// Returns a number, or a percentage of `total` rounded down.
pub(crate) fn int_or_percent_rounded_down(value: &Value, total: usize) -> Option<usize> {
    as_count(value).or_else(|| Some(percent(value)?.saturating_mul(total) / 100))
}

fn percent(value: &Value) -> Option<usize> {
    value.as_str()?.strip_suffix('%')?.parse().ok()
}

pub(crate) fn as_count(value: &Value) -> Option<usize> {
    value.as_u64()?.try_into().ok()
}
