//! The [`Plan`] that a controller returns, and the actions in it, which the runner performs in order.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use trierarch_api::{GroupResource, Object, ObjectKey, Subresource};

use crate::cluster::{DeleteOptions, PatchKind, Propagation};
use crate::pod_facts::{Availability, availability};

/// The result of reconciling one key: the writes to perform, and when to reconcile again.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// The actions, performed in order. Consecutive creates run in batches of 1, 2, 4, ..., and consecutive deletes run
    /// concurrently. The first failure skips the remaining actions.
    pub actions: Vec<Action>,
    /// The status to write, if it has changed. It is written after the actions, whether or not they succeeded.
    pub status: Option<StatusWrite>,
    /// The delay after which the key is reconciled again, even if nothing changes.
    pub requeue_after: Option<Duration>,
}

impl Plan {
    /// Returns an empty plan.
    pub fn nothing() -> Self {
        Self::default()
    }

    /// Returns whether the plan has no actions and no status write.
    pub fn is_empty(&self) -> bool {
        self.actions.is_empty() && self.status.is_none()
    }

    /// Requeues the key after `delay`, unless the plan already has a shorter delay.
    pub fn requeue_in(&mut self, delay: Duration) {
        self.requeue_after = Some(self.requeue_after.map_or(delay, |before| before.min(delay)));
    }

    /// Returns whether `seconds` have passed since `since`, or `since` is `None`. If they have not passed, this also
    /// changes the plan: it requeues the key for the time when they will have, at most one day ahead.
    pub(crate) fn has_passed(&mut self, since: Option<Timestamp>, seconds: i64, now: Timestamp) -> bool {
        const DELAY_MAX: Duration = Duration::from_secs(86_400);
        let remaining = since
            .map(|since| SignedDuration::from_secs(seconds).saturating_sub(now.duration_since(since)))
            .filter(SignedDuration::is_positive);
        remaining
            .inspect(|left| self.requeue_in(left.unsigned_abs().min(DELAY_MAX)))
            .is_none()
    }

    /// Returns whether a pod is active and has been ready for `min_ready_seconds`. If the pod is ready but not yet
    /// available, requeues the key for the time when it will be.
    pub(crate) fn is_available(&mut self, pod: &Object, min_ready_seconds: i64, now: Timestamp) -> bool {
        let state = availability(pod, min_ready_seconds, now);
        if let Availability::In(remaining) = state {
            self.requeue_in(remaining);
        }
        state == Availability::Available && crate::pod_facts::is_active(pod)
    }
}

impl From<Vec<Action>> for Plan {
    fn from(actions: Vec<Action>) -> Self {
        Self {
            actions,
            ..Self::nothing()
        }
    }
}

impl From<Action> for Plan {
    fn from(action: Action) -> Self {
        vec![action].into()
    }
}

impl From<Report> for Plan {
    fn from(report: Report) -> Self {
        Action::Record(report).into()
    }
}

/// An update of an object's status.
#[derive(Clone, Debug, PartialEq)]
pub struct StatusWrite {
    /// The key of the object to update.
    pub key: ObjectKey,
    /// The whole object, including its `resourceVersion`.
    pub object: Value,
}

impl StatusWrite {
    /// Returns a write that sets `fields` in the object's status and keeps the other fields, or `None` if the stored
    /// status would not change.
    pub(crate) fn with(object: &Object, fields: Value) -> Option<Self> {
        let mut partial_object = json!({"status": object.value()["status"]});
        for (name, value) in fields.as_object()? {
            partial_object["status"][name] = value.clone();
        }
        trierarch_api::decode::normalise(&object.kind, &mut partial_object);
        Self::if_changed(object, &partial_object["status"])
    }

    /// Returns a write that replaces the object's status, or `None` if the object already has this status.
    pub fn if_changed(object: &Object, status: &impl serde::Serialize) -> Option<Self> {
        let before = object.value();
        let status = serde_json::to_value(status).unwrap_or_default();
        if before.get("status").is_some_and(|old| *old == status) {
            return None;
        }
        let mut after = Value::clone(&before);
        after["status"] = status;
        Some(Self {
            key: object.key(),
            object: after,
        })
    }
}

/// A write to the API, or an Event to record.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Creates an object.
    Create {
        /// The resource type of the new object.
        resource: GroupResource,
        /// The namespace, empty for cluster-scoped kinds.
        namespace: String,
        /// The object, including its name.
        object: Value,
        /// The Events to record on success and on failure.
        reports: Reports,
    },
    /// Replaces an object.
    Update {
        /// The key of the object to replace.
        key: ObjectKey,
        /// The new object.
        object: Value,
    },
    /// Patches an object.
    Patch {
        /// The key of the object to patch.
        key: ObjectKey,
        /// The patch format.
        kind: PatchKind,
        patch: Value,
        /// The subresource to patch, or `None` for the object itself.
        subresource: Option<Subresource>,
    },
    /// Deletes an object. `NotFound` counts as success.
    Delete {
        /// The key of the object to delete.
        key: ObjectKey,
        /// The preconditions, propagation policy and grace period.
        options: DeleteOptions,
        /// The Events to record on success and on failure.
        reports: Reports,
    },
    /// Writes a namespace's finalizers.
    Finalize {
        /// The name of the namespace.
        name: String,
        /// The namespace, with its remaining finalizers.
        object: Value,
    },
    /// Emits a Kubernetes Event.
    Record(Report),
}

impl Action {
    /// Returns a create that records no Event.
    pub fn create(resource: GroupResource, namespace: &str, object: Value) -> Self {
        Self::Create {
            resource,
            namespace: namespace.to_owned(),
            object,
            reports: Reports::default(),
        }
    }

    /// Returns a merge patch that fails with `Conflict` if the object has changed since it was read.
    pub fn merge(object: &Object, mut patch: Value) -> Self {
        patch["metadata"]["uid"] = json!(object.uid.0);
        patch["metadata"]["resourceVersion"] = json!(object.resource_version.to_string());
        Self::Patch {
            key: object.key(),
            kind: PatchKind::Merge,
            patch,
            subresource: None,
        }
    }

    /// Returns a delete that has the object's UID as a precondition and records no Event.
    pub fn delete(object: &Object) -> Self {
        Self::Delete {
            key: object.key(),
            options: DeleteOptions {
                uid: Some(object.uid.0.clone()),
                ..DeleteOptions::default()
            },
            reports: Reports::default(),
        }
    }

    /// Like [`Action::delete`], but with background propagation. By default, deleting a Job would orphan its pods.
    pub(crate) fn delete_with_dependents(object: &Object) -> Self {
        let options = DeleteOptions {
            uid: Some(object.uid.0.clone()),
            propagation: Some(Propagation::Background),
            ..DeleteOptions::default()
        };
        Self::Delete {
            key: object.key(),
            options,
            reports: Reports::default(),
        }
    }

    /// Returns a patch that removes a finalizer. It does not conflict with concurrent changes to the object.
    pub(crate) fn remove_finalizer(object: &Object, finalizer: &str) -> Self {
        let patch = json!({"metadata": {"uid": object.uid.0, "$deleteFromPrimitiveList/finalizers": [finalizer]}});
        Self::Patch {
            key: object.key(),
            kind: PatchKind::Strategic,
            patch,
            subresource: None,
        }
    }

    /// Returns a strategic merge patch of the status, in which conditions are merged by type. It does not conflict with
    /// concurrent changes to the object.
    pub(crate) fn merge_status(object: &Object, status: Value) -> Self {
        let patch = json!({"metadata": {"uid": object.uid.0}, "status": status});
        Self::Patch {
            key: object.key(),
            kind: PatchKind::Strategic,
            patch,
            subresource: Some(Subresource::Status),
        }
    }

    /// Like [`Action::delete`], but with a grace period of zero.
    pub fn delete_now(object: &Object) -> Self {
        Self::Delete {
            key: object.key(),
            options: DeleteOptions {
                uid: Some(object.uid.0.clone()),
                grace_period_seconds: Some(0),
                ..DeleteOptions::default()
            },
            reports: Reports::default(),
        }
    }
}

/// The Events to record for the outcome of a write.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Reports {
    /// Recorded if the write succeeds.
    pub success: Option<Report>,
    /// Recorded if the write fails. The error is appended to the message.
    pub failure: Option<Report>,
}

/// The content of a Kubernetes Event to emit.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// An `ObjectReference` to the Event's `involvedObject`.
    pub about: Value,
    /// Whether the Event's type is `Warning` rather than `Normal`.
    pub warning: bool,
    /// The machine-readable reason, in CamelCase.
    pub reason: &'static str,
    /// The human-readable description.
    pub message: String,
}

impl Report {
    /// Returns a report of type `Normal`.
    pub fn normal(object: &Object, reason: &'static str, message: String) -> Self {
        Self {
            about: reference(object),
            warning: false,
            reason,
            message,
        }
    }

    /// Returns a report of type `Warning`.
    pub fn warning(object: &Object, reason: &'static str, message: String) -> Self {
        Self {
            about: reference(object),
            warning: true,
            reason,
            message,
        }
    }
}

/// Returns an `ObjectReference` to an object.
pub fn reference(object: &Object) -> Value {
    let mut object_reference = json!({
        "apiVersion": object.kind.api_version(), "kind": object.kind.kind, "name": object.name,
        "uid": object.uid.0, "resourceVersion": object.resource_version.to_string(),
    });
    if !object.namespace.is_empty() {
        object_reference["namespace"] = json!(object.namespace);
    }
    object_reference
}

/// Returns an owner reference that makes `owner` the controller of another object.
pub fn controller_reference(owner: &Object) -> Value {
    json!({
        "apiVersion": owner.kind.api_version(), "kind": owner.kind.kind, "name": owner.name, "uid": owner.uid.0,
        "controller": true, "blockOwnerDeletion": true,
    })
}
