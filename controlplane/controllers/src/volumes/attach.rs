//! A CSI volume has a VolumeAttachment for each node that needs it; the driver's attacher does the rest.

use std::collections::BTreeSet;

use serde_json::json;
use trierarch_api::json::{at, texts, word};
use trierarch_api::volumes::{ATTACHMENTS, BUILT_IN, DRIVERS, attachment_name, unique_name};
use trierarch_api::{Object, Snapshot};

use super::claim::users;
use crate::action::{Action, Report};
use crate::pod_facts::is_ready;
use crate::resources::NODES;

/// What a node has mounted. A lost one holds nothing once its pods are gone: they go only when it is known to be off.
pub(super) fn in_use(node: &Object) -> Vec<String> {
    let value = node.value();
    texts(&value["status"], "volumesInUse").filter(|_| is_ready(&value)).map(str::to_owned).collect()
}

pub(super) fn actions(volume: &Object, claim: Option<&Object>, view: &dyn Snapshot) -> Vec<Action> {
    let spec = &volume.value()["spec"];
    let (source, driver) = (&spec["csi"], word(&spec["csi"], "driver"));
    if ["", BUILT_IN].contains(&driver) {
        return Vec::new();
    }
    let attaches = view.get(&DRIVERS, "", driver).is_none_or(|driver| driver.value()["spec"]["attachRequired"] != false);
    let mut pods = claim.filter(|_| attaches).map(|claim| users(claim, view)).unwrap_or_default();
    pods.retain(|pod| !pod.pod().is_finished());
    let (mut actions, mut attached) = (Vec::new(), BTreeSet::new());
    for attachment in
        view.list(&ATTACHMENTS, None).iter().filter(|each| each.value()["spec"]["source"]["persistentVolumeName"] == volume.name)
    {
        let name = at(&attachment.value(), "/spec/nodeName").to_owned();
        let is_mounted = view.get(&NODES, "", &name).is_some_and(|node| in_use(&node).contains(&unique_name(source)));
        if attachment.deletion_timestamp.is_none() && !is_mounted && pods.iter().all(|pod| pod.pod().node != name) {
            actions.push(Action::delete(attachment));
        }
        attached.insert(name);
    }
    let is_shared = texts(spec, "accessModes").any(|mode| mode.ends_with("Many"));
    for pod in pods {
        let name = pod.pod().node.clone();
        match attached.first() {
            _ if attached.contains(&name) => {}
            Some(other) if !is_shared => {
                let why = format!("Multi-Attach error for volume {:?}: it is still attached to node {other}", volume.name);
                actions.push(Action::Record(Report::warning(&pod, "FailedAttachVolume", why)));
            }
            _ => {
                let spec = json!({"attacher": driver, "nodeName": name, "source": {"persistentVolumeName": volume.name}});
                actions.push(Action::create(ATTACHMENTS, "", json!({"metadata": {"name": attachment_name(source, &name)}, "spec": spec})));
                attached.insert(name);
            }
        }
    }
    actions
}
