//! The Job controller, which runs pods until enough have succeeded or too many have failed (`Spec:` Kubernetes "Jobs").

mod indexes;
mod ledger;
mod plan;
#[cfg(test)]
mod tests;
mod verdict;

use std::sync::Arc;

use serde_json::Value;
use trierarch_api::snapshot::Change;
use trierarch_api::{IndexTerm, Object, ObjectKey, Snapshot};

use crate::action::Plan;
use crate::keys;
use crate::pod_facts::{condition, time};
use crate::resources::{JOBS, NAMESPACES, PODS};
use crate::runner::{Context, Controller};

/// The Job controller. Its keys are Jobs, and pods that still have the tracking finalizer of a finished or deleted Job.
pub(crate) struct Jobs;

/// Returns the `Complete` or `Failed` condition, if one of them is true.
pub(crate) fn finished_condition(job: &Value) -> Option<&Value> {
    ["Complete", "Failed"]
        .into_iter()
        .filter_map(|name| condition(job, name))
        .find(|condition| condition["status"] == "True")
}

fn is_ours(job: &Value) -> bool {
    job["spec"]["managedBy"]
        .as_str()
        .is_none_or(|manager| manager == "kubernetes.io/job-controller")
}

fn is_finished_or_terminating(job: &Object) -> bool {
    job.deletion_timestamp.is_some() || finished_condition(&job.value()).is_some()
}

/// Returns whether a namespace is being deleted. Its Jobs can create no pods, and their status no longer matters.
fn is_terminating(namespace: &str, view: &dyn Snapshot) -> bool {
    (view.get(&NAMESPACES, "", namespace)).is_some_and(|namespace| namespace.deletion_timestamp.is_some())
}

fn is_abandoned(pod: &Object, view: &dyn Snapshot) -> bool {
    let job = || {
        pod.controller().and_then(|owner| {
            view.get(&JOBS, &pod.namespace, &owner.name)
                .filter(|job| job.uid == owner.uid)
        })
    };
    let has_ended = |job: &Object| is_finished_or_terminating(job) || is_terminating(&job.namespace, view);
    ledger::is_tracked(pod) && job().is_none_or(|job| has_ended(&job) && is_ours(&job.value()))
}

impl Controller for Jobs {
    fn name(&self) -> &'static str {
        "job-controller"
    }

    fn scans_for_keys(&self) -> bool {
        true
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        view.list(&PODS, None)
            .iter()
            .filter(|pod| is_abandoned(pod, view))
            .map(|pod| pod.key())
            .chain(keys::all(view, &JOBS, None))
            .collect()
    }

    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        keys.extend(keys::owners(change, view, (&JOBS, "Job"), &[PODS]));
        let job_pods = Vec::from_iter(
            keys::versions(change, &JOBS)
                .take(1)
                .filter(|job| {
                    change
                        .new
                        .as_deref()
                        .is_none_or(|new| new.uid != job.uid || is_finished_or_terminating(new))
                })
                .flat_map(|job| view.by_term(&PODS, Some(&job.namespace), &IndexTerm::Owner(job.uid.clone()))),
        );
        // Pods that were already being deleted do not change when their namespace starts to terminate.
        let is_deleted =
            |version: &Option<Arc<Object>>| version.as_ref().is_some_and(|it| it.deletion_timestamp.is_some());
        let namespace_pods = keys::changed(change, &NAMESPACES)
            .filter(|_| is_deleted(&change.new) && !is_deleted(&change.old))
            .map(|namespace| view.list(&PODS, Some(&namespace.name)))
            .unwrap_or_default();
        keys.extend(
            keys::versions(change, &PODS)
                .chain(&job_pods)
                .chain(&namespace_pods)
                .filter(|pod| is_abandoned(pod, view))
                .map(|pod| pod.key()),
        );
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let Some(object) = context.get(key) else {
            return Plan::nothing();
        };
        if key.resource == PODS {
            return Vec::from_iter(is_abandoned(&object, context.view).then(|| ledger::untrack(&object))).into();
        }
        let value = object.value();
        match finished_condition(&value) {
            _ if object.deletion_timestamp.is_some() || is_terminating(&object.namespace, context.view) => {
                Plan::nothing()
            }
            Some(condition) => plan::expire(&object, time(&condition["lastTransitionTime"]), context.now),
            None if is_ours(&value) => {
                plan::plan(&object, context.view, context.now).unwrap_or_else(|prerequisite_plan| *prerequisite_plan)
            }
            None => Plan::nothing(),
        }
    }
}
