//! Computes a Deployment's status.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use trierarch_api::scale_to_zero::CONDITION;

use super::plan::SplitSets;
use super::scale::Desired;
use super::snapshot::Rollout;
use crate::events::seconds;
use crate::pod_facts::{condition, number, time};
use crate::scale_to_zero::{IDLE, State};

/// The value of `progressDeadlineSeconds` that disables the deadline, as in Kubernetes.
const NO_DEADLINE: i64 = i32::MAX as i64;

/// The results of a reconciliation that the status reports.
#[derive(Default)]
pub(super) struct StatusInputs {
    /// Whether the ReplicaSet for the current template exists.
    pub(super) new_set_exists: bool,
    /// The name of the ReplicaSet that this plan creates.
    pub(super) created_set_name: Option<String>,
    pub(super) revision: Option<String>,
    /// Whether another ReplicaSet already has the name that the new one needs.
    pub(super) has_name_collision: bool,
    /// Whether the rollout is paused.
    pub(super) paused: bool,
    /// Whether only sizes were reconciled, in which case progress is not evaluated.
    pub(super) syncing_only: bool,
    /// The error message of the last plan, if it failed.
    pub(super) failure: Option<String>,
    pub(super) scale_to_zero: Option<State>,
}

/// Returns the status, and the delay after which the progress deadline must be checked.
pub(super) fn status(
    rollout: &Rollout,
    sets: &SplitSets<'_>,
    wanted: Desired,
    inputs: &StatusInputs,
    now: Timestamp,
) -> (Value, Option<Duration>) {
    let value = rollout.deployment.value();
    let (spec, before) = (&value["spec"], &value["status"]);
    let mut status = counts(rollout, sets, before, inputs);
    let mut conditions = Conditions {
        list: before["conditions"].as_array().cloned().unwrap_or_default(),
        now,
    };

    let available = number(&status["availableReplicas"]);
    if available >= wanted.min_available() {
        conditions.set(
            "Available",
            "True",
            "MinimumReplicasAvailable",
            "Deployment has minimum availability.",
        );
    } else {
        conditions.set(
            "Available",
            "False",
            "MinimumReplicasUnavailable",
            "Deployment does not have minimum availability.",
        );
    }

    let deadline = spec["progressDeadlineSeconds"]
        .as_i64()
        .filter(|seconds| *seconds != NO_DEADLINE);
    match deadline {
        None => conditions.remove("Progressing"),
        Some(deadline) => {
            update_progressing_condition(rollout, sets, wanted, inputs, deadline, &mut status, &mut conditions)
        }
    }

    match replica_failure(sets) {
        Some(failure) => {
            let text = |field: &str| failure[field].as_str().unwrap_or_default().to_owned();
            conditions.set("ReplicaFailure", &text("status"), &text("reason"), &text("message"));
        }
        None => conditions.remove("ReplicaFailure"),
    }
    match inputs.scale_to_zero {
        Some(state) => conditions.set(
            CONDITION,
            if state == IDLE { "True" } else { "False" },
            state.0,
            state.1,
        ),
        None => conditions.remove(CONDITION),
    }
    let requeue_after = deadline.and_then(|deadline| time_until_deadline(&conditions, deadline, now));
    if !conditions.list.is_empty() {
        status["conditions"] = Value::Array(conditions.list);
    }
    (status, requeue_after)
}

fn counts(rollout: &Rollout, sets: &SplitSets<'_>, before: &Value, inputs: &StatusInputs) -> Value {
    let sum = |field: &str| sets.all().map(|set| number(&set.value()["status"][field])).sum::<i64>();
    let available = sum("availableReplicas");
    let desired_replicas: i64 = sets.all().map(|set| set.replicas).sum();
    let mut status = json!({"observedGeneration": rollout.deployment.generation});
    let mut put = |field: &str, count: i64| {
        if count > 0 {
            status[field] = json!(count);
        }
    };
    put("replicas", sum("replicas"));
    put("updatedReplicas", sets.new.map_or(0, |set| set.actual));
    put("readyReplicas", sum("readyReplicas"));
    put("availableReplicas", available);
    put("unavailableReplicas", desired_replicas - available);
    status["terminatingReplicas"] = json!(sum("terminatingReplicas"));
    match (inputs.has_name_collision, before.get("collisionCount")) {
        (true, collisions) => status["collisionCount"] = json!(collisions.map_or(0, number) + 1),
        (false, Some(collisions)) => status["collisionCount"] = collisions.clone(),
        (false, None) => {}
    }
    status
}

fn update_progressing_condition(
    rollout: &Rollout,
    sets: &SplitSets<'_>,
    wanted: Desired,
    inputs: &StatusInputs,
    deadline: i64,
    status: &mut Value,
    conditions: &mut Conditions,
) {
    let value = rollout.deployment.value();
    let before = &value["status"];
    let reason = conditions.reason("Progressing");
    if reason.as_deref() != Some("ProgressDeadlineExceeded") {
        if inputs.paused && reason.as_deref() != Some("DeploymentPaused") {
            conditions.set("Progressing", "Unknown", "DeploymentPaused", "Deployment is paused");
        } else if !inputs.paused && reason.as_deref() == Some("DeploymentPaused") {
            conditions.set("Progressing", "Unknown", "DeploymentResumed", "Deployment is resumed");
        }
    }
    if let Some(message) = &inputs.failure {
        conditions.set("Progressing", "False", "ReplicaSetCreateError", message);
        return;
    }
    if inputs.syncing_only {
        return;
    }
    if let Some(set) = &inputs.created_set_name {
        conditions.set(
            "Progressing",
            "True",
            "NewReplicaSetCreated",
            &format!("Created new replica set {set:?}"),
        );
        return;
    }
    let name = &rollout.deployment.name;
    let subject = sets.new.map_or_else(
        || format!("Deployment {name:?}"),
        |set| format!("ReplicaSet {:?}", set.object.name),
    );
    if inputs.new_set_exists && conditions.get("Progressing").is_none() {
        let set = sets.new.map(|set| set.object.name.clone()).unwrap_or_default();
        conditions.set(
            "Progressing",
            "True",
            "FoundNewReplicaSet",
            &format!("Found new replica set {set:?}"),
        );
    }
    let settled = number(&status["replicas"]) == number(&status["updatedReplicas"])
        && conditions.reason("Progressing").as_deref() == Some("NewReplicaSetAvailable");
    if settled {
        return;
    }
    if is_complete(sets, wanted) {
        conditions.set(
            "Progressing",
            "True",
            "NewReplicaSetAvailable",
            &format!("{subject} has successfully progressed."),
        );
    } else if is_progressing(before, status) {
        conditions.renew(
            "Progressing",
            "True",
            "ReplicaSetUpdated",
            &format!("{subject} is progressing."),
        );
    } else if timed_out(conditions, deadline) {
        conditions.set(
            "Progressing",
            "False",
            "ProgressDeadlineExceeded",
            &format!("{subject} has timed out progressing."),
        );
    } else if conditions.get("Progressing").is_none() {
        // The progress deadline counts from the start of the rollout.
        conditions.set(
            "Progressing",
            "True",
            "NewReplicaSetCreated",
            &format!("{subject} is progressing."),
        );
    }
}

/// Returns whether all replicas are updated and available, and no old replicas remain.
pub(super) fn is_complete(sets: &SplitSets<'_>, wanted: Desired) -> bool {
    let sum = |field: &str| sets.all().map(|set| number(&set.value()["status"][field])).sum::<i64>();
    sets.new.is_some_and(|new| new.actual == wanted.replicas)
        && sum("replicas") == wanted.replicas
        && sum("availableReplicas") == wanted.replicas
}

fn is_progressing(before: &Value, after: &Value) -> bool {
    let old = |status: &Value| number(&status["replicas"]) - number(&status["updatedReplicas"]);
    let grew = |field: &str| number(&after[field]) > number(&before[field]);
    grew("updatedReplicas") || grew("readyReplicas") || grew("availableReplicas") || old(after) < old(before)
}

fn timed_out(conditions: &Conditions, deadline: i64) -> bool {
    let Some(progressing) = conditions.get("Progressing") else {
        return false;
    };
    match progressing["reason"].as_str() {
        Some("NewReplicaSetAvailable") => false,
        Some("ProgressDeadlineExceeded") => true,
        _ => time(&progressing["lastUpdateTime"])
            .is_some_and(|from| elapsed(from, conditions.now) > SignedDuration::from_secs(deadline)),
    }
}

fn time_until_deadline(conditions: &Conditions, deadline: i64, now: Timestamp) -> Option<Duration> {
    let progressing = conditions.get("Progressing")?;
    if matches!(
        progressing["reason"].as_str(),
        Some("NewReplicaSetAvailable" | "ProgressDeadlineExceeded" | "DeploymentPaused")
    ) {
        return None;
    }
    let from = time(&progressing["lastUpdateTime"])?;
    let left = SignedDuration::from_secs(deadline + 1) - elapsed(from, now);
    Some(Duration::try_from(left).unwrap_or(Duration::from_secs(1)))
}

fn elapsed(from: Timestamp, now: Timestamp) -> SignedDuration {
    now.duration_since(from)
}

fn replica_failure(sets: &SplitSets<'_>) -> Option<Value> {
    sets.new
        .into_iter()
        .chain(sets.old.iter().copied())
        .find_map(|set| condition(&set.value(), "ReplicaFailure").cloned())
}

struct Conditions {
    list: Vec<Value>,
    now: Timestamp,
}

impl Conditions {
    fn get(&self, name: &str) -> Option<&Value> {
        self.list.iter().find(|condition| condition["type"] == name)
    }

    fn reason(&self, name: &str) -> Option<String> {
        self.get(name)
            .and_then(|condition| condition["reason"].as_str())
            .map(str::to_owned)
    }

    fn remove(&mut self, name: &str) {
        self.list.retain(|condition| condition["type"] != name);
    }

    /// Sets a condition, unless it already has this status and reason.
    fn set(&mut self, name: &str, status: &str, reason: &str, message: &str) {
        if self
            .get(name)
            .is_some_and(|before| before["status"] == status && before["reason"] == reason)
        {
            return;
        }
        self.renew(name, status, reason, message);
    }

    /// Sets a condition and its `lastUpdateTime`, even if nothing else changes.
    fn renew(&mut self, name: &str, status: &str, reason: &str, message: &str) {
        let now = seconds(self.now);
        let before = self.get(name).filter(|before| before["status"] == status);
        let since = before.map_or_else(|| json!(now), |before| before["lastTransitionTime"].clone());
        self.remove(name);
        self.list.push(json!({
            "type": name, "status": status, "reason": reason, "message": message,
            "lastUpdateTime": now, "lastTransitionTime": since,
        }));
    }
}
