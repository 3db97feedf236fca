//! Plans the steps of a kept volume: taking over a released directory, expiring, and being restored.
//!
//! Each step is one write with the volume's resource version as a precondition, so restoring and removing exclude each
//! other.

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::json::{at, has};
use trierarch_api::kept::{
    self, APPROVED, CLAIM_UID, GONE, NAMESPACE_UID, POSTPONED, RESTORE_FAILED, UNTIL, WAS_RETAINED,
};
use trierarch_api::volumes::{DATA_REMOVED, VOLUME_PROTECTION, VOLUMES, built_in_node};
use trierarch_api::{Object, Snapshot};

use super::expiry;
use crate::action::{Action, Plan, Report, reference};
use crate::index::{self, Tag};

/// Returns the patch of the annotations that makes a kept volume an ordinary one.
fn no_longer_kept() -> Value {
    json!({CLAIM_UID: null, UNTIL: null, APPROVED: null, WAS_RETAINED: null, POSTPONED: null})
}

/// Turns a kept volume whose `claimRef` an administrator has cleared into an ordinary one, so that it keeps its policy.
pub(super) fn plan_available(volume: &Object) -> Option<Plan> {
    has(&volume.value()["metadata"]["annotations"], CLAIM_UID).then(|| {
        let patch = json!({"metadata": {"annotations": no_longer_kept()}});
        Action::merge(volume, patch).into()
    })
}

/// Returns the next step for a volume whose claim exists, if it needs one.
pub(super) fn plan_bound(volume: &Object, view: &dyn Snapshot) -> Option<Plan> {
    let value = volume.value();
    built_in_node(&value).filter(|_| value["status"]["phase"] == "Bound")?;
    let annotations = &value["metadata"]["annotations"];
    // The policy of a restored volume changes only now, because a node removes a released volume with this policy.
    if has(annotations, CLAIM_UID) {
        let policy = if has(annotations, WAS_RETAINED) {
            "Retain"
        } else {
            "Delete"
        };
        let patch = json!({
            "metadata": {"annotations": no_longer_kept()},
            "spec": {"persistentVolumeReclaimPolicy": policy},
        });
        return Some(Action::merge(volume, patch).into());
    }
    // The namespace may be gone, or be a different one, by the time the volume is released.
    let uid = kept::namespace_uid(view, at(&value, "/spec/claimRef/namespace"));
    (!uid.is_empty() && annotations[NAMESPACE_UID] != uid)
        .then(|| Action::merge(volume, json!({"metadata": {"annotations": {NAMESPACE_UID: uid}}})).into())
}

/// Returns the next step for a volume whose claim does not exist, or `None` if the ordinary rules apply.
pub(super) fn plan_released(volume: &Object, view: &dyn Snapshot, now: Timestamp) -> Option<Plan> {
    let value = volume.value();
    built_in_node(&value)?;
    if has(&value["metadata"]["annotations"], CLAIM_UID) {
        return plan_kept(volume, view, now);
    }
    let successor = view
        .get(&VOLUMES, "", &kept::name_for(&volume.name))
        .filter(|successor| kept::shares_directory(&value, &successor.value()));
    let Some(successor) = successor else {
        let until = now.checked_add(kept::time_for(view, &value)?).unwrap_or(Timestamp::MAX);
        return Some(Action::create(VOLUMES, "", kept::successor(&value, until)).into());
    };
    let action = if value["status"]["reason"] == DATA_REMOVED {
        // A leader of an older release has interrupted the handover, and the data is gone.
        kept::is_intact(&successor.value()).then(|| Action::delete(&successor))?
    } else if kept::awaits_release(&value) {
        Action::merge(volume, json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}))
    } else if value["spec"]["persistentVolumeReclaimPolicy"] != "Retain" {
        return None;
    } else if volume.deletion_timestamp.is_none() {
        Action::delete(volume)
    } else if volume.finalizers.iter().any(|name| name == VOLUME_PROTECTION) {
        Action::remove_finalizer(volume, VOLUME_PROTECTION)
    } else {
        return None;
    };
    Some(action.into())
}

fn plan_kept(volume: &Object, view: &dyn Snapshot, now: Timestamp) -> Option<Plan> {
    let value = volume.value();
    if !kept::is_kept(&value) {
        // The claim was deleted again before its restoration was complete.
        let annotations = json!({CLAIM_UID: value["spec"]["claimRef"]["uid"]});
        return Some(Action::merge(volume, json!({"metadata": {"annotations": annotations}})).into());
    }
    if value["status"]["phase"] != "Released"
        || value["status"]["reason"] == DATA_REMOVED
        || value["spec"]["persistentVolumeReclaimPolicy"] != "Retain"
    {
        return None;
    }
    if volume.deletion_timestamp.is_some() {
        return Some(expiry::remove(volume));
    }
    Some(expiry::plan(volume, view, now))
}

/// Returns the next step for an unbound claim that names a kept volume, or `None` for any other claim.
pub(super) fn plan_restore(claim: &Object, view: &dyn Snapshot) -> Option<Plan> {
    let value = claim.value();
    let name = at(&value, "/spec/volumeName");
    match kept::check_claim(view, &value) {
        Ok(false) => None,
        Ok(true) => {
            // Until the former volume is gone, its node might still remove the directory.
            let is_sole_owner = |volume: &Object| {
                view.list(&VOLUMES, None)
                    .iter()
                    .all(|other| other.name == name || !kept::shares_directory(&other.value(), &volume.value()))
            };
            let volume = view.get(&VOLUMES, "", name).filter(|volume| is_sole_owner(volume));
            let bind = volume.map(|volume| Action::merge(&volume, json!({"spec": {"claimRef": reference(claim)}})));
            Some(Vec::from_iter(bind).into())
        }
        Err(why) => {
            let advice = if why == GONE {
                ". To start with an empty volume, create the claim again without spec.volumeName"
            } else {
                ""
            };
            let message = format!("Cannot restore the volume {name}: {}{advice}.", kept::explanation(why));
            Some(Report::warning(claim, RESTORE_FAILED, message).into())
        }
    }
}

/// Tells the users of a new claim about the newest data that is kept of an earlier claim of that name.
pub(super) fn with_notice(mut plan: Plan, claim: &Object, view: &dyn Snapshot) -> Plan {
    plan.actions.extend(notice(claim, view).map(Action::Record));
    plan
}

fn notice(claim: &Object, view: &dyn Snapshot) -> Option<Report> {
    let value = claim.value();
    let volume = index::tagged(view, &VOLUMES, Tag::ClaimName(&claim.namespace, &claim.name))
        .into_iter()
        .filter(|volume| kept::refusal(view, &volume.value(), &value).is_none())
        .max_by_key(|volume| volume.creation_timestamp)?;
    let message = format!(
        "This claim starts empty. The data of an earlier claim of this name is kept. To use it, stop the workload, delete \
         this claim, and create it again with spec.volumeName: {}",
        volume.name
    );
    Some(Report::normal(claim, "EarlierDataKept", message))
}
