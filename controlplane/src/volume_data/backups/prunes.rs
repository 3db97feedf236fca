//! Frees the space of removed snapshots. A prune locks the whole repository, so each master limits how often it runs one.

use std::collections::HashMap;

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use trierarch_api::failures::REPOSITORY_FULL;
use trierarch_backup::restic::{self, Cause, Restic};

use crate::clock;
use crate::volume_data::routes::Reporter;

pub(super) const INTERVAL: SignedDuration = SignedDuration::from_hours(23);
/// The interval for a schedule that fails because its target is full.
pub(super) const INTERVAL_WHEN_FULL: SignedDuration = SignedDuration::from_mins(30);

/// What this master knows about the space of each target.
#[derive(Default)]
pub(crate) struct Prunes(Mutex<HashMap<String, Record>>);

#[derive(Default)]
struct Record {
    last: Option<Timestamp>,
    /// Whether a backup has failed for lack of space, and none has succeeded since.
    is_full: bool,
}

impl Prunes {
    /// Records the result of a backup.
    pub(super) fn note_backup(&self, target: &str, error: Option<&anyhow::Error>) {
        let mut records = self.0.lock();
        let record = records.entry(target.to_owned()).or_default();
        record.is_full = error.is_some_and(|error| record.is_full || is_full(error));
    }

    /// Returns the interval that applies when a user deletes a backup.
    pub(super) fn interval_for_deletion(&self, target: &str, is_administrator: bool) -> SignedDuration {
        if is_administrator || self.0.lock().get(target).is_some_and(|record| record.is_full) {
            SignedDuration::ZERO
        } else {
            INTERVAL
        }
    }

    /// Prunes a target, unless that has been done within `interval`. In that case, returns the end of the interval.
    pub(super) async fn prune(
        &self,
        interval: SignedDuration,
        target: &str,
        restic: &Restic,
        reporter: &Reporter,
    ) -> Option<Timestamp> {
        if let Err(next) = self.begin(interval, target, clock::now()) {
            return Some(next);
        }
        if let Err(error) = Box::pin(restic.prune()).await {
            // The details concern all namespaces, so they are only logged.
            tracing::warn!(%error, "Could not prune a backup repository");
            let cause = if error.cause == Cause::Locked {
                // A repository that is in use at this time of each day must still be pruned eventually.
                self.0.lock().entry(target.to_owned()).or_default().last = None;
                "the repository is in use"
            } else {
                "of an error that is in the master's log"
            };
            reporter.warn(format!(
                "the space of deleted backups was not freed, because {cause}: a later deletion frees it"
            ));
        }
        None
    }

    /// Records the start of a prune, or returns the time from which one is allowed.
    fn begin(&self, interval: SignedDuration, target: &str, now: Timestamp) -> Result<(), Timestamp> {
        let mut records = self.0.lock();
        let record = records.entry(target.to_owned()).or_default();
        // A prune that ran while the clock was far ahead must not block all prunes until that time.
        let recent = record.last.filter(|last| now.duration_since(*last).abs() < interval);
        if let Some(next) = recent.and_then(|last| last.checked_add(interval).ok()) {
            return Err(next);
        }
        record.last = Some(now);
        Ok(())
    }
}

pub(super) fn cause(error: &anyhow::Error) -> Option<Cause> {
    error.downcast_ref::<restic::Error>().map(|error| error.cause)
}

/// Returns whether a backup may have failed because the target is full. Agents report their errors only as text, in which
/// quoted parts, such as the output of a hook, come from the tenant.
pub(super) fn is_full(error: &anyhow::Error) -> bool {
    let text = format!("{error:#}");
    let unquoted = text.split('"').next().unwrap_or_default();
    cause(error) == Some(Cause::Full) || REPOSITORY_FULL.is_in(unquoted)
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn a_tenant_prunes_again_only_after_the_interval_or_when_the_target_is_full() {
        let (prunes, now) = (Prunes::default(), Timestamp::UNIX_EPOCH);
        let delete = |is_administrator: bool, time: Timestamp| {
            prunes.begin(prunes.interval_for_deletion("t", is_administrator), "t", time)
        };
        let later = now + INTERVAL;
        assert_eq!(
            [false, false, true].map(|is_administrator| delete(is_administrator, now)),
            [Ok(()), Err(later), Ok(())]
        );
        prunes.note_backup("t", Some(&anyhow!("its output ends with \"no space is left\"")));
        assert_eq!(delete(false, now), Err(later));
        prunes.note_backup("t", Some(&anyhow!("cannot save claim a: no space is left")));
        assert_eq!(delete(false, now), Ok(()));
        prunes.note_backup("t", None);
        assert_eq!([delete(false, now), delete(false, later)], [Err(later), Ok(())]);
    }

    #[test]
    fn a_jump_of_the_clock_in_either_direction_allows_one_prune() {
        let prunes = Prunes::default();

        for hours in [0, 10_000, 1] {
            let now = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(hours);
            assert_eq!(prunes.begin(INTERVAL, "t", now), Ok(()));
            assert_eq!(prunes.begin(INTERVAL, "t", now), Err(now + INTERVAL));
        }
    }
}
