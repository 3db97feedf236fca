//! Plans the next step for one PersistentVolumeClaim: defaulting its class, finding or provisioning a volume, binding,
//! updating its status, and releasing it on deletion.

use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::admission::classes;
use trierarch_api::backups::restore_of;
use trierarch_api::json::{at, has, str_field};
use trierarch_api::volumes::{
    BUILT_IN, CLAIM_PROTECTION, CLASSES, DIRECTORY_PENDING, DIRECTORY_STATE, NO_PROVISIONER, SELECTED_NODE, VOLUMES,
    class_name, is_reserved_for, mismatch, size,
};
use trierarch_api::{Object, Snapshot, placement};

use super::restored::Grant;
use super::{binding, built_in, choice, kept, recycle, users};
use crate::action::{Action, Plan, Report, StatusWrite, reference};
use crate::conditions;
use crate::resources::NODES;

const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
pub(super) const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";

pub(super) fn plan(claim: &Object, view: &dyn Snapshot, now: Timestamp) -> Plan {
    let value = claim.value();
    if claim.deletion_timestamp.is_some() {
        return plan_deletion(claim, view);
    }
    let (name, was_bound) = (
        at(&value, "/spec/volumeName"),
        has(&value["metadata"]["annotations"], BIND_COMPLETED),
    );
    if !was_bound && let Some(plan) = kept::plan_restore(claim, view) {
        return plan;
    }
    match view
        .get(&VOLUMES, "", name)
        .map(|volume| (mismatch(&volume.value(), &value), volume))
    {
        _ if name.is_empty() => plan_unbound(claim, view),
        Some((mismatch_reason, volume)) if mismatch_reason.is_none() || is_reserved_for(&volume.value(), &value) => {
            let plan = bind(claim, &volume, view);
            if plan.is_empty() && value["status"]["phase"] == "Bound" {
                report_use(claim, view, now)
            } else {
                plan
            }
        }
        _ if was_bound => Plan {
            status: StatusWrite::with(claim, json!({"phase": "Lost"})),
            ..Plan::nothing()
        },
        Some((Some(why), _)) => Report::warning(
            claim,
            "VolumeMismatch",
            format!("Cannot bind to requested volume {name:?}: {why}"),
        )
        .into(),
        _ => Plan::nothing(),
    }
}

/// Removes the protection of a deleted claim once no pod needs it.
fn plan_deletion(claim: &Object, view: &dyn Snapshot) -> Plan {
    // A pod with a deletion grace period of zero has terminated, and may only be waiting for the deletion of its
    // ephemeral claim.
    let needs_claim =
        |pod: &Arc<Object>| !pod.pod().node.is_empty() && pod.value()["metadata"]["deletionGracePeriodSeconds"] != 0;
    let may_remove = claim.finalizers.iter().any(|finalizer| finalizer == CLAIM_PROTECTION)
        && !users::indexed(claim, view).iter().any(needs_claim)
        && !users::scanned(claim, view).iter().any(needs_claim);
    Vec::from_iter(may_remove.then(|| Action::remove_finalizer(claim, CLAIM_PROTECTION))).into()
}

/// Maintains the condition `Unused`, whose transition time shows for how long no pod has needed the claim.
fn report_use(claim: &Object, view: &dyn Snapshot, now: Timestamp) -> Plan {
    let is_used = users::indexed(claim, view).iter().any(|pod| !pod.pod().is_finished());
    let explanation = if is_used {
        ("PodUsingPVC", "A pod is currently referencing this PVC")
    } else {
        ("NoPodsUsingPVC", "No pods are currently referencing this PVC")
    };
    let mut status = claim.value()["status"].clone();
    conditions::set(&mut status, "Unused", !is_used, explanation, now);
    Plan {
        status: StatusWrite::with(claim, status),
        ..Plan::nothing()
    }
}

fn bind(claim: &Object, volume: &Object, view: &dyn Snapshot) -> Plan {
    if recycle::pod(volume, view).is_some() {
        return Plan::nothing();
    }
    let (value, volume_spec) = (claim.value(), &volume.value()["spec"]);
    let binding_annotations = |is_prebound: bool| {
        if is_prebound {
            json!({})
        } else {
            json!({BOUND_BY_CONTROLLER: "yes"})
        }
    };
    if volume_spec["claimRef"]["uid"] != claim.uid.0 {
        return Action::merge(
            volume,
            json!({"metadata": {"annotations": binding_annotations(has(volume_spec, "claimRef"))}, "spec": {"claimRef": reference(claim)}}),
        )
        .into();
    }
    if !has(&value["metadata"]["annotations"], BIND_COMPLETED) || !has(&value["spec"], "volumeName") {
        let mut annotations = binding_annotations(has(&value["spec"], "volumeName"));
        annotations[BIND_COMPLETED] = "yes".into();
        return Action::merge(
            claim,
            json!({"metadata": {"annotations": annotations}, "spec": {"volumeName": volume.name}}),
        )
        .into();
    }
    let (is_built_in, wanted) = (
        volume_spec["csi"]["driver"] == BUILT_IN,
        &value["spec"]["resources"]["requests"],
    );
    if is_built_in && size(wanted) > size(&volume_spec["capacity"]) {
        return Action::merge(volume, json!({"spec": {"capacity": {"storage": wanted["storage"]}}})).into();
    }
    // When a volume of another driver is expanded, its resizer or the node updates the status.
    if value["status"]["phase"] == "Bound" && !is_built_in {
        return Plan::nothing();
    }
    let status = json!({"phase": "Bound", "accessModes": volume_spec["accessModes"], "capacity": volume_spec["capacity"], "currentVolumeAttributesClassName": volume_spec["volumeAttributesClassName"]});
    Plan {
        status: StatusWrite::with(claim, status),
        ..Plan::nothing()
    }
}

fn plan_unbound(claim: &Object, view: &dyn Snapshot) -> Plan {
    let value = claim.value();
    let (annotations, class) = (
        &value["metadata"]["annotations"],
        view.get(&CLASSES, "", class_name(&value))
            .map(|class| class.value())
            .unwrap_or_default(),
    );
    let (provisioner, selected_node) = (
        str_field(&class, "provisioner"),
        view.get(&NODES, "", str_field(annotations, SELECTED_NODE)),
    );
    let waits_for_consumer =
        selected_node.is_none() && (class["volumeBindingMode"] == "WaitForFirstConsumer" || provisioner == BUILT_IN);
    let is_reachable = |volume: &Value| {
        !waits_for_consumer
            && selected_node
                .as_ref()
                .is_none_or(|node| placement::selects(&volume["spec"]["nodeAffinity"]["required"], node))
    };
    let is_candidate = |volume: &Value| {
        if restore_of(&value).is_some() {
            volume["spec"]["claimRef"]["uid"] == claim.uid.0
        } else if has(&volume["spec"], "claimRef") {
            is_reserved_for(volume, &value)
        } else {
            is_reachable(volume)
        }
    };
    let rank = |spec: &Value| {
        (
            !has(&spec["claimRef"], "uid"),
            !has(spec, "claimRef"),
            size(&spec["capacity"]),
        )
    };
    let mut reachable: Vec<_> = binding::candidates(claim, !waits_for_consumer, view)
        .into_iter()
        .filter(|volume| is_candidate(&volume.value()) && recycle::pod(volume, view).is_none())
        .collect();
    reachable.sort_by_cached_key(|volume| rank(&volume.value()["spec"]));
    if let Some(volume) = choice::choose(claim, &reachable, view) {
        return bind(claim, volume, view);
    }
    // A default StorageClass may have been created after the claim.
    let mut defaulted = Value::clone(&value);
    if classes::apply(view, &claim.kind, &mut defaulted).is_ok() && defaulted != *value {
        return Action::Update {
            key: claim.key(),
            object: defaulted,
        }
        .into();
    }
    plan_provisioning(claim, &class, selected_node, waits_for_consumer, view)
}

/// Plans the next step for a claim that no existing volume suits.
fn plan_provisioning(
    claim: &Object,
    class: &Value,
    selected_node: Option<Arc<Object>>,
    waits_for_consumer: bool,
    view: &dyn Snapshot,
) -> Plan {
    let value = claim.value();
    let (annotations, provisioner) = (&value["metadata"]["annotations"], str_field(class, "provisioner"));
    let annotate =
        |annotations: Value| Plan::from(Action::merge(claim, json!({"metadata": {"annotations": annotations}})));
    let failed = |message: String| Report::warning(claim, "ProvisioningFailed", message).into();
    if let Some(reason) = built_in::unsupported_reason(&value).filter(|_| provisioner == BUILT_IN) {
        return failed(reason.to_owned());
    }
    let grant = restore_of(&value).map(|name| Grant::find(name, claim, class, view));
    let grant = match grant.transpose() {
        Ok(grant) => grant,
        Err(message) => return failed(message),
    };
    if let Some(node) = grant.as_ref().and_then(|grant| grant.node(view))
        && annotations[SELECTED_NODE] != node
    {
        return annotate(json!({SELECTED_NODE: node}));
    }
    match (provisioner, selected_node) {
        ("", _) if class_name(&value).is_empty() => Report::normal(
            claim,
            "FailedBinding",
            "no persistent volumes available for this claim and no storage class is set".to_owned(),
        )
        .into(),
        ("", _) => failed(format!(
            "storageclass.storage.k8s.io {:?} not found",
            class_name(&value)
        )),
        // The selected node or its volume no longer exists. Removing the annotation makes the scheduler choose again.
        (NO_PROVISIONER, _) | (_, None) if has(annotations, SELECTED_NODE) => annotate(json!({SELECTED_NODE: null})),
        // A pod that was created with `nodeName` bypasses the scheduler, so its node is selected here.
        _ if waits_for_consumer => {
            match users::pods_using_claim(claim, view)
                .iter()
                .find_map(|pod| view.get(&NODES, "", &pod.pod().node))
                .filter(|_| provisioner == BUILT_IN)
            {
                Some(node) => annotate(json!({SELECTED_NODE: node.name})),
                None => Report::normal(
                    claim,
                    "WaitForFirstConsumer",
                    "waiting for first consumer to be created before binding".to_owned(),
                )
                .into(),
            }
        }
        (NO_PROVISIONER, _) => {
            failed("no existing volume matches the claim, and its storage class has no provisioner".to_owned())
        }
        (BUILT_IN, Some(node)) => match grant {
            Some(grant) => grant.provision(claim, class, &node.name),
            None => {
                let empty = json!({DIRECTORY_STATE: DIRECTORY_PENDING});
                kept::with_notice(built_in::provision(claim, class, &node.name, empty), claim, view)
            }
        },
        _ if annotations[PROVISIONER] != provisioner => {
            annotate(json!({PROVISIONER: provisioner, "volume.beta.kubernetes.io/storage-provisioner": provisioner}))
        }
        _ => Report::normal(
            claim,
            "ExternalProvisioning",
            format!("Waiting for the provisioner {provisioner:?} to create a volume: check that it is running"),
        )
        .into(),
    }
}
