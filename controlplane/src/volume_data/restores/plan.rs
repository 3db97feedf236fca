//! Plans the leader's next steps for one Restore.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde_json::json;
use trierarch_api::backups::{RestoreRecord, RestoreSpec, RestoredClaim};
use trierarch_api::kept::namespace_uid;
use trierarch_api::transfer::{ANNOTATION, Phase, Transfer};
use trierarch_api::volumes::{CLAIMS, SELECTED_NODE, built_in_node, claim_names};
use trierarch_api::{Object, Snapshot};
use trierarch_controllers::action::{Reports, StatusWrite};
use trierarch_controllers::resources::{NODES, PODS};
use trierarch_controllers::{Action, DeleteOptions, Plan, Report};

use super::state::{self, OTHER_CLAIM_FAILED, STARTED, State, annotation};

/// How long a new claim waits for a pod, for which the scheduler would choose the node.
const POD_WAIT: Duration = Duration::from_secs(10);
/// How long a Restore stays after it has finished, or while its client creates no claims.
const IDLE_MAX: Duration = Duration::from_secs(3600);

/// Chooses a node, given a namespace, its claims and the preferred node.
pub(super) type ChooseNode<'a> = &'a dyn Fn(&str, &[String], &str) -> Result<String, String>;
type Member = (RestoredClaim, State);

/// Returns the options of a deletion that fails if a new request has changed the Restore.
fn if_unchanged(restore: &Object) -> DeleteOptions {
    DeleteOptions {
        uid: Some(restore.uid.0.clone()),
        resource_version: Some(restore.resource_version),
        ..DeleteOptions::default()
    }
}

pub(super) fn plan(restore: &Object, view: &dyn Snapshot, now: Timestamp, choose_node: ChooseNode<'_>) -> Plan {
    if let Err(problem) = state::check_readable(restore) {
        return Report::warning(
            restore,
            "RestoreUnreadable",
            format!("The restore waits, because {problem}"),
        )
        .into();
    }

    let delete = || {
        Plan::from(Action::Delete {
            key: restore.key(),
            options: if_unchanged(restore),
            reports: Reports::default(),
        })
    };
    let (spec, states) = (RestoreSpec::of(restore), state::of(restore, view));
    if spec.namespace_uid != namespace_uid(view, &spec.namespace) {
        return delete();
    }
    let mut plan = Plan::nothing();
    let (before, mut record) = (RestoreRecord::of(restore), RestoreRecord::default());
    record.results = states
        .iter()
        .filter_map(|(entry, state)| Some((state::result_key(entry)?, state.result()?.to_owned())))
        .collect();
    if !states.iter().any(|(_, state)| state.is_active()) {
        let since = before.idle_time.filter(|time| Some(*time) >= spec.request_time);
        let since = since.unwrap_or_else(|| spec.request_time.map_or(now, |requested| requested.max(now)));
        match time_left(since, IDLE_MAX, now) {
            Some(left) => plan.requeue_in(left),
            None => return delete(),
        }
        record.idle_time = Some(since);
    }
    if record != before {
        plan.status = StatusWrite::if_changed(restore, &record);
    }
    let mut groups: BTreeMap<(&str, &str), Vec<&Member>> = BTreeMap::new();
    for member in &states {
        let transfer = member
            .0
            .overwrite
            .as_ref()
            .map_or("", |overwrite| overwrite.transfer.as_str());
        groups
            .entry((transfer, member.0.group.as_str()))
            .or_default()
            .push(member);
    }
    for ((transfer, _), members) in groups {
        if !transfer.is_empty() {
            plan.actions.extend(overwrite(&spec, &members));
        } else if members.iter().any(|(_, state)| matches!(state, State::Unbound(_))) {
            plan.actions
                .extend(place(&spec.namespace, &members, view, now, choose_node));
            // Changes to pods and nodes do not wake this controller.
            plan.requeue_in(POD_WAIT / 5);
        }
    }
    plan
}

fn time_left(since: Timestamp, time: Duration, now: Timestamp) -> Option<Duration> {
    let passed = now.duration_since(since).max(SignedDuration::ZERO).unsigned_abs();
    time.checked_sub(passed).filter(|left| !left.is_zero())
}

/// Gives the volumes of one overwrite their transfer.
fn overwrite(spec: &RestoreSpec, members: &[&Member]) -> Vec<Action> {
    let overwrites = members.iter().filter_map(|(entry, _)| entry.overwrite.as_ref());
    let volumes: Vec<String> = overwrites.map(|overwrite| overwrite.volume.clone()).collect();
    // The transfer begins when all volumes have it, so the others would wait forever for one that has failed.
    let is_stuck = members.iter().any(|(_, state)| matches!(state, State::Failed(_)))
        && members.iter().all(|(_, state)| match state {
            State::Running(_, transfer) => transfer.phase == Phase::Requested,
            _ => true,
        });
    let mut actions = Vec::new();
    for (entry, state) in members.iter().copied() {
        let (volume, transfer) = match (state, &entry.overwrite) {
            (State::Due(volume), Some(overwrite)) => {
                let mut transfer = Transfer::default();
                transfer.id.clone_from(&overwrite.transfer);
                transfer.volumes.clone_from(&volumes);
                transfer.node.clone_from(&entry.node);
                transfer.source = Some(spec.source(entry));
                transfer.force = overwrite.force;
                (volume, transfer)
            }
            (State::Running(volume, transfer), _) if is_stuck => {
                let mut transfer = Transfer::clone(transfer);
                transfer.phase = Phase::Failed;
                OTHER_CLAIM_FAILED.clone_into(&mut transfer.message);
                (volume, transfer)
            }
            _ => continue,
        };
        let annotations = json!({ANNOTATION: transfer.to_annotation(), STARTED: transfer.id});
        actions.push(Action::merge(volume, json!({"metadata": {"annotations": annotations}})));
    }
    actions
}

/// Selects one node for those new claims of a group that no pod uses.
fn place(
    namespace: &str,
    members: &[&Member],
    view: &dyn Snapshot,
    now: Timestamp,
    choose_node: ChooseNode<'_>,
) -> Vec<Action> {
    let names: Vec<String> = members.iter().map(|(entry, _)| entry.claim.clone()).collect();
    let mut used = BTreeSet::new();
    for pod in view.list(&PODS, Some(namespace)) {
        if pod.pod().has_claims && !pod.pod().is_finished() {
            used.extend(claim_names(&pod.value()));
        }
    }
    let node_of = |name: &String| {
        let claim = view.get(&CLAIMS, namespace, name)?;
        let (value, volume) = (
            claim.value(),
            state::volume_of(&claim, view).map(|volume| volume.value()),
        );
        let node = volume
            .as_deref()
            .and_then(built_in_node)
            .unwrap_or(annotation(&value, SELECTED_NODE));
        view.get(&NODES, "", node).map(|node| node.name.clone())
    };
    let mut node = names.iter().find_map(node_of).map(Ok);
    if node.is_none() && names.iter().any(|name| used.contains(name)) {
        return Vec::new();
    }
    let mut actions = Vec::new();
    for (entry, state) in members.iter().copied() {
        let State::Unbound(claim) = state else { continue };
        let has_waited = claim
            .creation_timestamp
            .is_none_or(|since| time_left(since, POD_WAIT, now).is_none());
        // The provisioner selects a node that the user has asked for.
        let has_node = node_of(&entry.claim).is_some() || view.get(&NODES, "", &entry.node).is_some();
        if !has_waited || has_node || used.contains(&entry.claim) {
            continue;
        }
        actions.push(
            match node.get_or_insert_with(|| choose_node(namespace, &names, &entry.original_node)) {
                Ok(node) => Action::merge(claim, json!({"metadata": {"annotations": {SELECTED_NODE: node}}})),
                Err(why) => {
                    let message = format!("No node can take the data from the backup: {why}");
                    Action::Record(Report::warning(claim, "ProvisioningFailed", message))
                }
            },
        );
    }
    actions
}
