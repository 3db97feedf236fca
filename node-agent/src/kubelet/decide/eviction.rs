//! Selects the pods to evict when the node is low on memory or disk space, or a pod exceeds its ephemeral storage
//! limit.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;

use super::restart::is_sidecar;
use crate::kubelet::spec::qos::{self, QosClass};
use crate::kubelet::spec::resources;
use crate::pod::eviction_signal::Signal;
use crate::pod::observed::PodFailure;
use crate::pod::quantity::{get_units, units};

/// The grace period of an evicted pod, as with the kubelet's hard thresholds.
const GRACE_SECONDS: i64 = 1;

/// The resource usage of one pod.
#[derive(Clone, Debug)]
pub struct PodUse<'a> {
    pub pod: &'a Pod,
    /// The pod's memory working set.
    pub memory_bytes: i64,
    /// The disk usage of the pod's writable layers, logs and emptyDirs.
    pub disk_bytes: i64,
    /// Writable layer and logs of each container, by name.
    pub container_disk_bytes: BTreeMap<String, i64>,
    /// The emptyDirs that exceed their `sizeLimit`, each with its name and its limit as written in the spec.
    pub over_limit: Vec<(String, String)>,
}

/// The resource that the node is low on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    Memory,
    Disk,
}

/// Returns the pods to evict, with reasons: those that exceed their own limits or, if there are none, one pod to
/// relieve `shortage`.
pub fn to_evict(pods: &[PodUse<'_>], shortage: Option<Shortage>) -> Vec<(String, PodFailure)> {
    let mut out: Vec<(String, PodFailure)> = Vec::new();
    let uid = |pod: &Pod| pod.metadata.uid.clone().unwrap_or_default();
    for usage in pods {
        let limit = usage.pod.spec.as_ref().and_then(resources::disk_limit);
        let message = if let Some((name, size)) = usage.over_limit.first() {
            Some(Signal::EmptyDir.message(&format!("{name:?} exceeds the limit {size:?}. ")))
        } else if let Some(limit) = limit.filter(|limit| usage.disk_bytes > *limit) {
            Some(Signal::PodStorage.message(&format!(
                "usage exceeds the total limit of containers {}. ",
                binary_quantity(limit)
            )))
        } else {
            container_over_limit(usage).map(|(name, limit)| {
                Signal::ContainerStorage.message(&format!(
                    "{name} exceeded its local ephemeral storage limit {limit:?}. "
                ))
            })
        };
        if let Some(message) = message {
            out.push((uid(usage.pod), eviction_failure(message)));
        }
    }
    if let (Some(shortage), true) = (shortage, out.is_empty())
        && let Some(victim) = pods
            .iter()
            .filter(|p| !is_critical(p.pod))
            .max_by_key(|p| rank(p, shortage))
    {
        let message = match shortage {
            Shortage::Memory => Signal::NodeMemory.message(". "),
            Shortage::Disk => Signal::NodeDisk.message("resource: ephemeral-storage. "),
        };
        out.push((uid(victim.pod), eviction_failure(message)));
    }
    out
}

pub(crate) fn eviction_failure(message: String) -> PodFailure {
    PodFailure {
        reason: "Evicted".to_owned(),
        message,
        grace_seconds: Some(GRACE_SECONDS),
        disruption: true,
        rejected: false,
    }
}

fn is_critical(pod: &Pod) -> bool {
    crate::pod::origin::is_static(pod) || pod.spec.as_ref().and_then(|s| s.priority).unwrap_or(0) >= 2_000_000_000
}

/// Returns the eviction rank; the highest is evicted first. Ranks by whether usage exceeds the request, then by low
/// priority, then by the excess.
fn rank(usage: &PodUse<'_>, shortage: Shortage) -> (bool, i32, i64, String) {
    let (amount, name) = match shortage {
        Shortage::Memory => (usage.memory_bytes, "memory"),
        Shortage::Disk => (usage.disk_bytes, "ephemeral-storage"),
    };
    let excess = amount - request(usage.pod, name);
    let exceeds = excess > 0 && (shortage == Shortage::Disk || qos::of_pod(usage.pod) != QosClass::Guaranteed);
    let priority = usage.pod.spec.as_ref().and_then(|s| s.priority).unwrap_or(0);
    (
        exceeds,
        priority.saturating_neg(),
        excess,
        usage.pod.metadata.uid.clone().unwrap_or_default(),
    )
}

fn request(pod: &Pod, name: &str) -> i64 {
    let containers = pod.spec.iter().flat_map(|s| &s.containers);
    containers
        .filter_map(|c| get_units(c.resources.as_ref()?.requests.as_ref(), name))
        .sum()
}

/// Returns the first container that exceeds its ephemeral storage limit: its name, and its limit as written in the
/// spec.
fn container_over_limit<'a>(usage: &PodUse<'a>) -> Option<(&'a str, &'a str)> {
    let spec = usage.pod.spec.as_ref()?;
    spec.containers
        .iter()
        .chain(spec.init_containers.iter().flatten().filter(|c| is_sidecar(c)))
        .find_map(|container| {
            let limit = container
                .resources
                .as_ref()?
                .limits
                .as_ref()?
                .get("ephemeral-storage")?;
            let bytes = *usage.container_disk_bytes.get(&container.name)?;
            (units(limit) > 0 && bytes > units(limit)).then_some((container.name.as_str(), limit.0.as_str()))
        })
}

/// Formats a byte count in the largest binary unit that divides it.
fn binary_quantity(bytes: i64) -> String {
    let unit = [(40, "Ti"), (30, "Gi"), (20, "Mi"), (10, "Ki")]
        .into_iter()
        .find(|(bits, _)| bytes.trailing_zeros() >= *bits);
    unit.map_or_else(|| bytes.to_string(), |(bits, name)| format!("{}{name}", bytes >> bits))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(uid: &str, priority: i32, memory: &str) -> Pod {
        serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": {"priority": priority,
            "containers": [{"name": "a", "resources": {"requests": {"memory": memory}}}]}}))
        .unwrap()
    }

    fn pod_usage(pod: &Pod, memory_bytes: i64) -> PodUse<'_> {
        PodUse {
            pod,
            memory_bytes,
            disk_bytes: 0,
            container_disk_bytes: BTreeMap::new(),
            over_limit: vec![],
        }
    }

    #[test]
    fn no_pod_is_evicted_without_pressure() {
        let a = pod("a", 0, "1");
        assert!(to_evict(&[pod_usage(&a, 5)], None).is_empty());
    }

    #[test]
    fn pods_above_their_request_are_evicted_first_in_priority_order() {
        let (a, b, c) = (pod("a", 0, "100"), pod("b", 0, "10"), pod("c", 5, "1"));
        let victims = |pods: &[PodUse<'_>]| {
            to_evict(pods, Some(Shortage::Memory))
                .into_iter()
                .map(|(uid, _)| uid)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            victims(&[pod_usage(&a, 90), pod_usage(&b, 50), pod_usage(&c, 500)]),
            ["b"]
        );
        assert_eq!(victims(&[pod_usage(&a, 90), pod_usage(&c, 500)]), ["c"]);
        let critical = pod("k", 2_000_000_000, "1");
        assert!(victims(&[pod_usage(&critical, 500)]).is_empty());
    }

    #[test]
    fn a_full_empty_dir_evicts_its_pod() {
        let a = pod("a", 0, "1");
        let full = PodUse {
            over_limit: vec![("cache".into(), "1Mi".into())],
            ..pod_usage(&a, 0)
        };
        let found = to_evict(&[full], None);
        assert_eq!(
            found[0].1.message,
            "Usage of EmptyDir volume \"cache\" exceeds the limit \"1Mi\". "
        );
    }

    #[test]
    fn each_container_is_held_to_its_own_disk_limit() {
        let check = |limits: [Option<&str>; 2], mebibytes: [i64; 2], expected: Option<&str>| {
            let container = |name, limit: Option<&str>| json!({"name": name, "resources": {"limits": limit.map(|l| json!({"ephemeral-storage": l}))}});
            let pod = serde_json::from_value(
                json!({"spec": {"containers": [container("a", limits[0]), container("b", limits[1])]}}),
            )
            .unwrap();
            let container_disk_bytes = [
                ("a".to_owned(), mebibytes[0] << 20),
                ("b".to_owned(), mebibytes[1] << 20),
            ]
            .into();
            let used = PodUse {
                disk_bytes: (mebibytes[0] + mebibytes[1]) << 20,
                container_disk_bytes,
                ..pod_usage(&pod, 0)
            };
            assert_eq!(
                to_evict(&[used], None)
                    .first()
                    .map(|(_, failure)| failure.message.as_str()),
                expected
            );
        };
        check(
            [Some("10Mi"), Some("1Gi")],
            [11, 0],
            Some("Container a exceeded its local ephemeral storage limit \"10Mi\". "),
        );
        check([Some("10Mi"), Some("1Gi")], [10, 500], None);
        check(
            [Some("10Mi"), None],
            [11, 0],
            Some("Pod ephemeral local storage usage exceeds the total limit of containers 10Mi. "),
        );
        check([None, None], [500, 500], None);
    }

    #[test]
    fn a_shortage_without_pods_evicts_nothing() {
        assert!(to_evict(&[], Some(Shortage::Memory)).is_empty());
    }
}
