//! Plans the next step for one PersistentVolume: its phase, and reclaiming it after its claim is deleted.

use jiff::Timestamp;
use serde_json::json;
use trierarch_api::json::{has, str_field};
use trierarch_api::volumes::{CLAIMS, DATA_REMOVED, VOLUME_PROTECTION, built_in_node, remover};
use trierarch_api::{Object, Snapshot};

use super::claim::BOUND_BY_CONTROLLER;
use super::{kept, recycle};
use crate::action::{Action, Plan, Report, StatusWrite};
use crate::events::seconds;
use crate::resources::NODES;

pub(super) fn plan(volume: &Object, view: &dyn Snapshot, now: Timestamp) -> Plan {
    let value = volume.value();
    let (spec, annotations, reference) = (
        &value["spec"],
        &value["metadata"]["annotations"],
        &value["spec"]["claimRef"],
    );
    // The claim of a kept volume still exists if a transfer has given it another directory.
    let claim = view
        .get(&CLAIMS, str_field(reference, "namespace"), str_field(reference, "name"))
        .filter(|claim| reference["uid"] == claim.uid.0 && !trierarch_api::kept::is_kept(&value));
    let claim_has_other_volume = claim
        .as_ref()
        .is_some_and(|claim| !["", &volume.name].contains(&str_field(&claim.value()["spec"], "volumeName")));
    let phase = match &claim {
        _ if claim_has_other_volume && has(annotations, BOUND_BY_CONTROLLER) => {
            return Action::merge(
                volume,
                json!({"metadata": {"annotations": {BOUND_BY_CONTROLLER: null}}, "spec": {"claimRef": null}}),
            )
            .into();
        }
        _ if !has(reference, "uid") => "Available",
        Some(_) if !claim_has_other_volume => "Bound",
        _ => "Released",
    };
    // The transfer first ends or undoes its work, which needs this volume.
    if phase != "Bound" && trierarch_api::transfer::is_under_way(&value) {
        let report = |message| Report::warning(volume, "TransferUnreadable", message).into();
        return trierarch_api::transfer::unreadable(&value).map_or_else(Plan::nothing, report);
    }
    let keeping = match phase {
        "Available" => kept::plan_available(volume),
        "Bound" => kept::plan_bound(volume, view),
        "Released" if claim.is_none() => kept::plan_released(volume, view, now),
        _ => None,
    };
    if let Some(plan) = keeping {
        return plan;
    }
    let is_recycled = phase == "Released" && claim.is_none() && recycle::is_wanted(&value);
    if is_recycled && value["status"]["reason"] == recycle::REASON {
        return recycle::plan(volume, view, now);
    }
    if let Some(pod) = recycle::pod(volume, view) {
        return recycle::remove_pod(&pod);
    }
    let mut plan = Plan::nothing();
    if value["status"]["phase"] != phase {
        // A volume that had failed, or that was created from an export with a stale `claimRef`, was not released now.
        let was_in_service = ["Bound", "Available"].contains(&str_field(&value["status"], "phase"));
        let reason = (is_recycled && was_in_service).then_some(recycle::REASON);
        plan.status = StatusWrite::with(
            volume,
            json!({"phase": phase, "lastPhaseTransitionTime": seconds(now), "reason": reason, "message": null}),
        );
        if phase == "Released"
            && spec["persistentVolumeReclaimPolicy"] == "Delete"
            && !has(annotations, "pv.kubernetes.io/provisioned-by")
        {
            plan.actions.push(Action::Record(Report::warning(
                volume,
                "VolumeFailedDelete",
                "this volume was not created by a provisioner, so its data is not deleted".to_owned(),
            )));
        }
    } else if phase == "Bound" || remover(&value).is_some_and(|node| view.get(&NODES, "", node).is_some()) {
        // The volume is in use, or the node's agent has not removed the data yet.
    } else if volume.deletion_timestamp.is_some() {
        plan.actions.extend(
            volume
                .finalizers
                .iter()
                .find(|finalizer| *finalizer == VOLUME_PROTECTION)
                .map(|finalizer| Action::remove_finalizer(volume, finalizer)),
        );
    } else if remover(&value).is_some()
        || (built_in_node(&value).is_some() && value["status"]["reason"] == DATA_REMOVED)
    {
        plan.actions.push(Action::delete(volume));
    }
    plan
}
