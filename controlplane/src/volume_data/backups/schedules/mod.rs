//! The controller of BackupSchedules. Each attempt runs in a task on the controllers' thread, and so ends with the
//! leader's term.

mod plan;
mod retention;
mod run;

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt as _;
use jiff::SignedDuration;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use trierarch_api::backups::{SCHEDULES, ScheduleSpec, Update};
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Snapshot, kept};
use trierarch_controllers::action::StatusWrite;
use trierarch_controllers::{Action, Context, Controller, Plan, Report};
use trierarch_metrics::{Scrape, Source};

use self::plan::{Attempt, Record};
use self::run::Runner;
use super::Order;
use crate::volume_data::Services;
use crate::volume_data::routes::Reporter;
use crate::volume_data::targets::Redactor;

const REQUEUE_MAX: SignedDuration = SignedDuration::from_hours(24);

type Entries = HashMap<ObjectKey, Entry>;

struct Schedules {
    runner: Arc<Runner>,
    entries: Arc<Mutex<Entries>>,
    /// Gets the key of a schedule whose attempt has ended.
    ended: mpsc::UnboundedSender<ObjectKey>,
    alarms: Mutex<Option<mpsc::UnboundedReceiver<ObjectKey>>>,
    _metrics: Arc<Source>,
}

struct Entry {
    uid: String,
    spec: ScheduleSpec,
    record: Record,
    running: Option<Running>,
}

/// An attempt, which is cancelled when this is dropped.
struct Running {
    reports: watch::Receiver<Update>,
    result: oneshot::Receiver<Attempt>,
}

pub(crate) fn controller(services: Services) -> Arc<dyn Controller> {
    let entries = Arc::<Mutex<Entries>>::default();
    let measured = Arc::clone(&entries);
    let metrics = services
        .server
        .serve_metrics(Arc::new(move |scrape: &mut Scrape| collect(&measured.lock(), scrape)));
    let (ended, alarms) = mpsc::unbounded_channel();
    Arc::new(Schedules {
        runner: Arc::new(Runner::new(services)),
        entries,
        ended,
        alarms: Mutex::new(Some(alarms)),
        _metrics: metrics,
    })
}

fn collect(entries: &Entries, scrape: &mut Scrape) {
    for (key, entry) in entries {
        let (labels, status) = (
            [("namespace", key.namespace.as_str()), ("schedule", key.name.as_str())],
            &entry.record.status,
        );
        scrape
            .gauge(
                "trierarch_backup_failing",
                "Whether the last attempt of a backup schedule failed.",
            )
            .series(&labels, !status.error.is_empty() && !entry.spec.suspend);
        for (name, help, time) in [
            (
                "trierarch_backup_last_success_timestamp_seconds",
                "The time at which the last successful backup of a schedule began.",
                status.last_success_time,
            ),
            (
                "trierarch_backup_due_timestamp_seconds",
                "The earliest scheduled time for which no backup has succeeded.",
                status.due_time,
            ),
        ] {
            if let Some(time) = time {
                scrape
                    .gauge(name, help)
                    .series(&labels, trierarch_metrics::Value::Integer(time.as_second()));
            }
        }
    }
}

/// Returns a schedule's spec. An invalid spec results in an empty schedule, which is reported as invalid.
fn spec_of(schedule: &Object) -> ScheduleSpec {
    serde_json::from_slice(schedule.spec_json()).unwrap_or_default()
}

impl Schedules {
    fn start(&self, schedule: &Object, spec: &ScheduleSpec, view: &dyn Snapshot) -> Running {
        let key = &schedule.key();
        let order = Order {
            namespace: key.namespace.clone(),
            namespace_uid: kept::namespace_uid(view, &key.namespace),
            target: spec.target.clone(),
            schedule: Some((key.name.clone(), spec.clone())),
            tags: retention::tags(&schedule.value(), spec),
        };
        let ((reporter, reports), (sender, result)) = (Reporter::new(), oneshot::channel());
        let (runner, ended, key) = (Arc::clone(&self.runner), self.ended.clone(), key.clone());
        actix_rt::spawn(async move {
            let attempt = AssertUnwindSafe(Box::pin(runner.attempt(&order, &reporter)))
                .catch_unwind()
                .await;
            let _the_schedule_may_be_deleted = sender.send(attempt.unwrap_or_else(|_panic| Attempt {
                error: "internal error: see the leader's log".to_owned(),
                ..Attempt::default()
            }));
            let _the_term_may_have_ended = ended.send(key);
        });
        Running { reports, result }
    }
}

impl Entry {
    /// Records the result of an attempt that has ended, and returns its Event.
    fn finish(&mut self, schedule: &Object, context: &Context<'_>) -> Option<Report> {
        let running = self.running.as_mut()?;
        let mut attempt = running.result.try_recv().ok()?;
        attempt.warnings.clone_from(&running.reports.borrow().warnings);
        self.running = None;
        attempt.error = Redactor::new(context.view).redact(&attempt.error);
        self.record.finish(attempt, context.now);
        let status = &self.record.status;
        Some(if status.error.is_empty() {
            Report::normal(
                schedule,
                "BackupCompleted",
                format!("Completed backup {}", status.last_backup),
            )
        } else {
            Report::warning(schedule, "BackupFailed", status.error.clone())
        })
    }
}

impl Controller for Schedules {
    fn name(&self) -> &'static str {
        "backup-schedule-controller"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        let mut keys: Vec<ObjectKey> = self.entries.lock().keys().cloned().collect();
        keys.extend(view.list(&SCHEDULES, None).iter().map(|schedule| schedule.key()));
        keys
    }

    fn wake(&self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        if change.resource == SCHEDULES {
            keys.extend(
                change
                    .new
                    .as_ref()
                    .or(change.old.as_ref())
                    .map(|schedule| schedule.key()),
            );
        }
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let (mut entries, now) = (self.entries.lock(), context.now);
        let schedule = context.view.get(&SCHEDULES, &key.namespace, &key.name);
        let known = entries.remove(key);
        let Some(schedule) = schedule.filter(|schedule| schedule.deletion_timestamp.is_none()) else {
            return Plan::nothing();
        };
        // If this write is refused, the backups continue without it.
        if let Some(patch) = retention::defaults(&schedule.value()).filter(|_| context.failure.is_none()) {
            entries.extend(known.map(|entry| (key.clone(), entry)));
            return Action::merge(&schedule, patch).into();
        }

        let spec = spec_of(&schedule);
        let mut entry = known.filter(|entry| entry.uid == schedule.uid.0).unwrap_or_else(|| {
            let status = plan::stored_status(&schedule.value());
            Entry {
                uid: schedule.uid.0.clone(),
                spec: spec.clone(),
                record: Record::new(status, schedule.creation_timestamp.unwrap_or(now), now),
                running: None,
            }
        });
        if entry.spec != spec {
            entry.spec = spec;
            entry.record.spec_changed();
        }
        let mut plan = Plan::nothing();
        plan.actions
            .extend(entry.finish(&schedule, context).map(Action::Record));
        match entry.record.next_start(&entry.spec).filter(|_| entry.running.is_none()) {
            Some(start) if start <= now => {
                entry.record.start(now);
                entry.running = Some(self.start(&schedule, &entry.spec, context.view));
            }
            Some(start) => plan.requeue_in(start.duration_since(now).min(REQUEUE_MAX).unsigned_abs()),
            None => {}
        }
        plan.status = StatusWrite::if_changed(&schedule, &entry.record.status);
        entries.insert(key.clone(), entry);
        plan
    }

    fn alarms(&self) -> Option<mpsc::UnboundedReceiver<ObjectKey>> {
        self.alarms.lock().take()
    }

    fn remembered(&self) -> usize {
        self.entries.lock().len()
    }
}
