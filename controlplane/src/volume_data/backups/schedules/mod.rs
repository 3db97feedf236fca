//! The controller of BackupSchedules. Each attempt is a job, which ends with the controller.

mod plan;
mod retention;
mod run;

use std::collections::HashMap;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use tokio::sync::watch;
use trierarch_api::backups::{SCHEDULES, ScheduleSpec, Update};
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Snapshot, kept};
use trierarch_controllers::action::StatusWrite;
use trierarch_controllers::{Action, Context, Decision, Factory, FollowUp, Job, Plan, Reconciler, Report};
use trierarch_metrics::{Scrape, Source};

use self::plan::{Attempt, Record};
use self::run::Runner;
use super::Order;
use crate::volume_data::Services;
use crate::volume_data::routes::Reporter;
use crate::volume_data::targets::Redactor;

const REQUEUE_MAX: SignedDuration = SignedDuration::from_hours(24);

struct Schedules {
    runner: Arc<Runner>,
    entries: HashMap<ObjectKey, Entry>,
    /// Scrapes read this on other threads.
    gauges: watch::Sender<HashMap<ObjectKey, Gauges>>,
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
    _reports: watch::Receiver<Update>,
    result: Option<Attempt>,
}

struct Gauges {
    is_failing: bool,
    last_success_time: Option<Timestamp>,
    due_time: Option<Timestamp>,
}

pub(crate) fn controller(services: Services) -> Factory {
    Factory::new(move || {
        let (gauges, published) = watch::channel(HashMap::new());
        let source = move |scrape: &mut Scrape| collect(&published.borrow(), scrape);
        Schedules {
            runner: Arc::new(Runner::new(services.clone())),
            entries: HashMap::new(),
            gauges,
            _metrics: services.server.serve_metrics(Arc::new(source)),
        }
    })
}

fn collect(schedules: &HashMap<ObjectKey, Gauges>, scrape: &mut Scrape) {
    for (key, gauges) in schedules {
        let labels = [("namespace", key.namespace.as_str()), ("schedule", key.name.as_str())];
        scrape
            .gauge(
                "trierarch_backup_failing",
                "Whether the last attempt of a backup schedule failed.",
            )
            .series(&labels, gauges.is_failing);
        for (name, help, time) in [
            (
                "trierarch_backup_last_success_timestamp_seconds",
                "The time at which the last successful backup of a schedule began.",
                gauges.last_success_time,
            ),
            (
                "trierarch_backup_due_timestamp_seconds",
                "The earliest scheduled time for which no backup has succeeded.",
                gauges.due_time,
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
    fn job(&self, schedule: Arc<Object>, spec: &ScheduleSpec, view: &dyn Snapshot) -> (Running, Job) {
        let key = schedule.key();
        let order = Order {
            namespace: key.namespace.clone(),
            namespace_uid: kept::namespace_uid(view, &key.namespace),
            target: spec.target.clone(),
            schedule: Some((key.name.clone(), spec.clone())),
            tags: retention::tags(&schedule.value(), spec),
        };

        let (reporter, reports) = Reporter::new();
        let own_reporter = reporter.clone();
        let runner = Arc::clone(&self.runner);
        let work = async move {
            let mut attempt = Box::pin(runner.attempt(&order, &reporter)).await;
            if reporter.is_cancelled() && attempt.backup.is_some() {
                runner.save_result(&schedule, std::mem::take(&mut attempt)).await;
            }
            attempt
        };

        let ended = move |this: &mut Self, attempt: Option<Attempt>| {
            // After a cancellation, the entry belongs to another attempt.
            let entry = this.entries.get_mut(&key).filter(|_| !own_reporter.is_cancelled());
            if let Some(running) = entry.and_then(|entry| entry.running.as_mut()) {
                running.result = Some(attempt.unwrap_or_else(|| Attempt {
                    error: "internal error: see the leader's log".to_owned(),
                    ..Attempt::default()
                }));
            }
            vec![FollowUp::Reconcile(key)]
        };

        let running = Running {
            _reports: reports,
            result: None,
        };
        (running, Job::new(|_| work, ended).ending_by_itself())
    }
}

impl Entry {
    fn gauges(&self) -> Gauges {
        let status = &self.record.status;
        Gauges {
            is_failing: !status.error.is_empty() && !self.spec.suspend,
            last_success_time: status.last_success_time,
            due_time: status.due_time,
        }
    }

    /// Records the result of an attempt that has ended, and returns its Event.
    fn finish(&mut self, schedule: &Object, context: &Context<'_>) -> Option<Report> {
        let mut attempt = self.running.as_mut()?.result.take()?;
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

impl Reconciler for Schedules {
    fn name(&self) -> &'static str {
        "backup-schedule-controller"
    }

    fn all(&mut self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        let mut keys: Vec<ObjectKey> = self.entries.keys().cloned().collect();
        keys.extend(view.list(&SCHEDULES, None).iter().map(|schedule| schedule.key()));
        keys
    }

    fn wake(&mut self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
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

    fn decide(&mut self, key: &ObjectKey, context: &Context<'_>) -> Decision {
        let now = context.now;
        let schedule = context.view.get(&SCHEDULES, &key.namespace, &key.name);
        let known = self.entries.remove(key);
        let Some(schedule) = schedule.filter(|schedule| schedule.deletion_timestamp.is_none()) else {
            self.gauges.send_modify(|all| _ = all.remove(key));
            return Decision::default();
        };
        // If this write is refused, the backups continue without it.
        if let Some(patch) = retention::defaults(&schedule.value()).filter(|_| context.failure.is_none()) {
            self.entries.extend(known.map(|entry| (key.clone(), entry)));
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
        let mut follow_ups = Vec::new();
        plan.actions
            .extend(entry.finish(&schedule, context).map(Action::Record));
        match entry.record.next_start(&entry.spec).filter(|_| entry.running.is_none()) {
            Some(start) if start <= now => {
                entry.record.start(now);
                let (running, job) = self.job(Arc::clone(&schedule), &entry.spec, context.view);
                entry.running = Some(running);
                follow_ups.push(FollowUp::Start(job));
            }
            Some(start) => plan.requeue_in(start.duration_since(now).min(REQUEUE_MAX).unsigned_abs()),
            None => {}
        }
        plan.status = StatusWrite::if_changed(&schedule, &entry.record.status);

        self.gauges
            .send_modify(|all| _ = all.insert(key.clone(), entry.gauges()));
        self.entries.insert(key.clone(), entry);
        Decision { plan, follow_ups }
    }

    fn remembered(&self) -> usize {
        self.entries.len()
    }
}
