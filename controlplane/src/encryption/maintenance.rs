//! The component that decides when a master does a round of `migration.rs`.

use std::sync::Arc;
use std::time::Duration;

use trierarch_apiserver::clock::Deadline;
use trierarch_primitives::backoff;
use trierarch_raft::Revision;
use trierarch_supervision::{Component, Context, StartError};

use super::migration::CHECK_INTERVAL;
use super::{Encryption, KEY_PREFIX, KeyringChanged, OUTAGE_RETRY_DELAY, RETRY_DELAY};
use crate::store::{PrefixWatch, record_outcome};

/// Runs one round at a time. Without a KMS plugin or a change in progress, it has no timer.
pub(crate) struct Maintenance {
    encryption: Arc<Encryption>,
    changes: PrefixWatch,
    backoff: Duration,
    next_kms_check: Deadline,
    is_in_round: bool,
    /// Whether another round must follow the current one at once.
    is_due_again: bool,
}

pub(crate) enum Message {
    /// The keyring, a master's report or the leadership has changed, or a pause has ended.
    RoundDue,
    /// The round that began at `revision` has ended. On success, it names the pause before the next one.
    RoundEnded {
        revision: Revision,
        next_kms_check: Deadline,
        outcome: anyhow::Result<Option<Duration>>,
    },
}

impl Component for Maintenance {
    type Input = Arc<Encryption>;
    type Message = Message;

    /// A round may rewrite every object, or all of the store's files.
    const TIME_LIMIT: Duration = Duration::from_secs(6 * 3600);

    async fn start(encryption: Arc<Encryption>, context: &Context<Message>) -> Result<Self, StartError> {
        let mut leadership = encryption.store.leadership();
        leadership.mark_unchanged();
        context.on_change(leadership, || Message::RoundDue);
        context.notify(Message::RoundDue);

        Ok(Self {
            changes: PrefixWatch::new(&encryption.store, KEY_PREFIX.as_bytes(), Duration::ZERO),
            encryption,
            backoff: RETRY_DELAY,
            next_kms_check: Deadline::after(Duration::ZERO),
            is_in_round: false,
            is_due_again: false,
        })
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        match message {
            Message::RoundDue if self.is_in_round => self.is_due_again = true,
            Message::RoundDue => self.begin_round(context),
            Message::RoundEnded {
                revision,
                next_kms_check,
                outcome,
            } => {
                self.is_in_round = false;
                self.next_kms_check = next_kms_check;
                self.end_round(revision, outcome, context);
            }
        }
    }
}

impl Maintenance {
    fn begin_round(&mut self, context: &Context<Message>) {
        self.is_in_round = true;
        self.is_due_again = false;
        self.changes.cancel();
        context.cancel_timer(&Message::RoundDue);

        let encryption = Arc::clone(&self.encryption);
        let mut next_kms_check = self.next_kms_check;
        context.start(async move {
            let is_leader = encryption.store.leadership().borrow().established;
            let revision = encryption.store.view().revision();
            let outcome = encryption.round(is_leader, &mut next_kms_check).await;
            Message::RoundEnded {
                revision,
                next_kms_check,
                outcome,
            }
        });
    }

    fn end_round(&mut self, revision: Revision, outcome: anyhow::Result<Option<Duration>>, context: &Context<Message>) {
        let pause = match &outcome {
            Ok(pause) => {
                self.backoff = RETRY_DELAY;
                *pause
            }
            Err(error) if error.is::<KeyringChanged>() => return self.begin_round(context),
            Err(_) => {
                let pause = self.backoff;
                self.backoff = backoff::doubled(pause, CHECK_INTERVAL);
                let outage = self.encryption.cipher.outage();
                Some(outage.map_or(pause, |_| pause.min(OUTAGE_RETRY_DELAY)))
            }
        };
        record_outcome(&self.encryption.store, context, &outcome);
        self.encryption
            .set_problem(outcome.err().map(|error| format!("{error:#}")));

        if self.is_due_again {
            return self.begin_round(context);
        }
        self.changes.notify_after(revision, context, Message::RoundDue);
        if let Some(pause) = pause {
            context.after(pause, Message::RoundDue);
        }
    }
}
