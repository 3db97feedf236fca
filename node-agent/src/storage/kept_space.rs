//! Decides when a node under disk pressure removes kept volumes, and which. They may be the only copy of their data, so
//! they go only after the evictions, and only if that ends the pressure.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::usage::Measurement;

/// The time that removed pods and unused images get to free their space.
const DELAY: Duration = Duration::from_secs(10);

/// Makes the removal of kept directories wait for the evictions.
#[derive(Default)]
pub(crate) struct KeptSpace {
    /// The time from which directories may be removed, or `None` while an eviction may still help.
    due: Mutex<Option<Instant>>,
    pub(super) wanted: tokio::sync::Notify,
}

/// A kept volume that the node may remove.
pub(super) struct Candidate {
    pub(super) namespace: String,
    pub(super) used_bytes: u64,
}

impl KeptSpace {
    /// Records that no pod can be evicted to free space.
    pub(crate) fn allow(&self, now: Instant) {
        self.due.lock().get_or_insert(now + DELAY);
        if self.is_due(now) {
            self.wanted.notify_one();
        }
    }

    /// Records that pods are being evicted, or have yet to be measured under disk pressure.
    pub(crate) fn forbid(&self) {
        *self.due.lock() = None;
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.due.lock().is_some_and(|due| due <= now)
    }

    /// Delays the next attempt, because each one measures all kept directories.
    pub(super) fn pause_until(&self, time: Instant) {
        if let Some(due) = self.due.lock().as_mut() {
            *due = time.max(*due);
        }
    }
}

/// Returns the indexes of the candidates that together free `shortfall_bytes`, or none if that is impossible. Candidates
/// are sorted, oldest first. `claims` are the bound volumes on the same disk.
pub(super) fn to_remove(candidates: &[Candidate], claims: &[Measurement], shortfall_bytes: u64) -> Vec<usize> {
    // A namespace loses nothing to pressure that the claims of others have caused by exceeding their sizes.
    let is_eligible = |index: &usize| {
        let others = claims
            .iter()
            .filter(|other| other.claim[0] != candidates[*index].namespace);
        others.map(Measurement::excess_bytes).sum::<u64>() < shortfall_bytes
    };
    let mut chosen: Vec<usize> = (0..candidates.len()).rev().filter(is_eligible).collect();
    let total_bytes: u64 = chosen.iter().map(|index| candidates[*index].used_bytes).sum();
    let Some(mut surplus_bytes) = total_bytes.checked_sub(shortfall_bytes) else {
        return Vec::new();
    };

    // Starting with the newest, each volume stays if the remaining ones free enough.
    chosen.retain(|index| {
        let rest = surplus_bytes.checked_sub(candidates[*index].used_bytes);
        surplus_bytes = rest.unwrap_or(surplus_bytes);
        rest.is_none()
    });
    chosen.reverse();
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidates(sizes: &[u64]) -> Vec<Candidate> {
        let candidate = |size: &u64| Candidate {
            namespace: "shop".to_owned(),
            used_bytes: *size,
        };
        sizes.iter().map(candidate).collect()
    }

    #[test]
    fn only_the_oldest_volumes_that_are_needed_to_end_the_pressure_go() {
        let check = |sizes: &[u64], shortfall_bytes: u64, expected: &[usize]| {
            assert_eq!(
                to_remove(&candidates(sizes), &[], shortfall_bytes),
                expected,
                "{sizes:?}"
            );
        };
        check(&[], 100, &[]);
        check(&[6, 50], 100, &[]);
        check(&[6, 200, 200], 100, &[1]);
        check(&[60, 60, 60], 100, &[0, 1]);
        // A disk or a directory that cannot be read has the size zero.
        check(&[60], 0, &[]);
        check(&[0, 100], 100, &[1]);
    }

    #[test]
    fn an_oversized_claim_costs_only_its_own_namespace_kept_data() {
        for (namespace, removed) in [("shop", 1), ("other", 0)] {
            let claim = Measurement {
                claim: [namespace.to_owned(), "data".to_owned()],
                used_bytes: 500,
                ..Measurement::default()
            };
            assert_eq!(to_remove(&candidates(&[200]), &[claim], 100).len(), removed);
        }
    }

    #[test]
    fn nothing_goes_until_the_evictions_have_ended() {
        let space = KeptSpace::default();
        let start = crate::clock::instant_now();
        assert!(!space.is_due(start + DELAY));

        space.allow(start);
        assert!(!space.is_due(start) && space.is_due(start + DELAY));

        space.forbid();
        space.pause_until(start);
        assert!(!space.is_due(start + DELAY));
    }
}
