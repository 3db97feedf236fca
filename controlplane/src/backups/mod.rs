//! Scheduled backups. The backups already in the target determine when the next one is due, so restarts do not affect
//! the schedule.

mod plan;
mod target;
#[cfg(test)]
mod tests;

use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use trierarch_raft::Store;
use trierarch_supervision::{Component, Context, StartError};

pub use self::target::Target;
use crate::clock;
use crate::identity::{Bundle, pki};

/// The file in the master's data directory that contains the last error while backups are failing.
pub const FAILURE: &str = "backup-failure";
/// The directory in the master's data directory for the cache and the temporary files of backups of namespaces.
pub const CACHE_DIRECTORY: &str = "backup-cache";
/// The retry delay after a failure, and the interval at which the wall clock is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct Schedule {
    pub target: Target,
    pub every: Duration,
    /// The number of this master's backups to keep.
    pub keep: NonZeroUsize,
}

/// What scheduled backups need. Without a schedule, none are taken.
pub(crate) struct Setup {
    pub schedule: Option<Schedule>,
    pub store: Store,
    pub bundle: Bundle,
    /// The path of the file [`FAILURE`].
    pub failure_path: PathBuf,
    pub is_failing: AtomicBool,
}

impl Setup {
    /// Returns the source of the metric that reports a failed backup. It does not rely on the file [`FAILURE`], which
    /// cannot be written to a full disk.
    pub(crate) fn metrics(self: &Arc<Self>) -> Arc<trierarch_metrics::Source> {
        let setup = Arc::clone(self);
        Arc::new(move |scrape| {
            let help = "Whether the last scheduled backup failed.";
            let is_failing = setup.is_failing.load(Ordering::Relaxed);
            scrape.gauge("trierarch_raft_backup_failing", help).set(is_failing);
        })
    }
}

/// The component that takes backups according to the schedule.
pub(crate) struct StoreBackups {
    setup: Arc<Setup>,
    /// From the start of the last attempt to the next one. A clock that is set back also ends this pause.
    pause: Range<Timestamp>,
}

pub(crate) enum Message {
    /// It is time to look at the wall clock.
    CheckDue,
    /// An attempt has ended. On success, it names the time of the next one.
    AttemptEnded(anyhow::Result<Timestamp>),
}

impl Component for StoreBackups {
    type Input = Arc<Setup>;
    type Message = Message;

    /// A large store may be uploaded over a slow link.
    const TIME_LIMIT: Duration = Duration::from_secs(6 * 3600);

    async fn start(setup: Arc<Setup>, context: &Context<Message>) -> Result<Self, StartError> {
        if !setup.is_failing.load(Ordering::Relaxed) {
            let _there_was_none = std::fs::remove_file(&setup.failure_path);
        }
        if setup.schedule.is_some() {
            tracing::info!(advice = crate::encryption::KEEP_THE_TOKEN, "Scheduled backups");
            context.notify(Message::CheckDue);
        }

        let now = clock::now();
        Ok(Self { setup, pause: now..now })
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        let Some(schedule) = self.setup.schedule.clone() else {
            return;
        };
        if let Message::AttemptEnded(outcome) = message {
            self.report(&outcome, context);
            self.pause.end = outcome.unwrap_or_else(|_| clock::now() + CHECK_INTERVAL.min(schedule.every));
        }

        let now = clock::now();
        if self.pause.contains(&now) {
            let left = self.pause.end.duration_since(now).unsigned_abs();
            return context.after(left.min(CHECK_INTERVAL), Message::CheckDue);
        }

        self.pause = now..now;
        let setup = Arc::clone(&self.setup);
        context.start(async move {
            let outcome = back_up_if_due(&schedule, &setup.store, &setup.bundle, now).await;
            Message::AttemptEnded(outcome)
        });
    }
}

impl StoreBackups {
    fn report(&self, outcome: &anyhow::Result<Timestamp>, context: &Context<Message>) {
        crate::store::record_outcome(&self.setup.store, context, outcome);
        self.setup.is_failing.store(outcome.is_err(), Ordering::Relaxed);

        if let Err(error) = outcome {
            let error = format!("{error:#}");
            tracing::error!(error, "Could not save a backup, trying again");
            let _it_is_logged = pki::write_private(&self.setup.failure_path, error.as_bytes());
        } else {
            let _there_was_none = std::fs::remove_file(&self.setup.failure_path);
        }
    }
}

/// Takes a backup if one is due, and returns the time of the next one.
async fn back_up_if_due(
    schedule: &Schedule,
    store: &Store,
    bundle: &Bundle,
    now: Timestamp,
) -> anyhow::Result<Timestamp> {
    let series = plan::Series::new(&bundle.cluster_id, store.node_id());
    let names = schedule.target.list().await?;
    if let Some(next) = series.next_due(&names, schedule.every, now) {
        return Ok(next);
    }
    let backup = crate::rotation::backup(store, bundle).await?;
    // A partitioned master would otherwise keep saving the same stale state under new names.
    ensure!(backup.header().complete, "this master cannot reach a quorum");
    let (name, revision) = (series.name(now), backup.header().revision);
    schedule
        .target
        .put(&name, backup)
        .await
        .with_context(|| format!("cannot write {name}"))?;
    tracing::info!(name, revision, "Saved a backup");
    for old in series.outdated(&names, schedule.keep.get() - 1, now) {
        schedule
            .target
            .delete(old)
            .await
            .with_context(|| format!("cannot delete {old}"))?;
    }
    Ok(now.saturating_add(schedule.every)?)
}
