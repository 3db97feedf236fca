//! Sets `spec.replicas` to 0 while a Deployment with the annotation [`WRITES_REPLICAS`] is idle, and restores it.

use serde_json::{Value, json};
use trierarch_api::Object;
use trierarch_api::json::number;
use trierarch_api::scale_to_zero::{WRITES_REPLICAS, is_scaled_to_zero};

use super::{IDLE, State};
use crate::action::Action;

/// The label that is written together with the zero, as `REPLICAS.GENERATION`. It is not an annotation, because
/// `rollout undo` replaces those.
const SAVED: &str = trierarch_api::annotations::IDLE_REPLICAS_LABEL;

/// The count to restore.
pub(super) struct Saved {
    replicas: i32,
    /// The generation that resulted from writing the zero. A later one is a user's change.
    pub(super) generation: i64,
}

pub(super) fn saved(deployment: &Object) -> Option<Saved> {
    let (replicas, generation) = deployment.labels.get(SAVED)?.split_once('.')?;
    Some(Saved {
        replicas: replicas.parse().ok().filter(|replicas| *replicas > 0)?,
        generation: generation.parse().ok()?,
    })
}

/// Returns the write that must precede all other actions for the next `state`, if one is needed.
pub(crate) fn write(deployment: &Object, state: Option<State>, is_stopped: bool) -> Option<Action> {
    let with = |label: Value, replicas: i64| {
        let patch = json!({"metadata": {"labels": {SAVED: label}}, "spec": {"replicas": replicas}});
        Action::merge(deployment, patch)
    };
    let is_idle = state == Some(IDLE);
    match saved(deployment) {
        Some(saved) if !is_idle => match number(&deployment.value()["spec"], "replicas") {
            0 => Some(with(Value::Null, saved.replicas.into())),
            chosen_by_user => Some(with(Value::Null, chosen_by_user)),
        },
        None if is_idle && is_stopped => {
            let value = deployment.value();
            let label = format!("{}.{}", number(&value["spec"], "replicas"), deployment.generation + 1);
            (value["metadata"]["annotations"][WRITES_REPLICAS] == "true" && is_scaled_to_zero(&value))
                .then(|| with(label.into(), 0))
        }
        _ => None,
    }
}
