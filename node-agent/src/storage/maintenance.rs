//! The component that maintains the volumes of the default storage class.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use serde_json::Value;
use tokio::time::Instant;
use trierarch_client::Reflector;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::built_in::{self, claimed_bytes};
use super::context::StorageContext;
use super::orphans::OrphanReporter;
use crate::threads;

const PERIOD: Duration = Duration::from_secs(10);
/// The pause between measurements is at least this many times as long as a measurement takes.
const MEASURING_PAUSE_FACTOR: u32 = 100;

/// Removes released volumes, reports full and orphaned ones, and records the directories that older releases have
/// created. It runs one job at a time, so that no directory is measured while it is being removed.
pub(crate) struct BuiltInVolumes {
    context: Arc<StorageContext>,
    volumes: Reflector<Value>,
    /// The node's volumes with their directories, as they were when the latest cleanup began.
    local: Arc<[(Arc<Value>, PathBuf)]>,
    orphans: OrphanReporter,
    next_measurement: Instant,
    needs_cleanup: bool,
    has_job: bool,
}

pub(crate) enum Message {
    /// A PersistentVolume has changed, the space of kept volumes is wanted, or a check for orphans is due.
    Changed,
    /// The job that removes released and kept directories has ended.
    CleanedUp(anyhow::Result<()>),
    /// The pause between measurements has passed.
    MeasurementDue,
    /// The volumes have been measured, which took this long.
    Measured(Duration),
}

impl Component for BuiltInVolumes {
    type Input = (Arc<StorageContext>, Reflector<Value>);
    type Message = Message;

    const TIME_LIMIT: Duration = built_in::DIRECTORY_TIME_LIMIT;

    async fn start((context, volumes): Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        volumes.ready().await;

        let space_wanted = context.notifications(|context| &context.kept_space.wanted);
        actor.subscribe(space_wanted.map(|()| Message::Changed));
        actor.on_change(volumes.changes(), || Message::Changed);
        actor.notify(Message::Changed);

        Ok(Self {
            context,
            volumes,
            local: Arc::default(),
            orphans: OrphanReporter::default(),
            next_measurement: Instant::now(),
            needs_cleanup: false,
            has_job: false,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        match message {
            Message::Changed => self.needs_cleanup = true,
            Message::CleanedUp(outcome) => {
                self.has_job = false;
                Box::pin(self.finish_cleanup(actor)).await;
                match outcome {
                    Ok(()) => actor.succeeded(),
                    Err(error) => actor.note_error(&error),
                }
            }
            Message::MeasurementDue => self.measure_when_due(actor),
            Message::Measured(elapsed) => {
                self.has_job = false;
                self.needs_cleanup = true;
                self.next_measurement = Instant::now() + PERIOD.max(elapsed * MEASURING_PAUSE_FACTOR);
            }
        }

        if self.needs_cleanup && !self.has_job {
            self.start_cleanup(actor);
        }
    }
}

impl BuiltInVolumes {
    fn start_cleanup(&mut self, actor: &supervision::Context<Message>) {
        self.needs_cleanup = false;
        self.has_job = true;
        self.local = built_in::local_volumes(&self.context, self.volumes.objects().values()).into();

        let context = Arc::clone(&self.context);
        let local = Arc::clone(&self.local);
        actor.start(async move {
            let outcome = Box::pin(built_in::remove_released(&context, &local)).await;
            Box::pin(built_in::free_kept_space(&context, &local)).await;
            Message::CleanedUp(outcome)
        });
    }

    async fn finish_cleanup(&mut self, actor: &supervision::Context<Message>) {
        for (volume, directory) in self.local.iter() {
            self.context.volume_usage.resize(directory, claimed_bytes(volume));
        }

        self.orphans.check(&self.context, &self.local, &self.volumes).await;
        match self.orphans.due {
            Some(due) => actor.at(due, Message::Changed),
            None => actor.cancel_timer(&Message::Changed),
        }

        self.measure_when_due(actor);
    }

    /// Starts a measurement, or sets the timer for it. A node without volumes needs neither.
    fn measure_when_due(&mut self, actor: &supervision::Context<Message>) {
        if self.has_job || (self.local.is_empty() && self.context.volume_usage.is_empty()) {
            return;
        }
        if Instant::now() < self.next_measurement {
            actor.at(self.next_measurement, Message::MeasurementDue);
            return;
        }

        self.has_job = true;
        let context = Arc::clone(&self.context);
        let local = Arc::clone(&self.local);
        actor.start(async move {
            Box::pin(built_in::record_directories(&context, &local)).await;

            let began = Instant::now();
            let hold = supervision::hold_restart();
            let _next_time = threads::run(move || {
                let _hold = hold;
                built_in::measure(&context, &local);
            })
            .await;
            Message::Measured(began.elapsed())
        });
    }
}
