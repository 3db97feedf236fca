//! The component that fetches the content of committed names that this master lacks.

use std::sync::Arc;
use std::time::Duration;

use trierarch_images::{Digest, Reference};
use trierarch_primitives::backoff;
use trierarch_supervision::{Component, Context, StartError};

use super::{REPAIR_INTERVAL, Replication};

/// The initial delay before retrying content that no other master provided. It doubles up to [`REPAIR_INTERVAL`].
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) struct ContentFetcher {
    replication: Arc<Replication>,
    backoff: Duration,
    /// The content that the previous pass has fetched.
    fetched: Vec<Digest>,
    is_fetching: bool,
    /// Whether a check was requested during the current pass.
    is_due_again: bool,
}

pub(crate) enum Message {
    /// Content may be missing, or a retry is due.
    CheckDue,
    /// A pass has tried to fetch all missing content.
    PassEnded {
        fetched: Vec<Digest>,
        failures: Vec<String>,
    },
}

impl Component for ContentFetcher {
    type Input = Arc<Replication>;
    type Message = Message;

    /// A new master fetches all images in one pass.
    const TIME_LIMIT: Duration = Duration::from_secs(24 * 3600);

    async fn start(replication: Arc<Replication>, context: &Context<Message>) -> Result<Self, StartError> {
        // An earlier run may have taken a notification without finishing its work.
        replication.content_missing.notify_one();
        let next = |replication: Arc<Replication>| async move {
            replication.content_missing.notified().await;
            Some((Message::CheckDue, replication))
        };
        context.subscribe(futures::stream::unfold(Arc::clone(&replication), next));

        Ok(Self {
            replication,
            backoff: RETRY_INTERVAL,
            fetched: Vec::new(),
            is_fetching: false,
            is_due_again: false,
        })
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        match message {
            Message::CheckDue if self.is_fetching => self.is_due_again = true,
            Message::CheckDue => self.check(context).await,
            Message::PassEnded { fetched, failures } => {
                self.is_fetching = false;
                self.fetched = fetched;
                self.schedule_check(&failures, context);
            }
        }
    }
}

impl ContentFetcher {
    /// Applies the names whose content is complete, and starts to fetch the rest.
    async fn check(&mut self, context: &Context<Message>) {
        self.is_due_again = false;
        context.cancel_timer(&Message::CheckDue);

        let missing = self.replication.apply_all_locally().await;
        self.replication
            .report(context, &missing, "Could not change the names of images");

        let fetched_before = std::mem::take(&mut self.fetched);
        match missing {
            Ok(missing) if !missing.is_empty() => {
                self.is_fetching = true;
                context.start(fetch_all(Arc::clone(&self.replication), missing, fetched_before));
            }
            _ => self.backoff = RETRY_INTERVAL,
        }
    }

    fn schedule_check(&mut self, failures: &[String], context: &Context<Message>) {
        if let Some(first) = failures.first() {
            tracing::warn!(
                count = failures.len(),
                error = first,
                "Could not fetch missing images from any other master, retrying"
            );
            context.note_error(first);
            context.after(self.backoff, Message::CheckDue);
            self.backoff = backoff::doubled(self.backoff, REPAIR_INTERVAL);
        }

        // If everything was fetched, the next check applies the names.
        if failures.is_empty() || self.is_due_again {
            context.notify(Message::CheckDue);
        }
    }
}

async fn fetch_all(
    replication: Arc<Replication>,
    missing: Vec<(Reference, Digest)>,
    fetched_before: Vec<Digest>,
) -> Message {
    let mut fetched = Vec::new();
    let mut failures = Vec::new();
    for (name, digest) in &missing {
        match replication.fetch(name, digest).await {
            // Counts as a failure, so that the content is not fetched in a busy loop.
            Ok(true) if fetched_before.contains(digest) => {
                failures.push(format!("{name} is incomplete after it was fetched"));
            }
            Ok(true) => fetched.push(digest.clone()),
            Ok(false) => failures.push(format!("no master has {name}: push it again, or delete it")),
            Err(error) => failures.push(format!("{name}: {error:#}")),
        }
    }
    Message::PassEnded { fetched, failures }
}
