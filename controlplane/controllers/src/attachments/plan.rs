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
use crate::index::{self, Tag};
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

/// The result of [`disk_name`], kept with the volume.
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
pub(crate) struct Target {
    pub(crate) node: String,
    pub(crate) volume: String,
}

impl Target {
    pub(crate) fn of(attachment: &Object) -> Arc<Self> {
        attachment.derived(|| {
            let value = attachment.spec_and_status();
            Self {
                node: at(&value, "/spec/nodeName").to_owned(),
                volume: at(&value, "/spec/source/persistentVolumeName").to_owned(),
            }
        })
    }
}

/// What one plan for a disk passes on to the next.
#[derive(Default)]
pub(super) struct DiskState {
    /// The time at which this leader first saw that no pod needs an attachment, by node.
    unneeded_since: BTreeMap<String, Timestamp>,
    /// The names of the attachments that earlier plans created and that the index may not have yet. Missing one would
    /// attach the disk to a second node.
    created: Vec<String>,
}

impl DiskState {
    pub(super) fn is_empty(&self) -> bool {
        self.unneeded_since.is_empty() && self.created.is_empty()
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

/// Plans the attachments of one disk, and updates `state`.
pub(super) fn disk_attachments(name: &str, view: &dyn Snapshot, state: &mut DiskState, now: Timestamp) -> Plan {
    let DiskState {
        unneeded_since,
        created,
    } = state;
    created.retain(|name| (view.get(&ATTACHMENTS, "", name)).is_some_and(|one| !index::has_seen(view, &one)));
    let (mut plan, before) = (Plan::nothing(), std::mem::take(unneeded_since));
    let mut volumes = index::tagged(view, &VOLUMES, Tag::Disk(name));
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
    let tags = Vec::from_iter(volumes.iter().map(|volume| Tag::Attaches(&volume.name)));
    for attachment in index::tagged_any(view, &ATTACHMENTS, &tags, created.iter().map(String::as_str)) {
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
                let object_name = attachment_name(source, node);
                let attachment = json!({"metadata": {"name": object_name}, "spec": spec});
                created.push(object_name);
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
    let attachments = index::tagged(view, &ATTACHMENTS, Tag::AttachedTo(&node.name));
    let disks: BTreeSet<String> = attachments.iter().filter_map(disk).collect();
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
