//! Internal: recognizes pods that need CNI plug-ins or another container runtime, which nodes do not have. The API
//! server warns about them, and `why` reports them.

use std::path::Path;

use serde_json::Value;

use crate::values::json::{items, str_field};

/// The RuntimeClass handlers that select the built-in runtime. `runc` and `crun` isolate with the same kernel features.
pub const RUNTIME_HANDLERS: [&str; 3] = ["crun", "runc", "trierarch"];

/// The maximum number of volumes that are reported for one pod.
const VOLUMES_MAX: usize = 8;

const ANNOTATIONS: [(&str, Need); 4] = [
    ("k8s.v1.cni.cncf.io/networks", Need::Multus),
    ("v1.multus-cni.io/default-network", Need::Multus),
    ("kubernetes.io/ingress-bandwidth", Need::BandwidthLimit),
    ("kubernetes.io/egress-bandwidth", Need::BandwidthLimit),
];
const CNI_DIRECTORIES: [&str; 4] = [
    "/etc/cni",
    "/opt/cni",
    "/var/lib/rancher/k3s/agent/etc/cni",
    "/var/lib/rancher/k3s/data/cni",
];
/// The sockets of container runtimes, or their directories, relative to `/run`.
const RUNTIME_PATHS: [&str; 6] = [
    "containerd",
    "k3s/containerd",
    "crio",
    "docker.sock",
    "dockershim.sock",
    "cri-dockerd.sock",
];

/// Something that a pod expects of its node and does not get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    Multus,
    BandwidthLimit,
    CniDirectory,
    RuntimeSocket,
}

impl Need {
    /// Returns the need that mounting this path of the host indicates.
    pub fn of_host_path(path: &str) -> Option<Self> {
        let path = Path::new(path);
        if CNI_DIRECTORIES.iter().any(|directory| path.starts_with(directory)) {
            return Some(Self::CniDirectory);
        }

        let relative = ["/run", "/var/run"]
            .iter()
            .find_map(|run| path.strip_prefix(run).ok())?;
        RUNTIME_PATHS
            .iter()
            .any(|known| relative.starts_with(known))
            .then_some(Self::RuntimeSocket)
    }

    /// Returns what is missing and what follows from it.
    pub fn explanation(self) -> &'static str {
        match self {
            Self::Multus => "this cluster does not run CNI plug-ins such as Multus, so the pod has only eth0",
            Self::BandwidthLimit => "this cluster does not run CNI plug-ins, so the pod's bandwidth is not limited",
            Self::CniDirectory => "this cluster does not run CNI plug-ins, so installing one has no effect",
            Self::RuntimeSocket => {
                "this cluster does not use containerd, CRI-O or Docker, so no socket leads to its containers or images"
            }
        }
    }
}

/// Returns the unmet needs of a pod or a pod template, each with the path of the field that indicates it.
pub fn unmet_needs(pod: &Value) -> Vec<(String, Need)> {
    let annotations = &pod["metadata"]["annotations"];
    let annotated = ANNOTATIONS
        .into_iter()
        .filter(|(name, _)| !str_field(annotations, name).is_empty())
        .map(|(name, need)| (format!("metadata.annotations[{name}]"), need));

    let mounted = items(&pod["spec"], "volumes")
        .enumerate()
        .filter_map(|(index, volume)| {
            let need = Need::of_host_path(volume["hostPath"]["path"].as_str()?)?;
            Some((format!("spec.volumes[{index}].hostPath.path"), need))
        });
    annotated.chain(mounted.take(VOLUMES_MAX)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_paths_match_by_whole_components() {
        for (path, expected) in [
            ("/etc/cni/net.d", Some(Need::CniDirectory)),
            ("/opt//cni/", Some(Need::CniDirectory)),
            ("/run/containerd/containerd.sock", Some(Need::RuntimeSocket)),
            ("/var/run/crio", Some(Need::RuntimeSocket)),
            ("/opt/cnidaria", None),
            ("/run/containerd-notes", None),
            ("/run", None),
            ("", None),
        ] {
            assert_eq!(Need::of_host_path(path), expected, "{path}");
        }
    }
}
