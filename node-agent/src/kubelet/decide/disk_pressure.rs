//! Selects the pods to evict when the node is low on disk space.
//!
//! Evicting a pod frees its ephemeral storage, but not the data of its claims. So the pods of a claim are evicted only
//! to stop its growth beyond its size, and other pods only if that helps.

use std::collections::BTreeMap;

use super::eviction::{PodUse, Shortage, eviction_failure, to_evict};
use crate::pod::eviction_signal::Signal;
use crate::pod::observed::PodFailure;
use crate::storage::usage::Measurement;

/// The free space of the node's disk, and how much of it the node wants to keep.
#[derive(Clone, Copy)]
pub(crate) struct NodeDisk {
    pub(crate) available_bytes: u64,
    pub(crate) threshold_bytes: u64,
}

/// A volume of the default class on the node's disk.
pub(crate) struct Claim {
    pub(crate) measurement: Measurement,
    /// The uids of the pods that can write to it.
    pub(crate) writers: Vec<String>,
}

/// Growth and usage up to this amount are too small to evict a pod for: a twentieth of the space that the node wants to
/// keep free.
fn tolerance_bytes(disk: NodeDisk) -> u64 {
    disk.threshold_bytes / 20
}

/// Returns the pods of the claims that grow beyond their size, largest growth first, until the growth of the rest is
/// within the tolerance.
pub(crate) fn writers_to_evict(disk: NodeDisk, claims: &[Claim]) -> Vec<(String, PodFailure)> {
    let mut growing: Vec<&Claim> = claims.iter().filter(|claim| !claim.writers.is_empty()).collect();
    growing.sort_by_key(|claim| std::cmp::Reverse(claim.measurement.growth_bytes()));
    let mut growth: u64 = growing.iter().map(|claim| claim.measurement.growth_bytes()).sum();
    let mut evicted = Vec::new();
    for Claim { measurement, writers } in growing {
        if growth <= tolerance_bytes(disk) {
            break;
        }
        growth -= measurement.growth_bytes();
        let rest = format!(
            "disk space, and PersistentVolumeClaim {:?} kept growing beyond its size: it holds {} MiB of {} MiB. \
             Remove files from the claim or raise its request. ",
            measurement.claim[1],
            measurement.used_bytes.div_ceil(1 << 20),
            measurement.claimed_bytes.div_ceil(1 << 20)
        );
        evicted.extend(
            writers
                .iter()
                .map(|uid| (uid.clone(), eviction_failure(Signal::NodeDisk.message(&rest)))),
        );
    }
    evicted
}

/// Returns the pod to evict for its ephemeral storage, if an eviction helps. `baselines` has each pod's usage when the
/// pressure began, by uid.
pub(crate) fn pod_to_evict(
    disk: NodeDisk,
    claims: &[Claim],
    pods: &[PodUse<'_>],
    baselines: &BTreeMap<String, i64>,
) -> Option<(String, PodFailure)> {
    let (tolerance, shortfall) = (
        tolerance_bytes(disk),
        disk.threshold_bytes.saturating_sub(disk.available_bytes),
    );
    let excess: u64 = claims.iter().map(|claim| claim.measurement.excess_bytes()).sum();
    let bytes = |used: &PodUse<'_>| u64::try_from(used.disk_bytes).unwrap_or(0);
    let baseline = |used: &PodUse<'_>| {
        used.pod
            .metadata
            .uid
            .as_ref()
            .and_then(|uid| baselines.get(uid))
            .map_or(0, |bytes| bytes.unsigned_abs())
    };
    let pick_victim = |is_candidate: &dyn Fn(&PodUse<'_>) -> bool| {
        let candidates: Vec<PodUse<'_>> = pods.iter().filter(|used| is_candidate(used)).cloned().collect();
        to_evict(&candidates, Some(Shortage::Disk)).pop()
    };
    let grows = |used: &PodUse<'_>| bytes(used).saturating_sub(baseline(used)) > tolerance;
    if excess > tolerance && excess >= shortfall {
        // Claims have caused the pressure. Another pod shares the responsibility if it grows or holds more than their
        // excess. If the disk is almost full, the node also evicts a pod whose eviction alone ends the pressure.
        let is_full = disk.available_bytes < tolerance;
        pick_victim(&|used| grows(used) || bytes(used) > excess || (is_full && bytes(used) >= shortfall))
    } else if pods.iter().map(bytes).sum::<u64>() >= shortfall + tolerance {
        pick_victim(&|used| bytes(used) > tolerance).or_else(|| pick_victim(&|used| bytes(used) > 0))
    } else {
        // Even the eviction of all pods would not end the pressure for long.
        pick_victim(&grows)
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::*;

    /// A disk of 1000 MiB: the node wants 100 MiB free, and tolerates 5 MiB.
    fn disk(free_mib: u64) -> NodeDisk {
        NodeDisk {
            threshold_bytes: 100 << 20,
            available_bytes: free_mib << 20,
        }
    }

    /// A claim with its size, baseline and usage in MiB.
    fn claim(writers: &[&str], mebibytes: [u64; 3]) -> Claim {
        let [claimed_bytes, baseline_bytes, used_bytes] = mebibytes.map(|amount| amount << 20);
        let measurement = Measurement {
            claim: ["n".into(), "data".into()],
            claimed_bytes,
            used_bytes,
            baseline_bytes,
        };
        Claim {
            measurement,
            writers: writers.iter().map(|uid| (*uid).to_owned()).collect(),
        }
    }

    fn writers(claims: &[Claim]) -> Vec<String> {
        writers_to_evict(disk(50), claims)
            .into_iter()
            .map(|(uid, _)| uid)
            .collect()
    }

    /// Each pod has its uid, its baseline and its usage in MiB.
    fn victim(free_mib: u64, claims: &[Claim], pods: &[(&str, i64, i64)]) -> Option<String> {
        let objects: Vec<Pod> = pods
            .iter()
            .map(|(uid, ..)| serde_json::from_value(json!({"metadata": {"uid": uid}})).unwrap())
            .collect();
        let uses: Vec<PodUse<'_>> = objects
            .iter()
            .zip(pods)
            .map(|(pod, (_, _, used))| PodUse {
                pod,
                memory_bytes: 0,
                disk_bytes: used << 20,
                container_disk_bytes: BTreeMap::new(),
                over_limit: vec![],
            })
            .collect();
        let baselines = pods
            .iter()
            .map(|(uid, baseline, _)| ((*uid).to_owned(), baseline << 20))
            .collect();
        pod_to_evict(disk(free_mib), claims, &uses, &baselines).map(|(uid, _)| uid)
    }

    #[test]
    fn only_growth_beyond_the_size_evicts_the_pods_of_a_claim() {
        let (large_but_steady, within_its_size) = (claim(&["old"], [1, 300, 301]), claim(&["db"], [500, 100, 400]));
        assert_eq!(
            writers(&[large_but_steady, claim(&["a", "b"], [1, 0, 200]), within_its_size]),
            ["a", "b"]
        );
        assert!(writers(&[claim(&["cleaner"], [1, 600, 600]), claim(&[], [1, 0, 200])]).is_empty());
    }

    #[test]
    fn the_tolerance_is_shared_by_all_claims() {
        assert_eq!(
            writers(&[
                claim(&["a"], [1, 1, 4]),
                claim(&["b"], [1, 1, 5]),
                claim(&["c"], [1, 1, 3])
            ]),
            ["b"]
        );
    }

    #[test]
    fn other_pods_are_not_evicted_for_an_oversized_claim() {
        let stopped = [claim(&[], [1, 0, 770])];
        assert_eq!(victim(50, &stopped, &[("small", 1, 1), ("large", 80, 80)]), None);
        assert_eq!(victim(0, &stopped, &[("small", 1, 1), ("large", 80, 80)]), None);
        assert_eq!(
            victim(0, &stopped, &[("small", 1, 1), ("enough", 120, 120)]).as_deref(),
            Some("enough")
        );
    }

    #[test]
    fn a_claim_above_its_size_does_not_shield_a_pod_that_fills_the_disk() {
        let old = [claim(&["old"], [1, 300, 300])];
        assert_eq!(
            victim(50, &old, &[("old", 1, 1), ("large", 80, 80), ("growing", 10, 20)]).as_deref(),
            Some("growing")
        );
        assert_eq!(
            victim(50, &old, &[("old", 1, 1), ("huge", 600, 600)]).as_deref(),
            Some("huge")
        );
    }

    #[test]
    fn no_pod_is_evicted_unless_it_helps() {
        assert_eq!(victim(50, &[], &[("a", 1, 1), ("b", 20, 20)]), None);
        assert_eq!(victim(99, &[], &[("a", 1, 1), ("b", 1, 1)]), None);
        assert_eq!(
            victim(50, &[], &[("a", 1, 1), ("growing", 1, 20)]).as_deref(),
            Some("growing")
        );
        assert_eq!(victim(50, &[], &[("a", 1, 1), ("b", 60, 60)]).as_deref(), Some("b"));
        assert_eq!(
            victim(97, &[], &[("a", 3, 3), ("b", 4, 4), ("c", 3, 3)]).as_deref(),
            Some("b")
        );
    }
}
