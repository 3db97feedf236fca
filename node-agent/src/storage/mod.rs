//! Volumes whose data exists independently of the pod: claims, CSI, NFS and image volumes.
//!
//! Each mount is recorded in the pod's directory before it is made, and every step is idempotent, so an agent or a
//! driver may crash at any moment. No volume is mounted below the pod's directory, so removing that directory can never
//! delete a volume's data.

pub(crate) mod block;
pub(crate) mod built_in;
mod claim;
pub(crate) mod context;
pub(crate) mod csi;
mod device;
pub(crate) mod expand;
mod kept;
mod kept_space;
mod maintenance;
mod mount;
mod mount_options;
pub(crate) mod movable;
mod notes;
mod orphans;
mod ownership;
pub(crate) mod sessions;
mod sharing;
pub(crate) mod usage;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use k8s_openapi::api::core::v1::{Pod, Secret, Volume};
use serde_json::{Value, json};
use trierarch_api::json::{at, flag, has, items, str_field};
use trierarch_api::volumes::{BUILT_IN, claim_name};
use trierarch_runtime::privileges::in_user_namespace;

use self::device::Device;
pub(crate) use self::maintenance::BuiltInVolumes;
pub(crate) use self::mount::PIN_PREFIX;
use self::mount_options::MountOptions;
use self::notes::{MountRecord, MountState, block_target_path, remap_kubelet_path, target_path};
pub(crate) use self::notes::{MountRecords, path_on_node};
use crate::pod::host_path;
use crate::pod::observed::PodFailure;
use crate::pod::rootless;
use crate::storage::context::StorageContext;
use crate::threads;

/// Returns whether this module sets up the volume.
pub(crate) fn handles(volume: &Volume) -> bool {
    let is_remapped = volume
        .host_path
        .as_ref()
        .is_some_and(|host| remap_kubelet_path(&host.path).is_some());
    is_remapped
        || volume.persistent_volume_claim.is_some()
        || volume.ephemeral.is_some()
        || volume.csi.is_some()
        || volume.nfs.is_some()
        || volume.image.is_some()
}

fn volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten())
        .filter(|volume| handles(volume))
}

/// Returns whether all of the pod's volumes are still set up. Mounts do not survive a reboot of the host.
pub(crate) fn present(context: &StorageContext, pod: &Pod) -> bool {
    volumes(pod).all(|volume| {
        MountRecords::for_pod(context, pod)
            .volumes
            .get(&volume.name)
            .is_some_and(|record| {
                if record.held == MountState::Nothing {
                    record.path.exists() && !is_sealed(context, record)
                } else {
                    mount::is_mounted(&record.path)
                }
            })
    })
}

/// A power failure can bring back the record of a pod that had released its volume before the directory was sealed.
fn is_sealed(context: &StorageContext, record: &MountRecord) -> bool {
    record.path.parent() == Some(context.config.data_dir.join("volumes").as_path())
        && sessions::seals::ensure_unsealed(&record.path, &record.persistent_volume).is_err()
}

/// Returns the namespace and name of each claim that the pod has on the node and mounts writable.
pub(crate) fn writable_claims(context: &StorageContext, typed_pod: &Pod) -> Vec<[String; 2]> {
    let (pod, records) = (&json!(typed_pod), MountRecords::for_pod(context, typed_pod));
    let is_writable = |volume: &&Value| {
        let containers = ["initContainers", "containers", "ephemeralContainers"]
            .into_iter()
            .flat_map(|list| items(&pod["spec"], list));
        let mut mounts = containers.flat_map(|container| items(container, "volumeMounts"));
        records.volumes.contains_key(str_field(volume, "name"))
            && !flag(&volume["persistentVolumeClaim"], "readOnly")
            && mounts.any(|mount| mount["name"] == volume["name"] && !flag(mount, "readOnly"))
    };
    let claims = items(&pod["spec"], "volumes")
        .filter(is_writable)
        .filter_map(|volume| claim_name(pod, volume));
    claims
        .map(|claim| [at(pod, "/metadata/namespace").to_owned(), claim])
        .collect()
}

/// Sets up the pod's volumes, and returns an event message for each failure. `secrets` returns the image pull secrets.
pub(crate) async fn set_up(
    context: &Arc<StorageContext>,
    pod: &Pod,
    secrets: &(dyn Fn() -> Vec<Secret> + Sync),
) -> Vec<String> {
    let mut errors = Vec::new();
    for volume in volumes(pod) {
        let began = crate::clock::instant_now();
        let outcome = Box::pin(set_up_one(context, pod, &json!(volume), &secrets())).await;
        crate::metrics::volumes::set_up_finished(volume, outcome.is_ok(), began.elapsed());
        if let Err(error) = outcome {
            if !error.is::<csi::AttachLimitExceeded>() {
                errors.push(set_up_error_message(&volume.name, &error));
                continue;
            }
            // The pod is about to fail. Without a sandbox to stop, nothing else would release its other volumes.
            if !sharing::is_running(context, pod.metadata.uid.as_deref().unwrap_or_default())
                && let Err(error) = Box::pin(release(context, pod)).await
            {
                return vec![set_up_error_message(&volume.name, &error)];
            }
            return vec![format!("{error} unattached volumes=[{}]", volume.name)];
        }
    }
    errors
}

fn set_up_error_message(volume: &str, error: &anyhow::Error) -> String {
    rootless::explain_denial(format!("MountVolume.SetUp failed for volume {volume:?} : {error:#}"))
}

/// Returns the failure that a message of [`set_up`] means for the pod, or `None` if the setup is to be retried.
pub(crate) fn pod_failure(message: &str) -> Option<PodFailure> {
    message
        .starts_with(&csi::AttachLimitExceeded.to_string())
        .then(|| PodFailure {
            reason: "VolumeAttachmentLimitExceeded".to_owned(),
            message: format!("Pod was rejected: {message}"),
            grace_seconds: None,
            disruption: false,
            rejected: false,
        })
}

/// Returns whether the pod's volume or its `source`, which may be the spec of a PersistentVolume, is read-only.
fn is_read_only(volume: &Value, source: &Value) -> bool {
    ["persistentVolumeClaim", "csi", "nfs"]
        .iter()
        .any(|source_type| flag(&volume[source_type], "readOnly") || flag(&source[source_type], "readOnly"))
}

/// A pod's volume, with the objects that it refers to and the properties that follow from them.
struct ResolvedVolume<'a> {
    typed_pod: &'a Pod,
    pod: &'a Value,
    name: &'a str,
    /// The PersistentVolumeClaim, or null if the volume has none.
    claim: &'a Value,
    /// The PersistentVolume, or null if the volume has none.
    persistent_volume: &'a Value,
    /// The spec of the PersistentVolume, or else the pod's volume. Both have the same source fields.
    source: &'a Value,
    options: MountOptions,
    /// The directory or device that holds the data, if that is a path on the node.
    data_path: Option<PathBuf>,
    is_block: bool,
    is_built_in: bool,
    is_device: bool,
    is_read_only: bool,
}

/// Saves what is mounted for a volume, and its [`MountRecord::zero_bytes`].
type SaveState<'a> = dyn FnMut(MountState, u64) -> anyhow::Result<()> + Send + 'a;

async fn set_up_one(
    context: &Arc<StorageContext>,
    typed_pod: &Pod,
    volume: &Value,
    secrets: &[Secret],
) -> anyhow::Result<()> {
    let pod = &json!(typed_pod);
    let mut records = MountRecords::for_pod(context, typed_pod);
    let (claim, persistent_volume) = claim::of_volume(context, pod, volume).await?;
    let resolved = ResolvedVolume::new(context, typed_pod, pod, volume, &claim, &persistent_volume)?;
    let ResolvedVolume { name, source, .. } = resolved;
    claim::ensure_reachable(context, &persistent_volume)?;
    resolved.prepare_data(context, &records).await?;
    let (record, path) = resolved.register(context, &mut records)?;
    let mut save_state = |held, zero_bytes| {
        records.set(
            name,
            Some(MountRecord {
                path: path.clone(),
                held,
                zero_bytes,
                ..record.clone()
            }),
        )
    };
    let supports_fs_group = if let Some(data) = resolved.data_path.clone() {
        resolved
            .mount_from_node(context, data, &path, record.zero_bytes, &mut save_state)
            .await?;
        resolved.is_built_in || has(source, "local")
    } else if has(source, "csi") {
        resolved.publish(context, &mut save_state).await?
    } else if let Some(nfs) = source.get("nfs") {
        save_state(MountState::Mount, 0)?;
        mount::nfs(nfs, &resolved.options.for_helper(resolved.is_read_only), &path)
            .await
            .map(|()| false)?
    } else if has(source, "image") {
        save_state(MountState::Mount, 0)?;
        Box::pin(mount::image(context, typed_pod, volume, secrets, path.clone()))
            .await
            .map(|()| false)?
    } else {
        bail!(
            "PersistentVolume {} is of a type that needs a CSI driver here: the built-in types are local, hostPath and nfs",
            persistent_volume["metadata"]["name"]
        );
    };
    if !claim.is_null() && !resolved.is_built_in {
        context.claim_used.notify_one();
    }
    if supports_fs_group && !resolved.is_block && !resolved.is_read_only && !resolved.options.is_read_only() {
        let is_shared = resolved.data_path.is_some() && !record.is_first_user;
        apply_group(context, typed_pod, name, &path, resolved.is_built_in, is_shared).await?;
    }
    Ok(())
}

impl<'a> ResolvedVolume<'a> {
    /// Fails if the pod uses the volume in a way that its `volumeMode` does not allow.
    fn new(
        context: &Arc<StorageContext>,
        typed_pod: &'a Pod,
        pod: &'a Value,
        volume: &'a Value,
        claim: &'a Value,
        persistent_volume: &'a Value,
    ) -> anyhow::Result<Self> {
        let name = str_field(volume, "name");
        let source = persistent_volume.get("spec").unwrap_or(volume);
        let is_block = source["volumeMode"] == "Block";
        block::check_use(pod, name, is_block)?;
        ensure!(
            !is_block || has(source, "local") || has(source, "csi"),
            "volumeMode Block needs a local device or a CSI driver"
        );
        let options = MountOptions::from_volume(persistent_volume);
        let is_read_only = is_read_only(volume, source);
        let is_built_in = persistent_volume["spec"]["csi"]["driver"] == BUILT_IN;
        let spec_path = source["hostPath"]["path"].as_str().or(source["local"]["path"].as_str());
        let data_path = if is_built_in {
            Some(built_in::directory(context, persistent_volume)?)
        } else {
            spec_path.map(|path| path_on_node(context, path))
        };
        let is_device = has(source, "local") && data_path.as_deref().is_some_and(device::is_device);
        if in_user_namespace() {
            ensure!(!is_block && !is_device, rootless::needs_root("a block device"));
            ensure!(source.get("nfs").is_none(), rootless::needs_root("an NFS volume"));
        }
        Ok(Self {
            typed_pod,
            pod,
            name,
            claim,
            persistent_volume,
            source,
            options,
            data_path,
            is_block,
            is_built_in,
            is_device,
            is_read_only,
        })
    }

    /// Checks or creates the directory or device that holds the data, if that is a path on the node.
    async fn prepare_data(&self, context: &Arc<StorageContext>, records: &MountRecords) -> anyhow::Result<()> {
        match self.data_path.clone() {
            Some(data) if self.is_block => block::ensure_device(&data)?,
            Some(data) if self.is_built_in => {
                let is_new_user = !records.volumes.contains_key(self.name);
                Box::pin(built_in::open(
                    context,
                    self.pod,
                    self.persistent_volume,
                    &data,
                    is_new_user,
                ))
                .await?
            }
            Some(data) if !self.is_device => {
                let host_path_type = if has(self.source, "local") {
                    "Directory"
                } else {
                    at(self.source, "/hostPath/type")
                }
                .to_owned();
                threads::run(move || host_path::prepare(&data, &host_path_type)).await??;
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the path at which the kubelet would publish the volume.
    fn target(&self) -> String {
        let uid = at(self.pod, "/metadata/uid");
        if self.is_block {
            block_target_path(uid, at(self.persistent_volume, "/metadata/name"))
        } else {
            target_path(uid, self.name)
        }
    }

    /// Registers the pod as a user of the claim, if there is one. Returns the volume's record, and the path that
    /// containers mount.
    fn register(
        &self,
        context: &Arc<StorageContext>,
        records: &mut MountRecords,
    ) -> anyhow::Result<(MountRecord, PathBuf)> {
        let path = self
            .data_path
            .clone()
            .filter(|_| self.is_block || (!self.is_device && self.options.is_empty()))
            .unwrap_or_else(|| path_on_node(context, &self.target()));
        let mut record = MountRecord {
            path: path.clone(),
            is_local: !self.claim.is_null() && self.data_path.is_some(),
            block: self.is_block.then_some(if self.is_read_only {
                notes::Access::ReadOnly
            } else {
                notes::Access::ReadWrite
            }),
            ..MountRecord::default()
        };
        if !self.claim.is_null() {
            let claim = claim::path(at(self.pod, "/metadata/namespace"), at(self.claim, "/metadata/name"));
            if has(self.source, "local") {
                record.local_claim.clone_from(&claim);
            }
            record = sharing::VolumeUser {
                pod_uid: at(self.pod, "/metadata/uid"),
                name: self.name,
                persistent_volume: self.persistent_volume,
                claim,
                source: self.data_path.as_deref(),
            }
            .register(context, records, record)?;
        }
        // A mount of an earlier attempt is still undone if the volume's options have been removed since.
        let path = if record.held == MountState::Mount {
            record.path.clone()
        } else {
            path
        };
        Ok((record, path))
    }

    /// Makes the device or directory `data` available at `path`.
    async fn mount_from_node(
        &self,
        context: &StorageContext,
        data: PathBuf,
        path: &Path,
        mut zero_bytes: u64,
        save_state: &mut SaveState<'_>,
    ) -> anyhow::Result<()> {
        let Self { name, options, .. } = self;
        let mount_point = path.to_owned();
        if self.is_device && !self.is_block {
            save_state(MountState::Mount, zero_bytes)?;
            let file_system = at(self.source, "/local/fsType").to_owned();
            let device = Device {
                path: data,
                file_system,
                options: options.clone(),
                is_read_only: self.is_read_only || options.is_read_only(),
            };
            let (mounted, zero_bytes) =
                threads::run(move || (device.mount(&mount_point, &mut zero_bytes), zero_bytes)).await?;
            save_state(MountState::Mount, zero_bytes).and(mounted)?;
        } else if data == path {
            save_state(MountState::Nothing, 0)?;
        } else {
            save_state(MountState::Mount, 0)?;
            let (ignored, options) = (options.file_system_options(), options.clone());
            threads::run(move || mount::bind(&data, &mount_point, &options)).await??;
            if !ignored.is_empty() {
                let message =
                    format!("The mountOptions {ignored:?} of volume {name:?} have no effect on a path of the node");
                context
                    .events
                    .pod(self.typed_pod, None, true, "UnsupportedMountOption", message);
            }
        }
        Ok(())
    }

    /// Has the CSI driver publish the volume. Returns whether the agent must apply the pod's `fsGroup`.
    async fn publish(&self, context: &StorageContext, save_state: &mut SaveState<'_>) -> anyhow::Result<bool> {
        let earlier = if let Some(MountState::Csi(earlier)) = MountRecords::for_pod(context, self.typed_pod)
            .volumes
            .remove(self.name)
            .map(|stored| stored.held)
        {
            Some(earlier)
        } else {
            None
        };
        let publish_options = csi::PublishOptions {
            pod: self.pod,
            source: self.source,
            claim: self.claim,
            target: self.target(),
            is_read_only: self.is_read_only,
            earlier,
        };
        Box::pin(csi::publish(context, &publish_options, &mut |published| {
            save_state(published.map_or(MountState::Nothing, MountState::Csi), 0)
        }))
        .await
    }
}

/// Applies the pod's `fsGroup`. A volume that `is_shared` with an earlier pod keeps its group, because that pod would
/// otherwise lose access.
async fn apply_group(
    context: &StorageContext,
    pod: &Pod,
    name: &str,
    path: &Path,
    is_built_in: bool,
    is_shared: bool,
) -> anyhow::Result<()> {
    let Some(security) = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()) else {
        return Ok(());
    };
    let Some(group) = security.fs_group.and_then(|group| u32::try_from(group).ok()) else {
        return Ok(());
    };
    let volume_root = path.to_owned();
    let root_metadata = threads::run(move || volume_root.metadata())
        .await?
        .context("cannot apply fsGroup")?;
    // A directory of the default class without the set-group-ID bit has had no fsGroup, so no pod depends on its group.
    if is_shared && !(is_built_in && root_metadata.mode() & libc::S_ISGID == 0) {
        let current_group = root_metadata.gid();
        if current_group != group {
            let message = format!(
                "fsGroup {group} was not applied to volume {name:?}, because another pod uses it with the group {current_group}"
            );
            context.events.pod(pod, None, true, "AlreadyMountedVolume", message);
        }
        return Ok(());
    }
    // Databases refuse a data directory that has become accessible to the group since they created it.
    let always = security
        .fs_group_change_policy
        .as_deref()
        .map_or(!is_built_in, |policy| policy == "Always");
    let path = path.to_owned();
    let skipped = threads::run(move || ownership::set_volume_group(&path, group, always))
        .await?
        .context("cannot apply fsGroup")?;
    if skipped.count > 0 {
        let message = format!(
            "fsGroup {group} could not be applied to {} files of volume {name:?}; the first is {}",
            skipped.count, skipped.first
        );
        context.events.pod(pod, None, true, "FailedChangeOwnership", message);
    }
    Ok(())
}

/// Releases the pod's volumes once none of its containers will run again. The data is kept.
pub(crate) async fn release(context: &Arc<StorageContext>, pod: &Pod) -> anyhow::Result<()> {
    let mut records = MountRecords::for_pod(context, pod);
    records.ensure_readable()?;
    if volumes(pod).next().is_none() && records.volumes.is_empty() {
        return Ok(());
    }

    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    for (name, record) in records.volumes.clone() {
        match &record.held {
            MountState::Nothing if record.persistent_volume.is_empty() => continue,
            // Another pod may now use the volume exclusively. If the disk is too full for this write, the record is
            // removed with the pod's directory.
            MountState::Nothing => {
                let _disk_may_be_full = records.set(&name, None);
                continue;
            }
            MountState::Mount => {
                mount::unmount_and_unpin(context, uid, &name, &record.path).and_then(|()| records.set(&name, None))?
            }
            MountState::Csi(published) => {
                Box::pin(csi::unpublish(context, published, &mut || records.set(&name, None))).await?
            }
        }
        // Remove empty directories only, up to the pod's own directory or that of the block volume.
        record
            .path
            .ancestors()
            .take(if record.block.is_some() { 2 } else { 5 })
            .for_each(|directory| drop(std::fs::remove_dir(directory)));
    }
    csi::report_volumes_in_use(context).await
}
