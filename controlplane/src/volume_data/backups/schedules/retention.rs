//! Decides which retention applies to a schedule, and whether it is safe to remove old backups at all.

use anyhow::{anyhow, bail, ensure};
use serde_json::{Value, json};
use trierarch_api::backups::{Backup, KEEP_DEFAULT, KEEP_FIELDS, ScheduleSpec, read_part};
use trierarch_api::json::{at, has, members, number};
use trierarch_backup::restic::Snapshot;

use crate::volume_data::backups::catalog::{belongs_to, tag};

const UID_TAG: &str = "schedule-uid";
const GENERATION_TAG: &str = "schedule-generation";

/// Returns the patch that stores the default retention in a schedule that has none. A client that then adds one number
/// does not set the others to zero.
pub(super) fn defaults(schedule: &Value) -> Option<Value> {
    let is_unset = KEEP_FIELDS.iter().all(|field| !has(&schedule["spec"], field));
    let counts = KEEP_FIELDS
        .into_iter()
        .zip(KEEP_DEFAULT)
        .filter(|(_, count)| *count > 0);
    is_unset.then(|| json!({"spec": Value::from_iter(counts)}))
}

/// Returns the tags that record the version and the retention of a schedule in its backups.
pub(super) fn tags(schedule: &Value, spec: &ScheduleSpec) -> Vec<String> {
    let mut tags = vec![
        format!("{UID_TAG}={}", at(schedule, "/metadata/uid")),
        format!("{GENERATION_TAG}={}", number(&schedule["metadata"], "generation")),
    ];
    let counts = KEEP_FIELDS.iter().zip(spec.retention());
    tags.extend(counts.map(|(field, count)| format!("{field}={count}")));
    tags
}

/// Returns the spec by which backups expire once `newest` exists. If the repository has backups by a later version of
/// the schedule, the store has been restored, and the larger numbers apply.
///
/// # Errors
/// Fails if `newest` is incomplete, or the retention is not fully understood. No backup may be removed then.
pub(super) fn in_effect(schedule: &Value, snapshots: &[Snapshot], newest: &Backup) -> anyhow::Result<ScheduleSpec> {
    // A master whose clock is days ahead takes the snapshots of a running backup for abandoned ones.
    let parts = snapshots.iter().filter(|snapshot| belongs_to(snapshot, newest));
    ensure!(
        parts.count() as u64 > newest.claims,
        "the repository does not list all snapshots of the new backup: run trierarch backup verify"
    );

    let mut spec: ScheduleSpec = read_part(schedule, "spec").map_err(|problem| anyhow!(problem))?;
    let known = json!(spec);
    if let Some((field, _)) = members(schedule, "spec").find(|(field, value)| !value.is_null() && !has(&known, field)) {
        bail!("this release does not know the schedule's field spec.{field}: upgrade the masters, or remove it");
    }

    let generation = number(&schedule["metadata"], "generation");
    let is_later = |snapshot: &&Snapshot| {
        tag(snapshot, UID_TAG) == at(schedule, "/metadata/uid")
            && tag(snapshot, GENERATION_TAG)
                .parse::<i64>()
                .is_ok_and(|other| other > generation)
    };
    let mut counts = spec.retention();
    for snapshot in snapshots.iter().filter(is_later) {
        for (count, field) in counts.iter_mut().zip(KEEP_FIELDS) {
            *count = tag(snapshot, field).parse().unwrap_or(u32::MAX).max(*count);
        }
    }
    [spec.keep_last, spec.keep_daily, spec.keep_weekly, spec.keep_monthly] = counts;
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(generation: u32, spec: &Value) -> Value {
        json!({"metadata": {"uid": "u", "generation": generation}, "spec": spec})
    }

    fn taken_by(schedule: &Value) -> [Snapshot; 1] {
        let mut snapshot = Snapshot::default();
        snapshot.tags = tags(schedule, &read_part(schedule, "spec").unwrap());
        [snapshot]
    }

    #[test]
    fn only_a_schedule_without_any_number_gets_the_defaults() {
        let stored = defaults(&schedule(1, &json!({"schedule": "@daily"}))).unwrap();
        assert_eq!(stored["spec"], json!({"keepLast": 3, "keepDaily": 7, "keepWeekly": 4}));
        assert_eq!(defaults(&stored), None);
        assert_eq!(defaults(&schedule(1, &json!({"keepLast": 1}))), None);
    }

    #[test]
    fn a_user_can_lower_the_retention_but_a_restored_store_cannot() {
        let snapshots = taken_by(&schedule(2, &json!({"keepMonthly": 6})));

        for (generation, expected) in [(1, [1, 0, 0, 6]), (3, [1, 0, 0, 0])] {
            let spec = in_effect(
                &schedule(generation, &json!({"keepLast": 1})),
                &snapshots,
                &Backup::default(),
            );
            assert_eq!(spec.unwrap().retention(), expected);
        }
    }

    #[test]
    fn nothing_expires_after_an_incomplete_backup_or_by_an_unknown_rule() {
        let plain = schedule(1, &json!({}));
        let mut with_claim = Backup::default();
        with_claim.claims = 1;

        in_effect(&plain, &[], &Backup::default()).unwrap_err();
        in_effect(&plain, &taken_by(&plain), &with_claim).unwrap_err();
        for spec in [json!({"keepYearly": 5}), json!({"keepLast": "all"})] {
            in_effect(&schedule(1, &spec), &taken_by(&plain), &Backup::default()).unwrap_err();
        }
    }
}
