//! Decides the next step of a rollout.

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::scale_to_zero::is_scaled_to_zero;

use super::revision::{self, DESIRED_REPLICAS, MAX_REPLICAS, REVISION};
use super::scale::{self, Desired, Share, Size};
use super::snapshot::{Rollout, Set};
use super::status::{self, StatusInputs};
use crate::action::{Action, Plan, Report, Reports, StatusWrite};
use crate::perform::Failure;
use crate::pod_facts;
use crate::resources::REPLICA_SETS;
use crate::scale_to_zero::{IDLE, State};

/// A Deployment's ReplicaSets, split into the new one and the old ones.
pub(super) struct SplitSets<'a> {
    pub(super) new: Option<&'a Set>,
    pub(super) old: Vec<&'a Set>,
}

impl SplitSets<'_> {
    pub(super) fn all(&self) -> impl Iterator<Item = &Set> {
        self.old.iter().copied().chain(self.new)
    }

    fn total(&self) -> i64 {
        self.all().map(|set| set.replicas).sum()
    }
}

/// Computes the plan for one Deployment.
pub fn plan(rollout: &Rollout, now: Timestamp, failure: Option<&Failure>) -> Plan {
    plan_in_state(rollout, None, now, failure)
}

/// Like [`plan`], with the next state of a Deployment that scales to zero.
pub(super) fn plan_in_state(
    rollout: &Rollout,
    state: Option<State>,
    now: Timestamp,
    failure: Option<&Failure>,
) -> Plan {
    let deployment = &rollout.deployment;
    let value = deployment.value();
    let spec = &value["spec"];
    let mut plan = Plan::nothing();
    if rollout.selector.is_everything() {
        plan.actions.push(Action::Record(Report::warning(
            deployment,
            "SelectingAll",
            "This deployment is selecting all pods. A non-empty selector is required.".to_owned(),
        )));
        return plan;
    }
    let claims = adopt_and_release_actions(rollout);
    if !claims.is_empty() {
        // The changes to the ReplicaSets requeue this key.
        plan.actions = claims;
        return plan;
    }
    // The pods are removed only after the state has been stored.
    let is_idle = state == Some(IDLE) && is_scaled_to_zero(&value);
    let wanted = if is_idle {
        Desired::default()
    } else {
        Desired::from_spec(spec)
    };
    let new_index = revision::find_new(rollout);
    let sets = SplitSets {
        new: new_index.map(|index| &rollout.sets[index]),
        old: rollout
            .sets
            .iter()
            .enumerate()
            .filter(|(index, _)| Some(*index) != new_index)
            .map(|(_, set)| set)
            .collect(),
    };
    let mut status_inputs = StatusInputs {
        scale_to_zero: state,
        ..StatusInputs::default()
    };
    if deployment.deletion_timestamp.is_none() {
        decide(rollout, &sets, wanted, &mut plan, &mut status_inputs);
    }
    status_inputs.failure = failure.map(|failure| failure.message.clone());
    let (status, requeue_after) = status::status(rollout, &sets, wanted, &status_inputs, now);
    if let Some(delay) = requeue_after {
        plan.requeue_in(delay);
    }
    plan.status = status_write(rollout, &status, status_inputs.revision.as_deref());
    plan
}

fn decide(rollout: &Rollout, sets: &SplitSets<'_>, wanted: Desired, plan: &mut Plan, status_inputs: &mut StatusInputs) {
    let deployment = &rollout.deployment;
    let spec = &deployment.value()["spec"];
    let recreate = scale::is_recreate(spec);
    let max_old_revision = sets
        .old
        .iter()
        .map(|set| revision::of_replica_set(set))
        .max()
        .unwrap_or(0);
    let paused = spec["paused"] == true;
    status_inputs.paused = paused;

    if let Some(new) = sets.new {
        if let Some(patch) = revision::refresh_patch(deployment, new, max_old_revision + 1) {
            plan.actions.push(Action::merge(&new.object, patch));
            return;
        }
        status_inputs.revision = new.annotation(REVISION);
        status_inputs.new_set_exists = true;
    }
    // A request must not start pods next to those that are still shutting down.
    let is_waking = status_inputs.scale_to_zero.is_some() && sets.total() == 0 && wanted.replicas > 0;
    if recreate && is_waking && sets.all().any(|set| set.actual > 0 || set.living_pods > 0) {
        return;
    }
    if paused || is_scaling(sets, wanted) {
        status_inputs.syncing_only = true;
        scale_all(rollout, sets, wanted, recreate, plan);
        if paused {
            clean_up(rollout, sets, plan);
        }
        return;
    }
    if recreate && stop_old_first(rollout, sets, wanted, plan) {
        return;
    }
    let Some(new) = sets.new else {
        create_new(
            rollout,
            sets,
            wanted,
            recreate,
            max_old_revision + 1,
            plan,
            status_inputs,
        );
        return;
    };
    let size = scale::new_size(wanted, new.replicas, sets.total(), recreate);
    if size != new.replicas {
        plan.actions.extend(resize(rollout, new, size, wanted));
        return;
    }
    if !recreate {
        // Pods beyond `spec.replicas` are about to be deleted, even if the status still counts them as available.
        let size = |set: &Set| Size {
            replicas: set.replicas,
            available: set.available.min(set.replicas),
        };
        let old: Vec<Size> = sets.old.iter().map(|set| size(set)).collect();
        let sizes = scale::old_sizes(wanted, size(new), &old);
        for (set, size) in sets.old.iter().zip(sizes) {
            if size != set.replicas {
                plan.actions.extend(resize(rollout, set, size, wanted));
            }
        }
        if !plan.actions.is_empty() {
            return;
        }
    }
    if status::is_complete(sets, wanted) {
        clean_up(rollout, sets, plan);
    }
}

/// Returns whether the Deployment's replica count has changed since its ReplicaSets were last scaled.
fn is_scaling(sets: &SplitSets<'_>, wanted: Desired) -> bool {
    sets.all().filter(|set| set.replicas > 0).any(|set| {
        set.annotation(DESIRED_REPLICAS)
            .and_then(|text| text.parse::<i64>().ok())
            .is_some_and(|desired| desired != wanted.replicas)
    })
}

fn scale_all(rollout: &Rollout, sets: &SplitSets<'_>, wanted: Desired, recreate: bool, plan: &mut Plan) {
    let mut active: Vec<&Set> = sets.all().filter(|set| set.replicas > 0).collect();
    let only = match active.as_slice() {
        [only] => Some(*only),
        [] => sets.new.or(sets.old.last().copied()),
        _ => None,
    };
    if let Some(only) = only {
        // Even if the ReplicaSet already has the right size, its annotations must record the Deployment's new size.
        plan.actions.extend(resize(rollout, only, wanted.replicas, wanted));
        return;
    }
    let saturated = sets.new.is_some_and(|new| {
        new.replicas == wanted.replicas
            && new.available == wanted.replicas
            && new
                .annotation(DESIRED_REPLICAS)
                .is_some_and(|desired| desired == wanted.replicas.to_string())
    });
    if saturated {
        for set in sets.old.iter().filter(|set| set.replicas > 0) {
            plan.actions.extend(resize(rollout, set, 0, wanted));
        }
        return;
    }
    if recreate {
        return;
    }
    let growing = wanted.max_total() > sets.total();
    // Sort the largest first. Among equals, the newest comes first when scaling up, and the oldest when scaling down.
    active.sort_by(|left, right| {
        let by_age = (left.object.creation_timestamp, &left.object.name)
            .cmp(&(right.object.creation_timestamp, &right.object.name));
        right
            .replicas
            .cmp(&left.replicas)
            .then(if growing { by_age.reverse() } else { by_age })
    });
    let fallback = rollout.deployment.value()["status"]["replicas"].as_i64().unwrap_or(0);
    let shares: Vec<Share> = active
        .iter()
        .map(|set| Share {
            replicas: set.replicas,
            former_max: set
                .annotation(MAX_REPLICAS)
                .and_then(|text| text.parse().ok())
                .unwrap_or(fallback),
        })
        .collect();
    for (set, size) in active.iter().zip(scale::proportional(wanted, &shares)) {
        plan.actions.extend(resize(rollout, set, size, wanted));
    }
}

/// Scales the old ReplicaSets to zero for the Recreate strategy. Returns whether the new ReplicaSet must still wait for
/// old pods to terminate.
fn stop_old_first(rollout: &Rollout, sets: &SplitSets<'_>, wanted: Desired, plan: &mut Plan) -> bool {
    for set in sets.old.iter().filter(|set| set.replicas > 0) {
        plan.actions.extend(resize(rollout, set, 0, wanted));
    }
    !plan.actions.is_empty() || sets.old.iter().any(|set| set.actual > 0 || set.living_pods > 0)
}

fn create_new(
    rollout: &Rollout,
    sets: &SplitSets<'_>,
    wanted: Desired,
    recreate: bool,
    revision: i64,
    plan: &mut Plan,
    status_inputs: &mut StatusInputs,
) {
    let deployment = &rollout.deployment;
    let name = revision::set_name(deployment);
    if rollout.taken_names.contains(&name) {
        // Another ReplicaSet has this name. Incrementing the collision count changes the hash, and so the name.
        status_inputs.has_name_collision = true;
        return;
    }
    let replicas = scale::new_size(wanted, 0, sets.total(), recreate);
    let success = (replicas > 0).then(|| {
        Report::normal(
            deployment,
            "ScalingReplicaSet",
            format!("Scaled up replica set {name} from 0 to {replicas}"),
        )
    });
    status_inputs.created_set_name = Some(name.clone());
    plan.actions.push(Action::Create {
        resource: REPLICA_SETS,
        namespace: deployment.namespace.clone(),
        object: revision::new_set(deployment, wanted, replicas, revision),
        reports: Reports {
            success,
            failure: Some(Report::warning(
                deployment,
                "ReplicaSetCreateError",
                format!("Failed to create new replica set {name:?}: "),
            )),
        },
    });
}

fn resize(rollout: &Rollout, set: &Set, size: i64, wanted: Desired) -> Vec<Action> {
    let (desired, max) = (wanted.replicas.to_string(), wanted.max_total().to_string());
    let annotated = set.annotation(DESIRED_REPLICAS).as_ref() == Some(&desired)
        && set.annotation(MAX_REPLICAS).as_ref() == Some(&max);
    if size == set.replicas && annotated {
        return Vec::new();
    }
    let patch = json!({"metadata": {"annotations": {DESIRED_REPLICAS: desired, MAX_REPLICAS: max}}, "spec": {"replicas": size}});
    let mut actions = vec![Action::merge(&set.object, patch)];
    if size != set.replicas {
        let direction = if size > set.replicas { "up" } else { "down" };
        actions.push(Action::Record(Report::normal(
            &rollout.deployment,
            "ScalingReplicaSet",
            format!(
                "Scaled {direction} replica set {} from {} to {size}",
                set.object.name, set.replicas
            ),
        )));
    }
    actions
}

/// Deletes the oldest ReplicaSets beyond `revisionHistoryLimit` that have no pods.
fn clean_up(rollout: &Rollout, sets: &SplitSets<'_>, plan: &mut Plan) {
    let Some(limit) = rollout.deployment.value()["spec"]["revisionHistoryLimit"].as_i64() else {
        return;
    };
    let mut old: Vec<&&Set> = sets
        .old
        .iter()
        .filter(|set| set.object.deletion_timestamp.is_none())
        .collect();
    let surplus = old.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
    old.sort_by_key(|set| (revision::of_replica_set(set), set.object.creation_timestamp));
    for set in old.into_iter().take(surplus) {
        let observed_generation = pod_facts::number(&set.value()["status"]["observedGeneration"]);
        if set.replicas == 0 && set.actual == 0 && set.object.generation <= observed_generation {
            plan.actions.push(Action::delete(&set.object));
        }
    }
}

/// Returns the actions that adopt the selected ReplicaSets without a controller, and release those that are no longer
/// selected.
fn adopt_and_release_actions(rollout: &Rollout) -> Vec<Action> {
    let deployment = &rollout.deployment;
    if deployment.deletion_timestamp.is_some() {
        return Vec::new();
    }
    let mut actions = Vec::new();
    for set in &rollout.sets {
        let selected = rollout.selector.matches(&set.object.labels);
        match set.object.controller() {
            Some(_) if !selected => actions.push(crate::replica_set::release(&set.object, deployment)),
            None if set.object.deletion_timestamp.is_none() => {
                actions.push(crate::replica_set::adopt(&set.object, deployment))
            }
            _ => {}
        }
    }
    actions
}

fn status_write(rollout: &Rollout, status: &Value, revision: Option<&str>) -> Option<StatusWrite> {
    let deployment = &rollout.deployment;
    let before = deployment.value();
    let mut after = Value::clone(&before);
    after["status"] = status.clone();
    if let Some(revision) = revision {
        after["metadata"]["annotations"][REVISION] = json!(revision);
    }
    (after != *before).then(|| StatusWrite {
        key: deployment.key(),
        object: after,
    })
}
