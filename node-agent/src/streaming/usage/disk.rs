//! Adds the pods' ephemeral storage to a summary. It is measured only when a client requests it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;
use trierarch_api::json::{at, items_mut, str_field};
use trierarch_client::Reflector;

use crate::clock;
use crate::pod::disk_usage::PodDiskUsage;
use crate::storage::context::StorageContext;
use crate::threads::{self, ThreadError};

/// How long a measurement is reused, because it visits every file of a pod.
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(60);

/// The recent measurements by pod UID. The lock allows one round of measurements at a time.
#[derive(Default)]
pub(crate) struct DiskStats(Arc<Mutex<HashMap<String, Measurement>>>);

struct Measurement {
    usage: PodDiskUsage,
    time: Timestamp,
    expires_at: Instant,
}

impl DiskStats {
    /// Adds `rootfs`, `logs`, `volume` and `ephemeral-storage` to the pods of a summary.
    pub(crate) async fn add(
        &self,
        summary: &mut Value,
        context: &Arc<StorageContext>,
        pods: &Reflector<Pod>,
    ) -> Result<(), ThreadError> {
        let mut recent = Arc::clone(&self.0).lock_owned().await;
        let now = Instant::now();
        recent.retain(|_, measurement| measurement.expires_at > now);

        let context = Arc::clone(context);
        let objects = pods.objects();
        let recent = threads::run(move || {
            let containers = context.runtime.list_containers();
            for pod in objects.values() {
                let uid = pod.metadata.uid.clone().unwrap_or_default();
                recent.entry(uid).or_insert_with(|| Measurement {
                    usage: PodDiskUsage::measure(&context, pod, &containers),
                    time: clock::now(),
                    expires_at: Instant::now() + MEASUREMENT_LIFETIME,
                });
            }
            recent
        })
        .await?;

        let file_system = summary["node"]["fs"].clone();
        for pod in items_mut(summary, "pods") {
            if let Some(measurement) = recent.get(at(pod, "/podRef/uid")) {
                add_to_pod(pod, &measurement.usage, measurement.time, &file_system);
            }
        }
        Ok(())
    }
}

fn add_to_pod(pod: &mut Value, usage: &PodDiskUsage, time: Timestamp, file_system: &Value) {
    let stats = |used_bytes: i64| {
        json!({"time": time.to_string(), "usedBytes": used_bytes,
            "availableBytes": file_system["availableBytes"], "capacityBytes": file_system["capacityBytes"]})
    };
    for container in items_mut(pod, "containers") {
        if let Some(used) = usage.containers.get(str_field(container, "name")) {
            container["rootfs"] = stats(used.layer_bytes);
            container["logs"] = stats(used.log_bytes);
        }
    }

    let volumes = usage.volume_bytes.iter().map(|(name, used)| {
        let mut volume = stats(*used);
        volume["name"] = json!(name);
        volume
    });
    pod["volume"] = volumes.collect();
    pod["ephemeral-storage"] = stats(usage.bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::disk_usage::ContainerDiskUsage;

    #[test]
    fn ephemeral_storage_is_the_sum_of_layers_logs_and_volumes() {
        let container = ContainerDiskUsage {
            layer_bytes: 1,
            log_bytes: 2,
        };
        let usage = PodDiskUsage {
            containers: [("c".to_owned(), container)].into(),
            volume_bytes: [("v".to_owned(), 4)].into(),
            over_limit: Vec::new(),
        };
        let mut pod = json!({"containers": [{"name": "c"}]});

        add_to_pod(&mut pod, &usage, Timestamp::UNIX_EPOCH, &json!({"capacityBytes": 9}));
        assert_eq!(pod["containers"][0]["logs"]["usedBytes"], 2);
        assert_eq!(pod["volume"][0]["capacityBytes"], 9);
        assert_eq!(pod["ephemeral-storage"]["usedBytes"], 7);
    }
}
