//! Helpers that read a pod's phase, conditions and availability.

use std::time::Duration;

use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::Object;
use trierarch_api::conditions::HasConditions;
use trierarch_api::json::items;

/// Returns `status.phase`, or an empty string if it is not set.
pub(crate) fn phase(pod: &Value) -> &str {
    pod["status"]["phase"].as_str().unwrap_or_default()
}

/// Returns whether the pod is neither finished nor being deleted.
pub(crate) fn is_active(pod: &Object) -> bool {
    pod.deletion_timestamp.is_none() && !pod.pod().is_finished()
}

/// Returns whether the pod is in a terminal phase.
pub(crate) fn is_finished(pod: &Value) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Returns `spec.nodeName`, or an empty string if the pod is not scheduled.
pub(crate) fn node(pod: &Value) -> &str {
    pod["spec"]["nodeName"].as_str().unwrap_or_default()
}

/// Returns the condition of type `name` from any object with `status.conditions`.
pub(crate) fn condition<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    object.condition(name)
}

/// Returns whether the object's `status.conditions` has a condition of type `name` whose status is `True`.
pub(crate) fn is_true(object: &Value, name: &str) -> bool {
    condition(object, name).is_some_and(|condition| condition["status"] == "True")
}

/// Parses a timestamp field.
pub(crate) fn time(value: &Value) -> Option<Timestamp> {
    value.as_str()?.parse().ok()
}

/// Returns whether the `Ready` condition is `True`.
pub(crate) fn is_ready(pod: &Value) -> bool {
    is_true(pod, "Ready")
}

/// Returns the time at which the pod became ready, or `None` if it is not ready.
pub(crate) fn ready_since(pod: &Value) -> Option<Timestamp> {
    condition(pod, "Ready")
        .filter(|ready| ready["status"] == "True")
        .and_then(|ready| time(&ready["lastTransitionTime"]))
}

/// Returns the time at which the pod's last container terminated. If none has, returns the last transition time of the
/// pod's conditions, or else its creation time.
pub(crate) fn finished_at(pod: &Object) -> Option<Timestamp> {
    let status = &pod.value()["status"];
    let containers = items(status, "containerStatuses").chain(items(status, "initContainerStatuses"));
    let last_transition = || {
        items(status, "conditions")
            .filter_map(|condition| time(&condition["lastTransitionTime"]))
            .max()
    };
    containers
        .filter_map(|container| time(&container["state"]["terminated"]["finishedAt"]))
        .max()
        .or_else(last_transition)
        .or(pod.creation_timestamp)
}

/// Returns how long to wait before replacing a finished pod, or `None` if it can be replaced now. Without this delay, a
/// pod that its node rejects would be recreated as fast as the store can write.
pub(crate) fn replaceable_in(pod: &Object, now: Timestamp) -> Option<Duration> {
    const LIFETIME_MIN: Duration = Duration::from_secs(5);
    LIFETIME_MIN
        .checked_sub(now.duration_since(pod.creation_timestamp?).unsigned_abs())
        .filter(|left| !left.is_zero())
}

/// The availability of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Availability {
    /// The pod has been ready for `minReadySeconds`.
    Available,
    /// The pod is ready, and becomes available after this time.
    In(Duration),
    NotReady,
}

/// Returns the availability of a pod, given `minReadySeconds`.
pub(crate) fn availability(pod: &Object, min_ready_seconds: i64, now: Timestamp) -> Availability {
    if !pod.pod().is_ready {
        return Availability::NotReady;
    }
    if min_ready_seconds == 0 {
        return Availability::Available;
    }
    let Some(since) = ready_since(&pod.value()) else {
        return Availability::NotReady;
    };
    let available_at = since
        .saturating_add(jiff::SignedDuration::from_secs(min_ready_seconds))
        .unwrap_or(since);
    match Duration::try_from(available_at.duration_since(now)) {
        Ok(left) if !left.is_zero() => Availability::In(left),
        _ => Availability::Available,
    }
}

/// Returns the value as an integer, or 0 if it is not one.
pub(crate) fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or(0)
}

/// Returns whether `labels` contains every label in `wanted`.
pub(crate) fn has_labels(labels: &std::collections::BTreeMap<String, String>, wanted: &Value) -> bool {
    wanted.as_object().is_none_or(|wanted| {
        wanted
            .iter()
            .all(|(name, value)| labels.get(name).map(String::as_str) == value.as_str())
    })
}
