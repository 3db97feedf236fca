//! The component that applies committed names to this master's content store, and removes what is no longer used.

use std::sync::Arc;
use std::time::Duration;

use trierarch_images::{Reference, UPLOAD_GRACE};
use trierarch_raft::{WatchError, Watcher};
use trierarch_supervision::{Component, Context, StartError};

use super::{REPAIR_INTERVAL, Replication, agreed};

pub(crate) struct NameFollower {
    replication: Arc<Replication>,
}

pub(crate) enum Message {
    /// There is no watch yet, or it has missed changes.
    WatchNeeded,
    /// The committed entries of these names have changed.
    NamesChanged(Vec<Reference>),
    /// The full reconciliation is due.
    RepairDue,
}

impl Component for NameFollower {
    type Input = Arc<Replication>;
    type Message = Message;

    /// The garbage collection reads the whole content store.
    const TIME_LIMIT: Duration = Duration::from_secs(3600);

    async fn start(replication: Arc<Replication>, context: &Context<Message>) -> Result<Self, StartError> {
        let cluster = replication.cluster_id.clone();
        let recorded = replication.on_disk(move |images| images.serve_cluster(&cluster)).await;
        replication.report(context, &recorded, "Could not record the existing image names");

        context.notify(Message::WatchNeeded);
        context.every(replication.periods.shorten(REPAIR_INTERVAL), || Message::RepairDue);
        Ok(Self { replication })
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        match message {
            Message::WatchNeeded => self.watch(context).await,
            Message::NamesChanged(names) => self.apply(names, context).await,
            Message::RepairDue => self.repair(context).await,
        }
    }
}

impl NameFollower {
    async fn watch(&self, context: &Context<Message>) {
        let raft = &self.replication.raft;
        let revision = raft.view().revision();
        match raft.watch(agreed::PREFIX.as_bytes(), revision).await {
            Ok(watcher) => {
                context.forward(futures::stream::unfold(Some(watcher), next_message));
                self.replication.content_missing.notify_one();
            }
            Err(WatchError::Compacted { .. }) => context.notify(Message::WatchNeeded),
            Err(WatchError::Closed) => {}
        }
    }

    async fn apply(&self, names: Vec<Reference>, context: &Context<Message>) {
        let replication = &self.replication;
        for name in names {
            // Applies the latest entry instead of the event. Otherwise masters that share a content store would
            // briefly undo each other's newer changes.
            if let Some(entry) = agreed::entry(&replication.view().await, &name) {
                let applied = replication.apply_locally((name, entry)).await;
                replication.report(context, &applied, "Could not change an image's name");
            }
        }
    }

    async fn repair(&self, context: &Context<Message>) {
        let replication = &self.replication;
        // This also detects missing content.
        replication.content_missing.notify_one();

        let now = (crate::clock::now() + replication.periods.clock_offset(UPLOAD_GRACE)).into();
        let collected = replication.on_disk(move |images| images.gc_orphans(now)).await;
        replication.report(context, &collected, "Could not garbage-collect unused image content");

        let deleted = replication.delete_expired_tombstones().await;
        // A success here must not hide a failure above.
        if deleted.is_err() {
            replication.report(
                context,
                &deleted,
                "Could not remove expired records of deleted image names",
            );
        }
    }
}

/// Returns the next message of a watch, and the watcher if it can continue.
async fn next_message(watcher: Option<Watcher>) -> Option<(Message, Option<Watcher>)> {
    let mut watcher = watcher?;
    let events = match watcher.next().await {
        Ok(events) => events,
        Err(WatchError::Compacted { .. }) => return Some((Message::WatchNeeded, None)),
        Err(WatchError::Closed) => return None,
    };

    let names = events.iter().filter_map(|event| agreed::name(&event.record.key));
    Some((Message::NamesChanged(names.collect()), Some(watcher)))
}
