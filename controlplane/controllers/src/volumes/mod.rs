//! Binds claims to volumes, reclaims released volumes, and protects both from deletion while they are in use (`Spec:`
//! Kubernetes "Persistent Volumes").
//!
//! A binding is written to the volume first, with the resource version as a precondition, so that only one of two
//! competing claims succeeds.

mod attributes_class;
mod binding;
mod built_in;
mod choice;
mod claim;
mod expiry;
mod kept;
mod recycle;
mod restored;
#[cfg(test)]
mod tests;
mod users;
mod volume;

use trierarch_api::backups::RESTORES;
use trierarch_api::json::{at, has, items};
use trierarch_api::snapshot::Change;
use trierarch_api::volumes::{ATTRIBUTES_CLASSES, CLAIMS, CLASSES, VOLUMES, claim_name, claim_names};
use trierarch_api::{Object, ObjectKey, Snapshot};

pub(crate) use self::binding::Binding;
pub(crate) use self::users::{PodClaims, pods_using_claim};
use crate::action::Plan;
use crate::pod_facts::is_active;
use crate::resources::{NODES, PODS};
use crate::runner::{Context, Controller};
use crate::{children, keys};

/// The PersistentVolume controller. Its keys are claims, volumes, attributes classes, and pods with ephemeral volumes.
pub(crate) struct Volumes;

fn has_ephemeral(pod: &Object) -> bool {
    pod.pod().has_claims
        && is_active(pod)
        && items(&pod.value()["spec"], "volumes").any(|volume| has(volume, "ephemeral"))
}

impl Controller for Volumes {
    fn name(&self) -> &'static str {
        "persistentvolume-controller"
    }

    fn scans_for_keys(&self) -> bool {
        true
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        let pods = view
            .list(&PODS, None)
            .iter()
            .filter(|pod| has_ephemeral(pod))
            .map(|pod| pod.key())
            .collect();
        [
            pods,
            keys::all(view, &CLAIMS, None),
            keys::all(view, &VOLUMES, None),
            keys::all(view, &ATTRIBUTES_CLASSES, None),
        ]
        .concat()
    }

    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        let volume = |object: &Object, pointer| ObjectKey::new(VOLUMES, "", at(&object.value(), pointer));
        for pod in keys::versions(change, &PODS).filter(|pod| pod.pod().has_claims) {
            keys.extend(has_ephemeral(pod).then(|| pod.key()));
            for claim in claim_names(&pod.value()).filter_map(|name| view.get(&CLAIMS, &pod.namespace, &name)) {
                keys.extend([claim.key(), volume(&claim, "/spec/volumeName")]);
            }
        }
        for claim in keys::versions(change, &CLAIMS) {
            keys.extend([claim.key(), volume(claim, "/spec/volumeName")]);
            if change.new.is_none() {
                keys.extend(
                    claim
                        .controller()
                        .map(|owner| ObjectKey::new(PODS, &claim.namespace, &owner.name)),
                );
                // The claim may have been deleted between the two writes of its binding.
                keys.extend(binding::volumes_of_claim(&claim.uid.0, view));
            }
        }
        for pod in keys::versions(change, &PODS).filter(|pod| pod.namespace == recycle::NAMESPACE) {
            let owner = pod.controller().filter(|owner| owner.kind == "PersistentVolume");
            keys.extend(owner.map(|owner| ObjectKey::new(VOLUMES, "", &owner.name)));
        }
        keys.extend(keys::versions(change, &ATTRIBUTES_CLASSES).map(|class| class.key()));
        for user in keys::versions(change, &CLAIMS).chain(keys::versions(change, &VOLUMES)) {
            keys.extend(
                attributes_class::names(&user.value()).map(|name| ObjectKey::new(ATTRIBUTES_CLASSES, "", name)),
            );
        }
        let mut may_help_unbound_claims = change.resource == CLASSES || change.resource == RESTORES;
        for volume in keys::versions(change, &VOLUMES) {
            let reference = &volume.value()["spec"]["claimRef"];
            keys.extend([
                volume.key(),
                ObjectKey::new(CLAIMS, at(reference, "/namespace"), at(reference, "/name")),
            ]);
            may_help_unbound_claims |= reference.is_null();
            // The volume from which a kept volume takes over waits for it, and has the same claim.
            if trierarch_api::kept::is_kept(&volume.value()) {
                keys.extend(binding::volumes_of_claim(at(reference, "/uid"), view));
            }
        }
        if may_help_unbound_claims {
            keys.extend(binding::unbound(&CLAIMS, view));
        }
        // A released volume may wait for a node to remove its data.
        if change.resource == NODES && change.new.is_none() {
            keys.extend(binding::unbound(&VOLUMES, view));
        }
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        match context.get(key) {
            Some(claim) if key.resource == CLAIMS => claim::plan(&claim, context.view, context.now),
            Some(class) if key.resource == ATTRIBUTES_CLASSES => attributes_class::plan(&class, context.view),
            Some(volume) if key.resource == VOLUMES => volume::plan(&volume, context.view, context.now),
            Some(pod) if has_ephemeral(&pod) => ephemeral_claims(&pod, context.view),
            _ => Plan::nothing(),
        }
    }
}

fn ephemeral_claims(pod: &Object, view: &dyn Snapshot) -> Plan {
    let value = pod.value();
    let missing = items(&value["spec"], "volumes").filter_map(|volume| {
        let name = claim_name(&value, volume).filter(|name| view.get(&CLAIMS, &pod.namespace, name).is_none())?;
        Some(children::create(
            pod,
            CLAIMS,
            children::from_template(pod, volume["ephemeral"].get("volumeClaimTemplate")?, &name),
        ))
    });
    Vec::from_iter(missing).into()
}
