//! Runs one attempt of a schedule: the backup, and then the removal of old backups.

use std::time::Duration;

use anyhow::Context as _;
use jiff::SignedDuration;
use trierarch_api::backups::{Backup, SCHEDULES, ScheduleSpec};
use trierarch_api::{Object, Subresource};
use trierarch_backup::restic::Cause;
use trierarch_controllers::action::StatusWrite;

use super::plan::{self, Attempt, Record};
use super::retention;
use crate::volume_data::backups::prunes::{self, cause, is_full};
use crate::volume_data::backups::{Order, Scope, Slots, catalog, list, read_snapshots, remove_unneeded, take};
use crate::volume_data::routes::Reporter;
use crate::volume_data::{Services, targets};

/// The number of scheduled backups that run at once. It leaves slots for the operations of users.
const RUNNING_MAX: usize = 2;
const WAIT_MAX: Duration = Duration::from_secs(6 * 3600);

/// What the attempts of all schedules share.
pub(super) struct Runner {
    pub(super) services: Services,
    slots: Slots,
}

impl Runner {
    pub(super) fn new(services: Services) -> Self {
        Self {
            services,
            slots: Slots::new(RUNNING_MAX, WAIT_MAX),
        }
    }

    pub(super) async fn attempt(&self, order: &Order, reporter: &Reporter) -> Attempt {
        let mut attempt = Attempt::default();
        if let Err(error) = Box::pin(self.run(order, reporter, &mut attempt.backup)).await {
            attempt.error = format!("{error:#}");
            tracing::warn!(
                namespace = order.namespace,
                error = attempt.error,
                "Could not complete a scheduled backup"
            );
        }
        attempt.warnings = reporter.warnings();
        attempt
    }

    /// Writes the result of an attempt whose controller has ended, so that the next one does not repeat the backup.
    pub(super) async fn save_result(&self, schedule: &Object, mut attempt: Attempt) {
        let local = &self.services.local;
        let current = local.snapshot().get(&SCHEDULES, &schedule.namespace, &schedule.name);
        let Some(current) = current.filter(|current| current.uid == schedule.uid) else {
            return;
        };

        let now = crate::clock::now();
        let mut record = Record::new(plan::stored_status(&current.value()), now, now);
        attempt.error = targets::Redactor::new(&*local.snapshot()).redact(&attempt.error);
        record.finish(attempt, now);

        if let Some(write) = StatusWrite::if_changed(&current, &record.status)
            && let Err(error) = Box::pin(local.update(&write.key, write.object, Some(Subresource::Status))).await
        {
            tracing::warn!(namespace = schedule.namespace, %error, "Could not record a scheduled backup");
        }
    }

    async fn run(&self, order: &Order, reporter: &Reporter, taken: &mut Option<Backup>) -> anyhow::Result<()> {
        let (services, namespace) = (&self.services, order.namespace.as_str());
        let slots = async {
            anyhow::Ok([
                self.slots.acquire(namespace).await?,
                services.files.operations.acquire(namespace).await?,
            ])
        };
        let _slots = reporter.unless_cancelled(Box::pin(slots)).await?;
        let order = &Order {
            namespace: order.namespace.clone(),
            namespace_uid: order.namespace_uid.clone(),
            target: reporter.unless_cancelled(Box::pin(self.target(order))).await?,
            schedule: order.schedule.clone(),
            tags: order.tags.clone(),
        };
        let backup = match Box::pin(take(services, order, reporter)).await {
            Ok(backup) => taken.insert(backup),
            Err(error) => {
                if is_full(&error) {
                    let target = targets::choose(&services.server.snapshot(), namespace, &order.target)?;
                    self.prune_after(prunes::INTERVAL_WHEN_FULL, target.name(), reporter)
                        .await;
                }
                return Err(error);
            }
        };
        let Some((_, spec)) = &order.schedule else {
            return Ok(());
        };
        match Box::pin(self.remove_expired(backup, spec, reporter)).await {
            Err(error) if cause(&error) == Some(Cause::Locked) => {
                reporter.warn("old backups will be removed next time, because the repository is in use".to_owned());
                Ok(())
            }
            result => result.context("the backup is complete, but old backups cannot be removed"),
        }
    }

    /// Returns the schedule's target. If it names none, a new target must not change where its backups go.
    async fn target(&self, order: &Order) -> anyhow::Result<String> {
        let scope = Scope {
            namespace: order.namespace.clone(),
            namespace_uid: order.namespace_uid.clone(),
            is_cluster_wide: false,
            target: order.target.clone(),
        };
        let usable = scope.targets(&self.services)?;
        if usable.len() > 1
            && let Some((name, _)) = &order.schedule
        {
            let backups = Box::pin(list(&self.services, &scope)).await?.backups;
            if let Some(last) = backups.into_iter().rfind(|backup| backup.schedule == *name) {
                return Ok(last.target);
            }
        }
        let oldest = usable.iter().min_by_key(|target| target.created());
        Ok(oldest.context("there is no backup target")?.name().to_owned())
    }

    async fn remove_expired(&self, newest: &Backup, spec: &ScheduleSpec, reporter: &Reporter) -> anyhow::Result<()> {
        let restic = targets::restic(&self.services, &newest.target)?;
        let snapshots = read_snapshots(&restic).await?;

        // The user may have raised the numbers or deleted the schedule while the backup was running.
        let view = self.services.local.snapshot();
        let schedule = view.get(&SCHEDULES, &newest.namespace, &newest.schedule);
        drop(view);
        let Some(schedule) = schedule.filter(|schedule| super::spec_of(schedule) == *spec) else {
            return Ok(());
        };

        let in_effect = retention::in_effect(&schedule.value(), &snapshots, newest)?;
        if in_effect.retention() != spec.retention() {
            let [last, daily, weekly, monthly] = in_effect.retention();
            reporter.warn(format!(
                "the last {last}, {daily} daily, {weekly} weekly and {monthly} monthly backups are kept, as before the \
                 store was restored: set these numbers again, or delete the schedule and create it with others"
            ));
        }

        let expired = catalog::expired(&catalog::backups(&snapshots, &newest.target), newest, &in_effect);
        if remove_unneeded(&self.services, &restic, &snapshots, expired).await? > 0 {
            self.prune_after(prunes::INTERVAL, &newest.target, reporter).await;
        }
        Ok(())
    }

    /// Prunes a target, unless that has been done within `interval`.
    async fn prune_after(&self, interval: SignedDuration, target: &str, reporter: &Reporter) {
        if let Ok(restic) = targets::restic(&self.services, target) {
            Box::pin(self.services.files.prunes.prune(interval, target, &restic, reporter)).await;
        }
    }
}
