//! The tags of a backup's snapshots, from which a listing is built, and the decisions about which snapshots to remove.

use std::collections::BTreeSet;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use trierarch_api::backups::{Backup, ScheduleSpec};
use trierarch_backup::restic::Snapshot;

/// The tag of every snapshot. Other snapshots in the repository are never touched.
pub(super) const OURS: &str = "trierarch";
/// The time after which a backup is stopped.
pub(super) const DURATION_MAX: SignedDuration = SignedDuration::from_hours(24);
/// The age at which an incomplete backup cannot be running any more, even on a master whose clock is a day behind.
const ABANDONED_AFTER: SignedDuration = SignedDuration::from_hours(48);

pub(super) fn new_name(now: Timestamp, random: u16) -> String {
    format!("{}-{random:04x}", now.strftime("%Y%m%d-%H%M%S"))
}

fn tags(backup: &Backup, part: &str) -> Vec<String> {
    let mut tags = vec![
        OURS.to_owned(),
        format!("part={part}"),
        format!("backup={}", backup.name),
        format!("namespace={}", backup.namespace),
        format!("namespace-uid={}", backup.namespace_uid),
    ];
    tags.extend(backup.time.map(|time| format!("time={time}")));
    tags.extend((!backup.schedule.is_empty()).then(|| format!("schedule={}", backup.schedule)));
    tags
}

pub(super) fn claim_tags(backup: &Backup) -> Vec<String> {
    tags(backup, "claim")
}

pub(super) fn object_tags(backup: &Backup) -> Vec<String> {
    let mut tags = tags(backup, "objects");
    let numbers = [
        ("objects", backup.objects),
        ("claims", backup.claims),
        ("bytes", backup.bytes),
    ];
    tags.extend(numbers.map(|(key, number)| format!("{key}={number}")));
    tags
}

/// Returns the value of the tag `KEY=VALUE`, or an empty string.
pub(super) fn tag<'a>(snapshot: &'a Snapshot, key: &str) -> &'a str {
    let value = snapshot
        .tags
        .iter()
        .find_map(|tag| tag.strip_prefix(key)?.strip_prefix('='));
    value.unwrap_or_default()
}

/// Returns the complete backups, oldest first.
pub(super) fn backups(snapshots: &[Snapshot], target: &str) -> Vec<Backup> {
    let describe = |snapshot: &Snapshot| {
        let text = |key: &str| tag(snapshot, key).to_owned();
        let number = |key: &str| tag(snapshot, key).parse::<u64>().unwrap_or_default();
        let mut backup = Backup::default();
        (backup.name, backup.schedule) = (text("backup"), text("schedule"));
        (backup.namespace, backup.namespace_uid) = (text("namespace"), text("namespace-uid"));
        (backup.objects, backup.claims, backup.bytes) = (number("objects"), number("claims"), number("bytes"));
        (backup.target, backup.snapshot) = (target.to_owned(), snapshot.id.clone());
        backup.time = tag(snapshot, "time").parse().ok();
        backup
    };
    let complete = snapshots.iter().filter(|snapshot| tag(snapshot, "part") == "objects");
    let mut backups: Vec<Backup> = complete.map(describe).collect();
    backups.sort_by_key(|backup| backup.time);
    backups
}

pub(super) fn belongs_to(snapshot: &Snapshot, backup: &Backup) -> bool {
    tag(snapshot, "backup") == backup.name && tag(snapshot, "namespace-uid") == backup.namespace_uid
}

/// Returns the IDs of the backups' snapshots, in the order for their removal: those of the objects, then the others.
pub(super) fn snapshots_of(snapshots: &[Snapshot], backups: &[Backup]) -> [Vec<String>; 2] {
    [true, false].map(|has_objects| {
        snapshots
            .iter()
            .filter(|snapshot| (tag(snapshot, "part") == "objects") == has_objects)
            .filter(|snapshot| backups.iter().any(|backup| belongs_to(snapshot, backup)))
            .map(|snapshot| snapshot.id.clone())
            .collect()
    })
}

/// Returns the IDs of the snapshots that belong to backups which will never be completed. The list must be complete, as
/// it is after a successful listing.
pub(super) fn abandoned(snapshots: &[Snapshot], now: Timestamp) -> Vec<String> {
    let (claims, others): (Vec<&Snapshot>, Vec<&Snapshot>) =
        snapshots.iter().partition(|snapshot| tag(snapshot, "part") == "claim");
    let complete: BTreeSet<&str> = others.into_iter().map(|snapshot| tag(snapshot, "backup")).collect();
    let is_old = |time: Timestamp| now.duration_since(time) > ABANDONED_AFTER;
    claims
        .into_iter()
        .filter(|snapshot| !complete.contains(tag(snapshot, "backup")))
        .filter(|snapshot| tag(snapshot, "time").parse::<Timestamp>().is_ok_and(is_old))
        .map(|snapshot| snapshot.id.clone())
        .collect()
}

/// Returns the older backups of the same schedule that are not kept once `newest` exists. As in restic, periods without
/// a backup do not count. `backups` are sorted, oldest first.
pub(super) fn expired(backups: &[Backup], newest: &Backup, spec: &ScheduleSpec) -> Vec<Backup> {
    let zone = trierarch_api::schedule::zone(spec.time_zone.as_deref()).unwrap_or(TimeZone::UTC);
    let counts = spec.retention();
    let older = backups.iter().rev().filter(|backup| {
        !backup.schedule.is_empty()
            && backup.schedule == newest.schedule
            && backup.namespace == newest.namespace
            && backup.namespace_uid == newest.namespace_uid
            && backup.time < newest.time
    });
    let mut seen: [BTreeSet<String>; 4] = Default::default();
    let mut expired = Vec::new();
    for backup in std::iter::once(newest).chain(older) {
        let Some(time) = backup.time else { continue };
        let date = zone.to_datetime(time).date();
        let week = date.iso_week_date();
        let periods = [
            backup.name.clone(),
            date.to_string(),
            format!("{}-{}", week.year(), week.week()),
            format!("{}-{}", date.year(), date.month()),
        ];
        let mut is_kept = backup.name == newest.name;
        for ((period, seen), count) in periods.into_iter().zip(&mut seen).zip(counts) {
            is_kept |= seen.len() < count as usize && seen.insert(period);
        }
        if !is_kept {
            expired.push(backup.clone());
        }
    }
    expired
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(time: &str) -> Backup {
        let mut backup = Backup::default();
        (backup.name, backup.schedule) = (time.to_owned(), "nightly".to_owned());
        (backup.namespace, backup.namespace_uid) = ("shop".to_owned(), "u1".to_owned());
        backup.time = Some(format!("2030-{time}:00:00Z").parse().expect("a time"));
        backup
    }

    fn snapshot(id: &str, tags: Vec<String>) -> Snapshot {
        let mut snapshot = Snapshot::default();
        (snapshot.id, snapshot.tags) = (id.to_owned(), tags);
        snapshot
    }

    #[test]
    fn only_old_snapshots_of_incomplete_backups_are_abandoned() {
        let mut complete = backup("01-01T00");
        (complete.objects, complete.claims, complete.bytes) = (5, 1, 99);
        (complete.target, complete.snapshot) = ("nas".to_owned(), "objects".to_owned());
        let snapshots = [
            snapshot("data", claim_tags(&complete)),
            snapshot("objects", object_tags(&complete)),
            snapshot("killed", claim_tags(&backup("01-02T00"))),
            snapshot("running", claim_tags(&backup("01-09T00"))),
            snapshot("foreign", Vec::new()),
        ];
        let now = "2030-01-10T00:00:00Z".parse().expect("a time");
        assert_eq!(abandoned(&snapshots, now), ["killed"]);
        let listed = backups(&snapshots, "nas");
        assert_eq!(listed, [complete]);
        assert_eq!(snapshots_of(&snapshots, &listed), [["objects"], ["data"]]);
        assert_eq!(new_name(now, 10), "20300110-000000-000a");
    }

    #[test]
    fn retention_removes_only_older_backups_of_the_same_schedule() {
        let mut all = [
            "01-01T00", "01-02T00", "01-03T00", "01-31T00", "02-05T01", "02-05T02", "02-06T01", "03-01T00",
        ]
        .map(backup);
        all[0].schedule.clear();
        all[1].schedule = "other".to_owned();
        all[2].namespace_uid = "u0".to_owned();
        for (counts, expected) in [
            ((1, 0, 0, 0), vec!["02-06T01", "02-05T02", "02-05T01", "01-31T00"]),
            ((2, 2, 0, 0), vec!["02-05T01", "01-31T00"]),
            ((0, 0, 2, 0), vec!["02-06T01", "02-05T02", "02-05T01"]),
            ((0, 2, 0, 2), vec!["02-06T01", "02-05T01"]),
            ((0, 0, 0, 0), vec!["02-05T01"]),
        ] {
            let mut spec = ScheduleSpec::default();
            (spec.keep_last, spec.keep_daily, spec.keep_weekly, spec.keep_monthly) = counts;
            let names: Vec<String> = expired(&all, &backup("02-06T02"), &spec)
                .into_iter()
                .map(|backup| backup.name)
                .collect();
            assert_eq!(names, expected, "{counts:?}");
        }
    }

    #[test]
    fn a_jump_of_the_clock_expires_no_more_than_one_more_backup_would() {
        let mut all = ["06-01T00", "06-02T00", "06-03T00", "06-04T00", "06-05T00"].map(backup);
        // This is the result of an unreadable tag.
        all[0].time = None;

        for newest in ["01-01T00", "12-31T00"] {
            assert_eq!(expired(&all, &backup(newest), &ScheduleSpec::default()), []);
        }
        assert_eq!(expired(&[], &backup("01-01T00"), &ScheduleSpec::default()), []);
    }
}
