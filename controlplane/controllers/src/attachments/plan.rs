//! Decides where a disk is attached, and when it may be detached (`Spec:` Kubernetes "Node Shutdowns", "Forced storage
//! detach on timeout").

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::json::{at, flag, items, str_field, texts};
use trierarch_api::volumes::{ATTACHMENTS, BUILT_IN, CLAIMS, DRIVERS, VOLUMES, attachment_name, unique_name};
use trierarch_api::{Object, Snapshot};

use crate::action::{Action, Plan, Report};
use crate::pod_facts::is_ready;
use crate::pod_gc::is_out_of_service;
use crate::resources::NODES;
use crate::volumes::pods_using_claim;

/// A disk that no pod needs is detached from a node that is not ready after this time, even if the node last reported
/// it as mounted.
const FORCE_DETACH_AFTER_SECONDS: i64 = 360;

/// Returns the name under which nodes list the disk of a PersistentVolume, if a CSI driver serves it.
pub(crate) fn disk_name(volume: &Object) -> Option<String> {
    Disk::of(volume).0.clone()
}

/// The result of [`disk_name`]. Each plan visits all volumes and attachments, so it must not parse them.
struct Disk(Option<String>);

impl Disk {
    fn of(volume: &Object) -> Arc<Self> {
        volume.derived(|| {
            let source = &volume.spec_and_status()["spec"]["csi"];
            Self((!["", BUILT_IN].contains(&str_field(source, "driver"))).then(|| unique_name(source)))
        })
    }
}

/// The node and the PersistentVolume of a VolumeAttachment.
pub(super) struct Target {
    pub(super) node: String,
    volume: String,
}

impl Target {
    pub(super) fn of(attachment: &Object) -> Arc<Self> {
        attachment.derived(|| {
            let value = attachment.spec_and_status();
            Self {
                node: at(&value, "/spec/nodeName").to_owned(),
                volume: at(&value, "/spec/source/persistentVolumeName").to_owned(),
            }
        })
    }
}

/// Returns the unfinished pods that use a volume and are bound to a node.
fn pods_of(volume: &Object, view: &dyn Snapshot) -> Vec<Arc<Object>> {
    let reference = &volume.value()["spec"]["claimRef"];
    let is_bound = |claim: &Arc<Object>| {
        reference["uid"] == claim.uid.0 && ["", &volume.name].contains(&str_field(&claim.value()["spec"], "volumeName"))
    };
    let claim = view
        .get(&CLAIMS, str_field(reference, "namespace"), str_field(reference, "name"))
        .filter(is_bound);
    claim
        .iter()
        .flat_map(|claim| pods_using_claim(claim, view))
        .filter(|pod| !pod.pod().is_finished())
        .collect()
}

/// Plans the attachments of one disk, and updates `unneeded_since`, which maps each node to the time since which no pod
/// has needed its attachment.
pub(super) fn disk_attachments(
    name: &str,
    view: &dyn Snapshot,
    unneeded_since: &mut BTreeMap<String, Timestamp>,
    now: Timestamp,
) -> Plan {
    let (mut plan, before) = (Plan::nothing(), std::mem::take(unneeded_since));
    let mut volumes = view.list(&VOLUMES, None);
    volumes.retain(|volume| Disk::of(volume).0.as_deref() == Some(name));
    let Some(first) = volumes.first().map(|volume| volume.value()) else {
        return plan;
    };
    let (source, driver) = (&first["spec"]["csi"], at(&first, "/spec/csi/driver"));
    let attach_required = view
        .get(&DRIVERS, "", driver)
        .is_none_or(|driver| driver.value()["spec"]["attachRequired"] != false);
    let pods: Vec<(Arc<Object>, &Arc<Object>)> = volumes
        .iter()
        .filter(|_| attach_required)
        .flat_map(|volume| pods_of(volume, view).into_iter().map(move |pod| (pod, volume)))
        .collect();

    let mut attached = BTreeSet::new();
    for attachment in view.list(&ATTACHMENTS, None) {
        let target = Target::of(&attachment);
        if !volumes.iter().any(|volume| target.volume == volume.name) {
            continue;
        }
        let node = target.node.as_str();
        attached.insert(node.to_owned());
        if attachment.deletion_timestamp.is_none() && pods.iter().all(|(pod, _)| pod.pod().node != node) {
            let since = *unneeded_since
                .entry(node.to_owned())
                .or_insert(before.get(node).copied().unwrap_or(now));
            let may_detach = match view.get(&NODES, "", node).map(|node| node.value()) {
                Some(node)
                    if is_out_of_service(&node) || texts(&node["status"], "volumesInUse").all(|used| used != name) =>
                {
                    true
                }
                Some(node) if is_ready(&node) => false,
                // A node whose object was deleted may still be running.
                _ => plan.has_passed(Some(since), FORCE_DETACH_AFTER_SECONDS, now),
            };
            plan.actions.extend(may_detach.then(|| Action::delete(&attachment)));
        }
    }

    let is_shared = volumes
        .iter()
        .all(|volume| texts(&volume.value()["spec"], "accessModes").any(|mode| mode.ends_with("Many")));
    for (pod, volume) in &pods {
        let node = &pod.pod().node;
        match attached.first() {
            _ if attached.contains(node) => {}
            Some(other) if !is_shared => {
                let message = format!(
                    "Multi-Attach error for volume {:?}: it is still attached to node {other}",
                    volume.name
                );
                plan.actions
                    .push(Action::Record(Report::warning(pod, "FailedAttachVolume", message)));
            }
            _ => {
                let spec =
                    json!({"attacher": driver, "nodeName": node, "source": {"persistentVolumeName": volume.name}});
                let attachment = json!({"metadata": {"name": attachment_name(source, node)}, "spec": spec});
                plan.actions.push(Action::create(ATTACHMENTS, "", attachment));
                attached.insert(node.clone());
            }
        }
    }
    plan
}

/// Plans `status.volumesAttached` of a node: the disks that are attached to it and not being detached.
pub(super) fn node_status(node: &Object, view: &dyn Snapshot) -> Plan {
    let disk = |attachment: &Arc<Object>| {
        let target = Target::of(attachment);
        if target.node != node.name
            || !flag(&attachment.value()["status"], "attached")
            || attachment.deletion_timestamp.is_some()
        {
            return None;
        }
        disk_name(&*view.get(&VOLUMES, "", &target.volume)?)
    };
    let disks: BTreeSet<String> = view.list(&ATTACHMENTS, None).iter().filter_map(disk).collect();
    if items(&node.value()["status"], "volumesAttached")
        .map(|listed| str_field(listed, "name"))
        .eq(&disks)
    {
        return Plan::nothing();
    }
    let listed: Value = disks
        .iter()
        .map(|name| json!({"name": name, "devicePath": ""}))
        .collect();
    Action::merge_status(node, json!({"volumesAttached": (!disks.is_empty()).then_some(listed)})).into()
}
