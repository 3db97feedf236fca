//! The component that applies each change to the index, and queues the keys that it affects for every controller.

use std::rc::Rc;
use std::sync::Arc;

use futures::{Stream, StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use trierarch_supervision::{Component, Context, StartError};

use super::full_pass;
use super::slot::Shared;
use super::standby::{self, Standby};
use crate::cached_snapshot::CachedSnapshot;
use crate::cluster::Notice;
use crate::index::Index;

/// The maximum number of changes that are dispatched with one snapshot.
const NOTICE_BATCH_MAX: usize = 2048;

pub(super) struct Dispatcher {
    shared: Rc<Shared>,
}

pub(super) enum Message {
    /// The changes since the last such message.
    Changed(Vec<Notice>),
    /// The cluster has ended the subscription.
    Closed,
}

impl Component for Dispatcher {
    /// Only the first run gets the standby. Later ones build the index from a snapshot.
    type Input = (Rc<Shared>, Arc<Mutex<Option<Standby>>>);
    type Message = Message;

    async fn start((shared, prepared): Self::Input, context: &Context<Message>) -> Result<Self, StartError> {
        // Subscribe first, so that no change is missed between the initial list and the start of the stream.
        context.forward(batches(shared.cluster.subscribe()));

        let snapshot = shared.cluster.snapshot();
        let prepared = prepared.lock().take();
        *shared.index.borrow_mut() = standby::index_of(&*snapshot, prepared);
        shared.slots.iter().for_each(|slot| slot.resume());
        full_pass::begin(&shared, &*snapshot, &shared.slots);

        shared.is_dispatching.set(true);
        context.succeeded();
        Ok(Self { shared })
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        match message {
            Message::Changed(notices) => {
                self.dispatch(notices);
                context.succeeded();
            }
            Message::Closed => context.exit(&"the stream of changes has ended"),
        }
    }
}

impl Dispatcher {
    fn dispatch(&self, notices: Vec<Notice>) {
        let shared = &*self.shared;
        let snapshot = shared.cluster.snapshot();
        let mut changes = Vec::with_capacity(notices.len());
        for notice in notices {
            match notice {
                Notice::Changed(change) => {
                    shared.index.borrow_mut().apply(&change);
                    changes.push(change);
                }
                Notice::Resync => {
                    *shared.index.borrow_mut() = Index::build(&*snapshot);
                    full_pass::begin(shared, &*snapshot, &shared.slots);
                }
            }
        }

        let index = shared.index.borrow();
        let view = CachedSnapshot::new(&*snapshot).with_index(&index);
        for change in &changes {
            let deleted = change
                .old
                .as_ref()
                .filter(|_| change.new.is_none())
                .map(|old| old.key());
            for slot in &shared.slots {
                slot.dispatch(change, deleted.as_ref(), &view);
            }
        }

        // A controller may forget a deleted object without reconciling it.
        if changes.iter().any(|change| change.new.is_none()) {
            shared.slots.iter().for_each(|slot| slot.count_remembered());
        }
    }
}

impl Drop for Dispatcher {
    fn drop(&mut self) {
        self.shared.is_dispatching.set(false);
    }
}

fn batches(changes: mpsc::Receiver<Notice>) -> impl Stream<Item = Message> {
    let batches = stream::unfold((changes, false), |(mut changes, is_behind)| async move {
        if is_behind {
            // Let the runners make progress, however many changes arrive.
            tokio::task::yield_now().await;
        }

        let mut notices = Vec::new();
        let count = changes.recv_many(&mut notices, NOTICE_BATCH_MAX).await;
        let is_behind = !changes.is_empty();
        (count > 0).then_some((Message::Changed(notices), (changes, is_behind)))
    });
    batches.chain(stream::iter([Message::Closed]))
}
