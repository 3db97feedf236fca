//! The component that follows the stored FlowSchemas and priority levels.

use std::sync::Arc;
use std::time::Duration;

use trierarch_api::Snapshot as _;
use trierarch_api::kinds::flow_control::{FLOW_SCHEMAS, GROUP, PRIORITY_LEVELS};
use trierarch_raft::WatchError;
use trierarch_supervision::{Component, Context, StartError};

use crate::apiserver::ApiServer;

/// The delay before the configuration is read again after the store has lost the watch's history.
const RELIST_DELAY: Duration = Duration::from_millis(100);

/// Compiles the configuration whenever it changes. While this is down, requests use the last configuration.
pub(crate) struct FairnessConfig {
    server: Arc<ApiServer>,
}

pub(crate) enum Message {
    /// A FlowSchema or a priority level may have changed.
    Changed,
    /// The store has ended the watch.
    WatchEnded(WatchError),
}

impl Component for FairnessConfig {
    type Input = Arc<ApiServer>;
    type Message = Message;

    async fn start(server: Arc<ApiServer>, context: &Context<Message>) -> Result<Self, StartError> {
        let config = Self { server };
        config.compile_and_watch(context);
        Ok(config)
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        match message {
            Message::Changed => self.compile_and_watch(context),
            Message::WatchEnded(WatchError::Compacted { .. }) => context.after(RELIST_DELAY, Message::Changed),
            Message::WatchEnded(WatchError::Closed) => {}
        }
    }
}

impl FairnessConfig {
    fn compile_and_watch(&self, context: &Context<Message>) {
        let snapshot = self.server.snapshot();
        let [schemas, levels] = [FLOW_SCHEMAS, PRIORITY_LEVELS].map(|resource| {
            let objects = snapshot.list(&resource, None);
            objects
                .iter()
                .map(|object| Arc::unwrap_or_clone(object.value_without_caching()))
                .collect()
        });
        self.server.fairness.configure(schemas, levels);
        context.succeeded();

        let store = self.server.store.clone();
        let revision = snapshot.revision();
        context.wait_for(async move {
            let prefix = format!("{GROUP}/");
            let changed = async { store.watch(prefix.as_bytes(), revision).await?.next().await };
            changed.await.map_or_else(Message::WatchEnded, |_| Message::Changed)
        });
    }
}
