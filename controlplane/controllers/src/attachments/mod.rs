//! Keeps a VolumeAttachment for each node that needs a CSI volume, and lists the attached volumes in each node's
//! status. The driver's attacher does the attaching.

mod plan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};

use trierarch_api::json::{at, texts};
use trierarch_api::snapshot::Change;
use trierarch_api::volumes::{ATTACHMENTS, CLAIMS, DRIVERS, VOLUMES, claim_names};
use trierarch_api::{Object, ObjectKey, Snapshot};

use self::plan::DiskState;
pub(crate) use self::plan::{Target, disk_name};
use crate::action::Plan;
use crate::framework::decision::Decision;
use crate::framework::reconciler::Reconciler;
use crate::index::{self, Tag};
use crate::keys;
use crate::pod_facts::is_ready;
use crate::pod_gc::is_out_of_service;
use crate::resources::{NODES, PODS};
use crate::runner::Context;

/// Keys are nodes and disks. A disk is a driver and a volume handle, which several PersistentVolumes can name. With one
/// key for all of them, two plans never attach the same disk at the same time.
#[derive(Default)]
pub(crate) struct Attachments {
    /// The states that are not empty, by disk.
    states: HashMap<String, DiskState>,
}

fn disk_key(volume: &Object) -> Option<ObjectKey> {
    disk_name(volume).map(|name| ObjectKey::new(ATTACHMENTS, "", &name))
}

fn node_key(attachment: &Object) -> ObjectKey {
    ObjectKey::new(NODES, "", &Target::of(attachment).node)
}

fn all_disks(view: &dyn Snapshot) -> Vec<ObjectKey> {
    view.list(&VOLUMES, None)
        .iter()
        .filter_map(|volume| disk_key(volume))
        .collect()
}

/// Returns the state of a node that determines whether its volumes may be detached.
fn detach_state(node: &Object) -> (BTreeSet<String>, bool, bool) {
    let value = node.value();
    (
        texts(&value["status"], "volumesInUse").map(str::to_owned).collect(),
        is_ready(&value),
        is_out_of_service(&value),
    )
}

impl Reconciler for Attachments {
    fn name(&self) -> &'static str {
        "attachdetach-controller"
    }

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        [all_disks(view), keys::all(view, &NODES, None)].concat()
    }

    fn wake(&mut self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        let disk_at =
            |object: &Object, pointer: &str| disk_key(&*view.get(&VOLUMES, "", at(&object.value(), pointer))?);
        for pod in keys::versions(change, &PODS).filter(|pod| pod.pod().has_claims) {
            let claims: Vec<_> = claim_names(&pod.value())
                .filter_map(|name| view.get(&CLAIMS, &pod.namespace, &name))
                .collect();
            keys.extend(claims.iter().filter_map(|claim| disk_at(claim, "/spec/volumeName")));
        }
        keys.extend(keys::versions(change, &CLAIMS).filter_map(|claim| disk_at(claim, "/spec/volumeName")));
        keys.extend(keys::versions(change, &VOLUMES).filter_map(|volume| disk_key(volume)));
        for attachment in keys::versions(change, &ATTACHMENTS) {
            keys.push(node_key(attachment));
            keys.extend(disk_at(attachment, "/spec/source/persistentVolumeName"));
        }
        if change.resource == DRIVERS {
            keys.extend(all_disks(view));
        } else if let Some(node) = keys::changed(change, &NODES)
            && change.old.as_deref().map(detach_state) != change.new.as_deref().map(detach_state)
        {
            let attachments = index::tagged(view, &ATTACHMENTS, Tag::AttachedTo(&node.name));
            let node_attachments = attachments.iter().filter(|attachment| node_key(attachment) == node);
            keys.extend(
                node_attachments.filter_map(|attachment| disk_at(attachment, "/spec/source/persistentVolumeName")),
            );
            keys.push(node);
        }
    }

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        if key.resource == NODES {
            return context
                .get(key)
                .map_or_else(Plan::nothing, |node| plan::node_status(&node, context.view))
                .into();
        }
        let states = &mut self.states;
        let mut state = states.remove(&key.name).unwrap_or_default();
        let plan = plan::disk_attachments(&key.name, context.view, &mut state, context.now);
        if !state.is_empty() {
            states.insert(key.name.clone(), state);
        }
        plan.into()
    }
}
