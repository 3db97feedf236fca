//! Waits for the driver's attacher to attach a volume to the node.

use std::time::Duration;

use anyhow::bail;
use serde_json::Value;
use trierarch_api::json::{at, flag, or};
use trierarch_api::volumes::attachment_name;
use trierarch_primitives::backoff;

use super::drivers::{refresh_limit, update_period};
use super::messages::Map;
use super::request::string_map;
use crate::storage::context::StorageContext;

/// The gRPC status with which a driver reports that the node can take no further volume.
const RESOURCE_EXHAUSTED: i32 = 8;

/// The pod must fail, so that its controller can create one for another node.
#[derive(Debug, thiserror::Error)]
#[error("Node has reached its volume attachment limit, rejecting pod.")]
pub(in crate::storage) struct AttachLimitExceeded;

/// Waits until the volume is attached, and returns the attacher's metadata for the driver. A node is not authorized to
/// watch VolumeAttachments, so this polls for about six seconds before it reports an error.
pub(super) async fn wait_for_attachment(
    context: &StorageContext,
    source: &Value,
    driver: &Value,
) -> anyhow::Result<Map> {
    let path = format!(
        "/apis/storage.k8s.io/v1/volumeattachments/{}",
        attachment_name(source, &context.config.node_name)
    );
    let mut attachment = Value::Null;
    for attempt in 0..8 {
        attachment = context.client().get(&path).await.unwrap_or_default();
        if flag(&attachment["status"], "attached") && attachment["metadata"]["deletionTimestamp"].is_null() {
            return Ok(string_map(&attachment["status"], "attachmentMetadata"));
        }
        // Only a driver that updates its limit can keep the next pod away from this node.
        if attachment["status"]["attachError"]["errorCode"] == RESOURCE_EXHAUSTED && update_period(driver).is_some() {
            refresh_limit(context, &*context.plugins.for_source(source)?).await;
            bail!(AttachLimitExceeded);
        }
        tokio::time::sleep(backoff::exponential(Duration::from_millis(25), attempt, Duration::MAX)).await;
    }
    bail!(
        "the volume is not attached to the node yet: {}",
        or(
            at(&attachment, "/status/attachError/message"),
            "see kubectl get volumeattachments"
        )
    )
}
