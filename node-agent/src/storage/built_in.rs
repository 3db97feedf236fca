//! The directories of the default class, in `volumes/`. One is removed only when its PersistentVolume says so, never because that is missing.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use trierarch_api::json::{at, word};
use trierarch_api::volumes::{DATA_REMOVED, built_in_node, remover, size};
use trierarch_client::{PatchKind, Reflector};
use trierarch_runtime::{quota, trees};

use super::claim::ensure_name;
use crate::kubelet::context::Context;
use crate::{clock, threads};

const PERIOD: Duration = Duration::from_secs(10);
/// Measuring takes at most one part in so many of the time.
const MEASURING_SHARE: u32 = 100;

/// Bytes used and claimed, by the namespace and name of the claim.
pub(crate) type Usage = BTreeMap<[String; 2], (u64, u64)>;

pub(super) fn directory(context: &Context, volume: &Value) -> anyhow::Result<PathBuf> {
    let (node, handle) = (built_in_node(volume).unwrap_or_default(), at(volume, "/spec/csi/volumeHandle"));
    anyhow::ensure!(node == context.config.node_name, "its data is on node {node:?}");
    ensure_name(handle).map(|()| context.config.data_dir.join("volumes").join(handle))
}

/// Open to whichever user the pod runs as, and durable before anything is written into it.
pub(super) fn create(directory: &Path, bytes: u64) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    let new = directory.with_added_extension("new");
    fs::create_dir_all(&new)?;
    fs::set_permissions(&new, Permissions::from_mode(0o777))?;
    quota::assign(&new, bytes)?;
    fs::rename(&new, directory)?;
    directory.ancestors().take(3).try_for_each(|each| File::open(each)?.sync_all())
}

/// Removes what is released, and tells of what is full.
pub(crate) async fn keep(context: Arc<Context>) {
    let volumes = Reflector::<Value>::start(context.client().clone(), "/api/v1/persistentvolumes?outline=true");
    let (mut changes, mut due) = (volumes.changes(), tokio::time::Instant::now());
    loop {
        let own: Vec<_> =
            volumes.objects().values().filter_map(|volume| Some((Arc::clone(volume), directory(&context, volume).ok()?))).collect();
        for (volume, directory) in own.iter().filter(|(volume, _)| remover(volume).is_some()) {
            if let Err(error) = remove(&context, volume, directory.clone()).await {
                tracing::warn!(name = at(volume, "/metadata/name"), error = format!("{error:#}"), "Could not remove a volume yet");
            }
        }
        tokio::select! {
            _ = changes.changed() => {}
            () = tokio::time::sleep_until(due), if !own.is_empty() || !context.volume_usage.lock().is_empty() => {
                let (began, context) = (clock::instant_now(), Arc::clone(&context));
                let _next_time = threads::run(move || measure(&context, &own)).await;
                due = tokio::time::Instant::now() + PERIOD.max(began.elapsed() * MEASURING_SHARE);
            }
        }
    }
}

async fn remove(context: &Context, volume: &Value, directory: PathBuf) -> anyhow::Result<()> {
    let path = format!("/api/v1/persistentvolumes/{}/status", at(volume, "/metadata/name"));
    let tell = async |reason: &str| {
        context
            .client()
            .patch::<Value>(&path, PatchKind::Merge, &json!({"metadata": {"uid": volume["metadata"]["uid"]}, "status": {"reason": reason}}))
            .await
    };
    // the copy may be old, and the volume have been retained since
    if remover(&tell("RemovingData").await?).is_some() {
        threads::run(move || {
            let _quotas_may_be_off_by_now = quota::set_limit(&directory, 0);
            trees::remove(&directory)
        })
        .await??;
        tell(DATA_REMOVED).await?;
    }
    Ok(())
}

fn measure(context: &Context, own: &[(Arc<Value>, PathBuf)]) {
    let mut usage = Usage::new();
    for (volume, directory) in own.iter().filter(|(volume, _)| volume["status"]["phase"] == "Bound") {
        let (claim, capacity) = (&volume["spec"]["claimRef"], size(&volume["spec"]["capacity"]));
        let (used, claimed) = (trees::used_bytes(directory), capacity.units().unsigned_abs());
        // the claim may have grown
        if let Err(error) = quota::set_limit(directory, claimed) {
            tracing::debug!(%error, "Could not set a volume's quota");
        }
        // a quota stops writes a few blocks before it
        if used > claimed - claimed / 100 {
            let why = format!(
                "The volume on node {} has used up the {capacity} that were claimed: claim more, or remove files",
                context.config.node_name
            );
            context.events.warn(claim.clone(), "VolumeFull", why);
        }
        usage.insert(["namespace", "name"].map(|field| word(claim, field).to_owned()), (used, claimed));
    }
    *context.volume_usage.lock() = usage;
}
