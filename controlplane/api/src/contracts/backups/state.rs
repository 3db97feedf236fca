//! Decides whether a BackupSchedule is failing or overdue, for `health`, `why` and the UI.

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use super::{LAST_BACKUP, LastBackup, ScheduleSpec, ScheduleStatus, read_part};
use crate::values::json::at;
use crate::values::{age, schedule};

/// How long after its due time a backup is overdue.
const DELAY_MAX: SignedDuration = SignedDuration::from_hours(1);
/// The same for a backup that is running. The alert `TrierarchBackupOverdue` has this time too.
const RUNNING_DELAY_MAX: SignedDuration = SignedDuration::from_hours(6);

/// The state of a schedule. The variants are ordered from the most to the least urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum State {
    Failing,
    Overdue,
    Running,
    /// The schedule waits for its next time.
    Scheduled,
    Suspended,
}

/// A BackupSchedule with its state at some time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Assessment {
    pub state: State,
    /// What is wrong, if the schedule is failing or overdue. It names no time.
    pub problem: Option<String>,
    pub spec: ScheduleSpec,
    pub status: ScheduleStatus,
}

impl Assessment {
    /// Assesses a BackupSchedule. It becomes overdue even if no leader writes its status.
    pub fn of(object: &Value, now: Timestamp) -> Self {
        let spec = read_part::<ScheduleSpec>(object, "spec");
        let status = read_part::<ScheduleStatus>(object, "status");
        let unreadable = spec.as_ref().err().or(status.as_ref().err()).cloned();
        let spec = spec.unwrap_or_default();
        let status = status.unwrap_or_default();

        let due = status.due_time.or_else(|| {
            let created = at(object, "/metadata/creationTimestamp").parse::<Timestamp>().ok();
            let since = status.last_success_time.or(created)?;
            let zone = schedule::zone(spec.time_zone.as_deref()).ok()?;
            schedule::Schedule::parse(&spec.schedule, zone)
                .ok()?
                .around(since, since)
                .1
        });
        let is_late_by = |delay: SignedDuration| due.is_some_and(|due| now.duration_since(due) > delay);
        let overdue = |why: &str| (State::Overdue, Some(format!("its backup is overdue, and {why}")));
        let (state, problem) = if unreadable.is_some() {
            (State::Failing, unreadable)
        } else if spec.suspend {
            (State::Suspended, None)
        } else if !status.error.is_empty() {
            (
                State::Failing,
                Some(format!("its last attempt failed: {}", status.error)),
            )
        } else if status.is_running && is_late_by(RUNNING_DELAY_MAX) {
            overdue("has not finished")
        } else if status.is_running {
            (State::Running, None)
        } else if is_late_by(DELAY_MAX) {
            overdue("no leader has started it")
        } else {
            (State::Scheduled, None)
        };
        Self {
            state,
            problem,
            spec,
            status,
        }
    }

    /// Says how old the last successful backup is.
    pub fn last_success(&self, now: Timestamp) -> String {
        match self.status.last_success_time {
            Some(time) => format!("the last successful backup is {} old", age::between(Some(time), now)),
            None => "no backup has succeeded yet".to_owned(),
        }
    }
}

impl LastBackup {
    /// Returns the newest backup that holds the data of a PersistentVolume.
    pub fn of_volume(volume: &Value) -> Option<Self> {
        serde_json::from_str(volume["metadata"]["annotations"][LAST_BACKUP].as_str()?).ok()
    }

    /// Returns the backup's age in kubectl's notation, such as `5m3s`.
    pub fn age(&self, now: Timestamp) -> String {
        age::between(self.time, now)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn state(suspend: bool, status: &Value, time: &str) -> State {
        let object = json!({
            "metadata": {"creationTimestamp": "2030-01-01T00:00:00Z"},
            "spec": {"schedule": "0 3 * * *", "suspend": suspend},
            "status": status,
        });
        Assessment::of(&object, format!("2030-01-{time}:00Z").parse().unwrap()).state
    }

    #[test]
    fn a_schedule_becomes_overdue_without_a_leader() {
        assert_eq!(state(false, &Value::Null, "01T04:00"), State::Scheduled);
        assert_eq!(state(false, &Value::Null, "01T04:01"), State::Overdue);
        let succeeded = json!({"lastSuccessTime": "2030-01-01T03:00:01Z"});
        assert_eq!(state(false, &succeeded, "02T04:00"), State::Scheduled);
        assert_eq!(state(false, &succeeded, "02T04:01"), State::Overdue);
        let running = json!({"dueTime": "2030-01-05T03:00:00Z", "isRunning": true});
        assert_eq!(state(false, &running, "05T09:00"), State::Running);
        assert_eq!(state(false, &running, "05T09:01"), State::Overdue);
    }

    #[test]
    fn an_error_counts_at_once_unless_the_schedule_is_suspended() {
        let failed = json!({"error": "the target is full", "isRunning": true});
        assert_eq!(state(false, &failed, "01T03:01"), State::Failing);
        assert_eq!(state(true, &failed, "09T00:00"), State::Suspended);
    }
}
