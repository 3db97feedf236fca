//! Decides which contents of a deleted namespace come back, and in which order.

use serde_json::{Value, json};
use trierarch_api::json::{at, has, items};

use crate::command;
use crate::content::{group_kind, is_same, is_terminating};
use crate::plan::{Plan, controller};
use crate::read::Deletion;
use crate::target::Target;
use crate::versions::History;

/// The order of creation. An object comes after those that it needs, and after the policies that restrict it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Namespace,
    NetworkPolicies,
    Identities,
    Configuration,
    /// A StatefulSet or an operator would replace a missing claim with an empty one.
    Volumes,
    /// Limits follow the configuration, which may be older than they are, and precede everything that creates pods.
    Limits,
    CustomResources,
    Workloads,
    /// Until its workload runs, a webhook would refuse the other objects.
    Webhooks,
}

impl Stage {
    pub(crate) fn of(target: &Target) -> Self {
        match target.group_kind() {
            ("", "Namespace") => Self::Namespace,
            (_, "NetworkPolicy") => Self::NetworkPolicies,
            ("", "ServiceAccount") | ("rbac.authorization.k8s.io", "Role" | "ClusterRole") => Self::Identities,
            ("", "PersistentVolume" | "PersistentVolumeClaim") => Self::Volumes,
            ("", "ResourceQuota" | "LimitRange") => Self::Limits,
            ("", "Pod" | "ReplicationController") | ("apps" | "batch" | "autoscaling", _) => Self::Workloads,
            (_, "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" | "APIService") => Self::Webhooks,
            (group, _) if !group.contains('.') || group.ends_with(".k8s.io") => Self::Configuration,
            _ => Self::CustomResources,
        }
    }

    /// Returns whether later stages must not run if this one has failed.
    pub(crate) fn is_required(self) -> bool {
        matches!(
            self,
            Self::Namespace | Self::NetworkPolicies | Self::Volumes | Self::Limits
        )
    }
}

/// Returns the revisions at which the first deletion after `revision` was requested and completed.
pub(crate) fn deletion_after(history: &History, revision: u64) -> Option<(u64, u64)> {
    let later = || history.versions.iter().filter(|version| version.revision > revision);
    let requested = later().find(|version| version.restorable().is_none())?;
    let completed = later().find(|version| version.object.is_none())?;
    Some((requested.revision, completed.revision))
}

/// Returns whether the objects of a resource only describe what was running.
pub(crate) fn is_transient(collection: &Target) -> bool {
    matches!(
        collection.group_kind(),
        ("" | "events.k8s.io", "Event") | ("coordination.k8s.io", "Lease")
    )
}

/// Returns whether this is the service account that a controller adds to every namespace.
pub(crate) fn is_default_account(target: &Target) -> bool {
    target.group_kind() == ("", "ServiceAccount") && target.name == "default"
}

/// Returns whether a service account is still as the controller created it.
pub(crate) fn is_unmodified_account(account: &Value) -> bool {
    let metadata = json!({"name": "default", "namespace": account["metadata"]["namespace"]});
    is_same(
        account,
        &json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata}),
    )
}

/// Adds the steps for the objects that were deleted with a namespace or a definition.
pub(crate) fn add_contents(plan: &mut Plan, mut contents: Vec<Deletion>) {
    // Within a stage, the original order matters: a port or a host name belongs to the object that claims it first.
    contents.sort_by_cached_key(|Deletion { target, object, .. }| {
        let created = at(object, "/metadata/creationTimestamp").to_owned();
        (Stage::of(target), created, target.clone())
    });
    let (mut controlled, mut existing) = (0, 0);
    for Deletion {
        target,
        object,
        is_recreated,
        ..
    } in &contents
    {
        if is_created_by_controller(object) {
            controlled += 1;
        } else if *is_recreated {
            existing += 1;
            plan.warnings.extend(command::replaced_claim_advice(target));
        } else {
            add_deleted(plan, target, object);
        }
    }
    if plan.target.is_namespace() {
        plan.warnings
            .push("Events, Leases, logs and rollout histories do not come back.".to_owned());
    }
    if controlled > 0 {
        plan.warnings.push(format!(
            "Objects that controllers had created ({controlled}) are left for them to create again."
        ));
    }
    if existing > 0 {
        plan.warnings
            .push(format!("Objects that exist again ({existing}) are left as they are."));
    }
}

/// Adds the step for an object that was deleted together with others, or a warning if it should not come back.
pub(crate) fn add_deleted(plan: &mut Plan, target: &Target, object: &Value) {
    if is_terminating(object) {
        plan.warnings.push(format!(
            "{target} is not restored, because it may have been deleted earlier."
        ));
    } else if has_finished(object) {
        plan.warnings.push(format!(
            "{target} is not restored, because it had finished and would run again."
        ));
    } else {
        plan.create(target, object);
    }
}

pub(crate) fn is_created_by_controller(object: &Value) -> bool {
    match group_kind(object) {
        ("", "ConfigMap") if at(object, "/metadata/name") == "kube-root-ca.crt" => true,
        ("", "Endpoints") if has(&object["metadata"]["labels"], "endpoints.kubernetes.io/managed-by") => true,
        // A controller would create an empty claim even if the volume was retained.
        ("", "PersistentVolumeClaim") => controller(object).is_some_and(|owner| owner["kind"] == "Pod"),
        _ => controller(object).is_some(),
    }
}

pub(crate) fn has_finished(object: &Value) -> bool {
    match group_kind(object) {
        ("", "Pod") => matches!(at(object, "/status/phase"), "Succeeded" | "Failed"),
        ("batch", "Job") => items(&object["status"], "conditions")
            .any(|condition| matches!(at(condition, "/type"), "Complete" | "Failed") && condition["status"] == "True"),
        _ => false,
    }
}
