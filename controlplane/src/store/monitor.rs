//! The component that stands for the store in the tree, and fails when the store stops.

use trierarch_raft::Store;
use trierarch_supervision::{Component, Context, StartError};

pub(crate) struct StoreMonitor;

pub(crate) enum Message {
    /// The store has stopped for this reason, and a new process can open it again.
    Stopped(String),
}

impl Component for StoreMonitor {
    type Input = Store;
    type Message = Message;

    async fn start(store: Store, context: &Context<Message>) -> Result<Self, StartError> {
        context.wait_for(async move { Message::Stopped(store.stopped().await) });
        context.succeeded();
        Ok(Self)
    }

    async fn handle(&mut self, Message::Stopped(reason): Message, context: &Context<Message>) {
        context.exit(&format!("the store has stopped: {reason}"));
    }
}
