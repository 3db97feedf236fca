//! Tracks the pods on one node that use the same PersistentVolume. A pod is a user from its first mount record for the
//! volume until it releases its volumes.

use std::path::Path;

use anyhow::ensure;
use parking_lot::Mutex;
use serde_json::Value;
use trierarch_api::json::{at, texts};
use trierarch_api::volumes::built_in_node;
use trierarch_runtime::SandboxState;

use super::notes::{MountRecord, MountRecords, MountState};
use super::sessions::seals;
use crate::pod::runs;
use crate::storage::context::StorageContext;

/// The annotation of a PersistentVolume that names a supplemental group for all pods that use it.
const GID_ANNOTATION: &str = "pv.beta.kubernetes.io/gid";

/// Makes checking for a seal and for other users, and registering as a user, atomic.
static REGISTRATION_LOCK: Mutex<()> = Mutex::new(());

/// A pod's use of a PersistentVolume.
pub(super) struct VolumeUser<'a> {
    pub(super) pod_uid: &'a str,
    /// The volume's name in the pod.
    pub(super) name: &'a str,
    pub(super) persistent_volume: &'a Value,
    /// The claim's path in the API.
    pub(super) claim: String,
    /// Where the data is, if that is a path of the node.
    pub(super) source: Option<&'a Path>,
}

impl VolumeUser<'_> {
    /// Records the pod as a user, and returns its mount record. `fresh` is used if the pod has no record yet.
    ///
    /// # Errors
    /// Returns an error if the volume is `ReadWriteOncePod` and another pod uses it. A retry succeeds once that pod has
    /// terminated. Also fails while the volume's directory is sealed.
    pub(super) fn register(
        &self,
        context: &StorageContext,
        records: &mut MountRecords,
        fresh: MountRecord,
    ) -> anyhow::Result<MountRecord> {
        let _joining = REGISTRATION_LOCK.lock();
        if let Some(directory) = self.source.filter(|_| built_in_node(self.persistent_volume).is_some()) {
            seals::ensure_unsealed(directory, at(self.persistent_volume, "/metadata/name"))?;
        }
        let is_only_user = !MountRecords::all(context)
            .any(|(uid, other)| uid != self.pod_uid && self.is_same_volume(&other, || is_running(context, &uid)));
        let is_exclusive = texts(&self.persistent_volume["spec"], "accessModes").any(|mode| mode == "ReadWriteOncePod");
        // A pod that has the volume keeps it when its volumes are set up again, as after a reboot.
        let is_already_user = records
            .volumes
            .values()
            .any(|existing| self.is_same_volume(existing, || true));
        ensure!(
            is_only_user || is_already_user || !is_exclusive,
            "volume uses the ReadWriteOncePod access mode and is already in use by another pod"
        );
        if is_exclusive && !is_already_user {
            MountRecords::ensure_all_readable(context)?;
        }
        let local_claim = fresh.local_claim.clone();
        let mut record = records.volumes.get(self.name).cloned().unwrap_or(fresh);
        record.local_claim = local_claim;
        record.persistent_volume = at(self.persistent_volume, "/metadata/name").to_owned();
        record.is_first_user |= is_only_user;
        record.group = group(self.persistent_volume);
        records.set(self.name, Some(record.clone())).map(|()| record)
    }

    /// Returns whether a record refers to this volume. Records of older releases name no volume, and remain after their
    /// pod has terminated.
    fn is_same_volume(&self, record: &MountRecord, is_running: impl FnOnce() -> bool) -> bool {
        match &record.held {
            _ if !record.persistent_volume.is_empty() => {
                self.persistent_volume["metadata"]["name"] == record.persistent_volume
            }
            MountState::Csi(published) => published.claim == self.claim,
            _ => record.is_local && self.source == Some(&record.path) && is_running(),
        }
    }
}

/// Returns the records of all pods, each with its pod's UID. They include every pod that has passed the check for a seal
/// that was written before this call.
pub(super) fn registered(context: &StorageContext) -> Vec<(String, MountRecord)> {
    let _joining = REGISTRATION_LOCK.lock();
    MountRecords::all(context).collect()
}

pub(super) fn is_running(context: &StorageContext, uid: &str) -> bool {
    let sandboxes = context.runtime.list_sandboxes();
    sandboxes.iter().any(|sandbox| {
        sandbox.state == SandboxState::Ready && sandbox.spec.labels.get(runs::POD_UID).is_some_and(|label| label == uid)
    })
}

fn group(persistent: &Value) -> Option<u32> {
    persistent["metadata"]["annotations"][GID_ANNOTATION]
        .as_str()?
        .parse()
        .ok()
        .filter(|group| i32::try_from(*group).is_ok())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn records_of_older_releases_count_while_their_pod_runs() {
        let persistent = json!({"metadata": {"name": "v"}});
        let user = VolumeUser {
            pod_uid: "u",
            name: "data",
            persistent_volume: &persistent,
            claim: "/claim".to_owned(),
            source: Some(Path::new("/data")),
        };
        let is_same =
            |note: Value, is_running: bool| user.is_same_volume(&serde_json::from_value(note).unwrap(), || is_running);
        let old = json!({"path": "/data", "held": "Nothing", "is_local": true});
        assert!(is_same(old.clone(), true) && !is_same(old, false));
        let csi_state = json!({"Csi": {"source": {}, "target": "", "staging": "", "claim": "/claim"}});
        assert!(is_same(
            json!({"path": "/mount", "held": csi_state, "is_local": false}),
            false
        ));
        let named =
            |name: &str| json!({"path": "/data", "held": "Nothing", "is_local": true, "persistent_volume": name});
        assert!(is_same(named("v"), false) && !is_same(named("other"), true));
    }

    #[test]
    fn only_a_valid_group_id_is_added() {
        let parse_gid = |text: &str| group(&json!({"metadata": {"annotations": {GID_ANNOTATION: text}}}));
        assert_eq!(
            ["1234", "staff", "-1", "4294967295"].map(parse_gid),
            [Some(1234), None, None, None]
        );
    }
}
