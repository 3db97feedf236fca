//! Decides when a schedule takes its next backup. The leader reads a schedule's status only once, and afterwards relies
//! on its own record, because tenants may be able to write the status.

use jiff::{SignedDuration, Timestamp};
use trierarch_api::backups::{Backup, ScheduleSpec, ScheduleStatus, read_part};
use trierarch_api::schedule::{self, Schedule};
use trierarch_primitives::backoff;

/// The shortest time between the start of a successful backup and that of the next one.
const INTERVAL_MIN: SignedDuration = SignedDuration::from_mins(1);
const RETRY_FIRST: SignedDuration = SignedDuration::from_secs(15);
const RETRY_MAX: SignedDuration = SignedDuration::from_mins(30);
const WARNINGS_MAX: usize = 20;
const MESSAGE_BYTES_MAX: usize = 2048;

/// The result of one attempt.
#[derive(Default)]
pub(super) struct Attempt {
    /// The backup, if it is complete.
    pub(super) backup: Option<Backup>,
    /// Why the backup or the removal of old ones failed.
    pub(super) error: String,
    pub(super) warnings: Vec<String>,
}

/// What the leader knows about a schedule.
pub(super) struct Record {
    pub(super) status: ScheduleStatus,
    created: Timestamp,
    failures: u32,
    retry_at: Option<Timestamp>,
}

impl Record {
    pub(super) fn new(mut status: ScheduleStatus, created: Timestamp, now: Timestamp) -> Self {
        // A time in the future would stop the backups. The previous leader's clock may be a little ahead.
        let is_plausible = |time: &Timestamp| time.duration_since(now) <= INTERVAL_MIN;
        status.last_attempt_time = status.last_attempt_time.filter(is_plausible);
        status.last_success_time = status.last_success_time.filter(is_plausible);
        status.is_running = false;
        Self {
            status,
            created: created.min(now),
            failures: 0,
            retry_at: None,
        }
    }

    /// Ends the backoff after a change of the spec, which may have removed the cause.
    pub(super) fn spec_changed(&mut self) {
        (self.failures, self.retry_at) = (0, None);
        if self.status.due_time.is_none() {
            self.status.error.clear();
        }
    }

    /// Updates the due time, and returns when the next attempt starts. Any number of missed times leads to one backup.
    pub(super) fn next_start(&mut self, spec: &ScheduleSpec) -> Option<Timestamp> {
        self.status.due_time = None;
        if spec.suspend {
            return None;
        }
        let since = self
            .status
            .last_success_time
            .map_or(self.created, |time| time.max(self.created));
        let due = schedule::zone(spec.time_zone.as_deref())
            .and_then(|zone| Schedule::parse(&spec.schedule, zone))
            .and_then(|schedule| {
                schedule
                    .around(since, since)
                    .1
                    .ok_or_else(|| "it is never due".to_owned())
            });
        match due {
            Ok(due) => self.status.due_time = Some(due),
            Err(why) => self.status.error = shortened(format!("the schedule is invalid: {why}")),
        }
        let after_interval = self
            .status
            .last_attempt_time
            .and_then(|time| time.checked_add(INTERVAL_MIN).ok());
        let due = self.status.due_time?;
        Some(
            self.retry_at
                .or(after_interval)
                .map_or(due, |earliest| earliest.max(due)),
        )
    }

    pub(super) fn start(&mut self, now: Timestamp) {
        (self.status.is_running, self.status.last_attempt_time) = (true, Some(now));
    }

    pub(super) fn finish(&mut self, attempt: Attempt, now: Timestamp) {
        (self.status.is_running, self.status.error) = (false, shortened(attempt.error));
        if let Some(backup) = attempt.backup {
            // The backup's time is from another clock, and must not be before the time that was due.
            self.status.last_success_time = backup.time.max(self.status.last_attempt_time);
            self.status.last_backup = backup.name;
            self.status.warnings = attempt.warnings.into_iter().take(WARNINGS_MAX).map(shortened).collect();
            (self.failures, self.retry_at) = (0, None);
        } else {
            self.retry_at = now
                .checked_add(backoff::exponential(RETRY_FIRST, self.failures, RETRY_MAX))
                .ok();
            self.failures = self.failures.saturating_add(1);
        }
    }
}

/// Returns a schedule's status. If it cannot be read, the schedule counts as failing until its next backup succeeds.
pub(super) fn stored_status(schedule: &serde_json::Value) -> ScheduleStatus {
    read_part(schedule, "status").unwrap_or_else(|problem| {
        let mut status = ScheduleStatus::default();
        status.error = shortened(format!("the result is unknown, because {problem}"));
        status
    })
}

fn shortened(mut message: String) -> String {
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(time: &str) -> Timestamp {
        format!("2030-01-01T{time}Z").parse().expect("a time")
    }

    fn spec(schedule: &str) -> ScheduleSpec {
        let mut spec = ScheduleSpec::default();
        schedule.clone_into(&mut spec.schedule);
        spec
    }

    #[test]
    fn missed_times_lead_to_one_backup_which_is_retried() {
        let (hourly, now) = (spec("0 * * * *"), at("05:30:00"));
        let mut record = Record::new(ScheduleStatus::default(), at("00:10:00"), now);
        assert_eq!(record.next_start(&hourly), Some(at("01:00:00")));
        for retry in ["05:30:15", "05:30:30", "05:31:00"] {
            record.start(now);
            record.finish(Attempt::default(), now);
            assert_eq!(record.next_start(&hourly), Some(at(retry)));
            assert_eq!(record.status.due_time, Some(at("01:00:00")));
        }
        let success = Attempt {
            backup: Some(Backup::default()),
            ..Attempt::default()
        };
        record.finish(success, now);
        assert_eq!(record.next_start(&hourly), Some(at("06:00:00")));
        assert_eq!(record.next_start(&spec("@every 1s")), Some(at("05:31:00")));
    }

    #[test]
    fn neither_the_status_nor_the_spec_is_trusted() {
        let mut status = ScheduleStatus::default();
        (status.last_success_time, status.last_attempt_time) = (Some(Timestamp::MAX), Some(Timestamp::MAX));
        let mut record = Record::new(status, at("00:10:00"), at("05:30:00"));
        assert_eq!(record.next_start(&spec("often")), None);
        assert!(record.status.error.starts_with("the schedule is invalid"));
        record.spec_changed();
        let mut hourly = spec("0 * * * *");
        assert_eq!(record.next_start(&hourly), Some(at("01:00:00")));
        assert_eq!(record.status.error, "");
        hourly.suspend = true;
        assert_eq!((record.next_start(&hourly), record.status.due_time), (None, None));
    }

    #[test]
    fn an_unreadable_status_is_a_failure_and_does_not_stop_the_backups() {
        let schedule = serde_json::json!({"status": {"lastSuccessTime": "noon"}});
        let now = at("05:30:00");
        let assessment = trierarch_api::backups::state::Assessment::of(&schedule, now);
        assert!(assessment.problem.unwrap().starts_with("its status cannot be read"));

        let mut record = Record::new(stored_status(&schedule), at("00:10:00"), now);
        assert_eq!(record.next_start(&spec("0 * * * *")), Some(at("01:00:00")));
        assert!(record.status.error.contains("its status cannot be read"));
    }

    #[test]
    fn a_schedule_that_was_created_while_the_clock_was_ahead_is_due() {
        let mut record = Record::new(ScheduleStatus::default(), at("23:00:00"), at("05:30:00"));
        assert_eq!(record.next_start(&spec("0 * * * *")), Some(at("06:00:00")));
    }
}
