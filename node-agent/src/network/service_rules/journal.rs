//! Remembers which Services the DNS zone and the rules may have. A restarted component has an empty catalog, and would
//! otherwise never remove those that were deleted in the meantime.

use std::collections::BTreeSet;

use trierarch_network::ServiceKey;
use trierarch_network::services::mixed::ServiceSnapshot;

use crate::network::catalog::Delta;

#[derive(Default)]
pub(super) struct Journal {
    /// During a pass, the Services that have left the zone but may still have rules.
    removing: Option<BTreeSet<ServiceKey>>,
}

impl Journal {
    /// Completes the first delta of a run, which has all current Services, with the removal of all others.
    pub(super) fn add_removals(&self, zone: &ServiceSnapshot, delta: &mut Delta) {
        for key in zone.services.keys().chain(self.removing.iter().flatten()) {
            delta.dns.entry(key.clone()).or_default();
            delta.rules.entry(key.clone()).or_default();
        }
    }

    /// Records the start of a pass, and returns whether the previous one was interrupted.
    pub(super) fn begin(&mut self, delta: &Delta) -> bool {
        let removed = delta.dns.iter().filter(|(_, service)| service.is_none());
        self.removing
            .replace(removed.map(|(key, _)| key.clone()).collect())
            .is_some()
    }

    pub(super) fn finish(&mut self) {
        self.removing = None;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::network::catalog::update_zone;

    /// Begins the first pass of a run in which these Services exist. Returns the Services whose rules it removes, and
    /// whether the previous pass was interrupted.
    fn restart(journal: &mut Journal, zone: &mut Arc<ServiceSnapshot>, existing: &[&str]) -> (String, bool) {
        let mut delta = Delta::default();
        for name in existing {
            delta.dns.insert(ServiceKey::new("n", *name), Some(Arc::default()));
        }
        delta.rules.clone_from(&delta.dns);

        journal.add_removals(zone, &mut delta);
        let was_interrupted = journal.begin(&delta);
        update_zone(zone, delta.dns);
        assert_eq!(
            Vec::from_iter(zone.services.keys().map(|key| key.name.as_str())),
            existing
        );

        let removed = delta.rules.iter().filter(|(_, service)| service.is_none());
        (removed.map(|(key, _)| key.name.as_str()).collect(), was_interrupted)
    }

    #[test]
    fn a_deleted_service_is_removed_until_a_pass_has_finished() {
        let mut journal = Journal::default();
        let mut zone = Arc::default();
        restart(&mut journal, &mut zone, &["a", "b", "c"]);
        journal.finish();

        assert_eq!(restart(&mut journal, &mut zone, &["a", "b"]), ("c".to_owned(), false));
        assert_eq!(restart(&mut journal, &mut zone, &["a"]), ("bc".to_owned(), true));
        assert_eq!(restart(&mut journal, &mut zone, &["a", "c"]), ("b".to_owned(), true));

        journal.finish();
        assert_eq!(restart(&mut journal, &mut zone, &["a", "c"]), (String::new(), false));
    }
}
