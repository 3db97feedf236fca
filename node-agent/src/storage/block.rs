//! Volumes with `volumeMode: Block`, which a container receives as a device through `volumeDevices`.

use std::path::Path;

use anyhow::{Context as _, ensure};
use k8s_openapi::api::core::v1::Container;
use serde_json::Value;
use trierarch_api::json::items;
use trierarch_runtime::spec::Device;

use super::device::is_device;
use super::notes::{Access, MountRecords};

/// Checks that the pod uses a volume as its mode demands. This precedes the setup, so that a device is not formatted
/// for a pod that wants it raw. Ephemeral containers are left to [`devices`], because they must not hold up the pod.
pub(super) fn check_use(pod: &Value, volume: &str, is_block: bool) -> anyhow::Result<()> {
    let wrong_list = if is_block { "volumeMounts" } else { "volumeDevices" };
    let containers = items(&pod["spec"], "initContainers").chain(items(&pod["spec"], "containers"));
    let mut uses = containers.flat_map(|container| items(container, wrong_list));
    ensure!(
        uses.all(|entry| entry["name"] != volume),
        wrong_use_message(volume, is_block)
    );
    Ok(())
}

fn wrong_use_message(volume: &str, is_block: bool) -> String {
    if is_block {
        format!("volume {volume} has volumeMode Block, but is specified in volumeMounts")
    } else {
        format!("volume {volume} has volumeMode Filesystem, but is specified in volumeDevices")
    }
}

pub(super) fn ensure_device(path: &Path) -> anyhow::Result<()> {
    ensure!(is_device(path), "{} is not a block device", path.display());
    Ok(())
}

/// Returns the devices of a container.
///
/// # Errors
/// Returns an error if the container uses a volume against its mode, or if a device has disappeared.
pub(crate) fn devices(records: &MountRecords, container: &Container) -> anyhow::Result<Vec<Device>> {
    let block_record = |name: &String| records.volumes.get(name).filter(|record| record.block.is_some());
    for mount in container.volume_mounts.iter().flatten() {
        ensure!(
            block_record(&mount.name).is_none(),
            wrong_use_message(&mount.name, true)
        );
    }
    let mut devices = Vec::new();
    for wanted in container.volume_devices.iter().flatten() {
        let record = block_record(&wanted.name).with_context(|| wrong_use_message(&wanted.name, false))?;
        ensure_device(&record.path)?;
        let is_writable = record.block == Some(Access::ReadWrite);
        devices.push(Device {
            host_path: record.path.clone(),
            container_path: Path::new("/").join(&wanted.device_path),
            permissions: if is_writable { "rwm" } else { "r" }.to_owned(),
        });
    }
    Ok(devices)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_volume_must_be_used_as_its_mode_demands() {
        let pod = json!({"spec": {
            "initContainers": [{"volumeDevices": [{"name": "raw"}]}],
            "containers": [{"volumeMounts": [{"name": "files"}]}],
        }});
        let accepted = |name| [true, false].map(|is_block| check_use(&pod, name, is_block).is_ok());
        assert_eq!(
            ["raw", "files", "unused"].map(accepted),
            [[true, false], [false, true], [true, true]]
        );
    }
}
