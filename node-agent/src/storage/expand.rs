//! Completes the expansion of a volume on the node, and reports that in the claim's status. A CSI volume has been
//! enlarged by the driver's resizer before, and a `local` volume by an administrator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use serde_json::{Value, json};
use trierarch_api::json::{at, items};
use trierarch_api::volumes::size;
use trierarch_client::PatchKind;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::context::StorageContext;
use super::notes::{MountRecord, MountRecords, MountState, path_on_node};
use super::{claim, csi, device};
use crate::threads;

/// The polling interval. A node is not authorized to watch claims.
const PERIOD: Duration = Duration::from_secs(10);
const RESIZE_PENDING: &str = "FileSystemResizePending";
/// The conditions that a completed expansion removes.
const RESIZE_CONDITIONS: [&str; 4] = [RESIZE_PENDING, "Resizing", "ControllerResizeError", "NodeResizeError"];

/// Polls the claims in use that the node may have to expand.
pub(crate) struct VolumeExpansion {
    context: Arc<StorageContext>,
    is_polling: bool,
}

pub(crate) enum Message {
    /// A pod has begun to use a claim, or the drivers of the claims in use may have changed.
    ClaimUsed,
    /// The polling interval has passed.
    PollDue,
}

impl Component for VolumeExpansion {
    type Input = Arc<StorageContext>;
    type Message = Message;

    /// Growing a large file system is slow.
    const TIME_LIMIT: Duration = Duration::from_secs(3600);

    async fn start(context: Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let uses = context.notifications(|context| &context.claim_used);
        actor.subscribe(uses.map(|()| Message::ClaimUsed));
        actor.notify(Message::PollDue);

        Ok(Self {
            context,
            is_polling: false,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        match message {
            Message::ClaimUsed if self.is_polling => {}
            Message::ClaimUsed | Message::PollDue => self.poll(actor).await,
        }
    }
}

impl VolumeExpansion {
    async fn poll(&mut self, actor: &supervision::Context<Message>) {
        let context = &self.context;
        let claims: BTreeMap<String, MountRecord> = MountRecords::all(context)
            .filter_map(|(_, record)| Some((expandable_claim(context, &record)?.clone(), record)))
            .collect();
        for (path, record) in &claims {
            let Ok(claim) = context.client().get::<Value>(path).await else {
                continue;
            };
            if let Err(error) = Box::pin(expand(context, record, path, &claim)).await {
                let [namespace, name, uid] = ["namespace", "name", "uid"].map(|field| &claim["metadata"][field]);
                let reference = json!({
                    "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                    "namespace": namespace, "name": name, "uid": uid,
                });
                context
                    .events
                    .warn(reference, "FileSystemResizeFailed", format!("{error:#}"));
                actor.note_error(&error);
            }
        }
        actor.succeeded();

        self.is_polling = !claims.is_empty();
        if self.is_polling {
            actor.after(PERIOD, Message::PollDue);
        }
    }
}

/// Returns the path of the record's claim, if the node may have a part in expanding it.
fn expandable_claim<'a>(context: &StorageContext, record: &'a MountRecord) -> Option<&'a String> {
    let path = match &record.held {
        MountState::Csi(published) if csi::may_expand(context, published) => &published.claim,
        _ => &record.local_claim,
    };
    (!path.is_empty()).then_some(path)
}

fn waits_for_node(claim: &Value) -> bool {
    items(&claim["status"], "conditions").any(|condition| condition["type"] == RESIZE_PENDING)
        || ["NodeResizePending", "NodeResizeInProgress"]
            .contains(&at(claim, "/status/allocatedResourceStatuses/storage"))
}

async fn expand(context: &StorageContext, record: &MountRecord, path: &str, claim: &Value) -> anyhow::Result<()> {
    // No resizer marks the claim of a local volume, so the sizes decide.
    let is_needed_for = |wanted: &Value| {
        waits_for_node(claim) || (record.is_local && size(wanted) > size(&claim["status"]["capacity"]))
    };
    if claim["status"]["phase"] != "Bound" || !is_needed_for(&claim["spec"]["resources"]["requests"]) {
        return Ok(());
    }
    let name = at(claim, "/spec/volumeName");
    // The claim may have been replaced by one of the same name. Records of older releases name no volume.
    if !["", name].contains(&record.persistent_volume.as_str()) {
        return Ok(());
    }
    claim::validate_name(name)?;
    let volume: Value = context
        .client()
        .get(&format!("/api/v1/persistentvolumes/{name}"))
        .await?;
    let capacity = &volume["spec"]["capacity"];
    if !is_needed_for(capacity) {
        return Ok(());
    }
    let local_path = path_on_node(context, at(&volume, "/spec/local/path"));
    match &record.held {
        MountState::Csi(published) => csi::expand(context, published, &volume["spec"]).await?,
        _ if record.block.is_none() && device::is_device(&local_path) => {
            let (mount_point, bytes) = (record.path.clone(), size(capacity).units().unsigned_abs());
            let hold = supervision::hold_restart();
            threads::run(move || {
                let _hold = hold;
                device::grow(&local_path, &mount_point, bytes)
            })
            .await??;
        }
        // A directory or a raw device has no file system of the agent's.
        _ => {}
    }
    let patch = completion_patch(claim, capacity);
    context
        .client()
        .patch::<Value>(&format!("{path}/status"), PatchKind::Merge, &patch)
        .await?;
    Ok(())
}

fn completion_patch(claim: &Value, capacity: &Value) -> Value {
    let conditions: Vec<_> = items(&claim["status"], "conditions")
        .filter(|condition| !RESIZE_CONDITIONS.contains(&at(condition, "/type")))
        .collect();
    json!({
        "metadata": {"resourceVersion": claim["metadata"]["resourceVersion"]},
        "status": {"capacity": capacity, "conditions": conditions, "allocatedResourceStatuses": {"storage": null}},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_completed_expansion_no_longer_waits_and_keeps_other_conditions() {
        for status in [
            json!({"conditions": [{"type": "Unused"}, {"type": RESIZE_PENDING}]}),
            json!({"conditions": [{"type": "Unused"}], "allocatedResourceStatuses": {"storage": "NodeResizePending"}}),
        ] {
            let mut claim = json!({"status": status});
            assert!(waits_for_node(&claim));
            let patch = completion_patch(&claim, &json!({"storage": "2Gi"}));
            trierarch_api::merge::json::merge(&mut claim, &patch);
            assert!(!waits_for_node(&claim));
            assert_eq!(claim["status"]["conditions"], json!([{"type": "Unused"}]));
        }
    }
}
