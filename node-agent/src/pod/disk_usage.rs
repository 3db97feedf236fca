//! Measures the disk usage of a pod's writable layers, logs and `emptyDir` volumes.

use std::collections::BTreeMap;
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use trierarch_runtime::{ContainerStatus, trees};

use crate::context::NodeContext;
use crate::pod::{quantity, runs};

/// A pod's ephemeral storage, by the names of its containers and volumes.
#[derive(Default)]
pub(crate) struct PodDiskUsage {
    pub(crate) containers: BTreeMap<String, ContainerDiskUsage>,
    pub(crate) volume_bytes: BTreeMap<String, i64>,
    /// The name and `sizeLimit` of each volume that exceeds its limit.
    pub(crate) over_limit: Vec<(String, String)>,
}

pub(crate) struct ContainerDiskUsage {
    pub(crate) layer_bytes: i64,
    pub(crate) log_bytes: i64,
}

impl PodDiskUsage {
    /// Walks the pod's directories. This call blocks.
    pub(crate) fn measure(context: &NodeContext, pod: &Pod, containers: &[ContainerStatus]) -> Self {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let mut usage = Self::default();

        // Only a container's newest run counts, because the container cannot access what an earlier run wrote.
        let mut own: Vec<&ContainerStatus> = containers
            .iter()
            .filter(|run| run.spec.labels.get(runs::POD_UID).is_some_and(|label| label == uid))
            .collect();
        own.sort_by_key(|run| std::cmp::Reverse(run.created_at));
        for run in own {
            let Some(name) = run.spec.labels.get(runs::CONTAINER_NAME) else {
                continue;
            };
            usage
                .containers
                .entry(name.clone())
                .or_insert_with(|| ContainerDiskUsage {
                    layer_bytes: used_bytes(&context.config.data_dir.join("containers").join(&run.id)),
                    log_bytes: used_bytes(&context.log_dir(pod).join(name)),
                });
        }

        let dirs = context.volume_dirs(uid);
        for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
            // The kernel enforces the limits of memory-backed volumes.
            if let Some(empty) = &volume.empty_dir
                && empty.medium.as_deref().is_none_or(str::is_empty)
            {
                let used = used_bytes(&dirs.path(volume));
                usage.volume_bytes.insert(volume.name.clone(), used);
                if let Some(limit) = &empty.size_limit
                    && (1..used).contains(&quantity::units(limit))
                {
                    usage.over_limit.push((volume.name.clone(), limit.0.clone()));
                }
            }
        }
        usage
    }

    /// Returns the size of each container's writable layer and logs together.
    pub(crate) fn by_container(&self) -> BTreeMap<String, i64> {
        self.containers
            .iter()
            .map(|(name, used)| (name.clone(), used.layer_bytes.saturating_add(used.log_bytes)))
            .collect()
    }

    pub(crate) fn bytes(&self) -> i64 {
        let volumes = self.volume_bytes.values().copied();
        volumes
            .chain(self.by_container().into_values())
            .fold(0, i64::saturating_add)
    }
}

fn used_bytes(path: &Path) -> i64 {
    i64::try_from(trees::used_bytes(path)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn files_count_by_their_disk_usage() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("d")).unwrap();
        let before = used_bytes(dir.path());
        fs::write(dir.path().join("d/f"), vec![1; 1 << 20]).unwrap();
        std::os::unix::fs::symlink("/", dir.path().join("out")).unwrap();
        let grown = used_bytes(dir.path()) - before;
        assert!((1 << 20..1 << 21).contains(&grown), "{grown}");
        assert_eq!(used_bytes(&dir.path().join("none")), 0);
    }
}
