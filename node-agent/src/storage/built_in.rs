//! The volume directories of the default storage class, in `volumes/`. A directory is removed only when its
//! PersistentVolume requests that, never because the PersistentVolume is missing.
//!
//! A directory is created only once. This is recorded in the PersistentVolume, not on the node, so the record survives
//! the loss of a disk or of the host.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use trierarch_api::Reason;
use trierarch_api::failures::VOLUME_RESTORING;
use trierarch_api::json::{at, flag, has, items, str_field};
use trierarch_api::kept::{REMOVING_DATA, shares_directory};
use trierarch_api::transfer::{Transfer, is_restoring};
use trierarch_api::volumes::{
    DATA_REMOVED, DIRECTORY_CREATED, DIRECTORY_PENDING, DIRECTORY_STATE, built_in_node, creator, remover, size,
};
use trierarch_client::PatchKind;
use trierarch_runtime::{quota, trees};
use trierarch_supervision::hold_restart;

use super::claim::validate_name;
use super::kept;
use super::kept_space::{self, Candidate};
use super::notes::MountRecords;
use super::orphans;
use super::sessions::{incoming, seals};
use super::usage::{Measurement, has_disk_pressure, shares_file_system, shortfall_bytes};
use crate::node::status::read_memory_and_disk;
use crate::storage::context::StorageContext;
use crate::{clock, threads};

/// The path that lists the PersistentVolumes, with details only for those of this node.
pub(crate) const OUTLINES: &str = "/api/v1/persistentvolumes?outline=true";
/// The time after which work on whole directories counts as stalled. They may have millions of files.
pub(super) const DIRECTORY_TIME_LIMIT: Duration = Duration::from_secs(6 * 3600);
/// Under disk pressure, the pause between measurements of kept directories is this many times as long as one takes.
const PRESSURE_PAUSE_FACTOR: u32 = 10;

pub(super) fn directory(context: &StorageContext, volume: &Value) -> anyhow::Result<PathBuf> {
    let (node, handle) = (
        built_in_node(volume).unwrap_or_default(),
        at(volume, "/spec/csi/volumeHandle"),
    );
    ensure!(
        node == context.config.node_name,
        "the volume's data is on node {node:?}"
    );
    validate_name(handle).map(|()| context.config.data_dir.join("volumes").join(handle))
}

/// Prepares the directory for a pod. `is_new_user` is true if the pod does not use the volume yet.
///
/// # Errors
/// Returns an error if the directory has been lost or cannot be created, or if the pod has to wait for disk space,
/// a restore or a move.
pub(super) async fn open(
    context: &Arc<StorageContext>,
    pod: &Value,
    volume: &Value,
    directory: &Path,
    is_new_user: bool,
) -> anyhow::Result<()> {
    ensure!(!is_restoring(volume), "{}", restoring_message(volume));
    let (task_context, task_pod, task_volume, path) =
        (Arc::clone(context), pod.clone(), volume.clone(), directory.to_owned());
    threads::run(move || {
        seals::ensure_unsealed(&path, at(&task_volume, "/metadata/name"))?;
        if !path.exists() {
            incoming::adopt(&path, claimed_bytes(&task_volume))
                .with_context(|| format!("cannot put the transferred data in {}", path.display()))?;
        }
        if !path
            .try_exists()
            .with_context(|| format!("cannot read {}", path.display()))?
        {
            ensure!(
                may_create(&task_pod, &task_volume),
                "{}",
                missing_directory_message(&task_context, &task_volume, &path)
            );
            create(&path, claimed_bytes(&task_volume)).with_context(|| format!("cannot create {}", path.display()))?;
            measure_one(&task_context, &task_volume, &path);
            warn_if_larger_than_disk(&task_context, &task_volume, &path);
        }
        orphans::save_manifest(&task_volume, &path);
        kept::record_use(&task_volume, &path);
        if is_new_user
            && shares_file_system(&task_context.config.data_dir, &path)
            && has_disk_pressure(&task_context.config)
        {
            admit_under_pressure(&task_context, &task_pod, &task_volume, &path)?;
        }
        Ok(())
    })
    .await??;
    record_directory_created(context, volume)
        .await
        .context("cannot record in the PersistentVolume that its directory has been created")
}

fn restoring_message(volume: &Value) -> String {
    let backup = Transfer::of(volume).and_then(|transfer| transfer.source);
    format!(
        "the volume's {VOLUME_RESTORING} from {}, and the pod starts when it is complete; for the progress, run \
         kubectl describe pv {}",
        backup.map_or_else(|| "a backup".to_owned(), |source| format!("backup {}", source.backup)),
        at(volume, "/metadata/name")
    )
}

/// Whether a missing directory is one that has never been used.
fn may_create(pod: &Value, volume: &Value) -> bool {
    match volume["metadata"]["annotations"][DIRECTORY_STATE].as_str() {
        Some(state) => state == DIRECTORY_PENDING,
        // Masters of older releases record no state. They provision a volume for a waiting pod, so only that pod's
        // first start may create the directory.
        None => {
            let [pod_created, volume_created] = [pod, volume].map(|object| at(object, "/metadata/creationTimestamp"));
            let mut containers = ["initContainerStatuses", "containerStatuses"]
                .into_iter()
                .flat_map(|list| items(&pod["status"], list));
            pod_created <= volume_created && !containers.any(|container| has(container, "containerID"))
        }
    }
}

fn missing_directory_message(context: &StorageContext, volume: &Value, directory: &Path) -> String {
    format!(
        "the volume's directory {} is missing on node {}: mount the disk that holds it or restore it; to start without the data, run \
         kubectl annotate --overwrite pv {} {DIRECTORY_STATE}={DIRECTORY_PENDING}",
        directory.display(),
        context.config.node_name,
        at(volume, "/metadata/name")
    )
}

/// Records that the directory exists.
async fn record_directory_created(context: &StorageContext, volume: &Value) -> Result<(), trierarch_client::Error> {
    if creator(volume).is_none() || is_restoring(volume) {
        return Ok(());
    }
    let path = format!("/api/v1/persistentvolumes/{}/status", at(volume, "/metadata/name"));
    let patch =
        json!({"metadata": {"uid": volume["metadata"]["uid"], "annotations": {DIRECTORY_STATE: DIRECTORY_CREATED}}});
    match context.client().patch::<Value>(&path, PatchKind::Merge, &patch).await {
        // It has been recorded in the meantime, or the master runs an older release. In the latter case
        // `record_directories` tries again.
        Err(error) if error.reason() == Some(Reason::Forbidden) => Ok(()),
        outcome => outcome.map(drop),
    }
}

/// A controller would replace each evicted pod and so fill the disk, so its pods wait while the claim is above its
/// size. A pod without a controller starts, so that the owner can remove files.
fn admit_under_pressure(context: &StorageContext, pod: &Value, volume: &Value, directory: &Path) -> anyhow::Result<()> {
    let measurement = measure_one(context, volume, directory);
    ensure!(
        measurement.excess_bytes() == 0
            || !items(&pod["metadata"], "ownerReferences").any(|owner| flag(owner, "controller")),
        "the node is low on disk space and PersistentVolumeClaim {:?} holds more than its size: raise its request, or remove files with a pod \
         that has no controller",
        measurement.claim[1]
    );
    // The new pod is not responsible for what earlier pods have written.
    if !MountRecords::all(context).any(|(_, record)| volume["metadata"]["name"] == record.persistent_volume) {
        context.volume_usage.retain(|other| other != directory);
        measure_one(context, volume, directory);
    }
    Ok(())
}

fn warn_if_larger_than_disk(context: &StorageContext, volume: &Value, directory: &Path) {
    let disk_bytes = read_memory_and_disk(directory).disk_bytes.unsigned_abs();
    if claimed_bytes(volume) > disk_bytes {
        let (node, mebibytes) = (&context.config.node_name, disk_bytes >> 20);
        let message = format!(
            "The claim is larger than the disk of node {node} ({mebibytes} MiB), so its size does not keep it from filling the disk"
        );
        context
            .events
            .warn(volume["spec"]["claimRef"].clone(), "VolumeExceedsDisk", message);
    }
}

pub(super) fn claimed_bytes(volume: &Value) -> u64 {
    size(&volume["spec"]["capacity"]).units().unsigned_abs()
}

/// Creates the directory. It is world-writable, because the pod may run as any user, and is synced to disk before
/// anything is written into it.
fn create(directory: &Path, bytes: u64) -> io::Result<()> {
    // Two pods of a new claim can get here together, and a rename would replace the empty directory that the first one
    // has mounted.
    static CREATING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _creating = CREATING.lock();
    if directory.is_dir() {
        return Ok(());
    }
    let new = directory.with_added_extension("new");
    fs::create_dir_all(&new)?;
    fs::set_permissions(&new, Permissions::from_mode(0o777))?;
    quota::assign(&new, bytes)?;
    fs::rename(&new, directory)?;
    directory
        .ancestors()
        .take(3)
        .try_for_each(|ancestor| File::open(ancestor)?.sync_all())
}

/// Returns those of the volumes that are on this node, each with its directory.
pub(super) fn local_volumes<'a>(
    context: &StorageContext,
    volumes: impl Iterator<Item = &'a Arc<Value>>,
) -> Vec<(Arc<Value>, PathBuf)> {
    volumes
        .filter_map(|volume| Some((Arc::clone(volume), directory(context, volume).ok()?)))
        .collect()
}

/// Removes the directories of released volumes. It logs each error, and returns the last one.
pub(super) async fn remove_released(
    context: &StorageContext,
    local_volumes: &[(Arc<Value>, PathBuf)],
) -> anyhow::Result<()> {
    let mut outcome = Ok(());
    for (volume, directory) in local_volumes.iter().filter(|(volume, _)| remover(volume).is_some()) {
        if let Err(error) = remove(context, volume, directory.clone(), local_volumes).await {
            let name = at(volume, "/metadata/name");
            tracing::warn!(
                name,
                error = format!("{error:#}"),
                "Could not remove a volume; will retry"
            );
            outcome = Err(error.context(format!("cannot remove the volume {name}")));
        }
    }
    outcome
}

/// Records the directories that older releases have created.
pub(super) async fn record_directories(context: &StorageContext, local_volumes: &[(Arc<Value>, PathBuf)]) {
    for (volume, directory) in local_volumes {
        if creator(volume).is_some()
            && directory.is_dir()
            && let Err(error) = record_directory_created(context, volume).await
        {
            let name = at(volume, "/metadata/name");
            tracing::debug!(name, %error, "Could not record a volume's directory; will retry");
        }
    }
}

/// Measures the kept directories, and returns those whose removal ends the disk pressure.
fn choose_kept(context: &StorageContext, local_volumes: &[(Arc<Value>, PathBuf)]) -> Vec<(Arc<Value>, PathBuf)> {
    let mut volumes = kept::oldest_first(local_volumes);
    volumes.retain(|(volume, directory)| {
        shares_file_system(&context.config.data_dir, directory)
            && matches!(kept::is_superseded(volume, directory, local_volumes), Ok(false))
    });
    if volumes.is_empty() {
        return Vec::new();
    }

    let candidates = Vec::from_iter(volumes.iter().map(|(volume, directory)| Candidate {
        namespace: at(volume, "/spec/claimRef/namespace").to_owned(),
        used_bytes: trees::used_bytes(directory),
    }));
    let claims = Vec::from_iter(context.volume_usage.measure_on_disk(&context.config).into_values());
    let chosen = kept_space::to_remove(&candidates, &claims, shortfall_bytes(&context.config));
    chosen.into_iter().map(|index| volumes[index].clone()).collect()
}

/// Removes kept directories if the node has disk pressure that no eviction can end.
pub(super) async fn free_kept_space(context: &Arc<StorageContext>, local_volumes: &[(Arc<Value>, PathBuf)]) {
    let is_needed = || context.kept_space.is_due(clock::instant_now()) && has_disk_pressure(&context.config);
    if !is_needed() {
        return;
    }

    let began = clock::instant_now();
    let task_context = Arc::clone(context);
    let task_volumes = local_volumes.to_vec();
    let chosen = threads::run(move || choose_kept(&task_context, &task_volumes)).await;
    let next_attempt = began + began.elapsed() * PRESSURE_PAUSE_FACTOR;

    for (volume, directory) in &chosen.unwrap_or_default() {
        if !is_needed() {
            break;
        }
        let name = at(volume, "/metadata/name");
        match remove(context, volume, directory.clone(), local_volumes).await {
            // The other directories alone would not end the pressure.
            Ok(false) => break,
            Ok(true) => {
                let claim = ["namespace", "name"].map(|field| str_field(&volume["spec"]["claimRef"], field));
                let message = format!(
                    "The kept volume {name} of the deleted claim {} was removed early, because the node is low on disk space",
                    claim.join("/")
                );
                context
                    .events
                    .node(&context.config.node_name, true, "KeptVolumeRemoved", message);
            }
            Err(error) => {
                tracing::warn!(name, error = format!("{error:#}"), "Could not remove a kept volume");
                break;
            }
        }
    }
    context.kept_space.pause_until(next_attempt);
}

/// Returns whether the directory was removed.
async fn remove(
    context: &StorageContext,
    volume: &Value,
    directory: PathBuf,
    local_volumes: &[(Arc<Value>, PathBuf)],
) -> anyhow::Result<bool> {
    let path = format!("/api/v1/persistentvolumes/{}/status", at(volume, "/metadata/name"));
    let set_reason = async |reason: &str| {
        context
            .client()
            .patch::<Value>(
                &path,
                PatchKind::Merge,
                &json!({"metadata": {"uid": volume["metadata"]["uid"]}, "status": {"reason": reason}}),
            )
            .await
    };
    // The cached object may be stale: the reclaim policy may have changed to `Retain`, or a kept volume may have been
    // restored. The server refuses this write in both cases.
    let current = set_reason(REMOVING_DATA).await?;
    if remover(&current).is_none() || !shares_directory(volume, &current) {
        return Ok(false);
    }
    let is_unused =
        !kept::is_superseded(&current, &directory, local_volumes)? && !has_unrecorded_data(&current, &directory)?;
    if is_unused {
        let handle = at(volume, "/spec/csi/volumeHandle");
        context.sessions.begin_removal(handle).await;
        let hold = hold_restart();
        threads::run(move || {
            let _hold = hold;
            incoming::discard(&directory)?;
            let _quotas_may_be_off_by_now = quota::set_limit(&directory, 0);
            trees::remove(&directory)?;
            kept::remove_record(&directory)?;
            seals::remove(&directory)?;
            orphans::remove_manifest(&directory)
        })
        .await??;
        context.sessions.end_removal(handle);
    }
    set_reason(DATA_REMOVED).await?;
    Ok(is_unused)
}

/// Returns whether a volume that is being restored already has its directory. The cluster's store is then older than
/// the data, and no kept volume has taken it over. It stays, and is reported as an orphan.
fn has_unrecorded_data(volume: &Value, directory: &Path) -> io::Result<bool> {
    Ok(is_restoring(volume) && directory.try_exists()?)
}

fn measure_one(context: &StorageContext, volume: &Value, directory: &Path) -> Measurement {
    let claim = ["namespace", "name"].map(|field| str_field(&volume["spec"]["claimRef"], field).to_owned());
    context
        .volume_usage
        .measure(&context.config, directory, claim, claimed_bytes(volume))
}

pub(super) fn measure(context: &StorageContext, local_volumes: &[(Arc<Value>, PathBuf)]) {
    let bound = || {
        local_volumes
            .iter()
            .filter(|(volume, _)| volume["status"]["phase"] == "Bound")
    };
    context
        .volume_usage
        .retain(|directory| bound().any(|(_, listed)| listed == directory));
    for (volume, directory) in bound() {
        let Measurement {
            used_bytes,
            claimed_bytes,
            ..
        } = measure_one(context, volume, directory);
        // The claim may have been expanded.
        if let Err(error) = quota::set_limit(directory, claimed_bytes) {
            tracing::debug!(%error, "Could not set a volume's quota");
        }
        // A quota rejects writes a few blocks before the limit is reached.
        if used_bytes > claimed_bytes - claimed_bytes / 100 {
            let message = format!(
                "The volume on node {} is full (requested size: {}): increase the claim's request, or remove files",
                context.config.node_name,
                size(&volume["spec"]["capacity"])
            );
            context
                .events
                .warn(volume["spec"]["claimRef"].clone(), "VolumeFull", message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubelet::tests::{context_in, fake_api};

    #[test]
    fn a_missing_directory_is_created_only_if_it_has_never_been_used() {
        let check = |state: Option<&str>, pod_second: u8, container: Value| {
            let created = |second: u8| format!("2026-01-01T00:00:0{second}Z");
            let volume =
                json!({"metadata": {"creationTimestamp": created(5), "annotations": {DIRECTORY_STATE: state}}});
            may_create(
                &json!({"metadata": {"creationTimestamp": created(pod_second)}, "status": {"containerStatuses": [container]}}),
                &volume,
            )
        };
        assert!(check(Some("Pending"), 9, json!({"containerID": "c"})));
        assert!(!check(Some("Created"), 5, json!({})) && !check(Some("pending"), 5, json!({})));
        assert!(!check(Some("Restoring"), 5, json!({})));
        // Volumes of older releases: the first pod, a later pod, and the first pod on a new host.
        assert_eq!(
            [
                check(None, 5, json!({})),
                check(None, 6, json!({})),
                check(None, 4, json!({"containerID": "c"}))
            ],
            [true, false, false]
        );
    }

    #[test]
    fn the_existing_directory_of_a_volume_that_is_being_restored_is_not_removed() {
        let root = tempfile::tempdir().unwrap();
        let stays = |state: &str, directory: &Path| {
            has_unrecorded_data(
                &json!({"metadata": {"annotations": {DIRECTORY_STATE: state}}}),
                directory,
            )
            .unwrap()
        };
        assert!(stays("Restoring", root.path()));
        assert!(!stays("Created", root.path()) && !stays("Restoring", &root.path().join("missing")));
    }

    fn released(handle: &str, policy: &str) -> Value {
        let driver = trierarch_api::volumes::BUILT_IN;
        let source = json!({"driver": driver, "volumeHandle": handle, "volumeAttributes": {"node": "n1"}});
        let spec = json!({"csi": source, "claimRef": {"uid": "c"}, "persistentVolumeReclaimPolicy": policy});
        json!({"metadata": {"name": "v", "uid": "u"}, "spec": spec, "status": {"phase": "Released"}})
    }

    #[test]
    fn a_directory_is_removed_only_if_the_server_confirms_the_cached_volume() {
        let cached = released("a", "Delete");
        let mut bound_again = cached.clone();
        bound_again["status"]["phase"] = "Bound".into();

        for (response, stays) in [
            (json!({}), true),
            (json!({"kind": "Status", "code": 500}), true),
            (released("a", "Retain"), true),
            (released("a", "Recycle"), true),
            // A restored store may lack the volume, or have an earlier state of it.
            (json!({"kind": "Status", "code": 404}), true),
            (released("before-a-move", "Delete"), true),
            (bound_again, true),
            (cached.clone(), false),
        ] {
            actix::System::new().block_on(async {
                let body = response.clone();
                let client = fake_api(move |_request| std::future::ready(body.clone())).await;
                let root = tempfile::tempdir().unwrap();
                let context = context_in(root.path(), client);
                let path = directory(&context.storage, &cached).unwrap();
                fs::create_dir_all(path.join("rows")).unwrap();

                let outcome = Box::pin(remove(&context.storage, &cached, path.clone(), &[])).await;
                assert_eq!(path.join("rows").exists(), stays, "{response}: {outcome:?}");
            });
        }
    }

    #[test]
    fn an_empty_handle_does_not_name_the_directory_of_all_volumes() {
        actix::System::new().block_on(async {
            let root = tempfile::tempdir().unwrap();
            let context = context_in(root.path(), fake_api(|_| std::future::pending()).await);

            for handle in ["", ".", "..", "a/.."] {
                directory(&context.storage, &released(handle, "Delete")).unwrap_err();
            }
        });
    }
}
